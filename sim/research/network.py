"""A constellation's links at one instant as a directed graph with capacities, and paths in it."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import chain, pairwise
from typing import TypeAlias

import numpy as np
from scipy.sparse import csr_array

from meshd.orbits.contacts import ContactPlan
from meshd.orbits.contacts.trajectory import FloatArray, IntArray
from meshd.orbits.kernels.graph import FAR, BoolArray, Snapshot
from meshd.orbits.kernels.shortest_path import Labels, bucket_search
from meshd.orbits.sky import Sky
from meshd.orbits.sky.stations import zenith
from meshd.routing.own_rule import OwnRule
from meshd.routing.shortest_path import NS_PER_KM
from protocols.types import Instant
from sim.research.rain import Rain, SlantPath
from sim.research.study import Study

PATHS_MAX = 16
"""Maximum number of paths over which one source-target pair may split its traffic."""

Positions: TypeAlias = Callable[[IntArray, IntArray], FloatArray]
"""A function that returns the inertial position, in km, of each site at its own instant."""


@dataclass(frozen=True, slots=True, eq=False)
class Network:
    """A directed graph of the links that are up at one instant.

    Each link appears as two arcs, one per direction, leading from site `tail` to site `head`. All
    arrays except `ground` have one element per arc, sorted by tail and then by head.
    """

    tail: IntArray
    head: IntArray
    delay_ns: IntArray
    capacity_bps: FloatArray
    ground: BoolArray
    """Whether each site is a ground station. Ground stations do not forward traffic."""

    @property
    def is_ground_link(self) -> BoolArray:
        """Whether each arc starts or ends at a ground station."""
        return self.ground[self.tail] | self.ground[self.head]

    def arcs_between(self, tails: IntArray, heads: IntArray) -> IntArray:
        """Return the index of the arc from each of `tails` to the matching element of `heads`.

        Every requested arc must exist.
        """
        sites = self.ground.size
        return np.searchsorted(self.tail * sites + self.head, tails * sites + heads)

    def snapshot(self) -> Snapshot:
        """Return the graph in the format that the shortest-path kernels search."""
        first = np.searchsorted(self.tail, np.arange(self.ground.size + 1))
        longest = int(self.delay_ns.max(initial=0))
        shortest = int(self.delay_ns.min(initial=longest))
        lengths = self.delay_ns.astype(np.int32) if longest < 1 << 31 else self.delay_ns
        return Snapshot(first, self.head.astype(np.int32), lengths, self.ground, shortest, longest)


def network_at(study: Study, at: Instant, rain: Rain | None = None) -> Network:
    """Build the graph of the links that are up at time `at`, with the contact plan's rates.

    If `rain` is given, it reduces the capacity of ground links, and links in outage are omitted.
    """
    plan = study.plan
    rows = plan.open_rows(at)
    ground = np.array(plan.kinds) == "ground"
    a = plan.a[rows].astype(np.int64)
    b = plan.b[rows].astype(np.int64)
    capacity = plan.rate_bps[rows]
    if rain is not None:
        wet = ground[a] | ground[b]
        capacity[wet] *= rain_shares(study, rain, a[wet], b[wet], np.full(wet.sum(), at))
    is_up = capacity > 0
    a = a[is_up]
    b = b[is_up]
    capacity = capacity[is_up]
    tail = np.concatenate([a, b])
    head = np.concatenate([b, a])
    order = np.lexsort((head, tail))
    delay_ns = light_times_at(plan, a, b, at)
    both_directions = np.tile(delay_ns, 2)[order], np.tile(capacity, 2)[order]
    return Network(tail[order], head[order], *both_directions, ground)


def light_times_at(plan: ContactPlan, a: IntArray, b: IntArray, at: Instant) -> IntArray:
    """Return the propagation delay between sites `a[i]` and `b[i]` at time `at`.

    Delays are at least 1 ns so that no link has zero cost, which could otherwise happen in an
    imported plan without ranges.
    """
    if plan.trajectory is None:
        times = np.array([plan.light_time_ns(*ends, at) for ends in zip(a, b, strict=True)])
    else:
        positions = plan.trajectory.positions_km(at)
        times = np.linalg.norm(positions[a] - positions[b], axis=1) * NS_PER_KM
        if plan.fibre:
            fibre_ns = plan.fibre.delays_ns(a, b)
            times = np.where(fibre_ns < 0, times, fibre_ns)
    return np.asarray(np.maximum(times.round(), 1), dtype=np.int64)


def rain_shares(
    study: Study, rain: Rain, a: IntArray, b: IntArray, instants: IntArray
) -> FloatArray:
    """Return the fraction of its clear-weather rate that each ground link keeps under rain fade.

    Link i connects sites `a[i]` and `b[i]`, and is evaluated at time `instants[i]`.
    """
    trajectory = study.plan.trajectory
    assert trajectory is not None
    return rain_shares_under(study.sky, trajectory.site_positions_km, rain, (a, b), instants)


def rain_shares_under(
    sky: Sky, positions_km: Positions, rain: Rain, links: tuple[IntArray, IntArray], at: IntArray
) -> FloatArray:
    """Return the same fractions as `rain_shares`, for any source of the sites' positions."""
    stations = sky.stations
    site = np.maximum(*links)
    number = site - sky.n_satellites
    here = positions_km(site, at)
    sight = positions_km(np.minimum(*links), at) - here
    # A station's zenith has the same longitude as its position, in the inertial frame too.
    sin_latitude = zenith(stations)[number, 2]
    outwards = (sight * here)[:, :2].sum(axis=1) / np.maximum(np.hypot(*here.T[:2]), 1e-9)
    height = sight[:, 2] * sin_latitude + outwards * np.sqrt(1 - sin_latitude**2)
    elevation = np.degrees(np.arcsin(np.clip(height / np.linalg.norm(sight, axis=1), -1, 1)))
    places = np.array([(s.latitude_deg, s.altitude_km) for s in stations]).reshape(-1, 2)[number]
    link = SlantPath(places[:, 0], places[:, 1], elevation)
    return rain.rate_share(rain.fade_db(link, rain.rates_at(stations)[number], rain.frequency_ghz))


