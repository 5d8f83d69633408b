"""Sends small messages, with lifetimes and timeouts that follow the predicted contacts."""

from meshd.cluster.cluster import Cluster
from meshd.cluster.tolerances import PASS_TOLERANCE_NS
from meshd.core import PayloadOffered, ReadBlob
from meshd.routing.route_rates import RouteRates
from meshd.routing.router import Router
from protocols.codecs import Codec
from protocols.forward import PacketIds
from protocols.packet_labels import PacketLabel
from protocols.priority import Priority
from protocols.types import SECOND, Cid, Duration, Instant, NodeId

TRANSIT_NS = 30 * SECOND
"""Time that software and queues may add to the predicted path of a message."""

LINGER_NS = PASS_TOLERANCE_NS
"""Time for which a message outlives its timeout, as its pass may be late or busy with blobs."""


class Courier[Message]:
    """Builds the packets that one machine sends to a port. They wait in custody for a contact.

    Args:
        pieces: Number of pieces of blobs that a thin route may send before a message is answered.
    """

    def __init__(
        self,
        me: NodeId,
        use: PacketLabel,
        port: str,
        codec: Codec[Message],
        router: Router,
        cluster: Cluster,
        priority: Priority = Priority.CONTROL,
        pieces: int = 1,
    ) -> None:
        self._me = me
        self._port = port
        self._codec = codec
        self._priority = priority
        self._pieces = pieces
        self.cluster = cluster
        self.router = router
        self.rates = RouteRates(me, router)
        self.ids = PacketIds(me, use)

    def departure(self, node: NodeId, now: Instant) -> Instant:
        """Return when a packet for `node` could leave this node, or `now` if that is unknown."""
        path = self.router.predict(self._me, node, now)
        return path.hops[0].depart if path and path.hops else now

    def queueing_ns(self, node: NodeId, size_bytes: int, now: Instant) -> Duration:
        """Return the time that a thin route adds to an exchange, or 0 if the route is not thin."""
        blocking_ns = self._pieces * self.rates.blocking_ns(node, now)
        return self.rates.sending_ns(node, size_bytes, now) + blocking_ns

    def send(
        self, node: NodeId, message: Message, now: Instant, until: Instant | None = None
    ) -> PayloadOffered:
        """Return the effect that sends a message once.

        Args:
            until: The time that the packet must outlive. By default, it is the predicted arrival.
        """
        if until is None:
            path = self.router.predict(self._me, node, now)
            until = path.arrive if path else now
        payload = self._codec.encode(message)
        margin_ns = self.cluster.pace.stretch(TRANSIT_NS) + LINGER_NS
        lifetime_ns = until - now + self.queueing_ns(node, len(payload), now) + margin_ns
        return PayloadOffered(
            self.ids.next(now), node, self._port, payload, lifetime_ns, priority=self._priority
        )

    def push(self, node: NodeId, cid: Cid, bytes_max: int, now: Instant) -> ReadBlob:
        """Return the effect that sends a stored blob unrequested, unless it is too large."""
        lifetime_ns = self.cluster.pace.stretch(LINGER_NS)
        return ReadBlob(self.ids.next(now), cid, 0, bytes_max, node, lifetime_ns, whole=True)
