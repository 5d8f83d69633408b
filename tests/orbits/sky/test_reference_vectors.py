"""Tests propagation against published results: Vallado's SGP4 vectors and Skyfield's passes."""

from collections.abc import Iterator
from importlib.resources import files
from itertools import pairwise

import numpy as np
import pytest

from meshd.orbits.contacts import LinkPolicy, build_plan
from meshd.orbits.sky import GroundStation, parse_catalog, parse_time, sky_from_catalog
from protocols.errors import InputError
from protocols.types import HOUR, MINUTE, SECOND, Instant

Row = tuple[float, ...]


def vallado() -> Iterator[tuple[int, str, list[Row]]]:
    """Yield the line, TLE and reference rows (minutes, km, km/s) of each verification object."""
    package = files("sgp4")
    rows: dict[int, list[list[Row]]] = {}
    for line in (package / "tcppver.out").read_text().splitlines():
        columns = line.split()
        if columns[-1] == "xx":
            rows.setdefault(int(columns[0]), []).append([])
            latest = int(columns[0])
        else:
            rows[latest][-1].append(tuple(map(float, columns[:7])))
    lines = (package / "SGP4-VER.TLE").read_text().splitlines()
    for number, (line1, line2) in enumerate(pairwise(lines), start=1):
        if line1.startswith("1 ") and line2.startswith("2 "):
            yield number, f"{line1}\n{line2}\n", rows[int(line1[2:7])].pop(0)


OBJECTS = list(vallado())
"""All objects of Vallado's SGP4 verification run."""


def test_vallados_vectors_to_a_tenth_of_a_millimetre() -> None:
    compared = 0
    for line, text, rows in OBJECTS:
        try:
            (e,) = parse_catalog(text).elements
        except InputError as error:
            assert text.split()[1][:5] in ("28872", "33333", "33334", "33335"), (line, error)
            continue
        minutes = np.array([row[0] for row in rows])
        at = e.epoch + np.rint(minutes * 60e9).astype(np.int64)
        positions, velocities = sky_from_catalog(parse_catalog(text)).states_at(at)
        expected = np.array(rows)
        # One object runs for 1,280 days, where a float of minutes resolves only 1e-8 s.
        bound_km = 1e-7 + 1e-13 * float(np.abs(minutes).max())
        assert np.abs(positions[:, 0] - expected[:, 1:4]).max() < bound_km, f"line {line}: {text}"
        assert np.abs(velocities[:, 0] - expected[:, 4:7]).max() < 1e-9, f"line {line}: {text}"
        compared += len(rows)
    # There are 28 objects, one listed twice. Four are invalid (underground, bad checksums).
    assert (len(OBJECTS), compared) == (33, 577)


def test_vallados_invalid_sets_are_refused_with_their_code() -> None:
    """No other set is rejected, because the object that is listed twice has identical elements."""
    catalog = parse_catalog((files("sgp4") / "SGP4-VER.TLE").read_text())
    assert [(r.line, r.code) for r in catalog.refused] == [
        (87, "underground"),
        (100, "bad-checksum"),
        (103, "bad-checksum"),
        (106, "bad-checksum"),
    ]
    assert len(catalog.elements) == 28


# --- Skyfield's documentation: the ISS over Bluffton, Ohio ---------------------------------------

ISS = (
    "1 25544U 98067A   14020.93268519  .00009878  00000-0  18200-3 0  5082\n"
    "2 25544  51.6498 109.4756 0003572  55.9686 274.8005 15.49815350868473\n"
)
"""The TLE of the International Space Station that Skyfield's documentation uses."""

PASSES = (("06:25:37", "06:26:58", "06:28:19"), ("12:54:56", "12:56:27", "12:57:58"))
"""The times of rise, culmination and set of two passes in Skyfield's documentation."""


@pytest.mark.long
def test_passes_of_the_space_station_within_a_second() -> None:
    """Rise and set are the start and end of contacts with a minimum elevation of 30 degrees."""
    sky = sky_from_catalog(parse_catalog(ISS), [GroundStation("Bluffton", 40.8939, -83.8917)])
    day = parse_time("2014-01-23")
    plan = build_plan(sky, LinkPolicy(isl="nearest", min_elevation_deg=30.0), day, day + 24 * HOUR)
    passes = sorted(zip(plan.begin.tolist(), plan.finish.tolist(), strict=True))
    assert len(passes) == len(PASSES)
    for (rise, fall), (expected_rise, expected_top, expected_fall) in zip(
        passes, PASSES, strict=True
    ):
        assert abs(rise - instant_of(expected_rise)) <= SECOND
        assert abs(fall - instant_of(expected_fall)) <= SECOND
        instants = rise + np.arange(0, fall - rise, SECOND // 10, dtype=np.int64)
        positions, _ = sky.states_at(instants)
        ray = positions[:, 0] - positions[:, 1]
        up = sky.zeniths(instants)[:, 0]
        sine = np.sum(ray * up, axis=1) / np.linalg.norm(ray, axis=1)
        assert abs(int(instants[sine.argmax()]) - instant_of(expected_top)) <= SECOND


def instant_of(clock: str) -> Instant:
    """Return the best estimate of a time that Skyfield truncated or rounded to seconds."""
    return parse_time(f"2014-01-23T{clock}Z")


@pytest.mark.parametrize("hours", [0, 7, 31])
def test_elevation_and_range_against_skyfield(hours: int) -> None:
    from skyfield.api import EarthSatellite, load, wgs84

    scale = load.timescale(builtin=True)
    line1, line2 = ISS.splitlines()
    at = parse_time("2014-01-23T11:18:07Z") + hours * HOUR + 3 * MINUTE
    moment = scale.utc(2014, 1, 23, 11 + hours, 21, 7)
    bluffton = wgs84.latlon(40.8939, -83.8917)
    elevation, _, distance = (EarthSatellite(line1, line2, ts=scale) - bluffton).at(moment).altaz()
    sky = sky_from_catalog(parse_catalog(ISS), [GroundStation("Bluffton", 40.8939, -83.8917)])
    positions, _ = sky.states(at)
    ray = positions[0] - positions[1]
    up = sky.zeniths(np.array([at]))[0, 0]
    range_km = float(np.linalg.norm(ray))
    # UT1 - UTC (-0.1 s here) moves our station by 40 m.
    assert range_km == pytest.approx(distance.km, abs=0.06)
    ours = np.degrees(np.arcsin(float(ray @ up) / range_km))
    assert ours == pytest.approx(elevation.degrees, abs=4e-3)
