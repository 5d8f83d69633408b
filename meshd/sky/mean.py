"""Mean elements of many satellites at one instant, as SGP4 carries them forward."""

from __future__ import annotations

import math
from typing import NamedTuple

import numpy as np

from meshd.sky.propagate import EARTH_RADIUS_KM, MU_KM3_S2, Joined, Propagator, Sgp4, satrec
from meshd.sky.secular import SecularOrbits
from meshd.sky.timescale import FloatArray, julian_date
from protocols.types import Instant

_SGP4_RADIUS_KM = 6_378.135  # WGS-72

_ROUND = 0.01
"""J2 speeds a circular orbit up, so that its state looks like one of a slight ellipse."""


class MeanElements(NamedTuple):
    """Columns, one entry a satellite; NaN where SGP4 fails. Angles in radians, [0, 2 pi)."""

    altitude_km: FloatArray
    """Mean semi-major axis above the equatorial radius."""
    eccentricity: FloatArray
    inclination: FloatArray
    raan: FloatArray
    latitude: FloatArray
    """Argument of latitude: of perigee plus mean anomaly."""


def mean_elements(satellites: Propagator, at: Instant) -> MeanElements:
    """Brouwer mean elements with secular rates and drag, from one SGP4 call a satellite.

    Walker shells have no others than those of their states. Tables of states have NaN.
    """
    rows = _rows(satellites, at)
    turn = 2 * math.pi
    return MeanElements(rows[:, 0], rows[:, 1], rows[:, 2], rows[:, 3] % turn, rows[:, 4] % turn)


def _rows(satellites: Propagator, at: Instant) -> FloatArray:
    if isinstance(satellites, Joined):
        return np.concatenate([_rows(part, at) for part in satellites.parts])
    rows = np.full((satellites.count, 5), np.nan)
    if isinstance(satellites, Sgp4):
        jd, fraction = julian_date(at)
        for row, e in enumerate(satellites.elements):
            record = satrec(e)
            error, _, _ = record.sgp4(jd, fraction)
            if not error:
                height = (record.am - 1) * _SGP4_RADIUS_KM
                rows[row] = height, record.em, record.im, record.Om, record.om + record.mm
    elif isinstance(satellites, SecularOrbits):
        rows[:] = _of_states(*satellites.states(np.array([at], dtype=np.int64)))
    return rows


def _of_states(positions: FloatArray, velocities: FloatArray) -> FloatArray:
    """Elements of the ellipses through states (1, n, 3), in km and km/s (Vallado, RV2COE).

    The argument of latitude is the true one, which is the mean one on a circle.
    """
    r = positions[0]
    v = velocities[0]
    radius = np.linalg.norm(r, axis=1)
    normal = np.cross(r, v)
    normal /= np.linalg.norm(normal, axis=1)[:, None]
    axis = 1 / (2 / radius - (v**2).sum(axis=1) / MU_KM3_S2)
    lean = np.cross(v, np.cross(r, v)) / MU_KM3_S2 - r / radius[:, None]
    eccentricity = np.linalg.norm(lean, axis=1)
    node = np.stack([-normal[:, 1], normal[:, 0], np.zeros(radius.size)], axis=1)
    latitude = np.arctan2((np.cross(node, r) * normal).sum(axis=1), (node * r).sum(axis=1))
    return np.column_stack(
        [
            np.where(eccentricity < _ROUND, radius, axis) - EARTH_RADIUS_KM,
            np.where(eccentricity < _ROUND, 0.0, eccentricity),
            np.arccos(normal[:, 2]),
            np.arctan2(normal[:, 0], -normal[:, 1]),
            latitude,
        ]
    )
