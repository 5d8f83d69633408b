"""The earliest arrival over a contact plan: exact, with waiting, at the light time of the moment.

`earliest_arrival` searches from a source to all sites and `earliest_arrival_at` to one target; both
make an `ArrivalTree`. It is the search of contact graph routing (CCSDS 734.3-B-1), label-setting
like Dijkstra's.

Light time changes by at most 2 v/c = 5e-5 s/s, so over one contact a later departure arrives later
(FIFO). A larger transfer needs a contact that lasts long enough for it: of all such contacts of a
pair the best is taken, which again is no earlier for a later departure. So setting labels is exact.
"""

from __future__ import annotations

import math
from collections import OrderedDict
from dataclasses import dataclass, field
from heapq import heappop, heappush
from typing import NamedTuple, TypeAlias

import numpy as np

from meshd.contacts.plan import ContactPlan
from meshd.contacts.trajectory import IntArray, Trajectory
from meshd.kernels import is_numba_loaded
from meshd.kernels.a_star import a_star_search
from meshd.kernels.earliest_arrival import NOBODY, ArrivalLabels, ArrivalQuery, arrival_search
from meshd.kernels.graph import (
    FAR,
    ContactMultigraph,
    LengthArray,
    SiteArray,
    Snapshot,
    arcs_between,
)
from meshd.kernels.shortest_path import bucket_search
from meshd.routing.graph import NO_GRAPH, graph_at
from meshd.routing.overlay import EMPTY, Overlay
from protocols.types import SECOND, SPEED_OF_LIGHT_KM_S, Duration, Instant

TICK_NS = 10 * SECOND
"""Lower bounds for a search to one target hold for departures in one tick."""

REST_NS = 2 * SECOND
"""A path may end so long after the tick of its departure: light around the Earth takes less."""

HALF_NS = (TICK_NS + REST_NS) // 2
GRAVITY_KM_S2 = 0.02
"""Two satellites' accelerations towards each other add up to less (9.8 m/s2 each at the ground)."""

BOUNDS_MAX = 12
"""Ticks whose bounds a plan caches: searches begin now, and when an answer may leave, which is some
twenty seconds ahead, and over a minute where computers are slow.
"""

PLAIN_VERTICES_MAX = 8
"""Larger meshes without a plan are searched by the kernel, where a process has loaded any."""

SEARCHES_MAX = 64

TARGETS_MAX = 512
"""Targets whose bounds are cached for a tick."""


class ArrivalHop(NamedTuple):
    """One link of a path: to `node`, leaving the node before at `depart`, there at `arrive`."""

    node: int
    depart: Instant
    arrive: Instant
    standing: bool


@dataclass(frozen=True, slots=True, eq=False)
class ArrivalTree:
    """Earliest arrivals from one source; vertices are sites of the plan, then standing ones.

    A search that stopped at its target has the vertices settled by then; for others every answer is
    None or empty, as out of reach.
    """

    source: int
    start: Instant
    vertices: int
    station: SiteArray = field(repr=False)
    """By site: its number among the ground stations, or -1."""
    labels: ArrivalLabels = field(repr=False)
    _first_hops: dict[int, ArrivalHop] = field(default_factory=dict, init=False, repr=False)
    """Those that were asked for: a router asks for the same with every packet."""

    def arrival(self, vertex: int) -> Instant | None:
        """When a transfer that may leave the source at `start` is there with its last bit."""
        state = self.state(vertex)
        return None if state is None else int(self.labels.when[state])

    def hops(self, vertex: int) -> int | None:
        """The number of links on the path; 0 for the source."""
        state = self.state(vertex)
        return None if state is None else int(self.labels.hops[state])

    def first_hop(self, vertex: int) -> ArrivalHop | None:
        """The first link of the path; None for the source and out of reach."""
        if (known := self._first_hops.get(vertex)) is not None:
            return known
        state = self.state(vertex)
        before = self.labels.before
        if state is None or state == self.source:
            return None
        while (last := int(before[state])) != self.source:
            state = last
        hop = self._first_hops[vertex] = self.last_hop(state)
        return hop

    def path(self, vertex: int) -> tuple[ArrivalHop, ...]:
        """The links of the path in order; empty for the source and out of reach."""
        state = self.state(vertex)
        hops = []
        while state is not None and state != self.source:
            hops.append(self.last_hop(state))
            state = int(self.labels.before[state])
        return tuple(reversed(hops))

    def reached(self) -> tuple[int, ...]:
        """The vertices with an arrival, in order of index."""
        return tuple(np.flatnonzero(self.arrivals() != FAR).tolist())

    def arrivals(self) -> IntArray:
        """The arrival at every vertex; FAR out of reach."""
        when = self.labels.when[: self.vertices].copy()
        stations = np.flatnonzero(self.station >= 0)
        over_contacts = self.labels.when[self.vertices :]
        when[stations] = np.minimum(when[stations], over_contacts)
        return when

    def state(self, vertex: int) -> int | None:
        """The state in which a vertex is reached first; None out of reach."""
        when = self.labels.when
        hops = self.labels.hops
        if not 0 <= vertex < self.vertices:
            return None
        state = vertex
        if vertex < self.station.size and self.station[vertex] >= 0:
            other = self.vertices + int(self.station[vertex])
            if (when[other], hops[other]) < (when[state], hops[state]) or when[state] == FAR:
                state = other
        return None if when[state] == FAR else state

    def last_hop(self, state: int) -> ArrivalHop:
        """The last link on the path to a state."""
        vertex = state
        labels = self.labels
        if state >= self.vertices:
            vertex = int(np.flatnonzero(self.station == state - self.vertices)[0])
        depart = int(labels.depart[state])
        arrive = int(labels.when[state])
        return ArrivalHop(vertex, depart, arrive, bool(labels.arc[state] < 0))


