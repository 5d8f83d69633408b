"""Energy is conserved, and temperatures agree with a numerical solver."""

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st
from scipy.integrate import solve_ivp

from meshd.orbits.sunlight import ALWAYS_SUNLIT, SimulatedSun
from meshd.scheduler.power.energy_model import (
    PowerLoad,
    PowerState,
    advance,
    seconds_until,
    simulate,
    temperature_after,
    worst_case,
)
from meshd.scheduler.power.spacecraft import (
    EARTH_INFRARED_W_M2,
    SPACECRAFT,
    Spacecraft,
    spacecraft_named,
)
from protocols.errors import InputError
from protocols.types import HOUR, MINUTE, SECOND
from tests.scheduler.power.shadow import NEVER_SUNLIT

crafts = st.sampled_from(list(SPACECRAFT.values()))
AI1 = SPACECRAFT["ai1"]
"""The built-in model of the SpaceX AI1 satellite."""


@pytest.mark.long
@given(
    craft=crafts,
    charge=st.floats(0, 1),
    load=st.floats(0, 2),
    share=st.sampled_from([0.0, 0.5, 1.0]),
    seconds=st.floats(0, 20_000),
)
def test_collected_energy_is_used_lost_or_stored(
    craft: Spacecraft, charge: float, load: float, share: float, seconds: float
) -> None:
    before = PowerState(0, charge * craft.battery_j, 300.0)
    step = advance(craft, before, load * craft.work_w, share, round(seconds * SECOND))
    stored = step.state.charge_j - before.charge_j
    scale_j = craft.battery_j + step.collected_j
    spent_j = step.used_j + step.lost_j + stored
    assert step.collected_j == pytest.approx(spent_j, abs=1e-12 * scale_j)
    assert 0 <= step.state.charge_j <= craft.battery_j * (1 + 1e-12)
    assert min(step.used_j, step.lost_j, step.drawn_j) >= -1e-12 * scale_j


@pytest.mark.long
@given(craft=crafts, start=st.floats(200, 400), load=st.floats(0, 1.5), seconds=st.floats(1, 1e5))
def test_temperature_against_scipy(
    craft: Spacecraft, start: float, load: float, seconds: float
) -> None:
    load_w = load * craft.work_w + craft.bus_w

    def change(_t: float, t: list[float]) -> list[float]:
        net = load_w + craft.infrared_w - craft.radiance_w_k4 * t[0] ** 4
        return [net / craft.heat_capacity_j_k]

    solved = solve_ivp(change, (0, seconds), [start], method="LSODA", rtol=1e-9, atol=1e-9)
    assert temperature_after(craft, start, load_w, seconds) == pytest.approx(
        solved.y[0][-1], abs=2e-4
    )


def test_a_period_may_be_split_anywhere() -> None:
    whole = temperature_after(AI1, 300.0, 150e3, 900.0)
    parts = 300.0
    for _ in range(90):
        parts = temperature_after(AI1, parts, 150e3, 10.0)
    assert parts == pytest.approx(whole, abs=1e-4)
    assert seconds_until(AI1, 300.0, 150e3, whole) == pytest.approx(900, abs=0.01)
    assert seconds_until(AI1, 300.0, 1e3, 400.0) == math.inf


def test_radiators_emit_what_their_makers_state() -> None:
    # Net of the Earth's infrared, a two-sided square metre emits 875 W at 40 C and 1,151 W at 60 C.
    panel = Spacecraft("panel", 0, 0, 0, 0, radiator_m2=2, heat_capacity_j_k=1)
    for celsius, watts in ((40, 875), (60, 1151)):
        radiated_w = (
            panel.radiance_w_k4 * (celsius + 273.15) ** 4 - panel.infrared_w / panel.emissivity
        )
        assert radiated_w == pytest.approx(watts, abs=15)
    assert pytest.approx(237) == EARTH_INFRARED_W_M2
    # AI1 radiates 120 kW from 110 m2 at 48 C, ignoring the Earth's infrared.
    assert (120e3 / AI1.radiance_w_k4) ** 0.25 - 273.15 == pytest.approx(48, abs=1)


def test_a_spacecraft_throttles_linearly() -> None:
    assert [AI1.speed(k) for k in (200, 333, 343, 353, 400)] == pytest.approx([1, 1, 0.7, 0.4, 0.4])


def test_a_hundred_kilowatts_of_excess_heat_warm_by_three_kelvin_a_minute() -> None:
    balance_w = AI1.radiance_w_k4 * 320.0**4 - AI1.infrared_w
    assert temperature_after(AI1, 320.0, balance_w + 100e3, 60) - 320 == pytest.approx(3.3, abs=0.2)


def test_the_lowest_charge_is_at_the_end_of_the_night_after_the_work() -> None:
    craft = SPACECRAFT["bench"]
    sun = SimulatedSun(60 * SECOND, 20 * SECOND)
    full = PowerState(25 * SECOND, craft.battery_j, 300.0)
    idle = worst_case(craft, full, (), sun)
    assert idle.charge_j == pytest.approx(craft.battery_j - 20 * craft.bus_w / craft.efficiency)
    late = worst_case(craft, full, [PowerLoad(20.0, 65 * SECOND)], sun)
    assert late.charge_j == pytest.approx(idle.charge_j - 5 * 20.0 / craft.efficiency)
    assert worst_case(craft, full, (), NEVER_SUNLIT).charge_j == 0
    assert (
        worst_case(craft, full, [PowerLoad(20.0, HOUR)], ALWAYS_SUNLIT).charge_j == craft.battery_j
    )


def test_simulation_steps_end_at_changes() -> None:
    craft = SPACECRAFT["bench"]
    sun = SimulatedSun(60 * SECOND, 20 * SECOND)
    state = PowerState(0, craft.battery_j, 300.0)
    ends = [p.state.at for p in simulate(craft, state, [PowerLoad(5, 30 * SECOND)], sun, MINUTE)]
    assert ends == [20 * SECOND, 30 * SECOND, 60 * SECOND]


def test_an_unknown_spacecraft_is_refused_with_the_known_names() -> None:
    assert spacecraft_named("none") is None
    with pytest.raises(InputError, match=r"'cubsat'; choose from none, odc, ai1, cubesat, bench"):
        spacecraft_named("cubsat")
