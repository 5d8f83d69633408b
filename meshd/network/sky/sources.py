"""Chooses the node from which the blobs of a manifest of the sky are fetched.

Blobs spread hop by hop, as in an epidemic: a node fetches from a neighbour that holds them, and
waits while a node between it and the nearest holder has yet to fetch them. Satellites that are
joined by lasers leave the uplink to the one that began first.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from math import inf

from meshd.cluster.cluster import Cluster
from meshd.routing.earliest_arrival import transmission_ns
from meshd.routing.route_rates import THIN_BPS, RouteRates
from meshd.routing.router import Router
from protocols.sky import HeldManifest, SkyHoldings
from protocols.types import HOUR, MINUTE, Duration, Instant, NodeId

RELAY_PATIENCE_NS = 10 * MINUTE
"""Time in contact for which a node waits for a nearer node to fetch a version first."""

THIN_PATIENCE = 4
"""Number of transmission times of the blobs on a thin route that are added to that wait."""

UPLINK_CLAIM_NS = 6 * HOUR
"""Time for which other satellites leave the uplink to one that is fetching from the ground."""

NOTHING_HELD = SkyHoldings()
"""The holdings of a node that has not reported any."""


@dataclass(slots=True)
class SkyDownload:
    """The progress of a node in getting the missing blobs of one author."""

    source: NodeId | None = None
    failures: Counter[NodeId] = field(default_factory=Counter)
    """The number of failed attempts at each source."""
    attempts: int = 0
    """The number of attempts that have failed since the download last got further than before."""
    missing_bytes: float = inf
    """The least that has been missing of the blobs so far."""
    retry_at: Instant = 0
    """Time before which no new attempt begins, after a failure."""
    waiting: tuple[NodeId, Instant] | None = None
    """The nearest holder, and the time since which this node has left it to a nearer node."""


class Holders:
    """The reports of other nodes on the manifests that they hold, and the choice among them."""

    def __init__(
        self, me: NodeId, router: Router, cluster: Cluster, is_neighbour: Callable[[NodeId], bool]
    ) -> None:
        self._me = me
        self._router = router
        self._cluster = cluster
        self._is_neighbour = is_neighbour
        self._rates = RouteRates(me, router)
        self.reports: dict[NodeId, SkyHoldings] = {}

    def _held_by(self, node: NodeId, author_tag: int) -> HeldManifest | None:
        """Return the manifest of one author that a node reports to hold, or None."""
        held = self.reports.get(node, NOTHING_HELD).manifests
        return next((each for each in held if each.author == author_tag), None)

    def is_uplink(self, source: NodeId) -> bool:
        """Return whether this node is a satellite with lasers, and a source is on the ground."""
        is_upwards = self._is_satellite(self._me) and not self._is_satellite(source)
        return is_upwards and self._router.has_lasers

    def of(self, wanted: HeldManifest, *, is_publisher: bool) -> list[NodeId]:
        """Return the nodes that hold a manifest and are not gone.

        A publisher may lack blobs that it has listed before, as after the loss of its store. While
        nobody holds its manifest, it gets those from the holders of the author's earlier ones.
        """
        is_gone = self._cluster.directory.is_gone
        held = {n: self._held_by(n, wanted.author) for n in self.reports if not is_gone(n)}
        exact = [node for node, each in held.items() if each and each.mark == wanted.mark]
        return exact or [node for node, each in held.items() if each and is_publisher]

    def choose(
        self, holders: list[NodeId], size: int, download: SkyDownload, since: Instant, now: Instant
    ) -> NodeId | None:
        """Return the holder from which to fetch a manifest's blobs now, or None to wait.

        Args:
            size: The total size of the missing blobs, in bytes.
            download: The state of the download, whose `waiting` is updated.
            since: This node's own `SkyHoldings.uplink_since`.
        """
        holders = self._least_failed(holders, download, now)
        above = [node for node in holders if not self.is_uplink(node)]
        if len(above) < len(holders) and self._comes_by_laser(above, since or now, now):
            holders = above
        neighbours = [node for node in holders if self._is_neighbour(node)]
        if neighbours:
            is_up = self._is_satellite(self._me)
            return min(
                neighbours,
                key=lambda node: (self._is_satellite(node) != is_up, node != download.source, node),
            )
        return self._distant(holders, size, download, now)

    def _least_failed(
        self, holders: list[NodeId], download: SkyDownload, now: Instant
    ) -> list[NodeId]:
        """Group holders by their failures, and return the best group that is within reach.

        A holder that has failed is tried again while those that have failed less are out of
        contact, because it may be the only one that this node ever meets.
        """
        counts = sorted({download.failures[node] for node in holders})
        if len(counts) <= 1:
            return holders
        groups = ([node for node in holders if download.failures[node] == n] for n in counts)
        return min(groups, key=lambda group: self._remoteness(group, now))

    def _remoteness(self, nodes: list[NodeId], now: Instant) -> int:
        """Return 0 if one of some nodes is in contact, 1 if its route must wait, and else 2."""
        if any(map(self._is_neighbour, nodes)):
            return 0
        route = self._router.predict(self._nearest(nodes, now), self._me, now)
        if route is None:
            return 2
        return 1 if route.wait_ns else 0

    def _distant(
        self, holders: list[NodeId], size: int, download: SkyDownload, now: Instant
    ) -> NodeId | None:
        """Return the holder that is reached first, unless a node on the path will fetch from it."""
        waiting = download.waiting
        download.waiting = None
        if not holders:
            return None
        nearest = self._nearest(holders, now)
        if download.source in holders:  # a download that has begun continues over any route
            is_reachable = download.source in self._router.delays_from(self._me, now)
            return download.source if is_reachable else nearest
        route = self._router.predict(nearest, self._me, now)
        if route is None:
            return None
        if not any(self._will_fetch(node, download) for node in route.path[1:-1]):
            return nearest
        if route.wait_ns:
            return None
        download.waiting = waiting if waiting and waiting[0] == nearest else (nearest, now)
        is_overdue = now >= download.waiting[1] + self._patience_ns(nearest, size, now)
        return nearest if is_overdue else None

    def _nearest(self, nodes: list[NodeId], now: Instant) -> NodeId:
        delays = self._router.delays_from(self._me, now)
        return min(nodes, key=lambda node: (delays.get(node, inf), node))

    def _patience_ns(self, holder: NodeId, size: int, now: Instant) -> Duration:
        rate_bps = self._rates.from_bps(holder, now)
        sending_ns = transmission_ns(size, rate_bps) if rate_bps < THIN_BPS else 0
        return self._cluster.pace.stretch(RELAY_PATIENCE_NS) + THIN_PATIENCE * sending_ns

    def _will_fetch(self, node: NodeId, download: SkyDownload) -> bool:
        """Return whether a node can be expected to become a source for this one."""
        is_failing = download.failures[node] or self.reports.get(node, NOTHING_HELD).is_stalled
        return self._cluster.directory.knows(node) and not is_failing

    def _comes_by_laser(self, holders: list[NodeId], since: Instant, now: Instant) -> bool:
        """Return whether a satellite in reach of lasers holds the blobs, or began to fetch first.

        Args:
            holders: The satellites that hold the blobs.
            since: The time at which this satellite began to fetch from the ground, or would begin.
        """
        earlier = [
            node
            for node, report in self.reports.items()
            if report.uplink_since and now < report.uplink_since + UPLINK_CLAIM_NS
            if (report.uplink_since, node) < (since, self._me)
        ]
        for node in (*earlier, *([self._nearest(holders, now)] if holders else [])):
            is_suspect = node in self._cluster.directory.suspects
            route = None if is_suspect else self._router.predict(node, self._me, now)
            if route and not route.wait_ns and all(map(self._is_satellite, route.path)):
                return True
        return False

    def _is_satellite(self, node: NodeId) -> bool:
        return self._cluster.geometry.is_satellite(self._cluster.directory.site(node))
