"""Conjunction screening: finds every close approach between the objects of a catalogue.

Objects are propagated once a minute. Each curves by kilometres within a minute, but two objects
that are near each other feel almost the same gravity, so their relative motion is almost straight.
A k-d tree finds the pairs that could meet within the minute, the straight line discards nearly all
of them, and a polynomial through six positions gives the closest instant of the rest.
"""

from collections.abc import Iterable
from dataclasses import dataclass

import numpy as np
from numpy.polynomial import polynomial
from numpy.typing import NDArray
from scipy.spatial import cKDTree

from meshd.orbits.sky.propagate import Propagator
from meshd.orbits.sky.timescale import FloatArray, IntArray
from protocols.types import HOUR, MINUTE, SECOND, Instant

DISTANCE_KM_MAX = 100.0
"""Largest screening distance, in kilometres. `_CURVATURE_KM` is a valid bound up to it."""

SCREENING_DAYS_MAX = 30
"""Longest period of a screening, in days. Element sets are off by tens of kilometres by then."""

COMPANION_SPEED_KM_S = 0.01
"""Relative speed below which two nearby objects count as flying together, as docked ones do."""

_STEP = MINUTE
"""Interval between the instants at which all objects are propagated."""

_STEP_S = _STEP / SECOND
"""The propagation interval in seconds."""

_CURVATURE_KM = 1.5
"""Upper bound on how far relative motion departs from a straight line within one step.

The tidal acceleration is at most 2 mu / r^3 times the separation, which is 0.0025 km/s^2 for
objects 850 km apart at the lowest altitudes. Over 60 s, that bends the path by 1.1 km.
"""

_SPEED_KM_S_MAX = 12.0
"""Speed above which a state is discarded. Escape speed is 11.2 km/s, but SGP4 can return any speed
for an object that has decayed.
"""

_KNOTS = np.arange(-2, 4)
"""The steps, counted from the one being searched, through which a path is interpolated.

With six positions a minute apart, the interpolation error in a low orbit is about 3 mm.
"""

_COEFFICIENTS = np.linalg.inv(np.vander(_KNOTS, increasing=True))
"""The matrix that converts positions at `_KNOTS` to the coefficients of their polynomial."""

_BISECTIONS = 36
"""Number of times that a step is halved to find the closest instant to within a nanosecond."""


@dataclass(frozen=True, slots=True, order=True)
class Approach:
    """A local minimum of the distance between two objects, which are given by their indices."""

    at: Instant
    """The time of closest approach (TCA)."""
    first: int
    second: int
    miss_km: float
    speed_km_s: float


@dataclass(frozen=True, slots=True)
class Screening:
    """The result of screening a catalogue over a period."""

    approaches: list[Approach]
    """The close approaches in order of time."""
    companions: set[tuple[int, int]]
    """The pairs that were within the screening distance at less than `COMPANION_SPEED_KM_S`."""
    unscreened: set[int]
    """The objects that had no usable position during some of the period."""


def split_period(start: Instant, end: Instant) -> list[tuple[Instant, Instant]]:
    """Split a period into hours, which can be screened in parallel and in little memory."""
    return [(begin, min(begin + HOUR, end)) for begin in range(start, end, HOUR)]


