"""Roll calls and child jobs among whole nodes of a small lattice, with every invariant checked."""

import msgspec
import numpy as np
import pytest

from meshd.core import BlobStored, JobCancelled, JobRetried, JobSubmitted, ZonesWanted
from meshd.routing.availability import PATIENCE, AwaitedRole, Patience
from meshd.scheduler.jobs.coordinator import splitter
from meshd.scheduler.jobs.states import Phase
from meshd.scheduler.zones.layout import ROUND_NS, layout_of
from protocols.jobspec import JobSpec, Limits, ShardSpec
from protocols.types import SECOND, JobId
from sim.invariants.invariant import Violation
from sim.scenario.actions import Submit
from sim.world import World, submit_job
from tests.mutants.registry import planted
from tests.scheduler.zones.zone_worlds import (
    ONE_RING,
    RINGS,
    START,
    assert_whole,
    hosts_of,
    lattice_and_plan,
    mesh,
    run_until,
    status,
    submit,
)

pytestmark = pytest.mark.long


def delivered(world: World, job: JobId) -> int:
    view = world.job(job)
    return 0 if view is None else view.count(Phase.DELIVERED)


@pytest.fixture
def small_children(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(splitter, "CHILD_SHARDS_MAX", 10)
    monkeypatch.setitem(PATIENCE, AwaitedRole.SINK, Patience(10 * SECOND))


@pytest.mark.extended
def test_summaries_and_every_bitmap_show_who_has_died_and_returned() -> None:
    world, names = mesh(RINGS)
    layout = layout_of(lattice_and_plan(RINGS)[0].shells)
    dead = [site for site in (3, 4, 20, 21) if site not in layout.aggregators(0, START)][::2]
    for alive in ([s not in dead for s in range(42)], [True] * 42):
        for site in dead:
            world.restart(names[site]) if alive[site] else world.kill(names[site])
        world.run_for(5 * ROUND_NS)
        for name in np.compress(alive, names):
            bitmap = np.frombuffer(world.node(name).roll_calls.liveness.bitmap(), np.uint8)
            assert np.unpackbits(bitmap, count=42, bitorder="little").tolist() == alive
        world.inject(world.host(names[0]), ZonesWanted((0,)))
        world.run_for(SECOND)
        zones = world.node(names[0]).roll_calls.directory.summaries(0, world.now)
        counts = [sum(alive[first : first + 14]) for first in (0, 14, 28)]
        assert [(zone.alive, zone.free) for zone in zones] == [(n, 2 * n) for n in counts]


def test_a_small_job_finds_the_only_capacity_beyond_its_neighbourhood() -> None:
    world, names = mesh(ONE_RING, idle={*range(14)} - {7})
    assert world.host(names[7]).id not in world.node(names[0]).cluster.directory.members
    asked = Submit(source=names[0], sink=names[0], shards=2, estimate_s=1.0, gather=True)
    job = submit_job(world, asked)
    run_until(world, lambda: status(world, job) != "running")
    assert status(world, job) == "completed"


@pytest.mark.extended
@pytest.mark.parametrize(
    "victim",
    ["restart", *(pytest.param(v, marks=pytest.mark.extended) for v in ("host", "leader", "sink"))],
)
def test_a_split_job_survives_the_loss_of_any_node(small_children: None, victim: str) -> None:
    world, names = mesh(RINGS)
    job = submit(world, names[0], names[1])
    run_until(world, lambda: delivered(world, job) and len(hosts_of(world)) > 1)
    far = next(name for name in hosts_of(world) if name != names[0])
    world.kill({"host": far, "sink": names[1]}.get(victim, names[0]))
    if victim == "restart":
        world.restart(names[0])
    assert_whole(world, job)


@pytest.mark.extended
def test_the_results_of_a_child_count_although_its_host_was_taken_for_dead() -> None:
    world, names = mesh(ONE_RING, idle={*range(14)} - {7})
    job = submit_job(world, Submit(source=names[0], sink=names[0], shards=2, estimate_s=40.0))
    run_until(world, lambda: world.node(names[7]).scheduler.runner.held)
    world.run_for(30 * SECOND)
    (host,) = hosts_of(world)
    world.node(names[0]).scheduler.coordinator.on_verdict(world.host(host).id, "gone", world.now)
    assert world.job(job).count(Phase.HELD) == 0
    world.run_for(20 * SECOND)
    assert status(world, job) == "completed"


@pytest.mark.extended
def test_cancelling_stops_all_children_and_a_retry_runs_the_rest(small_children: None) -> None:
    world, names = mesh(ONE_RING)
    job = submit(world, names[0], names[0])
    run_until(world, lambda: delivered(world, job))
    world.inject(world.host(names[0]), JobCancelled(job))
    world.run_for(2 * SECOND)
    assert status(world, job) == "cancelled" and not hosts_of(world)
    assert not any(world.node(name).scheduler.runner.held for name in names)
    for cid in world.job(job).row.spec.cids:
        world.inject(world.host(names[0]), BlobStored(cid, 64))
    world.inject(world.host(names[0]), JobRetried(job))
    run_until(world, lambda: status(world, JobId(f"{job}~2")) == "completed")
    assert len(world.node(names[0]).scheduler.sink.results_of(job)) == 60


def test_children_have_the_user_and_the_reservation_of_their_parent(small_children: None) -> None:
    world, names = mesh(ONE_RING)
    shards = tuple(ShardSpec(command=(str(number),)) for number in range(40))
    spec = JobSpec("split", "onnx", shards, estimate_s=5.0, limits=Limits(reserved_mb=512))
    event = JobSubmitted(JobId("split"), msgspec.msgpack.encode(spec), user="ada")
    world.inject(world.host(names[0]), event)
    run_until(world, lambda: hosts_of(world), seconds=10)
    world.run_for(SECOND)
    for name in hosts_of(world):
        scheduler = world.node(name).scheduler
        rows = [scheduler.find(child).row for child in scheduler.host.children]
        assert {(row.user, row.spec.limits.reservation_mb) for row in rows} == {("ada", 512)}


def test_the_invariant_catches_results_that_are_given_to_the_wrong_shard(
    small_children: None,
) -> None:
    def numbers_reversed(original):
        def next_child(job, size, now):
            shards, spec = original(job, size, now)
            return shards[::-1], spec

        return next_child

    world, names = mesh(ONE_RING)
    with (
        planted(splitter, "_next_child", numbers_reversed),
        pytest.raises(Violation, match="a result comes from a run of its own shard"),
    ):
        assert_whole(world, submit(world, names[0], names[0]))
