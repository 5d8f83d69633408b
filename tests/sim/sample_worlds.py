"""Small meshes and one real sky, for tests."""

from functools import cache

from meshd.orbits.contacts import ContactPlan, build_plan, plan_from_contacts, policy_for
from meshd.orbits.sky import WALKER_EPOCH, find_city, sky_from_preset
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from protocols.cid import cid_of
from protocols.jobspec import JobSpec, ShardSpec
from protocols.types import MILLISECOND, MINUTE, SECOND, JobId
from sim.engine.event_queue import EventQueue
from sim.world import World
from sim.world_options import WorldOptions

START = 1_000 * SECOND
LIGHT = 5 * MILLISECOND
CITIES = ("London", "Sydney", "New York", "Tokyo", "Sao Paulo", "Johannesburg")
WORKER, IDLE = WorkPolicy(slots=1), WorkPolicy(slots=0)


def add_sites(world: World, satellite: WorkPolicy, ground: WorkPolicy) -> None:
    """Add a host for every site of the contact plan, with the work policy for its kind."""
    for name, kind in zip(world.plan.names, world.plan.kinds, strict=True):
        world.add(name, name, satellite if kind == "satellite" else ground)


def cabled(
    *links: str,
    seed: int = 1,
    physics: WorldOptions | None = None,
    delay_ns: int = LIGHT,
    queue: EventQueue | None = None,
) -> World:
    """A started world of nodes joined by cables: `ab` is one that a wants, from a to b."""
    world = World(seed, start=START, physics=physics, queue=queue)
    for name in dict.fromkeys("".join(links)):
        world.add(name, work=WORKER)
    world.start()
    for a, b in links:
        world.connect(a, b, delay_ns)
    return world


def planned(*contacts: tuple[int, int, int, int], seed: int = 1) -> World:
    """A started world of satellites n0, n1... and contacts (a, b, from s, to s) after START."""
    count = 1 + max(max(a, b) for a, b, _, _ in contacts)
    rows = [(a, b, START + begin * SECOND, START + end * SECOND) for a, b, begin, end in contacts]
    plan = plan_from_contacts(["satellite"] * count, rows, LIGHT, (START, START + 1_000 * SECOND))
    world = World(seed, plan)
    add_sites(world, WORKER, IDLE)
    world.start()
    return world


@cache
def iridium_plan() -> ContactPlan:
    sky = sky_from_preset("iridium", [find_city(name) for name in CITIES])
    return build_plan(sky, policy_for(sky), WALKER_EPOCH, WALKER_EPOCH + 20 * MINUTE)


def iridium(
    seed: int = 1, physics: WorldOptions | None = None, queue: EventQueue | None = None
) -> World:
    """66 satellites and six cities, started. Their nodes know who lives where their links lead."""
    world = World(seed, iridium_plan(), physics=physics, queue=queue)
    add_sites(world, WORKER, IDLE)
    world.start()
    return world


def submit(world: World, at: str, sink: str, shards: int, estimate_s: float) -> JobId:
    """A job of so many shards with an input each."""
    inputs = [f"input {number}".encode() * 100 for number in range(shards)]
    spec = JobSpec(
        name="test",
        kind="onnx",
        shards=tuple(ShardSpec(cid_of(data)) for data in inputs),
        sink=world.host(sink).id,
        estimate_s=estimate_s,
    )
    return world.submit(at, spec, inputs)


def busy(seed: int, queue: EventQueue | None = None) -> World:
    """Run and return a world with packets, a ping, a job, a crash, a restart and frame loss."""
    physics = WorldOptions(loss=0.02, drops_lost_frames=True)
    world = cabled("ab", "bc", "cd", "da", "eb", seed=seed, physics=physics, queue=queue)
    world.run_for(15 * SECOND)
    for a, b in ("ac", "db", "ea", "cb"):
        world.send(a, b, b"payload")
    world.ping("e", "d")
    submit(world, "a", "c", 6, 5.0)
    world.at(world.now + 2 * SECOND, lambda: world.kill("e"))
    world.at(world.now + 8 * SECOND, lambda: world.restart("e"))
    world.run_for(30 * SECOND)
    return world
