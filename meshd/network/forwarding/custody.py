"""The store of packets in custody, with the send window of each neighbour.

As in the custody transfer of delay-tolerant networking (DTN), a node is responsible for a packet
from the time it accepts it until the next hop acknowledges it. This module also builds the rows
with which relays keep durable packets on disk.
"""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

import protocols
from meshd.core import Persist
from protocols.forward import Packet
from protocols.priority import Priority
from protocols.types import MILLISECOND, Duration, Instant, NodeId, PacketId

HELD_MAX = 4_096
"""Maximum number of packets that a node holds in custody."""

HELD_BYTES_MAX = 64 << 20
"""Maximum total payload size of the packets that a node holds in custody."""

BULK_SHARE = 2
"""Divisor of the custody limits for bulk packets: they may fill only half of the store.

This leaves room for control and interactive packets.
"""

TIMERS_MAX = 8 * HELD_MAX
"""Size of the packet timer heap at which it is rebuilt to discard stale entries."""

BULK_FLIGHT_FACTOR = 4
"""Factor by which the send window for bulk packets exceeds that of the other priorities.

The resulting window sustains 200 Mb/s at a round-trip time of 150 ms.
"""

BULK_FLIGHT_BYTES_MAX = 16 << 20
"""Size to which the send window for bulk packets grows on a link that is long and fast."""

PUNCTUAL_NS = 10 * MILLISECOND
"""Delay of an acknowledgement, beyond light time, below which its link has no queue."""

FLIGHT_BYTES_MAX = 1 << 20
"""The send window: maximum unacknowledged payload bytes per neighbour and priority.

Bulk gets at least `BULK_FLIGHT_FACTOR` times as much. The three windows together must stay below
the size of a link's send queue, because the link is closed if that queue overflows.
"""

Key = tuple[PacketId, int]
"""The identity of a packet at one point of its path: its id and the length of its hop list."""

Lane = tuple[NodeId, Priority]
"""A (neighbour, priority) pair. Each has its own send window, so bulk delays only other bulk."""

CUSTODY_ROW = "custody/"
"""Key prefix of the stored rows in which a relay keeps durable packets."""


def is_durable_relay(packet: Packet) -> bool:
    """Return whether a packet in custody is stored on disk.

    Only durable packets received from a neighbour are. The source does not store its own.
    """
    return packet.durable and len(packet.hops) > 1


def custody_row(packet: Packet) -> Persist:
    """Return the effect that writes a packet in custody to disk."""
    return Persist(_row_key((packet.id, len(packet.hops))), protocols.LINK.encode(packet))


def delete_custody_row(key: Key) -> Persist:
    """Return the effect that deletes a packet in custody from disk.

    If the packet has no row, the effect still acts as a write barrier: effects that follow it wait
    until all earlier writes are committed.
    """
    return Persist(_row_key(key), None)


def restore_packets(rows: Iterable[tuple[str, bytes]]) -> list[Packet]:
    """Decode the packets in custody from the (key, value) rows loaded at startup."""
    messages = [protocols.LINK.decode(value) for key, value in rows if key.startswith(CUSTODY_ROW)]
    return [packet for packet in messages if isinstance(packet, Packet)]


def _row_key(key: Key) -> str:
    return f"{CUSTODY_ROW}{key[0]}/{key[1]}"


@dataclass(frozen=True, slots=True)
class Custody:
    """The forwarding state of one packet that this node holds."""

    packet: Packet
    sent_to: NodeId | None
    """The neighbour whose acknowledgement is awaited; None while the packet waits to be sent."""
    wake_at: Instant
    """Time at which the packet is next retransmitted, rerouted or found to have expired."""
    tries: int = 0
    """Number of times the packet has been transmitted to the current next hop."""
    queued_for: NodeId | None = None
    """The neighbour whose full send window the packet is waiting for, if any."""
    busy_count: int = 0
    """Number of consecutive times that the next hop has refused the packet as "busy"."""
    due_at: Instant = 0
    """Time at which the first transmission would be acknowledged if light time were the
    only delay.
    """

    @property
    def key(self) -> Key:
        return self.packet.id, len(self.packet.hops)


