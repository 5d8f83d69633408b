"""Describes a packet to a user's routing rule, and decides which packets a rule may drop."""

from collections.abc import Callable
from typing import NamedTuple

from protocols.cipher import is_encrypted
from protocols.forward import TAG_BYTES, Packet
from protocols.priority import Priority
from protocols.types import Duration, Instant, NodeId

DROP = "drop"
"""The value that a routing rule returns to drop a test packet."""

DROPPED = "dropped-by-rule"
"""The loss code of a packet that a routing rule has dropped."""

DATAGRAM_PORT = "app"
"""The port of a scenario's test packets, other than pings. No part of a node sends to it."""

ECHO_PORTS = ("ping", "pong")
"""The ports of pings and their replies. Those without a payload are a node's own lookups."""


class PacketView(NamedTuple):
    """The packet about which a routing rule is asked, which the rule reads as `view.packet`."""

    source: int | None
    """The site that sent the packet, or None if the sender has no site."""
    size_bytes: int
    """The size of the payload as its sender gave it, without the tag that encryption adds."""
    priority: str
    """The traffic class: "control", "interactive" or "bulk"."""
    age_ns: Duration
    """Time since the source sent the packet."""
    hops: int
    """Number of links that the packet has crossed, which is 0 at its source."""
    is_test: bool
    """Whether this is a test packet, which the rule may drop."""


def view_of_packet(
    packet: Packet, site_of: Callable[[NodeId], int | None], now: Instant
) -> PacketView:
    """Describe a packet in this node's custody for a routing rule."""
    return PacketView(
        source=site_of(packet.source),
        size_bytes=_plain_bytes(packet),
        priority=packet.priority.name.lower(),
        age_ns=max(0, now - packet.hops[0].arrived_at),  # Unlike `sent_at`, this is on our clock.
        hops=len(packet.hops) - 1,
        is_test=is_test_packet(packet),
    )


def is_test_packet(packet: Packet) -> bool:
    """Return whether a packet only measures the network, so that nothing else depends on it."""
    if packet.durable or packet.priority is not Priority.INTERACTIVE:
        return False
    return packet.port == DATAGRAM_PORT or (packet.port in ECHO_PORTS and _plain_bytes(packet) > 0)


def _plain_bytes(packet: Packet) -> int:
    """Return the size of a packet's payload before encryption."""
    return max(0, len(packet.payload) - TAG_BYTES) if is_encrypted(packet) else len(packet.payload)
