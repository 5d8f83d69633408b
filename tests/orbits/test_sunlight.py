"""Tests of eclipse prediction against spherical trigonometry and the seasons of real orbits."""

import math
from dataclasses import replace
from itertools import combinations_with_replacement

import numpy as np
import pytest

from meshd.orbits.contacts import ContactPlan, build_plan, plan_from_contacts
from meshd.orbits.contacts.link_policy import policy_for
from meshd.orbits.contacts.trajectory import trajectory_of
from meshd.orbits.sky import parse_time, sky_from_preset
from meshd.orbits.sky.propagate import EARTH_RADIUS_KM, J2, MU_KM3_S2, TROPICAL_YEAR_S
from meshd.orbits.sky.sun import sun_direction
from meshd.orbits.sky.timescale import DAY, FloatArray
from meshd.orbits.sunlight import (
    AHEAD_NS,
    Shadow,
    SimulatedSun,
    SunlightProfile,
    SunlightProfiles,
    shadow_margins,
    sunlight,
)
from meshd.scheduler.power.spacecraft import spacecraft_named
from protocols.types import MINUTE, SECOND

NOON = parse_time("2026-03-20T12:00:00Z")
"""The start of the contact plans, on the day of an equinox."""

HEIGHTS_KM = (500, 550, 650, 1000, 1400, 2000)
"""The orbit altitudes that the columns of `FRACTIONS` refer to."""

FRACTIONS = {
    # Share of an orbit in a cylindrical shadow, by the Sun's elevation over its plane (degrees):
    # acos(sqrt(h^2 + 2 R h) / ((R + h) cos beta)) / pi.
    0: (0.3779, 0.3723, 0.3620, 0.3323, 0.3060, 0.2754),
    30: (0.3577, 0.3511, 0.3388, 0.3029, 0.2702, 0.2307),
    45: (0.3224, 0.3138, 0.2975, 0.2483, 0.1998, 0.1306),
    60: (0.2307, 0.2147, 0.1825, 0, 0, 0),
    65: (0.1537, 0.1249, 0.0353, 0, 0, 0),
}
"""The expected fraction of an orbit spent in eclipse, by beta angle and then by altitude."""


def motion_rad_s(height_km: float) -> float:
    return math.sqrt(MU_KM3_S2 / (EARTH_RADIUS_KM + height_km) ** 3)


def plan_of(height_km: float, beta_deg: float, minutes: int = 250) -> ContactPlan:
    """Return a plan with one satellite in a circular orbit, the Sun `beta_deg` above its plane."""
    sun = sun_direction(np.array([NOON]))[0]
    side = np.cross(sun, (0.0, 0.0, 1.0))
    side /= np.linalg.norm(side)
    beta = math.radians(beta_deg)
    ahead = math.cos(beta) * sun + math.sin(beta) * np.cross(side, sun)
    first = NOON - 30 * SECOND
    t = (np.arange(2 * minutes + 3) * 30.0)[:, None]
    rate = motion_rad_s(height_km)
    radius = EARTH_RADIUS_KM + height_km
    u = rate * t
    places = radius * (np.cos(u) * ahead + np.sin(u) * side)
    speeds = radius * rate * (np.cos(u) * side - np.sin(u) * ahead)
    plan = plan_from_contacts(["satellite"], [], 1, (NOON, NOON + minutes * MINUTE))
    path = trajectory_of(first, 30 * SECOND, (places[:, None], speeds[:, None]))
    return replace(plan, trajectory=path)


def nights(spans: SunlightProfile) -> list[int]:
    """Return the duration of each eclipse in a sunlight profile."""
    ends = zip(spans.changes, spans.changes[1:], spans.shares[1:], strict=False)
    return [end - begin for begin, end, seen in ends if not seen]


