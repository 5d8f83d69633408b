"""Computes the mean orbital elements of many satellites at a common instant."""

import math
from typing import NamedTuple

import numpy as np

from meshd.orbits.sky.propagate import EARTH_RADIUS_KM, MU_KM3_S2, Joined, Propagator, Sgp4, satrec
from meshd.orbits.sky.secular import SecularOrbits
from meshd.orbits.sky.timescale import FloatArray, julian_date
from protocols.types import Instant

_SGP4_RADIUS_KM = 6_378.135
"""The Earth's equatorial radius in WGS-72, which is SGP4's unit of length."""

_CIRCULAR_BELOW = 0.01
"""Eccentricity below which an orbit derived from a state vector is treated as circular.

J2 speeds up a circular orbit, so its state vector looks slightly elliptical.
"""


class MeanElements(NamedTuple):
    """Mean orbital elements as arrays with one entry per satellite.

    Angles are in radians, in [0, 2 pi). Entries are NaN for satellites that SGP4 cannot propagate.
    """

    altitude_km: FloatArray
    """The mean semi-major axis minus the Earth's equatorial radius."""
    eccentricity: FloatArray
    inclination: FloatArray
    raan: FloatArray
    """The right ascension of the ascending node."""
    latitude: FloatArray
    """The mean argument of latitude: argument of perigee plus mean anomaly."""


def mean_elements(satellites: Propagator, at: Instant) -> MeanElements:
    """Return the mean orbital elements of every satellite at `at`.

    For SGP4 satellites these are Brouwer mean elements, advanced by secular rates and drag with one
    SGP4 call each. For Walker shells they are derived from the state vectors. Satellites with
    tabulated ephemerides get NaN.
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
    """Return the osculating elements of state vectors, one row per satellite (Vallado, RV2COE).

    The inputs have shape (1, n, 3), in km and km/s. The columns are those of `MeanElements`. The
    argument of latitude is the true one, which equals the mean one for a circular orbit.
    """
    r = positions[0]
    v = velocities[0]
    radius = np.linalg.norm(r, axis=1)
    normal = np.cross(r, v)
    normal /= np.linalg.norm(normal, axis=1)[:, None]
    axis = 1 / (2 / radius - (v**2).sum(axis=1) / MU_KM3_S2)
    eccentricity_vector = np.cross(v, np.cross(r, v)) / MU_KM3_S2 - r / radius[:, None]
    eccentricity = np.linalg.norm(eccentricity_vector, axis=1)
    node = np.stack([-normal[:, 1], normal[:, 0], np.zeros(radius.size)], axis=1)
    latitude = np.arctan2((np.cross(node, r) * normal).sum(axis=1), (node * r).sum(axis=1))
    return np.column_stack(
        [
            np.where(eccentricity < _CIRCULAR_BELOW, radius, axis) - EARTH_RADIUS_KM,
            np.where(eccentricity < _CIRCULAR_BELOW, 0.0, eccentricity),
            np.arccos(normal[:, 2]),
            np.arctan2(normal[:, 0], -normal[:, 1]),
            latitude,
        ]
    )
