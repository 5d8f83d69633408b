"""Answers route queries from a contact plan, in the JSON format of the API.

A `RouteQuery` holds the options of a query. `answer_instant` answers it for one instant, optionally
with disjoint alternatives, a file transfer or an explanation. `answer_timeline` answers it for a
period. The command line passes a plan that it has built itself and a daemon passes the mesh's plan,
so both give the same answers.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import asdict, dataclass
from decimal import Decimal
from itertools import pairwise
from typing import Any, NamedTuple

import numpy as np

from meshd.orbits.contacts.plan import SPAN_MAX_NS, ContactPlan
from meshd.orbits.sky.timescale import DAY, format_time, parse_duration
from meshd.queries.answer import (
    ROUTE_WINDOW_NS,
    ground_rtt_ms,
    rounded,
    route_answer,
    route_json,
    waiting_route,
)
from meshd.queries.disjoint import Apart, disjoint_routes
from meshd.queries.explain import (
    LinkGeometrySource,
    RouteExplanation,
    explain_changes,
    explain_route,
    why_closed_ahead,
    why_no_route,
)
from meshd.queries.rule_answers import RULE_STEP_NS, route_by_rule, timeline_by_rule
from meshd.queries.sticky_path import STRETCH_MAX, stickiness_cost, sticky_timeline
from meshd.queries.timeline import (
    PathHistory,
    PathInterval,
    Progress,
    Timeline,
    check_step,
    samples_of,
    timeline_of,
)
from meshd.routing.earliest_arrival import earliest_arrival
from meshd.routing.own_rule import OwnRule, rule_of
from meshd.routing.shortest_path import (
    DELAY,
    ENERGY,
    SnapshotRoute,
    energy_hops,
    light_times,
    objective_of,
)
from protocols.errors import InputError, MeshError
from protocols.types import MILLISECOND, MINUTE, SECOND, SPEED_OF_LIGHT_KM_S, Duration, Instant

FIBRE_INDEX = 1.47
"""Refractive index of terrestrial optical fibre, in which light travels at 0.68 c."""

STICKY = "stable"
"""Value of `--by` that keeps the current path while it is nearly as short as the best one."""

TRANSFER_WINDOW_NS = 40 * MINUTE
"""How far ahead to search for contacts that are long enough for a file transfer.

This is as far ahead as a daemon plans.
"""

BYTES_MAX = 10**18
"""Largest transfer size that a query may specify."""

_UNITS = {
    "": 1,
    "B": 1,
    "kB": 10**3,
    "MB": 10**6,
    "GB": 10**9,
    "TB": 10**12,
    "PB": 10**15,
    "EB": 10**18,
    "KiB": 1 << 10,
    "MiB": 1 << 20,
    "GiB": 1 << 30,
    "TiB": 1 << 40,
    "PiB": 1 << 50,
}
"""Number of bytes in each unit that a size may have."""

_SIZE = re.compile(r"(\d+(?:\.\d+)?) ?([A-Za-z]*)")
"""Pattern of a size: a decimal number, an optional space and an optional unit."""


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
            raise InputError("usage", "--k and --explain cannot be combined with --timeline")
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
        span = parse_duration(self.timeline)
        if not 0 < span <= SPAN_MAX_NS:
            message = f"a timeline must be longer than 0 and at most {SPAN_MAX_NS // DAY}d"
            raise InputError("bad-duration", message)
        return span


def answer_instant(
    plan: ContactPlan,
    ends: tuple[int, int],
    when: Instant,
    query: RouteQuery,
    geometry_at: LinkGeometrySource,
) -> dict[str, Any]:
    """Return the route between two sites at one instant as JSON, with the extras in `query`.

    Raises:
        MeshError: "no-route", with the physical reason, if the sites are not connected. It is not
            raised if the query asks for an explanation or for a transfer, which may wait.
        InputError: "bad-objective", "bad-count" or "bad-size" for an invalid option, or "usage" for
            an option that a user's routing rule does not support.
    """
    if (rule := _own_rule(plan, query)) is not None:
        return {
            "basis": "plan",
            **route_json(route_by_rule(plan, rule, ends, when)),
            "by": str(rule.function),
        }
    objective = objective_of(query.by)
    route = route_answer(plan, *ends, when, objective=objective)
    answer: dict[str, Any] = {"basis": "plan"}
    closed = why_closed_ahead(plan, tuple(map(plan.index_of, route.path if route else ())), when)
    if route is not None and not closed:
        answer |= {**route_json(route), "by": objective.name}
    else:
        answer |= _without_open_path(plan, ends, when, closed)
    if not (answer["path"] or query.explain or query.size):
        raise MeshError("no-route", f"no route: {answer['why']}")
    if query.k != 1:
        apart: Apart = "nodes" if query.disjoint == "nodes" else "links"
        routes = disjoint_routes(plan, ends, when, query.k, apart, objective)
        answer |= {"disjoint": apart, "alternatives": [_route_json(plan, r) for r in routes]}
    if query.size:
        answer["transfer"] = transfer_json(plan, ends, when, parse_bytes(query.size))
    if query.explain:
        explanation = explain_route(plan, ends, when, geometry_at, objective)
        answer["explain"] = _explanation_json(plan, explanation, when)
    return answer


def _own_rule(plan: ContactPlan, query: RouteQuery) -> OwnRule | None:
    """Return the plan's user-defined routing rule, if any, and reject options that it lacks."""
    if plan.routing and (query.explain or query.size or query.k != 1 or query.by != "delay"):
        options = "--by, --k, --explain and --size need the built-in routing"
        raise InputError("usage", f"{options}, but the rule {plan.routing} is in use")
    return rule_of(plan)


