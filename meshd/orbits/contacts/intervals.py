"""Vectorised operations on the time intervals of many site pairs: intersect, merge and shrink.

`Intervals` stores the intervals as columns sorted by (pair, begin). `after_acquisition` and
`shrink_by_element_age` reduce an interval of visibility to the part that a link can use. They
subtract the time that laser terminals need to lock on, and a safety margin for old orbital
elements.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple, TypeAlias

import numpy as np
from numpy.typing import NDArray

from meshd.orbits.contacts.trajectory import IntArray
from meshd.orbits.kernels.contact_edges import SitePairs
from meshd.orbits.kernels.visibility import GROUND
from meshd.orbits.sky.elements import Elements
from meshd.orbits.sky.propagate import set_numbers
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND, Duration, Instant

BoolArray: TypeAlias = NDArray[np.bool_]

REACQUIRED_NS = 2 * MINUTE
"""Link outage below which laser terminals only need the shorter `REACQUISITION_NS` to recover."""

REACQUISITION_NS = 5 * SECOND
"""Maximum time that laser terminals need to lock on after an outage under `REACQUIRED_NS`.

The project assumes 2 to 5 s, which lies between the times for fine pointing and for a full search.
"""

LASER_MARGIN_NS_PER_DAY = 20 * SECOND
"""Time trimmed from each end of a laser contact per day of age of the orbital elements.

In Starlink catalogues of four days, one day of age moved 95% of the starts and ends of laser
contacts by less than 20 s.
"""

GROUND_MARGIN_NS_PER_DAY = 10 * SECOND
"""Time trimmed from each end of a ground pass per day of age of the orbital elements.

In Starlink catalogues of four days, one day of age moved 95% of the starts and ends of ground
passes by less than 10 s.
"""

AGE_MARGIN_MAX_NS: Duration = 2 * MINUTE
"""Maximum time trimmed from each end of a contact because its orbital elements are old.

Elements that are a week old no longer give usable predictions, so a larger margin would not help.
"""

PASS_PARTS = 4
"""Number of equal parts of a ground pass, of which a limited age margin takes one at each end."""

UNLIMITED_MARGIN_NS = 30 * SECOND
"""Margin that is trimmed in full from a pass of any length, and is reached after three days."""


class Intervals(NamedTuple):
    """Time intervals [begin, finish) of site pairs, as columns sorted by (pair, begin)."""

    pair: IntArray
    """The pair that each interval belongs to: a row in a table of pairs, or a key `a * n + b`."""
    begin: IntArray
    finish: IntArray


NO_INTERVALS = Intervals(*(np.zeros(0, dtype=np.int64) for _ in range(3)))
"""The empty set of intervals."""


def sorted_intervals(*parts: Intervals) -> Intervals:
    """Concatenate several sets of intervals and sort the result by (pair, begin)."""
    pair, begin, finish = (np.concatenate(column) for column in zip(*parts, strict=True))
    order = np.lexsort((begin, pair))
    return Intervals(pair[order], begin[order], finish[order])


def intersect(left: Intervals, right: Intervals) -> Intervals:
    """Return the times that both sets of intervals cover, separately for each pair.

    Either set may hold several intervals per pair.
    """
    common = intersect_by_row(left, right)
    return common._replace(pair=right.pair[common.pair])


def intersect_by_row(left: Intervals, right: Intervals) -> Intervals:
    """Intersect two sets of intervals, and give each result its row in `right` as its `pair`."""
    low = np.searchsorted(right.pair, left.pair, side="left")
    high = np.searchsorted(right.pair, left.pair, side="right")
    row = np.repeat(np.arange(left.pair.size), high - low)
    offset = np.arange(row.size) - np.repeat(np.cumsum(high - low) - (high - low), high - low)
    match = low[row] + offset
    begin = np.maximum(left.begin[row], right.begin[match])
    finish = np.minimum(left.finish[row], right.finish[match])
    return without_empty(Intervals(match, begin, finish))


def merge_adjacent(pieces: Intervals) -> Intervals:
    """Merge each pair's intervals that follow each other without a gap. Input must be sorted."""
    pair, begin, finish = pieces
    first = np.ones(pair.size, dtype=bool)
    first[1:] = (pair[1:] != pair[:-1]) | (begin[1:] != finish[:-1])
    return Intervals(pair[first], begin[first], finish[np.roll(first, -1)])


def clip(intervals: Intervals, window: tuple[Instant, Instant]) -> Intervals:
    """Clip intervals to a (start, end) window, dropping those that lie outside it."""
    pair, begin, finish = intervals
    begin = np.maximum(begin, window[0])
    finish = np.minimum(finish, window[1])
    return without_empty(Intervals(pair, begin, finish))


