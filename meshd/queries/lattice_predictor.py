"""`LatticePredictor`, which answers route and contact queries by searching a lattice.

The links of a lattice change only at whole seconds, so a timeline is one exact search for each
second.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cache, partial
from itertools import pairwise

import numpy as np

from meshd.orbits.contacts.interruptions import Interruption
from meshd.orbits.contacts.plan import Contact
from meshd.orbits.lattice import Avoid, Lattice, LatticePath, PathFinder
from meshd.orbits.lattice.explain import why_link_ended, why_not_linked
from meshd.orbits.lattice.lattice import light_times_ns
from meshd.orbits.lattice.search import HOP_KM, NOTHING
from meshd.orbits.sky.timescale import DAY, FloatArray, IntArray, format_time
from meshd.queries.answer import Json, LinkAnswer, RouteAnswer, RouteLeg, ground_rtt_ms, route_json
from meshd.queries.predictor import STRAIGHT_NS, FoundPath, Pair, Predictor, why_dark
from meshd.queries.query import STICKY, RouteQuery
from meshd.queries.scene.schema import RouteSpan
from meshd.queries.sticky_path import check_stay
from meshd.queries.timeline import (
    Path,
    PathHistory,
    PathInterval,
    Progress,
    Span,
    check_step,
    merge_equal_paths,
)
from meshd.routing.shortest_path import NS_PER_KM, objective_of
from protocols.errors import InputError
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND, Duration, Instant

LOOKAHEAD_NS = HOUR
"""Time for which the links of a route are followed to find out when they end."""

DARK_SEARCH_NS = DAY
"""Time for which the next contact of a site without links is looked for."""

TIMELINE_SEARCHES_MAX = 21_600
"""Maximum number of searches for one timeline of a lattice: six hours of whole seconds."""

LATTICE_CONTACTS_MAX = 300_000
"""Maximum number of contacts of one site that a query of a lattice lists."""

FEWEST_HOPS_KM = 1e6
"""The cost of a hop for `--by hops`. It exceeds the length of any path, which only breaks ties."""

_PASS_NS = 4 * MINUTE
"""Typical duration of a ground contact, from which the length of a list is estimated."""


class LatticePredictor(Predictor):
    """Predicts routes and contacts in a lattice. It owns the memory of one search at a time.

    Args:
        outages: The planned outages, whose links count as down.
        failed: The satellites and links that are known to be down, which searches avoid.
    """

    basis = "lattice"

    def __init__(
        self, lattice: Lattice, outages: tuple[Interruption, ...] = (), failed: Avoid = NOTHING
    ) -> None:
        self.lattice = lattice
        self.names = lattice.sky.names
        self._outages = outages
        self._failed = failed
        self._finder = cache(partial(PathFinder, lattice))
        """A function that returns the path finder for a cost per hop, allocating it only once."""

    def index_of(self, name: str) -> int:
        return self.lattice.index_of(name)

    def check(self, query: RouteQuery) -> None:
        check_lattice_query(query)

    # --- links, without those that outages rule out -----------------------------------------------

    def links(self, site: int, start: Instant, end: Instant) -> list[LinkAnswer]:
        """List the contacts of one site in [start, end) with their ranges, sorted by start time.

        Raises:
            InputError: "bad-duration" if there would be more than about `LATTICE_CONTACTS_MAX`.
        """
        lattice = self.lattice
        if lattice.is_station(site):
            instants = range(start, end, (end - start) // 48 + 1)
            in_view = np.mean([lattice.access_satellites(site, at).size for at in instants])
            if in_view * (end - start) > LATTICE_CONTACTS_MAX * _PASS_NS:
                minutes = int(0.7 * LATTICE_CONTACTS_MAX * _PASS_NS / in_view / MINUTE)
                message = (
                    f"{self.names[site]} has about {in_view:,.0f} links at a time, and at most "
                    f"{LATTICE_CONTACTS_MAX:,} contacts can be listed: try --for {minutes}m"
                )
                raise InputError("bad-duration", message)
        contacts = self.contacts_of(site, start, end)
        peers = np.repeat([contact.peer for contact in contacts], 2)
        edges = np.array([(each.begin, each.finish) for each in contacts], np.int64).ravel()
        away = lattice.positions(peers, edges) - lattice.positions(np.full(peers.size, site), edges)
        ranges_km = np.linalg.norm(away, axis=1).reshape(-1, 2).tolist()
        return [
            LinkAnswer(
                a=self.names[min(site, contact.peer)],
                b=self.names[max(site, contact.peer)],
                begin=format_time(contact.begin),
                finish=format_time(contact.finish),
                duration_s=(contact.finish - contact.begin) / SECOND,
                range_begin_km=begin_km,
                range_finish_km=finish_km,
                rate_bps=lattice.rate_bps(min(site, contact.peer), max(site, contact.peer)),
                back_bps=lattice.rate_bps(max(site, contact.peer), min(site, contact.peer)),
            )
            for contact, (begin_km, finish_km) in zip(contacts, ranges_km, strict=True)
        ]

    def contacts_of(self, site: int, start: Instant, end: Instant) -> list[Contact]:
        """Return a site's contacts in [start, end), sorted by start and then by peer."""
        contacts = []
        for contact in self.lattice.contacts_of(site, start, end):
            begin = contact.begin
            for each in self._outages_of((site, contact.peer)):
                finish = min(each.begin, contact.finish)
                contacts.append(contact._replace(begin=begin, finish=finish))
                begin = max(begin, each.finish)
            contacts.append(contact._replace(begin=begin))
        kept = (contact for contact in contacts if contact.begin < contact.finish)
        return sorted(kept, key=lambda contact: (contact.begin, contact.peer))

    def path_until(self, path: Sequence[int], at: Instant, end: Instant) -> Instant:
        """Return the first instant from `at` at which a link of a path is down, or else `end`."""
        return self.lattice.path_until(path, at, self._uninterrupted_until(path, at, end))

    def why_down(self, link: Pair, at: Instant) -> str | None:
        """Name the outage that rules out a link at an instant, or return None if none does."""
        for each in self._outages_of(link):
            if each.begin <= at < each.finish:
                name = self.names[each.site]
                return f"{name} is avoided for a planned outage until {format_time(each.finish)}"
        return None

    def _uninterrupted_until(self, path: Sequence[int], at: Instant, end: Instant) -> Instant:
        """Return the first instant from `at` at which an outage breaks a path, or else `end`."""
        found = (each for link in pairwise(path) for each in self._outages_of(link))
        return min([end, *(max(at, each.begin) for each in found if at < each.finish)])

    def _outages_of(self, link: Pair) -> list[Interruption]:
        """Return the outages that rule out a link, in order of their start."""
        is_laser = not self.lattice.is_station(max(link))
        found = (e for e in self._outages if e.site in link and (is_laser or not e.lasers_only))
        return sorted(found, key=lambda each: each.begin)

    def _light_time_ns(self, a: int, b: int, at: Instant) -> Duration:
        return self.lattice.light_time_ns(a, b, at)

    def _is_open(self, link: Pair, at: Instant) -> bool:
        return self.path_until(link, at, at + 1) > at

    def _contact(self, link: Pair, at: Instant) -> tuple[Instant, Instant, bool]:
        finish = self.path_until(link, at, at + LOOKAHEAD_NS)
        return at, finish, finish == at + LOOKAHEAD_NS

    # --- at one instant ---------------------------------------------------------------------------

    def _find(
        self, ends: Pair, at: Instant, by: str, avoid: Avoid, lookahead_ns: Duration = 0
    ) -> LatticePath:
        """Return the cheapest path that uses no interrupted link, and nothing in `avoid`."""
        down = [
            (each.site, peer)
            for each in self._outages
            if each.begin <= at < each.finish
            for peer in self.lattice.peers_of(each.site, at)
            if self.why_down((each.site, peer), at)
        ]
        avoid = Avoid(avoid.sites, [*avoid.links, *down])
        path = self._finder(_hop_km(by)).find(*ends, at, avoid, lookahead_ns=lookahead_ns)
        return replace(path, until=self._uninterrupted_until(path.sites, at, path.until))

    def _search(
        self, ends: Pair, at: Instant, by: str, without: Pair | None = None
    ) -> FoundPath | None:
        links = [*self._failed.links, *([without] if without else [])]
        path = self._find(ends, at, by, Avoid(self._failed.sites, links))
        cost = path.length_km + _hop_km(by) * path.hops
        return (
            FoundPath((cost,), path.sites, 2 * path.delay_ns, path.length_km)
            if path.sites
            else None
        )

    def _instant(self, ends: Pair, at: Instant, query: RouteQuery) -> Json:
        """Return the route, whose `valid_until` is the time at which the first link ends."""
        path = self._find(ends, at, query.by, self._failed, LOOKAHEAD_NS)
        if not path.sites:
            return self._no_path_json(ends, at, self.why_no_route(ends, at))
        names = tuple(self._names_of(path.sites))
        lengths_km = self.lattice.hop_lengths_km(path.sites, at).tolist()
        legs = [
            RouteLeg(a, b, km, round(km * NS_PER_KM) / MILLISECOND)
            for (a, b), km in zip(pairwise(names), lengths_km, strict=True)
        ]
        end = at + LOOKAHEAD_NS
        route = RouteAnswer(
            from_=names[0],
            to=names[-1],
            at=format_time(at),
            one_way_ms=path.delay_ns / MILLISECOND,
            rtt_ms=2 * path.delay_ns / MILLISECOND,
            hops=path.hops,
            path=names,
            legs=tuple(legs),
            valid_until=format_time(path.until) if path.until < end else None,
            great_circle_rtt_ms=ground_rtt_ms(self.lattice.positions(ends, at)),
            searched_until=None if path.until < end else format_time(end),
        )
        return {**route_json(route), "by": query.by}

    def _delivery(self, ends: Pair, path: Path, at: Instant, by: str) -> Json:
        """List the hops of the path, on which a packet never waits, and the work of the search."""
        rides = [self._ride_json(b, 0, self._light_time_ns(a, b, at)) for a, b in pairwise(path)]
        settled = self._find(ends, at, by, self._failed).settled
        return {"rides": rides, "hop_cost_km": _hop_km(by), "settled": settled}

    # --- over time --------------------------------------------------------------------------------

    def _histories(
        self, ends: Pair, window: Span, query: RouteQuery, progress: Progress
    ) -> tuple[PathHistory, PathHistory | None, PathHistory]:
        searched = []
        for at, finish in self._steps(window, query.step_ns()):
            path = self._find(ends, at, query.by, self._failed)
            searched.append(PathInterval(at, finish, path.sites))
            progress(at)
        best = LatticeTimeline(self.lattice, *ends, merge_equal_paths(searched))
        if query.by != STICKY:
            return best, None, best
        kept = self._stable_paths(searched, query.stay_percent / 100)
        stable = LatticeTimeline(self.lattice, *ends, merge_equal_paths(kept))
        return stable, stable, best

    def _steps(self, window: Span, step: Duration | None) -> Iterator[Span]:
        """Divide a window at each second and each edge of an outage, or at the step after it."""
        edges = [edge for each in self._outages for edge in (each.begin, each.finish)]
        start, end = window
        at = start
        while at < end:
            following = min([at - at % SECOND + SECOND, *(edge for edge in edges if edge > at)])
            if step is not None:
                following += (start - following) % step
            yield at, min(following, end)
            at = following

    def _stable_paths(self, best: Sequence[PathInterval], stay: float) -> Iterator[PathInterval]:
        """Keep each path while it is whole and at most `1 + stay` times as long as the best one."""
        kept: Path = ()
        for interval in best:
            at = interval.begin
            if not kept or self.path_until(kept, at, at + 1) == at:
                kept = interval.path
            elif kept != interval.path:
                own_km = self.lattice.hop_lengths_km(kept, at).sum()
                best_km = self.lattice.hop_lengths_km(interval.path, at).sum()
                kept = kept if own_km <= (1 + stay) * best_km else interval.path
            yield PathInterval(at, interval.finish, kept)

    def route_spans(self, ends: Pair, window: Span) -> list[RouteSpan]:
        """Return the best paths during a window, each until it breaks or for `STRAIGHT_NS`.

        A path that has become shorter is noticed up to that much later, which saves nine in ten
        searches.
        """
        spans: list[RouteSpan] = []
        before = PathInterval(window[0], window[0], ())
        while (at := before.finish) < window[1]:
            end = min(window[1], at - at % STRAIGHT_NS + STRAIGHT_NS)
            span, interval = self._span(ends, at, end)
            if spans and interval.path == before.path != ():
                span.why = spans[-1].why
            elif spans and interval.path:
                span.why = self._why_broken(before.path, before.begin, at) or "became shorter"
            spans.append(span)
            before = interval
        return spans

    def _span(self, ends: Pair, at: Instant, end: Instant) -> tuple[RouteSpan, PathInterval]:
        """Return the best path at `at`, with the path that it replaces if a failure forced that."""
        path = best = self._find(ends, at, "delay", NOTHING, end - at)
        if self._has_failed(best.sites):
            path = self._find(ends, at, "delay", self._failed, end - at)
        finish = path.until if path.sites and path.until > at else end
        span = RouteSpan(at / SECOND, finish / SECOND, self._names_of(path.sites), None, None, "")
        if path is not best:
            span.instead_of = self._names_of(best.sites)
            span.longer_ms = (
                2 * (path.delay_ns - best.delay_ns) / MILLISECOND if path.sites else None
            )
        if path.sites:
            span.rtt_ms, span.rtt_end_ms = (self._rtt_ms(path.sites, each) for each in (at, finish))
        elif best.sites:
            span.why = "every path leads over a satellite or link that has failed"
        else:
            span.why = self.why_no_route(ends, at)
        return span, PathInterval(at, finish, path.sites)

    def _has_failed(self, path: Path) -> bool:
        """Return whether a path leads over a satellite or link that has failed."""
        links = {frozenset(link) for link in self._failed.links}
        return any(site in self._failed.sites for site in path[1:-1]) or any(
            frozenset(link) in links for link in pairwise(path)
        )

    def _rtt_ms(self, path: Path, at: Instant) -> float:
        light_ns = int(light_times_ns(self.lattice.hop_lengths_km(path, at)).sum())
        return round(2 * light_ns / MILLISECOND, 3)

    # --- reasons ----------------------------------------------------------------------------------

    def why_no_route(self, ends: Pair, at: Instant) -> str:
        """Name an outage on the path that the sites would otherwise have, or a physical reason."""
        path = self._finder(HOP_KM).find(*ends, at, lookahead_ns=0).sites if self._outages else ()
        # The outage of an end is the better reason, so the links at the ends come first.
        links = sorted(pairwise(path), key=lambda link: not set(link) & set(ends))
        reasons = (self.why_down(link, at) for link in links)
        return next(filter(None, reasons), None) or super().why_no_route(ends, at)

    def _why_dark(self, site: int, at: Instant) -> str | None:
        lattice = self.lattice
        if lattice.peers_of(site, at):
            return None
        end = at + DARK_SEARCH_NS
        parts = (lattice.contacts_of(site, t, t + 10 * MINUTE) for t in range(at, end, 10 * MINUTE))
        first = next((contacts[0].begin for contacts in parts if contacts), None)
        which = "" if len(lattice.access_shells) == len(lattice.shells) else " of an access shell"
        satellites = f"satellite{which}" if lattice.is_station(site) else None
        return why_dark(self.names[site], satellites, at, first, format_time(end))

    def _why_linked(self, link: Pair, at: Instant) -> str:
        if self.lattice.is_station(link[1]):
            return f"above the minimum elevation at {self.names[link[1]]}"
        return "in sight of each other, and paired by the policy lattice"

    def _why_unlinked(self, link: Pair, at: Instant) -> str | None:
        if self._is_open(link, at):
            return None
        return self.why_down(link, at) or why_not_linked(self.lattice, *link, at)

    def _why_ended(self, link: Pair, since: Instant, at: Instant) -> str:
        finish = self.path_until(link, since, at)
        return self.why_down(link, finish) or why_link_ended(self.lattice, *link, finish)


