"""Wraps zone messages in packets."""

from __future__ import annotations

import protocols
from meshd.core import Effect, PayloadOffered
from meshd.scheduler.zones.layout import ROUND_NS
from protocols.forward import PacketIds
from protocols.priority import Priority
from protocols.types import Instant, NodeId
from protocols.zones import ZONE_PORT, ZoneMessage


class ZoneMessenger:
    """Builds the effects that send one node's zone messages. None is ever retransmitted."""

    def __init__(self, me: NodeId, pace: int = 1) -> None:
        self._ids = PacketIds(me, "z")
        self._lifetime_ns = ROUND_NS * pace // 3

    def send(self, destination: NodeId, message: ZoneMessage, now: Instant) -> Effect:
        """Return the effect that sends a message to a node or to a site address."""
        payload = protocols.ZONE.encode(message)
        packet = self._ids.next(now)
        return PayloadOffered(
            packet, destination, ZONE_PORT, payload, self._lifetime_ns, priority=Priority.CONTROL
        )
