"""Path selection with hysteresis (`--by stable`): fewer path changes for a little more delay.

Always using the best path means switching often for little gain (Bhosale et al., PAM 2023: most
paths are used for less than half of their lifetime). A sticky path is kept while it is open and its
stretch over the best path is within a bound. It is then replaced by the path within that bound that
stays open longest.
"""

from dataclasses import dataclass
from itertools import pairwise

import numpy as np

from meshd.orbits.contacts.plan import ContactPlan, plan_with_rows
from meshd.orbits.contacts.trajectory import IntArray
from meshd.queries.timeline import (
    Path,
    PathHistory,
    PathInterval,
    RttSamples,
    Timeline,
    merge_equal_paths,
    path_light_ns,
    sample_step,
    samples_of,
)
from meshd.routing.shortest_path import DELAY, Objective, SnapshotRoute, snapshot_route
from protocols.errors import InputError
from protocols.types import MILLISECOND, Instant

STRETCH_MAX = 0.1
"""Default fraction by which a sticky path may be longer than the best path: 10%."""


@dataclass(frozen=True, slots=True)
class StickinessCost:
    """A comparison of a sticky timeline with the best one.

    It counts the path changes in each, and gives the mean and maximum extra round-trip time.
    """

    changes: int
    changes_best: int
    mean_extra_ms: float
    most_extra_ms: float


def sticky_timeline(best: Timeline, stay: float = STRETCH_MAX) -> Timeline:
    """Derive a timeline that keeps each path for as long as it is open and short enough.

    The moment at which a path becomes too long is found by sampling every 100 ms, and then by
    bisection to 1 ms.

    Args:
        best: The timeline of the lowest-delay paths.
        stay: The fraction by which a path may be longer than the best one.

    Raises:
        InputError: "bad-stay" if `stay` is not between 0 and 10.
    """
    check_stay(stay)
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


def check_stay(stay: float) -> None:
    """Raise InputError "bad-stay" unless a sticky path's allowed excess is between 0 and 10."""
    if not 0 <= stay <= 10:
        raise InputError("bad-stay", f"--stay must be between 0 and 1000%, not {stay:%}")


def stickiness_cost(sticky: PathHistory, best: PathHistory) -> StickinessCost:
    """Compare the path changes and round-trip times of a sticky timeline with the best one."""
    extra = samples_of(sticky).rtt_ns - samples_of(best).rtt_ns
    extra = extra[~np.isnan(extra)] / MILLISECOND
    mean, most = (float(extra.mean()), float(extra.max())) if extra.size else (0.0, 0.0)
    return StickinessCost(len(sticky.intervals) - 1, len(best.intervals) - 1, mean, most)


def longest_lived(best: Timeline, at: Instant, stay: float) -> Path:
    """Return the path that stays open longest, among those that are short enough at `at`.

    A path is short enough if it is at most `1 + stay` times as long as the best one. The path is
    found by binary search over the end times of the open contacts.
    """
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
    """Return when the first link of a path closes, given that the path is open at `at`."""
    contacts = [plan.open_contact(a, b, at) for a, b in pairwise(path)]
    return min((c.finish for c in contacts if c is not None), default=plan.end)


def route_over(
    plan: ContactPlan,
    ends: tuple[int, int],
    at: Instant,
    rows: IntArray,
    objective: Objective = DELAY,
) -> SnapshotRoute | None:
    """Return the best path at `at` that uses only the given rows of the plan, or None."""
    return snapshot_route(plan_with_rows(plan, rows), *ends, at, objective)


def _good_until(
    best: Timeline, samples: RttSamples, path: Path, at: Instant, stay: float
) -> Instant:
    """Return when a path closes or exceeds `1 + stay` times the length of the best path."""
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
