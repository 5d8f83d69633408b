"""Intervals of time for many pairs at once: intersect, merge and shrink them.

`Intervals` are columns sorted by (pair, begin). The last two functions say how much of an interval
in view a link can use: what is left after terminals have found each other, and after a margin for
the age of elements.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple, TypeAlias

import numpy as np
from numpy.typing import NDArray

from meshd.contacts.trajectory import IntArray
from meshd.kernels.contact_edges import SitePairs
from meshd.kernels.visibility import GROUND
from meshd.sky.elements import Elements
from meshd.sky.propagate import set_numbers
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND, Duration, Instant

BoolArray: TypeAlias = NDArray[np.bool_]

REACQUIRED_NS = 2 * MINUTE
REACQUISITION_NS = 5 * SECOND
"""Terminals that lost each other for less than REACQUIRED_NS need 2 to 5 s: the project's
assumption, between fine pointing and a search.
"""

LASER_MARGIN_NS_PER_DAY = 20 * SECOND
GROUND_MARGIN_NS_PER_DAY = 10 * SECOND
"""Measured on Starlink's catalogues of four days: a day of age moves 95% of laser edges by less
than 20 s, and of the edges of ground passes by less than 10 s.
"""

AGE_MARGIN_MAX_NS: Duration = 2 * MINUTE
"""Elements of a week are past prediction: more margin would not help them."""


class Intervals(NamedTuple):
    """Half-open intervals [begin, finish) of pairs, as columns: sorted by (pair, begin)."""

    pair: IntArray
    begin: IntArray
    finish: IntArray


NO_INTERVALS = Intervals(*(np.zeros(0, dtype=np.int64) for _ in range(3)))


def sorted_intervals(*parts: Intervals) -> Intervals:
    """Several columns of intervals as one, in order."""
    pair, begin, finish = (np.concatenate(column) for column in zip(*parts, strict=True))
    order = np.lexsort((begin, pair))
    return Intervals(pair[order], begin[order], finish[order])


def intersect(left: Intervals, right: Intervals) -> Intervals:
    """The times in both, pair by pair; either may have several intervals a pair."""
    low = np.searchsorted(right.pair, left.pair, side="left")
    high = np.searchsorted(right.pair, left.pair, side="right")
    row = np.repeat(np.arange(left.pair.size), high - low)
    offset = np.arange(row.size) - np.repeat(np.cumsum(high - low) - (high - low), high - low)
    match = low[row] + offset
    begin = np.maximum(left.begin[row], right.begin[match])
    finish = np.minimum(left.finish[row], right.finish[match])
    return without_empty(Intervals(left.pair[row], begin, finish))


def merge_adjacent(pieces: Intervals) -> Intervals:
    """Pieces of one pair that follow each other without a gap, as one interval; in order."""
    pair, begin, finish = pieces
    first = np.ones(pair.size, dtype=bool)
    first[1:] = (pair[1:] != pair[:-1]) | (begin[1:] != finish[:-1])
    return Intervals(pair[first], begin[first], finish[np.roll(first, -1)])


def clip(intervals: Intervals, window: tuple[Instant, Instant]) -> Intervals:
    """The parts of intervals that lie in a window."""
    pair, begin, finish = intervals
    begin = np.maximum(begin, window[0])
    finish = np.minimum(finish, window[1])
    return without_empty(Intervals(pair, begin, finish))


def shrink(intervals: Intervals, lead_ns: IntArray | int, tail_ns: IntArray | int = 0) -> Intervals:
    """Intervals that begin so much later and finish so much earlier, without empty ones."""
    pair, begin, finish = intervals
    return without_empty(Intervals(pair, begin + lead_ns, finish - tail_ns))


def without_empty(intervals: Intervals) -> Intervals:
    """The intervals that begin before they finish."""
    keep = intervals.begin < intervals.finish
    return Intervals(*(column[keep] for column in intervals))


def is_member(values: IntArray, ordered: IntArray) -> BoolArray:
    """Which values are in an ascending list: sooner than by `np.isin`, which sorts it again."""
    if not ordered.size:
        return np.zeros(values.size, dtype=bool)
    at = np.minimum(np.searchsorted(ordered, values), ordered.size - 1)
    return np.asarray(ordered[at] == values)


def is_resumed(intervals: Intervals) -> BoolArray:
    """Which intervals follow one of the same pair by less than REACQUIRED_NS; in order."""
    pair, begin, finish = intervals
    follows = np.zeros(pair.size, dtype=bool)
    follows[1:] = (pair[1:] == pair[:-1]) & (begin[1:] - finish[:-1] < REACQUIRED_NS)
    return follows


def after_acquisition(linked: Intervals, acquisition_ns: Duration) -> Intervals:
    """The usable rest of links whose terminals have to find each other first.

    Terminals that lost each other for less than REACQUIRED_NS (the Sun passed behind one) were
    kept pointing by prediction, and need REACQUISITION_NS at most.
    """
    return shrink(
        linked, np.where(is_resumed(linked), min(REACQUISITION_NS, acquisition_ns), acquisition_ns)
    )


def overlapping_rows(
    intervals: Intervals, starts: range, length: Duration
) -> Iterator[tuple[Instant, IntArray]]:
    """Each start with the rows that reach into `length` from it. All rows are read once in 128."""
    for first in range(0, len(starts), 128):
        some = starts[first : first + 128]
        near = np.flatnonzero((intervals.begin < some[-1] + length) & (intervals.finish > some[0]))
        begin = intervals.begin[near]
        finish = intervals.finish[near]
        yield from ((at, near[(begin < at + length) & (finish > at)]) for at in some)


def shrink_by_element_age(
    visible: Intervals,
    pairs: SitePairs,
    epochs: IntArray,
    span: tuple[Instant, Instant],
    history: Mapping[int, Sequence[Elements]],
) -> Intervals:
    """Intervals without the time at their edges that the age of elements makes uncertain.

    `epochs` has one instant a satellite; `span` is the time that was searched: its ends are no
    edges.
    """
    a = pairs.a[visible.pair]
    b = pairs.b[visible.pair]
    ground = pairs.kind[visible.pair] == GROUND
    rate = np.where(ground, GROUND_MARGIN_NS_PER_DAY, LASER_MARGIN_NS_PER_DAY)
    other = np.where(ground, a, b)

    def age_of(sites: IntArray, edge: IntArray) -> IntArray:
        counting = epochs[sites]
        for site, sets in history.items():
            rows = np.flatnonzero(sites == site)
            counting[rows] = np.array([e.epoch for e in sets])[set_numbers(sets, edge[rows])]
        return np.asarray(np.abs(edge - counting))

    def margin(edge: IntArray, end_of_span: Instant) -> IntArray:
        age = np.maximum(age_of(a, edge), age_of(other, edge))
        # In seconds of age, so that products stay well inside 64 bits.
        doubt = np.minimum(age // SECOND * (rate // (24 * HOUR // SECOND)), AGE_MARGIN_MAX_NS)
        doubt = -(-doubt // MILLISECOND) * MILLISECOND  # as all edges are: plan files need it
        return np.where(edge == end_of_span, 0, doubt)

    return shrink(visible, margin(visible.begin, span[0]), margin(visible.finish, span[1]))
