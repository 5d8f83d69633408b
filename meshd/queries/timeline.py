"""Finds every change of the best path between two sites over a period, without sampling.

`timeline_of` returns a `Timeline` of `PathInterval`s, and `samples_of` computes round-trip times
along it.

The period is searched in short windows. Within a window, a link's cost is nearly linear in time,
and its curvature bounds the error of linear interpolation. A path that leads at both ends of the
window by more than four times that error leads throughout. Only the few paths that are closer than
that can be the best in between, and `LowerEnvelope` finds their crossings to a microsecond.

A contact that opens or closes within a window is treated as open while these candidates are
collected. Its real times apply when the best candidate is chosen. Contacts that no candidate uses
therefore cause no extra work.

A large graph is first pruned, once between each two knots of the trajectory, to the corridor of
links that a best path can use. The same error bound decides which links those are.
"""

import math
from abc import ABC, abstractmethod
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import pairwise
from typing import TypeAlias

import numpy as np

from meshd.orbits.contacts.plan import ContactPlan
from meshd.orbits.contacts.trajectory import FloatArray, IntArray, Trajectory
from meshd.orbits.kernels.link_lengths import KnotStates, LengthBounds
from meshd.orbits.kernels.near_shortest_paths import TOO_MANY, Arcs, costs_to, near_shortest_paths
from meshd.queries.usable_links import UsableLinks, usable_links
from meshd.routing.shortest_path import DELAY, NS_PER_KM, Objective, snapshot_route
from protocols.errors import InputError
from protocols.types import MILLISECOND, SECOND, Duration, Instant

STEPS_MAX = 2_000_000
"""Maximum number of samples in one timeline."""

SAMPLE_NS: Duration = 100 * MILLISECOND
"""Default interval at which round-trip times are sampled.

A round-trip time deviates from a straight line by less than 2 ns in it (0.2 km/s^2 over 0.1 s).
"""

TIE_NS = 1e-3
"""Difference below which two costs count as equal: 0.3 mm, which is above rounding noise."""

PATHS_MAX = 64
"""Maximum number of candidate paths in a window. A window with more is shortened."""

_FEW_PATHS = 12
"""Number of candidate paths up to which the next search window is made 50% longer."""

_FIRST_WINDOW_NS = 4 * SECOND
"""Length of the first search window. Later ones adapt to the number of candidates."""

_EDGE_NS = 1_000
"""Precision to which the instant of a path change is found: one microsecond."""

_HOPS_MAX = 1_024
"""Maximum length of a candidate path, which sizes the buffer that the kernel fills."""

_LEAST_COST_NS = 1e-6
"""Floor for the lower bound on a link's cost. Costs must be positive for a search to end."""

_INSTANTS_AT_ONCE = 512
"""Number of instants for which the positions along a path are held in memory together."""

_PRUNED_FROM = 8_000
"""Number of contacts from which pruning the graph saves more time than it costs."""

Span: TypeAlias = tuple[Instant, Instant]
Path: TypeAlias = tuple[int, ...]
"""The sites of a path, including both ends."""
LinkPath: TypeAlias = tuple[int, ...]
"""A path given as indexes into the links of a `PlanWindow`."""
Progress: TypeAlias = Callable[[Instant], None]
"""A callback that receives the instant up to which a timeline has been computed."""


@dataclass(frozen=True, slots=True)
class PathInterval:
    """An interval [begin, finish) in which one path is the best.

    `path` lists the sites, including both ends, and is empty if the ends are not connected.
    """

    begin: Instant
    finish: Instant
    path: Path


class PathHistory(ABC):
    """The path between two sites at every instant of [start, end), as consecutive intervals.

    This is all that statistics and plots need, whether the paths come from a plan or a lattice.
    """

    source: int
    target: int
    intervals: tuple[PathInterval, ...]

    @property
    @abstractmethod
    def names(self) -> Sequence[str]:
        """The names of all sites."""

    @abstractmethod
    def light_ns(self, path: Path, instants: IntArray) -> FloatArray:
        """Return a path's one-way light time at each instant, whether or not its links are open."""

    @abstractmethod
    def end_positions(self) -> FloatArray | None:
        """Return the positions of the source and the target at the start, if they are known."""

    @property
    def start(self) -> Instant:
        return self.intervals[0].begin

    @property
    def end(self) -> Instant:
        return self.intervals[-1].finish

    @cached_property
    def _begins(self) -> list[Instant]:
        return [interval.begin for interval in self.intervals]

    def at(self, instant: Instant) -> PathInterval:
        """Return the interval that contains `instant`, which must lie in [start, end)."""
        return self.intervals[bisect_right(self._begins, instant) - 1]


