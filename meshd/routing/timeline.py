"""Every change of the best path between two sites over a span, at its exact instant.

`timeline_of` makes a `Timeline` of `PathInterval`s; `samples_of` reads round trips off it.

Nothing is sampled. Over a short window the cost of a link is a straight line but for a bounded
curvature, so a path that leads at both ends by more than four errors of that line leads throughout.
Only the few paths that do not can be best in between, and where they cross is found to a
microsecond (`LowerEnvelope`). Contacts that open or close in a window count as open while these
candidates are searched for, and as they are when the best of them is chosen: so only the edges that
matter cost anything.
"""

from __future__ import annotations

import math
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import pairwise
from typing import NamedTuple, TypeAlias

import numpy as np

from meshd.contacts.plan import ContactPlan
from meshd.contacts.trajectory import FloatArray, IntArray, Trajectory
from meshd.kernels.link_lengths import KnotStates, LengthBounds, link_length_bounds
from meshd.kernels.near_shortest_paths import TOO_MANY, Arcs, costs_to, near_shortest_paths
from meshd.routing.shortest_path import DELAY, NS_PER_KM, Objective, snapshot_route
from protocols.errors import InputError
from protocols.types import MILLISECOND, SECOND, Duration, Instant

STEPS_MAX = 2_000_000

SAMPLE_NS: Duration = 100 * MILLISECOND
"""Between samples a round trip curves by less than 2 ns: 0.2 km / s^2 over 0.1 s."""

TIE_NS = 1e-3
"""Costs as near as this are equal: 0.3 mm, above the noise of sums."""

PATHS_MAX = 64
"""With more candidates than these a shorter window is searched."""

_FEW_PATHS = 12
"""With so few candidates the next window may be longer."""

_FIRST_WINDOW_NS = 4 * SECOND
_EDGE_NS = 1_000  # a change of path is known to a microsecond
_HOPS_MAX = 1_024
_LEAST_COST_NS = 1e-6
"""A cost less its curvature stays above 0, so that a search ends."""

Span: TypeAlias = tuple[Instant, Instant]
Path: TypeAlias = tuple[int, ...]
"""The sites of a path, ends included."""
LinkPath: TypeAlias = tuple[int, ...]
"""A path as links of a window."""
Progress: TypeAlias = Callable[[Instant], None]


@dataclass(frozen=True, slots=True)
class PathInterval:
    """[begin, finish), and the sites of the best path in it, ends included; empty without one."""

    begin: Instant
    finish: Instant
    path: Path


@dataclass(frozen=True)
class Timeline:
    """The best paths from one site to another over [start, end): intervals without a gap."""

    plan: ContactPlan
    source: int
    target: int
    objective: Objective
    intervals: tuple[PathInterval, ...]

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
        """The interval that holds an instant of [start, end)."""
        return self.intervals[bisect_right(self._begins, instant) - 1]

    def on_grid(self, step: Duration) -> Timeline:
        """The paths at every `step` from the start on, each held until the next step.

        Raises InputError "bad-step".
        """
        check_step(step, self.end - self.start)
        steps = range(self.start, self.end, step)
        held = [PathInterval(at, min(at + step, self.end), self.at(at).path) for at in steps]
        return Timeline(
            self.plan, self.source, self.target, self.objective, merge_equal_paths(held)
        )


def check_step(step: Duration, length: Duration) -> None:
    """Raises InputError "bad-step" for no step, and for more than STEPS_MAX in a span."""
    if step <= 0 or length // step > STEPS_MAX:
        raise InputError("bad-step", f"a step is more than 0, and there are at most {STEPS_MAX}")


def timeline_of(
    plan: ContactPlan,
    ends: tuple[int, int],
    span: Span,
    objective: Objective = DELAY,
    progress: Progress | None = None,
) -> Timeline:
    """The timeline between two sites over a span inside the plan's window.

    Ties go to fewer hops, then to lower sites from the end backwards. A path that leads by less
    than a microsecond may be left out. `progress` is called with the instants reached. A plan
    without positions is taken to have constant light times in each contact. Raises InputError
    "bad-window".
    """
    start, end = span
    if not (plan.start <= start < end <= plan.end):
        raise InputError("bad-window", "a timeline lies in its plan")
    intervals = _intervals(plan, ends, span, objective, progress or (lambda at: None))
    return Timeline(plan, *ends, objective, merge_equal_paths(intervals))


