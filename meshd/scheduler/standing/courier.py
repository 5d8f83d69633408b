"""Sends the messages of standing jobs, with timeouts that follow the predicted contacts."""

from __future__ import annotations

import protocols
from meshd.base.waits import Backoff
from meshd.core import PayloadOffered, ReadBlob
from meshd.routing.route_rates import RouteRates
from meshd.routing.router import Router
from meshd.routing.tolerances import PASS_TOLERANCE_NS
from protocols.forward import PacketIds
from protocols.packet_labels import PacketLabel
from protocols.priority import Priority
from protocols.standing import StandingMessage
from protocols.types import SECOND, Cid, Instant, NodeId

ANSWER_BACKOFF = Backoff(10 * SECOND, 320 * SECOND)
"""Time, beyond the predicted round trip, to wait for an answer before retransmitting."""

PIECES_AWAITED = 16
"""Number of pieces of blobs that a thin route may send before a message is retransmitted.

A report is answered only when its results have been fetched, and its repetition would delay them.
"""

LINGER_NS = PASS_TOLERANCE_NS
"""Time for which a message outlives its timeout, as its pass may be late or busy with blobs."""


class Courier:
    """Builds the packets that one side of standing jobs sends to the other side's `port`.

    Args:
        use: The label that keeps this side's packet ids distinct from those of other machines.
    """

    def __init__(self, me: NodeId, use: PacketLabel, port: str, router: Router) -> None:
        self._me = me
        self._port = port
        self._router = router
        self.rates = RouteRates(me, router)
        self._ids = PacketIds(me, use)

    def departure(self, node: NodeId, now: Instant) -> Instant:
        """Return when a packet for `node` could leave this node, or `now` if that is unknown."""
        path = self._router.predict(self._me, node, now)
        return path.hops[0].depart if path and path.hops else now

    def send(
        self, node: NodeId, message: StandingMessage, now: Instant, tries: int = 0
    ) -> PayloadOffered:
        """Return the effect that sends a message, which has been sent `tries` times before.

        The packet can wait for its contact, and lives longer than `answer_due` says.
        """
        trip = self._router.round_trip(node, now)
        trip_ns = trip[1].arrive - now if trip else 0
        margin_ns = self._router.pace.stretch(ANSWER_BACKOFF.delay_ns(tries))
        payload = protocols.STANDING.encode(message)
        sending_ns = self.rates.sending_ns(node, len(payload), now)
        sending_ns += PIECES_AWAITED * self.rates.blocking_ns(node, now)
        lifetime_ns = trip_ns + sending_ns + margin_ns + LINGER_NS
        packet = self._ids.next(now)
        return PayloadOffered(
            packet, node, self._port, payload, lifetime_ns, priority=Priority.CONTROL
        )

    def push(self, node: NodeId, cid: Cid, bytes_max: int, now: Instant) -> ReadBlob:
        """Return the effect that sends a stored blob unrequested, unless it is too large."""
        lifetime_ns = self._router.pace.stretch(LINGER_NS)
        return ReadBlob(self._ids.next(now), cid, 0, bytes_max, node, lifetime_ns, whole=True)


def answer_due(sent: PayloadOffered, now: Instant) -> Instant:
    """Return when to retransmit a message that a `Courier` has sent at `now`."""
    return now + sent.lifetime_ns - LINGER_NS
