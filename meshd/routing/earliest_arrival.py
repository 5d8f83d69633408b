"""Earliest-arrival Dijkstra over a contact plan, as in contact graph routing (CCSDS 734.3-B-1).

A route may wait at a site for a future contact, and each hop takes the light time at the moment of
its departure. `earliest_arrival` searches from a source to all sites. `earliest_arrival_at` uses A*
to search for one target. Both return an `ArrivalTree`.

Dijkstra's algorithm is exact here because links have the FIFO property: leaving later never means
arriving earlier. Light time changes by at most 2 v/c = 5e-5 s/s, so this holds within one contact.
A large transfer needs a contact that lasts long enough. The search takes the best of all such
contacts between two sites, which preserves the property.
"""

import math
from collections import OrderedDict
from dataclasses import dataclass, field
from heapq import heappop, heappush
from typing import NamedTuple, TypeAlias

import numpy as np

from meshd.orbits.contacts.plan import ContactPlan
from meshd.orbits.contacts.trajectory import IntArray, Trajectory
from meshd.orbits.kernels import is_numba_loaded
from meshd.orbits.kernels.a_star import a_star_search
from meshd.orbits.kernels.earliest_arrival import (
    NOBODY,
    ArrivalLabels,
    ArrivalQuery,
    Corrections,
    arrival_search,
)
from meshd.orbits.kernels.graph import (
    FAR,
    ContactMultigraph,
    LengthArray,
    SiteArray,
    Snapshot,
)
from meshd.orbits.kernels.shortest_path import bucket_search
from meshd.routing.graph import NO_GRAPH, excerpt_at, graph_at, graph_between, has_positions
from meshd.routing.overlay import EMPTY, Overlay
from protocols.types import SECOND, SPEED_OF_LIGHT_KM_S, Duration, Instant

TICK_NS = 10 * SECOND
"""Length of a tick, the period in which all departures share one set of A* lower bounds."""

REST_NS = 2 * SECOND
"""Time after the end of a tick for which its A* bounds still hold, so that a path that starts late
in the tick can finish. Light circles the Earth in less.
"""

HALF_NS = (TICK_NS + REST_NS) // 2
"""Half of the period for which the A* bounds of one tick hold."""

GRAVITY_KM_S2 = 0.02
"""Upper bound on the relative acceleration of two satellites (9.8 m/s2 each at ground level)."""

BOUNDS_MAX = 12
"""Maximum number of ticks whose A* bounds are cached per plan.

Searches start both at the present and at the time when a reply may leave. That is about twenty
seconds ahead, or more than a minute on slow computers.
"""

PLAIN_VERTICES_MAX = 8
"""Size of the largest mesh without a contact plan that is always searched in plain Python.

Larger meshes use the compiled kernel, provided that the process has already loaded Numba.
"""

SEARCHES_MAX = 64
"""Maximum number of searches over standing links that are cached per overlay."""

TARGETS_MAX = 512
"""Maximum number of targets whose A* lower bounds are cached per tick."""

_FAR = int(FAR)
"""The arrival time `FAR` of an unreachable vertex, as a Python int for fast comparisons."""


class ArrivalHop(NamedTuple):
    """One hop of a path: it leaves the previous vertex at `depart` and reaches `node` at
    `arrive`.
    """

    node: int
    depart: Instant
    arrive: Instant
    standing: bool
    """True if the hop uses a standing (always open) link instead of a planned contact."""


