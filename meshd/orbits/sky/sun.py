"""Computes the direction of the Sun and the Earth's shadow, in the inertial frame (TEME)."""

import numpy as np

from meshd.orbits.sky.propagate import EARTH_RADIUS_KM
from meshd.orbits.sky.timescale import J2000_JD, FloatArray, IntArray, julian_dates


def sun_direction(instants: IntArray) -> FloatArray:
    """Return unit vectors from the Earth to the Sun at K instants, in TEME, shape (K, 3).

    The error is below 0.01 degrees from 1990 to 2050. This is the low-accuracy method of Meeus,
    Astronomical Algorithms (2nd edition), chapter 25: the geometric longitude minus the constant of
    aberration. Nutation is omitted, because TEME is measured from the mean equinox. UTC is used in
    place of TT, which adds a negligible error.
    """
    whole, fraction = julian_dates(np.asarray(instants, dtype=np.int64))
    t = ((whole - J2000_JD) + fraction) / 36_525
    anomaly = np.radians(357.52911 + t * (35_999.05029 - 0.0001537 * t))
    centre = (
        (1.914602 - t * (0.004817 + 0.000014 * t)) * np.sin(anomaly)
        + (0.019993 - 0.000101 * t) * np.sin(2 * anomaly)
        + 0.000289 * np.sin(3 * anomaly)
    )
    mean = 280.46646 + t * (36_000.76983 + 0.0003032 * t)
    longitude = np.radians(mean + centre - 0.00569)
    obliquity = np.radians(23.4392911 - 0.0130042 * t)
    return np.stack(
        [
            np.cos(longitude),
            np.sin(longitude) * np.cos(obliquity),
            np.sin(longitude) * np.sin(obliquity),
        ],
        axis=-1,
    )


def sunlight_margin_km(positions_km: FloatArray, sun: FloatArray) -> FloatArray:
    """Return the distance of positions from the Earth's cylindrical shadow, negative inside it.

    Both arguments have the shape (..., 3), and `sun` holds unit vectors towards the Sun.
    """
    along = np.sum(positions_km * sun, axis=-1)
    height = np.sqrt(np.sum(positions_km**2, axis=-1))
    across = np.sqrt(np.maximum(height**2 - along**2, 0.0))
    return np.asarray(np.where(along < 0, across, height + along) - EARTH_RADIUS_KM)
