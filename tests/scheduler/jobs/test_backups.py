"""Tests of backup copies for stragglers, and of learning which nodes are slow."""

from random import Random

import pytest
from msgspec.structs import replace

from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.jobs.replicated_rows import TERM_BITS
from meshd.scheduler.jobs.states import JobStatus, Phase
from meshd.scheduler.placement.speeds import FADE_NS, NodeSpeeds
from protocols.jobspec import JobSpec, Limits, PlacementSpec, ShardSpec
from protocols.types import MILLISECOND, SECOND
from sim.world import World

NAMES = "abcde"


def star_with_a_slow_node():
    """Return five nodes with one slot each around a, of which e runs at a tenth of its speed."""
    world = World(1, start=1_000 * SECOND)
    for name in NAMES:
        world.add(name, work=WorkPolicy(1, ("onnx", "command")))
    world.start()
    for name in NAMES[1:]:
        world.connect("a", name, 5 * MILLISECOND)
    world.run_for(3 * SECOND)
    world.host("e").speed_factor = 0.1
    return world


def submit(world, kind="onnx", shards=None, **changes):
    word = str(world.now)
    shards = shards or tuple(ShardSpec(command=(word, name)) for name in NAMES)
    options = {"estimate_s": 10.0, "limits": Limits(900.0), **changes}
    return world.submit("a", JobSpec("work", kind, shards, **options))


def finish(world, job):
    """Run until a job has completed, and return its time in seconds and its view."""
    scheduler = world.node("a").scheduler
    world.run_for(SECOND)
    while (view := scheduler.find(job)).row.status is JobStatus.RUNNING:
        world.run_for(SECOND)
    assert view.row.status is JobStatus.COMPLETED
    return round((view.row.ended_at - view.row.submitted_at) / SECOND), view


@pytest.mark.long
@pytest.mark.parametrize(
    ("kind", "changes", "seconds", "copies"),
    [
        ("onnx", {}, 30, 1),
        ("onnx", {"speculate": False}, 100, 0),
        ("command", {}, 100, 0),
        ("command", {"speculate": True}, 30, 1),
    ],
)
def test_a_straggler_gets_one_backup_after_twice_the_usual_time(kind, changes, seconds, copies):
    world = star_with_a_slow_node()
    took, view = finish(world, submit(world, kind, **changes))
    assert (took, len(view.row.copies)) == (seconds, copies)


