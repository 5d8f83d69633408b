"""The rate of single-event upsets (bit flips from radiation) by position in orbit.

An upset during a computation causes silent data corruption: the result is wrong but looks valid.
Upsets are most frequent over the South Atlantic, where the inner Van Allen belt comes closest to
the Earth. Rates are relative to a quiet low Earth orbit.
"""

import math

import numpy as np

from meshd.orbits.contacts.coverage import region_margin
from meshd.orbits.geometry import Geometry
from meshd.orbits.sky.propagate import EARTH_RADIUS_KM
from protocols.jobspec import RegionSpec
from protocols.types import HOUR, Duration, Instant

ANOMALY = (
    RegionSpec(latitude_deg=-22, longitude_deg=-65, radius_km=2_800),
    RegionSpec(latitude_deg=-24, longitude_deg=-38, radius_km=2_800),
    RegionSpec(latitude_deg=-32, longitude_deg=-8, radius_km=2_800),
)
"""The South Atlantic Anomaly at low orbit altitudes, approximated by three circles.

They fill the area in which Fermi's Gamma-ray Burst Monitor is switched off (94 W to 34 E, up to 2
N), and extend equally far to the south.
"""

ANOMALY_STRENGTH = 10.0
"""Ratio of the upset rate inside the South Atlantic Anomaly to the rate outside it.

This is the round figure that is used for planning.
"""

BELT_KM = 1_000.0
"""Altitude above which an orbit is in the inner radiation belt and has the anomaly's upset rate."""


def upset_rate_factor(geometry: Geometry, site: int | None, at: Instant) -> float:
    """Return the upset rate at a site at time `at`, relative to a quiet low Earth orbit.

    The factor is 0 for a ground station, which the atmosphere shields, and 1 if the orbit is
    unknown.
    """
    if geometry.is_ground(site):
        return 0.0
    if site is None or not geometry.has_orbits:
        return 1.0
    instant = np.array([at])
    position = geometry.positions_km(np.array([site]), instant)
    if float(np.linalg.norm(position)) > EARTH_RADIUS_KM + BELT_KM:
        return ANOMALY_STRENGTH
    inside = any(region_margin(circle, position, instant)[0] >= 0 for circle in ANOMALY)
    return ANOMALY_STRENGTH if inside else 1.0


def upset_probability(upsets_per_h: float, duration: Duration) -> float:
    """Return the probability of at least one upset within `duration`, for a Poisson process."""
    return -math.expm1(-upsets_per_h * duration / HOUR)