def screen(
    objects: Propagator,
    is_primary: NDArray[np.bool_],
    start: Instant,
    end: Instant,
    distance_km: float,
) -> Screening:
    """Find all approaches within `distance_km` during [start, end).

    Args:
        objects: The orbits of all objects.
        is_primary: A flag for each object. Pairs without a primary object are not screened.
        start: The start of the period.
        end: The end of the period. Memory grows with its length, so see `split_period`.
        distance_km: The screening distance, at most `DISTANCE_KM_MAX`.
    """
    steps = -((start - end) // _STEP)
    instants = start + _STEP * np.arange(_KNOTS[0], steps + _KNOTS[-1])
    positions, velocities = objects.states(instants)
    is_sound = _lengths(np.diff(positions, axis=0)) < _SPEED_KM_S_MAX * _STEP_S  # false for NaN
    approaches: list[Approach] = []
    companions: set[tuple[int, int]] = set()
    for step in range(steps):
        here = step - _KNOTS[0]
        usable = np.flatnonzero(is_sound[step : step + len(_KNOTS) - 1].all(axis=0))
        ends = positions[here : here + 2]
        pairs = usable[_near_pairs(ends[:, usable], distance_km + _CURVATURE_KM)]
        pairs = pairs[is_primary[pairs].any(axis=1)]
        offsets = _relative(ends, pairs)
        drifts = _relative(velocities[here : here + 2], pairs)
        is_slow = _lengths(drifts[0]) < COMPANION_SPEED_KM_S
        is_close = _lengths(offsets[0]) <= distance_km
        companions.update(map(tuple, pairs[is_slow & is_close].tolist()))
        # The range rate changes from negative to positive in exactly one step of each approach.
        range_rates = _dot(offsets, drifts)
        pairs = pairs[(range_rates[0] <= 0) & (range_rates[1] > 0)]
        paths = _relative(positions[here + _KNOTS[0] : here + _KNOTS[-1] + 1], pairs)
        for approach in _closest_points(paths, pairs, int(instants[here])):
            if approach.miss_km > distance_km or approach.at >= end:
                continue
            if approach.speed_km_s < COMPANION_SPEED_KM_S:
                companions.add((approach.first, approach.second))
            else:
                approaches.append(approach)
    unscreened = set(np.flatnonzero(~is_sound.all(axis=0)).tolist())
    return Screening(sorted(approaches), companions, unscreened)


def join_screenings(parts: Iterable[Screening]) -> Screening:
    """Combine the screenings of consecutive periods, which must be given in order."""
    whole = Screening([], set(), set())
    for part in parts:
        whole.approaches.extend(part.approaches)
        whole.companions.update(part.companions)
        whole.unscreened.update(part.unscreened)
    return whole


def _near_pairs(ends: FloatArray, distance_km: float) -> IntArray:
    """Return the pairs that come within a distance if every object moves in a straight line.

    Args:
        ends: The positions at the start and end of a step, shape (2, objects, 3).
        distance_km: The distance.

    Returns:
        Object indices of shape (pairs, 2), with the lower index first.
    """
    moves = ends[1] - ends[0]
    middles = ends[0] + moves / 2
    reach_km = distance_km + _lengths(moves).max(initial=0.0)
    tree = cKDTree(middles, balanced_tree=False, compact_nodes=False)
    pairs: IntArray = tree.query_pairs(reach_km, output_type="ndarray")
    first, second = pairs.T
    offsets = middles.take(second, axis=0) - middles.take(first, axis=0)
    drifts = moves.take(second, axis=0) - moves.take(first, axis=0)
    nearest = np.clip(-_dot(offsets, drifts) / np.maximum(_dot(drifts, drifts), 1e-18), -0.5, 0.5)
    return pairs[_lengths(offsets + nearest[:, None] * drifts) <= distance_km]


def _closest_points(paths: FloatArray, pairs: IntArray, begin: Instant) -> list[Approach]:
    """Find each pair's closest point within the step that starts at `begin`, by bisection.

    `paths` holds each pair's relative positions at `_KNOTS`, with shape (knots, pairs, 3).
    """
    if not len(pairs):
        return []
    position = np.tensordot(_COEFFICIENTS, paths, axes=1)
    velocity = polynomial.polyder(position)
    fraction = np.full((len(pairs), 1), 0.5)
    for halvings in range(2, _BISECTIONS + 2):
        offsets = polynomial.polyval(fraction, position, tensor=False)
        drifts = polynomial.polyval(fraction, velocity, tensor=False)
        fraction -= np.sign(_dot(offsets, drifts))[:, None] / 2**halvings
    found = zip(pairs.tolist(), fraction[:, 0], _lengths(offsets), _lengths(drifts), strict=True)
    return [
        Approach(begin + int(part * _STEP), first, second, float(miss), float(drift / _STEP_S))
        for (first, second), part, miss, drift in found
    ]


def _relative(vectors: FloatArray, pairs: IntArray) -> FloatArray:
    """Return each pair's second vector minus its first, from shape (instants, objects, 3)."""
    return vectors[:, pairs[:, 1]] - vectors[:, pairs[:, 0]]


def _dot(left: FloatArray, right: FloatArray) -> FloatArray:
    return np.asarray(np.einsum("...i,...i->...", left, right))


def _lengths(vectors: FloatArray) -> FloatArray:
    return np.sqrt(_dot(vectors, vectors))
