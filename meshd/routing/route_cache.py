"""A router's cache of route searches, which is valid for one tick of one second.

`RouteCache` holds the search trees of the current tick. `Delays` presents one tree as a mapping
from each node to its delay from the root.
"""

from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import Any, TypeAlias

import numpy as np

from meshd.cluster.node_index import NodeIndex
from meshd.orbits.contacts.trajectory import IntArray
from meshd.orbits.kernels.graph import FAR
from meshd.routing.earliest_arrival import ArrivalHop, ArrivalTree
from protocols.types import SECOND, Duration, Instant, NodeId

TREE_TICK_NS = SECOND
"""Time for which a cached search is reused. Light times change by at most 50 us in it."""

TREES_MAX = 64
"""Maximum number of cached full search trees, and also of delay maps and departure times."""

PATHS_MAX = 1_024
"""Maximum number of cached searches for a single destination."""

DeadLinks: TypeAlias = tuple[tuple[NodeId, NodeId], ...]
"""Links that a packet found dead on its path, in addition to those that the router knows of."""

RouteStart: TypeAlias = tuple[ArrivalHop | None, Instant | None]
"""The first hop of a route and the arrival at its end. Each is None if there is none.

Only this is kept of a search for one destination, whose tree takes 28 bytes for every site.
"""


class RouteCache:
    """The route searches of the current one-second tick, and the departure time that they use.

    Each cache is bounded and evicts its oldest entry.
    """

    def __init__(self) -> None:
        self._trees: dict[int, ArrivalTree] = {}
        self._delays: dict[int, Delays] = {}
        self._paths: dict[Hashable, RouteStart] = {}
        self._departures: dict[DeadLinks, Instant] = {}
        self._standing: dict[Hashable, Sequence[ArrivalHop] | None] = {}
        self._tick: Instant = 0

    def clear(self) -> None:
        """Discard all cached searches, for example because the graph has changed."""
        self._trees.clear()
        self._delays.clear()
        self._paths.clear()
        self._standing.clear()
        self._departures.clear()

    def advance(self, now: Instant) -> None:
        """Clear the cache if `now` is in a different tick, because light times have changed."""
        tick = now - now % TREE_TICK_NS
        if tick != self._tick:
            self._tick = tick
            self.clear()

    def departure_time(self, now: Instant, dead: DeadLinks) -> Instant:
        """Return the start time for this tick's searches that avoid the given dead links.

        The first call in a tick sets it to `now`, and later calls return the same instant.
        """
        self.advance(now)
        if dead in self._departures:
            return self._departures[dead]
        return _cached(self._departures, dead, lambda: now, TREES_MAX)

    def route_start(self, key: Hashable, search: Callable[[], RouteStart]) -> RouteStart:
        """Return the cached route to one destination, calling `search` on a cache miss.

        Args:
            key: The destination vertex, the packet's size in bytes, and what the route avoids.
        """
        return _cached(self._paths, key, search, PATHS_MAX)

    def standing_path(
        self, key: Hashable, search: Callable[[], Sequence[ArrivalHop] | None]
    ) -> Sequence[ArrivalHop] | None:
        """Return a cached path that does not depend on time, calling `search` on a cache miss."""
        return _cached(self._standing, key, search, PATHS_MAX)

    def tree(self, root: int, search: Callable[[], ArrivalTree]) -> ArrivalTree:
        """Return the cached paths from `root` to all vertices, calling `search` on a cache miss."""
        return _cached(self._trees, root, search, TREES_MAX)

    def delays(self, root: int, count: Callable[[], Delays]) -> Delays:
        """Return the cached delays from `root` to all nodes, calling `count` on a cache miss."""
        return _cached(self._delays, root, count, TREES_MAX)


def _cached[K: Hashable, V](cache: dict[K, V], key: K, make: Callable[[], V], count_max: int) -> V:
    value = cache.get(key)
    if value is None:
        value = cache[key] = make()
        if len(cache) > count_max:
            del cache[next(iter(cache))]
    return value


class Delays(Mapping[NodeId, Duration]):
    """A mapping from each reachable node to its one-way delay from a root node, in nanoseconds.

    Delays include waits for contacts. Unreachable nodes are not in the mapping.
    """

    def __init__(self, index: NodeIndex, arrivals: IntArray, start: Instant) -> None:
        """Wrap the arrival times, indexed by vertex, of a departure from the root at `start`."""
        self._index = index
        self._vertex = index.vertex
        self._arrivals = arrivals
        self._start = start

    @cached_property
    def _when(self) -> list[Instant]:
        """The arrival times as a list, whose items are ten times faster to read than an array's."""
        when: list[Instant] = self._arrivals.tolist()
        return when

    def __getitem__(self, node: NodeId) -> Duration:
        delay_ns: Duration | None = self.get(node)
        if delay_ns is None:
            raise KeyError(node)
        return delay_ns

    def get(self, node: NodeId, default: Any = None) -> Any:
        """Return the delay to a node, or `default` if the node is unknown or unreachable.

        Placement calls this for all candidates every second. The inherited `Mapping.get`, which
        catches KeyError, would take twice as long.
        """
        vertex = self._vertex.get(node, _FAR)
        when = self._when
        return when[vertex] - self._start if vertex < len(when) and when[vertex] < _FAR else default

    def __iter__(self) -> Iterator[NodeId]:
        return (node for node in self._vertex if node in self)

    def __len__(self) -> int:
        return len(self.nearest())

    def nearest(self) -> list[NodeId]:
        """Return all reachable nodes, sorted by delay and then by node id."""
        nodes, vertices = self._index.ordered
        arrivals = self._arrivals.take(vertices, mode="clip")
        arrivals[vertices >= len(self._arrivals)] = FAR
        order = np.argsort(arrivals, kind="stable")[: np.count_nonzero(arrivals < FAR)]
        nearest: list[NodeId] = nodes[order].tolist()
        return nearest


_FAR = int(FAR)
"""The arrival time `FAR` of an unreachable vertex, as a Python int for fast comparisons."""

NOWHERE = Delays(NodeIndex({}, {}, frozenset()), np.zeros(0, np.int64), 0)
"""The empty delay map, returned for a root node that is unknown or has been declared gone."""
