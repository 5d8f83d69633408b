"""The searches that find the paths of many pairs of sites, in a contact plan or in a lattice."""

from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import pairwise
from typing import TypeAlias

import numpy as np

from meshd.base.mesh_tables import Cable
from meshd.orbits.contacts import ContactPlan, build_plan, plan_from_contacts
from meshd.orbits.contacts.plan import GIVEN_RATE_BPS, FixedLightTimes, plan_with_rows
from meshd.orbits.contacts.trajectory import FloatArray, IntArray
from meshd.orbits.kernels.graph import FAR, ContactMultigraph, Snapshot, snapshot_at
from meshd.orbits.kernels.shortest_path import bucket_search
from meshd.orbits.lattice import Avoid, Lattice, PathFinder
from meshd.orbits.lattice.lattice import light_times_ns
from meshd.orbits.sky import parse_duration
from meshd.queries.rule_answers import path_by_rule
from meshd.queries.timeline import SAMPLE_NS, Path, PathInterval, Span
from meshd.routing.graph import graph_of
from meshd.routing.overlay import Overlay
from meshd.routing.own_rule import OwnRule, rule_of
from protocols.types import MILLISECOND, MINUTE, SECOND, Instant
from sim.emulator.routes_faults import LinkFaults
from sim.research.network import light_times_at
from sim.research.path_trace import serving_sites
from sim.scenario.schema import ContactWindow, Scenario, rates_of
from sim.scenario.topology import Topology

PLAN_NS = 2 * MINUTE
"""Length of each further contact plan that is computed when a run outlasts the scenario's plan."""

FLIGHT_NS = 5 * SECOND
"""Time by which a plan must outlast a search, so that a routing rule can follow a packet."""

FOREVER = 2**62
"""An instant that no run reaches, at which the contact that stands for a cable ends."""

Pair: TypeAlias = tuple[int, int]
Histories: TypeAlias = dict[Pair, list[PathInterval]]
"""The consecutive paths of each ordered pair of sites during some span of time."""
LinkColumns: TypeAlias = tuple[IntArray, FloatArray, IntArray]
"""The delays of some links in nanoseconds, their rates in bit/s, and the instants when they end."""


class PathSearch(ABC):
    """Finds the paths between sites, and gives the delay and rate of their links."""

    @abstractmethod
    def histories(self, pairs: Sequence[Pair], span: Span, faults: LinkFaults) -> Histories:
        """Return the paths of some pairs during a span that lies within one whole second.

        The other methods answer for this span, until the next call.
        """

    @abstractmethod
    def links(self, senders: IntArray, receivers: IntArray, span: Span) -> LinkColumns:
        """Return the light times of some links in the middle of a span, their rates and ends.

        A link that does not exist in the span ends at its begin, and its rate has no meaning.
        """

    def edges(self, span: Span) -> list[Instant]:
        """Return the instants at which a span must be divided, besides whole seconds."""
        return []

    @abstractmethod
    def relays(self, site: int) -> bool:
        """Return whether a site forwards the packets of others."""

    @abstractmethod
    def positions_km(self, sites: IntArray, at: IntArray) -> FloatArray:
        """Return the inertial position of each site at its own instant."""


def search_of(scenario: Scenario, topology: Topology, *, times_handovers: bool) -> PathSearch:
    """Return the search that finds the same paths as the nodes of a scenario would.

    Args:
        times_handovers: Whether to find the instant of each handover to a millisecond.
    """
    if topology.lattice is not None:
        return LatticeSearch(topology.lattice.lattice)
    plan = _plan_of_members(scenario, topology) if scenario.members else topology.plan
    assert plan is not None
    rule_of(plan)  # refuses a routing class before the emulation starts
    return PlanSearch(topology, plan, times_handovers)


