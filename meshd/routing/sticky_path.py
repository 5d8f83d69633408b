"""A path that is kept while it is good enough: fewer changes, for a little delay.

Always taking the best path changes it often for little (Bhosale et al., PAM 2023: most paths are
used for less than half of their life). A sticky path stays while it is open and its stretch over
the best is within a bound; then the longest-lived of the paths within that bound follows.
"""

from __future__ import annotations

from dataclasses import dataclass
from itertools import pairwise

import numpy as np

from meshd.contacts.plan import ContactPlan, plan_with_rows
from meshd.contacts.trajectory import IntArray
from meshd.routing.shortest_path import DELAY, Objective, SnapshotRoute, snapshot_route
from meshd.routing.timeline import (
    Path,
    PathInterval,
    RttSamples,
    Timeline,
    merge_equal_paths,
    path_light_ns,
    sample_step,
    samples_of,
)
from protocols.errors import InputError
from protocols.types import MILLISECOND, Instant

STRETCH_MAX = 0.1
"""By default a path may be 10% longer than the best."""


@dataclass(frozen=True, slots=True)
class StickinessCost:
    """Changes of the sticky and the best path, and how much longer the sticky round trip is."""

    changes: int
    changes_best: int
    mean_extra_ms: float
    most_extra_ms: float


def sticky_timeline(best: Timeline, stay: float = STRETCH_MAX) -> Timeline:
    """Paths that are each kept while open and at most `1 + stay` times as long as the best.

    The instant when a path becomes too long is searched for in steps of 100 ms, then by halves to
    1 ms. Raises InputError "bad-stay".
    """
    if not 0 <= stay <= 10:
        raise InputError("bad-stay", f"a path may be 0 to 1000% longer than the best, not {stay:%}")
    samples = samples_of(best)
    now = best.start
    intervals = list[PathInterval]()
    while now < best.end:
        interval = best.at(now)
        path = longest_lived(best, now, stay) if interval.path else ()
        until = _good_until(best, samples, path, now, stay) if path else interval.finish
        intervals.append(PathInterval(now, until, path))
        now = until
    return Timeline(
        best.plan, best.source, best.target, best.objective, merge_equal_paths(intervals)
    )


def stickiness_cost(sticky: Timeline, best: Timeline) -> StickinessCost:
    """What a sticky timeline costs against the best."""
    extra = samples_of(sticky).rtt_ns - samples_of(best).rtt_ns
    extra = extra[~np.isnan(extra)] / MILLISECOND
    mean, most = (float(extra.mean()), float(extra.max())) if extra.size else (0.0, 0.0)
    return StickinessCost(len(sticky.intervals) - 1, len(best.intervals) - 1, mean, most)


def longest_lived(best: Timeline, at: Instant, stay: float) -> Path:
    """Of the paths at most `1 + stay` times as long as the best now, the one open for longest."""
    ends = (best.source, best.target)
    plan = best.plan
    kept = best.at(at).path
    now = np.array([at], dtype=np.int64)
    bound_ns = float(path_light_ns(plan, kept, now)[0]) * (1 + stay)
    rows = plan.open_rows(at)
    finishes = np.unique(plan.finish[rows])
    low = int(np.searchsorted(finishes, open_until(plan, kept, at)))
    high = finishes.size
    while low + 1 < high:
        middle = (low + high) // 2
        route = route_over(plan, ends, at, rows[plan.finish[rows] >= finishes[middle]])
        if route is not None and route.one_way_ns <= bound_ns:
            low = middle
            kept = route.path
        else:
            high = middle
    return kept


def open_until(plan: ContactPlan, path: Path, at: Instant) -> Instant:
    """When the first of a path's contacts at an instant finishes."""
    contacts = [plan.open_contact(a, b, at) for a, b in pairwise(path)]
    return min((c.finish for c in contacts if c is not None), default=plan.end)


def route_over(
    plan: ContactPlan,
    ends: tuple[int, int],
    at: Instant,
    rows: IntArray,
    objective: Objective = DELAY,
) -> SnapshotRoute | None:
    """The best path at an instant over some contacts of a plan."""
    return snapshot_route(plan_with_rows(plan, rows), *ends, at, objective)


def _good_until(
    best: Timeline, samples: RttSamples, path: Path, at: Instant, stay: float
) -> Instant:
    """Until when a path is open and not too long."""
    end = min(best.end, open_until(best.plan, path, at))
    first, last = np.searchsorted(samples.instants, (at + 1, end))
    instants = samples.instants[first:last]
    long = 2 * path_light_ns(best.plan, path, instants) > samples.rtt_ns[first:last] * (1 + stay)
    if not long.any():
        return end

    def too_long(instant: Instant) -> bool:
        light, least = (
            float(path_light_ns(best.plan, p, np.array([instant]))[0])
            for p in (path, best.at(instant).path)
        )
        return light > least * (1 + stay)

    high = int(instants[int(np.argmax(long))])
    low = max(at, high - sample_step(best))
    while high - low > MILLISECOND:
        middle = (low + high) // 2
        low, high = (low, middle) if too_long(middle) else (middle, high)
    return high
