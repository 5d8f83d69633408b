"""`RoutePlanner`, which computes the emulator's routes for a scenario, a short window at a time.

A search finds the paths. This module turns them into hops with the impairments of `meshsim path`:
the endpoints' rate, loss, handover outages, rain and access profiles.
"""

import math
from bisect import bisect_right
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache
from itertools import pairwise
from typing import TypeAlias

import numpy as np
from msgspec.structs import replace

from meshd.base.names import fold, not_found
from meshd.base.units import parse_rate
from meshd.orbits.contacts.access_profile import (
    STARLINK_PHASE_NS,
    STARLINK_SLOT_NS,
    TICK_NS,
    AccessLink,
    one_way_loss,
)
from meshd.orbits.sky import Sky, parse_duration
from meshd.queries.timeline import Path, PathInterval, Span
from protocols.types import MILLISECOND, SECOND, Duration, Instant
from sim.emulator.measured import read_link_trace
from sim.emulator.routes_faults import CALM, Disturbance, LinkFaults, faults_over_time
from sim.emulator.routes_search import Histories, Pair, PathSearch, search_of
from sim.emulator.schedule import ANY_SITE, NO_TRACE, FollowedPaths, Hop, LinkId, LinkTrace, Route
from sim.engine.medium import ImpairmentTarget
from sim.research.network import rain_shares_under
from sim.research.path_trace import PathModel, switch_outages
from sim.research.rain import parse_rain
from sim.scenario.dishes import dishes_of
from sim.scenario.errors import ScenarioError, at_key
from sim.scenario.schema import Scenario
from sim.scenario.topology import Topology

LOOK_BACK_NS = 15 * SECOND
"""Longest time before a pair's first packet in which a handover is looked for."""

_Outages: TypeAlias = tuple[Sequence[Span], Sequence[Span]]
"""The handover outages of a path's source, and those of its target."""

_Piece: TypeAlias = tuple[Instant, Instant, tuple[Hop, ...]]
"""The begin and the end of a time in which the hops of a path are constant, and those hops."""


class SiteNames:
    """The names and indices of a scenario's sites, without any cost for each satellite."""

    def __init__(self, topology: Topology) -> None:
        self.sky = topology.sky
        self.names: Sequence[str] = self.sky.names if self.sky else topology.names
        self.stations = range(self.sky.n_satellites if self.sky else 0, len(self.names))
        """The ground stations, or all members of a mesh without orbits."""
        self._members = {} if self.sky else {fold(n): site for site, n in enumerate(self.names)}

    def index_of(self, name: str) -> int:
        """Return the index of a site, ignoring case and accents, or raise NotFound."""
        if self.sky is not None:
            return self.sky.index_of(name)
        if fold(name) not in self._members:
            raise not_found("unknown-site", "site", name, self.names)
        return self._members[fold(name)]


@dataclass(frozen=True, slots=True)
class _LinkSettings:
    """The settings of a scenario that decide what a link does to packets."""

    model: PathModel
    link_loss: float
    """Probability that a packet is lost on each link, in addition to the path's `model.loss`."""
    sky: Sky | None
    dishes: Mapping[int, AccessLink]
    replays: Mapping[LinkId, int]
    """The index of the measured trace of each endpoint's link that replays one."""
    slowest: Mapping[ImpairmentTarget, Disturbance]
    """The lowest limits that `disturb` ever puts on the rate of each site or link."""
    is_merged: dict[LinkId, bool] = field(default_factory=dict)
    """Whether a station's link shares the queue of its endpoint. It is decided only once for each
    link, because a packet keeps its hops."""