def _without_open_path(
    plan: ContactPlan, ends: tuple[int, int], when: Instant, closed: str | None
) -> dict[str, Any]:
    """Build the answer for two sites that no path connects without waiting.

    Args:
        closed: The reason, if a path is open at `when` but one of its links closes before the
            signal gets there. The answer is then the earliest-arrival route, if one exists. In all
            other cases it has an empty path and says why.
    """
    why = closed or why_no_route(plan, *ends, when)
    waiting = waiting_route(plan, *ends, when)
    if waiting is not None:
        arrive = format_time(when + round(waiting.one_way_ms * MILLISECOND))
        if closed:
            return {**route_json(waiting), "by": DELAY.name, "arrive": arrive, "why": why}
        why += f"; a packet that waits for contacts arrives at {arrive}"
    source, target = (plan.names[site] for site in ends)
    return {"from": source, "to": target, "at": format_time(when), "path": [], "why": why}


class TimelineAnswer(NamedTuple):
    """The result of a timeline query, as JSON and as the timelines behind it."""

    answer: dict[str, Any]
    shown: PathHistory
    """The timeline that `answer` lists."""
    best: PathHistory | None
    """The lowest-delay timeline, for comparison with a `stable` one. None for other queries."""


def answer_timeline(
    plan: ContactPlan,
    ends: tuple[int, int],
    window: tuple[Instant, Instant],
    query: RouteQuery,
    geometry_at: LinkGeometrySource,
    progress: Progress = lambda at: None,
) -> TimelineAnswer:
    """Find every change of the path between two sites during `window`.

    Raises:
        InputError: "bad-objective", "bad-step" or "bad-stay" for an invalid option.
    """
    step = parse_duration(query.step) if query.step else None
    if step is not None:
        check_step(step, window[1] - window[0])
    if (rule := _own_rule(plan, query)) is not None:
        step = step or RULE_STEP_NS
        ruled = timeline_by_rule(plan, rule, ends, range(*window, step), progress)
        answer = _timeline_json(ruled, geometry_at, step, "the rule chose another path")
        return TimelineAnswer(answer | {"by": str(rule.function)}, ruled, None)
    objective = DELAY if query.by == STICKY else objective_of(query.by)
    best = timeline_of(plan, ends, window, objective, progress)
    if query.by != STICKY:
        otherwise = "became shorter" if query.by == "delay" else "became cheaper"
        shown = best if step is None else best.on_grid(step)
        return TimelineAnswer(_timeline_json(shown, geometry_at, step, otherwise), shown, None)
    sticky = sticky_timeline(best, query.stay_percent / 100)
    otherwise = f"the previous path became {query.stay_percent:g}% longer than the best"
    shown = sticky if step is None else sticky.on_grid(step)
    answer = _timeline_json(shown, geometry_at, step, otherwise)
    answer |= {"by": STICKY, "stay_percent": query.stay_percent}
    answer["against_best"] = asdict(stickiness_cost(sticky, best))
    return TimelineAnswer(answer, shown, best)


