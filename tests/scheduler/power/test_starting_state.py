"""The state in which a node finds its spacecraft, against hand calculations and brute force."""

from dataclasses import replace

import pytest

from meshd.orbits.contacts import build_plan, policy_for
from meshd.orbits.geometry import PlanGeometry
from meshd.orbits.sky import parse_time, sky_from_preset
from meshd.orbits.sunlight import ALWAYS_SUNLIT, SimulatedSun, SunlightHistory, SunlightProfile
from meshd.scheduler.power.energy_model import PowerState, simulate
from meshd.scheduler.power.solar_supply import SolarSupply
from meshd.scheduler.power.spacecraft import InitialConditions, Spacecraft
from protocols.types import HOUR, MINUTE, SECOND

CRAFT = Spacecraft("hand", 160.0, 60.0, 240.0, 200.0, 0.5, 20_000.0, floor=0.5, efficiency=0.8)
"""Idle, it loses 60 W / 0.8 = 75 W in the dark, and stores 100 W x 0.8 = 80 W in sunlight."""

WEAK = replace(CRAFT, array_w=85.0)
"""It stores 20 W, so it gains 13.3 Wh in each day of `SUN` and loses 25 Wh in each night."""

SUN = SimulatedSun(HOUR, 20 * MINUTE)


def supply(craft=CRAFT, light=SUN):
    return SolarSupply(craft, 1, lambda: light)


def charge_wh(solar, now):
    return solar.view(now).charge_j / 3_600


def restarted(craft, row, now):
    solar = supply(craft)
    solar.restore(row, now)
    return solar


@pytest.mark.parametrize(
    ("craft", "minute", "expected_wh"),
    [
        (CRAFT, 0, 200),
        (CRAFT, 12, 200 - 15),
        (CRAFT, 20, 200 - 25),
        (CRAFT, 35, 175 + 20),
        (CRAFT, 50, 200),
        (WEAK, 0, 40 / 3),
        (WEAK, 8, 40 / 3 - 10),
        (WEAK, 20, 0),
        (WEAK, 50, 10),
    ],
)
def test_a_node_starts_with_the_charge_of_its_phase(craft, minute, expected_wh):
    assert charge_wh(supply(craft), 7 * HOUR + minute * MINUTE) == pytest.approx(expected_wh)


def test_without_eclipses_a_battery_starts_full_unless_the_array_is_too_small():
    assert charge_wh(supply(CRAFT, ALWAYS_SUNLIT), HOUR) == 200
    assert charge_wh(supply(replace(CRAFT, array_w=59.0), ALWAYS_SUNLIT), HOUR) == 0


def test_a_node_starts_at_room_temperature():
    assert supply().view(0).temperature_k == 293


def test_a_restart_continues_from_the_last_save_with_one_more_minute_of_work():
    """A minute of work in the dark takes 240 W / 0.8 / 60 = 5 Wh."""
    craft = replace(CRAFT, start=InitialConditions(0, 0.9))
    before = supply(craft)
    assert before.begin("a", 3 * MINUTE, 0)
    row = before.row(2 * MINUTE)
    assert charge_wh(restarted(craft, row, 150 * SECOND), 150 * SECOND) == pytest.approx(
        180 - 2.5 * (5 + 1.25)
    )
    assert charge_wh(restarted(craft, row, 20 * MINUTE), 20 * MINUTE) == pytest.approx(
        180 - 3 * 5 - 25
    )
    assert charge_wh(restarted(WEAK, row, 5 * HOUR), 5 * HOUR) == pytest.approx(
        180 - 3 * 5 - 5 * (25 - 40 / 3)
    )


def test_a_save_from_the_future_counts_as_a_minute_old():
    before = supply()
    assert before.begin("a", MINUTE, 5 * HOUR)
    after = restarted(CRAFT, before.row(5 * HOUR), 10 * MINUTE)
    assert after.state.at == 10 * MINUTE
    assert charge_wh(after, 10 * MINUTE) == pytest.approx(200 - 5 - 1.25)


def test_work_is_not_charged_again_when_an_orbit_begins_to_have_eclipses():
    lights = [ALWAYS_SUNLIT]

    def history(since):
        if lights[-1] is not ALWAYS_SUNLIT:
            return SunlightHistory(lights[-1], ALWAYS_SUNLIT, 0, HOUR)
        return None

    solar = SolarSupply(CRAFT, 1, lambda: lights[-1], history)
    solar.restore(None, 0)
    lights.append(SunlightProfile((), (1.0,)))
    assert solar.begin("a", 10 * MINUTE, 0)
    solar.end("a", 10 * MINUTE)
    lights.append(SunlightProfile((9 * HOUR, 10 * HOUR), (1.0, 0.0, 1.0)))
    assert charge_wh(solar, 5 * HOUR) == 200


START = parse_time("2026-03-20T12:00:00Z")


def geometry_of(code, start, end):
    sky = sky_from_preset(code)
    return PlanGeometry(build_plan(sky, replace(policy_for(sky), isl="none"), start, end))


@pytest.mark.long
@pytest.mark.parametrize(("code", "hours"), [("D:550:53:12/3/1", 4), ("D:8000:0:12/1/0", 12)])
@pytest.mark.parametrize("craft", [CRAFT, replace(CRAFT, array_w=65.0, battery_wh=20.0)])
def test_the_starting_charge_is_that_after_hours_of_idle_flight(code, hours, craft):
    flown = geometry_of(code, START - hours * HOUR, START)
    fresh = geometry_of(code, START, START + MINUTE)
    charges = set()
    for site in range(12):
        state = PowerState(START - hours * HOUR, craft.battery_j, 293.0)
        *_, last = simulate(craft, state, (), flown.sunlight(site), START)
        history = fresh.sunlight_history(site, "cylinder", START)
        solar = SolarSupply(craft, 1, lambda h=history: h.light, lambda since, h=history: h)
        assert charge_wh(solar, START) == pytest.approx(last.state.charge_j / 3_600, abs=0.2)
        charges.add(round(charge_wh(solar, START)))
    assert len(charges) > 2


def test_a_new_plan_keeps_the_eclipses_that_passed_before_its_start():
    plans = [geometry_of("D:550:0:4/1/0", START, START + 2 * HOUR)]
    later = START + 70 * MINUTE
    for site in range(4):
        solar = SolarSupply(
            CRAFT,
            1,
            lambda site=site: plans[-1].sunlight(site),
            lambda since, site=site: plans[-1].sunlight_history(site, "cylinder", since),
        )
        solar.restore(None, START)
        expected_wh = charge_wh(solar, later)
        plans.append(geometry_of("D:550:0:4/1/0", later, later + MINUTE))
        assert charge_wh(solar, later) == pytest.approx(expected_wh, abs=0.2)
        plans.pop()
