"""Tests that one forecast says what an idle node would otherwise have reported every 10 s."""

from dataclasses import replace

import pytest

from meshd.orbits.sunlight import SimulatedSun, Sunlight
from meshd.scheduler.power.forecast import UNFORESEEN_NS, report_of, step_at
from meshd.scheduler.power.solar_supply import AMPLE_POWER, SolarSupply
from meshd.scheduler.power.spacecraft import SPACECRAFT, InitialConditions, Spacecraft
from protocols.bounds import POWER_STEPS_MAX
from protocols.types import HOUR, MINUTE, SECOND
from tests.scheduler.power.shadow import NEVER_SUNLIT

NIGHTS = SimulatedSun(95 * MINUTE, 36 * MINUTE)
"""The sunlight of a low orbit, which begins with an eclipse of 36 minutes."""


def supply(
    craft: Spacecraft, charge: float, temperature_k: float = 293.0, light: Sunlight = NIGHTS
) -> SolarSupply:
    start = InitialConditions(0, charge, temperature_k)
    solar = SolarSupply(replace(craft, start=start), 1, lambda: light)
    solar.at(0)
    return solar


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "charge", "temperature_k"),
    [("odc", 0.85, 293.0), ("odc", 0.72, 350.0), ("cubesat", 0.6, 293.0), ("cubesat", 1.0, 352.0)],
)
def test_a_forecast_gives_a_report_of_the_last_ten_seconds(
    name: str, charge: float, temperature_k: float
) -> None:
    """The authority is a second supply that is asked every 5 s, and never forecasts."""
    steps = supply(SPACECRAFT[name], charge, temperature_k).forecast(0, 2 * HOUR)
    assert steps is not None and report_of(steps[-1], steps[-1].at) == (1.0, AMPLE_POWER)
    asked = supply(SPACECRAFT[name], charge, temperature_k)
    recent = []
    for now in range(0, steps[-1].at, 5 * SECOND):
        asked.set_replica_load(0, now)  # This drops the cached report.
        recent = [*recent[-3:], asked.reported(now)]
        speed, power = report_of(step_at(steps, now), now)
        figures = [(s, p.charge, p.temperature_k, p.begins_at > 0) for s, p in recent]
        assert (speed, power.charge, power.temperature_k, power.begins_at > 0) in figures


def test_a_battery_that_never_gets_ample_is_forecast_to_the_end() -> None:
    # A night takes 6 kW x 0.6 h / 0.95 = 3.8 kWh of 20, which leaves 11% above the floor.
    steps = supply(replace(SPACECRAFT["odc"], bus_w=6e3), 1.0).forecast(0, 3 * HOUR)
    assert steps is not None
    assert [(step.at, step.charge) for step in steps] == [(0, 11), (3 * HOUR, 11)]


@pytest.mark.long
def test_a_forecast_ends_early_if_it_has_too_many_steps() -> None:
    steps = supply(SPACECRAFT["cubesat"], 1.0, 500.0).forecast(0, 9 * HOUR)
    assert steps is not None and len(steps) == POWER_STEPS_MAX


def test_a_start_that_cannot_be_foreseen_stays_a_minute_away() -> None:
    steps = supply(SPACECRAFT["odc"], 0.5, light=NEVER_SUNLIT).forecast(0, HOUR)
    assert steps is not None and len(steps) == 2
    now = 20 * MINUTE
    assert report_of(step_at(steps, now), now)[1].begins_at == now + UNFORESEEN_NS


def test_work_ends_a_forecast_and_ample_power_needs_none() -> None:
    assert supply(SPACECRAFT["odc"], 1.0).forecast(0, HOUR) is None
    solar = supply(SPACECRAFT["odc"], 0.9)
    before = solar.forecast(0, HOUR)
    assert solar.begin("a", 30 * SECOND, MINUTE) and solar.forecast(MINUTE, HOUR) is None
    solar.end("a", MINUTE + 30 * SECOND)
    after = solar.forecast(2 * MINUTE, HOUR)
    # The night takes 9.5% of the battery, and 30 s of work another 4.4%.
    assert before and after and (before[0].charge, after[0].charge) == (10, 6)


def test_a_view_is_the_state_that_the_supply_would_advance_to() -> None:
    viewed = supply(SPACECRAFT["odc"], 0.9)
    viewed.begin("a", SECOND, 0)
    for minutes in (1, 36, 37, 400, 2, 95):
        advanced = supply(SPACECRAFT["odc"], 0.9)
        advanced.begin("a", SECOND, 0)
        assert viewed.view(minutes * MINUTE) == advanced.at(minutes * MINUTE)