def earliest_arrival(
    plan: ContactPlan | None,
    source: int,
    start: Instant,
    overlay: Overlay = EMPTY,
    target: int | None = None,
    size_bytes: int = 0,
) -> ArrivalTree:
    """The earliest arrivals from `source`, leaving at `start` or later.

    A hop departs at max(now, contact.begin), before contact.finish, and takes the light time of its
    departure. A transfer of `size_bytes` occupies each contact for as long as its rate requires,
    which must end before the contact does, and is forwarded only when it is there whole. Standing
    links have no known rate and take their delay alone. Satellites relay. A ground station relays
    only from or to a standing link. Ties go to fewer hops, then to the lower vertex. Without a plan
    only standing links exist. With a `target` the search stops when that is settled.
    """
    goal = NOBODY if target is None else target
    corrections = overlay.columns(max(plan.n_sites if plan else 0, source + 1, goal + 1))
    vertices = corrections.absent.size
    query = ArrivalQuery(source, start, size_bytes, goal)
    if plan is None and (vertices <= PLAIN_VERTICES_MAX or not is_numba_loaded()):
        return _over_standing_links(overlay, query, vertices)
    graph = NO_GRAPH if plan is None else graph_at(plan, start)
    if graph is not None:
        station = graph.station
        labels = arrival_search(graph, corrections, query)
    else:
        assert plan is not None
        station, labels = reference_search(plan, overlay, query, vertices)
    return ArrivalTree(source, start, vertices, station, labels)


def _over_standing_links(overlay: Overlay, query: ArrivalQuery, vertices: int) -> ArrivalTree:
    """Paths do not depend on time: a search is kept as long as its overlay, and needs no kernel."""
    key = query.source, vertices
    labels = overlay.searches.get(key)
    if labels is None:
        if len(overlay.searches) >= SEARCHES_MAX:
            overlay.searches.clear()
        to_all = ArrivalQuery(query.source, 0, 0, NOBODY)
        labels = overlay.searches[key] = reference_search(None, overlay, to_all, vertices)[1]
    when = labels.when + query.start * (labels.when != FAR)
    labels = ArrivalLabels(
        when, labels.hops, labels.before, labels.depart + query.start, labels.arc
    )
    return ArrivalTree(query.source, query.start, vertices, NO_GRAPH.station, labels)


def earliest_arrival_at(
    plan: ContactPlan | None,
    source: int,
    start: Instant,
    overlay: Overlay,
    target: int,
    size_bytes: int = 0,
) -> ArrivalTree:
    """As `earliest_arrival` with this target, but the tree has the target's path alone.

    A* settles a few sites beside the path instead of all. It needs lower bounds: there are none
    with standing links, whose delay may be less than light takes, nor for paths that wait beyond
    the tick. Then the search goes to all sites.
    """
    if plan is not None and not overlay.standing and max(source, target) < plan.n_sites:
        bounds = arrival_bounds_at(plan, start)
        query = ArrivalQuery(source, start, size_bytes, target)
        tree = None if bounds is None else search_to(bounds, overlay, query)
        if tree is not None:
            return tree
    return earliest_arrival(plan, source, start, overlay, target, size_bytes)


