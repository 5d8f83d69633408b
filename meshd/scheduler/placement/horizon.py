"""The load that placement assumes for nodes whose routine beacons do not reach this node."""

from collections.abc import Container

from meshd.cluster.cluster import Cluster
from meshd.network.gossip.beacon_reach import ROUTINE_HOPS, has_horizon
from meshd.routing.router import Router
from meshd.scheduler.placement.candidates import Candidate
from meshd.scheduler.placement.load_reports import LoadReports
from protocols.types import SECOND, Instant, NodeId

HORIZON_AGE_NS = 10 * SECOND
"""Time after which the nodes within the horizon are listed anew, because links change."""

COUNTED_WAIT_NS = 10 * SECOND
"""Longest wait with which a node counts in the local mean, so that one queue cannot dominate it."""

BUSY_SHARE_MIN = 0.25
"""Fraction of the near nodes that must have a wait before distant nodes are assumed to have one."""


class LoadHorizon:
    """Tells an idle node from one that is too distant to be heard, and estimates the latter's wait.

    If distant nodes were taken to be idle, they would draw the probes away from the near nodes that
    are known to be idle.
    """

    def __init__(self, me: NodeId, router: Router, cluster: Cluster, reports: LoadReports) -> None:
        self._me = me
        self._cluster = cluster
        self._router = router
        self._reports = reports
        self._near: set[NodeId] | None = None
        self._listed_at: Instant | None = None

    def is_beyond(self, node: NodeId, now: Instant) -> bool:
        """Return whether a node's routine beacons stop short of this node."""
        near = self._near_nodes(now)
        return near is not None and node not in near

    def with_local_mean(
        self, candidates: list[Candidate], holders: Container[NodeId], now: Instant
    ) -> list[Candidate]:
        """Return the candidates, with the near nodes' mean wait for each whose load is unknown.

        Args:
            holders: The nodes that hold this node's own shards. They count as idle in the mean,
                because a hot spot says nothing about the load elsewhere.
        """
        near = self._near_nodes(now)
        if near is None:
            return candidates
        heard = [each for each in candidates if each.node in near]
        waits = [each.wait_ns for each in heard if each.wait_ns and each.node not in holders]
        if not waits or len(waits) < BUSY_SHARE_MIN * len(heard):
            return candidates
        mean_ns = sum(min(wait_ns, COUNTED_WAIT_NS) for wait_ns in waits) // len(heard)
        return [
            each
            if each.node in near or self._reports.has_reported(each.node, now)
            else each._replace(wait_ns=each.wait_ns + mean_ns)
            for each in candidates
        ]

    def _near_nodes(self, now: Instant) -> set[NodeId] | None:
        """Return the nodes within `ROUTINE_HOPS`, or None if beacons do not stop there."""
        if self._listed_at is None or not 0 <= now - self._listed_at < HORIZON_AGE_NS:
            self._listed_at = now
            self._near = self._search(now) if has_horizon(self._router, self._cluster) else None
        return self._near

    def _search(self, now: Instant) -> set[NodeId]:
        """Find the nodes within `ROUTINE_HOPS` by breadth-first search."""
        near = {self._me}
        ring = {self._me}
        for _ in range(ROUTINE_HOPS):
            ring = {peer for node in sorted(ring) for peer in self._router.peers_of(node, now)}
            ring -= near
            near |= ring
        return near
