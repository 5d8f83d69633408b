"""Tests that a solar-powered node waits for sunlight and keeps its battery above the floor."""

import random

import pytest

from meshd.orbits.sunlight import ALWAYS_SUNLIT, SimulatedSun
from meshd.scheduler.power.solar_supply import AMPLE_POWER, SolarSupply
from meshd.scheduler.power.spacecraft import SPACECRAFT
from protocols.types import HOUR, MINUTE, SECOND
from tests.scheduler.power.shadow import NEVER_SUNLIT

BENCH = SPACECRAFT["bench"]
"""The test bench spacecraft, whose battery drains within seconds."""

SUN = SimulatedSun(60 * SECOND, 20 * SECOND)
"""A lamp that is off for the first 20 s of each minute."""

DAWN = 20 * SECOND
"""The time at which `SUN` first turns on."""

DUSK = 60 * SECOND
"""The time at which `SUN` next turns off."""

CUBESAT = SPACECRAFT["cubesat"]
"""The built-in model of a 6U CubeSat."""

NIGHTS = SimulatedSun(95 * MINUTE, 36 * MINUTE)
"""The sunlight of a low orbit: an eclipse of 36 minutes in every 95."""


def bench_supply(slots: int = 1) -> SolarSupply:
    return SolarSupply(BENCH, slots, lambda: SUN)


def test_a_shard_starts_at_once_in_sunlight() -> None:
    solar = bench_supply()
    assert solar.earliest(5 * SECOND, DAWN) == DAWN
    assert solar.begin("a", 5 * SECOND, DAWN) == 1.0
    usage = solar.end("a", DAWN + 5 * SECOND)
    assert usage == (pytest.approx(100), 0.0)


def test_a_shard_that_would_drain_the_battery_waits_for_the_sun() -> None:
    solar = bench_supply()
    solar.at(DAWN)
    assert solar.begin("a", 30 * SECOND, DUSK) is None
    assert solar.next_deadline() == DUSK + 20 * SECOND == solar.earliest(30 * SECOND, DUSK)
    assert solar.shortage == "low-charge"
    dawn = DUSK + 20 * SECOND
    assert solar.over_budget(dawn) == ()
    assert solar.begin("a", 30 * SECOND, dawn) == 0.9  # at full speed, this run would overheat


def test_a_short_shard_overtakes_a_waiting_long_one() -> None:
    solar = bench_supply()
    solar.at(DAWN)
    assert solar.begin("long", 30 * SECOND, DUSK) is None
    assert solar.begin("as long", 30 * SECOND, DUSK) is None
    assert solar.begin("short", SECOND, DUSK) == 1.0


def test_work_in_the_dark_draws_on_the_battery() -> None:
    solar = bench_supply()
    solar.at(DAWN)
    solar.begin("a", 4 * SECOND, DUSK - 2 * SECOND)
    usage = solar.end("a", DUSK + 2 * SECOND)
    assert usage is not None
    assert (usage.energy_j, usage.battery_j) == (pytest.approx(80), pytest.approx(40))


def test_a_run_that_takes_longer_than_planned_ends_above_the_floor() -> None:
    solar = bench_supply()
    solar.at(DAWN)
    solar.begin("a", SECOND, DUSK)
    now = DUSK
    stopped = False
    while not stopped:
        at = solar.next_deadline()
        assert at is not None and at >= now
        now = at
        stopped = solar.over_budget(now) == ("a",)
    solar.end("a", now)
    dawn = solar.at(DUSK + 20 * SECOND)
    above_j = dawn.charge_j - BENCH.floor_j
    assert 0 <= above_j <= 1.5 * BENCH.work_w / BENCH.efficiency


def test_a_hot_node_is_throttled() -> None:
    solar = SolarSupply(CUBESAT, 1, lambda: ALWAYS_SUNLIT)
    solar.begin("a", 15 * HOUR, 0)
    solar.end("a", 15 * HOUR)
    speed, power = solar.reported(15 * HOUR)
    assert speed < 1 and power is not None and power.temperature_k > 333
    hot = SolarSupply(BENCH, 1, lambda: ALWAYS_SUNLIT)
    assert hot.begin("a", HOUR, 0) == 0.9  # at full speed it would reach 358 K
    hot.end("a", 0)
    assert hot.begin("b", 11 * SECOND, 0) == 1.0
    hot.end("b", 11 * SECOND)
    assert hot.begin("c", SECOND, 11 * SECOND) in (0.7, 0.8, 0.9)


def test_an_idle_node_reports_the_same_power_day_and_night() -> None:
    for craft, light in (
        (BENCH, SUN),
        *((SPACECRAFT[n], NIGHTS) for n in ("odc", "ai1", "cubesat")),
    ):
        solar = SolarSupply(craft, 4, lambda light=light: light)  # type: ignore[misc]
        for now in range(40 * MINUTE, 10 * HOUR, 7 * MINUTE):
            assert solar.reported(now) == (1.0, AMPLE_POWER)


def test_no_shard_starts_in_an_endless_night() -> None:
    solar = SolarSupply(BENCH, 1, lambda: NEVER_SUNLIT)
    assert solar.begin("a", SECOND, 0) is None
    assert solar.earliest(SECOND, 0) is None


@pytest.mark.long
@pytest.mark.parametrize("name", ["bench", "odc", "cubesat"])
def test_under_random_load_a_battery_stays_above_its_floor(name: str) -> None:
    craft = SPACECRAFT[name]
    light = SUN if name == "bench" else NIGHTS
    rng = random.Random(name)
    solar = SolarSupply(craft, 3, lambda: light)
    now = 40 * MINUTE
    running = list[str]()
    unit = SECOND if name == "bench" else MINUTE
    low = hot = waited = 0.0
    start = solar.at(now).charge_j
    for number in range(1_500):
        until = now + round(rng.expovariate(1) * 3 * unit)
        while (at := solar.next_deadline()) is not None and at <= until:
            now = max(now, at)
            for run in solar.over_budget(now):
                running.remove(run)
                solar.end(run, now)
        now = until
        if len(running) < 3:
            if solar.begin(str(number), round(rng.expovariate(1) * 5 * unit), now) is None:
                waited += 1
            else:
                running.append(str(number))
        elif rng.random() < 0.9:  # else it runs longer than estimated
            solar.end(running.pop(0), now)
        state = solar.at(now)
        low = min(low, state.charge_j - craft.floor_j)
        hot = max(hot, state.temperature_k)
    assert low >= -1e-6 * craft.battery_j
    assert hot <= craft.hot_k + 0.01
    assert waited > 10
    stored = solar.at(now).charge_j - start
    spent_j = solar.used_j + solar.lost_j + stored
    assert solar.collected_j == pytest.approx(spent_j, rel=1e-9)


def test_after_a_restart_the_charge_is_not_overestimated() -> None:
    before = SolarSupply(CUBESAT, 1, lambda: NIGHTS)
    begin = 95 * MINUTE
    before.begin("a", 10 * MINUTE, begin)
    row = before.row(begin)
    assert row is not None and before.row(begin + MINUTE - 1) is None
    assert before.next_deadline() == begin + MINUTE
    crash = begin + MINUTE - 1
    after = SolarSupply(CUBESAT, 1, lambda: NIGHTS)
    after.restore(row, crash)
    restored = after.at(crash)
    actual = before.at(crash)
    assert restored == actual
    assert restored.charge_j > CUBESAT.floor_j
