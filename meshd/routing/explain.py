"""Why a route is as it is: its contacts and what ends it, why it changes, or why there is none.

`explain_route` explains the best route at an instant, `explain_changes` each change of a timeline,
`why_no_route` a pair of sites without one.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from itertools import pairwise
from typing import TypeAlias

import numpy as np

from meshd.contacts.explain import LinkGeometry, why_ended, why_unlinked
from meshd.contacts.plan import WHOLE, Contact, ContactPlan
from meshd.routing.earliest_arrival import earliest_arrival
from meshd.routing.shortest_path import (
    DELAY,
    NS_PER_KM,
    Objective,
    SnapshotRoute,
    light_times,
    snapshot_route,
)
from meshd.routing.sticky_path import route_over
from meshd.routing.timeline import Path, Timeline, usable_links, window_of
from meshd.sky.timescale import format_time
from protocols.types import MILLISECOND, Duration, Instant

SHORTCUTS_MAX = 6

LinkGeometrySource: TypeAlias = Callable[[Instant], LinkGeometry | None]
"""The geometry of all sites at an instant; None for a plan without a sky."""


@dataclass(frozen=True, slots=True)
class Shortcut:
    """Two sites that a shorter path would link, what that saves one way, and why they are not."""

    a: int
    b: int
    saves_ns: Duration
    why: str


@dataclass(frozen=True, slots=True)
class HopTiming:
    """A hop of the earliest arrival: its wait for the contact, and its light time."""

    to: int
    wait_ns: Duration
    light_ns: Duration


@dataclass(frozen=True, slots=True)
class RouteExplanation:
    """The best route between two sites at an instant, if there is one, and what is near it.

    `ends` is the place in `contacts` of the first that finishes, and why it does. `arrival` has the
    hops of the earliest arrival, which may wait for contacts; empty when none is predicted.
    """

    route: SnapshotRoute | None
    contacts: tuple[Contact, ...]
    ends: tuple[int, str | None] | None
    next_best: SnapshotRoute | None
    shortcuts: tuple[Shortcut, ...]
    arrival: tuple[HopTiming, ...]


def explain_route(
    plan: ContactPlan,
    ends: tuple[int, int],
    at: Instant,
    geometry_at: LinkGeometrySource,
    objective: Objective = DELAY,
) -> RouteExplanation:
    """The explanation of the best route between two sites; shortcuts are by light time."""
    route = snapshot_route(plan, *ends, at, objective)
    arrival = _earliest_hops(plan, ends, at)
    if route is None:
        return RouteExplanation(None, (), None, None, (), arrival)
    links = (plan.open_contact(a, b, at) for a, b in pairwise(route.path))
    contacts = tuple(contact for contact in links if contact is not None)
    return RouteExplanation(
        route=route,
        contacts=contacts,
        ends=_first_end(plan, route, contacts, geometry_at),
        next_best=next_best_route(plan, route, objective),
        shortcuts=_shortcuts(plan, route, geometry_at(at)),
        arrival=arrival,
    )


def _first_end(
    plan: ContactPlan,
    route: SnapshotRoute,
    contacts: tuple[Contact, ...],
    geometry_at: LinkGeometrySource,
) -> tuple[int, str | None] | None:
    if not contacts:
        return None
    first = min(range(len(contacts)), key=lambda n: contacts[n].finish)
    finish = contacts[first].finish
    if finish >= plan.end:
        return None
    return first, _why_ended(geometry_at, route.path[first : first + 2], finish)


def _why_ended(geometry_at: LinkGeometrySource, pair: Path, finish: Instant) -> str | None:
    geometry = geometry_at(finish + MILLISECOND)
    return None if geometry is None else why_ended(geometry, *pair)


def next_best_route(
    plan: ContactPlan, route: SnapshotRoute, objective: Objective
) -> SnapshotRoute | None:
    """The second best path: it lacks at least one link of the best."""
    rows = plan.open_rows(route.at)
    at = route.at
    others = []
    for a, b in pairwise(route.path):
        low = min(a, b)
        high = max(a, b)
        remaining = rows[(plan.a[rows] != low) | (plan.b[rows] != high)]
        other = route_over(plan, (route.source, route.target), at, remaining, objective)
        if other is not None:
            cost = objective.path_cost(light_times(plan, other.path, at))
            others.append((cost, len(other.path), other.path, other))
    return min(others)[-1] if others else None


def _shortcuts(
    plan: ContactPlan, route: SnapshotRoute, geometry: LinkGeometry | None
) -> tuple[Shortcut, ...]:
    """Links that would shorten the path if they could exist.

    Past each relay of the path; and for each station at an end, to the highest of the satellites
    without a link to it that would be better.
    """
    path = route.path
    links = []
    for a, via, b in zip(path, path[1:], path[2:], strict=False):
        if plan.trajectory is None and not plan.cache.get(WHOLE, plan).contacts_between(a, b):
            continue  # a given plan has no range for them
        detour = sum(light_times(plan, (a, via, b), route.at))
        links.append((detour - plan.light_time_ns(a, b, route.at), a, b))
    if geometry is not None and plan.trajectory is not None:
        for here, there in ((path[0], path[-1]), (path[-1], path[0])):
            if plan.kinds[here] == "ground":
                links += _highest_unlinked(plan, geometry, route, (here, there))
    # The highest satellite may be the second of the path: then both are one link.
    by_pair = {frozenset((a, b)): (saves, a, b) for saves, a, b in reversed(links)}
    shortcuts = [
        Shortcut(a, b, saves, why)
        for saves, a, b in sorted(by_pair.values(), reverse=True)
        if saves > 0 and (why := why_unlinked(plan, geometry, a, b, route.at)) is not None
    ]
    return tuple(shortcuts[:SHORTCUTS_MAX])


def _highest_unlinked(
    plan: ContactPlan, geometry: LinkGeometry, route: SnapshotRoute, ends: tuple[int, int]
) -> list[tuple[Duration, int, int]]:
    """The highest satellite that a station has no link to and that would be better, if any."""
    assert plan.trajectory is not None
    here, there = ends
    later = min(route.at + MILLISECOND, plan.end)
    window = window_of(usable_links(plan, *ends), plan.trajectory, DELAY, (route.at, later))
    rest_ns = window.costs_to(window.costs[0], there)  # from every site, over open links
    satellites = np.flatnonzero(np.array(plan.kinds) == "satellite")
    range_km = np.linalg.norm(geometry.positions[satellites] - geometry.positions[here], axis=1)
    saves = route.one_way_ns - (rest_ns[satellites] + range_km * NS_PER_KM)
    better = satellites[np.isfinite(saves) & (saves > 0)]
    unlinked = [site for site in better.tolist() if not plan.open_contact(here, site, route.at)]
    if not unlinked:
        return []
    site = max(unlinked, key=lambda s: (geometry.elevation_deg(s, here), -s))
    return [(round(float(saves[np.searchsorted(satellites, site)])), here, site)]


def _earliest_hops(plan: ContactPlan, ends: tuple[int, int], at: Instant) -> tuple[HopTiming, ...]:
    hops = []
    now = at
    for hop in earliest_arrival(plan, ends[0], at, target=ends[1]).path(ends[1]):
        hops.append(HopTiming(hop.node, hop.depart - now, hop.arrive - hop.depart))
        now = hop.arrive
    return tuple(hops)


def explain_changes(
    timeline: Timeline,
    geometry_at: LinkGeometrySource,
    step: Duration = 1,
    otherwise: str = "became shorter",
) -> list[str]:
    """Why each interval of a timeline began, in words; "" for the first.

    On a grid the change may be anywhere in the `step` before. `otherwise` is the reason where no
    contact began or ended.
    """
    plan = timeline.plan
    first = timeline.intervals[0]
    reasons = [
        "" if first.path else why_no_route(plan, timeline.source, timeline.target, first.begin)
    ]
    for before, after in pairwise(timeline.intervals):
        at = after.begin
        if ended := _first_changed(plan, before.path, at - step, at):
            why = _why_ended(geometry_at, ended, at)
            reasons.append(f"{_names(plan, ended)} ended" + (f": {why}" if why else ""))
        elif began := _first_changed(plan, after.path, at, at - step):
            reasons.append(f"{_names(plan, began)} began")
        else:
            reasons.append(otherwise)
    return reasons


def _first_changed(
    plan: ContactPlan, path: Path, open_at: Instant, closed_at: Instant
) -> tuple[int, int] | None:
    """The first link of a path that is open at one instant and not at the other."""
    for a, b in pairwise(path):
        if plan.open_contact(a, b, open_at) and not plan.open_contact(a, b, closed_at):
            return a, b
    return None


def _names(plan: ContactPlan, pair: tuple[int, int]) -> str:
    return f"{plan.names[pair[0]]} - {plan.names[pair[1]]}"


def why_closed_ahead(plan: ContactPlan, path: Path, at: Instant) -> str | None:
    """The link of an open path that has closed when light gets to it, if there is one."""
    for a, b in pairwise(path):
        if plan.open_contact(a, b, at) is None:
            return f"{_names(plan, (a, b))} has closed when light gets there, at {format_time(at)}"
        at += plan.light_time_ns(a, b, at)
    return None


def why_no_route(plan: ContactPlan, source: int, target: int, at: Instant) -> str:
    """Why two sites have no route at an instant of the plan's window, in words."""
    whole: ContactPlan | None = plan.cache.get(WHOLE)
    if whole is not None and snapshot_route(whole, source, target, at) is not None:
        ends = f"from {plan.names[source]} to {plan.names[target]}"
        return f"every path {ends} crosses a node that is away or a link that is down"
    when = format_time(at)
    unlinked = [
        site
        for site in (source, target)
        if not any(contact.begin <= at < contact.finish for contact in plan.contacts_of(site))
    ]
    if not unlinked:
        ends = f"{plan.names[source]} and {plan.names[target]}"
        return f"{ends} are in parts of the sky that no link joins at {when}"
    return "; ".join(_why_unlinked(plan, site, at) for site in unlinked)


def _why_unlinked(plan: ContactPlan, site: int, at: Instant) -> str:
    name = plan.names[site]
    if plan.kinds[site] == "ground":
        why = f"no satellite is above the minimum elevation at {name} at {format_time(at)}"
    else:
        why = f"{name} has no link at {format_time(at)}"
    begins = (contact.begin for contact in plan.contacts_of(site) if contact.begin > at)
    first = min(begins, default=None)
    if first is None:
        return f"{why}, nor until {format_time(plan.end)}, as far as is predicted"
    return f"{why}; dark until {format_time(first)}"
