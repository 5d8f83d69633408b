"""Routes and contacts as the command line and the API show them, with names and milliseconds.

`route_answer` finds the best route in a contact plan at one instant, and `plan_links` lists the
plan's contacts. `predict_links` lists those of a constellation, building the plan first.
"""

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise
from typing import Any, TypeAlias

import numpy as np

from meshd.base.units import parse_duration
from meshd.orbits.contacts.link_policy import LinkPolicy
from meshd.orbits.contacts.plan import SPAN_MAX_NS, ContactPlan
from meshd.orbits.contacts.plan_builder import build_plan
from meshd.orbits.sky.sky import Sky
from meshd.orbits.sky.stations import EARTH_MEAN_RADIUS_KM
from meshd.orbits.sky.timescale import DAY, FloatArray, format_time
from meshd.queries.timeline import positions_of, valid_until
from meshd.routing.earliest_arrival import ArrivalHop, earliest_arrival
from meshd.routing.fewest_hops import fewest_hops
from meshd.routing.shortest_path import DELAY, Objective, snapshot_route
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

Json: TypeAlias = dict[str, Any]

ROUTE_WINDOW_NS = 5 * MINUTE
"""How far ahead to search for the moment at which a route stops being the best."""

ROUTE_EDGES_MAX = 200
"""Maximum number of later starts and ends of contacts at which a route is also checked.

This extends the search in a plan without orbits, whose paths change only at those instants.
"""

LINKS_NS = 20 * MINUTE
"""Default period for which contacts are listed. A daemon's plan reaches at least this far."""

CHUNK_SITE_HOURS = 40_000
"""Size, in sites times hours, of each plan that `predict_links` builds: about 400 MB."""


@dataclass(frozen=True, slots=True)
class RouteLeg:
    """One link of a route, with its length and light time at the moment it is used."""

    from_: str
    to: str
    range_km: float
    light_ms: float


@dataclass(frozen=True, slots=True)
class RouteAnswer:
    """A route between two sites at one instant, in site names and milliseconds."""

    from_: str
    to: str
    at: str
    one_way_ms: float
    rtt_ms: float
    """Round-trip time, or NaN if no return route exists."""
    hops: int
    """Number of links in the path."""
    path: tuple[str, ...]
    """Names of the sites on the path, including both ends."""
    legs: tuple[RouteLeg, ...]
    valid_until: str | None
    """ISO time at which the best path changes, or None if it outlasts the period searched."""
    great_circle_rtt_ms: float
    """Round-trip time of light in a vacuum along the Earth's surface, between the points below the
    two ends. NaN if the plan has no positions.
    """
    searched_until: str | None = None
    """ISO time at which the search for a change ended. It is set only if `valid_until` is None."""


def route_answer(
    plan: ContactPlan,
    source: int,
    target: int,
    at: Instant,
    horizon: Duration | None = None,
    objective: Objective = DELAY,
) -> RouteAnswer | None:
    """Return the best route over the links that are open at `at`, or None if there is none.

    Args:
        at: An instant inside the plan's window.
        horizon: How far ahead to search for the next change of path. By default it is five minutes,
            and in a plan without orbits `ROUTE_EDGES_MAX` starts and ends of contacts more.
        objective: The cost that the route minimises.
    """
    route = snapshot_route(plan, source, target, at, objective)
    if route is None:
        return None
    end = min(plan.end, _end_of_search(plan, at) if horizon is None else at + horizon)
    until = valid_until(plan, (source, target), at, end, objective)
    back = snapshot_route(plan, target, source, at, objective) if plan.has_one_way else route
    return RouteAnswer(
        from_=plan.names[source],
        to=plan.names[target],
        at=format_time(at),
        one_way_ms=route.one_way_ns / MILLISECOND,
        rtt_ms=(route.one_way_ns + back.one_way_ns) / MILLISECOND if back else math.nan,
        hops=len(route.path) - 1,
        path=tuple(plan.names[site] for site in route.path),
        legs=tuple(_leg(plan, a, b, at) for a, b in pairwise(route.path)),
        valid_until=format_time(until) if until < end else None,
        great_circle_rtt_ms=great_circle_rtt_ms(plan, source, target, at),
        searched_until=None if until < end else format_time(end),
    )


def _end_of_search(plan: ContactPlan, at: Instant) -> Instant:
    """Return the instant up to which a route of the time `at` is checked for a change."""
    end = at + ROUTE_WINDOW_NS
    if plan.trajectory is not None:
        return end
    edges = np.union1d(plan.begin, plan.finish)
    later = edges[edges >= end]
    return int(later[ROUTE_EDGES_MAX]) if later.size > ROUTE_EDGES_MAX else plan.end


def waiting_route(plan: ContactPlan, source: int, target: int, at: Instant) -> RouteAnswer | None:
    """Return the earliest-arrival route, which may wait for contacts, or None if there is none.

    The route is valid only for a departure at `at`.
    """
    hops = fewest_hops(plan, (source, target), at)
    if not hops:
        return None
    back = None
    if hops[-1].arrive < plan.end:
        back = earliest_arrival(plan, target, hops[-1].arrive, target=source).arrival(source)
    return route_of_hops(plan, source, at, hops, back)


def route_of_hops(
    plan: ContactPlan, source: int, at: Instant, hops: Sequence[ArrivalHop], back: Instant | None
) -> RouteAnswer:
    """Describe the hops of one packet, which leaves `source` at `at`, as a route.

    Args:
        back: The instant at which a reply would reach `source`, or None if it never would.
    """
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
    # Derived from the light time (accurate to 0.3 m), because an imported plan has no positions.
    return plan.light_time_ns(a, b, at) / SECOND * SPEED_OF_LIGHT_KM_S


