"""Warns about stale orbital elements and estimates the position error that they cause."""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise

import numpy as np

from meshd.orbits.sky.elements import Elements, semi_major_axis_km
from meshd.orbits.sky.propagate import EARTH_RADIUS_KM
from meshd.orbits.sky.timescale import DAY
from protocols.types import HOUR, Duration, Instant


@dataclass(frozen=True, slots=True)
class _Band:
    """A range of altitudes in which prediction error grows at a similar rate."""

    name: str
    below_km: float
    fresh_ns: Duration
    """The maximum age of elements that causes no warning."""
    fresh_text: str
    drift_km: tuple[tuple[float, float, float], ...]
    """Measured position errors, as (age in days, median, 95th percentile)."""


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
"""Prediction errors by age of the elements, for altitudes below and above 420 km.

They were measured on two catalogues of all Starlink satellites some days apart, by comparing the
later positions with those predicted from the earlier catalogue. In the lower band, drag and
manoeuvres dominate.
"""


LOST_NS = 14 * DAY
"""Age of elements beyond which a satellite's position along its orbit counts as unknown.

Errors from drag and manoeuvres grow with the square of time, so by then 1 satellite in 20 is off by
thousands of km.
"""


@dataclass(frozen=True, slots=True)
class Ages:
    """Statistics of the time between an instant and the epochs of element sets, in either
    direction.
    """

    count: int
    median_ns: Duration
    oldest_ns: Duration
    oldest: str
    """The name of the satellite whose epoch is furthest from the instant."""


def ages(elements: Sequence[Elements], at: Instant) -> Ages | None:
    """Return the median and maximum age of `elements` at `at`, or None if there are none."""
    if not elements:
        return None
    old = np.array([abs(at - e.epoch) for e in elements], dtype=np.int64)
    worst = int(old.argmax())
    return Ages(len(old), int(np.median(old)), int(old[worst]), elements[worst].name)


def describe_stale_elements(elements: Sequence[Elements], at: Instant) -> list[str]:
    """Return a warning, with the expected error, for each altitude band with stale elements."""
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
                f"({age.oldest}): {_describe_error(band, age.median_ns)}; fetch elements at most "
                f"{band.fresh_text} old"
            )
        else:
            warnings.append(
                f"elements of {late} of {age.count} satellites {band.name} are more than "
                f"{band.fresh_text} from their epoch (worst: {age.oldest}, "
                f"{_days(age.oldest_ns)}): {_describe_error(band, age.oldest_ns)}"
            )
    return warnings


def _describe_error(band: _Band, age_ns: Duration) -> str:
    """Describe the position error expected at an age, interpolating between measured ages."""
    days = age_ns / DAY
    for (d0, m0, p0), (d1, m1, p1) in pairwise(band.drift_km):
        if days <= d1:
            share = (days - d0) / (d1 - d0)
            median = m0 + share * (m1 - m0)
            p95 = p0 + share * (p1 - p0)
            return f"expect about {median:.0f} km of along-track error, {p95:.0f} km for 1 in 20"
    if age_ns > LOST_NS:
        return "at that age a satellite's position along its orbit is unknown"
    _, median, p95 = band.drift_km[-1]
    return f"expect more than {median:.0f} km of along-track error, {p95:.0f} km for 1 in 20"


def _days(age_ns: Duration) -> str:
    return f"{age_ns / HOUR:.1f} h" if age_ns < 2 * DAY else f"{age_ns / DAY:.1f} days"
