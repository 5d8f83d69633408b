"""Tests the traffic that `meshd job show` reports against the bytes that simulated links carry."""

from collections import Counter
from dataclasses import replace
from functools import cache
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from meshd.cli.job_words import describe_traffic
from meshd.cluster import blob_traffic
from meshd.daemon.api.schema.jobs import JobTraffic
from meshd.daemon.handlers.job_placement import JobPlanner
from meshd.daemon.handlers.job_traffic import measured_traffic
from meshd.orbits.contacts import ContactPlan, build_plan
from meshd.orbits.contacts.link_policy import policy_with
from meshd.orbits.sky import find_city, parse_time, sky_from_preset
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.jobs.states import JobStatus, JobView
from protocols.job import Traffic
from protocols.types import MINUTE, SECOND, Cid
from sim.engine.blob_store import MemoryBlobStore
from sim.scenario.actions import Submit
from sim.scenario.workload import stored_job
from sim.world import World, submit_job
from sim.world_options import WorldOptions
from tests.scheduler.jobs.guarded_jobs import full_mesh
from tests.sim.sample_worlds import add_sites

pytestmark = pytest.mark.long

MB = 1_000_000
"""Number of bytes in a megabyte."""


@cache
def plan(ground_rate_bps: float = 1e8) -> ContactPlan:
    sky = sky_from_preset("D:8000:55:12/3/1", [find_city("London")])
    start = parse_time("2026-01-01T00:00:00Z")
    rates = {"ground_rate_bps": ground_rate_bps, "isl_rate_bps": 1e10}
    return build_plan(sky, policy_with(sky, rates), start, start + 20 * MINUTE)


def constellation(ground_rate_bps: float = 1e8) -> World:
    world = World(1, plan(ground_rate_bps), physics=WorldOptions(roster="all"))
    add_sites(world, WorkPolicy(1), WorkPolicy(0))
    world.start()
    world.run_for(5 * SECOND)
    return world


def run_job(world: World, home: str, model_mb: int = 4, **keys: int) -> JobView:
    asked = Submit(
        source=home, sink=home, shards=6, model_bytes=model_mb * MB, output_bytes=MB, **keys
    )
    name = submit_job(world, asked)
    world.run_for(SECOND)
    job = world.node(home).scheduler.coordinator.store.jobs[name]
    world.run_while(lambda: not job.has_ended, world.now + MINUTE)
    assert job.row.status is JobStatus.COMPLETED
    return job.view()


def traffic_of(world: World, home: str, view: JobView) -> JobTraffic:
    node = world.node(home)
    replicator = node.scheduler.replicator
    replica = replicator.replicas.get(view.job)
    guardians = replicator.members_of(view.job) or (view.sink,)
    copies = replica.traffic if replica else {}
    return measured_traffic(
        node.router, node.router.cluster, view, guardians, copies, lambda cid: None
    )


def carried(world: World) -> Counter[str]:
    """Return the bytes that the simulated links have carried, by kind."""
    total: Counter[str] = Counter()
    london = world.host("London").index
    for link in world.links.all_links:
        for side in (0, 1):
            kind = "laser" if london not in link.ends else ("down", "up")[link.ends[side] == london]
            total[kind] += round(link.sent_bytes(side, world.now))
    return total


@pytest.mark.parametrize("keys", [{"guardians": 1}, {"guardians": 3, "input_bytes": MB}])
def test_the_figures_are_the_bytes_that_the_links_carried(keys: dict[str, int]) -> None:
    world = constellation()
    before = carried(world)
    traffic = traffic_of(world, "London", run_job(world, "London", **keys))
    truth = carried(world) - before
    assert traffic.unknown == [] and traffic.down_bytes == 6 * MB
    figures = {"up": traffic.up_bytes, "down": traffic.down_bytes, "laser": traffic.laser_bytes}
    for kind, figure in figures.items():  # The links also carry headers and gossip.
        assert figure is not None and 0.93 * truth[kind] < figure <= truth[kind], kind


@pytest.mark.extended
@pytest.mark.parametrize(
    ("stages", "ground_rate_bps", "model_mb"), [(1, 1e8, 4), (2, 1e10, 4), (1, 1e10, 17)]
)
def test_the_plan_predicts_the_traffic_of_files_that_are_not_uploaded(
    stages: int, ground_rate_bps: float, model_mb: int
) -> None:
    world = constellation(ground_rate_bps)
    asked = Submit(source="London", sink="London", shards=6, stages=stages, guardians=1)
    asked = msgspec.structs.replace(asked, model_bytes=model_mb * MB, output_bytes=MB)
    scratch = MemoryBlobStore()
    sizes: dict[Cid, int | None] = {}

    def name_only(data: Any) -> Cid:
        cid = scratch.put(data)
        sizes[cid] = len(data)
        return cid

    host = world.host("London")
    spec = stored_job(world.seed, asked, 0, name_only, lambda name: world.host(name).id)
    spec = msgspec.structs.replace(spec, guardians=1)
    context: Any = SimpleNamespace(
        node=host.node,
        me=host.id,
        clock=SimpleNamespace(now=lambda: world.now),
        names=SimpleNamespace(name_of=world.name_of),
    )
    planned = JobPlanner(context, spec, sizes).plan().traffic
    measured = traffic_of(
        world, "London", run_job(world, "London", model_mb, guardians=1, stages=stages)
    )
    assert planned is not None and planned.unknown == []
    assert planned.down_bytes == measured.down_bytes == 6 * MB
    assert planned.up_bytes == pytest.approx(measured.up_bytes, rel=0.1)
    assert planned.laser_bytes == pytest.approx(measured.laser_bytes, rel=0.5)


def test_inputs_that_no_node_has_measured_are_unknown_and_not_zero() -> None:
    world = constellation()
    view = run_job(world, "London", guardians=1)
    rows = tuple(msgspec.structs.replace(row, traffic=None) for row in view.rows)
    router = world.node("London").router
    for node in {row.holder for row in rows if row.holder}:
        member = router.cluster.directory.members[node]
        presence = msgspec.structs.replace(member.presence, features=())
        router.cluster.directory.update(replace(member, presence=presence))
    traffic = traffic_of(world, "London", replace(view, rows=rows))
    words = describe_traffic(msgspec.to_builtins(traffic))
    assert words.startswith("unknown up, 6.0 MB down, ")
    assert words.endswith("; unknown: the inputs of 6 shards on unknown or outdated nodes")


def test_a_mesh_without_a_constellation_gets_one_total() -> None:
    world = full_mesh("ab")
    view = run_job(world, "a", guardians=1, input_bytes=MB)
    remote = sum(row.holder == world.host("b").id for row in view.rows)
    traffic = traffic_of(world, "a", view)
    assert remote and traffic == JobTraffic(None, None, None, (4 + 2 * remote) * MB, [])
    words = f"{4 + 2 * remote}.0 MB between nodes, counted on every link"
    assert describe_traffic(msgspec.to_builtins(traffic)) == words


def test_the_traffic_of_the_oldest_blob_is_evicted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(blob_traffic, "METERED_BLOBS_MAX", 2)
    world = constellation()
    path = [world.host(name).id for name in (*plan().names[:3], "London")]
    meter = world.node("London").context.blob_traffic
    for cid in "abcc":
        meter.add(Cid(cid), path, 10)
    assert meter.take([Cid("a")]) is None
    assert meter.take([Cid("b"), Cid("c")]) == Traffic(0, 30, 60)
    assert meter.take([Cid("c")]) is None
