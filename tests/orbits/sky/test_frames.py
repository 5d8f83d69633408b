"""Tests conversions of reference frames and time systems against astropy and Skyfield."""

import numpy as np
import pytest

from meshd.orbits.sky import parse_time
from meshd.orbits.sky.formats.oem import parse_oem
from meshd.orbits.sky.frames import to_teme, to_utc
from meshd.orbits.sky.stations import to_fixed
from meshd.orbits.sky.tables import Tables
from protocols.types import HOUR, SECOND
from tests.orbits.sky.orbit_tables import (
    HEADER,
    LAGRANGE_9,
    LOW,
    T0,
    astropy_to,
    grid,
    random_instants,
    segment,
    sgp4_states,
)


@pytest.mark.long
@pytest.mark.extended
def test_celestial_frames_against_astropy() -> None:
    at = T0 + np.arange(7, dtype=np.int64) * 13 * HOUR // 7
    states = sgp4_states(LOW, at)
    theirs = astropy_to("GCRF", at, states)
    positions, velocities = to_teme("GCRF", at, theirs[:, :3], theirs[:, 3:])
    # Omitting a nutation term would cause an error of two metres. astropy converts by way of
    # the Earth's rotation, which causes an error of centimetres.
    assert positions == pytest.approx(states[:, :3], abs=1e-3)
    assert velocities == pytest.approx(states[:, 3:], abs=2e-6)


@pytest.mark.long
@pytest.mark.extended
def test_earth_fixed_frames_against_astropy_without_polar_motion() -> None:
    at = T0 + np.arange(5, dtype=np.int64) * HOUR
    states = sgp4_states(LOW, at)
    theirs = astropy_to("ITRF", at, states)
    positions, velocities = to_teme("ITRF2014", at, theirs[:, :3], theirs[:, 3:])
    # UT1 - UTC was 0.04 s (20 m in orbit), polar motion 0.4 arcseconds (14 m).
    assert positions == pytest.approx(states[:, :3], abs=0.05)
    assert velocities == pytest.approx(states[:, 3:], abs=5e-5)
    back = to_fixed(positions[:, None], at)[:, 0]
    assert back == pytest.approx(theirs[:, :3], abs=1e-9)


def test_the_frame_of_2000_against_skyfield() -> None:
    from skyfield.api import EarthSatellite, load
    from skyfield.framelib import ICRS_to_J2000

    scale = load.timescale(builtin=True)
    satellite = EarthSatellite(
        "1 25544U 98067A   14020.93268519  .00009878  00000-0  18200-3 0  5082",
        "2 25544  51.6498 109.4756 0003572  55.9686 274.8005 15.49815350868473",
        ts=scale,
    )
    at = np.array([parse_time("2014-01-23T11:18:07Z")])
    celestial = satellite.at(scale.utc(2014, 1, 23, 11, 18, 7))
    # These values are from Skyfield's documentation.
    assert celestial.position.km == pytest.approx(
        (-3918.87650458, -1887.64838745, 5209.08801512), abs=1e-4
    )
    r = celestial.position.km
    v = celestial.velocity.km_per_s
    ours = to_teme("GCRF", at, r[None], v[None])
    j2000 = ICRS_to_J2000 @ np.stack([r, v], axis=1)
    from_j2000 = to_teme("EME2000", at, j2000[None, :, 0], j2000[None, :, 1])
    raw = satellite._position_and_velocity_TEME_km(scale.utc(2014, 1, 23, 11, 18, 7))
    for converted in (ours, from_j2000):
        assert converted[0][0] == pytest.approx(raw[0], abs=1e-6)
        # Skyfield also applies the same rotation to velocity and position.
        assert converted[1][0] == pytest.approx(raw[1], abs=1e-8)


@pytest.mark.long
@pytest.mark.parametrize("system", ["TAI", "TT", "GPS"])
def test_time_systems_against_astropy(system: str) -> None:
    from astropy.time import Time, TimeDelta

    days = [
        "1995-12-31T23:59:50",
        "1996-01-01T00:00:31",
        "2016-12-31T23:59:59",
        "2017-01-01T00:00:40",
        "2025-06-28T00:00:00",
    ]
    for text in days:
        written = parse_time(f"{text}Z")
        if system == "GPS":
            moment = Time(text, scale="tai") + TimeDelta(19, format="sec")
        else:
            moment = Time(text, scale=system.lower())
        (utc,) = to_utc(system, np.array([written])).tolist()
        assert abs(utc - parse_time(moment.utc.isot + "Z")) < 2_000_000


@pytest.mark.long
def test_an_orbit_is_the_same_in_every_frame_and_time_system() -> None:
    nodes = grid(31)
    at = random_instants(20) // 2 + T0 // 2
    states = sgp4_states(LOW, nodes)
    ahead = {"UTC": 0, "TAI": 37 * SECOND, "TT": 69_184_000_000, "GPS": 18 * SECOND}
    for system, shift in ahead.items():
        text = HEADER + segment("LOW", nodes + shift, states, system=system, more=LAGRANGE_9)
        positions, _ = Tables.of(parse_oem(text).segments).states(at)
        assert positions[:, 0] == pytest.approx(sgp4_states(LOW, at)[:, :3], abs=1e-6)
    theirs = astropy_to("GCRF", nodes, states)
    text = HEADER + segment("LOW", nodes, theirs, "ICRF", more=LAGRANGE_9)
    positions, _ = Tables.of(parse_oem(text).segments).states(at)
    assert positions[:, 0] == pytest.approx(sgp4_states(LOW, at)[:, :3], abs=1e-3)
