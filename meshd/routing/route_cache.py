"""Searches that a router keeps for the departures of one tick.

`RouteCache` holds the trees of the tick, and the `Delays` that are read off them: how far every
node is from one of them.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Mapping
from functools import cached_property
from typing import Any, TypeAlias, TypeVar

import numpy as np

from meshd.contacts.trajectory import IntArray
from meshd.kernels.graph import FAR
from meshd.routing.earliest_arrival import ArrivalTree
from meshd.routing.node_index import NodeIndex
from protocols.types import SECOND, Duration, Instant, NodeId

TREE_TICK_NS = SECOND
"""A search serves departures for this long: light times move by at most 50 us in it."""

TREES_MAX = 64
PATHS_MAX = 1_024

DeadLinks: TypeAlias = tuple[tuple[NodeId, NodeId], ...]
"""Links that a packet has met dead on its way, besides those that the router knows."""

K = TypeVar("K", bound=Hashable)
V = TypeVar("V")


class RouteCache:
    """The searches of a tick, and the instant of its first departure. Bounded: the oldest go."""

    def __init__(self) -> None:
        self._trees: dict[int, ArrivalTree] = {}
        self._delays: dict[int, Delays] = {}
        self._paths: dict[tuple[int, int, DeadLinks], ArrivalTree] = {}
        self._departures: dict[DeadLinks, Instant] = {}
        self._tick: Instant = 0

    def clear(self) -> None:
        """The graph has changed."""
        self._trees.clear()
        self._delays.clear()
        self._paths.clear()
        self._departures.clear()

    def advance(self, now: Instant) -> None:
        """Clear all when another tick has begun: light times have moved."""
        tick = now - now % TREE_TICK_NS
        if tick != self._tick:
            self._tick = tick
            self.clear()

    def departure_time(self, now: Instant, dead: DeadLinks) -> Instant:
        """The first departure of this tick around these dead links."""
        self.advance(now)
        start = self._departures.setdefault(dead, now)
        if len(self._departures) > TREES_MAX:
            del self._departures[next(iter(self._departures))]
        return start

    def path_tree(
        self, key: tuple[int, int, DeadLinks], search: Callable[[], ArrivalTree]
    ) -> ArrivalTree:
        """The path from here to a vertex, for a size and around dead links."""
        return _cached(self._paths, key, search, PATHS_MAX)

    def tree(self, root: int, search: Callable[[], ArrivalTree]) -> ArrivalTree:
        """The paths from a vertex to all others."""
        return _cached(self._trees, root, search, TREES_MAX)

    def delays(self, root: int, count: Callable[[], Delays]) -> Delays:
        """The delays from a vertex to all nodes."""
        return _cached(self._delays, root, count, TREES_MAX)


def _cached(cache: dict[K, V], key: K, make: Callable[[], V], count_max: int) -> V:
    value = cache.get(key)
    if value is None:
        value = cache[key] = make()
        if len(cache) > count_max:
            del cache[next(iter(cache))]
    return value


class Delays(Mapping[NodeId, Duration]):
    """By node, nanoseconds from the root, waits included; nodes out of reach are not in it."""

    def __init__(self, index: NodeIndex, arrivals: IntArray, start: Instant) -> None:
        """`arrivals` are by vertex, for a departure from the root at `start`."""
        self._index = index
        self._vertex = index.vertex
        self._arrivals = arrivals
        self._start = start

    @cached_property
    def _when(self) -> list[Instant]:
        """Python's own numbers are read ten times as fast one by one."""
        when: list[Instant] = self._arrivals.tolist()
        return when

    def __getitem__(self, node: NodeId) -> Duration:
        delay_ns: Duration | None = self.get(node)
        if delay_ns is None:
            raise KeyError(node)
        return delay_ns

    def get(self, node: NodeId, default: Any = None) -> Any:
        """Called for all candidates each second: by an exception it would take twice as long."""
        vertex = self._vertex.get(node, _FAR)
        when = self._when
        return when[vertex] - self._start if vertex < len(when) and when[vertex] < _FAR else default

    def __iter__(self) -> Iterator[NodeId]:
        return (node for node in self._vertex if node in self)

    def __len__(self) -> int:
        return len(self.nearest())

    def nearest(self) -> list[NodeId]:
        """All nodes in reach, the nearest first; equals by NodeId."""
        nodes, vertices = self._index.ordered
        arrivals = self._arrivals.take(vertices, mode="clip")
        arrivals[vertices >= len(self._arrivals)] = FAR
        order = np.argsort(arrivals, kind="stable")[: np.count_nonzero(arrivals < FAR)]
        nearest: list[NodeId] = nodes[order].tolist()
        return nearest


_FAR = int(FAR)

NOWHERE = Delays(NodeIndex({}, {}, frozenset()), np.zeros(0, np.int64), 0)
"""From a node that is gone or not known."""
