"""Tests that a holder bids, steals, drains and budgets its power at its declared speed."""

from msgspec.structs import replace

from meshd.orbits.sunlight import SimulatedSun
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.jobs.holder.bidder import REPORTED_WAIT_MAX_NS
from meshd.scheduler.power.solar_supply import SolarSupply
from meshd.scheduler.power.spacecraft import SPACECRAFT
from protocols.bounds import DECLARED_SPEED_MIN, WORK_NS_MAX
from protocols.job import Probe
from protocols.types import HOUR, SECOND
from tests.node.machines import lone_context, new_runner
from tests.scheduler.jobs.runner_harness import LEADER, ME, T0, messages, offer, run_finished, runs

DUSK = 600 * SECOND
"""The time at which an eclipse of 20 s begins."""

PROBE = Probe(ask=1, kind="command", priority=5, work_ns=SECOND, hold_ns=0)


def on_mains(speed):
    return new_runner(lone_context(ME), WorkPolicy(1, ("command",), speed=speed))


def on_battery(speed):
    craft = SPACECRAFT["bench"]
    sun = SimulatedSun(60 * SECOND, 20 * SECOND)
    supply = SolarSupply(craft, 1, lambda: sun)
    supply.at(DUSK - 30 * SECOND)
    policy = WorkPolicy(1, ("command",), craft=craft, speed=speed)
    return new_runner(lone_context(ME), policy, supply)


def test_bids_beacons_and_drains_count_a_shard_at_the_declared_speed():
    runner = on_mains(4.0)
    assert runner.current_load(T0).speed == 4
    runner.on_offer(LEADER, offer(), T0)
    load = runner.current_load(T0)
    bid = runner.bidder.bid(LEADER, PROBE, T0)
    assert (load.speed, load.wait_ns) == (bid.speed, *bid.free_ns) == (4, SECOND // 2)
    assert runner.drain(T0 + SECOND, T0) == []


def test_a_fast_node_has_the_charge_for_a_shard_for_which_another_awaits_the_sun():
    long = replace(offer(), estimate_ns=30 * SECOND)
    assert not runs(on_battery(1.0).on_offer(LEADER, long, DUSK))
    assert runs(on_battery(30.0).on_offer(LEADER, long, DUSK))


def test_a_fast_thief_asks_for_more_work_on_the_same_charge():
    (plain,) = on_battery(1.0).bidder.steals(1, DUSK - 30 * SECOND)
    (fast,) = on_battery(4.0).bidder.steals(1, DUSK - 30 * SECOND)
    assert fast.speed == 4
    assert fast.work_ns == 4 * plain.work_ns > 0


def test_a_power_forecast_has_the_declared_speed():
    runner = on_battery(4.0)
    runner.on_offer(LEADER, offer(), DUSK)
    runner.on_finished(run_finished("j/0/1"), DUSK + 3 * SECOND)
    assert runner.bidder.forecast(DUSK + 3 * SECOND, DUSK + HOUR)[-1].speed == 4


def test_the_longest_queue_of_the_slowest_node_fits_in_a_message():
    runner = on_mains(DECLARED_SPEED_MIN)
    for shard in range(30):
        runner.on_offer(LEADER, replace(offer(shard), estimate_ns=WORK_NS_MAX), T0)
    ((_, bid),) = messages(runner.on_probe(LEADER, PROBE, T0))
    assert bid.free_ns[0] == runner.current_load(T0).wait_ns == REPORTED_WAIT_MAX_NS