@pytest.mark.long
def test_a_slow_node_is_avoided_and_is_used_again_after_it_has_recovered():
    world = star_with_a_slow_node()
    finish(world, submit(world))
    assert finish(world, submit(world))[0] == 20  # The four others need two rounds.
    world.host("e").speed_factor = 1.0
    world.run_for(FADE_NS * 2 // 3)
    assert finish(world, submit(world))[0] == 10
    assert world.node("a").scheduler.loads.speeds.slowness(world.host("e").id, world.now) == 1


@pytest.mark.long
def test_a_later_stage_takes_the_output_of_the_backup_and_the_straggler_is_stopped():
    world = star_with_a_slow_node()
    first = tuple(ShardSpec(command=(name,)) for name in NAMES)
    job = submit(world, shards=(*first, ShardSpec(command=("all",), takes=tuple(range(5)))))
    world.run_for(32 * SECOND)
    assert not world.node("e").scheduler.runner.held
    assert finish(world, job)[0] == 40
    assert not world.node("a").scheduler.loads.reputation.count(world.host("e").id)


@pytest.mark.long
def test_a_straggler_finishes_by_itself_if_its_backup_is_lost():
    world = star_with_a_slow_node()
    leaves = PlacementSpec(nodes=tuple(world.host(name).id for name in "bcde"))
    shards = tuple(ShardSpec(command=(name,)) for name in "bcde")
    job = submit(world, shards=shards, guardians=1, placement=leaves)
    world.run_for(22 * SECOND)
    view = world.node("a").scheduler.find(job)
    world.kill(world.name_of(view.rows[-1].holder))
    took, view = finish(world, job)
    assert (took, len(view.row.copies)) == (100, 1)


@pytest.mark.long
def test_a_job_with_a_backup_completes_after_its_coordinator_restarts():
    world = star_with_a_slow_node()
    job = submit(world, guardians=1)
    world.run_for(22 * SECOND)
    world.kill("a")
    world.restart("a")
    world.run_for(SECOND)
    for name in NAMES[1:]:
        world.connect("a", name, 5 * MILLISECOND)
    _, view = finish(world, job)
    assert (view.count(Phase.DELIVERED), len(view.row.copies)) == (len(NAMES), 1)


def test_the_backup_of_a_later_leader_has_an_epoch_of_that_leaders_term():
    world = star_with_a_slow_node()
    name = submit(world)
    world.run_for(SECOND)
    job = world.node("a").scheduler.coordinator.store.jobs[name]
    job.put(0, replace(job.shards[0], epoch=3 << TERM_BITS))
    assert job.shards[job.add_copy(0)].epoch >> TERM_BITS == 3


@pytest.mark.long
def test_a_turn_of_a_service_gets_no_backup():
    world = star_with_a_slow_node()
    job = submit(world)
    world.node("a").scheduler.coordinator.store.service_turns = {job}
    world.run_for(25 * SECOND)
    assert world.node("a").scheduler.find(job).row.copies == ()


@pytest.mark.long
def test_shards_that_all_exceed_their_estimate_get_no_backups():
    world = star_with_a_slow_node()
    for name in NAMES:
        world.host(name).speed_factor = 0.2
    took, view = finish(world, submit(world, shards=tuple(ShardSpec(command=(n,)) for n in "xyz")))
    assert (took, view.row.copies) == (50, ())


@pytest.mark.long
def test_no_backups_start_while_most_runs_are_late():
    world = star_with_a_slow_node()
    for name in "bcd":
        world.host(name).speed_factor = 0.1
    took, view = finish(world, submit(world))
    assert (took, view.row.copies) == (100, ())


def lone_shard(world, name, estimate_s=10.0):
    """Run a job of one shard, which a takes itself, and return its seconds and its copies."""
    shards = (ShardSpec(command=(str(world.now),)),)
    spec = JobSpec(name, "onnx", shards, estimate_s=estimate_s, limits=Limits(900.0), guardians=1)
    took, view = finish(world, world.submit("a", spec))
    return took, len(view.row.copies)


@pytest.mark.long
@pytest.mark.parametrize(
    ("earlier", "estimate_s", "outcome"),
    [("w", 10.0, (30, 1)), ("xyz", 10.0, (30, 1)), ("", 10.0, (50, 0)), ("xyz", 1.0, (5, 0))],
)
def test_a_lone_straggler_is_compared_with_its_past_or_a_credible_estimate(
    earlier, estimate_s, outcome
):
    world = star_with_a_slow_node()
    world.host("e").speed_factor = 1.0
    for name in earlier:
        lone_shard(world, name)
    world.host("a").speed_factor = 0.2
    assert lone_shard(world, "w", estimate_s) == outcome


@pytest.mark.long
def test_wrong_estimates_cost_one_trial_copy_and_are_then_no_longer_believed():
    world = star_with_a_slow_node()
    for name in "xyz":
        lone_shard(world, name)
    for name in NAMES:
        world.host(name).speed_factor = 0.2
    took, view = finish(world, submit(world, shards=tuple(ShardSpec(command=(n,)) for n in "xy")))
    assert (took, len(view.row.copies)) == (50, 1)
    assert lone_shard(world, "other") == (50, 0)


@pytest.mark.long
def test_many_late_runs_on_one_node_get_backups():
    world = World(1, start=1_000 * SECOND)
    for name in "ab":
        world.add(name, work=WorkPolicy(3, ("onnx",)))
    world.start()
    world.connect("a", "b", 5 * MILLISECOND)
    world.run_for(3 * SECOND)
    world.host("a").speed_factor = 0.1
    took, view = finish(world, submit(world))
    assert (took, len(view.row.copies)) == (30, 3)


@pytest.mark.parametrize("sigma", [0.0, 0.3, 1.0])
def test_run_times_that_vary_with_the_input_rarely_make_a_node_slow(sigma):
    rng = Random(7)
    speeds = NodeSpeeds()
    convicted = 0
    for run in range(2_000):
        node = f"n{rng.randrange(8)}"
        took_ns = round(10 * SECOND * rng.lognormvariate(0, sigma))
        speeds.on_finished("work", 10 * SECOND, node, took_ns, run * SECOND)
        convicted += speeds.slowness(node, run * SECOND) > 1
    assert convicted <= 4


def test_two_slow_runs_make_a_node_slow_and_the_finding_fades():
    speeds = NodeSpeeds()
    for node in "abc":
        speeds.on_finished("work", SECOND, node, 10 * SECOND, 0)
    speeds.on_finished("work", SECOND, "e", 90 * SECOND, 0)
    assert speeds.slowness("e", 0) == 1
    speeds.on_finished("work", SECOND, "e", 50 * SECOND, 0)
    assert [speeds.slowness("e", at) for at in (0, FADE_NS // 2, FADE_NS)] == [5, 3, 1]
