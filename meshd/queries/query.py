"""The options of a route query, and a timeline in the JSON format of the API.

A `Predictor` (`predictor.py`) answers a `RouteQuery`, for a command or for a daemon.
"""

from collections.abc import Iterator
from dataclasses import dataclass

import numpy as np

from meshd.base.units import parse_duration
from meshd.orbits.contacts.terrestrial import FIBRE_INDEX
from meshd.orbits.sky.timescale import format_time
from meshd.queries.answer import (
    ROUTE_WINDOW_NS,
    Json,
    ground_rtt_ms,
    parse_period,
    rounded,
    seconds,
)
from meshd.queries.sticky_path import STRETCH_MAX
from meshd.queries.timeline import (
    PathHistory,
    PathInterval,
    samples_of,
)
from protocols.errors import InputError
from protocols.types import MILLISECOND, MINUTE, SECOND, Duration

STICKY = "stable"
"""Value of `--by` that keeps the current path while it is nearly as short as the best one."""

TRANSFER_WINDOW_NS = 40 * MINUTE
"""How far ahead to search for contacts that are long enough for a file transfer.

This is as far ahead as a daemon plans.
"""


@dataclass(frozen=True, slots=True)
class RouteQuery:
    """The options of a route query, as the user typed them. The two ends are given separately."""

    at: str | None = None
    """Departure time, such as `2026-03-20T12:00:00Z` or `+20m`. The default is now."""
    timeline: str | None = None
    """Period over which to list every change of the best path, such as `1h`."""
    step: str | None = None
    """Interval at which to sample a timeline, such as `100ms`. By default every change is
    listed.
    """
    by: str = "delay"
    """The cost to minimise: `delay`, `hops` or `energy`. A timeline also accepts `stable`."""
    stay_percent: float = 100 * STRETCH_MAX
    """Percentage by which a `stable` path may be longer than the best one before it is replaced."""
    k: int = 1
    """Number of disjoint paths to find."""
    disjoint: str = "nodes"
    """The kind of element that the `k` paths must not share: `nodes` or `links`."""
    explain: bool = False
    """Whether to add what ends the path, the next best path, and why shorter links are unused."""
    size: str | None = None
    """Size of a file, such as `10GB`. The answer then says when all of it will have arrived."""

    @property
    def is_simple(self) -> bool:
        """Whether the query asks only for the lowest-delay path at one instant."""
        more = self.timeline or self.explain or self.size
        return not (more or self.k != 1 or self.by != "delay")

    def check(self) -> RouteQuery:
        """Validate the combination of options and return the query unchanged.

        Raises:
            InputError: "usage" if options conflict or `disjoint` has an unknown value.
        """
        if self.step and not self.timeline:
            raise InputError("usage", "--step needs a timeline: add --timeline 1h")
        if self.by == STICKY and not self.timeline:
            raise InputError("usage", "--by stable needs a timeline: add --timeline 1h")
        if self.timeline and (self.k != 1 or self.explain):
            raise InputError("usage", "--paths and --explain cannot be combined with --timeline")
        if self.size and self.timeline:
            raise InputError("usage", "--size cannot be combined with --timeline")
        if self.disjoint not in ("nodes", "links"):
            raise InputError("usage", f"--disjoint must be nodes or links, not {self.disjoint!r}")
        return self

    def window_ns(self) -> Duration:
        """Return how far past the departure time a contact plan must reach to answer the query.

        Raises:
            InputError: "bad-duration" if the timeline's length is invalid, zero or too long.
        """
        if not self.timeline:
            return TRANSFER_WINDOW_NS if self.size else ROUTE_WINDOW_NS
        return parse_period(self.timeline, "a timeline")

    def step_ns(self) -> Duration | None:
        """Return the interval at which a timeline is sampled, or None if it is exact."""
        return parse_duration(self.step) if self.step else None


# --- answers as JSON: names, milliseconds, seconds from the start ---


def timeline_json(
    timeline: PathHistory, reasons: list[str], by: str, step: Duration | None
) -> Json:
    """Convert a timeline to JSON, with the reason for each change and round-trip statistics.

    Args:
        by: The name of the cost that the paths minimise.
        step: The interval at which the timeline was sampled, or None if it is exact.
    """
    samples = samples_of(timeline, step)
    start = timeline.start
    great_circle_ms = ground_rtt_ms(timeline.end_positions())
    unreachable = [interval for interval in timeline.intervals if not interval.path]
    hops = [len(interval.path) - 1 for interval in timeline.intervals if interval.path]
    pairs = zip(timeline.intervals, reasons, strict=True)
    rows = [_change_json(timeline, interval, why, step or 1) for interval, why in pairs]
    # The extremes usually occur where a path begins or ends, which the samples would miss.
    ends = (row[key] for row in rows for key in ("rtt_ms", "rtt_end_ms"))
    rtts = [ms for ms in (*ends, samples.least_ms, samples.most_ms) if ms is not None]
    return {
        "from": timeline.names[timeline.source],
        "to": timeline.names[timeline.target],
        "at": format_time(start),
        "until": format_time(timeline.end),
        "by": by,
        "step_s": None if step is None else step / SECOND,
        "path_changes": len(timeline.intervals) - 1,
        "changes": rows,
        "unreachable": [
            {"from_s": seconds(i.begin - start), "until_s": seconds(i.finish - start)}
            for i in unreachable
        ],
        "unreachable_s": seconds(sum(i.finish - i.begin for i in unreachable)),
        "hops_min": min(hops, default=None),
        "hops_max": max(hops, default=None),
        "rtt_min_ms": rounded(min(rtts, default=None)),
        "rtt_max_ms": rounded(max(rtts, default=None)),
        "rtt_mean_ms": rounded(samples.mean_ms),
        "great_circle_rtt_ms": rounded(great_circle_ms),
        "fibre_rtt_ms": rounded(great_circle_ms * FIBRE_INDEX),
    }


def samples_json(timeline: PathHistory, step: Duration) -> Iterator[Json]:
    """Yield the path and its round-trip time at every `step` of a timeline, as JSON objects."""
    samples = samples_of(timeline, step)
    names = timeline.names
    for at, rtt_ns in zip(samples.instants.tolist(), samples.rtt_ns.tolist(), strict=True):
        path = timeline.at(at).path
        yield {
            "at_s": seconds(at - timeline.start),
            "at": format_time(at),
            "names": [names[site] for site in path],
            "rtt_ms": rounded(rtt_ns / MILLISECOND) if path else None,
        }


def _change_json(timeline: PathHistory, interval: PathInterval, why: str, step: Duration) -> Json:
    """Convert one interval to JSON, with the round-trip times at its first and last step."""
    begin = interval.begin
    rtts: list[float | None] = [None, None]
    if interval.path:
        last = interval.finish - 1 - (interval.finish - 1 - begin) % step
        light_ns = timeline.light_ns(interval.path, np.array([begin, last]))
        rtts = [rounded(2 * float(one_way) / MILLISECOND) for one_way in light_ns]
    return {
        "at_s": seconds(begin - timeline.start),
        "at": format_time(begin),
        "for_s": seconds(interval.finish - begin),
        "path": list(interval.path),
        "names": [timeline.names[site] for site in interval.path],
        "hops": max(0, len(interval.path) - 1),
        "rtt_ms": rtts[0],
        "rtt_end_ms": rtts[1],
        "why": why,
    }