@dataclass(frozen=True, slots=True, eq=False)
class ArrivalTree:
    """The result of an earliest-arrival search: the fastest path from one source to each vertex.

    The vertices are the sites of the plan, followed by the nodes that have only standing links. A
    search that stopped at its target knows only the vertices that it had settled by then, and
    reports all others as unreachable.
    """

    source: int
    start: Instant
    vertices: int
    station: SiteArray = field(repr=False)
    """Index of each site among the ground stations that do not relay, or -1 if it relays."""
    labels: ArrivalLabels = field(repr=False)
    _first_hops: dict[int, ArrivalHop] = field(default_factory=dict, init=False, repr=False)
    """Cache for `first_hop`, because a router asks for the same vertex many times in a tick."""

    def arrival(self, vertex: int) -> Instant | None:
        """Return when the last bit of the transfer reaches `vertex`, or None if it never does."""
        state = self.state(vertex)
        return None if state is None else self.labels.when.item(state)

    def hops(self, vertex: int) -> int | None:
        """Return the number of links to `vertex`: 0 for the source, None if it is unreachable."""
        state = self.state(vertex)
        return None if state is None else int(self.labels.hops[state])

    def first_hop(self, vertex: int) -> ArrivalHop | None:
        """Return the first hop towards `vertex`, or None if it is the source or unreachable."""
        if (known := self._first_hops.get(vertex)) is not None:
            return known
        state = self.state(vertex)
        before = self.labels.before
        if state is None or state == self.source:
            return None
        while (last := before.item(state)) != self.source:
            state = last
        hop = self._first_hops[vertex] = self.last_hop(state)
        return hop

    def path(self, vertex: int) -> tuple[ArrivalHop, ...]:
        """Return the hops to `vertex` in order, or () if it is the source or unreachable."""
        state = self.state(vertex)
        hops = []
        while state is not None and state != self.source:
            hops.append(self.last_hop(state))
            state = int(self.labels.before[state])
        return tuple(reversed(hops))

    def reached(self) -> tuple[int, ...]:
        """Return the reachable vertices in ascending order."""
        return tuple(np.flatnonzero(self.arrivals() != FAR).tolist())

    def arrivals(self) -> IntArray:
        """Return the arrival time at every vertex, with `FAR` for unreachable ones."""
        when = self.labels.when[: self.vertices].copy()
        stations = np.flatnonzero(self.station >= 0)
        over_contacts = self.labels.when[self.vertices :]
        when[stations] = np.minimum(when[stations], over_contacts)
        return when

    def state(self, vertex: int) -> int | None:
        """Return the index in `labels` of the earliest arrival at `vertex`, or None if unreachable.

        A ground station has a second search state for arrivals over a planned contact, because from
        there a path may continue only over a standing link.
        """
        when = self.labels.when.item  # Python integers compare faster than NumPy's.
        hops = self.labels.hops.item
        if not 0 <= vertex < self.vertices:
            return None
        state = vertex
        if vertex < self.station.size and self.station.item(vertex) >= 0:
            other = self.vertices + int(self.station[vertex])
            if (when(other), hops(other)) < (when(state), hops(state)) or when(state) == _FAR:
                state = other
        return None if when(state) == _FAR else state

    def last_hop(self, state: int) -> ArrivalHop:
        """Return the last hop of the path to a search state, which is an index into `labels`."""
        vertex = state
        labels = self.labels
        if state >= self.vertices:
            vertex = int(np.flatnonzero(self.station == state - self.vertices)[0])
        depart = labels.depart.item(state)
        arrive = labels.when.item(state)
        return ArrivalHop(vertex, depart, arrive, labels.arc.item(state) < 0)


def earliest_arrival(
    plan: ContactPlan | None,
    source: int,
    start: Instant,
    overlay: Overlay = EMPTY,
    target: int | None = None,
    size_bytes: int = 0,
) -> ArrivalTree:
    """Find the earliest arrival at every vertex for data that is ready at `source` at `start`.

    A hop departs as soon as the data is ready and the contact is open, and takes the light time at
    its departure. A site that is not among `plan.relays` relays only from or to a standing link.
    Of the paths that reach each of their vertices earliest, the one with fewer hops wins, and then
    the one through the lower vertex.

    Args:
        plan: The contact plan, or None if only standing links exist.
        overlay: Absent and drained vertices, dead links and standing links.
        target: If given, the search stops as soon as this vertex is settled.
        size_bytes: Size of the transfer. Each relay receives all of it before forwarding (store and
            forward), and its transmission must end before the contact does. Standing links have no
            known rate, so they add only their delay.
    """
    goal = NOBODY if target is None else target
    if overlay.drained and target is not None:
        overlay = overlay.between(source, target)
    usable = overlay.leaving(source) if overlay.drained else overlay
    corrections = usable.columns(max(plan.n_sites if plan else 0, source + 1, goal + 1))
    vertices = corrections.absent.size
    query = ArrivalQuery(source, start, size_bytes, goal)
    if plan is None and (vertices <= PLAIN_VERTICES_MAX or not is_numba_loaded()):
        return _over_standing_links(usable, query, vertices)
    if plan is None:
        return _tree_in(NO_GRAPH, corrections, query)
    graph = graph_at(plan, start)
    if graph is None:
        station, labels = reference_search(plan, overlay, query, vertices)
        return ArrivalTree(source, start, vertices, station, labels)
    near, end = excerpt_at(plan, graph, start)
    tree = _tree_in(near, corrections, query, overlay.drained)
    if end == _FAR or _latest_arrival(tree, corrections, target) < end:
        return tree
    return _tree_in(graph, corrections, query, overlay.drained)


def _tree_in(
    graph: ContactMultigraph,
    corrections: Corrections,
    query: ArrivalQuery,
    drained: frozenset[int] = frozenset(),
) -> ArrivalTree:
    if drained:
        graph = _without_departures(graph, drained - {query.source})
    labels = arrival_search(graph, corrections, query)
    return ArrivalTree(query.source, query.start, corrections.absent.size, graph.station, labels)


