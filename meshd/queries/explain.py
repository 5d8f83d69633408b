"""Explanations of routes for users: what ends a route, why it changes, or why none exists.

`explain_route` explains the best route at one instant, `explain_changes` gives the reason for each
change in a timeline, and `why_no_route` says why two sites are not connected.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from itertools import pairwise
from typing import TypeAlias

import numpy as np

from meshd.orbits.contacts.explain import LinkGeometry, why_ended, why_unlinked
from meshd.orbits.contacts.plan import WHOLE, Contact, ContactPlan
from meshd.orbits.sky.timescale import format_time
from meshd.queries.sticky_path import route_over
from meshd.queries.timeline import Path, Timeline, usable_links, window_of
from meshd.routing.earliest_arrival import earliest_arrival
from meshd.routing.shortest_path import (
    DELAY,
    NS_PER_KM,
    Objective,
    SnapshotRoute,
    light_times,
    snapshot_route,
)
from protocols.types import MILLISECOND, Duration, Instant

SHORTCUTS_MAX = 6
"""Maximum number of unavailable shortcuts that an explanation lists."""

LinkGeometrySource: TypeAlias = Callable[[Instant], LinkGeometry | None]
"""A function that returns the geometry of all sites at an instant, or None if the plan has no
constellation.
"""


@dataclass(frozen=True, slots=True)
class Shortcut:
    """A link between the sites `a` and `b` that would shorten a route but is not available."""

    a: int
    b: int
    saves_ns: Duration
    """One-way delay that the link would save."""
    why: str
    """The reason why the two sites are not linked, as text for the user."""


@dataclass(frozen=True, slots=True)
class HopTiming:
    """One hop of an earliest-arrival route: its wait for the contact, and its light time."""

    to: int
    wait_ns: Duration
    light_ns: Duration


@dataclass(frozen=True, slots=True)
class RouteExplanation:
    """The best route between two sites at one instant, with its contacts and its alternatives."""

    route: SnapshotRoute | None
    """The best route over the links that are open now, or None if there is none."""
    contacts: tuple[Contact, ...]
    """The contact that each link of the route uses, in path order."""
    ends: tuple[int, str | None] | None
    """Index in `contacts` of the contact that ends first, and the reason if it is known.

    None if no contact of the route ends before the plan does.
    """
    next_best: SnapshotRoute | None
    shortcuts: tuple[Shortcut, ...]
    arrival: tuple[HopTiming, ...]
    """Hops of the earliest-arrival route, which may wait for contacts. Empty if none exists."""


def explain_route(
    plan: ContactPlan,
    ends: tuple[int, int],
    at: Instant,
    geometry_at: LinkGeometrySource,
    objective: Objective = DELAY,
) -> RouteExplanation:
    """Find the best route between two sites and explain it.

    Shortcuts are always rated by light time, whatever the objective.
    """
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
    """Return the index of the contact that ends first and why, or None if all outlast the plan."""
    if not contacts:
        return None
    first = min(range(len(contacts)), key=lambda n: contacts[n].finish)
    finish = contacts[first].finish
    if finish >= plan.end:
        return None
    return first, _why_ended(plan, geometry_at, route.path[first : first + 2], finish)


def _why_ended(
    plan: ContactPlan, geometry_at: LinkGeometrySource, pair: Path, finish: Instant
) -> str | None:
    a, b = pair
    whole: ContactPlan = plan.cache.get(WHOLE, plan)
    if plan.open_contact(a, b, finish) is None and whole.open_contact(a, b, finish) is not None:
        return "one of the two has a planned outage, or is down"
    geometry = geometry_at(finish + MILLISECOND)
    return None if geometry is None else why_ended(geometry, *pair)


def next_best_route(
    plan: ContactPlan, route: SnapshotRoute, objective: Objective
) -> SnapshotRoute | None:
    """Return the second-best route, or None if `route` is the only one.

    The search is repeated with each link of the best route removed in turn.
    """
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
    """Return the unavailable links that would shorten the route, largest saving first.

    The candidates are a link that bypasses each relay and, for a ground station at either end, a
    link to the highest satellite that would give a shorter path.
    """
    path = route.path
    links = []
    for a, via, b in zip(path, path[1:], path[2:], strict=False):
        if plan.trajectory is None and not plan.cache.get(WHOLE, plan).contacts_between(a, b):
            continue  # an imported plan has no light time for this pair
        detour = sum(light_times(plan, (a, via, b), route.at))
        links.append((detour - plan.light_time_ns(a, b, route.at), a, b))
    if geometry is not None and plan.trajectory is not None:
        for here, there in ((path[0], path[-1]), (path[-1], path[0])):
            if plan.kinds[here] == "ground":
                links += _highest_unlinked(plan, geometry, route, (here, there))
    # A station's highest satellite may also be the one that bypasses a relay: list the link once.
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
    """Find the highest satellite that the station `ends[0]` has no link to but would gain by.

    Returns:
        A list with the single entry (one-way saving, station, satellite), or an empty list.
    """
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
    """Return, for each interval of a timeline, the reason why its path replaced the previous one.

    The first interval gets "", or the reason why there is no route if it has no path.

    Args:
        step: The sampling interval, if the timeline is sampled. The cause of a change may then lie
            anywhere in the preceding step.
        otherwise: The reason to give if no contact began or ended.
    """
    plan = timeline.plan
    first = timeline.intervals[0]
    reasons = [
        "" if first.path else why_no_route(plan, timeline.source, timeline.target, first.begin)
    ]
    for before, after in pairwise(timeline.intervals):
        at = after.begin
        if ended := _first_changed(plan, before.path, at - step, at):
            why = _why_ended(plan, geometry_at, ended, at)
            reasons.append(f"{_names(plan, ended)} ended" + (f": {why}" if why else ""))
        elif began := _first_changed(plan, after.path, at, at - step):
            reasons.append(f"{_names(plan, began)} began")
        else:
            reasons.append(otherwise)
    return reasons


def _first_changed(
    plan: ContactPlan, path: Path, open_at: Instant, closed_at: Instant
) -> tuple[int, int] | None:
    """Return the first link of a path that is open at `open_at` but closed at `closed_at`."""
    for a, b in pairwise(path):
        if plan.open_contact(a, b, open_at) and not plan.open_contact(a, b, closed_at):
            return a, b
    return None


def _names(plan: ContactPlan, pair: tuple[int, int]) -> str:
    return f"{plan.names[pair[0]]} - {plan.names[pair[1]]}"


def why_closed_ahead(plan: ContactPlan, path: Path, at: Instant) -> str | None:
    """Check whether a link of the path closes before a signal that leaves at `at` reaches it.

    Returns:
        A message that names the first such link, or None if the signal gets through.
    """
    for a, b in pairwise(path):
        if plan.open_contact(a, b, at) is None:
            return f"{_names(plan, (a, b))} has closed when light gets there, at {format_time(at)}"
        at += plan.light_time_ns(a, b, at)
    return None


def why_no_route(plan: ContactPlan, source: int, target: int, at: Instant) -> str:
    """Return a message that explains why two sites have no route at `at`.

    The instant must lie inside the plan's window.
    """
    whole: ContactPlan | None = plan.cache.get(WHOLE)
    if whole is not None and snapshot_route(whole, source, target, at) is not None:
        ends = f"from {plan.names[source]} to {plan.names[target]}"
        return f"every path {ends} crosses a node or link that is down"
    when = format_time(at)
    unlinked = [
        site
        for site in (source, target)
        if not any(contact.begin <= at < contact.finish for contact in plan.contacts_of(site))
    ]
    if not unlinked:
        ends = f"{plan.names[source]} and {plan.names[target]}"
        return f"{ends} are in disconnected parts of the constellation at {when}"
    return "; ".join(_why_unlinked(plan, site, at) for site in unlinked)


def _why_unlinked(plan: ContactPlan, site: int, at: Instant) -> str:
    """Return a message that says that a site has no link at `at`, and when it next has one."""
    name = plan.names[site]
    if plan.kinds[site] == "ground":
        why = f"no satellite is above the minimum elevation at {name} at {format_time(at)}"
    else:
        why = f"{name} has no link at {format_time(at)}"
    begins = (contact.begin for contact in plan.contacts_of(site) if contact.begin > at)
    first = min(begins, default=None)
    if first is None:
        return f"{why}, and none is predicted before the plan ends at {format_time(plan.end)}"
    return f"{why}; dark until {format_time(first)}"
