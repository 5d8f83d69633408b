"""Simulated lattices with roll calls, and functions that submit and check their split jobs."""

from collections.abc import Callable, Iterable
from functools import cache

from meshd.orbits.contacts import ContactPlan, policy_with
from meshd.orbits.sky import WALKER_EPOCH, sky_from_preset
from meshd.routing.lattice_spec import LatticeSpec
from meshd.scheduler.jobs import child_host
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.zones.layout import ROUND_NS
from protocols.types import MINUTE, SECOND, JobId
from sim.scenario.actions import Submit
from sim.scenario.lattice_plan import plan_of_lattice
from sim.world import World, submit_job
from sim.world_options import WorldOptions

RINGS = "D:1200:55:42/3/1"
ONE_RING = "D:1200:55:14/1/0"
START = WALKER_EPOCH + 12 * 60 * MINUTE + 5 * MINUTE
WORKER = WorkPolicy(2)


@cache
def lattice_and_plan(code: str) -> tuple[LatticeSpec, ContactPlan]:
    sky = sky_from_preset(code, [])
    spec = LatticeSpec.of(sky, policy_with(sky, {"isl": "lattice"}))
    assert spec is not None
    return spec, plan_of_lattice(spec.lattice, START, START + 14 * MINUTE)


def mesh(code: str, idle: Iterable[int] = (), operators: int = 0) -> tuple[World, list[str]]:
    """Start all satellites, of which those at the `idle` sites have no slots, and call the roll."""
    spec, plan = lattice_and_plan(code)
    options = WorldOptions(lattice=spec, keeps_released_blobs=True, operators=operators)
    world = World(1, plan, physics=options)
    for site, name in enumerate(plan.names):
        world.add(name, name, WorkPolicy(0) if site in idle else WORKER)
    world.start()
    world.run_for(ROUND_NS + 5 * SECOND)
    return world, list(plan.names)


def run_until(world: World, is_done: Callable[[], object], seconds: int = 300) -> None:
    for _ in range(seconds * 4):
        if is_done():
            return
        world.run_for(SECOND // 4)
    raise AssertionError("it did not happen in time")


def status(world: World, job: JobId) -> str:
    view = world.job(job)
    return "running" if view is None else view.row.status.value


def hosts_of(world: World) -> list[str]:
    nodes = {name: host.node for name, host in world.hosts.items() if host.node}
    return [name for name, node in nodes.items() if node.scheduler.host.children]


def submit(world: World, source: str, sink: str, shards: int = 60) -> JobId:
    asked = Submit(source=source, sink=sink, shards=shards, estimate_s=1.0, input_bytes=64)
    return submit_job(world, asked)


def assert_whole(world: World, job: JobId, shards: int = 60) -> None:
    """Wait for a job to complete, and check that its sink has just the results that count."""
    run_until(world, lambda: status(world, job) != "running")
    view = world.job(job)
    assert view is not None and view.row.status.value == "completed"
    results = world.node(world.name_of(view.sink)).scheduler.sink.results_of(job)
    assert [results[shard].output for shard in range(shards)] == [row.output for row in view.rows]
    world.run_for(child_host.CHILD_LEASE_NS + SECOND)
    assert not hosts_of(world)