def great_circle_rtt_ms(plan: ContactPlan, source: int, target: int, at: Instant) -> float:
    """Return the round-trip time of light along the great circle between two sites.

    The distance is measured on the Earth's surface, between the points below the sites. The result
    is NaN if the plan has no positions.
    """
    return ground_rtt_ms(positions_of(plan, (source, target), at))


def ground_rtt_ms(positions: FloatArray | None) -> float:
    """Return the round-trip time of light between the points below two positions, else NaN."""
    if positions is None:
        return math.nan
    a, b = positions
    cosine = float(np.dot(a, b) / (np.linalg.norm(a) * np.linalg.norm(b)))
    angle = math.acos(max(-1.0, min(1.0, cosine)))
    return 2 * angle * EARTH_MEAN_RADIUS_KM / SPEED_OF_LIGHT_KM_S * 1e3


def route_json(answer: RouteAnswer) -> Json:
    """Convert a route to the JSON object that the API returns."""
    return {
        "from": answer.from_,
        "to": answer.to,
        "at": answer.at,
        "one_way_ms": rounded(answer.one_way_ms),
        "rtt_ms": rounded(answer.rtt_ms),
        "hops": answer.hops,
        "path": list(answer.path),
        "valid_until": answer.valid_until,
        "searched_until": answer.searched_until,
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
    """Round to the six decimals that the API shows. NaN, which JSON lacks, becomes None."""
    return None if value is None or math.isnan(value) else round(value, 6)


def seconds(length: Duration) -> float:
    """Convert a duration to seconds, with the six decimals that the API shows."""
    return round(length / SECOND, 6)


@dataclass(frozen=True, slots=True)
class LinkAnswer:
    """One predicted contact between the sites `a` and `b`.

    The contact is open during [begin, finish), both ISO times. The two ranges are the length of the
    link at those times.
    """

    a: str
    b: str
    begin: str
    finish: str
    duration_s: float
    range_begin_km: float
    range_finish_km: float
    rate_bps: float
    """The rate from `a` to `b`, which is 0 if only `b` can send."""
    back_bps: float | None = None
    """The rate from `b` to `a`, or None if it is the same."""


def link_json(row: LinkAnswer, name: str, now: str) -> Json:
    """Convert a contact of the site `name` to the API's JSON object, as of the ISO time `now`.

    The keys "node" and "up" are None, because only a daemon knows their values.
    """
    rates = row.rate_bps, row.rate_bps if row.back_bps is None else row.back_bps
    send_bps, receive_bps = rates if row.a == name else rates[::-1]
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
        "send_bps": send_bps,
        "receive_bps": receive_bps,
    }


def links_span(text: str | None) -> Duration:
    """Parse the period for which to list contacts, such as `2h`. The default is `LINKS_NS`."""
    return parse_period(text) if text else LINKS_NS


def parse_period(text: str, what: str = "the period") -> Duration:
    """Parse the length of a prediction. `what` names it in the error message.

    Raises:
        InputError: "bad-duration" if the text is invalid, or the period is zero or too long.
    """
    length = parse_duration(text)
    if not 0 < length <= SPAN_MAX_NS:
        message = f"{what} must be longer than 0 and at most {SPAN_MAX_NS // DAY}d"
        raise InputError("bad-duration", message)
    return length


def plan_links(
    plan: ContactPlan, node_name: str | None, start: Instant, end: Instant
) -> list[LinkAnswer]:
    """List the contacts that overlap [start, end), sorted by start time and then by site.

    Args:
        node_name: The site whose contacts to list, or None for all sites.

    Raises:
        NotFound: "unknown-site" if no site has this name.
    """
    site = None if node_name is None else plan.index_of(node_name)
    contacts = zip(plan.all_contacts(), plan.back_bps.tolist(), strict=True)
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
            back_bps=None if back == rate else back,
        )
        for (a, b, begin, finish, rate), back in contacts
        if begin < end and finish > start and (site is None or site in (a, b))
    ]


def predict_links(
    sky: Sky,
    policy: LinkPolicy,
    name: str,
    span: tuple[Instant, Instant],
    advance: Callable[[float], None],
    revise: Callable[[ContactPlan], ContactPlan] = lambda plan: plan,
) -> list[LinkAnswer]:
    """List the contacts of the site `name` over a span of any length, in bounded memory.

    The span is planned in chunks of 1 to 24 hours. A contact that crosses a chunk boundary is
    joined into one row.

    Args:
        advance: Called after each chunk with the fraction of the span that is done.
        revise: Applied to the plan of each chunk, for example to remove planned outages.
    """
    start, end = span
    lasers = sky.kinds[sky.index_of(name)] == "satellite"
    step = max(1, min(24, CHUNK_SITE_HOURS // sky.n_sites)) * HOUR
    rows: list[LinkAnswer] = []
    ending: dict[tuple[str, str, str], int] = {}
    for begin in range(start, end, step):
        window = begin, min(begin + step, end)
        plan = revise(build_plan(sky, policy, *window, lasers=lasers))
        for row in plan_links(plan, name, *window):
            place = ending.pop((row.a, row.b, row.begin), len(rows))
            rows[place : place + 1] = [_joined(rows[place], row) if place < len(rows) else row]
            if row.finish == format_time(window[1]):
                ending[row.a, row.b, row.finish] = place
        advance((window[1] - start) / (end - start))
    return rows


def _joined(first: LinkAnswer, then: LinkAnswer) -> LinkAnswer:
    """Merge the two parts of a contact that a chunk boundary has split."""
    length = round(first.duration_s + then.duration_s, 9)
    return replace(then, begin=first.begin, range_begin_km=first.range_begin_km, duration_s=length)
