"""The rate of single-event upsets by place, relative to a quiet low orbit.

A particle that flips a bit of a computation leaves no trace: the result is wrong and looks right.
Most such particles are where the inner belt dips lowest, over the South Atlantic.
"""

from __future__ import annotations

import math

import numpy as np

from meshd.contacts.coverage import region_margin
from meshd.contacts.plan import ContactPlan
from meshd.sky.propagate import EARTH_RADIUS_KM
from protocols.jobspec import RegionSpec
from protocols.types import HOUR, Duration, Instant

ANOMALY = (
    RegionSpec(latitude_deg=-22, longitude_deg=-65, radius_km=2_800),
    RegionSpec(latitude_deg=-24, longitude_deg=-38, radius_km=2_800),
    RegionSpec(latitude_deg=-32, longitude_deg=-8, radius_km=2_800),
)
"""The South Atlantic Anomaly in a low orbit: three circles that fill the boundary within which
Fermi's Gamma-ray Burst Monitor is off (94 W to 34 E, up to 2 N), and as far to the south.
"""

ANOMALY_STRENGTH = 10.0
"""Upsets in the anomaly over those elsewhere: the round figure that is used for planning."""

BELT_KM = 1_000.0
"""A higher orbit is in the inner belt, and counts as in the anomaly everywhere."""


def upset_rate_factor(plan: ContactPlan, site: int, at: Instant) -> float:
    """Upsets at a site over those in a quiet low orbit: 0 on the ground, under the atmosphere.

    1 where no orbit is known. Beyond the plan's trajectory its last position counts.
    """
    if plan.kinds[site] == "ground":
        return 0.0
    if plan.trajectory is None:
        return 1.0
    at = min(max(at, plan.trajectory.start), plan.trajectory.end)
    position = np.array(plan.trajectory.position_km(site, at))
    instant = np.array(at)
    if float(np.linalg.norm(position)) > EARTH_RADIUS_KM + BELT_KM:
        return ANOMALY_STRENGTH
    inside = any(region_margin(circle, position, instant) >= 0 for circle in ANOMALY)
    return ANOMALY_STRENGTH if inside else 1.0


def upset_probability(upsets_per_h: float, duration: Duration) -> float:
    """The probability of at least one upset during a run."""
    return -math.expm1(-upsets_per_h * duration / HOUR)