class CustodyStore:
    """All packets in this node's custody, with their timers and per-neighbour send windows."""

    def __init__(self) -> None:
        self.packets: dict[Key, Custody] = {}
        """The held packets in arrival order. Only `add`, `update` and `drop` may modify this."""
        self.bytes = 0
        self.bulk_count = self.bulk_bytes = 0
        self.flight: Counter[Lane] = Counter()
        """Payload bytes in flight (sent but not acknowledged), per neighbour and priority."""
        self._bulk_growth: Counter[NodeId] = Counter()
        """Bytes by which the bulk window of each neighbour exceeds its initial size."""
        self.timers: list[tuple[Instant, Key]] = []
        self._queues: dict[Lane, dict[Key, None]] = {}

    # --- queries ----------------------------------------------------------------------------------

    def waiting(self) -> list[Key]:
        """Return the keys of the held packets that are not in flight to any neighbour."""
        return [key for key, custody in self.packets.items() if custody.sent_to is None]

    def sent_to(self, node: NodeId) -> list[Key]:
        """Return the keys of the packets that were sent to `node` and are not acknowledged yet."""
        return [key for key, custody in self.packets.items() if custody.sent_to == node]

    def queued_for(self, lane: Lane) -> list[Key]:
        """Return the keys of the packets that wait for room in one send window, in queue order."""
        return list(self._queues.get(lane, ()))

    def queued_bytes(self) -> Counter[NodeId]:
        """Return, per neighbour, the payload bytes in flight or waiting for its send window."""
        queued: Counter[NodeId] = Counter()
        for (node, _), size in self.flight.items():
            queued[node] += size
        for (node, _), keys in self._queues.items():
            queued[node] += sum(len(self.packets[key].packet.payload) for key in keys)
        return queued

    def has_room(self, packet: Packet, tag_bytes: int = 0) -> bool:
        """Return whether a packet fits within the store's limits on packet count and bytes.

        Args:
            tag_bytes: The number of bytes by which encryption is going to lengthen the payload.
        """
        size = len(packet.payload) + tag_bytes
        if packet.priority is Priority.BULK and (
            self.bulk_count >= HELD_MAX // BULK_SHARE
            or self.bulk_bytes + size > HELD_BYTES_MAX // BULK_SHARE
        ):
            return False
        return len(self.packets) < HELD_MAX and self.bytes + size <= HELD_BYTES_MAX

    def is_window_full(self, node: NodeId, packet: Packet) -> bool:
        """Return whether `packet` must wait until `node` has acknowledged earlier packets.

        An empty window admits a packet of any size.
        """
        flight = self.flight[node, packet.priority]
        window = FLIGHT_BYTES_MAX
        if packet.priority is Priority.BULK:
            window = BULK_FLIGHT_FACTOR * FLIGHT_BYTES_MAX + self._bulk_growth[node]
        return flight > 0 and flight + len(packet.payload) > window

    def next_deadline(self) -> Instant | None:
        """Return the time of the earliest packet timer, or None if no timer is set.

        Stale timers are discarded on the way. They are common, because most packets are
        acknowledged long before their timer fires.
        """
        while self.timers:
            at, key = self.timers[0]
            custody = self.packets.get(key)
            if custody is not None and custody.wake_at <= at:
                return at
            heapq.heappop(self.timers)
        return None

    # --- changes ----------------------------------------------------------------------------------

    def add(self, packet: Packet, now: Instant) -> Custody:
        """Take custody of a packet. The caller must then call `update` to set the
        packet's timer.
        """
        custody = Custody(packet, None, now)
        assert custody.key not in self.packets, f"{custody.key} is held already"
        self.packets[custody.key] = custody
        self._count(packet, 1)
        return custody

    def update(self, custody: Custody) -> None:
        """Replace the state of a held packet, and update its window accounting and its timer."""
        key = custody.key
        self._uncount(key)
        self.packets[key] = custody
        if custody.sent_to is not None:
            lane = custody.sent_to, custody.packet.priority
            self.flight[lane] += len(custody.packet.payload)
        if custody.queued_for is not None:
            lane = custody.queued_for, custody.packet.priority
            self._queues.setdefault(lane, {})[key] = None
        heapq.heappush(self.timers, (custody.wake_at, key))
        if len(self.timers) > TIMERS_MAX:
            self.timers = [(custody.wake_at, key) for key, custody in self.packets.items()]
            heapq.heapify(self.timers)

    def adapt_bulk_window(self, node: NodeId, size_bytes: int, late_ns: Duration) -> None:
        """Follow a link's bandwidth-delay product, given the acknowledgement of a bulk packet.

        The window grows while packets wait for it although the link has no queue, and shrinks when
        acknowledgements are late.
        """
        growth = self._bulk_growth.pop(node, 0)
        if late_ns >= PUNCTUAL_NS:
            growth -= size_bytes
        elif (node, Priority.BULK) in self._queues:
            growth += size_bytes
        if growth > 0:
            growth_max = BULK_FLIGHT_BYTES_MAX - BULK_FLIGHT_FACTOR * FLIGHT_BYTES_MAX
            self._bulk_growth[node] = min(growth, growth_max)

    def reset_bulk_window(self, node: NodeId) -> None:
        """Return the bulk window of a neighbour whose link has closed to its initial size."""
        self._bulk_growth.pop(node, None)

    def drop(self, key: Key) -> Packet:
        """Remove a packet from custody and return it."""
        self._uncount(key)
        packet = self.packets.pop(key).packet
        self._count(packet, -1)
        return packet

    def due(self, now: Instant) -> Iterator[Custody]:
        """Yield the current state of each packet whose timer has expired by `now`."""
        while self.timers and self.timers[0][0] <= now:
            at, key = heapq.heappop(self.timers)
            custody = self.packets.get(key)
            if custody is not None and custody.wake_at <= at:
                yield custody

    def _uncount(self, key: Key) -> None:
        """Remove a packet from the in-flight byte count or the send queue that includes it."""
        custody = self.packets[key]
        if custody.sent_to is not None:
            lane = custody.sent_to, custody.packet.priority
            self.flight[lane] -= len(custody.packet.payload)
            if not self.flight[lane]:
                del self.flight[lane]
        if custody.queued_for is not None:
            lane = custody.queued_for, custody.packet.priority
            del self._queues[lane][key]
            if not self._queues[lane]:
                del self._queues[lane]

    def _count(self, packet: Packet, sign: int) -> None:
        size = sign * len(packet.payload)
        self.bytes += size
        if packet.priority is Priority.BULK:
            self.bulk_count += sign
            self.bulk_bytes += size
