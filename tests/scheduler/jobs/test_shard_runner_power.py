"""Tests that a shortage of power delays, declines or hands back a shard, but never fails it."""

import pytest
from msgspec.structs import replace

import protocols
from meshd.core import Effect, PayloadOffered, RunShard, ShardFinished, StopShard
from meshd.orbits.sunlight import SimulatedSun
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.jobs.holder.shard_runner import ShardRunner
from meshd.scheduler.power.solar_supply import AMPLE_POWER, SolarSupply
from meshd.scheduler.power.spacecraft import SPACECRAFT
from protocols.job import Accept, Decline, JobMessage, Offer
from protocols.jobspec import Limits
from protocols.types import MINUTE, SECOND, Instant, JobId, NodeId
from tests.node.machines import lone_context, new_runner

ME = NodeId("me")
"""The node under test."""

LEADER = NodeId("boss")
"""The coordinator that offers the shards."""

BENCH = SPACECRAFT["bench"]
"""The spacecraft model of the node under test."""

SUN = SimulatedSun(60 * SECOND, 20 * SECOND)
"""A simulated orbit of 60 s, of which 20 s are in eclipse."""

DUSK = 600 * SECOND
"""The time at which an eclipse begins."""

DAWN = 620 * SECOND
"""The time at which the eclipse that begins at `DUSK` ends."""

J = JobId("j")


def offer(estimate_s: float, ends_at: Instant, shard: int = 0) -> Offer:
    work = ("command", None, (), (), ("true",), Limits(), round(estimate_s * SECOND))
    return Offer(J, shard, 1, *work, 6 * SECOND, ends_at, 5)


def make_runner() -> ShardRunner:
    """Return a runner whose battery is full at dusk."""
    supply = SolarSupply(BENCH, 1, lambda: SUN)
    supply.at(DUSK - 30 * SECOND)
    return new_runner(lone_context(ME), WorkPolicy(1, ("command",), craft=BENCH), supply)


def messages(effects: list[Effect]) -> list[JobMessage]:
    return [protocols.JOB.decode(e.payload) for e in effects if isinstance(e, PayloadOffered)]


def runs(effects: list[Effect]) -> list[RunShard]:
    return [effect for effect in effects if isinstance(effect, RunShard)]


def test_a_shard_waits_for_the_sun_when_its_deadline_allows() -> None:
    runner = make_runner()
    effects = runner.on_offer(LEADER, offer(30, DUSK + 600 * SECOND), DUSK)
    assert messages(effects) == [Accept(J, 0, 1)] and runs(effects) == []
    assert runner.supply.next_deadline() == DAWN
    assert runs(runner.wake(DAWN - 1)) == []
    assert [run.speed for run in runs(runner.wake(DAWN))] == [0.9]  # at full speed it overheats


def test_a_shard_that_cannot_wait_is_declined_with_the_earliest_possible_start() -> None:
    declined = make_runner().on_offer(LEADER, offer(30, DUSK + 45 * SECOND), DUSK)
    assert messages(declined) == [Decline(J, 0, 1, "low-charge", DAWN)]


def test_a_queued_shard_is_handed_back_once_its_power_would_come_too_late() -> None:
    runner = make_runner()
    start = DUSK - 30 * SECOND
    assert runs(runner.on_offer(LEADER, offer(1, DUSK + 600 * SECOND), start))
    for shard, ends_at in (1, DUSK + 45 * SECOND), (2, DUSK + 600 * SECOND):
        accepted = runner.on_offer(LEADER, offer(30, ends_at, shard), start)
        assert messages(accepted) == [Accept(J, shard, 1)]
    effects = runner.on_finished(ShardFinished("j/0/1", "ok"), DUSK)
    (decline,) = (each for each in messages(effects) if isinstance(each, Decline))
    assert (decline.shard, decline.code) == (1, "low-charge")
    assert (J, 1, 1) not in runner.held and (J, 2, 1) in runner.held


def test_a_run_that_the_battery_can_no_longer_feed_is_handed_back() -> None:
    runner = make_runner()
    assert runs(runner.on_offer(LEADER, offer(1, DUSK + 600 * SECOND), DUSK))
    check_at = runner.supply.next_deadline()
    assert check_at is not None and DUSK + 3 * SECOND < check_at < DAWN
    runner.wake(check_at - 1)
    effects = runner.wake(check_at)
    assert StopShard("j/0/1") in effects and not runner.view()
    assert Decline(J, 0, 1, "low-charge") in messages(effects)


def test_a_battery_that_drains_as_predicted_is_not_published() -> None:
    craft = SPACECRAFT["odc"]
    nights = SimulatedSun(95 * MINUTE, 36 * MINUTE)
    policy = WorkPolicy(1, ("command",), craft=craft)
    runner = new_runner(lone_context(ME), policy, SolarSupply(craft, 1, lambda: nights))
    runner.beacon_publisher.set_known(policy.idle)
    assert len(runner.beacon(40 * MINUTE)) == 1
    for minute in range(41, 300):
        assert runner.beacon(minute * MINUTE) == []
    assert policy.idle.power == AMPLE_POWER


def test_a_shard_draws_the_power_of_all_its_slots() -> None:
    def joules(cores: int) -> float:
        supply = SolarSupply(BENCH, 4, lambda: SUN)
        runner = new_runner(lone_context(ME), WorkPolicy(4, ("command",), craft=BENCH), supply)
        wide = replace(offer(1, DAWN + MINUTE), limits=Limits(cores=cores))
        assert [run.speed for run in runs(runner.on_offer(LEADER, wide, DAWN))] == [1.0]
        return supply.totals(DAWN + SECOND).energy_j

    assert [joules(1), joules(2)] == pytest.approx([BENCH.work_w / 4, BENCH.work_w / 2])


def test_a_node_that_is_short_of_power_asks_only_for_runs_that_it_can_start() -> None:
    supply = make_runner().supply
    at = DAWN - 5 * SECOND
    affordable_ns = supply.affordable_ns(at)
    assert affordable_ns
    assert supply.earliest(affordable_ns, at) == at != supply.earliest(2 * affordable_ns, at)