@dataclass(frozen=True)
class Timeline(PathHistory):
    """The best path between two sites of a contact plan at every instant of a period."""

    plan: ContactPlan
    source: int
    target: int
    objective: Objective
    intervals: tuple[PathInterval, ...]

    @property
    def names(self) -> Sequence[str]:
        return self.plan.names

    def light_ns(self, path: Path, instants: IntArray) -> FloatArray:
        """Return a path's light time at each instant, or NaN while it is open one way only."""
        light_ns = path_light_ns(self.plan, path, instants)
        for link in pairwise(path[::-1]) if self.plan.has_one_way else ():
            light_ns[[not self.plan.open_contact(*link, at) for at in instants.tolist()]] = math.nan
        return light_ns

    def end_positions(self) -> FloatArray | None:
        return positions_of(self.plan, (self.source, self.target), self.start)

    def on_grid(self, step: Duration) -> Timeline:
        """Return the timeline as sampled every `step`, with each path held until the next sample.

        Raises:
            InputError: "bad-step" if the step is not positive or gives too many samples.
        """
        check_step(step, self.end - self.start)
        steps = range(self.start, self.end, step)
        held = [PathInterval(at, min(at + step, self.end), self.at(at).path) for at in steps]
        return Timeline(
            self.plan, self.source, self.target, self.objective, merge_equal_paths(held)
        )


def check_step(step: Duration, length: Duration) -> None:
    """Validate a sampling interval for a period of the given length.

    Raises:
        InputError: "bad-step" if the step is not positive or gives more than `STEPS_MAX` samples.
    """
    if step <= 0 or length // step > STEPS_MAX:
        message = f"the step must be longer than 0 and give at most {STEPS_MAX:,} samples"
        raise InputError("bad-step", message)


def timeline_of(
    plan: ContactPlan,
    ends: tuple[int, int],
    span: Span,
    objective: Objective = DELAY,
    progress: Progress | None = None,
) -> Timeline:
    """Compute the best path between two sites at every instant of `span`.

    Ties go to the path with fewer hops, then to lower site numbers, compared from the target
    backwards. A path that is the best for less than a microsecond may be omitted. If the plan has
    no positions, light times are assumed to be constant during each contact.

    Args:
        progress: Called repeatedly with the instant that the search has reached.

    Raises:
        InputError: "bad-window" if the span is empty or not inside the plan's window.
    """
    start, end = span
    if not (plan.start <= start < end <= plan.end):
        raise InputError(
            "bad-window", "a timeline must be a non-empty span inside the contact plan"
        )
    intervals = _intervals(plan, ends, span, objective, progress or (lambda at: None))
    return Timeline(plan, *ends, objective, merge_equal_paths(intervals))


def valid_until(
    plan: ContactPlan,
    ends: tuple[int, int],
    at: Instant,
    end: Instant,
    objective: Objective = DELAY,
) -> Instant:
    """Return the first instant after `at` at which `snapshot_route` gives a different result.

    If the result does not change, return `end` or the end of the plan, whichever is earlier. Where
    two costs cross slowly, this can differ from the exact crossing by a few milliseconds, because
    `snapshot_route` rounds costs to whole nanoseconds.
    """
    end = min(end, plan.end)

    def path(instant: Instant) -> Path:
        route = snapshot_route(plan, *ends, instant, objective)
        return route.path if route else ()

    first: PathInterval | None = None
    for interval in _intervals(plan, ends, (at, end), objective, lambda at: None):
        if first is not None and interval.path != first.path:
            return _router_change(path, path(at), (at, interval.begin, end))
        first = interval
    return end


