"""Snapshot routing: the best path over the links that are open at one instant, without waiting.

`snapshot_route` finds the path between two sites, and `snapshot_tree` the paths from one site to
all others. An `Objective` defines the cost to minimise: delay, hops or energy. The cost of a path
is the sum of the costs of its links.
"""

import math
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from heapq import heappop, heappush
from itertools import pairwise
from typing import Any

import numpy as np

from meshd.orbits.contacts.plan import ContactPlan
from meshd.orbits.contacts.trajectory import FloatArray, IntArray
from meshd.orbits.kernels.graph import FAR, ContactMultigraph, SiteArray, snapshot_at
from meshd.orbits.kernels.link_lengths import LengthBounds
from meshd.orbits.kernels.shortest_path import HOP_BITS, Labels, bucket_search
from meshd.routing.graph import graph_of
from protocols.errors import InputError
from protocols.types import SECOND, SPEED_OF_LIGHT_KM_S, Duration, Instant, light_time

NS_PER_KM = SECOND / SPEED_OF_LIGHT_KM_S
"""Time that light takes to travel one kilometre in a vacuum."""

ENERGY_RANGE_KM = 2_000.0
"""Range at which transmitting takes as much energy as the fixed part of a hop.

The fixed part is receiving, switching and pointing.
"""


@dataclass(frozen=True, slots=True)
class Objective:
    """A cost function for routing. A link of light time `l` costs `hop + linear * l + square *
    l**2`.

    Light times and costs are in nanoseconds. No link costs less than its light time, so the
    straight line to the target is an admissible A* heuristic for every objective.
    """

    name: str
    hop: float
    linear: float
    square: float

    def cost(self, light_ns: Any) -> Any:
        """Return the cost of a link with this light time, or an array of costs for an array."""
        return self.hop + light_ns * (self.linear + self.square * light_ns)

    def whole_cost(self, light_ns: Duration) -> int:
        """Return a link's cost rounded to an integer, so that all CPUs rank paths identically."""
        return light_ns if self is DELAY else round(self.cost(light_ns))

    def path_cost(self, light_ns: Iterable[Duration]) -> int:
        """Return the total integer cost of a path whose links have these light times."""
        return sum(map(self.whole_cost, light_ns))

    def costs(self, lengths: LengthBounds) -> tuple[FloatArray, FloatArray]:
        """Return the cost of each link at the start and at the end of a time span, in ns."""
        begin = lengths.begin_km * NS_PER_KM
        finish = lengths.finish_km * NS_PER_KM
        return self.cost(begin), self.cost(finish)

    def curvature(self, lengths: LengthBounds) -> tuple[FloatArray, FloatArray]:
        """Bound the second derivative of each link's cost over a time span.

        The second derivative of a link's length is `across^2 / length` plus the relative
        acceleration along the link, where `across` is the relative speed across it. It is therefore
        never less than minus the magnitude of that acceleration (`pull`).

        Returns:
            The largest upward and downward curvature of each link, in ns/s^2. Both are >= 0.
        """
        least_km = np.maximum(lengths.least_km, 1e-9)  # avoids a NaN from dividing by zero
        up = NS_PER_KM * (lengths.speed_km_s**2 / least_km + lengths.pull_km_s2)
        down = NS_PER_KM * lengths.pull_km_s2
        square = 2 * self.square * NS_PER_KM**2
        if square:
            swing = lengths.most_km * lengths.pull_km_s2
            return square * (lengths.speed_km_s**2 + swing), square * swing
        return self.linear * up, self.linear * down


DELAY = Objective("delay", 0.0, 1.0, 0.0)
"""The default objective, which minimises the total light time."""

HOPS = Objective("hops", 1e10, 1.0, 0.0)
"""The objective that minimises the number of hops, and then the light time.

One hop costs more than the light time of any path.
"""

_ENERGY_NS = float(light_time(ENERGY_RANGE_KM))
"""Fixed energy cost of a hop, expressed as the light time of `ENERGY_RANGE_KM`."""

ENERGY = Objective("energy", _ENERGY_NS, 0.0, 1 / _ENERGY_NS)
"""The objective that minimises energy: a fixed cost per hop, plus a cost for transmitting.

A beam spreads, so the cost of transmitting grows with the square of the range.
"""

OBJECTIVES = {objective.name: objective for objective in (DELAY, HOPS, ENERGY)}
"""The built-in objectives, keyed by the name that `--by` takes."""


def objective_of(name: str) -> Objective:
    """Return the objective with this name, ignoring case.

    Raises:
        InputError: "bad-objective" if the name is unknown.
    """
    objective = OBJECTIVES.get(name.strip().lower())
    if objective is None:
        known = ", ".join(OBJECTIVES)
        message = f"unknown objective {name!r}; use one of {known}, or stable with --timeline"
        raise InputError("bad-objective", message)
    return objective


def energy_hops(cost_ns: float) -> float:
    """Convert an `ENERGY` cost to multiples of the fixed cost of one hop."""
    return cost_ns / _ENERGY_NS