class RoutePlanner:
    """Answers which links the packets between two sites cross, at any time after a run's start.

    The planner does not stop at the scenario's duration. Only one thread may use it at a time.
    """

    def __init__(
        self,
        sites: SiteNames,
        search: PathSearch,
        settings: _LinkSettings,
        faults: Mapping[Instant, LinkFaults],
        traces: tuple[LinkTrace, ...],
    ) -> None:
        self.sky = sites.sky
        self.names = sites.names
        self.stations = sites.stations
        self.index_of = sites.index_of
        self.traces = traces
        """The measured traces that `Hop.trace` refers to."""
        self._search = search
        self._settings = settings
        self._faults = faults
        self._fault_times = sorted(faults)
        self._start = self._fault_times[0]
        self._recent: dict[Pair, tuple[Instant, list[PathInterval]]] = {}
        """The end of each pair's latest window, and the paths that a handover may still follow."""

    @classmethod
    def from_scenario(cls, scenario: Scenario, topology: Topology, seed: int) -> RoutePlanner:
        """Return the planner of a scenario, reading the files that it names.

        Raises:
            ScenarioError: If a setting, a measured trace or an action of the timeline is invalid.
        """
        sites = SiteNames(topology)
        model = _path_model(scenario, topology.sky)
        traces, replays = _measured_links(scenario, topology, sites)
        dishes = {
            sites.index_of(name): AccessLink(profile, seed, name)
            for name, profile in dishes_of(scenario, topology).items()
        }
        faults = faults_over_time(scenario, topology, seed, sites.index_of)
        slowest = _slowest(faults.values())
        settings = _LinkSettings(model, scenario.link.loss, topology.sky, dishes, replays, slowest)
        search = search_of(scenario, topology, times_handovers=model.switch_ns > 0)
        _check_rates(slowest, replays, sites)
        return cls(sites, search, settings, faults, traces)

    def routes(
        self,
        pairs: Iterable[Pair],
        begin: Duration,
        finish: Duration,
        followed: FollowedPaths | None = None,
    ) -> list[Route]:
        """Return consecutive routes that cover [begin, finish) for each ordered pair of sites.

        Times count from the start of the scenario. Pairs that are asked for together share their
        searches, and windows that follow each other without a gap cost least.

        Args:
            followed: If it is given, the paths that the pairs take are added to it, and each path
                in it also gets former routes for the times in which its pair takes another.

        Raises:
            InputError: "bad-function" if the user's routing rule fails.
        """
        assert begin >= 0
        start = self._start
        routes: dict[Pair, list[Route]] = {pair: [] for pair in pairs}
        self._look_back(routes, start + begin)
        for span in self._spans(start + begin, start + finish):
            histories = self._histories(routes, span)
            links = _Links(self._search, self._settings, self._faults_at(span[0]), span)
            paths = [each.path for found in histories.values() for each in found]
            links.add([*paths, *(path for p in routes for path in (followed or {}).get(p, ()))])
            for pair, intervals in histories.items():
                outages = self._outages(pair, intervals)
                taken = {} if followed is None else followed.setdefault(pair, {})
                for interval in intervals:
                    pieces = list(links.pieces(interval, outages))
                    routes[pair] += self._routes_of(pair, pieces, is_former=False)
                    if followed is not None and interval.path:
                        taken[interval.path] = interval.finish - start
                    for path in sorted(taken.keys() - {interval.path}):
                        former = links.former_pieces(path, pieces, outages)
                        routes[pair] += self._routes_of(pair, former, is_former=True)
        return [route for found in routes.values() for route in found]

    def _routes_of(self, pair: Pair, pieces: Iterable[_Piece], *, is_former: bool) -> list[Route]:
        start = self._start
        return [Route(*pair, a - start, b - start, hops, is_former) for a, b, hops in pieces]

    def _histories(self, pairs: Collection[Pair], span: Span) -> Histories:
        """Return the paths of some pairs during one span. A site has no path to itself."""
        apart = [pair for pair in pairs if pair[0] != pair[1]]
        found = self._search.histories(apart, span, self._faults_at(span[0]))
        return {pair: found.get(pair) or [PathInterval(*span, ())] for pair in pairs}

    def _faults_at(self, at: Instant) -> LinkFaults:
        return self._faults[self._fault_times[bisect_right(self._fault_times, at) - 1]]

    def _look_back(self, pairs: Iterable[Pair], at: Instant) -> None:
        """Find the recent handovers of new pairs, whose outages may last beyond `at`."""
        switch_ns = self._settings.model.switch_ns
        new = [pair for pair in pairs if pair not in self._recent or self._recent[pair][0] != at]
        if switch_ns and new:
            since = max(self._start, at - min(switch_ns + MILLISECOND, LOOK_BACK_NS))
            for span in self._spans(since, at):
                for pair, intervals in self._histories(new, span).items():
                    self._outages(pair, intervals)

    def _spans(self, begin: Instant, finish: Instant) -> Iterator[Span]:
        """Divide a window at whole seconds, at changes of the faults and where the search asks."""
        seconds = range(begin - begin % SECOND, finish, SECOND)
        span = begin, finish
        return _divided(span, [*seconds, *self._fault_times, *self._search.edges(span)])

    def _outages(self, pair: Pair, intervals: list[PathInterval]) -> _Outages:
        """Return a pair's handover outages, including one that began in an earlier window."""
        switch_ns = self._settings.model.switch_ns
        if not switch_ns:
            return (), ()
        end, recent = self._recent.get(pair, (None, []))
        paths = recent if end == intervals[0].begin else []
        paths = paths + [each for each in intervals if each.path]
        end = intervals[-1].finish
        settled = sum(each.begin + switch_ns <= end for each in paths)
        self._recent[pair] = end, paths[max(0, settled - 1) :]
        # Each end is given a path of its own: to its satellite and back.
        sending = [PathInterval(p.begin, p.finish, (pair[0], p.path[1], pair[0])) for p in paths]
        receiving = [PathInterval(p.begin, p.finish, (pair[1], p.path[-2], pair[1])) for p in paths]
        return list(switch_outages(sending, switch_ns)), list(switch_outages(receiving, switch_ns))


