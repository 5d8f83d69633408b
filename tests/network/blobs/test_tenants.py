"""The next version of each kind of work costs only its change, and another tenant's costs all."""

from collections.abc import Callable, Iterator
from itertools import combinations
from pathlib import Path

import pytest
from msgspec import structs

from meshd.client import Job
from meshd.daemon.context import DaemonContext
from meshd.orbits.sky.element_schedule import TICK_NS
from protocols.cid import cid_of
from protocols.jobspec import JobSpec, PlacementSpec, ShardSpec
from protocols.sky import ListedVersion
from protocols.types import MILLISECOND, MINUTE, SECOND
from sim import Simulation
from sim.engine.modelled_models import TokenCosts, modelled_model
from sim.world import World
from sim.world_options import WorldOptions
from tests.network.blobs.pack_inputs import edited, noise
from tests.network.sky import sky_worlds
from tests.scheduler.jobs.guarded_jobs import status_at

pytestmark = pytest.mark.long

SIZE = 300_000
SMALL = SIZE // 4
"""Bytes on the links that count as only a change, with the work's messages and the heartbeats."""

RATE_BPS = 900e3


def version(number: int) -> bytes:
    """Return a file that does not compress, and differs from its other versions in one line."""
    return edited(noise(SIZE), SIZE // 2, b"version %d\n" % number)


def cost(world: World, action: Callable[[], object]) -> int:
    """Return the bytes that all links carry for an action, and in the next seconds."""
    before = world.medium.bytes_carried
    action()
    world.run_for(10 * SECOND)
    return world.medium.bytes_carried - before


# --- users and operators --------------------------------------------------------------------------


def slow_mesh(names: str, operators: int = 0) -> World:
    """Return a full mesh of slow cables. With two operators, every second node is the other's."""
    options = WorldOptions(operators=operators, keeps_released_blobs=True)
    world = World(1, start=1_000 * SECOND, physics=options)
    for name in names:
        world.add(name)
    world.start()
    for here, there in combinations(names, 2):
        world.connect(here, there, rates_bps=(RATE_BPS, RATE_BPS))
    world.run_for(6 * SECOND)
    return world


def on_c(world: World) -> PlacementSpec:
    """Return a placement on c, which a job of either operator may have."""
    c = world.host("c").id
    return PlacementSpec(nodes=(c,), operator=world.node("c").trust.operator_of(c) or "")


def job_cost(world: World, number: int, user: str, home: str = "a", **keys: object) -> int:
    """Run a version of a model on c, and return the bytes that this takes."""
    model = world.store(home, version(number))
    spec = JobSpec("work", "onnx", (ShardSpec(),), model=model, placement=on_c(world))
    spec = structs.replace(spec, **{"estimate_s": 0.1, "guardians": 1, **keys})
    jobs = []
    used = cost(world, lambda: jobs.append(world.submit(home, spec, user=user)))
    assert status_at(world, home, jobs[0]) == "completed"
    return used


@pytest.mark.parametrize("operators", [0, 1, 2])
def test_a_job_has_only_its_own_users_files_as_bases(operators):
    world = slow_mesh("abc", operators)
    assert job_cost(world, 1, "ada") > SIZE
    assert job_cost(world, 2, "ada") < SMALL
    assert job_cost(world, 3, "eve") > SIZE
    assert job_cost(world, 4, "") > SIZE
    assert job_cost(world, 5, "") < SMALL


def test_guardians_get_differences_too():
    world = slow_mesh("abc")
    assert job_cost(world, 1, "ada", guardians=3) > 2 * SIZE
    assert job_cost(world, 2, "ada", guardians=3) < SMALL
    assert job_cost(world, 3, "eve", guardians=3) > 2 * SIZE


@pytest.mark.parametrize("operators", [1, 2])
def test_a_user_of_the_same_id_is_another_tenant_at_another_operator(operators):
    """The source has the first version, so only the tenant keeps it from being the base."""
    world = slow_mesh("abc", operators)
    job_cost(world, 1, "ada")
    world.store("b", version(1))
    used = job_cost(world, 2, "ada", home="b")
    assert used < SMALL if operators == 1 else used > SIZE


def test_a_job_of_another_operator_gains_no_bases_when_our_node_takes_it_over():
    world = slow_mesh("abcd", operators=2)
    shards = (ShardSpec(),)
    model = world.store("b", b"model")
    spec = JobSpec(
        "work",
        "onnx",
        shards,
        model=model,
        estimate_s=100.0,
        deadline_s=3_600.0,
        placement=on_c(world),
    )
    world.submit("b", spec, user="ada")
    world.run_for(5 * SECOND)
    world.kill("b")
    ours = world.node("c").cluster.tenant_of("ada", world.host("c").id)
    for offered_by in ("b", "ac"):  # The shard is adopted first, and then offered anew.
        world.run_for(40 * SECOND)
        world.run_while(lambda: not world.node("c").scheduler.runner.held, world.now + 10 * MINUTE)
        holder = world.node("c")
        (shard,) = holder.scheduler.runner.held.values()
        assert world.name_of(shard.offered_by) in offered_by
        assert world.name_of(shard.scheduler) in "ac"
        (request,) = shard.requests(shard.blobs, holder.cluster)
        assert request.tenant != ours
        world.kill("c")
        world.restart("c")


def test_a_version_of_the_sky():
    world = slow_mesh("ab", operators=1)
    listed = []

    def publish(number):
        data = version(number)
        at = world.now - world.now % TICK_NS + number * TICK_NS
        listed.append(ListedVersion(number, at, world.now, world.store("a", data), len(data)))
        sky_worlds.publish(world, "a", *listed)

    assert cost(world, lambda: publish(1)) > SIZE
    assert cost(world, lambda: publish(2)) < SMALL
    assert sky_worlds.numbers(world, "b") == [1, 2]


# --- kinds of work --------------------------------------------------------------------------------


@pytest.fixture
def mesh(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Simulation]:
    monkeypatch.chdir(tmp_path)
    cables = [{"between": ["ground", "sat"], "rate_bps": RATE_BPS}]
    scenario = {"members": ["ground", "sat"], "cables": cables, "node": {"blobs": "cached"}}
    with Simulation(scenario | {"duration": "1h"}, allow_commands=True) as simulation:
        simulation.run_for(20)
        yield simulation


def costs(mesh: Simulation, send: Callable[[int], object], count: int = 2) -> list[int]:
    """Return the bytes for each of some versions, which are in the file "data" in turn."""
    medium = mesh._run.mesh.world.medium
    found = []
    for number in range(1, count + 1):
        Path("data").write_bytes(version(number))
        before = medium.bytes_carried
        send(number)
        mesh.run_for(15)
        found.append(medium.bytes_carried - before)
    return found


def has(mesh: Simulation, node: str, data: bytes) -> bool:
    return cid_of(data) in mesh._run.mesh.world.host(node).blobs.cids()


def on_sat(*command: str) -> Job:
    return Job(command=list(command), files=["data"], placement={"nodes": ["sat"]}, guardians=1)


def test_a_jobs_file_and_its_result(mesh):
    def run(number):
        assert mesh.client("ground").run(on_sat("cat", "data")) == [version(number)]

    first, second = costs(mesh, run)
    assert first > SIZE and second < SMALL


def test_the_second_copy_of_a_published_output(mesh):
    def run(number):
        keys = {"publish": "out", "publish_copies": 2, "placement": {"nodes": ["ground"]}}
        mesh.client("ground").run(Job(command=["cat", "data"], files=["data"], guardians=1, **keys))

    first, second = costs(mesh, run)
    assert first > SIZE and second < SMALL and has(mesh, "sat", version(2))


def test_a_download_belongs_to_its_caller(mesh, monkeypatch):
    caller = DaemonContext.caller.fget

    def download(number):
        user = "eve" if number == 3 else "ada"
        as_user = property(lambda context: structs.replace(caller(context), user=user))
        monkeypatch.setattr(DaemonContext, "caller", as_user)
        cid = mesh.client("sat").publish(f"data-{number}", version(number))["cid"]
        mesh.client("ground").save_blob(cid, "out", node="sat")
        assert Path("out").read_bytes() == version(number)

    first, second, foreign = costs(mesh, download, 3)
    assert first > SIZE and second < SMALL and foreign > SIZE


def test_a_resident_program(mesh):
    ground = mesh.client("ground")
    Path("fire.py").write_text("import trio\nasync def watch(client): await trio.sleep_forever()")

    def order(number):
        call = ground.start_resident if number == 1 else ground.update_resident
        call("fire", "fire:watch", on="sat", files=["data", "fire.py"])

    first, second = costs(mesh, order)
    assert first > SIZE and second < SMALL
    assert [each["version"] for each in ground.resident("fire")["nodes"]] == [2]


def test_a_standing_job_and_its_results(mesh):
    def order(number):
        job = Job(command=["sh", "-c", "cat data data"], files=["data"])
        mesh.client("ground").start_standing("cat", job, "in/*", ["sat"], replace=number > 1)
        mesh.run_for(5)
        mesh.client("sat").publish(f"in/{number}", b"%d" % number)

    first, second = costs(mesh, order)
    assert first > 2 * SIZE and second < SMALL
    assert has(mesh, "ground", version(2) * 2)


def test_a_services_program(mesh):
    ground = mesh.client("ground")

    def order(number):
        job = on_sat("true")
        if number == 1:
            return ground.start_service("bank", job, guardians=1)
        return ground.update_service("bank", job)

    first, second = costs(mesh, order)
    assert first > SIZE and second < SMALL
    assert has(mesh, "sat", version(2))


def test_a_served_model_is_no_base_of_another_model(mesh):
    client = mesh.client("ground")._client

    def order(number):
        blob = modelled_model(1, "weights", number * MILLISECOND, SIZE, TokenCosts())
        parts = [(client.put_blob(blob, temporary=True), None)]
        path = "/v1/served/first/update" if number == 2 else "/v1/served"
        name = "other" if number == 3 else "first"
        client.post(path, name=name, kind="onnx", parts=parts, memory_mb=1, on=["sat"])

    first, second, other = costs(mesh, order, 3)
    assert first > SIZE and second < SMALL and other > SIZE
    assert [each["version"] for each in client.get("/v1/served/first")["replicas"]] == [2]
