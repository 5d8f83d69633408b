"""Tests of when satellites are over a region, checked against directly sampled geometry."""

import math

import numpy as np
import pytest

from meshd.orbits.contacts import ContactPlan, build_plan, policy_for
from meshd.orbits.contacts.coverage import CoverageTimes, coverage_of, orbital_planes, region_centre
from meshd.orbits.sky import parse_time, sky_from_preset
from meshd.orbits.sky.stations import EARTH_MEAN_RADIUS_KM, GroundStation, great_circle_km, to_fixed
from protocols.jobspec import RegionSpec
from protocols.types import HOUR, MINUTE, SECOND, Instant

NOON = parse_time("2026-03-20T12:00:00Z")
"""The start of the 30-minute plan in these tests."""

LONDON = RegionSpec(51.5, -0.1, 800.0)
"""A fixed region with a radius of 800 km around London."""

SHIP = RegionSpec(10.0, 179.5, 600.0, speed_km_h=900.0, heading_deg=80.0, at=NOON - HOUR)
"""A region that moves east-north-east at 900 km/h and crosses the date line."""


@pytest.fixture(scope="module")
def plan() -> ContactPlan:
    sky = sky_from_preset("iridium", [GroundStation("London", 51.5, -0.1)])
    return build_plan(sky, policy_for(sky), NOON, NOON + 30 * MINUTE)


def check_coverage(plan: ContactPlan, times: CoverageTimes, truth: np.ndarray, step_s: int) -> None:
    """Assert that coverage times match `truth`, a boolean array of shape (instants, sites).

    Either value is accepted within one second of the start or end of a pass.
    """
    for site in range(truth.shape[1]):
        covered = [times.until(site, at) is not None for at in instants(step_s)]
        spans = times.by_site.get(site, ())
        for at, computed, expected in zip(instants(step_s), covered, truth[:, site], strict=True):
            near = any(abs(at - edge) < SECOND for span in spans for edge in span)
            assert computed == expected or near, (plan.names[site], (at - NOON) / SECOND)


def instants(step_s: int) -> range:
    return range(NOON, NOON + 30 * MINUTE, step_s * SECOND)


def ground_points(plan: ContactPlan, at: Instant) -> list[GroundStation]:
    """Return the point directly below each site at an instant, on a spherical Earth."""
    assert plan.trajectory is not None
    fixed = to_fixed(plan.trajectory.positions_km(at)[None], np.array([at]))[0]
    latitude = np.degrees(np.arcsin(fixed[:, 2] / np.linalg.norm(fixed, axis=1)))
    longitude = np.degrees(np.arctan2(fixed[:, 1], fixed[:, 0]))
    return [GroundStation("", *point) for point in zip(latitude, longitude, strict=True)]


@pytest.mark.long
def test_satellites_over_a_region_are_within_its_great_circle_radius(plan: ContactPlan) -> None:
    geocentric_deg = math.degrees(
        math.atan(math.tan(math.radians(51.5)) * (1 - 1 / 298.257223563) ** 2)
    )
    # Use the geocentric latitude, as `ground_points` does.
    city = GroundStation("", geocentric_deg, -0.1)
    truth = np.array(
        [[great_circle_km(city, p) < 800.0 for p in ground_points(plan, at)] for at in instants(5)]
    )
    assert truth[:, :66].any(axis=0).sum() > 3
    check_coverage(plan, coverage_of(plan, LONDON), truth, 5)


def test_a_moving_region_follows_its_speed_and_heading() -> None:
    """A region that moves at 900 km/h for two hours travels 1,800 km to the east-north-east."""
    when = np.array([NOON - HOUR, NOON + HOUR])
    begin, end = to_fixed(region_centre(SHIP, when)[:, None], when)[:, 0]
    travelled_km = math.acos(float(begin @ end)) * EARTH_MEAN_RADIUS_KM
    assert travelled_km == pytest.approx(1_800.0, abs=0.5)
    latitude = math.degrees(math.asin(end[2]))
    longitude = math.degrees(math.atan2(end[1], end[0]))
    assert 10.0 < latitude < 14.0
    assert -170.0 < longitude < -160.0  # over the date line


def test_short_passes_between_two_knots_are_found(plan: ContactPlan) -> None:
    """A pass over a region of radius 60 km lasts at most 18 s, less than the 30 s sample step."""
    assert plan.trajectory is not None
    instants = range(NOON, NOON + 30 * MINUTE, SECOND)
    passes = 0
    for site in (0, 17, 40):
        middle = plan.trajectory.position_km(site, NOON + 14 * MINUTE + 15 * SECOND)
        x, y, z = (value / math.hypot(*middle) for value in middle)
        point = RegionSpec(
            math.degrees(math.asin(z)), math.degrees(math.atan2(y, x)), 60.0, sky=True
        )
        ((begin, finish),) = coverage_of(plan, point).by_site[site]
        distances_km = [
            math.dist(
                np.array(plan.trajectory.position_km(site, at)) / math.hypot(*middle), (x, y, z)
            )
            * EARTH_MEAN_RADIUS_KM
            for at in instants
        ]
        inside = [at for at, km in zip(instants, distances_km, strict=True) if km < 60.0]
        assert begin <= inside[0] < begin + SECOND and inside[-1] < finish <= inside[-1] + SECOND
        passes += 1
    assert passes == 3


def test_orbital_planes_equal_those_of_the_preset(plan: ContactPlan) -> None:
    planes = orbital_planes(plan)
    assert planes[-1] == -1  # London
    assert planes[:66] == [site - site % 11 for site in range(66)]