def search_to(bounds: ArrivalBounds, overlay: Overlay, query: ArrivalQuery) -> ArrivalTree | None:
    """The path to the target of a query within the tick; None where there is none.

    Its answer is that of the search to all sites, ties included. Labels are the same, since a bound
    never falls by more than a hop takes. Of two paths to a site with one label, the one by the
    predecessor that the other search settles first is kept. And the search ends when no open state
    could reach the target as early.
    """
    n_sites = bounds.graph.station.size
    corrections = overlay.columns(n_sites)
    least = bounds.lower_bounds(query.target)
    labels = a_star_search(bounds.graph, corrections, query, least, bounds.end)
    if labels.when[query.target] == FAR:
        return None
    return ArrivalTree(query.source, query.start, n_sites, bounds.graph.station[:0], labels)


def transmission_ns(size_bytes: int, rate_bps: float) -> Duration:
    """How long a transfer occupies a contact, rounded up."""
    return math.ceil(size_bytes * 8 / rate_bps * SECOND) if size_bytes > 0 else 0


# --- lower bounds for a search to one target ---
#
# Bounds follow from the plan alone, so all nodes of a process share them. What a node knows besides
# (links down, sites absent) only lengthens paths, so they hold for it too.


@dataclass(frozen=True, slots=True, eq=False)
class ArrivalBounds:
    """The contacts that are open at some time of a tick, with the least light time of each."""

    start: Instant
    end: Instant
    graph: ContactMultigraph
    least: Snapshot
    """The same arcs, as if all were open at once, with lower bounds of their light times."""
    _targets: OrderedDict[int, IntArray] = field(default_factory=OrderedDict)

    def lower_bounds(self, target: int) -> IntArray:
        """For every site, the least time that a path to the target can take; FAR without any."""
        length = self._targets.get(target)
        if length is None:
            length = self._targets[target] = bucket_search(self.least, target).length
            if len(self._targets) > TARGETS_MAX:
                self._targets.popitem(last=False)
        return length


def arrival_bounds_at(plan: ContactPlan, at: Instant) -> ArrivalBounds | None:
    """The bounds of the tick that holds an instant.

    None where light times are a function that kernels cannot call, or beyond the trajectory.
    """
    start = at - at % TICK_NS
    by_tick: OrderedDict[Instant, ArrivalBounds | None] = plan.cache.setdefault(
        "arrival bounds", OrderedDict()
    )
    if start not in by_tick:
        by_tick[start] = _bounds_from(plan, start)
        if len(by_tick) > BOUNDS_MAX:
            by_tick.popitem(last=False)
    by_tick.move_to_end(start)
    return by_tick[start]


def _bounds_from(plan: ContactPlan, start: Instant) -> ArrivalBounds | None:
    end = start + 2 * HALF_NS
    graph = graph_at(plan, start)
    trajectory = plan.trajectory
    if graph is None:
        return None
    graph = _with_arcs(graph, *arcs_between(graph, start, end))
    if graph.fixed_ns.size or trajectory is None:
        least_ns = graph.fixed_ns
    elif trajectory.start <= start and end <= trajectory.end:
        least_ns = _least_ns(plan, trajectory, start)[graph.row]
    else:
        return None
    shortest = int(least_ns.min(initial=0))
    longest = int(least_ns.max(initial=0))
    wide = graph.fixed_ns.dtype == np.int64
    lengths: LengthArray = least_ns if wide else least_ns.astype(np.int32)
    least = Snapshot(graph.first, graph.peer, lengths, graph.ground, shortest, longest)
    return ArrivalBounds(start, end, graph, least)


def _with_arcs(graph: ContactMultigraph, first: IntArray, arcs: IntArray) -> ContactMultigraph:
    """The graph of some arcs alone; `first` is the first of each site."""
    columns: tuple[str, ...] = ("peer", "begin", "finish", "rate_bps", "row")
    if graph.fixed_ns.size:
        columns += ("fixed_ns",)
    return graph._replace(first=first, **{name: getattr(graph, name)[arcs] for name in columns})


