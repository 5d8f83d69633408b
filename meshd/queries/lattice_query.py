"""Answers route queries from a lattice, in the same JSON as `query.py` does from a contact plan.

The links of a lattice change only at whole seconds, so a timeline is one exact search for each
second. The answers have the `basis` "lattice".
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass
from itertools import pairwise
from typing import Any

import numpy as np

from meshd.orbits.contacts.interruptions import Interruption
from meshd.orbits.lattice import Lattice, LatticePath, PathFinder
from meshd.orbits.lattice.explain import why_link_ended, why_no_path, why_not_linked
from meshd.orbits.lattice.search import HOP_KM
from meshd.orbits.sky.timescale import FloatArray, IntArray, format_time, parse_duration
from meshd.queries.answer import RouteAnswer, RouteLeg, ground_rtt_ms, rounded, route_json
from meshd.queries.explain import SHORTCUTS_MAX
from meshd.queries.lattice_outages import InterruptedLattice
from meshd.queries.query import STICKY, RouteQuery, TimelineAnswer, timeline_json
from meshd.queries.sticky_path import check_stay, stickiness_cost
from meshd.queries.timeline import (
    Path,
    PathHistory,
    PathInterval,
    Progress,
    check_step,
    merge_equal_paths,
)
from meshd.routing.shortest_path import ENERGY, NS_PER_KM, energy_hops, objective_of
from protocols.errors import InputError, MeshError
from protocols.types import HOUR, MILLISECOND, SECOND, Duration, Instant

LOOKAHEAD_NS = HOUR
"""Time for which the links of a route are followed to find out when they end."""

TIMELINE_SEARCHES_MAX = 21_600
"""Maximum number of searches for one timeline of a lattice: six hours of whole seconds."""

FEWEST_HOPS_KM = 1e6
"""The cost of a hop for `--by hops`. It exceeds the length of any path, which only breaks ties."""


def check_lattice_query(query: RouteQuery) -> None:
    """Refuse a query that a lattice cannot answer, before any work is done.

    Raises:
        InputError: "usage" for an option that needs a contact plan, "bad-step" for a timeline that
            needs more than `TIMELINE_SEARCHES_MAX` searches, or an invalid option's own error.
    """
    if query.by != STICKY:
        objective_of(query.by)
    instead = {
        "--k": (query.k != 1, "--explain shows the next best path"),
        "--size": (query.size is not None, "--explain shows how long each contact lasts"),
        "--by energy": (query.by == "energy", "--by delay, hops and stable work"),
    }
    for option, (is_given, advice) in instead.items():
        if is_given:
            message = (
                f"{option} needs a contact plan, and the link policy lattice makes none: {advice}, "
                f"and {option} works on a constellation such as odc-10k"
            )
            raise InputError("usage", message)
    if query.by == STICKY:
        check_stay(query.stay_percent / 100)
    if query.timeline:
        length = query.window_ns()
        step = parse_duration(query.step) if query.step else SECOND
        check_step(step if query.step else length, length)
        if length > max(step, SECOND) * TIMELINE_SEARCHES_MAX:
            step_s = -(-length // (TIMELINE_SEARCHES_MAX * SECOND))
            message = (
                f"a timeline on a lattice may take at most {TIMELINE_SEARCHES_MAX:,} searches, one "
                f"for each second or step: shorten it, or use --step {step_s}s"
            )
            raise InputError("bad-step", message)


def finder_for(lattice: Lattice, query: RouteQuery) -> PathFinder:
    """Return a path finder that minimises what a query asks for."""
    return PathFinder(lattice, FEWEST_HOPS_KM if query.by == "hops" else HOP_KM)


def lattice_instant(
    finder: PathFinder,
    ends: tuple[int, int],
    at: Instant,
    query: RouteQuery,
    outages: tuple[Interruption, ...] = (),
) -> dict[str, Any]:
    """Return the route between two sites at one instant as JSON, explained if `query` asks.

    `valid_until` is the time at which the first of the path's links ends. Links that `outages`
    rule out count as down.

    Raises:
        MeshError: "no-route" if the sites are not connected, unless an explanation is asked for.
    """
    lattice = finder.lattice
    usable = InterruptedLattice(lattice, outages)
    path = usable.find(finder, ends, at, LOOKAHEAD_NS)
    answer: dict[str, Any] = {"basis": "lattice"}
    if path.sites:
        answer |= {**route_json(_route_answer(lattice, path, at)), "by": query.by}
    else:
        why = _why_no_path(finder, usable, ends, at)
        if not query.explain:
            raise MeshError("no-route", f"no route: {why}")
        source, target = map(lattice.name_of, ends)
        answer |= {"from": source, "to": target, "at": format_time(at), "path": [], "why": why}
    if query.explain:
        answer["explain"] = _explanation(finder, usable, path, at)
    return answer


def _why_no_path(
    finder: PathFinder, usable: InterruptedLattice, ends: tuple[int, int], at: Instant
) -> str:
    """Name an outage on the path that two sites would otherwise have, or the physical reason."""
    path = finder.find(*ends, at, lookahead_ns=0).sites if usable.interruptions else ()
    # The outage of an end is the better reason, so the links at the ends come first.
    links = sorted(pairwise(path), key=lambda link: not set(link) & set(ends))
    reasons = (usable.why_down(link, at) for link in links)
    return next(filter(None, reasons), "") or why_no_path(usable.lattice, *ends, at)


def _why_ended(usable: InterruptedLattice, link: tuple[int, int], at: Instant) -> str:
    return usable.why_down(link, at) or why_link_ended(usable.lattice, *link, at)


def _route_answer(lattice: Lattice, path: LatticePath, at: Instant) -> RouteAnswer:
    names = tuple(map(lattice.name_of, path.sites))
    lengths_km = lattice.hop_lengths_km(path.sites, at).tolist()
    legs = [
        RouteLeg(a, b, km, round(km * NS_PER_KM) / MILLISECOND)
        for (a, b), km in zip(pairwise(names), lengths_km, strict=True)
    ]
    return RouteAnswer(
        from_=names[0],
        to=names[-1],
        at=format_time(at),
        one_way_ms=path.delay_ns / MILLISECOND,
        rtt_ms=2 * path.delay_ns / MILLISECOND,
        hops=path.hops,
        path=names,
        legs=tuple(legs),
        valid_until=format_time(path.until) if path.until < at + LOOKAHEAD_NS else None,
        great_circle_rtt_ms=ground_rtt_ms(lattice.positions((path.sites[0], path.sites[-1]), at)),
    )


def _explanation(
    finder: PathFinder, usable: InterruptedLattice, path: LatticePath, at: Instant
) -> dict[str, Any]:
    """Return the `explain` object of a route. Savings and differences are round-trip times."""
    lattice = finder.lattice
    links = list(pairwise(path.sites))
    finishes = [usable.path_until(link, at, at + LOOKAHEAD_NS) for link in links]
    contacts = [
        {
            "from": lattice.name_of(a),
            "to": lattice.name_of(b),
            "begin": format_time(at),
            "finish": format_time(finish),
            "left_s": round((finish - at) / SECOND, 6),
            "beyond_plan": finish == at + LOOKAHEAD_NS,
        }
        for (a, b), finish in zip(links, finishes, strict=True)
    ]
    ends = None
    if links and min(finishes) < at + LOOKAHEAD_NS:
        first = finishes.index(min(finishes))
        ends = {**contacts[first], "why": _why_ended(usable, links[first], finishes[first])}
    return {
        "contacts": contacts,
        "ends": ends,
        "next_best": _next_best(finder, usable, path, at),
        "shortcuts": _shortcuts(usable, path.sites, at),
        "rides": [
            {
                "to": lattice.name_of(b),
                "wait_s": 0.0,
                "light_ms": rounded(lattice.light_time_ns(a, b, at) / MILLISECOND),
            }
            for a, b in links
        ],
        "hop_cost_km": finder.hop_km,
        "settled": path.settled,
    }


def _next_best(
    finder: PathFinder, usable: InterruptedLattice, best: LatticePath, at: Instant
) -> dict[str, Any] | None:
    """Return the second cheapest path, by searching without each link of the best in turn."""
    lattice = finder.lattice
    found = (
        usable.find(finder, (best.sites[0], best.sites[-1]), at, without=[link])
        for link in pairwise(best.sites)
    )
    others = [path for path in found if path.sites]
    if not others:
        return None
    other = min(others, key=lambda path: (path.length_km + finder.hop_km * path.hops, path.sites))
    light_ns = [lattice.light_time_ns(a, b, at) for a, b in pairwise(other.sites)]
    return {
        "path": list(other.sites),
        "names": [lattice.name_of(site) for site in other.sites],
        "hops": other.hops,
        "rtt_ms": rounded(2 * other.delay_ns / MILLISECOND),
        "range_km": round(other.length_km, 3),
        "energy_hops": round(energy_hops(sum(map(ENERGY.cost, light_ns))), 3),
        "longer_ms": rounded(2 * (other.delay_ns - best.delay_ns) / MILLISECOND),
    }


def _shortcuts(usable: InterruptedLattice, path: Path, at: Instant) -> list[dict[str, Any]]:
    """Return the missing links that would bypass one site of a path, largest saving first."""
    lattice = usable.lattice
    savings = []
    for a, via, b in zip(path, path[1:], path[2:], strict=False):
        detour_ns = lattice.light_time_ns(a, via, at) + lattice.light_time_ns(via, b, at)
        savings.append((detour_ns - lattice.light_time_ns(a, b, at), a, b))
    return [
        {
            "from": lattice.name_of(a),
            "to": lattice.name_of(b),
            "saves_ms": rounded(2 * saves_ns / MILLISECOND),
            "why_not": usable.why_down((a, b), at) or why_not_linked(lattice, a, b, at),
        }
        for saves_ns, a, b in sorted(savings, reverse=True)[:SHORTCUTS_MAX]
        if saves_ns > 0
    ]


# --- over time ------------------------------------------------------------------------------------


@dataclass(frozen=True)
class LatticeTimeline(PathHistory):
    """The path between two sites of a lattice at every instant of a period."""

    lattice: Lattice
    source: int
    target: int
    intervals: tuple[PathInterval, ...]

    @property
    def names(self) -> Sequence[str]:
        return self.lattice.sky.names

    def light_ns(self, path: Path, instants: IntArray) -> FloatArray:
        sites = np.repeat(path, instants.size)
        positions = self.lattice.positions(sites, np.tile(instants, len(path)))
        hops = np.diff(positions.reshape(len(path), instants.size, 3), axis=0)
        return np.asarray(np.linalg.norm(hops, axis=2).sum(axis=0) * NS_PER_KM)

    def end_positions(self) -> FloatArray:
        return self.lattice.positions((self.source, self.target), self.start)


def lattice_timeline(
    finder: PathFinder,
    ends: tuple[int, int],
    window: tuple[Instant, Instant],
    query: RouteQuery,
    progress: Progress = lambda at: None,
    outages: tuple[Interruption, ...] = (),
) -> TimelineAnswer:
    """Find every change of the path between two sites, for a query that has been checked."""
    step = parse_duration(query.step) if query.step else None
    lattice = finder.lattice
    usable = InterruptedLattice(lattice, outages)
    searched = tuple(_best_paths(finder, usable, ends, window, step, progress))
    best = LatticeTimeline(lattice, *ends, merge_equal_paths(searched))
    if query.by != STICKY:
        otherwise = "became shorter" if query.by == "delay" else "became cheaper"
        answer = timeline_json(
            best, _reasons(finder, usable, best, step, otherwise), query.by, step
        )
        return TimelineAnswer(answer | {"basis": "lattice"}, best, None)
    kept = _stable_paths(usable, searched, query.stay_percent / 100)
    stable = LatticeTimeline(lattice, *ends, merge_equal_paths(kept))
    otherwise = f"the previous path became {query.stay_percent:g}% longer than the best"
    answer = timeline_json(stable, _reasons(finder, usable, stable, step, otherwise), STICKY, step)
    answer |= {"basis": "lattice", "stay_percent": query.stay_percent}
    answer["against_best"] = asdict(stickiness_cost(stable, best))
    return TimelineAnswer(answer, stable, best)


def _best_paths(
    finder: PathFinder,
    usable: InterruptedLattice,
    ends: tuple[int, int],
    window: tuple[Instant, Instant],
    step: Duration | None,
    progress: Progress,
) -> Iterator[PathInterval]:
    """Yield the best path of each second, or of the first step that falls into each second.

    The beginning or end of an outage divides a second.
    """
    start, end = window
    at = start
    while at < end:
        following = usable.next_change(at, at - at % SECOND + SECOND)
        if step is not None:
            following += (start - following) % step
        yield PathInterval(at, min(following, end), usable.find(finder, ends, at).sites)
        progress(at)
        at = following


def _stable_paths(
    usable: InterruptedLattice, best: Sequence[PathInterval], stay: float
) -> Iterator[PathInterval]:
    """Keep each path while it is whole and at most `1 + stay` times as long as the best one."""
    lattice = usable.lattice
    kept: Path = ()
    for interval in best:
        at = interval.begin
        if not kept or usable.path_until(kept, at, at + 1) == at:
            kept = interval.path
        elif kept != interval.path:
            own_km, best_km = (lattice.hop_lengths_km(p, at).sum() for p in (kept, interval.path))
            kept = kept if own_km <= (1 + stay) * best_km else interval.path
        yield PathInterval(at, interval.finish, kept)


def _reasons(
    finder: PathFinder,
    usable: InterruptedLattice,
    timeline: LatticeTimeline,
    step: Duration | None,
    otherwise: str,
) -> list[str]:
    """Return why each path of a timeline replaced the previous one, as `explain_changes` does."""
    lattice = timeline.lattice
    first = timeline.intervals[0]
    ends = timeline.source, timeline.target
    reasons = ["" if first.path else _why_no_path(finder, usable, ends, first.begin)]
    for before, after in pairwise(timeline.intervals):
        at = after.begin
        earlier = at - (step or 1)
        if ended := _first_down(usable, before.path, at):
            why = _why_ended(usable, ended, usable.path_until(ended, earlier, at))
            reasons.append(f"{' - '.join(map(lattice.name_of, ended))} ended: {why}")
        elif began := _first_down(usable, after.path, earlier):
            reasons.append(f"{' - '.join(map(lattice.name_of, began))} began")
        else:
            reasons.append(otherwise)
    return reasons


def _first_down(usable: InterruptedLattice, path: Path, at: Instant) -> tuple[int, int] | None:
    """Return the first link of a path that is down at an instant, or None if the path is whole."""
    if usable.path_until(path, at, at + 1) > at:
        return None
    return next(link for link in pairwise(path) if usable.path_until(link, at, at + 1) == at)
