"""A route or contacts in names and milliseconds: what people and the API are shown.

`route_answer` has the best route of a plan at an instant, `plan_links` its contacts; `plan_route`
makes the plan from a sky first.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise
from typing import Any

import numpy as np

from meshd.contacts.link_policy import LinkPolicy
from meshd.contacts.plan import SPAN_MAX_NS, ContactPlan
from meshd.contacts.plan_builder import build_plan
from meshd.routing.earliest_arrival import ArrivalHop, earliest_arrival
from meshd.routing.shortest_path import DELAY, Objective, snapshot_route
from meshd.routing.timeline import valid_until
from meshd.sky.sky import Sky
from meshd.sky.stations import EARTH_MEAN_RADIUS_KM
from meshd.sky.timescale import DAY, format_time, parse_duration
from protocols.errors import InputError
from protocols.types import (
    HOUR,
    MILLISECOND,
    MINUTE,
    SECOND,
    SPEED_OF_LIGHT_KM_S,
    Duration,
    Instant,
    light_time,
)

ROUTE_WINDOW_NS = 5 * MINUTE
"""How far ahead the end of a route is searched for."""

LINKS_NS = 20 * MINUTE
"""Contacts are listed for so long by default: a daemon's plan reaches at least so far."""

CHUNK_SITE_HOURS = 40_000
"""The contacts of one site are predicted in plans of this size: some 400 MB."""


@dataclass(frozen=True, slots=True)
class RouteLeg:
    """One link of a route, with its length at the instant of the route."""

    from_: str
    to: str
    range_km: float
    light_ms: float


@dataclass(frozen=True, slots=True)
class RouteAnswer:
    """A route between two sites at an instant, in names and milliseconds.

    `path` has both ends; `hops` counts its links. `valid_until` is ISO, or None when the path
    outlives the window searched. `great_circle_rtt_ms` is the round trip of light in vacuum over
    the ground between the points below the two ends.
    """

    from_: str
    to: str
    at: str
    one_way_ms: float
    rtt_ms: float
    hops: int
    path: tuple[str, ...]
    legs: tuple[RouteLeg, ...]
    valid_until: str | None
    great_circle_rtt_ms: float


def plan_route(
    sky: Sky,
    policy: LinkPolicy,
    source_name: str,
    target_name: str,
    at: Instant,
) -> RouteAnswer | None:
    """The route between two named sites at an instant, from the sky alone; None if there is none.

    Raises NotFound "unknown-site".
    """
    source = sky.index_of(source_name)
    target = sky.index_of(target_name)
    plan = build_plan(sky, policy, at, at + ROUTE_WINDOW_NS)
    return route_answer(plan, source, target, at)


def route_answer(
    plan: ContactPlan,
    source: int,
    target: int,
    at: Instant,
    horizon: Duration = ROUTE_WINDOW_NS,
    objective: Objective = DELAY,
) -> RouteAnswer | None:
    """The route between two sites of a plan at an instant of its window; None if there is none."""
    route = snapshot_route(plan, source, target, at, objective)
    if route is None:
        return None
    until = valid_until(plan, (source, target), at, at + horizon, objective)
    return RouteAnswer(
        from_=plan.names[source],
        to=plan.names[target],
        at=format_time(at),
        one_way_ms=route.one_way_ns / MILLISECOND,
        rtt_ms=route.rtt_ns / MILLISECOND,
        hops=len(route.path) - 1,
        path=tuple(plan.names[site] for site in route.path),
        legs=tuple(_leg(plan, a, b, at) for a, b in pairwise(route.path)),
        valid_until=format_time(until) if until < min(plan.end, at + horizon) else None,
        great_circle_rtt_ms=great_circle_rtt_ms(plan, source, target, at),
    )


def waiting_route(plan: ContactPlan, source: int, target: int, at: Instant) -> RouteAnswer | None:
    """The route of the earliest arrival, which may wait for contacts. It holds for `at` alone."""
    hops = earliest_arrival(plan, source, at, target=target).path(target)
    if not hops:
        return None
    back = None
    if hops[-1].arrive < plan.end:
        back = earliest_arrival(plan, target, hops[-1].arrive, target=source).arrival(source)
    return route_of_hops(plan, source, at, hops, back)


def route_of_hops(
    plan: ContactPlan, source: int, at: Instant, hops: Sequence[ArrivalHop], back: Instant | None
) -> RouteAnswer:
    """The way of one packet, whose answer is `back` at that instant."""
    path = (source, *(hop.node for hop in hops))
    target = path[-1]
    arrive = hops[-1].arrive if hops else at
    return RouteAnswer(
        from_=plan.names[source],
        to=plan.names[target],
        at=format_time(at),
        one_way_ms=(arrive - at) / MILLISECOND,
        rtt_ms=math.nan if back is None else (back - at) / MILLISECOND,
        hops=len(hops),
        path=tuple(plan.names[site] for site in path),
        legs=tuple(_leg(plan, a, hop.node, hop.depart) for a, hop in zip(path, hops, strict=False)),
        valid_until=format_time(at),
        great_circle_rtt_ms=great_circle_rtt_ms(plan, source, target, at),
    )