def _plan_of_members(scenario: Scenario, topology: Topology) -> ContactPlan:
    """Return one endless plan with the contacts and cables of a mesh without orbits."""
    index = {name: site for site, name in enumerate(topology.names)}
    cables = {_ordered((index[a], index[b])): light_ns for a, b, light_ns in topology.cables}
    given = topology.plan
    default_bps = scenario.link.isl_rate_bps or GIVEN_RATE_BPS
    start = scenario.start
    links: dict[tuple[Pair, Instant, Instant], tuple[float, float]] = {}
    described: list[ContactWindow | Cable] = [*scenario.contacts, *scenario.cables]
    for link in described:
        ends = index[link.between[0]], index[link.between[1]]
        there_bps, back_bps = rates_of(link, default_bps)
        rates = (there_bps, back_bps) if ends == _ordered(ends) else (back_bps, there_bps)
        if isinstance(link, Cable):
            links[_ordered(ends), start, FOREVER] = rates
        elif _ordered(ends) not in cables:
            begin = start + parse_duration(link.begin)
            links[_ordered(ends), begin, start + parse_duration(link.finish)] = rates
    rows = [(a, b, begin, finish) for (a, b), begin, finish in links]
    light = FixedLightTimes(parse_duration(scenario.contact_light), cables)
    plan = plan_from_contacts(
        topology.kinds, rows, light, (0, FOREVER), topology.names, [*links.values()]
    )
    return replace(plan, routing=given.routing if given else None)


