"""Tests the compiled kernels for circular orbits against plain NumPy and Python."""

import math

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshd.orbits.kernels.orbits import kepler, turned
from meshd.orbits.sky import WALKER_EPOCH, CircularJ2, Shell
from meshd.orbits.sky.propagate import EARTH_RADIUS_KM, j2_rates_rad_s
from meshd.orbits.sky.timescale import DAY, FloatArray, IntArray
from protocols.types import HOUR

SHELLS = (
    Shell("a", 5, 7, 550.0, 53.0, "delta", 3, raan_offset_deg=11.0, anomaly_offset_deg=5.0),
    Shell("b", 3, 7, 1200.0, 87.9, "star", 1),
    Shell("c", 2, 13, 700.0, 98.2, "delta", 1),
)
"""The Walker shells on which the kernels are compared with the reference."""


def plain_states(shells: tuple[Shell, ...], instants: IntArray) -> tuple[FloatArray, FloatArray]:
    """Compute reference states one satellite at a time, from the definition of a Walker shell."""
    positions = []
    velocities = []
    t = (instants - WALKER_EPOCH) / 1e9
    for shell in shells:
        rates = j2_rates_rad_s(shell.altitude_km, shell.inclination_deg)
        r = EARTH_RADIUS_KM + shell.altitude_km
        i = math.radians(shell.inclination_deg)
        for plane in range(shell.planes):
            for slot in range(shell.slots):
                node = shell.raan_offset_deg + plane * shell.arc_deg / shell.planes
                u = shell.anomaly_offset_deg + slot * 360 / shell.slots
                u += plane * shell.phasing * 360 / shell.total
                n = math.radians(node) + rates.node * t
                w = math.radians(u) + rates.latitude * t
                p = r * np.stack(
                    [
                        np.cos(n) * np.cos(w) - np.sin(n) * np.sin(w) * math.cos(i),
                        np.sin(n) * np.cos(w) + np.cos(n) * np.sin(w) * math.cos(i),
                        np.sin(w) * math.sin(i),
                    ]
                )
                along = r * np.stack(
                    [
                        -np.cos(n) * np.sin(w) - np.sin(n) * np.cos(w) * math.cos(i),
                        -np.sin(n) * np.sin(w) + np.cos(n) * np.cos(w) * math.cos(i),
                        np.cos(w) * math.sin(i),
                    ]
                )
                turning = np.stack([-p[1], p[0], np.zeros_like(t)])
                positions.append(p.T)
                velocities.append((along * rates.latitude + turning * rates.node).T)
    return np.stack(positions, axis=1), np.stack(velocities, axis=1)


def test_circular_orbits_against_their_definition() -> None:
    at = WALKER_EPOCH + np.array([-DAY, 0, 1, HOUR, 3 * DAY + 7, 30 * DAY], dtype=np.int64)
    ours = CircularJ2.of(SHELLS).states(at)
    theirs = plain_states(SHELLS, at)
    # The tolerance is a micrometre, plus the reference's rounding error for large angles.
    assert ours[0] == pytest.approx(theirs[0], abs=1e-8)
    assert ours[1] == pytest.approx(theirs[1], abs=1e-11)


def test_mean_motions_are_by_satellite() -> None:
    propagator = CircularJ2.of(SHELLS)
    motions = propagator.mean_motions_rad_s()
    assert motions.shape == (propagator.count,) == (82,)
    for site, shell in ((0, SHELLS[0]), (35, SHELLS[1]), (81, SHELLS[2])):
        rate = j2_rates_rad_s(shell.altitude_km, shell.inclination_deg).latitude
        assert motions[site] == rate


@pytest.mark.long
@given(st.floats(0, 6.283185), st.floats(0, 0.95))
def test_keplers_equation_is_solved(mean: float, e: float) -> None:
    anomaly = kepler(mean, e)
    assert anomaly - e * math.sin(anomaly) == pytest.approx(mean, abs=1e-13)


@pytest.mark.long
@given(st.floats(-1e-5, 1.2e-3), st.integers(-4_000 * DAY, 4_000 * DAY))
def test_a_rotation_split_by_days_equals_the_whole_rotation(rate: float, since: int) -> None:
    whole = rate * (since / 1e9)
    away = (turned(rate, since) - whole + math.pi) % (2 * math.pi) - math.pi
    assert abs(away) < 1e-9