# --- answers as JSON: names, milliseconds, seconds from the start ---


def _timeline_json(
    timeline: Timeline, geometry_at: LinkGeometrySource, step: Duration | None, otherwise: str
) -> dict[str, Any]:
    """Convert a timeline to JSON. `otherwise` explains a change that no contact caused."""
    reasons = explain_changes(timeline, geometry_at, step or 1, otherwise)
    return timeline_json(timeline, reasons, timeline.objective.name, step)


def timeline_json(
    timeline: PathHistory, reasons: list[str], by: str, step: Duration | None
) -> dict[str, Any]:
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
        "basis": "plan",
        "from": timeline.names[timeline.source],
        "to": timeline.names[timeline.target],
        "at": format_time(start),
        "until": format_time(timeline.end),
        "by": by,
        "step_s": None if step is None else step / SECOND,
        "path_changes": len(timeline.intervals) - 1,
        "changes": rows,
        "unreachable": [
            {"from_s": _seconds(i.begin - start), "until_s": _seconds(i.finish - start)}
            for i in unreachable
        ],
        "unreachable_s": _seconds(sum(i.finish - i.begin for i in unreachable)),
        "hops_min": min(hops, default=None),
        "hops_max": max(hops, default=None),
        "rtt_min_ms": rounded(min(rtts, default=None)),
        "rtt_max_ms": rounded(max(rtts, default=None)),
        "rtt_mean_ms": rounded(samples.mean_ms),
        "great_circle_rtt_ms": rounded(great_circle_ms),
        "fibre_rtt_ms": rounded(great_circle_ms * FIBRE_INDEX),
    }


def samples_json(timeline: PathHistory, step: Duration) -> Iterator[dict[str, Any]]:
    """Yield the path and its round-trip time at every `step` of a timeline, as JSON objects."""
    samples = samples_of(timeline, step)
    names = timeline.names
    for at, rtt_ns in zip(samples.instants.tolist(), samples.rtt_ns.tolist(), strict=True):
        path = timeline.at(at).path
        yield {
            "at_s": _seconds(at - timeline.start),
            "at": format_time(at),
            "names": [names[site] for site in path],
            "rtt_ms": rounded(rtt_ns / MILLISECOND) if path else None,
        }


def _change_json(
    timeline: PathHistory, interval: PathInterval, why: str, step: Duration
) -> dict[str, Any]:
    """Convert one interval to JSON, with the round-trip times at its first and last step."""
    begin = interval.begin
    rtts: list[float | None] = [None, None]
    if interval.path:
        last = interval.finish - 1 - (interval.finish - 1 - begin) % step
        light_ns = timeline.light_ns(interval.path, np.array([begin, last]))
        rtts = [rounded(2 * float(one_way) / MILLISECOND) for one_way in light_ns]
    return {
        "at_s": _seconds(begin - timeline.start),
        "at": format_time(begin),
        "for_s": _seconds(interval.finish - begin),
        "path": list(interval.path),
        "names": [timeline.names[site] for site in interval.path],
        "hops": max(0, len(interval.path) - 1),
        "rtt_ms": rtts[0],
        "rtt_end_ms": rtts[1],
        "why": why,
    }


def _route_json(plan: ContactPlan, route: SnapshotRoute) -> dict[str, Any]:
    light = light_times(plan, route.path, route.at)
    return {
        "path": list(route.path),
        "names": [plan.names[site] for site in route.path],
        "hops": len(route.path) - 1,
        "rtt_ms": rounded(route.rtt_ns / MILLISECOND),
        "range_km": round(sum(light) / SECOND * SPEED_OF_LIGHT_KM_S, 3),
        "energy_hops": round(energy_hops(sum(map(ENERGY.cost, light))), 3),
    }


