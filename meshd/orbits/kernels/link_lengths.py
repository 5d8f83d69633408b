"""Link lengths at both ends of a short time span, and bounds on how they vary in between."""

import math
from typing import NamedTuple, TypeAlias

import numpy as np
from numpy.typing import NDArray

from meshd.orbits.kernels import inner, kernel

FloatArray: TypeAlias = NDArray[np.float64]
IntArray: TypeAlias = NDArray[np.int64]


class KnotStates(NamedTuple):
    """The positions (km) and velocities (km/s) of all sites at two consecutive sample times.

    Both arrays have shape (2, sites, 3), and the samples are `step_s` seconds apart.
    """

    positions: FloatArray
    velocities: FloatArray
    step_s: float


class LengthBounds(NamedTuple):
    """The lengths of links over a short time span, as arrays with one entry per link."""

    begin_km: FloatArray
    """The length at the start of the span."""
    finish_km: FloatArray
    """The length at the end of the span."""
    least_km: FloatArray
    """A lower bound on the length during the span."""
    most_km: FloatArray
    """An upper bound on the length during the span."""
    speed_km_s: FloatArray
    """An upper bound on the relative speed of the link's two ends during the span."""
    pull_km_s2: FloatArray
    """An upper bound on the relative acceleration of the link's two ends during the span."""


@inner
def _relative(motion: KnotStates, pair: tuple[int, int], u: float) -> tuple[float, float, float]:
    """Return the distance (km), relative speed (km/s) and relative acceleration (km/s^2) of a pair.

    They are evaluated at the fraction `u` of the step between the two samples.
    """
    p = motion.positions
    v = motion.velocities
    h = motion.step_s
    a, b = pair
    range2 = speed2 = pull2 = 0.0
    for axis in range(3):
        p0 = p[0, b, axis] - p[0, a, axis]
        p1 = p[1, b, axis] - p[1, a, axis]
        m0 = (v[0, b, axis] - v[0, a, axis]) * h
        m1 = (v[1, b, axis] - v[1, a, axis]) * h
        c2 = 3 * (p1 - p0) - 2 * m0 - m1
        c3 = m0 + m1 - 2 * (p1 - p0)
        offset = p0 + u * (m0 + u * (c2 + u * c3))
        speed = (m0 + u * (2 * c2 + 3 * u * c3)) / h
        pull = (2 * c2 + 6 * u * c3) / (h * h)
        range2 += offset * offset
        speed2 += speed * speed
        pull2 += pull * pull
    return math.sqrt(range2), math.sqrt(speed2), math.sqrt(pull2)


@kernel
def link_length_bounds(
    motion: KnotStates, a: IntArray, b: IntArray, span: tuple[float, float]
) -> LengthBounds:
    """Bound the lengths of the links between the sites `a[i]` and `b[i]` over part of a step.

    `span` gives the start and end of that part as fractions of the step. Paths between samples are
    cubic, so the relative acceleration is linear in time and largest at one end. Every instant is
    at most half the span from an end, which bounds the speed and in turn the length.
    """
    n = a.size
    half_s = (span[1] - span[0]) * motion.step_s / 2
    bounds = LengthBounds(
        *(np.empty(n), np.empty(n), np.empty(n), np.empty(n), np.empty(n), np.empty(n))
    )
    for row in range(n):
        pair = (a[row], b[row])
        range0, speed0, pull0 = _relative(motion, pair, span[0])
        range1, speed1, pull1 = _relative(motion, pair, span[1])
        pull = max(pull0, pull1)
        speed = max(speed0, speed1) + pull * half_s
        bounds.begin_km[row] = range0
        bounds.finish_km[row] = range1
        bounds.least_km[row] = max(min(range0, range1) - speed * half_s, 0.0)
        bounds.most_km[row] = max(range0, range1) + speed * half_s
        bounds.speed_km_s[row] = speed
        bounds.pull_km_s2[row] = pull
    return bounds