def _without_departures(graph: ContactMultigraph, vertices: frozenset[int]) -> ContactMultigraph:
    """Return a copy of a graph in which contacts lead into some vertices, but not out of them."""
    finish = graph.finish.copy()
    for site in sorted(vertices):
        if site < graph.station.size:
            arcs = slice(graph.first[site], graph.first[site + 1])
            finish[arcs] = graph.begin[arcs]
    finish.flags.writeable = graph.finish.flags.writeable  # Numba compiles anew for another flag.
    return graph._replace(finish=finish)


def _latest_arrival(tree: ArrivalTree, corrections: Corrections, target: int | None) -> Instant:
    """Return the arrival at the target, or else at the last vertex that is not absent.

    The result is `FAR` if that vertex was not reached.
    """
    if target is None:
        return int(tree.arrivals().max(initial=tree.start, where=~corrections.absent))
    arrival = tree.arrival(target)
    return _FAR if arrival is None else arrival


def _over_standing_links(overlay: Overlay, query: ArrivalQuery, vertices: int) -> ArrivalTree:
    """Search a mesh that has only standing links, in plain Python.

    Such paths do not depend on time, so the search is cached in the overlay and its times are
    shifted to the query's start.
    """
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
    """Find the earliest arrival at one target, like `earliest_arrival` but faster.

    Only the target's path in the returned tree is meaningful. The search uses A*, which settles few
    sites off that path, but needs lower bounds on the remaining time. There are none for standing
    links, whose delay may be less than the light time, or for paths that wait beyond the current
    ten-second tick. In those cases it falls back to Dijkstra's algorithm.
    """
    if plan is not None and not overlay.standing and max(source, target) < plan.n_sites:
        bounds = arrival_bounds_at(plan, start)
        query = ArrivalQuery(source, start, size_bytes, target)
        tree = None if bounds is None else search_to(bounds, overlay, query)
        if tree is not None:
            return tree
    return earliest_arrival(plan, source, start, overlay, target, size_bytes)


def search_to(bounds: ArrivalBounds, overlay: Overlay, query: ArrivalQuery) -> ArrivalTree | None:
    """Run A* to the query's target. Return None if no path arrives while the bounds hold.

    The result equals that of the full Dijkstra search, including ties. The labels are the same
    because the heuristic is consistent: a bound never drops by more than the hop takes. If two
    paths reach a site with equal labels, A* keeps the predecessor that Dijkstra would settle first.
    It stops only when no open state could reach the target equally early.
    """
    n_sites = bounds.graph.station.size
    corrections = overlay.between(query.source, query.target).columns(n_sites)
    least = bounds.lower_bounds(query.target)
    if least.item(query.source) >= _FAR:
        return None
    labels = a_star_search(bounds.graph, corrections, query, least, bounds.end)
    if labels.when.item(query.target) == _FAR:
        return None
    return ArrivalTree(query.source, query.start, n_sites, bounds.graph.station[:0], labels)


def transmission_ns(size_bytes: int, rate_bps: float) -> Duration:
    """Return the time needed to send `size_bytes` at `rate_bps`, rounded up."""
    return math.ceil(size_bytes * 8 / rate_bps * SECOND) if size_bytes > 0 else 0


# --- lower bounds for a search to one target ---
#
# The bounds depend only on the plan, so all nodes in a process share them. Dead links and absent
# sites can only make paths longer, so the bounds also hold under a node's overlay.


@dataclass(frozen=True, slots=True, eq=False)
class ArrivalBounds:
    """The contacts that are open at some time in one tick, with lower bounds for A* searches.

    The bounds hold during [start, end), which is the tick plus `REST_NS`.
    """

    start: Instant
    end: Instant
    graph: ContactMultigraph
    least: Snapshot
    """A static graph in which all these contacts are open at once, each weighted with a lower bound
    on its light time.
    """
    _targets: OrderedDict[int, IntArray] = field(default_factory=OrderedDict)

    def lower_bounds(self, target: int) -> IntArray:
        """Return the A* heuristic: a lower bound on the time from each site to `target`, in ns.

        Sites that cannot reach the target get `FAR`. The result is cached.
        """
        length = self._targets.get(target)
        if length is None:
            length = self._targets[target] = bucket_search(self.least, target).length
            if len(self._targets) > TARGETS_MAX:
                self._targets.popitem(last=False)
        return length


