"""The store of packets in custody, with the lanes of each neighbour.

As in the custody transfer of delay-tolerant networking (DTN), a node is responsible for a packet
from the time it accepts it until the next hop acknowledges it. This module also builds the rows
with which relays keep durable packets on disk.
"""

import heapq
from collections import Counter
from collections.abc import Callable, Iterable, Iterator

import msgspec

import protocols
from meshd.base.waits import Pace
from meshd.cluster.directory import Directory
from meshd.core import Persist
from meshd.core.rows import RowKind, RowPolicy
from meshd.network.forwarding.fair_queue import FairQueue, Flow, Key
from meshd.network.forwarding.lanes import Lane, LinkLanes, frame_bytes
from protocols.forward import Packet
from protocols.priority import Priority
from protocols.transfer_budget import DEFAULT_BUDGET, TransferBudget
from protocols.types import Instant, NodeId

HELD_MAX = DEFAULT_BUDGET.custody_packets
"""Maximum number of packets in the custody of a node with the smallest budget."""

HELD_BYTES_MAX = DEFAULT_BUDGET.custody_bytes
"""Maximum total payload size of the packets in the custody of a node with the smallest budget."""

TIMERS_MAX = 8 * HELD_MAX
"""Size from which the packet timer heap is rebuilt, if most of its entries are stale."""

QUEUE_FACTOR = 4
"""Multiple of the free room that a lane and one source's packets in it may fill, added together.

This dynamic threshold (Choudhury and Hahne, 1998) stops one source in one lane at two thirds of the
store, and any number of sources at four fifths. Light sources and other lanes always find room.
"""

PARKED_FACTOR = 8
"""Multiple of the free room that a source's packets may fill while they wait for a contact."""

CUSTODY_ROW = RowKind("custody/", protocols.LINK.decode, RowPolicy.REPEATED)
"""The stored rows in which a relay keeps durable packets."""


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
    messages = [message for _, message in CUSTODY_ROW.read(rows)]
    return [packet for packet in messages if isinstance(packet, Packet)]


def _row_key(key: Key) -> str:
    return f"{CUSTODY_ROW.prefix}{key[0]}/{key[1]}"


class Custody(msgspec.Struct, frozen=True, gc=False):
    """The forwarding state of one packet that this node holds."""

    packet: Packet
    sent_to: NodeId | None
    """The neighbour whose acknowledgement is awaited; None while the packet waits to be sent."""
    wake_at: Instant
    """Time at which the packet is next retransmitted, rerouted or found to have expired."""
    tries: int = 0
    """Number of times the packet has been sent to the current next hop since any refusal."""
    queued_for: NodeId | None = None
    """The neighbour whose full send window the packet is waiting for, if any."""
    busy_count: int = 0
    """Number of consecutive times that the next hop has refused the packet as "busy"."""
    due_at: Instant = 0
    """Time at which the first transmission would be acknowledged if light time were the
    only delay, besides the packets that were in flight before it.
    """
    sent_at: Instant = 0
    """Time of the first transmission to the current next hop."""
    ahead_bytes: int = 0
    """The bytes that were in flight in the packet's lane at that time."""
    is_held_back: bool = False
    """Whether the packet waits at its source until one of the paths to its destination has room."""
    is_parked: bool = False
    """Whether the packet waits for a contact, a route or a retry, and so is in no lane."""
    queued_at: Instant = 0
    """Time at which the packet joined the queue of its current next hop, or 0 if it did not."""

    @property
    def is_queued(self) -> bool:
        """Whether the packet waits because of other packets."""
        return self.is_held_back or self.queued_for is not None

    @property
    def key(self) -> Key:
        return self.packet.id, len(self.packet.hops)


