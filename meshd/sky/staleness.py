"""Warns when elements are too old: how far satellites drift from their prediction by then."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise

import numpy as np

from meshd.sky.elements import Elements, semi_major_axis_km
from meshd.sky.propagate import EARTH_RADIUS_KM
from meshd.sky.timescale import DAY
from protocols.types import HOUR, Duration, Instant


@dataclass(frozen=True, slots=True)
class _Band:
    """Altitudes with similar drift: the age allowed for elements, and km of drift by days."""

    name: str
    below_km: float
    fresh_ns: Duration
    fresh_text: str
    drift_km: tuple[tuple[float, float, float], ...]  # days, median, 95th percentile


# Measured on two catalogues of all Starlink satellites some days apart: the later one's positions
# less those predicted from the earlier. In the lower band drag and manoeuvres dominate.
_BANDS = (
    _Band(
        "below 420 km",
        420.0,
        6 * HOUR,
        "six hours",
        ((0, 0, 0), (1, 84, 322), (2, 236, 895), (3, 800, 3_658)),
    ),
    _Band(
        "above 420 km",
        float("inf"),
        DAY,
        "a day",
        ((0, 0, 0), (1, 5, 40), (2, 8, 102), (3, 13, 178)),
    ),
)


_LOST_NS = 14 * DAY
"""Drag and manoeuvres add up with the square of time: by then 1 in 20 is off by thousands of km."""


@dataclass(frozen=True, slots=True)
class Ages:
    """How far from an instant the epochs of element sets are, before or after it."""

    count: int
    median_ns: Duration
    oldest_ns: Duration
    oldest: str


def ages(elements: Sequence[Elements], at: Instant) -> Ages | None:
    """The ages of element sets at an instant; None for none."""
    if not elements:
        return None
    old = np.array([abs(at - e.epoch) for e in elements], dtype=np.int64)
    worst = int(old.argmax())
    return Ages(len(old), int(np.median(old)), int(old[worst]), elements[worst].name)


def describe_stale_elements(elements: Sequence[Elements], at: Instant) -> list[str]:
    """A line for each band of altitudes whose elements are too old at an instant, with the cost."""
    warnings = []
    least_km = 0.0
    altitude = [semi_major_axis_km(e.mean_motion_rev_day) - EARTH_RADIUS_KM for e in elements]
    for band in _BANDS:
        own = [e for e, h in zip(elements, altitude, strict=True) if least_km <= h < band.below_km]
        least_km = band.below_km
        age = ages(own, at)
        if age is None or age.oldest_ns <= band.fresh_ns:
            continue
        late = sum(abs(at - e.epoch) > band.fresh_ns for e in own)
        if age.median_ns > band.fresh_ns:
            warnings.append(
                f"elements of {age.count} satellites {band.name} are {_days(age.median_ns)} "
                f"from their epoch at the median, {_days(age.oldest_ns)} at most "
                f"({age.oldest}): {_cost(band, age.median_ns)}; fetch elements at most "
                f"{band.fresh_text} old"
            )
        else:
            warnings.append(
                f"elements of {late} of {age.count} satellites {band.name} are more than "
                f"{band.fresh_text} from their epoch, {age.oldest}'s {_days(age.oldest_ns)}: "
                f"{_cost(band, age.oldest_ns)}"
            )
    return warnings


def _cost(band: _Band, age_ns: Duration) -> str:
    """The drift at an age, interpolated between the measured days."""
    days = age_ns / DAY
    for (d0, m0, p0), (d1, m1, p1) in pairwise(band.drift_km):
        if days <= d1:
            share = (days - d0) / (d1 - d0)
            median = m0 + share * (m1 - m0)
            most = p0 + share * (p1 - p0)
            return f"then off by about {median:.0f} km along the track, 1 in 20 by {most:.0f} km"
    if age_ns > _LOST_NS:
        return "the place of a satellite on its orbit is unknown then"
    _, median, most = band.drift_km[-1]
    return f"then off by more than {median:.0f} km along the track, 1 in 20 by {most:.0f} km"


def _days(age_ns: Duration) -> str:
    return f"{age_ns / HOUR:.1f} h" if age_ns < 2 * DAY else f"{age_ns / DAY:.1f} days"