def check_lattice_query(query: RouteQuery) -> None:
    """Refuse an option that needs a contact plan, and a timeline with too many searches."""
    if query.by == STICKY:
        check_stay(query.stay_percent / 100)
    else:
        objective_of(query.by)
    instead = {
        "--paths": (query.k != 1, "--explain shows the next best path"),
        "--size": (query.size is not None, "--explain shows how long each contact lasts"),
        "--by energy": (query.by == "energy", "--by delay, hops and stable work"),
    }
    for option, (is_given, advice) in instead.items():
        if is_given:
            message = (
                f"{option} needs a contact plan, and the link policy lattice makes none: "
                f"{advice}, and {option} works on a constellation such as odc-10k"
            )
            raise InputError("usage", message)
    if query.timeline:
        length = query.window_ns()
        step = query.step_ns()
        check_step(length if step is None else step, length)
        if length > max(step or 0, SECOND) * TIMELINE_SEARCHES_MAX:
            step_s = -(-length // (TIMELINE_SEARCHES_MAX * SECOND))
            message = (
                f"a timeline on a lattice may take at most {TIMELINE_SEARCHES_MAX:,} searches, "
                f"one for each second or step: shorten it, or use --step {step_s}s"
            )
            raise InputError("bad-step", message)


def _hop_km(by: str) -> float:
    """Return the cost of a laser link, in addition to its length, for a value of `--by`."""
    return FEWEST_HOPS_KM if by == "hops" else HOP_KM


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
