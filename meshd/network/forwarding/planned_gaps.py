"""Distinguishes a gap that the contact plan predicts from the loss of the mesh.

A node that has joined has no link whenever the plan gives it no contact with a site that runs a
daemon. It must not bridge such a gap with a bootstrap link. A restart erases what gossip has told
it, and so does a long gap in a lattice, so it stores which sites run a daemon.
"""

from collections.abc import Iterable

import msgspec

from meshd.cluster.cluster import Cluster
from meshd.core import Effect, Persist
from meshd.core.rows import RowKind, RowPolicy, packed
from meshd.routing.router import Router
from protocols.types import Instant, NodeId

SITES_MAX = 4_096
"""Maximum number of sites in a `JoinRecord`. In a larger mesh, every site counts as occupied."""


class JoinRecord(msgspec.Struct, frozen=True):
    """The facts that a node remembers of the mesh that it has joined over a planned link."""

    site: str
    """The node's own site. At another site, the node has to join anew."""
    seeds: tuple[NodeId, ...]
    """The bootstrap nodes at that time. A further one may lead to another mesh."""
    occupied: frozenset[str] | None
    """The sites that run a daemon, or None if any site may do so."""


JOINED_ROW = RowKind("joined/", packed(JoinRecord), RowPolicy.FACT)
"""The stored row that holds the node's `JoinRecord`."""


class PlannedGaps:
    """Knows whether this node has joined, and whether the plan predicts that it has no link."""

    def __init__(self, me: NodeId, router: Router, cluster: Cluster) -> None:
        self._me = me
        self._router = router
        self._cluster = cluster
        self._record: JoinRecord | None = None
        self._is_stored = False
        self._has_had_link = False

    @property
    def site(self) -> str:
        """The name of this node's site, or "" if it has none. It is known before the plan is."""
        member = self._cluster.directory.members.get(self._me)
        return member.presence.site if member else ""

    @property
    def has_joined(self) -> bool:
        return self._record is not None and self._record.site == self.site

    def restore(self, rows: tuple[tuple[str, bytes], ...], seeds: Iterable[NodeId]) -> None:
        """Load the stored record, unless one of `seeds` has been configured since."""
        if (record := JOINED_ROW.read_one(rows)) is not None:
            self._is_stored = True
            self._record = record if set(seeds) <= set(record.seeds) else None

    def join(self, seeds: Iterable[NodeId], peers: Iterable[NodeId], now: Instant) -> list[Effect]:
        """Record that the node is in the mesh, and which sites run a daemon.

        Args:
            seeds: The configured bootstrap nodes. Without any, nothing is written to disk.
            peers: The neighbours to which the node has, or has just had, a planned link.
        """
        self._has_had_link = True
        members = self._cluster.directory.members
        sites = frozenset(member.presence.site for member in members.values()) - {""}
        is_complete = len(sites) <= SITES_MAX and not self._reaches_gossip_limit(peers, now)
        record = JoinRecord(self.site, tuple(seeds), sites if is_complete else None)
        has_changed = record != self._record
        self._record = record
        if not (has_changed and record.seeds):
            return []
        self._is_stored = True
        return [Persist(JOINED_ROW.prefix, msgspec.msgpack.encode(record, order="deterministic"))]

    def infer_join(self, former: Iterable[NodeId]) -> None:
        """Count the node as joined if a neighbour from before its restart is known at a site.

        This serves a node without seeds, which stores no record.
        """
        members = self._cluster.directory.members
        sites = frozenset(members[node].presence.site for node in former if node in members)
        if self.site and sites - {""}:
            self._record = JoinRecord(self.site, (), sites)

    def forget(self) -> list[Effect]:
        """Make the node join anew, as if it had never had a planned link."""
        effects: list[Effect] = [Persist(JOINED_ROW.prefix, None)] if self._is_stored else []
        self._record = None
        self._is_stored = False
        return effects

    def is_gap(self, now: Instant) -> bool:
        """Return whether the node has joined and has no open contact with an occupied site."""
        if self._record is None or not self.has_joined:
            return False
        router = self._router
        occupied = self._record.occupied
        names = self._cluster.geometry.names
        return not any(
            occupied is None or self._cluster.directory.node_at(site) or names[site] in occupied
            for site in router.planned_peers(now).sites
        )

    def may_be_late(self, now: Instant) -> bool:
        """Return whether all open contacts with other nodes are passes, whose links may yet come.

        It is False if this node has had no planned link since it started, because the addresses
        that it remembers may be outdated.
        """
        router = self._router
        nodes = filter(None, map(self._cluster.directory.node_at, router.planned_peers(now).sites))
        passes = [router.awaits_pass(node, now) for node in nodes]
        return self._has_had_link and bool(passes) and all(passes)

    def _reaches_gossip_limit(self, peers: Iterable[NodeId], now: Instant) -> bool:
        """Return whether the mesh may extend beyond the neighbourhood that gossip describes."""
        hops = self._router.gossip_hops
        if hops is None:
            return False
        frontier = set(peers)
        seen = {self._me, *frontier}
        for _ in range(hops - 1):
            frontier = {far for node in frontier for far in self._router.peers_of(node, now)} - seen
            seen |= frontier
        return bool(frontier)
