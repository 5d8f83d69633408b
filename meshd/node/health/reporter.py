"""Decides when a node publishes its health report, so that changes cannot cause a flood."""

from collections.abc import Collection

from meshd.base.waits import Backoff
from meshd.core import Effect, PayloadOffered, Publish
from meshd.network.gossip.gossip import Gossip
from meshd.node.health.own_problems import RENEW_NS
from meshd.routing.router import Router
from protocols.codecs import HEALTH
from protocols.forward import PacketIds
from protocols.health import HEALTH_PORT, HEALTH_TTL_NS, HealthNotice, HealthReport
from protocols.packet_labels import PacketLabel
from protocols.record import KINDS
from protocols.tag import tag_of
from protocols.types import HOUR, MINUTE, SECOND, Duration, Instant, NodeId

NEWS_BACKOFF = Backoff(2 * SECOND, 10 * MINUTE)
"""Time from one report to the next if a problem has begun or ended. Each such report doubles it."""

DETAILS_BACKOFF = Backoff(MINUTE, 6 * HOUR)
"""Time from one report to the next if only numbers or texts differ. Each report doubles it."""

NOTICE_LIFETIME_NS = HOUR
"""Lifetime of a packet with a report, and the shortest time to live of an empty report."""

NO_PROBLEMS = HealthReport(())
"""The report that other nodes assume of a node that has published none."""


class Reporter:
    """Publishes this node's reports by gossip, with exponential backoff.

    In a lattice, gossip reaches only the neighbourhood, and its statements live for minutes. A
    report is then repeated as long as a station may show an older one, and the origins of the
    node's standing jobs get it in a packet.
    """

    def __init__(self, me: NodeId, router: Router, gossip: Gossip) -> None:
        self._me = me
        self._router = router
        self._gossip = gossip
        self._ids = PacketIds(me, PacketLabel.HEALTH)
        self.sent: HealthReport | None = None
        """The latest report since this node's start, or None if there has been none."""
        self._sent_at: Instant = 0
        self._news = 0
        """Number of recent reports in which a problem has begun or ended."""
        self._changes = 0
        """Number of recent reports that differed from the one before."""
        self._changed_at: Instant = 0
        self._notified: dict[NodeId, Instant] = {}
        """The time at which each origin was last sent the report, since that last changed."""

    def due_at(self, report: HealthReport, shown_for_ns: Duration) -> Instant | None:
        """Return the time at which a report should be published, or None if it need not be.

        Args:
            shown_for_ns: How much longer another node may show an earlier problem of this one.
        """
        if self.sent is None:
            return 0 if report.problems or shown_for_ns else None
        if _subjects(report) != _subjects(self.sent):
            return self._sent_at + NEWS_BACKOFF.delay_ns(max(0, self._news - 1))
        renew_ns = min(RENEW_NS, self._gossip.scope.ttl_ns(report, HEALTH_TTL_NS) // 2)
        if report != self.sent:
            return self._sent_at + min(renew_ns, DETAILS_BACKOFF.delay_ns(self._changes))
        is_renewed = report.problems or (shown_for_ns and self._gossip.scope.is_local)
        return self._sent_at + renew_ns if is_renewed else None

    def publish(
        self,
        report: HealthReport,
        shown_for_ns: Duration,
        origins: Collection[NodeId],
        now: Instant,
    ) -> list[Effect]:
        """Return the effects that publish a report, and send it to the `origins` that need it."""
        before = self.sent or NO_PROBLEMS
        if report != before:
            if now - self._changed_at > RENEW_NS:
                self._news = self._changes = 0
            self._news += _subjects(report) != _subjects(before)
            self._changes += 1
            self._changed_at = now
            self._notified = {}
        self.sent = report
        self._sent_at = now
        # An empty report has to outlive only those that it replaces.
        ttl_ns = HEALTH_TTL_NS if report.problems else max(shown_for_ns, NOTICE_LIFETIME_NS)
        return [Publish(report, ttl_ns), *self._notices(report, origins, now)]

    def sequence_of(self, node: NodeId) -> int:
        """Return the sequence number of the report of a node that gossip holds, or 0."""
        return self._gossip.sequence(tag_of(node, KINDS[HealthReport]))

    def _notices(
        self, report: HealthReport, origins: Collection[NodeId], now: Instant
    ) -> list[Effect]:
        if not self._gossip.scope.is_local:
            return []
        payload = HEALTH.encode(HealthNotice(self._gossip.tables().own_sequence + 1, report))
        self._notified = {
            node: at for node, at in self._notified.items() if now - at < NOTICE_LIFETIME_NS
        }
        effects: list[Effect] = []
        for node in sorted({*origins} - {self._me, *self._notified}):
            self._notified[node] = now
            packet = self._ids.next(now)
            effects.append(PayloadOffered(packet, node, HEALTH_PORT, payload, NOTICE_LIFETIME_NS))
        return effects


def _subjects(report: HealthReport) -> set[tuple[str, str]]:
    """Return which node has which kind of problem, without the details."""
    return {(each.about, each.code) for each in report.problems}