class PlanSearch(PathSearch):
    """Searches a contact plan, and computes the next plan when the time runs past its end.

    The built-in routing is sampled every 100 ms, like the rows of `meshsim path`, with one
    shortest-path tree for each source. A user's rule is followed for each pair, once a second and
    whenever a link of the path ends.
    """

    def __init__(self, topology: Topology, plan: ContactPlan, times_handovers: bool) -> None:
        self._topology = topology
        self._plan = plan
        self._times_handovers = times_handovers
        self._faults: LinkFaults | None = None
        self._overlay = Overlay()
        """The sites and links of `_plan` that `_faults` take down."""
        self._graph: ContactMultigraph | None = None
        """The graph of the links that remain."""

    def histories(self, pairs: Sequence[Pair], span: Span, faults: LinkFaults) -> Histories:
        self._prepare(span, faults)
        if rule := rule_of(self._plan):
            return {pair: list(self._by_rule(rule, pair, span)) for pair in pairs}
        return _in_both_directions(self._by_delay(sorted(set(map(_ordered, pairs))), span), pairs)

    def links(self, senders: IntArray, receivers: IntArray, span: Span) -> LinkColumns:
        plan = self._plan
        low = np.minimum(senders, receivers)
        high = np.maximum(senders, receivers)
        rows = np.flatnonzero(span[0] < plan.finish)  # sorted by begin, so the first is current
        keys = plan.a[rows].astype(np.int64) * plan.n_sites + plan.b[rows]
        known, first = np.unique(keys, return_index=True)
        wanted = low * plan.n_sites + high
        found = np.isin(wanted, known)
        rows = rows[first[np.searchsorted(known, wanted[found])]]
        rates_bps = np.zeros(len(wanted))
        is_forward = (senders == low)[found]
        rates_bps[found] = np.where(is_forward, plan.rate_bps[rows], plan.back_bps[rows])
        ends = np.full(len(wanted), span[0])
        ends[found] = np.where(plan.begin[rows] < span[1], plan.finish[rows], span[0])
        return light_times_at(plan, senders, receivers, sum(span) // 2), rates_bps, ends

    def edges(self, span: Span) -> list[Instant]:
        """Return the ends of all contacts between members, since each may have its own rate."""
        if self._topology.sky is not None:
            return []
        instants = np.concatenate([self._plan.begin, self._plan.finish])
        return list(instants[(span[0] < instants) & (instants < span[1])].tolist())

    def relays(self, site: int) -> bool:
        return self._plan.relays[site]

    def positions_km(self, sites: IntArray, at: IntArray) -> FloatArray:
        assert self._plan.trajectory is not None
        return self._plan.trajectory.site_positions_km(sites, at)

    def _prepare(self, span: Span, faults: LinkFaults) -> None:
        """Make sure that the plan covers a span, and that the graph lacks the failed links."""
        plan = self._plan
        if not plan.start <= span[0] < span[1] <= plan.end - FLIGHT_NS:
            sky = self._topology.sky
            policy = self._topology.policy
            assert sky is not None
            assert policy is not None
            # A new pair asks for the present, which lies a little before the latest search.
            plan = build_plan(sky, policy, span[0] - MINUTE // 2, span[0] + PLAN_NS, plan)
        if plan is self._plan and faults is self._faults:
            return
        down = list(faults.down)
        is_cut = np.zeros(len(plan.a), np.bool_)
        for group in faults.partitions:
            is_cut |= np.isin(plan.a, list(group)) != np.isin(plan.b, list(group))
        for a, b in faults.cuts:
            is_cut |= (plan.a == a) & (plan.b == b)
        works = ~(is_cut | np.isin(plan.a, down) | np.isin(plan.b, down))
        cut = zip(plan.a[is_cut].tolist(), plan.b[is_cut].tolist(), strict=True)
        self._plan = plan
        self._faults = faults
        self._overlay = Overlay(faults.down, frozenset(cut))
        self._graph = graph_of(plan if works.all() else plan_with_rows(plan, np.flatnonzero(works)))

    def _by_rule(self, rule: OwnRule, pair: Pair, span: Span) -> Iterator[PathInterval]:
        at, end = span
        while at < end:
            path = path_by_rule(rule, pair, at, self._overlay)
            contacts = (self._plan.open_contact(*link, at) for link in pairwise(path))
            finish = min([end, *(contact.finish for contact in contacts if contact)])
            if not path:  # the rule may only be waiting for a contact that is about to begin
                finish = min(end, at - at % SAMPLE_NS + SAMPLE_NS)
            yield PathInterval(at, finish, path)
            at = finish

    def _by_delay(self, pairs: Sequence[Pair], span: Span) -> Histories:
        begin, end = span
        trees = {source: _Tree(source) for source, _ in pairs}
        for source, target in pairs:
            trees[source].paths[target] = ()
        changes: dict[Pair, dict[Instant, Path]] = {pair: {begin: ()} for pair in pairs}
        instants = [begin, *range(begin - begin % SAMPLE_NS + SAMPLE_NS, end, SAMPLE_NS)]
        if self._times_handovers:
            instants.append(end)  # only to notice a handover in the last step
        for before, at in pairwise([begin, *instants]):
            snapshot = self._snapshot(at)
            for source, tree in trees.items():
                for target, old in tree.update(snapshot).items():
                    new = tree.paths[target]
                    is_timed = self._times_handovers and serving_sites(old) != serving_sites(new)
                    since = self._handover((source, target), old, (before, at)) if is_timed else at
                    changes[source, target][since] = new
        return {pair: _intervals(paths, end) for pair, paths in changes.items()}

    def _handover(self, pair: Pair, old: Path, span: Span) -> Instant:
        """Find by bisection when, within a span, an end of the path `old` changes its satellite."""
        low, high = span
        tree = _Tree(pair[0])
        tree.paths[pair[1]] = old
        while high - low > MILLISECOND:
            middle = (low + high) // 2
            tree.update(self._snapshot(middle))
            if serving_sites(tree.paths[pair[1]]) == serving_sites(old):
                low = middle
            else:
                high = middle
        return high

    def _snapshot(self, at: Instant) -> Snapshot:
        assert self._graph is not None
        return snapshot_at(self._graph, at)


class _Tree:
    """The shortest paths from one source to some targets, as of the latest snapshot."""

    def __init__(self, source: int) -> None:
        self._source = source
        self._before: IntArray | None = None
        """The predecessor of each site, or -1 for a site that cannot be reached."""
        self.paths: dict[int, Path] = {}

    def update(self, snapshot: Snapshot) -> dict[int, Path]:
        """Search a snapshot, and return the previous path to each target whose path has changed."""
        labels = bucket_search(snapshot, self._source)
        before = np.where(labels.key == FAR, -1, labels.before)
        is_first = self._before is None
        moved = set() if is_first else set(np.flatnonzero(before != self._before).tolist())
        self._before = before
        previous = {}
        for target, old in self.paths.items():
            if is_first or target in moved or not moved.isdisjoint(old):
                sites = [target]
                while sites[-1] not in (self._source, -1):
                    sites.append(before.item(sites[-1]))
                self.paths[target] = tuple(reversed(sites)) if sites[-1] >= 0 else ()
                previous[target] = old
        return previous


class LatticeSearch(PathSearch):
    """Searches a lattice, whose links change only at whole seconds, once for each pair."""

    def __init__(self, lattice: Lattice) -> None:
        self._lattice = lattice
        self._finder = PathFinder(lattice)

    def histories(self, pairs: Sequence[Pair], span: Span, faults: LinkFaults) -> Histories:
        found = {
            pair: [PathInterval(*span, self._path(pair, span[0], faults))]
            for pair in sorted(set(map(_ordered, pairs)))
        }
        return _in_both_directions(found, pairs)

    def links(self, senders: IntArray, receivers: IntArray, span: Span) -> LinkColumns:
        lattice = self._lattice
        at = sum(span) // 2
        away_km = lattice.positions(senders, at) - lattice.positions(receivers, at)
        rates_bps = np.array(list(map(lattice.rate_bps, senders.tolist(), receivers.tolist())))
        ends = np.empty(len(senders), np.int64)
        in_space = np.maximum(senders, receivers) < lattice.n_satellites
        peers = lattice.laser_peers(senders[in_space], at)
        is_linked = (peers == receivers[in_space, None]).any(axis=1)
        ends[in_space] = np.where(is_linked, span[1], span[0])
        for row in np.flatnonzero(~in_space):
            ends[row] = lattice.path_until((senders[row], receivers[row]), *span)
        return light_times_ns(np.linalg.norm(away_km, axis=1)), rates_bps, ends

    def relays(self, site: int) -> bool:
        return not self._lattice.is_station(site)

    def positions_km(self, sites: IntArray, at: IntArray) -> FloatArray:
        return self._lattice.positions(sites, at)

    def _path(self, pair: Pair, at: Instant, faults: LinkFaults) -> Path:
        own = {group for group in faults.partitions if pair[0] in group}
        down = faults.down.union(*(faults.partitions - own))
        if not down.isdisjoint(pair) or any(pair[1] not in group for group in own):
            return ()
        if own:
            alive = np.zeros(self._lattice.n_sites, np.bool_)
            alive[list(frozenset.intersection(*own))] = True
            avoid = Avoid(down, faults.cuts, np.packbits(alive, bitorder="little"))
        else:
            avoid = Avoid(down, faults.cuts)
        return self._finder.find(*pair, at, avoid, lookahead_ns=0).sites


def _ordered(pair: Pair) -> Pair:
    return pair if pair[0] < pair[1] else (pair[1], pair[0])


def _intervals(paths: dict[Instant, Path], end: Instant) -> list[PathInterval]:
    """Convert the path from each instant on to consecutive intervals, which stop at `end`."""
    spans = pairwise([*paths, end])
    return [PathInterval(begin, finish, paths[begin]) for begin, finish in spans if begin < finish]


def _in_both_directions(found: Histories, pairs: Sequence[Pair]) -> Histories:
    """Return the histories of `pairs`, reversing those that were found from the other end."""
    return {
        (a, b): found.get((a, b))
        or [PathInterval(each.begin, each.finish, each.path[::-1]) for each in found[b, a]]
        for a, b in pairs
    }
