"""Wraps the messages between a parent job and its children in packets."""

from __future__ import annotations

import protocols
from meshd.core import Effect, PayloadOffered, ReadBlob
from protocols.bounds import PUSHED_BYTES_MAX
from protocols.children import CHILD_PORT, ChildMessage
from protocols.forward import PacketIds
from protocols.priority import Priority
from protocols.types import SECOND, Cid, Instant, NodeId

LIFETIME_NS = 10 * SECOND
"""Time after which an undelivered message to or from a child's host is dropped."""


class ChildMessenger:
    """Builds the effects that send child messages for one component of a node.

    Args:
        use: A short tag that keeps this component's packet ids distinct from those of others.
    """

    def __init__(self, me: NodeId, use: str, pace: int = 1) -> None:
        self._ids = PacketIds(me, use)
        self._lifetime_ns = LIFETIME_NS * pace

    def send(self, destination: NodeId, message: ChildMessage, now: Instant) -> Effect:
        """Return the effect that sends a message to a node or to a site address."""
        payload = protocols.CHILD.encode(message)
        packet = self._ids.next(now)
        return PayloadOffered(
            packet, destination, CHILD_PORT, payload, self._lifetime_ns, priority=Priority.CONTROL
        )

    def push(self, node: NodeId, cid: Cid, now: Instant) -> Effect:
        """Return the effect that sends a stored blob to a node, provided that the blob is small."""
        packet = self._ids.next(now)
        return ReadBlob(packet, cid, 0, PUSHED_BYTES_MAX, node, self._lifetime_ns, whole=True)
