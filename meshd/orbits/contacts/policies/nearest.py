"""Selection of short-lived laser pairs among nearby satellites that have free terminals.

The pairs are reselected at every tick of the link policy. The `nearest` policy uses only these
pairs. The `fitted` policy uses them for the terminals that its long-lived pairs leave free. Pairs
that a version of the sky has kept come first, and are released over the next half hour.
"""

import math
from functools import cached_property
from typing import TypeAlias

import numpy as np

from meshd.orbits.contacts.geometry import VisibilityModel
from meshd.orbits.contacts.intervals import NO_INTERVALS, Intervals, is_member, overlapping_rows
from meshd.orbits.contacts.link_policy import STAY_NS, LinkPolicy
from meshd.orbits.contacts.policies.kept import (
    KeptPairs,
    identities_of,
    keep_connected,
    pair_hashes,
    take_in_order,
    terminals_used,
)
from meshd.orbits.contacts.trajectory import FloatArray, IntArray
from meshd.orbits.kernels.contact_edges import SitePairs
from meshd.orbits.kernels.matching import parts
from meshd.orbits.kernels.visibility import CROSS
from meshd.orbits.sky.propagate import EARTH_RADIUS_KM
from protocols.errors import InputError
from protocols.types import Duration, Instant

_FIRST_RULES_RANGE_KM = 4_500.0
"""Maximum distance between candidate satellites under version 1 of the rules (release 0.1.0)."""

_RANGE_WANTED_KM = 2_000.0
"""Preferred length of a short-lived laser link under the `fitted` policy."""

_RANGE_BIN_KM = 200.0
"""Width of the bins in which a pair's deviation from `_RANGE_WANTED_KM` is ranked."""

_SPEED_BIN_KM_S = 0.5
"""Width of the bins in which the relative speed of a pair of satellites is ranked."""

_NEIGHBOURS_MAX = 64
"""Number of nearest neighbours that each satellite considers as laser peers."""

_SAMPLES = 11
"""Number of evenly spaced instants in a selection period at which visibility is checked."""

_SAMPLES_MIN = 4
"""Minimum number of consecutive samples, from the start of a tick, at which a pair must be in view.

A shorter contact is not worth turning the terminals for.
"""

Span: TypeAlias = tuple[Instant, Instant]