def arrival_bounds_at(plan: ContactPlan, at: Instant) -> ArrivalBounds | None:
    """Return the A* bounds for the tick that contains `at`, from the plan's LRU cache.

    Returns:
        None if the plan's light times come from a Python function that compiled code cannot call,
            or if the trajectory does not cover the tick.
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
    excerpt = excerpt_at(plan, graph, start)
    graph = graph_between(excerpt.graph if end <= excerpt.end else graph, start, end)
    if not has_positions(graph) or trajectory is None:
        least_ns = graph.fixed_ns
    elif trajectory.start <= start and end <= trajectory.end:
        least_ns = _least_ns(plan, trajectory, graph.row, start)
    else:
        return None
    shortest = int(least_ns.min(initial=0))
    longest = int(least_ns.max(initial=0))
    wide = graph.fixed_ns.dtype == np.int64
    lengths: LengthArray = least_ns if wide else least_ns.astype(np.int32)
    least = Snapshot(graph.first, graph.peer, lengths, graph.ground, shortest, longest)
    return ArrivalBounds(start, end, graph, least)


def _least_ns(
    plan: ContactPlan, trajectory: Trajectory, rows: SiteArray, start: Instant
) -> IntArray:
    """Return a lower bound on the light time of each contact in `rows`, in the tick from `start`.

    The bound is the distance in the middle of the period, minus the most by which the two sites can
    approach each other in half of the period.
    """
    instants = start + HALF_NS + np.array([-SECOND // 2, 0, SECOND // 2])
    positions = np.array([trajectory.positions_km(at) for at in instants.tolist()])
    before, now, after = positions.take(plan.a[rows], axis=1) - positions.take(plan.b[rows], axis=1)
    half_s = HALF_NS / SECOND
    speed = np.linalg.norm(after - before, axis=1) + GRAVITY_KM_S2 * (1 + half_s)
    least_km = np.linalg.norm(now, axis=1) - speed * half_s
    # Subtract a nanosecond, because light times are rounded.
    least_ns: IntArray = np.maximum(
        0, np.floor(least_km / SPEED_OF_LIGHT_KM_S * SECOND) - 1
    ).astype(np.int64)
    return least_ns


# --- the same search in plain Python ---
#
# Used when there is no plan, or when the light times come from a function that kernels cannot call.
# Tests compare it with the kernel.

_State: TypeAlias = int
"""A search state: `2 * vertex`, or `2 * vertex + 1` for a station reached over a contact."""

_Label: TypeAlias = tuple[Instant, int]
"""The best known arrival time and hop count of a search state, compared in that order."""

_Arc: TypeAlias = tuple[_State, Instant, bool]
"""The hop into a search state: previous state, departure time, and whether the link is standing."""


def reference_search(
    plan: ContactPlan | None, overlay: Overlay, query: ArrivalQuery, vertices: int
) -> tuple[SiteArray, ArrivalLabels]:
    """Run the earliest-arrival search in plain Python instead of the compiled kernel.

    Returns:
        The index of each site among the ground stations (-1 for a satellite), and the labels in the
            same layout as those of the kernel `arrival_search`.
    """
    search = _ReferenceSearch(plan, overlay, query)
    if query.source not in overlay.absent:
        search.run()
    ground = ~np.array(plan.relays if plan else (), dtype=np.bool_)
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
    """One run of earliest-arrival Dijkstra. The labels of states in `settled` are final."""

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
            if vertex in self.overlay.drained and vertex != self.query.source:
                continue
            self.take_standing_links(state, now, hops + 1)
            if self.plan is not None and vertex < self.plan.n_sites and not state & 1:
                self.take_contacts(self.plan, state, now, hops + 1)

    def take_standing_links(self, state: _State, now: Instant, hops: int) -> None:
        for peer, delay in self.overlay.standing.get(state >> 1, ()):
            if self.usable(state >> 1, peer):
                self.reach(2 * peer, (now + delay, hops), (state, now, True))

    def take_contacts(self, plan: ContactPlan, state: _State, now: Instant, hops: int) -> None:
        vertex = state >> 1
        for peer, begin, finish, rate in plan.contacts_of(vertex).ending_after(now):
            depart = max(begin, now)
            sent = depart + transmission_ns(self.query.size_bytes, rate)
            if max(sent, depart + 1) <= finish and self.usable(vertex, peer):
                to = 2 * peer + (not plan.relays[peer])
                arrive = sent + plan.light_time_ns(vertex, peer, depart)
                self.reach(to, (arrive, hops), (state, depart, False))

    def usable(self, vertex: int, peer: int) -> bool:
        pair = (min(vertex, peer), max(vertex, peer))
        return peer not in self.overlay.absent and pair not in self.overlay.dead

    def reach(self, to: _State, label: _Label, arc: _Arc) -> None:
        """Relax an arc: record `label` for the state `to` if it beats the best one so far."""
        known = self.labels.get(to)
        if known is None or label < known:
            self.labels[to] = label
            self.arcs[to] = arc
            heappush(self.heap, (*label, to))