class CustodyStore:
    """All packets in this node's custody, with their timers and the lanes that they are in."""

    def __init__(self, pace: Pace, directory: Directory) -> None:
        self._pace = pace
        self._directory = directory
        self.budget = directory.budget_of(directory.me)
        self.packets: dict[Key, Custody] = {}
        """The held packets in arrival order. Only `add`, `update` and `drop` may modify this."""
        self.surplus: set[Key] = set()
        """The packets that were stored under a larger budget. They take none of this one's room."""
        self.count = self.bytes = 0
        """The number of all other packets, and the size of their payloads."""
        self._surplus_bytes = 0
        self.bulk_count = self.bulk_bytes = 0
        self.links: dict[NodeId, LinkLanes] = {}
        self.unblocked: dict[NodeId, None] = {}
        """The neighbours whose windows have gained room while packets wait for them."""
        self.held_back: dict[NodeId, FairQueue] = {}
        """This node's packets for each destination that have no path yet, because all are full."""
        self._parked: Counter[NodeId] = Counter()
        """The room that each source's packets take while they are in no lane."""
        self.timers: list[tuple[Instant, Key]] = []
        self.observer: Callable[[Custody, Custody | None], None] | None = None
        """A callback that gets a packet's old and new state, which is None if it was dropped.

        The simulator measures queueing delay with it. It must not change the store.
        """

    # --- queries ----------------------------------------------------------------------------------

    def link(self, node: NodeId) -> LinkLanes:
        if node not in self.links:
            self.links[node] = LinkLanes(self._pace, self.shared_budget(node))
        return self.links[node]

    def shared_budget(self, node: NodeId) -> TransferBudget:
        """Return the budget of the link to a neighbour, which is that of its smaller end."""
        return min(self.budget, self._directory.budget_of(node))

    def lane(self, node: NodeId, priority: Priority) -> Lane:
        return self.link(node).lanes[priority]

    def waiting(self) -> list[Key]:
        """Return the keys of the held packets that are neither in flight nor held back."""
        held = self.packets.items()
        return [key for key, custody in held if not (custody.sent_to or custody.is_held_back)]

    def bound_for(self, node: NodeId) -> list[Key]:
        """Return the keys of the packets that are in flight to `node`, or in one of its queues."""
        held = self.packets.items()
        return [key for key, custody in held if node in (custody.sent_to, custody.queued_for)]

    def queued_bytes(self) -> Counter[NodeId]:
        """Return, per neighbour, the payload bytes in flight or waiting for its send window."""
        queued: Counter[NodeId] = Counter()
        for node, link in self.links.items():
            for lane in link.lanes:
                queued[node] += lane.payload_bytes
        return +queued

    def has_room(self, packet: Packet, tag_bytes: int = 0) -> bool:
        """Return whether a packet fits within its class's limits on packet count and bytes.

        Args:
            tag_bytes: The number of bytes by which encryption is going to lengthen the payload.
        """
        count, size = self._free(packet.priority)
        return count > 0 and len(packet.payload) + tag_bytes <= size

    def may_relay(self, packet: Packet) -> bool:
        """Return whether there is room for a neighbour's packet.

        The surplus counts against durable packets, or else each restart could add to it.
        """
        count, size = self._free(packet.priority)
        if packet.durable:
            count -= len(self.surplus)
            size -= self._surplus_bytes
        return count > 0 and len(packet.payload) <= size

    def _free(self, priority: Priority) -> tuple[int, int]:
        """Return the number of packets and of bytes for which a class still has room."""
        budget = self.budget
        if priority is Priority.CONTROL:
            return budget.custody_packets - self.count, budget.custody_bytes - self.bytes
        count = budget.data_packets - self.count
        size = budget.data_bytes - self.bytes
        if priority is Priority.BULK:
            count = min(count, budget.bulk_packets - self.bulk_count)
            size = min(size, budget.bulk_bytes - self.bulk_bytes)
        return count, size

    def exceeds_share(self, custody: Custody) -> bool:
        """Return whether a waiting packet has taken its source or lane beyond a fair share."""
        packet = custody.packet
        own = _room(1, len(packet.payload))
        count, size = self._free(packet.priority)
        free = min(count * HELD_BYTES_MAX // HELD_MAX, size) + own
        if custody.is_held_back:
            queue = self.held_back[packet.destination]
            return 2 * (_room(len(queue), queue.bytes) - own) > QUEUE_FACTOR * free
        if custody.queued_for is None:
            return self._parked[packet.source] - own > PARKED_FACTOR * free
        lane = self.lane(custody.queued_for, packet.priority)
        taken = _room(lane.flight_count + len(lane.queue), lane.payload_bytes)
        taken += _room(*lane.queue.usage(Flow.of(packet)))
        return taken - 2 * own > QUEUE_FACTOR * free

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
        key = custody.key
        assert key not in self.packets, f"{key} is held already"
        self.packets[key] = custody
        self._count(packet, 1)
        return custody

    def restore(self, packets: list[Packet], now: Instant) -> list[Custody]:
        """Take custody of all packets that were stored before a restart, like `add`.

        If they no longer fit, they become the `surplus`, so that the node can still communicate.
        """
        restored = [self.add(packet, now) for packet in packets]
        if min(self._free(Priority.BULK)) < 0:
            for custody in restored:
                self._count(custody.packet, -1)
                self.surplus.add(custody.key)
                self._surplus_bytes += len(custody.packet.payload)
        return restored

    def update(self, custody: Custody) -> None:
        """Replace the state of a held packet, and update its lane and its timer."""
        key = custody.key
        before = self.packets[key]
        if self.observer:
            self.observer(before, custody)
        self._leave(before, is_served=custody.sent_to is not None)
        self.packets[key] = custody
        self._enter(custody)
        heapq.heappush(self.timers, (custody.wake_at, key))
        if len(self.timers) > TIMERS_MAX and len(self.timers) > 2 * len(self.packets):
            self.timers = [(custody.wake_at, key) for key, custody in self.packets.items()]
            heapq.heapify(self.timers)

    def forget_link(self, node: NodeId) -> None:
        """Forget what was measured on a link that has closed, unless packets still use it."""
        link = self.links.get(node)
        if link is not None and not any(lane.flight_count or lane.queue for lane in link.lanes):
            del self.links[node]

    def drop(self, key: Key) -> Packet:
        """Remove a packet from custody and return it."""
        custody = self.packets.pop(key)
        if self.observer:
            self.observer(custody, None)
        self._leave(custody, is_served=False)
        packet = custody.packet
        if key in self.surplus:
            self.surplus.remove(key)
            self._surplus_bytes -= len(packet.payload)
        else:
            self._count(packet, -1)
        return packet

    def due(self, now: Instant) -> Iterator[Custody]:
        """Yield the current state of each packet whose timer has expired by `now`."""
        while self.timers and self.timers[0][0] <= now:
            at, key = heapq.heappop(self.timers)
            custody = self.packets.get(key)
            if custody is not None and custody.wake_at <= at:
                yield custody

    def _enter(self, custody: Custody) -> None:
        """Add a packet to a window, to a queue or to the parked packets, as its state says."""
        packet = custody.packet
        if node := custody.sent_to or custody.queued_for:
            lane = self.link(node).lanes[packet.priority]
            lane.payload_bytes += len(packet.payload)
            if custody.sent_to:
                lane.flight_count += 1
                lane.flight_bytes += frame_bytes(packet)
            else:
                lane.queue.add(Flow.of(packet), custody.key, frame_bytes(packet))
        elif custody.is_parked:
            self._parked[packet.source] += _room(1, len(packet.payload))
        elif custody.is_held_back:
            queue = self.held_back.setdefault(packet.destination, FairQueue())
            queue.add(Flow.of(packet), custody.key, frame_bytes(packet))

    def _leave(self, custody: Custody, *, is_served: bool) -> None:
        """Undo `_enter`. A queued packet `is_served` if it leaves in order to be sent."""
        packet = custody.packet
        if node := custody.sent_to or custody.queued_for:
            link = self.links[node]
            lane = link.lanes[packet.priority]
            lane.payload_bytes -= len(packet.payload)
            if custody.sent_to:
                lane.flight_count -= 1
                lane.flight_bytes -= frame_bytes(packet)
            else:
                lane.queue.remove(Flow.of(packet), custody.key, is_served=is_served)
            if link.has_queue:
                self.unblocked[node] = None
        elif custody.is_parked:
            self._parked[packet.source] -= _room(1, len(packet.payload))
            if not self._parked[packet.source]:
                del self._parked[packet.source]
        elif custody.is_held_back:
            self.held_back[packet.destination].remove(Flow.of(packet), custody.key, is_served=False)
            if not self.held_back[packet.destination]:
                del self.held_back[packet.destination]

    def _count(self, packet: Packet, sign: int) -> None:
        size = sign * len(packet.payload)
        self.count += sign
        self.bytes += size
        if packet.priority is Priority.BULK:
            self.bulk_count += sign
            self.bulk_bytes += size


def _room(count: int, size_bytes: int) -> int:
    """Return the part of the store that packets take by number or by size, expressed in bytes."""
    return max(count * HELD_BYTES_MAX // HELD_MAX, size_bytes, 1)
