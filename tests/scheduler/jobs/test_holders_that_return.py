"""The shards of a holder whose passes are late, broken or lost."""

import pytest

from protocols.jobspec import JobSpec, Limits, PlacementSpec, ShardSpec
from protocols.types import SECOND
from tests.network.forwarding.spoiled_passes import world_with

pytestmark = pytest.mark.long

FIRST = [("g", "s1", at, at + 200) for at in range(0, 9000, 1500)]
"""The passes of the satellite that gets the work."""

SECOND_LOST = [FIRST[0], *FIRST[2:]]


def others(*starts):
    return [("g", "s2", at, at + 200) for at in starts]


def submit(world, count=1):
    """Submit shards of five minutes, which only the satellites may run."""
    world.run_until(10 * SECOND)
    satellites = tuple(host.id for name, host in world.hosts.items() if name.startswith("s"))
    spec = JobSpec(
        "name",
        "onnx",
        shards=tuple(ShardSpec(command=(str(n),)) for n in range(count)),
        estimate_s=300,
        deadline_s=8000,
        limits=Limits(wall_s=2000),
        placement=PlacementSpec(nodes=satellites),
    )
    return world.recorder.jobs[world.submit("g", spec)]


def finish(world, log):
    """Return when a job was completed, in whole seconds, and what became of its leases."""
    world.run_while(lambda: log.ended_at is None, 8000 * SECOND)
    assert "completed" in log.endings
    changes = (report for _, report in log.steps if report.what in ("replaced", "adopted"))
    steps = [(each.code or each.what, world.name_of(each.node)) for each in changes]
    return log.ended_at // SECOND, steps


@pytest.mark.parametrize(
    ("second_pass", "ends_s"),
    [
        ([(1620, 1700)], 1620),
        ([(1380, 1400)], 1380),
        ([(1690, 1700)], 1690),
        ([(1820, 1840)], 1820),
    ],
)
def test_a_holder_that_is_heard_in_any_part_of_a_pass_loses_nothing(second_pass, ends_s):
    broken = [("g", "s1", 0, 100), ("g", "s1", 130, 180)]
    true = [*broken, *(("g", "s1", *span) for span in second_pass), *FIRST[2:]]
    world = world_with([*FIRST, *others(2000, 2700)], [*true, *others(2000, 2700)])
    ended_s, steps = finish(world, submit(world))
    assert ends_s <= ended_s <= ends_s + 10
    assert steps == []


def test_no_second_copy_starts_if_the_holder_would_be_sooner():
    world = world_with([*FIRST, *others(2000, 3500)], [*SECOND_LOST, *others(2000, 3500)])
    assert finish(world, submit(world)) == (3000, [])


def test_a_second_copy_starts_after_one_missed_pass_if_it_would_be_sooner():
    world = world_with([*FIRST, *others(2000, 2700)], [*SECOND_LOST, *others(2000, 2700)])
    assert finish(world, submit(world)) == (2700, [("lease-expired", "s1")])


def test_the_first_result_wins_if_the_second_copy_is_held_up():
    predicted = [*FIRST, *others(2000, 2700, 3700)]
    world = world_with(predicted, [*SECOND_LOST, *others(2000, 3700)])
    ended_s, steps = finish(world, submit(world))
    assert ended_s == 3000
    assert steps[0] == ("lease-expired", "s1") and steps[-1] == ("adopted", "s1")
    world.run_until(3800 * SECOND)
    assert not world.node("s1").scheduler.runner.held and not world.node("s2").scheduler.runner.held


@pytest.mark.extended
def test_a_holder_that_was_declared_dead_has_its_work_adopted():
    world = world_with(FIRST, [FIRST[0], *FIRST[3:]])
    ended_s, steps = finish(world, submit(world, 2))
    assert 4500 <= ended_s <= 4510
    assert steps == [("lease-expired", "s1")] * 2 + [("adopted", "s1")] * 2


def test_a_holder_that_has_restarted_loses_its_shard_one_lease_into_its_next_pass():
    world = world_with(FIRST, FIRST, roster="neighbours")
    log = submit(world)
    world.run_until(400 * SECOND)
    world.kill("s1")
    world.restart("s1")
    assert finish(world, log) == (3000, [("lease-expired", "s1")])
    assert [at // SECOND for at, report in log.steps if report.what == "replaced"] == [1530]


def test_an_offer_whose_answer_was_lost_in_a_break_does_not_run_twice():
    """The link ends between the offer's arrival and its acknowledgement, and the offer expires."""
    exact = world_with(FIRST, FIRST)
    log = submit(exact)
    exact.run_for(SECOND)
    offered_at = next(at for at, report in log.steps if report.what == "offered")
    end_s = (offered_at + 1_000_000) / SECOND
    world = world_with(FIRST, [("g", "s1", 0, end_s), *FIRST[1:]])
    log = submit(world)
    ended_s, steps = finish(world, log)
    assert ended_s == 1500
    assert steps and set(steps) <= {("expired", "s1"), ("adopted", "s1")}


def test_an_offer_that_was_lost_with_its_relay_is_retransmitted():
    passes = [("relay", "s1", 0, 5), ("relay", "s1", 100, 900), ("relay", "s1", 1500, 2000)]
    world = world_with(passes, passes, cables=[("g", "relay")])
    log = submit(world)
    world.run_until(50 * SECOND)
    world.kill("relay")
    world.restart("relay")
    ended_s, steps = finish(world, log)
    assert steps == []
    assert ended_s == 100 + 2 * 30 + 300  # Two long leases go by before the run.