@dataclass(frozen=True, slots=True, eq=False)
class PathSet:
    """Candidate paths for a list of source-target pairs, grouped by pair with the
    shortest first.
    """

    pair: IntArray
    """Index of the source-target pair that each path belongs to."""
    arcs: csr_array
    """Sparse incidence matrix of shape (paths, arcs), with a 1 where a path uses an arc."""
    sites: Sequence[list[int]] = ()
    """The sites of each path, from its source to its target."""


def candidate_paths(network: Network, sources: IntArray, targets: IntArray, count: int) -> PathSet:
    """Find up to `count` link-disjoint paths for each source-target pair.

    The search is greedy: it takes the shortest path, removes its links, and repeats. A ground
    station's last remaining link is not removed, because a station with one antenna would otherwise
    get only one path. The two directions of a pair use the same links.
    """
    search = _DisjointSearch(network.snapshot())
    pairs = list(zip(sources.tolist(), targets.tolist(), strict=True))
    found = {ends: search.paths(*ends, count) for ends in sorted({_sorted(*p) for p in pairs})}
    numbers = []
    paths = []
    for number, (source, target) in enumerate(pairs):
        for sites in found[_sorted(source, target)]:
            numbers.append(number)
            paths.append(sites if source < target else sites[::-1])
    return _path_set(network, numbers, paths)


def paths_by_rule(
    network: Network, rule: OwnRule, sources: IntArray, targets: IntArray, at: Instant
) -> PathSet:
    """Return the path that a user's routing rule chooses for each source-target pair.

    A pair gets no path if the rule does not reach the target or uses a link that is not in
    `network`.
    """
    arcs = set(zip(network.tail.tolist(), network.head.tolist(), strict=True))
    numbers = []
    paths = []
    for number, ends in enumerate(zip(sources.tolist(), targets.tolist(), strict=True)):
        hops, why, _ = rule.follow(ends, at)
        sites = [ends[0], *(hop.node for hop in hops)]
        if not why and arcs.issuperset(pairwise(sites)):
            numbers.append(number)
            paths.append(sites)
    return _path_set(network, numbers, paths)


def _path_set(network: Network, numbers: list[int], paths: list[list[int]]) -> PathSet:
    tails, heads = (
        np.fromiter(chain.from_iterable(path[part] for path in paths), np.int64)
        for part in (slice(-1), slice(1, None))
    )
    first = np.cumsum([0, *(len(path) - 1 for path in paths)])
    entries = np.ones(tails.size), network.arcs_between(tails, heads), first
    shape = len(paths), network.tail.size
    return PathSet(np.array(numbers, dtype=np.int64), csr_array(entries, shape=shape), paths)


def _sorted(a: int, b: int) -> tuple[int, int]:
    return (a, b) if a < b else (b, a)


class _DisjointSearch:
    """Greedy search for link-disjoint shortest paths.

    To exclude a link without rebuilding the graph, the search turns both of its arcs into
    self-loops, and restores them afterwards.
    """

    def __init__(self, snapshot: Snapshot) -> None:
        self._snapshot = snapshot
        self._links: list[int] = np.diff(snapshot.first).tolist()
        tails = np.repeat(np.arange(len(self._links)), self._links).tolist()
        arcs = zip(tails, snapshot.peer.tolist(), strict=True)
        self._arc = {ends: arc for arc, ends in enumerate(arcs)}
        self._tree: tuple[int, Labels] | None = None

    def paths(self, source: int, target: int, count: int) -> list[list[int]]:
        snapshot = self._snapshot
        if self._tree is None or self._tree[0] != source:
            self._tree = source, bucket_search(snapshot, source)
        labels = self._tree[1]
        paths = list[list[int]]()
        taken: list[tuple[int, int]] = []
        while (path := _path_to(labels, source, target)) and path not in paths:
            paths.append(path)
            if len(paths) == count:
                break
            first = int(snapshot.ground[source] and self._links[source] <= len(paths))
            last = len(path) - int(snapshot.ground[target] and self._links[target] <= len(paths))
            for a, b in zip(path[first:last], path[first + 1 : last], strict=False):
                snapshot.peer[self._arc[a, b]] = a
                snapshot.peer[self._arc[b, a]] = b
                taken.append((a, b))
            labels = bucket_search(snapshot, source)
        for a, b in taken:
            snapshot.peer[self._arc[a, b]] = b
            snapshot.peer[self._arc[b, a]] = a
        return paths


def _path_to(labels: Labels, source: int, target: int) -> list[int]:
    if labels.key[target] == FAR:
        return []
    before = labels.before.item
    sites = [target]
    while sites[-1] != source:
        sites.append(before(sites[-1]))
    return sites[::-1]
