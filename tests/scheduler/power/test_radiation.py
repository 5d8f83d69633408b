"""Tests of the radiation model against the measured anomaly and the Poisson distribution."""

import math

import numpy as np
import pytest

from meshd.orbits.contacts import ContactPlan, build_plan, plan_from_contacts, policy_for
from meshd.orbits.geometry import PlanGeometry
from meshd.orbits.sky import find_city, sky_from_preset
from meshd.orbits.sky.timescale import gmst_rad
from meshd.scheduler.power.radiation import ANOMALY_STRENGTH, upset_probability, upset_rate_factor
from protocols.types import HOUR, MILLISECOND, MINUTE


@pytest.fixture(scope="module")
def plan() -> ContactPlan:
    sky = sky_from_preset("D:550:53:200/10/1", [find_city("Sao Paulo")])
    start = 1_800_000_000 * 10**9
    return build_plan(sky, policy_for(sky), start, start + 40 * MINUTE)


def ground_point(plan: ContactPlan, site: int, at: int) -> tuple[float, float]:
    """Return the latitude and longitude below a satellite, in degrees, on a spherical Earth."""
    assert plan.trajectory is not None
    x, y, z = plan.trajectory.position_km(site, at)
    turned = math.degrees(math.atan2(y, x) - float(gmst_rad(np.array(at))))
    return math.degrees(math.asin(z / math.hypot(x, y, z))), (turned + 180) % 360 - 180


@pytest.mark.long
def test_the_anomaly_is_where_instruments_are_switched_off(plan: ContactPlan) -> None:
    """The anomaly covers the core of the area where Fermi's burst monitor is off, and no more."""
    inside = outside = 0
    for at in range(plan.start, plan.end, 5 * MINUTE):
        for site in range(200):
            latitude, longitude = ground_point(plan, site, at)
            in_anomaly = upset_rate_factor(PlanGeometry(plan), site, at) == ANOMALY_STRENGTH
            if -25 < latitude < -15 and -80 < longitude < -5:
                inside += 1
                assert in_anomaly, (latitude, longitude)
            if latitude > 5 or not -98 < longitude < 36:
                outside += 1
                assert not in_anomaly, (latitude, longitude)
    assert inside > 20 and outside > 500


def test_rates_are_high_in_the_belt_and_zero_on_the_ground(plan: ContactPlan) -> None:
    sky = sky_from_preset("oneweb")  # 1,200 km
    high = build_plan(sky, policy_for(sky), plan.start, plan.start + MINUTE)
    assert {upset_rate_factor(PlanGeometry(high), site, plan.start) for site in range(588)} == {
        ANOMALY_STRENGTH
    }
    assert upset_rate_factor(PlanGeometry(plan), plan.index_of("Sao Paulo"), plan.start) == 0.0
    without_orbits = plan_from_contacts(["satellite"] * 2, [(0, 1, 0, HOUR)], MILLISECOND)
    assert upset_rate_factor(PlanGeometry(without_orbits), 0, 0) == 1.0


def test_upset_probability_follows_poisson() -> None:
    assert upset_probability(0.5, 2 * HOUR) == pytest.approx(1 - math.exp(-1))
    assert upset_probability(1e-7, HOUR) == pytest.approx(1e-7)
    assert upset_probability(0.0, HOUR) == 0.0
