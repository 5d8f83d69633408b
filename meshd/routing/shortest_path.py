"""The best path between two sites at an instant, over the links that are open then.

`snapshot_route` finds it and `snapshot_tree` those to all sites. An `Objective` says what is best:
least delay, fewest hops or least energy. The cost of a path is the sum over its links.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from heapq import heappop, heappush
from itertools import pairwise
from typing import Any

import numpy as np

from meshd.contacts.plan import ContactPlan
from meshd.contacts.trajectory import FloatArray, IntArray
from meshd.kernels.graph import FAR, ContactMultigraph, SiteArray, snapshot_at
from meshd.kernels.link_lengths import LengthBounds
from meshd.kernels.shortest_path import HOP_BITS, Labels, bucket_search
from meshd.routing.graph import graph_of
from protocols.errors import InputError
from protocols.types import SECOND, SPEED_OF_LIGHT_KM_S, Duration, Instant, light_time

NS_PER_KM = SECOND / SPEED_OF_LIGHT_KM_S

ENERGY_RANGE_KM = 2_000.0
"""At this range sending costs as much as being a hop: receiving, switching, pointing."""


@dataclass(frozen=True, slots=True)
class Objective:
    """The cost of a link with light time `l`: `hop + linear * l + square * l**2`.

    All are in nanoseconds, and no cost is less than the link's light time, so the straight line to
    the target is a lower bound under every objective.
    """

    name: str
    hop: float
    linear: float
    square: float

    def cost(self, light_ns: Any) -> Any:
        """The cost of a link of this light time: a number or an array, as that is."""
        return self.hop + light_ns * (self.linear + self.square * light_ns)

    def whole_cost(self, light_ns: Duration) -> int:
        """The cost in whole nanoseconds, so that every processor orders paths alike."""
        return light_ns if self is DELAY else round(self.cost(light_ns))

    def path_cost(self, light_ns: Iterable[Duration]) -> int:
        """The cost of a path whose links have these light times."""
        return sum(map(self.whole_cost, light_ns))

    def costs(self, lengths: LengthBounds) -> tuple[FloatArray, FloatArray]:
        """The costs of links at the begin and at the finish of a span, ns."""
        begin = lengths.begin_km * NS_PER_KM
        finish = lengths.finish_km * NS_PER_KM
        return self.cost(begin), self.cost(finish)

    def curvature(self, lengths: LengthBounds) -> tuple[FloatArray, FloatArray]:
        """How much at most the costs of links curve up and down over a span, ns / s^2 (both >= 0).

        A length's second derivative is (across^2 + along . pull) / length with `across` the
        relative speed across the line: never less than -pull.
        """
        least_km = np.maximum(lengths.least_km, 1e-9)  # as good as infinite, and no NaN follows
        up = NS_PER_KM * (lengths.speed_km_s**2 / least_km + lengths.pull_km_s2)
        down = NS_PER_KM * lengths.pull_km_s2
        square = 2 * self.square * NS_PER_KM**2
        if square:
            swing = lengths.most_km * lengths.pull_km_s2
            return square * (lengths.speed_km_s**2 + swing), square * swing
        return self.linear * up, self.linear * down


DELAY = Objective("delay", 0.0, 1.0, 0.0)

HOPS = Objective("hops", 1e10, 1.0, 0.0)
"""A hop costs more than the light time of any path: of the paths with fewest hops the quickest."""

_ENERGY_NS = float(light_time(ENERGY_RANGE_KM))
ENERGY = Objective("energy", _ENERGY_NS, 0.0, 1 / _ENERGY_NS)
"""Light spreads, so sending over a link costs as the square of its range."""

OBJECTIVES = {objective.name: objective for objective in (DELAY, HOPS, ENERGY)}


def objective_of(name: str) -> Objective:
    """The objective of this name. Raises InputError "bad-objective"."""
    objective = OBJECTIVES.get(name.strip().lower())
    if objective is None:
        known = ", ".join(OBJECTIVES)
        message = (
            f"no objective is called {name!r}; write one of {known}, or stable over a timeline"
        )
        raise InputError("bad-objective", message)
    return objective


def energy_hops(cost_ns: float) -> float:
    """An energy cost in units of what a hop costs without its sending."""
    return cost_ns / _ENERGY_NS


@dataclass(frozen=True, slots=True)
class SnapshotRoute:
    """The shortest path between two sites at one instant, ends included, and its light time."""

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
    """The path of least cost at an instant, relayed by satellites only, or None.

    Costs are of the light times at `at`, summed in whole nanoseconds. Ties go to fewer hops, then
    to lower sites, from the end backwards. For delay a kernel makes the whole tree sooner than
    Python finds one path; other objectives take A* under the straight line to the target.
    """
    graph = graph_of(plan) if objective is DELAY else None
    if graph is None:
        return _a_star(plan, source, target, at, objective)
    tree = snapshot_tree(graph, source, at)
    length = tree.one_way_ns(target)
    return None if length is None else SnapshotRoute(source, target, at, length, tree.path(target))


def light_times(plan: ContactPlan, path: Sequence[int], at: Instant) -> list[Duration]:
    """The light time of each link of a path at an instant."""
    return [plan.light_time_ns(a, b, at) for a, b in pairwise(path)]


@dataclass(frozen=True, slots=True, eq=False)
class SnapshotTree:
    """The paths of least light time from a source to all sites."""

    source: int
    at: Instant
    labels: Labels

    @property
    def length_ns(self) -> IntArray:
        """By site; FAR for sites out of reach, where `hops` and `before` mean nothing."""
        return self.labels.length

    @property
    def hops(self) -> IntArray:
        """By site, the number of links to it."""
        return self.labels.hops

    @property
    def before(self) -> SiteArray:
        """By site, the site before it on the path."""
        return self.labels.before

    def one_way_ns(self, target: int) -> Duration | None:
        """Light time to a site, or None out of reach."""
        key = int(self.labels.key[target])
        return None if key == FAR else key >> HOP_BITS

    def path(self, target: int) -> tuple[int, ...]:
        """The sites on the path, both ends included; empty out of reach."""
        if self.one_way_ns(target) is None:
            return ()
        sites = [target]
        while sites[-1] != self.source:
            sites.append(int(self.before[sites[-1]]))
        return tuple(reversed(sites))


def snapshot_tree(graph: ContactMultigraph, source: int, at: Instant) -> SnapshotTree:
    """The shortest paths from a site to all at an instant, relayed by satellites only.

    Lengths are light times at `at`, summed in whole nanoseconds. Ties go to fewer hops, then to
    lower sites, from the end backwards.
    """
    return SnapshotTree(source, at, bucket_search(snapshot_at(graph, at), source))


def _a_star(
    plan: ContactPlan, source: int, target: int, at: Instant, objective: Objective
) -> SnapshotRoute | None:
    kinds = plan.kinds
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
        if site != source and kinds[site] == "ground":
            continue
        for peer, begin, finish, _rate in contacts_of(site):
            if begin > at:
                break
            if finish <= at or peer in settled or (kinds[peer] == "ground" and peer != target):
                continue
            label = (length + cost(light(site, peer, at)), hops + 1, site)
            known = labels.get(peer)
            if known is None or label < known:
                labels[peer] = label
                heappush(heap, (label[0] + ahead(peer), hops + 1, peer))
    return None


def _straight_line(plan: ContactPlan, target: int, at: Instant) -> Callable[[int], int]:
    """A lower bound, in ns, of the path from a site to the target; 0 for a plan without positions.

    Light along the straight line less 1e-5 of it, so that over a link the bound falls by less than
    the link's length, and A* settles each site once.
    """
    trajectory = plan.trajectory
    if trajectory is None:
        return lambda site: 0
    position = trajectory.position_km
    end = position(target, at)
    ns_per_km = NS_PER_KM * (1 - 1e-5)
    return lambda site: int(math.dist(position(site, at), end) * ns_per_km)