def _router_change(
    path: Callable[[Instant], Path], before: Path, bounds: tuple[Instant, Instant, Instant]
) -> Instant:
    """Find, to a millisecond, when `path(t)` stops returning `before`.

    The change is bracketed with doubling steps and then bisected.

    Args:
        bounds: The earliest instant to try, the expected instant of the change, and the latest.
    """
    first, change, last = bounds
    low = change - 1
    high = change
    step = MILLISECOND
    while low > first and path(low) != before:
        low = max(first, low - step)
        step = 2 * step
    step = MILLISECOND
    while high < last and path(high) == before:
        high = min(last, high + step)
        step = 2 * step
    while high - low > MILLISECOND:
        middle = (low + high) // 2
        low, high = (middle, high) if path(middle) == before else (low, middle)
    return high


def merge_equal_paths(intervals: Iterable[PathInterval]) -> tuple[PathInterval, ...]:
    """Merge consecutive intervals that have the same path, and drop empty intervals."""
    merged: list[PathInterval] = []
    for interval in intervals:
        if merged and merged[-1].path == interval.path:
            merged[-1] = PathInterval(merged[-1].begin, interval.finish, interval.path)
        elif interval.begin < interval.finish:
            merged.append(interval)
    return tuple(merged)


# --- round trips along a timeline -----------------------------------------------------------------


@dataclass(frozen=True, slots=True, eq=False)
class RttSamples:
    """Round-trip times (ns) at evenly spaced instants of a timeline, or NaN without a path."""

    instants: IntArray
    rtt_ns: FloatArray

    @property
    def least_ms(self) -> float | None:
        return self._ms(np.min)

    @property
    def most_ms(self) -> float | None:
        return self._ms(np.max)

    @property
    def mean_ms(self) -> float | None:
        return self._ms(np.mean)

    def _ms(self, statistic: Callable[[FloatArray], np.floating]) -> float | None:
        known = self.rtt_ns[~np.isnan(self.rtt_ns)]
        return float(statistic(known)) / MILLISECOND if known.size else None


