"""Tests of the placement penalties for eclipse, an empty battery and heat."""

import numpy as np
import pytest

from meshd.orbits.sunlight import (
    ALWAYS_SUNLIT,
    SunlightProfile,
    SunlightProfiles,
)
from meshd.scheduler.power.run_cost import soft_costs_ns
from protocols.record import Power
from protocols.types import SECOND
from tests.scheduler.power.shadow import NEVER_SUNLIT

RUN = (0, 10 * SECOND)
"""The start and end times of a ten-second run."""

NIGHTS = SunlightProfile(tuple(ten * 10 * SECOND for ten in range(1, 5)), (0.0, 1.0, 0.0, 1.0, 0.0))
"""A sunlight profile that alternates every ten seconds, starting in the dark."""


def cost_ns(
    power: Power, light: SunlightProfile, begin: int, finish: int, speed: float = 1.0
) -> int:
    """Return the penalty of one run, computed next to a longer profile to exercise padding."""
    rows = [
        np.array([value, value]) for value in (power.charge, power.temperature_k, begin, finish)
    ]
    charge, temperature, begins, finishes = rows
    lights = SunlightProfiles.of([light, SunlightProfile(tuple(range(9)), (0.5,) * 10)])
    costs = soft_costs_ns(charge, temperature, lights, begins, finishes, np.array([speed, 1.0]))
    return int(costs[0])


@pytest.mark.parametrize(
    ("power", "seconds"),
    [
        (Power(15, 333), 2),  # 0.2 of the work
        (Power(10, 333), 4),  # 0.2 x (1 + 20 x 0.05)
        (Power(1, 333), 2 * 3.8 + 30),  # plus three times the run, within 1% of the floor
        (Power(15, 340), 2 + 10),  # another run's length for 7 K above 333
    ],
)
def test_the_cost_of_a_run_in_the_dark(power: Power, seconds: float) -> None:
    assert cost_ns(power, NEVER_SUNLIT, *RUN) == pytest.approx(seconds * SECOND)


def test_in_sunlight_only_heat_costs() -> None:
    assert cost_ns(Power(0, 333), ALWAYS_SUNLIT, *RUN) == 0
    assert cost_ns(Power(0, 347), ALWAYS_SUNLIT, *RUN) == 20 * SECOND


def test_cost_depends_on_the_share_of_work_in_the_dark() -> None:
    charged = Power(15, 333)
    assert cost_ns(charged, NIGHTS, 10 * SECOND, 20 * SECOND) == 0
    assert cost_ns(charged, NIGHTS, 5 * SECOND, 15 * SECOND) == SECOND
    assert cost_ns(charged, NIGHTS, 5 * SECOND, 35 * SECOND) == 3 * SECOND  # two nights
    half = SunlightProfile((), (0.5,))  # the Earth hides half the Sun
    assert cost_ns(charged, half, *RUN) == SECOND


def test_an_empty_battery_costs_where_the_run_ends_in_the_dark() -> None:
    assert cost_ns(Power(0, 333), NIGHTS, 2 * SECOND, 12 * SECOND) < 10 * SECOND
    assert cost_ns(Power(0, 333), NIGHTS, 12 * SECOND, 22 * SECOND) > 30 * SECOND


def test_a_slow_node_is_charged_for_work_not_for_time() -> None:
    assert cost_ns(Power(15, 333), NEVER_SUNLIT, *RUN, speed=0.5) == SECOND