def _explanation_json(
    plan: ContactPlan, explanation: RouteExplanation, at: Instant
) -> dict[str, Any]:
    """Convert an explanation to JSON. Savings and differences are round-trip times."""
    route = explanation.route
    names = plan.names
    contacts = []
    if route is not None:
        for (a, b), contact in zip(pairwise(route.path), explanation.contacts, strict=True):
            contacts.append(
                {
                    "from": names[a],
                    "to": names[b],
                    "begin": format_time(contact.begin),
                    "finish": format_time(contact.finish),
                    "left_s": _seconds(contact.finish - at),
                    "beyond_plan": contact.finish >= plan.end,
                }
            )
    first = explanation.ends
    next_best = explanation.next_best
    return {
        "contacts": contacts,
        "ends": None if first is None else {**contacts[first[0]], "why": first[1]},
        "next_best": None
        if next_best is None or route is None
        else {
            **_route_json(plan, next_best),
            "longer_ms": rounded((next_best.rtt_ns - route.rtt_ns) / MILLISECOND),
        },
        "shortcuts": [
            {
                "from": names[s.a],
                "to": names[s.b],
                "saves_ms": rounded(2 * s.saves_ns / MILLISECOND),
                "why_not": s.why,
            }
            for s in explanation.shortcuts
        ],
        "rides": [
            {
                "to": names[hop.to],
                "wait_s": _seconds(hop.wait_ns),
                "light_ms": rounded(hop.light_ns / MILLISECOND),
            }
            for hop in explanation.arrival
        ],
    }


def _seconds(length: Duration) -> float:
    return round(length / SECOND, 6)


def parse_bytes(text: str) -> int:
    """Parse a size such as `10GB`, `64 MiB` or `1500`, and return it in bytes.

    Raises:
        InputError: "bad-size" if the text is not a size from 1 to `BYTES_MAX` bytes.
    """
    match = _SIZE.fullmatch(text.strip())
    unit = _UNITS.get(match[2]) if match else None
    size = round(Decimal(match[1]) * unit) if match and unit else 0
    if not 0 < size <= BYTES_MAX:
        units = ", ".join(_UNITS)[2:]
        message = f"{text!r} is not a valid size; write 1500, 64MiB or 10GB (units: {units})"
        raise InputError("bad-size", message)
    return size


def transfer_json(
    plan: ContactPlan, ends: tuple[int, int], at: Instant, size_bytes: int
) -> dict[str, Any]:
    """Return, as JSON, the earliest arrival of a whole file or the reason why it cannot arrive.

    The transfer is store and forward: each site receives the whole file, then sends it on within a
    single contact that lasts long enough.
    """
    source, target = ends
    tree = earliest_arrival(plan, source, at, target=target, size_bytes=size_bytes)
    arrive = tree.arrival(target)
    answer: dict[str, Any] = {"size_bytes": size_bytes, "hops": []}
    if arrive is None:
        return {**answer, "arrive": None, "why": _why_no_transfer(plan, ends, at, size_bytes)}
    here = source
    ready = at
    for hop in tree.path(target):
        contact = plan.open_contact(here, hop.node, hop.depart)
        assert contact is not None
        light = plan.light_time_ns(here, hop.node, hop.depart)
        answer["hops"].append(
            {
                "from": plan.names[here],
                "to": plan.names[hop.node],
                "wait_s": _seconds(hop.depart - ready),
                "sending_s": _seconds(hop.arrive - hop.depart - light),
                "light_ms": rounded(light / MILLISECOND),
                "rate_bps": contact.rate_bps,
            }
        )
        here = hop.node
        ready = hop.arrive
    return {**answer, "arrive": format_time(arrive), "takes_s": _seconds(arrive - at)}


def _why_no_transfer(plan: ContactPlan, ends: tuple[int, int], at: Instant, size_bytes: int) -> str:
    """Explain why a file cannot arrive, naming an end whose contacts are all too small, if any."""
    for site in ends:
        most = max(
            (
                (contact.finish - max(at, contact.begin)) / SECOND * contact.rate_bps / 8
                for contact in plan.contacts_of(site)
                if contact.finish > at
            ),
            default=0.0,
        )
        if most < size_bytes:
            until = format_time(plan.end)
            name = plan.names[site]
            amount = f"{most / 10**9:.4g} GB"
            return f"no contact of {name} before {until} can carry more than {amount}"
    return f"no path can carry the whole file before the plan ends at {format_time(plan.end)}"