class NearestPairs:
    """A selector of short-lived laser pairs for the terminals that long-lived pairs leave free."""

    def __init__(
        self,
        policy: LinkPolicy,
        geometry: VisibilityModel,
        known: NearestPairs | None = None,
        moved: int = -1,
    ) -> None:
        """Create a selector, optionally reusing the results of an earlier one.

        Args:
            known: The selector from before one satellite's elements changed. Its results are reused
                for the periods that the change cannot affect.
            moved: The index of the satellite that changed, or -1 if none did.
        """
        scene = geometry.scene
        self._satellites = scene.positions.shape[1] - scene.zeniths.shape[1]
        self._policy = policy
        self._geometry = geometry
        self._known = {} if known is None else known._by_span
        self._moved = moved
        self._by_span: dict[Span, tuple[IntArray, IntArray]] = {}
        """The pairs that were already taken in each period, and the pairs added to them."""

    def runs(self, start: Instant, end: Instant, lasting: Intervals) -> Intervals:
        """Return when each short-lived pair is selected, in all ticks that overlap [start, end).

        `lasting` holds the long-lived pairs, whose terminals are unavailable. Under `fitted`, pairs
        that stay in view for a whole `STAY_NS` period are selected first, and the remaining
        terminals are then paired tick by tick. A pair (a, b) has the key `a * n + b`, for n
        satellites.
        """
        if self._policy.isl == "nearest":
            return self._select(start, end, self._policy.tick_ns, lasting)
        staying = self._select(start, end, STAY_NS, lasting)
        passing = self._select(start, end, self._policy.tick_ns, _joined([lasting, staying]))
        return _joined([staying, passing])

    def _select(
        self, start: Instant, end: Instant, span_ns: Duration, lasting: Intervals
    ) -> Intervals:
        """Select pairs for each period of length `span_ns` that overlaps [start, end).

        A terminal is unavailable in a period if a pair in `lasting` uses it at any time in that
        period.
        """
        pieces = [NO_INTERVALS]
        n = self._satellites
        moved = self._moved
        of_moved = (lasting.pair // n == moved) | (lasting.pair % n == moved)
        for begin, rows in overlapping_rows(
            lasting, range(start // span_ns * span_ns, end, span_ns), span_ns
        ):
            span = (begin, begin + span_ns)
            taken = lasting.pair[rows]
            before, pairs = self._known.get(span, (NO_INTERVALS.pair, NO_INTERVALS.pair))
            # The changed satellite cannot affect this period if it has no free terminal.
            same = np.count_nonzero(of_moved[rows]) >= self._policy.terminals
            if not (same and np.array_equal(before, taken)):
                pairs = self._select_with_kept(taken, span)
            self._by_span[span] = (taken, pairs)
            pieces.append(Intervals(pairs, *(np.full(pairs.size, edge) for edge in span)))
        return _joined(pieces)

    @cached_property
    def _identities(self) -> IntArray:
        return identities_of(self._geometry.sky, self._policy)

    @cached_property
    def _kept(self) -> Intervals:
        """The kept pairs, each from its version's instant until a release that its hash spreads."""
        kept = KeptPairs.of(self._geometry.sky)
        spread = pair_hashes(self._identities, *np.divmod(kept.pair, self._satellites))
        held_ns = 1 + (spread % np.uint64(STAY_NS)).astype(np.int64)
        return Intervals(kept.pair, kept.since, kept.since + held_ns)

    def _select_with_kept(self, taken: IntArray, span: Span) -> IntArray:
        """Select pairs for one period, beginning with the kept pairs that are not yet released.

        They are also selected before their version takes effect, so that the plan does not make
        them lock on again.
        """
        kept = self._kept
        held = kept.pair[kept.finish > span[0]]
        held = held[~is_member(held, np.sort(taken))] if held.size else held
        if not held.size:
            return self._select_beside(taken, span)
        if span[1] - span[0] != self._policy.tick_ns:  # the ticks of this period will take them
            return self._select_beside(np.concatenate([taken, held]), span)
        since = int(kept.begin.max())
        fresh = held[:0]
        if since < span[1]:
            in_view = self._samples_in_view(held, (max(since, span[0]), span[1]))
            held = held[in_view >= (1 if since >= span[0] else _SAMPLES_MIN)]
            fresh = self._select_beside(taken, span)
        pairs = keep_connected(held, fresh, self._free(taken), fresh[:0], taken)
        return np.concatenate([pairs, self._select_beside(np.concatenate([taken, pairs]), span)])

    def _free(self, taken: IntArray) -> IntArray:
        """Return the number of terminals that the `taken` pairs leave to each satellite."""
        return np.maximum(self._policy.terminals - terminals_used(taken, self._satellites), 0)

    def _select_beside(self, taken: IntArray, span: Span) -> IntArray:
        """Select pairs for one period, using the terminals that the `taken` pairs leave free.

        Pairs that join separate components come first, then those that stay in view longest. Ties
        go to the slowest relative motion under `fitted`, and to the shortest distance under
        `nearest`.
        """
        n = self._satellites
        begin = span[0]
        free = self._free(taken)
        near = self._neighbours(np.flatnonzero(free > 0), begin)
        near = near[~is_member(near, np.sort(taken))]
        in_view = self._samples_in_view(near, span)
        component = parts(taken // n, taken % n, n)
        separate = component[near // n] != component[near % n]
        if span[1] - begin == self._policy.tick_ns:
            keep = in_view >= _SAMPLES_MIN
        else:
            # Satellites of a small component keep their free terminals for a link out of it.
            largest = component[near // n] == np.bincount(component).argmax()
            keep = (in_view == _SAMPLES) & (separate | largest)
        near = near[keep]
        in_view = in_view[keep]
        separate = separate[keep]
        return take_in_order(near[self._order(near, in_view + _SAMPLES * separate, begin)], free)

    def _neighbours(self, free: IntArray, tick: Instant) -> IntArray:
        """Pair each satellite in `free` with its nearest neighbours in `free`, using a k-d tree.

        Returns:
            The candidate pairs (a, b) as ascending keys `a * n + b`, for n satellites.
        """
        from scipy.spatial import cKDTree  # imported late to save 0.1 s at daemon startup

        here = self._positions(tick)[free]
        placed = np.isfinite(here).all(axis=1)
        free = free[placed]
        here = here[placed]
        if free.size < 2:
            return free[:0]
        count = min(_NEIGHBOURS_MAX + 1, free.size)
        _, near = cKDTree(here).query(here, count, distance_upper_bound=self._range_max_km(here))
        row, column = np.nonzero(near < free.size)
        i = free[row]
        j = free[near[row, column]]
        distinct = i != j
        low = np.minimum(i, j)[distinct]
        high = np.maximum(i, j)[distinct]
        pairs = np.unique(low * self._satellites + high)
        return np.asarray(pairs[self._range_km(pairs, tick) > self._policy.isl_range_min_km])

    def _range_max_km(self, positions: FloatArray) -> float:
        """Return the search radius: the policy's range limit or the longest unobstructed beam."""
        policy = self._policy
        if policy.rules == 1:
            return _FIRST_RULES_RANGE_KM
        grazing_km = EARTH_RADIUS_KM + policy.grazing_altitude_km
        square = float((positions**2).sum(axis=1).max()) - grazing_km**2
        return min(2 * math.sqrt(max(square, 0.0)), policy.isl_range_max_km or math.inf) + 1.0

    def _samples_in_view(self, pairs: IntArray, span: Span) -> IntArray:
        """Count the consecutive samples from the start of `span` in which each pair is in view."""
        n = self._satellites
        length = span[1] - span[0]
        count = np.zeros(pairs.size, dtype=np.int64)
        rows = np.arange(pairs.size)
        for sample in range(_SAMPLES):
            pair = pairs[rows]
            site_pairs = SitePairs(pair // n, pair % n, np.full(pair.size, CROSS, np.int8))
            at = span[0] + length * sample // (_SAMPLES - 1)
            rows = rows[self._geometry.margins(site_pairs, at) >= 0.0]
            count[rows] += 1
        return count

    def _order(self, pairs: IntArray, score: IntArray, tick: Instant) -> IntArray:
        """Return the indices that sort `pairs` by descending score.

        Ties are broken by geometry, and finally by a hash of the two satellites.
        """
        i = pairs // self._satellites
        j = pairs % self._satellites
        range_km = self._range_km(pairs, tick)
        tie = pair_hashes(self._identities, i, j)
        if self._policy.isl == "nearest":
            # Rounding keeps CPUs in agreement. A formation needs metres: it fits in a kilometre.
            rounded = np.rint(1e3 * range_km) if self._policy.rules >= 3 else np.floor(range_km)
            return np.lexsort((tie, rounded, -score))
        velocities = self._geometry.trajectory.states_at_knot(self._knot(tick))[1]
        relative = velocities[i] - velocities[j]
        speed = np.floor(np.sqrt((relative**2).sum(axis=1)) / _SPEED_BIN_KM_S)
        off = np.floor(np.abs(range_km - _RANGE_WANTED_KM) / _RANGE_BIN_KM)
        return np.lexsort((tie, off, speed, -score))

    def _range_km(self, pairs: IntArray, tick: Instant) -> FloatArray:
        positions = self._positions(tick)
        away = positions[pairs // self._satellites] - positions[pairs % self._satellites]
        return np.asarray(np.sqrt((away**2).sum(axis=1)))

    def _positions(self, tick: Instant) -> FloatArray:
        return self._geometry.trajectory.states_at_knot(self._knot(tick))[0]

    def _knot(self, tick: Instant) -> int:
        """Return the index of the trajectory's sample at the start of a tick.

        Before version 5 of the rules, a long tick can start before the trajectory. The index then
        counts from its end, which must stay so for daemons of earlier releases to agree.
        """
        trajectory = self._geometry.trajectory
        knot = (tick - trajectory.first) // trajectory.step_ns
        if knot < 0 and -knot > trajectory.knots().size:
            message = f"the tick is too long for this window under rules={self._policy.rules}"
            raise InputError("bad-policy", f"{message}; use tick=30m or less, or rules=5")
        return knot


def _joined(intervals: list[Intervals]) -> Intervals:
    return Intervals(*(np.concatenate(column) for column in zip(*intervals, strict=True)))