@pytest.mark.parametrize("beta", FRACTIONS)
def test_eclipses_against_spherical_trigonometry(beta: int) -> None:
    for height, expected in zip(HEIGHTS_KM, FRACTIONS[beta], strict=True):
        lengths = nights(sunlight(plan_of(height, beta), 0))
        period_ns = 2 * math.pi / motion_rad_s(height) * SECOND
        assert bool(lengths) == (expected > 0)
        # Compare only the first eclipse, because the Sun moves 0.07 degrees per orbit.
        assert sum(lengths[:1]) / period_ns == pytest.approx(expected, abs=2e-3)


def test_the_penumbra_is_crossed_in_eight_and_a_half_seconds() -> None:
    plan = plan_of(550, 0)
    cone = sunlight(plan, 0, "cone")
    assert cone.shares[:5] == (1.0, 0.5, 0.0, 0.5, 1.0)
    dusk, umbra, dawn, day = cone.changes[:4]
    assert (umbra - dusk) / SECOND == pytest.approx(8.5, abs=0.1)
    assert (day - dawn) / SECOND == pytest.approx(8.5, abs=0.1)
    begins, ends = sunlight(plan, 0).changes[:2]
    assert (dusk + umbra) / 2 == pytest.approx(begins, abs=SECOND // 20)
    assert (dawn + day) / 2 == pytest.approx(ends, abs=SECOND // 20)


def test_sunlight_is_extrapolated_beyond_the_plan() -> None:
    short = plan_of(550, 20, minutes=40)
    long = plan_of(550, 20, minutes=250)
    predicted = sunlight(short, 0)
    actual = sunlight(long, 0)
    assert len(predicted.changes) >= 3
    for computed, expected in zip(predicted.changes, actual.changes, strict=False):
        assert abs(computed - expected) < SECOND // 20
    assert predicted.next_change(short.end + AHEAD_NS) is None


@pytest.mark.parametrize("height_km", [550, 8_000, 20_000])
def test_the_next_eclipse_has_its_end_however_short_the_plan_is(height_km: int) -> None:
    actual = sunlight(plan_of(height_km, 0, minutes=900), 0)
    for minutes in range(5, 150, 6):
        predicted = sunlight(plan_of(height_km, 0, minutes=minutes), 0)
        assert predicted.changes[:2] == pytest.approx(actual.changes[:2], abs=SECOND)
        assert predicted.shares[-1] == 1


def dark_minutes(height_km: float, node_hour: int) -> FloatArray:
    """Return the minutes of eclipse per orbit on each day of 2026 for a Sun-synchronous orbit.

    `node_hour` is the mean local time of the orbit's ascending node.
    """
    radius = EARTH_RADIUS_KM + height_km
    rate = motion_rad_s(height_km)
    turn = 2 * math.pi / TROPICAL_YEAR_S
    cosine = -turn / (1.5 * J2 * rate * (EARTH_RADIUS_KM / radius) ** 2)
    days = parse_time("2026-01-01T12:00:00Z") + np.arange(365) * DAY
    mean = math.radians(280.46646) + turn * ((days - parse_time("2000-01-01T12:00:00Z")) / SECOND)
    node = mean + math.radians(15 * (node_hour - 12))
    u = np.linspace(0, 2 * math.pi, 4_000, endpoint=False)
    sine = math.sqrt(1 - cosine**2)
    places: FloatArray = radius * np.stack(
        [
            np.cos(u) * np.cos(node[:, None]) - np.sin(u) * cosine * np.sin(node[:, None]),
            np.cos(u) * np.sin(node[:, None]) + np.sin(u) * cosine * np.cos(node[:, None]),
            np.broadcast_to(np.sin(u) * sine, (365, 4_000)),
        ],
        axis=-1,
    )
    dark = (shadow_margins("cylinder", places, sun_direction(days)[:, None])[0] <= 0).mean(axis=1)
    return np.asarray(dark * 2 * math.pi / rate / 60)


@pytest.mark.long
@pytest.mark.parametrize(
    ("height", "days", "longest_min", "sunlit"),
    # Computed with SGP4 and the Sun of Skyfield for 2026, node at 18:00.
    [
        (500, 106, 22.66, 0.9438),
        (650, 90, 19.72, 0.9600),
        (1000, 58, 13.04, 0.9846),
        (1200, 38, 8.65, 0.9936),
        (1400, 0, 0, 1),
    ],
)
def test_the_eclipse_seasons_of_dawn_dusk_orbits(
    height: int, days: int, longest_min: float, sunlit: float
) -> None:
    dark = dark_minutes(height, 18)
    assert int((dark > 0).sum()) == pytest.approx(days, abs=2)
    assert dark.max() == pytest.approx(longest_min, abs=0.15)
    period_min = 2 * math.pi / motion_rad_s(height) / 60
    assert 1 - dark.mean() / period_min == pytest.approx(sunlit, abs=6e-4)


@pytest.mark.long
@pytest.mark.parametrize("height", [500, 650, 1000])
def test_a_dawn_or_a_dusk_shell_is_always_in_sunlight(height: int) -> None:
    dawn = dark_minutes(height, 6)
    dusk = dark_minutes(height, 18)
    assert (dawn > 0).any() and (dusk > 0).any()
    assert not ((dawn > 0) & (dusk > 0)).any()


@pytest.mark.parametrize("shadow", ["cylinder", "cone"])
def test_the_shadow_margin_is_continuous(shadow: Shadow) -> None:
    angle = np.linspace(0, math.pi, 10_000)
    places = 7_000 * np.stack([np.cos(angle), np.sin(angle), 0 * angle], axis=-1)
    edges = shadow_margins(shadow, places, np.array([1.0, 0.0, 0.0]))
    assert np.abs(np.diff(edges, axis=-1)).max() < 3  # km, or radians
    assert (np.diff((edges > 0).astype(int), axis=-1) <= 0).all()


def test_a_conical_shadow_has_a_penumbra_of_some_seconds() -> None:
    """Crossing the penumbra takes 8.5 s at a right angle, and longer at other angles."""
    craft = spacecraft_named("odc:cone")
    assert craft is not None and (craft.name, craft.shadow) == ("odc:cone", "cone")
    sky = sky_from_preset("iridium")
    plan = build_plan(sky, policy_for(sky), NOON, NOON + 5 * MINUTE)
    halves = []
    for site in range(0, 66, 11):
        light = sunlight(plan, site, craft.shadow)
        spans = zip(light.changes, light.changes[1:], light.shares[1:], strict=False)
        halves += [(end - begin) / SECOND for begin, end, share in spans if share == 0.5]
    assert len(halves) > 6 and 8 < min(halves) < 12


def test_the_simulated_sun_is_dark_for_the_first_part_of_each_period() -> None:
    sun = SimulatedSun(60 * SECOND, 20 * SECOND)
    assert [sun.share(s * SECOND) for s in (0, 19, 20, 59, 60)] == [0, 0, 1, 1, 0]
    assert sun.next_change(5 * SECOND) == 20 * SECOND
    assert sun.next_change(20 * SECOND) == 60 * SECOND


def test_a_site_without_an_orbit_is_always_sunlit() -> None:
    plan = plan_from_contacts(["satellite"], [], 1, (NOON, NOON + MINUTE))
    assert sunlight(plan, 0) == SunlightProfile((), (1.0,))


def test_several_profiles_together_equal_each_alone() -> None:
    spans = [
        SunlightProfile((), (1.0,)),
        SunlightProfile((3, 5, 9), (0.0, 1.0, 0.5, 0.0)),
        SunlightProfile((4,), (1.0, 0.0)),
    ]
    lights = SunlightProfiles.of(spans)
    for begin, end in combinations_with_replacement(range(12), 2):
        rows = np.full(3, begin), np.full(3, end)
        assert lights.shares_at(rows[1]).tolist() == [profile.share(end) for profile in spans]
        dark = [sum(1 - profile.share(at) for at in range(begin, end)) for profile in spans]
        assert lights.dark_ns(*rows).tolist() == dark