def sample_step(timeline: PathHistory) -> Duration:
    """Return the default sampling interval for a timeline.

    It is `SAMPLE_NS`, or a multiple of it for timelines of more than about two days.
    """
    return SAMPLE_NS * (1 + (timeline.end - timeline.start) // (SAMPLE_NS * STEPS_MAX))


def samples_of(timeline: PathHistory, step: Duration | None = None) -> RttSamples:
    """Sample a timeline's round-trip time every `step`, from its start.

    Raises:
        InputError: "bad-step" if the step is not positive or gives too many samples.
    """
    step = sample_step(timeline) if step is None else step
    check_step(step, timeline.end - timeline.start)
    instants = np.arange(timeline.start, timeline.end, step, dtype=np.int64)
    rtt = np.full(instants.size, math.nan)
    for interval in timeline.intervals:
        first, last = np.searchsorted(instants, (interval.begin, interval.finish))
        if interval.path and first < last:
            rtt[first:last] = 2 * timeline.light_ns(interval.path, instants[first:last])
    return RttSamples(instants, rtt)


def positions_of(plan: ContactPlan, sites: Iterable[int], at: Instant) -> FloatArray | None:
    """Return the positions of some sites in km, or None if the plan has no positions."""
    if plan.trajectory is None:
        return None
    return np.array([plan.trajectory.position_km(site, at) for site in sites])


def path_light_ns(plan: ContactPlan, path: Path, instants: IntArray) -> FloatArray:
    """Return a path's one-way light time at each instant, whether or not its links are open."""
    total = np.zeros(instants.size)
    if plan.trajectory is None or plan.fibre:
        for a, b in pairwise(path):
            total += [plan.light_time_ns(a, b, at) for at in instants.tolist()]
        return total
    sites = np.array(path, dtype=np.int64)[:, None]
    for first in range(0, instants.size, _INSTANTS_AT_ONCE):
        batch = slice(first, first + _INSTANTS_AT_ONCE)
        positions = plan.trajectory.site_positions_km(sites, instants[batch])
        for length_km in np.linalg.norm(np.diff(positions, axis=0), axis=2):
            total[batch] += length_km
    return total * NS_PER_KM


# --- the search: windows one after another --------------------------------------------------------


def _intervals(
    plan: ContactPlan,
    ends: tuple[int, int],
    span: Span,
    objective: Objective,
    progress: Progress,
) -> Iterator[PathInterval]:
    if ends[0] == ends[1]:
        return iter([PathInterval(*span, (ends[0],))])
    if plan.trajectory is None:
        return _between_edges(plan, ends, span, objective)
    search = _Search(plan, plan.trajectory, ends, objective, usable_links(plan, *ends))
    return search.intervals(span, progress)


def _between_edges(
    plan: ContactPlan, ends: tuple[int, int], span: Span, objective: Objective
) -> Iterator[PathInterval]:
    """Yield the intervals for a plan without positions.

    In such a plan the best path can change only when a contact begins or ends.
    """
    for begin, finish in pairwise([span[0], *_inside(span, plan.begin, plan.finish), span[1]]):
        route = snapshot_route(plan, *ends, begin, objective)
        yield PathInterval(begin, finish, route.path if route else ())


def _inside(span: Span, *edges: IntArray) -> list[Instant]:
    """Return the distinct instants in `edges` that lie strictly inside `span`, in order."""
    instants = np.unique(np.concatenate(edges))
    inside: list[Instant] = instants[(instants > span[0]) & (instants < span[1])].tolist()
    return inside


@dataclass(frozen=True, slots=True)
class _Search:
    """Computes a timeline window by window, adapting the length to keep the candidate paths few."""

    plan: ContactPlan
    trajectory: Trajectory
    ends: tuple[int, int]
    objective: Objective
    links: UsableLinks

    def intervals(self, span: Span, progress: Progress) -> Iterator[PathInterval]:
        now = span[0]
        length = _FIRST_WINDOW_NS
        path: Path = ()
        step = self.trajectory.step_ns
        first = self.trajectory.first
        links = self.links
        knot = now
        while now < span[1]:
            if now == knot:
                knot = min(span[1], first + step * ((now - first) // step + 1))
                links = self._corridor((now, knot))
            finish = min(knot, now + length)
            window = window_of(links, self.trajectory, self.objective, (now, finish))
            result = self._best(window, path)
            if isinstance(result, int):
                length = result - now
                continue
            best, n_candidates = result
            yield from best
            now = finish
            path = best[-1].path
            if n_candidates <= _FEW_PATHS:
                length = max(MILLISECOND, length * 3 // 2)
            progress(now)

    def _corridor(self, span: Span) -> UsableLinks:
        """Return a subset of the links that contains the best path at every instant of `span`.

        A link is kept if the cheapest path through it may match a path that is open throughout.
        Without such a path, all links are kept.
        """
        if self.links.a.size < _PRUNED_FROM:
            return self.links
        window = window_of(self.links, self.trajectory, self.objective, span)
        known = window.shortest_throughout(self.ends)
        if not known:
            return self.links
        a = window.links.a
        b = window.links.b
        is_kept = np.zeros(a.size, dtype=np.bool_)
        for end in (0, 1):
            # The margin covers rounding, since these sums are not added in the order of a path.
            bound = window.most_cost(known[0], end) * (1 + 1e-9)
            cost = window.least_costs(end)
            before, after = (window.costs_to(cost, site, bound) for site in self.ends)
            is_kept |= cost + np.minimum(before[a] + after[b], before[b] + after[a]) <= bound
        return UsableLinks(*(column[is_kept] for column in window.links))

    def _best(self, window: PlanWindow, path: Path) -> tuple[list[PathInterval], int] | Instant:
        """Find the best paths within one window, starting from the previous window's last `path`.

        Returns:
            The intervals and the number of candidate paths, or an earlier instant at which the
                window must end if it is too long to solve.
        """
        known = self._links_of(window, path)
        candidates = self._candidates(window, known) if known else None
        if candidates is None:
            # The previous path has closed or is far from the best, so find a new reference path.
            shortest = window.shortest_throughout(self.ends)
            if shortest == []:
                return self._unreachable(window)
            candidates = self._candidates(window, shortest[0]) if shortest else None
        if candidates is None:
            return self._cut(window)
        envelope = LowerEnvelope.of(window, self.objective, candidates)
        pieces = list(envelope.pieces())
        paths = [window.sites_of(candidates[n], self.ends[0]) if n >= 0 else () for _, n in pieces]
        spans = pairwise([*(begin for begin, _ in pieces), window.finish])
        intervals = [PathInterval(*span, sites) for span, sites in zip(spans, paths, strict=True)]
        return intervals, len(candidates)

    def _candidates(self, window: PlanWindow, known: LinkPath) -> list[LinkPath] | None:
        """Return every path that may match or beat the path `known` at some time in the window.

        The result is None if there are too many.
        """
        paths: set[LinkPath] = set()
        for end in (0, 1):
            bound = window.most_cost(known, end)
            near = window.paths_within(window.least_costs(end), self.ends, bound)
            if near is None:
                return None
            paths.update(near)
        # Sort in tie-breaking order, because the first of several equal paths wins.
        return sorted(paths, key=lambda p: (len(p), window.sites_of(p, self.ends[0])[::-1]))

    def _links_of(self, window: PlanWindow, path: Path) -> LinkPath | None:
        """Convert a path to the window's link indexes, or None unless it is open throughout."""
        first, peer, link = window.arcs
        path_links = []
        for a, b in pairwise(path):
            arcs = range(first[a], first[a + 1])
            always_open = [link[arc] for arc in arcs if peer[arc] == b and window.whole[link[arc]]]
            if not always_open:
                return None
            path_links.append(int(always_open[0]))
        return tuple(path_links) or None

    def _unreachable(self, window: PlanWindow) -> tuple[list[PathInterval], int] | Instant:
        """Handle a window in which no path is open throughout.

        If a path may be open for a part of the window, the window is shortened. Otherwise the whole
        window becomes one interval without a path.
        """
        if window.paths_within(window.costs[0], self.ends, None) == []:
            return [PathInterval(window.begin, window.finish, ())], 0
        return self._cut(window)

    def _cut(self, window: PlanWindow) -> tuple[list[PathInterval], int] | Instant:
        """Return the instant at which to end a window that could not be solved.

        That is the first time at which a relevant contact begins or ends, or else the midpoint,
        which quarters the curvature margin. A window of one millisecond is not split further: its
        candidates are equally good, so the path from `snapshot_route` is returned for it.
        """
        shortest = window.paths_within(window.costs[0], self.ends, None)
        links = list(shortest[0]) if shortest else np.arange(window.links.a.size)
        span = window.begin, window.finish
        edges = _inside(span, window.links.begin[links], window.links.finish[links])
        if edges:
            return edges[0]
        if window.finish - window.begin > MILLISECOND:
            return (window.begin + window.finish) // 2
        route = snapshot_route(self.plan, *self.ends, window.begin, self.objective)
        return [PathInterval(*span, route.path if route else ())], 0


# --- a window as a graph --------------------------------------------------------------------------


@dataclass(frozen=True, slots=True, eq=False)
class PlanWindow:
    """The links that are open at some time in [begin, finish), with bounds on their costs.

    A window lies between two consecutive knots of the trajectory, so each site moves on one cubic.
    """

    begin: Instant
    finish: Instant
    links: UsableLinks
    costs: tuple[FloatArray, FloatArray]
    """The cost of every link at the start and at the end of the window, in ns."""
    up: FloatArray
    """Upper bound on the second derivative of each link's cost, in ns/s^2."""
    down: FloatArray
    """Upper bound on the negated second derivative of each link's cost, in ns/s^2."""
    whole: np.ndarray[tuple[int], np.dtype[np.bool_]]
    """A mask of the links that are open during the whole window."""
    arcs: Arcs
    knot: Instant
    """Instant of the last trajectory knot at or before the start of the window."""
    motion: KnotStates

    @property
    def slack(self) -> float:
        """The factor, T^2 / 2 in s^2, that turns a curvature into a cost margin for this window.

        In a window of length T, linear interpolation is off by at most `curvature * T^2 / 8`, and
        at the fraction u of the window by `4 u (1 - u)` times that. A path that leads by four such
        errors at one end of the window therefore also leads near that end.
        """
        return _slack((self.begin, self.finish))

    def lengths(self, links: IntArray, span: Span) -> LengthBounds:
        """Return the lengths of the given links, and bounds on them, over a part of the window."""
        step_ns = self.motion.step_s * SECOND
        parts = (span[0] - self.knot) / step_ns, (span[1] - self.knot) / step_ns
        return self.links.lengths(self.motion, links, parts)

    def costs_to(self, cost: FloatArray, target: int, limit: float = np.inf) -> FloatArray:
        """Return the least cost from every site to `target`, or infinity if it exceeds `limit`."""
        return costs_to(self.arcs, cost, target, limit)

    def paths_within(
        self, cost: FloatArray, ends: tuple[int, int], bound: float | None
    ) -> list[LinkPath] | None:
        """Return all paths whose cost is at most `bound`, or only the cheapest if it is None.

        The result is None if there are more than `PATHS_MAX` such paths.
        """
        left = self.costs_to(cost, ends[1], np.inf if bound is None else bound)
        best = float(left[ends[0]])
        if not np.isfinite(best):
            return []
        bound = best * (1 + 1e-12) if bound is None else bound
        columns = min(self.arcs.first.size, _HOPS_MAX)
        paths = np.empty((PATHS_MAX, columns), dtype=np.int64)
        count = near_shortest_paths(self.arcs, cost, left, ends, bound, paths)
        if count == TOO_MANY:
            return None
        return [tuple(row[: int(np.argmax(row < 0))].tolist()) for row in paths[:count]]

    def shortest_throughout(self, ends: tuple[int, int]) -> list[LinkPath] | None:
        """Return the initially cheapest paths that stay open, as `paths_within` returns them."""
        return self.paths_within(np.where(self.whole, self.costs[0], np.inf), ends, None)

    def most_cost(self, path: LinkPath, end: int) -> float:
        """Return a path's cost at the start (0) or end (1), plus its curvature margin and a tie."""
        links = list(path)
        return float(self.costs[end][links].sum() + self.down[links].sum() * self.slack) + TIE_NS

    def least_costs(self, end: int) -> FloatArray:
        """Return each link's cost at the start (0) or end (1), minus its curvature margin."""
        return np.maximum(self.costs[end] - self.up * self.slack, _LEAST_COST_NS)

    def sites_of(self, path: LinkPath, source: int) -> Path:
        """Convert a path of link indexes to the sites that it visits, starting at `source`."""
        sites = [source]
        links = np.array(path, dtype=np.int64)
        for a, b in zip(self.links.a[links].tolist(), self.links.b[links].tolist(), strict=True):
            sites.append(b if a == sites[-1] else a)
        return tuple(sites)


def _slack(span: Span) -> float:
    return ((span[1] - span[0]) / SECOND) ** 2 / 2


def window_of(
    links: UsableLinks, trajectory: Trajectory, objective: Objective, span: Span
) -> PlanWindow:
    """Build the `PlanWindow` for a span, which must not cross a knot of the trajectory."""
    begin, finish = span
    rows = np.flatnonzero((links.begin < finish) & (links.finish > begin))
    open_links = UsableLinks(*(column[rows] for column in links))
    k = (begin - trajectory.first) // trajectory.step_ns
    knot = trajectory.first + k * trajectory.step_ns
    assert finish <= knot + trajectory.step_ns
    parts = (begin - knot) / trajectory.step_ns, (finish - knot) / trajectory.step_ns
    knots = slice(k, k + 2)
    step_s = trajectory.step_ns / SECOND
    motion = KnotStates(trajectory.positions[knots], trajectory.velocities[knots], step_s)
    lengths = links.lengths(motion, rows, parts)
    up, down = objective.curvature(lengths)
    return PlanWindow(
        begin=begin,
        finish=finish,
        links=open_links,
        costs=objective.costs(lengths),
        up=up,
        down=down,
        whole=(open_links.begin <= begin) & (open_links.finish >= finish),
        arcs=_arcs(open_links, motion),
        knot=knot,
        motion=motion,
    )


def _arcs(links: UsableLinks, motion: KnotStates) -> Arcs:
    link = np.arange(links.a.size)
    site = np.concatenate([links.a, links.b])
    peer = np.concatenate([links.b, links.a])
    order = np.lexsort((peer, site))
    first = np.bincount(site + 1, minlength=motion.positions.shape[1] + 1).cumsum()
    return Arcs(first.astype(np.int64), peer[order], np.concatenate([link, link])[order])


# --- the best of a few paths at each instant of a window ------------------------------------------

Piece: TypeAlias = tuple[Instant, int]
"""An instant and the index of the candidate path that is best from then on, or -1 for none."""


@dataclass(frozen=True, slots=True, eq=False)
class LowerEnvelope:
    """Finds the cheapest of a few candidate paths at each instant of a window.

    This is the lower envelope of their cost curves. If paths tie, the one listed first wins.
    """

    window: PlanWindow
    objective: Objective
    links: IntArray
    """Sorted indexes of the window's links that at least one candidate path uses."""
    takes: FloatArray
    """Incidence matrix of shape (paths, links), with 1 where a path uses a link."""

    @classmethod
    def of(
        cls, window: PlanWindow, objective: Objective, paths: Sequence[LinkPath]
    ) -> LowerEnvelope:
        links = np.unique(np.concatenate([np.array(p, dtype=np.int64) for p in paths]))
        takes = np.zeros((len(paths), links.size))
        for row, path in enumerate(paths):
            takes[row, np.searchsorted(links, path)] = 1.0
        return cls(window, objective, links, takes)

    def pieces(self) -> Iterator[Piece]:
        """Yield the best path over time as (start, path index), accurate to a microsecond.

        Consecutive pieces may name the same path.
        """
        window = self.window
        begin = window.links.begin[self.links]
        finish = window.links.finish[self.links]
        span = window.begin, window.finish
        for left, right in pairwise([span[0], *_inside(span, begin, finish), span[1]]):
            closed = (begin > left) | (finish < right)
            open_paths = np.flatnonzero(self.takes @ closed.astype(np.float64) == 0)
            if open_paths.size == 0:
                yield left, -1
            else:
                yield from self._between(open_paths, (left, right))

    def _between(self, paths: IntArray, span: Span) -> Iterator[Piece]:
        """Yield the best of `paths`, which are all open throughout `span`.

        The span is split recursively until one path provably leads in each part.
        """
        lengths = self.window.lengths(self.links, span)
        takes = self.takes[paths]
        first, last = (takes @ cost for cost in self.objective.costs(lengths))
        leader = _leader(first, last)
        first = first - first[leader]
        last = last - last[leader]
        up, down = self.objective.curvature(lengths)
        # Bound the curvature of each path's cost minus the leader's. Shared links cancel out.
        bend = (takes * (1 - takes[leader])) @ up + (takes[leader] * (1 - takes)) @ down
        bend *= _slack(span)
        if span[1] - span[0] <= _EDGE_NS or not (_lowest(first, last, bend) < -TIE_NS).any():
            yield span[0], int(paths[leader])
            return
        middle = (span[0] + span[1]) // 2
        later = int(np.argmin(last))
        if last[later] < -TIE_NS:
            middle = self._crossing(takes[later] - takes[leader], span) or middle
        yield from self._between(paths, (span[0], middle))
        yield from self._between(paths, (middle, span[1]))

    def _crossing(self, difference: FloatArray, span: Span) -> Instant | None:
        """Find by bisection when one path becomes cheaper than another, or None if not in `span`.

        Args:
            difference: The first path's row of `takes` minus the other path's row.
        """

        def excess(at: Instant) -> float:
            cost, _ = self.objective.costs(self.window.lengths(self.links, (at, at)))
            return float(difference @ cost)

        before, after = span
        if not (excess(before) > 0.0 > excess(after)):
            return None
        while after - before > _EDGE_NS // 4:  # SciPy's root finders take 0.5 s to import
            middle = (before + after) // 2
            before, after = (middle, after) if excess(middle) > 0.0 else (before, middle)
        return after if after < span[1] else None


def _leader(first: FloatArray, last: FloatArray) -> int:
    """Return the index of the path that is cheapest at the start of a span.

    `first` and `last` are the costs at its start and end. Ties go to the lower cost at the end,
    then to the lower index.
    """
    near = first <= first.min() + TIE_NS
    near &= last <= last[near].min() + TIE_NS
    return int(np.argmax(near))


def _lowest(first: FloatArray, last: FloatArray, bend: FloatArray) -> FloatArray:
    """Return the minimum of `first (1 - u) + last u - bend u (1 - u)` for u in [0, 1]."""
    ends = np.minimum(first, last)
    with np.errstate(divide="ignore", invalid="ignore"):
        turn = first - (bend - (last - first)) ** 2 / (4 * bend)
    return np.where(np.abs(last - first) < bend, turn, ends)
