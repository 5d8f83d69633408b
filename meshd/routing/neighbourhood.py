"""Link-state routing among the nodes that a node in a lattice knows.

Gossip tells a node about the hundred or so nodes within four hops. Dijkstra's algorithm finds paths
among them in a fraction of a millisecond, so these need no search of the whole lattice. Only they
can use standing links. The delay to any other node is estimated from its distance.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Mapping, Set
from typing import Any, NamedTuple, TypeAlias

import numpy as np

from meshd.orbits.contacts.trajectory import IntArray
from meshd.orbits.lattice import Lattice
from meshd.orbits.lattice.lattice import light_times_ns
from meshd.routing.node_index import NodeIndex
from meshd.routing.route_cache import Delays
from protocols.types import Duration, Instant, NodeId

ORBIT_RADIUS_KM = 7_000.0
"""The typical radius of a low orbit, along which the delay to a far node is estimated."""

STRETCH = 1.2
"""The typical ratio of a lattice path's length to the great circle at `ORBIT_RADIUS_KM`."""

DETOUR_KM = 1_500.0
"""The length added to every estimated path, because even close sites are several hops apart."""

Links: TypeAlias = dict[NodeId, dict[NodeId, Duration]]
"""The delay of each usable link, by the node that sends and then by the node that receives."""


class Reached(NamedTuple):
    """The last step of the shortest path from a root to one node."""

    delay_ns: Duration
    hops: int
    previous: NodeId | None


Tree: TypeAlias = dict[NodeId, Reached]
"""The shortest paths from one root to every node that it reaches, including itself."""


def planned_links(lattice: Lattice, nodes: Mapping[int, NodeId], at: Instant) -> Links:
    """Return the links that the lattice has at an instant between the nodes at some sites."""
    sites = np.array(sorted(nodes), np.int64)
    satellites = sites[sites < lattice.n_satellites]
    peers = lattice.laser_peers(satellites, at)
    pairs = [np.stack([satellites.repeat(peers.shape[1]), peers.reshape(-1)])]
    for station in sites[satellites.size :].tolist():
        above = lattice.access_satellites(station, at)
        pairs.append(np.stack([np.full(above.size, station), above]))
    ends = np.concatenate(pairs, axis=1)
    ends = ends[:, np.isin(ends[1], sites)]
    places = lattice.positions(sites, at)[np.searchsorted(sites, ends)]
    delays = light_times_ns(np.linalg.norm(places[0] - places[1], axis=1))
    links: Links = {node: {} for node in nodes.values()}
    for a, b, delay_ns in zip(*ends.tolist(), delays.tolist(), strict=True):
        links[nodes[a]][nodes[b]] = links[nodes[b]][nodes[a]] = delay_ns
    return links


def shortest_paths(
    links: Links, root: NodeId, stations: Set[NodeId], dead: Set[tuple[NodeId, NodeId]]
) -> Tree:
    """Return the shortest paths from `root`, by Dijkstra's algorithm.

    Args:
        stations: The nodes at which a path may end but which it may not cross.
        dead: The links not to use, each in either direction.
    """
    tree: Tree = {}
    queue: list[tuple[Duration, int, NodeId, NodeId | None]] = [(0, 0, root, None)]
    while queue:
        delay_ns, hops, node, previous = heapq.heappop(queue)
        if node in tree:
            continue
        tree[node] = Reached(delay_ns, hops, previous)
        if node in stations and node != root:
            continue
        for peer, link_ns in links.get(node, {}).items():
            if peer not in tree and (node, peer) not in dead and (peer, node) not in dead:
                heapq.heappush(queue, (delay_ns + link_ns, hops + 1, peer, node))
    return tree


def path_in(tree: Tree, node: NodeId) -> list[NodeId]:
    """Return the nodes from the root of a tree to `node`, or [] if it is not reached."""
    path: list[NodeId] = []
    step = node if node in tree else None
    while step is not None:
        path.append(step)
        step = tree[step].previous
    return path[::-1]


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
