"""Link-state routing among the nodes that a node in a lattice knows.

Gossip tells a node about the hundred or so nodes within four hops. Dijkstra's algorithm finds paths
among them in a fraction of a millisecond, so these need no search of the whole lattice. Only they
can use standing links. The delay to any other node is estimated from its distance.
"""

import heapq
from collections.abc import Callable, Mapping, Set
from functools import lru_cache
from typing import Any, NamedTuple

import numpy as np

from meshd.cluster.node_index import NodeIndex
from meshd.orbits.contacts.trajectory import IntArray
from meshd.orbits.lattice import Lattice
from meshd.orbits.lattice.lattice import light_times_ns
from meshd.routing.known_links import KnownLinks
from meshd.routing.route_cache import Delays
from protocols.types import Duration, Instant, NodeId

ORBIT_RADIUS_KM = 7_000.0
"""The typical radius of a low orbit, along which the delay to a far node is estimated."""

STRETCH = 1.2
"""The typical ratio of a lattice path's length to the great circle at `ORBIT_RADIUS_KM`."""

DETOUR_KM = 1_500.0
"""The length added to every estimated path, because even close sites are several hops apart."""

ESTIMATES_MAX = 4_096
"""Number of estimated delays between two sites that are cached."""


class Reached(NamedTuple):
    """The last step of the shortest path from a root to one node."""

    delay_ns: Duration
    hops: int
    previous: NodeId | None


class LazyTree:
    """The shortest paths from one root, by Dijkstra's algorithm.

    The search stops at the node that is asked for, and resumes for the next question. No answer
    depends on the questions before it.

    Args:
        leaves: The nodes at which a path may end but which it may not cross.
        dead: The links not to use, each in either direction.
    """

    def __init__(
        self, links: KnownLinks, root: NodeId, leaves: Set[NodeId], dead: Set[tuple[NodeId, NodeId]]
    ) -> None:
        self._links = links
        self._leaves = leaves - {root}
        self._dead = {*dead, *((b, a) for a, b in dead)}
        self._settled: dict[NodeId, Reached] = {}
        self._queue: list[tuple[Duration, int, NodeId, NodeId | None]] = [(0, 0, root, None)]

    def __contains__(self, node: NodeId) -> bool:
        self._search(node)
        return node in self._settled

    def __getitem__(self, node: NodeId) -> Reached:
        self._search(node)
        return self._settled[node]

    def path_to(self, node: NodeId) -> list[NodeId]:
        """Return the nodes from the root to `node`, or [] if it is not reached."""
        path: list[NodeId] = []
        step = node if node in self else None
        while step is not None:
            path.append(step)
            step = self._settled[step].previous
        return path[::-1]

    def delays(self) -> dict[NodeId, Duration]:
        """Return the delay to every node that the root reaches, the nearest first."""
        self._search(None)
        return {node: reached.delay_ns for node, reached in self._settled.items()}

    def _search(self, target: NodeId | None) -> None:
        """Settle nodes until `target` is among them, or until none is left."""
        settled = self._settled
        queue = self._queue
        while queue and target not in settled:
            delay_ns, hops, node, previous = heapq.heappop(queue)
            if node in settled:
                continue
            settled[node] = Reached(delay_ns, hops, previous)
            if node in self._leaves:
                continue
            for peer, link_ns in self._links.leaving(node).items():
                if peer not in settled and (node, peer) not in self._dead:
                    heapq.heappush(queue, (delay_ns + link_ns, hops + 1, peer, node))


@lru_cache(ESTIMATES_MAX)
def estimated_delay_ns(lattice: Lattice, source: int, target: int, at: Instant) -> Duration:
    """Estimate the one-way delay from one site to another, without searching for a path."""
    return int(estimated_delays_ns(lattice, source, [target], at)[0])


def estimated_delays_ns(lattice: Lattice, source: int, targets: list[int], at: Instant) -> IntArray:
    """Estimate the one-way delays from one site to others, without searching for paths."""
    places = lattice.positions([source, *targets], at)
    directions = places / np.linalg.norm(places, axis=1, keepdims=True)
    angles = np.arccos(np.clip((directions[1:] * directions[0]).sum(axis=1), -1.0, 1.0))
    # Whole kilometres hide the last bits of `arccos`, which differ between processors.
    return light_times_ns(np.rint(STRETCH * ORBIT_RADIUS_KM * angles + DETOUR_KM))


class KnownDelays(Delays):
    """The delays from one root to all known nodes. `get` also estimates those to far nodes."""

    def __init__(
        self, delays: Mapping[NodeId, Duration], estimate: Callable[[NodeId], Duration | None]
    ) -> None:
        vertex = {node: number for number, node in enumerate(delays)}
        index = NodeIndex(vertex, dict(enumerate(delays)), frozenset())
        super().__init__(index, np.array(list(delays.values()), np.int64), 0)
        self._estimate = estimate

    def get(self, node: NodeId, default: Any = None) -> Any:
        delay_ns = super().get(node)
        if delay_ns is None:
            delay_ns = self._estimate(node)
        return default if delay_ns is None else delay_ns
