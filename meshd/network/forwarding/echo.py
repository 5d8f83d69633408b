"""The ping responder: a payload received on port "ping" is sent back unchanged to port "pong"."""

from meshd.core import Effect, Event, PayloadArrived, PayloadOffered
from protocols.forward import answer_id
from protocols.types import SECOND, Instant

PING_PORT = "ping"
"""Port on which every node answers pings."""

PONG_PORT = "pong"
"""Port to which the reply to a ping is sent."""

PONG_LIFETIME_NS = 60 * SECOND
"""Time to live of the packet that carries the reply to a ping."""


class Echo:
    """State machine that answers pings. Each reply is a new packet and is routed independently."""

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        assert isinstance(event, PayloadArrived)
        pong = answer_id(event.packet, "~")
        return [PayloadOffered(pong, event.source, PONG_PORT, event.payload, PONG_LIFETIME_NS)]

    def next_deadline(self) -> Instant | None:
        return None
