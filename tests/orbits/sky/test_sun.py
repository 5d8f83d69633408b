"""Tests the direction of the Sun against JPL's planetary ephemeris."""

import warnings
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from meshd.orbits.sky.sun import sun_direction
from meshd.orbits.sky.timescale import DAY, FloatArray, format_time, parse_time

# The package's Earth rotation table expires, but only its planetary ephemeris is used here.
with warnings.catch_warnings():
    warnings.simplefilter("ignore")
    skyfield_data = pytest.importorskip("skyfield_data")


def apparent_sun(instants: list[int]) -> FloatArray:
    """Return the Sun's apparent direction in TEME, shape (K, 3), from DE421 through Skyfield."""
    from skyfield.api import load, load_file
    from skyfield.sgp4lib import TEME

    planets: Any = load_file(str(Path(skyfield_data.get_skyfield_data_path()) / "de421.bsp"))
    jd = np.array(instants) / DAY
    at = load.timescale(builtin=True).utc(1970, 1, 1 + jd)
    apparent = planets["earth"].at(at).observe(planets["sun"]).apparent().frame_xyz(TEME).au
    return np.asarray(apparent / np.linalg.norm(apparent, axis=0)).T


@pytest.mark.long
def test_the_sun_against_de421_within_a_hundredth_of_a_degree() -> None:
    first = parse_time("1990-01-01")
    last = parse_time("2050-01-01")
    instants = np.linspace(first, last, 2_503).astype(np.int64)
    ours = sun_direction(instants)
    theirs = apparent_sun(instants.tolist())
    errors_deg = np.degrees(2 * np.arcsin(np.linalg.norm(ours - theirs, axis=1) / 2))
    worst = int(errors_deg.argmax())
    assert errors_deg[worst] < 0.01, format_time(int(instants[worst]))
    assert np.linalg.norm(ours, axis=1) == pytest.approx(1.0, abs=1e-14)


def test_the_seasons() -> None:
    # Equinox and solstice of June 2026 (USNO): 20 March 14:46 and 21 June 08:24 UTC.
    equinox, solstice = sun_direction(
        np.array([parse_time("2026-03-20T14:46:00Z"), parse_time("2026-06-21T08:24:00Z")])
    )
    assert equinox == pytest.approx((1, 0, 0), abs=2e-4)
    assert np.degrees(np.arcsin(solstice[2])) == pytest.approx(23.436, abs=2e-3)