def shrink(intervals: Intervals, lead_ns: IntArray | int, tail_ns: IntArray | int = 0) -> Intervals:
    """Start each interval `lead_ns` later and end it `tail_ns` earlier, dropping empty results."""
    pair, begin, finish = intervals
    return without_empty(Intervals(pair, begin + lead_ns, finish - tail_ns))


def without_empty(intervals: Intervals) -> Intervals:
    """Drop the intervals whose length is zero or negative."""
    keep = intervals.begin < intervals.finish
    return Intervals(*(column[keep] for column in intervals))


def is_member(values: IntArray, ordered: IntArray) -> BoolArray:
    """Return a mask of the `values` that occur in the ascending array `ordered`.

    This is faster than `np.isin`, which would sort the array again.
    """
    if not ordered.size:
        return np.zeros(values.size, dtype=bool)
    at = np.minimum(np.searchsorted(ordered, values), ordered.size - 1)
    return np.asarray(ordered[at] == values)


def after_acquisition(
    linked: Intervals, acquisition_ns: Duration, *, needs_lock: bool = True
) -> Intervals:
    """Remove the acquisition time, in which laser terminals lock on, from each interval's start.

    After an outage shorter than `REACQUIRED_NS`, such as the Sun passing behind one satellite, the
    terminals have kept pointing at the predicted position and need at most `REACQUISITION_NS`.

    Args:
        linked: Sorted intervals. The terminals keep their peer between those of the same `pair`.
        acquisition_ns: The time of a full acquisition.
        needs_lock: Whether the interval before the outage must have been long enough for a full
            acquisition. Asking whether it was itself reacquired would need unbounded history.
    """
    pair, begin, finish = linked
    is_resumed = np.zeros(pair.size, dtype=bool)
    is_resumed[1:] = (pair[1:] == pair[:-1]) & (begin[1:] - finish[:-1] < REACQUIRED_NS)
    if needs_lock:
        is_resumed[1:] &= (finish - begin)[:-1] >= acquisition_ns
    quick_ns = min(REACQUISITION_NS, acquisition_ns)
    return shrink(linked, np.where(is_resumed, quick_ns, acquisition_ns))


def overlapping_rows(
    intervals: Intervals, starts: range, length: Duration
) -> Iterator[tuple[Instant, IntArray]]:
    """Yield each `start` with the rows of the intervals that overlap [start, start + length).

    For speed, the full table is scanned only once per 128 starts.
    """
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
    *,
    keeps_passes: bool = False,
) -> Intervals:
    """Trim both ends of each interval by the timing uncertainty that old orbital elements cause.

    The older elements of the two satellites determine the amount.

    Args:
        visible: The intervals, whose `pair` column indexes `pairs`.
        pairs: The two sites and the link kind of each pair.
        epochs: The epoch of each satellite's elements.
        span: The period that was searched. An interval that is merely clipped by its start or end
            is not trimmed there.
        history: The element sets in epoch order, for the satellites that have several.
        keeps_passes: Whether to keep the middle of each ground pass (see `PASS_PARTS`), so that old
            elements cannot cut a satellite off from new ones.
    """
    a = pairs.a[visible.pair]
    b = pairs.b[visible.pair]
    ground = pairs.kind[visible.pair] == GROUND
    rate = np.where(ground, GROUND_MARGIN_NS_PER_DAY, LASER_MARGIN_NS_PER_DAY)
    other = np.where(ground, a, b)
    part = np.maximum((visible.finish - visible.begin) // PASS_PARTS, UNLIMITED_MARGIN_NS)
    limit = np.minimum(np.where(ground & keeps_passes, part, AGE_MARGIN_MAX_NS), AGE_MARGIN_MAX_NS)

    def age_of(sites: IntArray, edge: IntArray) -> IntArray:
        counting = epochs[sites]
        for site, sets in history.items():
            rows = np.flatnonzero(sites == site)
            counting[rows] = np.array([e.epoch for e in sets])[set_numbers(sets, edge[rows])]
        return np.asarray(np.abs(edge - counting))

    def margin(edge: IntArray, end_of_span: Instant) -> IntArray:
        age = np.maximum(age_of(a, edge), age_of(other, edge))
        # Convert the age to seconds first, so that the product stays well within 64 bits.
        trim = np.minimum(age // SECOND * (rate // (24 * HOUR // SECOND)), limit)
        trim = -(-trim // MILLISECOND) * MILLISECOND  # plan files store whole milliseconds
        return np.where(edge == end_of_span, 0, trim)

    return shrink(visible, margin(visible.begin, span[0]), margin(visible.finish, span[1]))
