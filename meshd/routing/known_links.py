"""The links between the nodes that a node in a lattice knows, which are listed on first use.

A station knows a thousand nodes, and each lost link or new member outdates its routes. The planned
links depend only on the time, so they are cached apart from what a node has learned. They survive
such changes, and all nodes of a simulation share them.
"""

from collections.abc import Iterable, Iterator, Mapping, Set
from dataclasses import dataclass, field
from functools import lru_cache
from itertools import chain, islice

import numpy as np

from meshd.cluster.directory import Occupants
from meshd.orbits.lattice import Lattice
from meshd.orbits.lattice.lattice import light_times_ns
from protocols.types import Duration, Instant, NodeId

PLANNED_INSTANTS_MAX = 24
"""Number of instants whose planned links are cached. Leases are timed by later instants."""

PLANNED_SITES_MAX = 8_192
"""Maximum number of sites whose planned links are cached for one instant, in about 4 MB."""


@dataclass(frozen=True, slots=True, eq=False)
class KnownLinks:
    """The usable links of one node's neighbourhood at one instant.

    The collections that it is given must not change afterwards, because it reads them lazily.
    """

    lattice: Lattice
    at: Instant
    occupants: Occupants
    down: Set[tuple[NodeId, NodeId]]
    """The planned links that are reported down, each as (reporting node, its peer)."""
    standing: Mapping[NodeId, Mapping[NodeId, Duration]]
    """The delays of the standing links that each node reports and no peer denies, by peer."""
    gone: Set[NodeId]
    """The nodes that no link may enter."""
    me: NodeId
    ready: Set[NodeId]
    """The neighbours to which this node has a usable link."""
    own_standing: Mapping[NodeId, Duration]
    """The delays of this node's standing links, which may be newer than its report."""
    _listed: dict[NodeId, dict[NodeId, Duration]] = field(default_factory=dict, init=False)

    def leaving(self, node: NodeId) -> Mapping[NodeId, Duration]:
        """Return the delay of each link over which a node can send, by the receiving node."""
        peers = self._listed.get(node)
        if peers is not None:
            return peers
        peers = self._planned(node)
        if node in self.standing:
            peers = {**self.standing[node], **peers}
        if node == self.me:
            usable = {peer: ns for peer, ns in peers.items() if peer in self.ready}
            peers = {**self.own_standing, **usable}
        if self.gone:
            peers = {peer: ns for peer, ns in peers.items() if peer not in self.gone}
        if peers:  # Questions about unknown nodes must not fill the table.
            self._listed[node] = peers
        return peers

    def senders_to(self, node: NodeId) -> Iterator[NodeId]:
        """Yield the nodes that have a link to a node, possibly more than once."""
        wired = (sender for sender, peers in self.standing.items() if node in peers)
        candidates = chain(self._planned(node), wired, (self.me,))
        return (sender for sender in candidates if node in self.leaving(sender))

    def _planned(self, node: NodeId) -> dict[NodeId, Duration]:
        """Return a node's planned links to known nodes, except those that either end has lost."""
        nodes, sites, stations = self.occupants
        site = sites.get(node)
        if site is None:
            return {}
        planned = _planned_at(self.lattice, self.at)
        ends = planned.to_satellites(site, nodes)
        peers = {nodes[end]: ns for end, ns in ends.items() if end in nodes}
        for station in stations:
            if site in (above := planned.to_satellites(sites[station], ())):
                peers[station] = above[site]
        if not self.down:
            return peers
        return {
            peer: ns
            for peer, ns in peers.items()
            if (node, peer) not in self.down and (peer, node) not in self.down
        }


class _PlannedLinks:
    """A cache of the links that a lattice has at one instant. It starts anew when it is full."""

    def __init__(self, lattice: Lattice, at: Instant) -> None:
        self._lattice = lattice
        self._at = at
        self._links: dict[int, dict[int, Duration]] = {}

    def to_satellites(self, site: int, prefetch: Iterable[int]) -> Mapping[int, Duration]:
        """Return the light time from a site to each satellite that it has a link to.

        Args:
            prefetch: Sites to compute in the same batch if `site` is a satellite and not cached.
        """
        known = self._links.get(site)
        if known is not None:
            return known
        computed = self._compute(site, prefetch)
        if len(self._links) + len(computed) > PLANNED_SITES_MAX:
            self._links.clear()
        self._links.update(computed)
        return computed[site]

    def _compute(self, site: int, prefetch: Iterable[int]) -> dict[int, dict[int, Duration]]:
        lattice = self._lattice
        sites = [site]
        if lattice.is_station(site):
            peers = lattice.access_satellites(site, self._at)[None]
        else:
            count = lattice.n_satellites
            missing = (each for each in prefetch if each < count and each not in self._links)
            # Small batches keep a neighbourhood that exceeds the cache from evicting it each time.
            sites += islice(missing, PLANNED_SITES_MAX // 32)
            peers = lattice.laser_peers(sites, self._at)
        places = lattice.positions(np.append(sites, np.maximum(peers, 0)), self._at)
        starts = places[: len(sites)].repeat(peers.shape[1], axis=0)
        delays = light_times_ns(np.linalg.norm(starts - places[len(sites) :], axis=1))
        delay_rows = (row.tolist() for row in delays.reshape(len(sites), peers.shape[1]))
        rows = zip(sites, peers.tolist(), delay_rows, strict=True)
        return {
            start: {end: ns for end, ns in zip(ends, delays_ns, strict=True) if end >= 0}
            for start, ends, delays_ns in rows
        }


@lru_cache(PLANNED_INSTANTS_MAX)
def _planned_at(lattice: Lattice, at: Instant) -> _PlannedLinks:
    return _PlannedLinks(lattice, at)