class _Links:
    """Builds the hops of paths during one span of at most a second, each link only once."""

    def __init__(
        self, search: PathSearch, settings: _LinkSettings, faults: LinkFaults, span: Span
    ) -> None:
        self._search = search
        self._settings = settings
        self._faults = faults
        self._span = span
        self._hops: dict[LinkId, Hop] = {}
        self._contact_ends: dict[LinkId, Instant] = {}
        self._clear_bps: dict[LinkId, float] = {}
        """The rate of each link without rain and faults."""
        self._rain_shares: dict[LinkId, float] = {}
        self._ends: dict[tuple[LinkId, LinkId], tuple[Hop, ...]] = {}
        self._access_edges = _access_edges(settings.dishes.values(), span)
        self._access: dict[int, list[tuple[Duration, float, float]]] = {}

    def add(self, paths: Iterable[Path]) -> None:
        """Build a hop for each link of some paths, which `pieces` may then be asked about."""
        links = sorted({link for path in paths for link in pairwise(path)})
        if not links:
            return
        senders, receivers = np.array(links).T
        light_ns, rates_bps, ends = self._search.links(senders, receivers, self._span)
        self._contact_ends = dict(zip(links, ends.tolist(), strict=True))
        self._clear_bps = dict(zip(links, rates_bps.tolist(), strict=True))
        existing = [link for link in links if self._contact_ends[link] > self._span[0]]
        self._rain_shares = self._shares_in_rain(existing)
        for link, delay_ns in zip(links, light_ns.tolist(), strict=True):
            hop = Hop(link, link[1], delay_ns, self._clear_bps[link], self._settings.link_loss)
            disturbance = self._faults.disturbance_of(*link)
            if disturbance is not CALM or link in self._rain_shares:
                rain = self._rain_shares.get(link, 1)
                # As in `meshsim path`, rain that leaves no rate loses the packets.
                hop = _impaired(hop, disturbance.delay_ns, disturbance.loss if rain else 1.0)
                hop = replace(hop, rate_bps=disturbance.remaining_bps(hop.rate_bps * (rain or 1)))
            self._hops[link] = hop

    def pieces(self, interval: PathInterval, outages: _Outages) -> Iterator[_Piece]:
        """Divide an interval into the times in which its hops are constant, and yield them."""
        path = interval.path
        if not path:
            yield interval.begin, interval.finish, ()
            return
        steady = self._steady_hops(path)
        dishes = [end for end in (0, -1) if path[end] in self._settings.dishes]
        if not (dishes or any(outages)):
            yield interval.begin, interval.finish, tuple(steady)
            return
        # An end loses packets after its last queue, so that no queue behind it hides an outage.
        last_hops = (1 if steady[0].node == path[0] else 0, -1)
        edges = [edge for end in outages for outage in end for edge in outage]
        edges += self._access_edges if dishes else ()
        for begin, finish in _divided((interval.begin, interval.finish), edges):
            hops = steady.copy()
            for end in dishes:
                delay_ns, loss, share = self._access_at(path[end], begin)
                hops[end] = _slowed(hops[end], share)
                hops[last_hops[end]] = _impaired(hops[last_hops[end]], delay_ns, loss)
            for hop, spans in zip(last_hops, outages, strict=True):
                if any(first <= begin < last for first, last in spans):
                    hops[hop] = _impaired(hops[hop], 0, 1.0)
            yield begin, finish, tuple(hops)

    def former_pieces(
        self, path: Path, present: Sequence[_Piece], outages: _Outages
    ) -> Iterator[_Piece]:
        """Yield the pieces of a path that its pair has left, for the time of the `present` ones.

        Unlike a present path, it may have links that are down or have ended.
        """
        ends = [self._contact_ends[link] for link in pairwise(path)]
        interval = PathInterval(present[0][0], present[-1][1], path)
        for number, (begin, finish, hops) in enumerate(self.pieces(interval, outages)):
            taken = present[number][2] if present[0][2] else ()
            served = {hop.link: hop.rate_bps for hop in taken if ANY_SITE in hop.link}
            senders = (path[0], *(hop.node for hop in hops[:-1]))
            for first, last in _divided((begin, finish), ends):
                states = zip(hops, senders, strict=True)
                yield first, last, tuple(self._former_hop(*each, first, served) for each in states)

    def _former_hop(
        self, hop: Hop, sender: int, at: Instant, served: Mapping[LinkId, float]
    ) -> Hop:
        """Return a hop of a former path, stopped by a fault or discarding its packets for good.

        Args:
            served: The rates of the endpoints' own links on the path that the pair takes now.
        """
        if hop.link in served:
            return replace(hop, rate_bps=served[hop.link])
        link = sender, hop.node
        is_gone = self._contact_ends.get(link, math.inf) <= at
        is_gone = is_gone or not self._faults.absent.isdisjoint(link)
        if not (is_gone or self._faults.stops(*link)):
            return hop
        # A station that works must not let these packets block those for its other satellites.
        site = max(hop.link)
        if is_gone or (ANY_SITE in hop.link and not self._faults.stops(site, site)):
            return replace(hop, rate_bps=math.inf, loss=1.0)
        return replace(hop, rate_bps=0.0)

    def _steady_hops(self, path: Path) -> list[Hop]:
        """Return the hops of a path with everything but handovers and access profiles."""
        hops = [self._hops[link] for link in pairwise(path)]
        hops[-1:] = self._with_endpoint(hops[-1], (ANY_SITE, path[-1]))
        hops[:1] = self._with_endpoint(hops[0], (path[0], ANY_SITE))
        if self._settings.model.loss:
            hops[0] = _impaired(hops[0], 0, self._settings.model.loss)
        return hops

    def _with_endpoint(self, hop: Hop, own: LinkId) -> tuple[Hop, ...]:
        """Return the hops that replace a path's first or last hop to limit the endpoint's rate.

        Args:
            own: The endpoint's own link, which has `ANY_SITE` at its far end.
        """
        if (hop.link, own) in self._ends:
            return self._ends[hop.link, own]
        site = max(own)
        # A station's link carries only its own packets, so one queue may serve for both limits.
        is_private = ANY_SITE not in hop.link and not self._search.relays(site)
        share = self._faults.disturbed.get(site, CALM).rate_share
        if is_private:
            share *= self._rain_shares.get(hop.link) or 1
        trace = self._settings.replays.get(own, NO_TRACE)
        limit = _slowed(Hop(own, site, 0, self._settings.model.rate_bps, trace=trace), share)
        hops: tuple[Hop, ...] = (limit, hop) if own[0] == site else (hop, limit)
        if is_private and trace != NO_TRACE:  # the measured delay includes the light time
            disturbance = self._faults.disturbance_of(*hop.link)
            rate_bps = disturbance.remaining_bps(self._settings.model.rate_bps)
            hops = (Hop(own, hop.node, disturbance.delay_ns, rate_bps, hop.loss, trace),)
        elif is_private and self._is_merged(hop.link, site):
            hops = (replace(hop, link=own, rate_bps=min(hop.rate_bps, limit.rate_bps)),)
        if ANY_SITE not in hop.link:
            self._ends[hop.link, own] = hops
        return hops

    def _is_merged(self, link: LinkId, station: int) -> bool:
        """Return whether a station's link is never slower than its endpoint, and needs no queue."""
        settings = self._settings
        limits = (settings.slowest.get(key, CALM) for key in (sum(link) - station, frozenset(link)))
        least_bps = min(each.remaining_bps(self._clear_bps[link]) for each in limits)
        return settings.is_merged.setdefault(link, least_bps >= settings.model.rate_bps)

    def _shares_in_rain(self, links: list[LinkId]) -> dict[LinkId, float]:
        """Return the fraction of its rate that each link between ground and space keeps in rain."""
        sky = self._settings.sky
        rain = self._settings.model.rain
        if rain is None or sky is None:
            return {}
        wet = [link for link in links if min(link) < sky.n_satellites <= max(link)]
        a, b = np.array(wet, np.int64).reshape(-1, 2).T
        at = np.full(len(wet), sum(self._span) // 2)
        shares = rain_shares_under(sky, self._search.positions_km, rain, (a, b), at)
        return dict(zip(wet, shares.tolist(), strict=True))

    def _access_at(self, site: int, at: Instant) -> tuple[Duration, float, float]:
        """Return the extra delay, the loss and the share of its rate in each direction of a
        terminal's access link.
        """
        if site not in self._access:
            edges = np.array(self._access_edges)
            middles = edges[:-1] + np.diff(edges) // 2
            link = self._settings.dishes[site]
            delays_ns = (link.delays_ms(middles) / 2 * MILLISECOND).astype(np.int64)
            losses = one_way_loss(link.losses(middles))
            columns = delays_ns, losses, link.rate_shares(middles)
            self._access[site] = list(zip(*(each.tolist() for each in columns), strict=True))
        return self._access[site][bisect_right(self._access_edges, at) - 1]


def _impaired(hop: Hop, delay_ns: Duration, loss: float) -> Hop:
    """Return a hop with more delay, and with an independent chance of loss."""
    return replace(hop, delay_ns=hop.delay_ns + delay_ns, loss=1 - (1 - hop.loss) * (1 - loss))


def _slowed(hop: Hop, share: float) -> Hop:
    """Return a hop with a fraction of its rate."""
    return replace(hop, rate_bps=hop.rate_bps * share)


def _divided(span: Span, edges: Iterable[Instant]) -> Iterator[Span]:
    """Divide a span at those of `edges` that lie inside it."""
    inside = {edge for edge in edges if span[0] < edge < span[1]}
    return pairwise([span[0], *sorted(inside), span[1]] if span[0] < span[1] else ())


def _access_edges(links: Iterable[AccessLink], span: Span) -> list[Instant]:
    """Return the ends of a span, and the instants in it at which an access link may change."""
    begin, finish = span
    slot = begin - (begin - STARLINK_PHASE_NS) % STARLINK_SLOT_NS
    edges = [slot + math.ceil(link.profile.edge_ms * MILLISECOND) for link in links]
    edges += range(begin - begin % TICK_NS, finish, TICK_NS)
    return [begin, *(last for _, last in _divided(span, edges))]


def _path_model(scenario: Scenario, sky: Sky | None) -> PathModel:
    rules = scenario.emulator_rules
    with at_key("emulator.rate"):
        rate_bps = parse_rate(rules.rate)
    with at_key("emulator.rain"):
        rain = parse_rain(rules.rain)
        if rain is not None:
            if sky is None:
                raise ScenarioError("rain needs a constellation or a catalog", "emulator.rain")
            rain.rates_at(sky.stations)  # refuses the names of unknown stations
    return PathModel(rate_bps, rules.loss, parse_duration(rules.switch), rain)


def _measured_links(
    scenario: Scenario, topology: Topology, sites: SiteNames
) -> tuple[tuple[LinkTrace, ...], dict[LinkId, int]]:
    """Read a scenario's measured traces, and return them with the links that replay each."""
    read = cache(read_link_trace)
    traces = []
    replays: dict[LinkId, int] = {}
    for number, measured in enumerate(scenario.traces or ()):
        with at_key(f"traces[{number}].site"):
            site = sites.index_of(measured.site)
        with at_key(f"traces[{number}].file"):
            traces.append(read(topology.folder / measured.file))
        for direction, link in (("up", (site, ANY_SITE)), ("down", (ANY_SITE, site))):
            if measured.direction in (direction, "both"):
                if link in replays:
                    message = f"the {direction}link of {measured.site} has a trace already"
                    raise ScenarioError(message, f"traces[{number}]")
                replays[link] = number
    return tuple(traces), replays


def _slowest(faults: Iterable[LinkFaults]) -> dict[ImpairmentTarget, Disturbance]:
    """Return the lowest limits on the rate of each site or link that is ever slowed."""
    slowest: dict[ImpairmentTarget, Disturbance] = {}
    for each in faults:
        for target, disturbance in each.disturbed.items():
            before = slowest.get(target, CALM)
            slowest[target] = Disturbance(
                rate_share=min(before.rate_share, disturbance.rate_share),
                rate_bps_max=min(before.rate_bps_max, disturbance.rate_bps_max),
            )
    return {target: limits for target, limits in slowest.items() if limits != CALM}


def _check_rates(
    slowed: Iterable[ImpairmentTarget], replays: Iterable[LinkId], sites: SiteNames
) -> None:
    """Refuse a `disturb` that lowers the rate of a site whose rate a measured trace sets."""
    ends = {end for each in slowed for end in ((each,) if isinstance(each, int) else each)}
    for site in map(max, replays):
        if site in ends:
            message = f"a trace sets the rate of {sites.names[site]}, so disturb cannot"
            raise ScenarioError(f"{message}: remove its rate", "timeline")