def _leg(plan: ContactPlan, a: int, b: int, at: Instant) -> RouteLeg:
    light_ms = plan.light_time_ns(a, b, at) / MILLISECOND
    return RouteLeg(plan.names[a], plan.names[b], _range_km(plan, a, b, at), light_ms)


def _range_km(plan: ContactPlan, a: int, b: int, at: Instant) -> float:
    # From light time, to 0.3 m: a plan of given contacts has no positions.
    return plan.light_time_ns(a, b, at) / SECOND * SPEED_OF_LIGHT_KM_S


def great_circle_rtt_ms(plan: ContactPlan, source: int, target: int, at: Instant) -> float:
    """The round trip of light over the ground between two sites; NaN without positions."""
    if plan.trajectory is None:
        return math.nan
    a, b = (np.array(plan.trajectory.position_km(site, at)) for site in (source, target))
    cosine = float(np.dot(a, b) / (np.linalg.norm(a) * np.linalg.norm(b)))
    angle = math.acos(max(-1.0, min(1.0, cosine)))
    return 2 * angle * EARTH_MEAN_RADIUS_KM / SPEED_OF_LIGHT_KM_S * 1e3


def route_json(answer: RouteAnswer) -> dict[str, Any]:
    """A route in the keys of the API."""
    return {
        "from": answer.from_,
        "to": answer.to,
        "at": answer.at,
        "one_way_ms": rounded(answer.one_way_ms),
        "rtt_ms": rounded(answer.rtt_ms),
        "hops": answer.hops,
        "path": list(answer.path),
        "valid_until": answer.valid_until,
        "great_circle_rtt_ms": rounded(answer.great_circle_rtt_ms),
        "legs": [
            {
                "from": leg.from_,
                "to": leg.to,
                "range_km": round(leg.range_km, 3),
                "light_ms": rounded(leg.light_ms),
            }
            for leg in answer.legs
        ],
    }


def rounded(value: float | None) -> float | None:
    """A number with the six decimals that the API shows; None for NaN, which JSON lacks."""
    return None if value is None or math.isnan(value) else round(value, 6)


@dataclass(frozen=True, slots=True)
class LinkAnswer:
    """One predicted contact: [begin, finish) in ISO, and its length (km) at begin and at finish."""

    a: str
    b: str
    begin: str
    finish: str
    duration_s: float
    range_begin_km: float
    range_finish_km: float
    rate_bps: float


def link_json(row: LinkAnswer, name: str, now: str) -> dict[str, Any]:
    return {
        "peer": row.b if row.a == name else row.a,
        "node": None,
        "begin": row.begin,
        "finish": row.finish,
        "duration_s": row.duration_s,
        "range_km": round(row.range_begin_km, 3),
        "light_ms": light_time(row.range_begin_km) / MILLISECOND,
        "open": row.begin <= now < row.finish,
        "up": None,
    }


def links_span(text: str | None) -> Duration:
    """How long to predict contacts for. Raises InputError "bad-duration"."""
    length = parse_duration(text) if text else LINKS_NS
    if not 0 < length <= SPAN_MAX_NS:
        raise InputError(
            "bad-duration", f"contacts are predicted for up to {SPAN_MAX_NS // DAY}d at a time"
        )
    return length


def plan_links(
    plan: ContactPlan, node_name: str | None, start: Instant, end: Instant
) -> list[LinkAnswer]:
    """The contacts of one named site of a plan, or of all, that overlap [start, end).

    In order of begin, then of sites. Raises NotFound "unknown-site".
    """
    site = None if node_name is None else plan.index_of(node_name)
    return [
        LinkAnswer(
            a=plan.names[a],
            b=plan.names[b],
            begin=format_time(begin),
            finish=format_time(finish),
            duration_s=(finish - begin) / SECOND,
            range_begin_km=_range_km(plan, a, b, begin),
            range_finish_km=_range_km(plan, a, b, finish),
            rate_bps=rate,
        )
        for a, b, begin, finish, rate in plan.all_contacts()
        if begin < end and finish > start and (site is None or site in (a, b))
    ]


def predict_links(
    sky: Sky,
    policy: LinkPolicy,
    name: str,
    span: tuple[Instant, Instant],
    advance: Callable[[float], None],
) -> list[LinkAnswer]:
    """`plan_links` of a span of any length, in the memory of a short one."""
    start, end = span
    lasers = sky.kinds[sky.index_of(name)] == "satellite"
    step = max(1, min(24, CHUNK_SITE_HOURS // sky.n_sites)) * HOUR
    rows: list[LinkAnswer] = []
    ending: dict[tuple[str, str, str], int] = {}
    for begin in range(start, end, step):
        window = begin, min(begin + step, end)
        for row in plan_links(build_plan(sky, policy, *window, lasers=lasers), name, *window):
            place = ending.pop((row.a, row.b, row.begin), len(rows))
            rows[place : place + 1] = [_joined(rows[place], row) if place < len(rows) else row]
            if row.finish == format_time(window[1]):
                ending[row.a, row.b, row.finish] = place
        advance((window[1] - start) / (end - start))
    return rows


def _joined(first: LinkAnswer, then: LinkAnswer) -> LinkAnswer:
    length = round(first.duration_s + then.duration_s, 9)
    return replace(then, begin=first.begin, range_begin_km=first.range_begin_km, duration_s=length)