def _least_ns(plan: ContactPlan, trajectory: Trajectory, start: Instant) -> IntArray:
    """By row of the plan: distance in the middle, less what the speed allows in half a tick."""
    least_ns = np.zeros(plan.n_contacts, dtype=np.int64)
    rows = np.flatnonzero((plan.begin < start + 2 * HALF_NS) & (start < plan.finish))
    a = plan.a[rows]
    b = plan.b[rows]
    middle = start + HALF_NS
    before, now, after = (
        positions[a] - positions[b]
        for positions in map(
            trajectory.positions_km, (middle - SECOND // 2, middle, middle + SECOND // 2)
        )
    )
    half_s = HALF_NS / SECOND
    speed = np.linalg.norm(after - before, axis=1) + GRAVITY_KM_S2 * (1 + half_s)
    least_km = np.linalg.norm(now, axis=1) - speed * half_s
    # A nanosecond less: light times are rounded.
    least_ns[rows] = np.maximum(0, np.floor(least_km / SPEED_OF_LIGHT_KM_S * SECOND) - 1)
    return least_ns


# --- the same search in plain Python ---
#
# Without a plan, and for light times that kernels cannot call; tests compare the two.

_State: TypeAlias = int
"""2 * vertex, or 2 * vertex + 1 for a ground station reached over a contact."""

_Label: TypeAlias = tuple[Instant, int]
"""(arrival, hops)."""

_Arc: TypeAlias = tuple[_State, Instant, bool]
"""(state before, departure, standing)."""


def reference_search(
    plan: ContactPlan | None, overlay: Overlay, query: ArrivalQuery, vertices: int
) -> tuple[SiteArray, ArrivalLabels]:
    """The numbers of the ground stations, and the labels that `arrival_search` makes."""
    search = _ReferenceSearch(plan, overlay, query)
    if query.source not in overlay.absent:
        search.run()
    ground = np.array([kind == "ground" for kind in (plan.kinds if plan else ())], dtype=np.bool_)
    station = np.where(ground, np.cumsum(ground) - 1, -1).astype(np.int32)
    states = vertices + int(ground.sum())
    labels = ArrivalLabels(
        when=np.full(states, FAR),
        hops=np.zeros(states, np.int32),
        before=np.full(states, query.source, np.int32),
        depart=np.zeros(states, np.int64),
        arc=np.zeros(states, np.int32),
    )

    def row(state: _State) -> int:
        return vertices + int(station[state >> 1]) if state & 1 else state >> 1

    for state in search.settled:
        n = row(state)
        labels.when[n], labels.hops[n] = search.labels[state]
        if state in search.arcs:
            before, labels.depart[n], standing = search.arcs[state]
            labels.before[n] = row(before)
            labels.arc[n] = -1 if standing else 0
    return station, labels


class _ReferenceSearch:
    """One run of the label-setting search; `settled` states have their final labels."""

    def __init__(self, plan: ContactPlan | None, overlay: Overlay, query: ArrivalQuery) -> None:
        self.plan = plan
        self.overlay = overlay
        self.query = query
        root: _State = 2 * query.source
        self.labels: dict[_State, _Label] = {root: (query.start, 0)}
        self.arcs: dict[_State, _Arc] = {}
        self.settled: dict[_State, None] = {}
        self.heap: list[tuple[Instant, int, _State]] = [(query.start, 0, root)]

    def run(self) -> None:
        while self.heap:
            now, hops, state = heappop(self.heap)
            if state in self.settled:
                continue
            self.settled[state] = None
            vertex = state >> 1
            if vertex == self.query.target:
                return
            self.take_standing_links(state, now, hops + 1)
            if self.plan is not None and vertex < self.plan.n_sites and not state & 1:
                self.take_contacts(self.plan, state, now, hops + 1)

    def take_standing_links(self, state: _State, now: Instant, hops: int) -> None:
        for peer, delay in self.overlay.standing.get(state >> 1, ()):
            if self.usable(state >> 1, peer):
                self.reach(2 * peer, (now + delay, hops), (state, now, True))

    def take_contacts(self, plan: ContactPlan, state: _State, now: Instant, hops: int) -> None:
        vertex = state >> 1
        for peer, begin, finish, rate in plan.contacts_of(vertex):
            depart = max(begin, now)
            sent = depart + transmission_ns(self.query.size_bytes, rate)
            if max(sent, depart + 1) <= finish and self.usable(vertex, peer):
                to = 2 * peer + (plan.kinds[peer] == "ground")
                arrive = sent + plan.light_time_ns(vertex, peer, depart)
                self.reach(to, (arrive, hops), (state, depart, False))

    def usable(self, vertex: int, peer: int) -> bool:
        pair = (min(vertex, peer), max(vertex, peer))
        return peer not in self.overlay.absent and pair not in self.overlay.dead

    def reach(self, to: _State, label: _Label, arc: _Arc) -> None:
        known = self.labels.get(to)
        if known is None or label < known:
            self.labels[to] = label
            self.arcs[to] = arc
            heappush(self.heap, (*label, to))