@dataclass(frozen=True, slots=True)
class SnapshotRoute:
    """The best path between two sites at one instant, including both ends, and its light time."""

    source: int
    target: int
    at: Instant
    one_way_ns: Duration
    path: tuple[int, ...]

    @property
    def rtt_ns(self) -> Duration:
        return 2 * self.one_way_ns


def snapshot_route(
    plan: ContactPlan, source: int, target: int, at: Instant, objective: Objective = DELAY
) -> SnapshotRoute | None:
    """Return the cheapest path over the links that are open at `at`, or None if there is none.

    Only `plan.relays` relay. Link costs are computed from the light times at `at` and summed as
    integers. Ties go to the path with fewer hops, then to lower site numbers, compared from the
    target backwards.

    For delay, the compiled kernel builds the whole tree faster than Python finds one path. Other
    objectives use A*, with the straight line to the target as the heuristic.
    """
    graph = graph_of(plan) if objective is DELAY else None
    if graph is None:
        return _a_star(plan, source, target, at, objective)
    tree = snapshot_tree(graph, source, at)
    length = tree.one_way_ns(target)
    return None if length is None else SnapshotRoute(source, target, at, length, tree.path(target))


def light_times(plan: ContactPlan, path: Sequence[int], at: Instant) -> list[Duration]:
    """Return the light time of each link of a path at one instant."""
    return [plan.light_time_ns(a, b, at) for a, b in pairwise(path)]


@dataclass(frozen=True, slots=True, eq=False)
class SnapshotTree:
    """The shortest-path tree, by light time, from one source to all sites at one instant."""

    source: int
    at: Instant
    labels: Labels

    @property
    def length_ns(self) -> IntArray:
        """Light time from the source to each site.

        An unreachable site has `FAR`, and its entries in `hops` and `before` are meaningless.
        """
        return self.labels.length

    @property
    def hops(self) -> IntArray:
        """Number of links on the path to each site."""
        return self.labels.hops

    @property
    def before(self) -> SiteArray:
        """The predecessor of each site on its path from the source."""
        return self.labels.before

    def one_way_ns(self, target: int) -> Duration | None:
        """Return the light time along the path to `target`, or None if it is unreachable."""
        key = int(self.labels.key[target])
        return None if key == FAR else key >> HOP_BITS

    def path(self, target: int) -> tuple[int, ...]:
        """Return the sites on the path to `target`, with both ends, or () if it is unreachable."""
        if self.one_way_ns(target) is None:
            return ()
        sites = [target]
        while sites[-1] != self.source:
            sites.append(int(self.before[sites[-1]]))
        return tuple(reversed(sites))


def snapshot_tree(graph: ContactMultigraph, source: int, at: Instant) -> SnapshotTree:
    """Return the shortest paths from `source` to all sites over the links that are open at `at`.

    Link lengths are the light times at `at`, summed in whole nanoseconds.
    Ties go to the path with fewer hops, then to lower site numbers, compared from the end
    backwards.
    """
    return SnapshotTree(source, at, bucket_search(snapshot_at(graph, at), source))


def _a_star(
    plan: ContactPlan, source: int, target: int, at: Instant, objective: Objective
) -> SnapshotRoute | None:
    relays = plan.relays
    light = plan.light_time_ns
    contacts_of = plan.contacts_of
    cost = objective.whole_cost
    ahead = _straight_line(plan, target, at)
    labels: dict[int, tuple[int, int, int]] = {source: (0, 0, source)}  # length, hops, before
    settled: set[int] = set()
    heap = [(ahead(source), 0, source)]
    while heap:
        _, hops, site = heappop(heap)
        if site in settled:
            continue
        length, hops, _ = labels[site]
        if site == target:
            sites = [target]
            while sites[-1] != source:
                sites.append(labels[sites[-1]][2])
            path = tuple(reversed(sites))
            return SnapshotRoute(source, target, at, sum(light_times(plan, path, at)), path)
        settled.add(site)
        if site != source and not relays[site]:
            continue
        for peer, begin, finish, _rate in contacts_of(site).near(at):
            if begin > at:
                break
            if finish <= at or peer in settled or not (relays[peer] or peer == target):
                continue
            label = (length + cost(light(site, peer, at)), hops + 1, site)
            known = labels.get(peer)
            if known is None or label < known:
                labels[peer] = label
                heappush(heap, (label[0] + ahead(peer), hops + 1, peer))
    return None


def _straight_line(plan: ContactPlan, target: int, at: Instant) -> Callable[[int], int]:
    """Return the A* heuristic: a function that bounds the cost from a site to `target`, in ns.

    The bound is the straight-line light time, reduced by a factor of 1e-5. It therefore drops by
    less than a link's length over any link, and A* settles each site only once. For a plan without
    positions it is always 0.
    """
    trajectory = plan.trajectory
    if trajectory is None:
        return lambda site: 0
    position = trajectory.position_km
    end = position(target, at)
    ns_per_km = NS_PER_KM * (1 - 1e-5)
    return lambda site: int(math.dist(position(site, at), end) * ns_per_km)