def valid_until(
    plan: ContactPlan,
    ends: tuple[int, int],
    at: Instant,
    end: Instant,
    objective: Objective = DELAY,
) -> Instant:
    """The first instant after `at` when `snapshot_route` finds another path (or none).

    `end` when it is the same up to then, as far as the plan goes. Where two paths cross slowly the
    router, which counts whole nanoseconds, takes some milliseconds to tell them apart.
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
    """Where, near the middle of three bounds, the router's path is first another than before."""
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
    """Intervals of one path that follow each other, as one."""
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
    """The round trip (ns) and hops at even steps; NaN and 0 without a path."""

    instants: IntArray
    rtt_ns: FloatArray
    hops: IntArray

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


def sample_step(timeline: Timeline) -> Duration:
    """SAMPLE_NS, and beyond two days a multiple of it."""
    return SAMPLE_NS * (1 + (timeline.end - timeline.start) // (SAMPLE_NS * STEPS_MAX))


def samples_of(timeline: Timeline, step: Duration | None = None) -> RttSamples:
    """A timeline's round trips from its start on. Raises InputError "bad-step"."""
    step = sample_step(timeline) if step is None else step
    check_step(step, timeline.end - timeline.start)
    instants = np.arange(timeline.start, timeline.end, step, dtype=np.int64)
    rtt = np.full(instants.size, math.nan)
    hops = np.zeros(instants.size, dtype=np.int64)
    for interval in timeline.intervals:
        first, last = np.searchsorted(instants, (interval.begin, interval.finish))
        if interval.path and first < last:
            rtt[first:last] = 2 * path_light_ns(timeline.plan, interval.path, instants[first:last])
            hops[first:last] = len(interval.path) - 1
    return RttSamples(instants, rtt, hops)


def path_light_ns(plan: ContactPlan, path: Path, instants: IntArray) -> FloatArray:
    """Light time along a path at instants, whether or not its links are open then."""
    total = np.zeros(instants.size)
    if plan.trajectory is None:
        for a, b in pairwise(path):
            total += [plan.light_time_ns(a, b, at) for at in instants.tolist()]
        return total
    positions = [plan.trajectory.site_positions_km(site, instants) for site in path]
    for here, there in pairwise(positions):
        total += np.linalg.norm(there - here, axis=1)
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
    """Without motion a path changes only where a contact begins or finishes."""
    for begin, finish in pairwise([span[0], *_inside(span, plan.begin, plan.finish), span[1]]):
        route = snapshot_route(plan, *ends, begin, objective)
        yield PathInterval(begin, finish, route.path if route else ())


def _inside(span: Span, *edges: IntArray) -> list[Instant]:
    """The edges of contacts that lie inside a span, in order."""
    instants = np.unique(np.concatenate(edges))
    inside: list[Instant] = instants[(instants > span[0]) & (instants < span[1])].tolist()
    return inside


@dataclass(frozen=True, slots=True)
class _Search:
    """Windows one after another, each as long as its candidates are few."""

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
        while now < span[1]:
            knot = first + step * ((now - first) // step + 1)
            finish = min(span[1], knot, now + length)
            window = window_of(self.links, self.trajectory, self.objective, (now, finish))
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

    def _best(self, window: PlanWindow, path: Path) -> tuple[list[PathInterval], int] | Instant:
        """The best paths of a window and how many candidates there were, or where to cut it."""
        known = self._links_of(window, path)
        candidates = self._candidates(window, known) if known else None
        if candidates is None:
            # The best path before the window need not be near the best in it.
            always_open = np.where(window.whole, window.costs[0], np.inf)
            shortest = window.paths_within(always_open, self.ends, None)
            if shortest == []:
                return self._unreachable(window)
            candidates = self._candidates(window, shortest[0]) if shortest else None
        if candidates is None:
            return self._cut(window)
        envelope = LowerEnvelope.of(window, self.objective, candidates)
        pieces = list(envelope.pieces())
        paths = [window.sites_of(candidates[n], self.ends[0]) if n >= 0 else () for _, n in pieces]
        spans = pairwise([*(begin for begin, _ in pieces), window.finish])
        return [PathInterval(*span, sites) for span, sites in zip(spans, paths, strict=True)], len(
            candidates
        )

    def _candidates(self, window: PlanWindow, known: LinkPath) -> list[LinkPath] | None:
        """A known path, and all that may be better somewhere in the window; None: too many."""
        paths: set[LinkPath] = set()
        links = list(known)
        for end in (0, 1):
            bound = window.costs[end][links].sum() + window.down[links].sum() * window.slack
            near = window.paths_within(window.least_costs(end), self.ends, float(bound) + TIE_NS)
            if near is None:
                return None
            paths.update(near)
        # Of equal paths the first is taken.
        return sorted(paths, key=lambda p: (len(p), window.sites_of(p, self.ends[0])[::-1]))

    def _links_of(self, window: PlanWindow, path: Path) -> LinkPath | None:
        """The links of a path, if all are open in the whole window."""
        path_links = []
        for a, b in pairwise(path):
            low = min(a, b)
            high = max(a, b)
            links = window.links
            always_open = np.flatnonzero((links.a == low) & (links.b == high) & window.whole)
            if always_open.size == 0:
                return None
            path_links.append(int(always_open[0]))
        return tuple(path_links) or None

    def _unreachable(self, window: PlanWindow) -> tuple[list[PathInterval], int] | Instant:
        """No path is open all the time; if one may be for a part of it, the window is cut."""
        if window.paths_within(window.costs[0], self.ends, None) == []:
            return [PathInterval(window.begin, window.finish, ())], 0
        return self._cut(window)

    def _cut(self, window: PlanWindow) -> tuple[list[PathInterval], int] | Instant:
        """Where to cut: at an edge of a contact that matters, else in half, for a quarter of slack.

        When a window is a millisecond long its candidates are equal: the router's path is taken.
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


class UsableLinks(NamedTuple):
    """The contacts that paths between two sites may take: no station relays."""

    a: IntArray
    b: IntArray
    begin: IntArray
    finish: IntArray


def usable_links(plan: ContactPlan, source: int, target: int) -> UsableLinks:
    """All contacts of a plan between satellites, and those of the two ends."""
    ground = np.array([kind == "ground" for kind in plan.kinds])
    ground[[source, target]] = False
    rows = np.flatnonzero(~(ground[plan.a] | ground[plan.b]))
    a = plan.a[rows].astype(np.int64)
    b = plan.b[rows].astype(np.int64)
    return UsableLinks(a, b, plan.begin[rows], plan.finish[rows])


@dataclass(frozen=True, slots=True, eq=False)
class PlanWindow:
    """The links that are open at some time in [begin, finish), which lies between two knots."""

    begin: Instant
    finish: Instant
    links: UsableLinks
    costs: tuple[FloatArray, FloatArray]
    """Of every link at the begin and at the finish, ns."""
    up: FloatArray
    down: FloatArray
    """Bounds of the costs' second derivative, ns / s^2."""
    whole: np.ndarray[tuple[int], np.dtype[np.bool_]]
    """Which links are open all the time."""
    arcs: Arcs
    knot: Instant
    motion: KnotStates

    @property
    def slack(self) -> float:
        """What a curvature (ns / s^2) times this may add at an end: four times a chord's error.

        A difference of costs is the straight line between its ends less at most
        4 u (1 - u) curvature T^2 / 8, so a path that leads by four errors at an end leads near it.
        """
        return _slack((self.begin, self.finish))

    def lengths(self, links: IntArray, span: Span) -> LengthBounds:
        """The lengths of some links over a part of the window."""
        step_ns = self.motion.step_s * SECOND
        parts = (span[0] - self.knot) / step_ns, (span[1] - self.knot) / step_ns
        return link_length_bounds(self.motion, self.links.a[links], self.links.b[links], parts)

    def costs_to(self, cost: FloatArray, target: int, limit: float = np.inf) -> FloatArray:
        """The least cost from every site to the target; infinite beyond the limit."""
        return costs_to(self.arcs, cost, target, limit)

    def paths_within(
        self, cost: FloatArray, ends: tuple[int, int], bound: float | None
    ) -> list[LinkPath] | None:
        """The paths of at most this cost; without a bound only the best ones.

        None when there are more than PATHS_MAX.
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

    def least_costs(self, end: int) -> FloatArray:
        """Costs at an end, less all that they may curve by in the window."""
        return np.maximum(self.costs[end] - self.up * self.slack, _LEAST_COST_NS)

    def sites_of(self, path: LinkPath, source: int) -> Path:
        """The sites along a path of links."""
        sites = [source]
        for link in path:
            a = int(self.links.a[link])
            b = int(self.links.b[link])
            sites.append(b if a == sites[-1] else a)
        return tuple(sites)


def _slack(span: Span) -> float:
    return ((span[1] - span[0]) / SECOND) ** 2 / 2


def window_of(
    links: UsableLinks, trajectory: Trajectory, objective: Objective, span: Span
) -> PlanWindow:
    """The window of a span that lies between two knots of the trajectory."""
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
    lengths = link_length_bounds(motion, open_links.a, open_links.b, parts)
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
    first = np.searchsorted(site[order], np.arange(motion.positions.shape[1] + 1))
    return Arcs(first.astype(np.int64), peer[order], np.concatenate([link, link])[order])


# --- the best of a few paths at each instant of a window ------------------------------------------

Piece: TypeAlias = tuple[Instant, int]
"""An instant, and the path that is best from then on, by its place among the paths; -1: none."""


@dataclass(frozen=True, slots=True, eq=False)
class LowerEnvelope:
    """Paths that may be best in a window; of equal ones the first is taken."""

    window: PlanWindow
    objective: Objective
    links: IntArray
    """The links that any of the paths takes."""
    takes: FloatArray
    """(paths, links): 1 where a path takes a link."""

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
        """The best path from each change on, over the window; exact to a microsecond."""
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
        """The best of paths that are open all the time."""
        lengths = self.window.lengths(self.links, span)
        takes = self.takes[paths]
        first, last = (takes @ cost for cost in self.objective.costs(lengths))
        leader = _leader(first, last)
        first = first - first[leader]
        last = last - last[leader]
        up, down = self.objective.curvature(lengths)
        # How much a path's cost less the leader's may curve; the links that they share cancel.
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
        """When a path comes to cost less than another; None where not inside the span."""

        def excess(at: Instant) -> float:
            cost, _ = self.objective.costs(self.window.lengths(self.links, (at, at)))
            return float(difference @ cost)

        before, after = span
        if not (excess(before) > 0.0 > excess(after)):
            return None
        while after - before > _EDGE_NS // 4:  # a root finder of SciPy takes 0.5 s to import
            middle = (before + after) // 2
            before, after = (middle, after) if excess(middle) > 0.0 else (before, middle)
        return after if after < span[1] else None


def _leader(first: FloatArray, last: FloatArray) -> int:
    """The path that is best at the begin; of equal ones the best at the finish, then the first."""
    near = first <= first.min() + TIE_NS
    near &= last <= last[near].min() + TIE_NS
    return int(np.argmax(near))


def _lowest(first: FloatArray, last: FloatArray, bend: FloatArray) -> FloatArray:
    """The least of `first (1 - u) + last u - bend u (1 - u)` over u in [0, 1]."""
    ends = np.minimum(first, last)
    with np.errstate(divide="ignore", invalid="ignore"):
        turn = first - (bend - (last - first)) ** 2 / (4 * bend)
    return np.where(np.abs(last - first) < bend, turn, ends)
