"""Tracks the full links that a node knows: its own, and those that relays have told it of.

A relay sends a `Backlog` notice to each source whose packets wait in a queue that persists. Between
two notices the source simulates that queue, so that it need not wait a round trip to see the effect
of what it sends.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import NamedTuple

import protocols
from meshd.cluster.cluster import Cluster
from meshd.core import PayloadOffered
from meshd.network.forwarding.custody import CustodyStore
from meshd.network.forwarding.fair_queue import Flow
from meshd.network.forwarding.lanes import frame_bytes
from meshd.routing.router import Router
from protocols.forward import REPORT_PORT, Backlog, FlowKind, Packet, PacketIds
from protocols.packet_labels import PacketLabel
from protocols.priority import Priority
from protocols.types import MILLISECOND, MINUTE, SECOND, Duration, Instant, NodeId

NOTICE_NS = 100 * MILLISECOND
"""Shortest time between two notices to one flow about one queue."""

NOTICE_BYTES = 32 << 10
"""Bytes that a flow must offer between two notices, which thus add about 1% to its traffic."""

NOTICE_LIFETIME_NS = 2 * SECOND
"""Time to live of a notice, after which it would be out of date."""

REMEMBERED_NS = SECOND
"""Time for which a far link still counts as full after its queue should have drained."""

FAR_WAIT_MAX_NS = MINUTE
"""Longest wait that one notice can make a source assume."""

QUEUES_MAX = 1_024
"""Number of far queues, and of notified flows, that a node remembers. The oldest goes first."""

Link = tuple[NodeId, NodeId]
"""One direction of a link, as the addresses of its sender and its receiver."""


class FullLink(NamedTuple):
    """A link whose queue persists, with the time that a packet of this node would wait there."""

    sender: NodeId
    receiver: NodeId
    """The id of each end, or in a lattice the address of a far site, such as "@1234"."""
    priority: Priority
    wait_ns: Duration


@dataclass(slots=True)
class _FarQueue:
    """This node's packets in one queue of a relay."""

    empty_at: Instant
    byte_ns: float
    """The time that the relay takes for each of their bytes, while it serves others too."""
    known_until: Instant


@dataclass(slots=True)
class _Notified:
    """A flow in one of this node's queues, since the latest notice to its source."""

    at: Instant = 0
    offered_bytes: int = 0


class FullLinks:
    """Writes and reads `Backlog` notices, and predicts the waits of this node's packets."""

    def __init__(self, me: NodeId, router: Router, cluster: Cluster, custody: CustodyStore) -> None:
        self._me = me
        self._router = router
        self._cluster = cluster
        self._custody = custody
        self._ids = PacketIds(me, PacketLabel.FULL_LINKS)
        self._notified: dict[tuple[NodeId, Priority, Flow], _Notified] = {}
        self._far: dict[tuple[Link, Priority, FlowKind], _FarQueue] = {}
        """The queue of each far link, class and kind of flow."""
        self._full_until: Instant = 0

    def on_overflow(self, packet: Packet, node: NodeId, now: Instant) -> list[PayloadOffered]:
        """Note that a packet has found the window to `node` full, and return any notice."""
        lane = self._custody.lane(node, packet.priority)
        if packet.priority is Priority.CONTROL or not lane.is_backlogged(now):
            return []
        stretch = self._cluster.pace.stretch
        if packet.source == self._me:
            self._full_until = max(self._full_until, now + stretch(REMEMBERED_NS))
            return []
        flow = Flow.of(packet)
        key = node, packet.priority, flow
        notified = self._notified[key] = self._notified.pop(key, _Notified())
        if len(self._notified) > QUEUES_MAX:
            del self._notified[next(iter(self._notified))]
        notified.offered_bytes += frame_bytes(packet)
        if now < notified.at + stretch(NOTICE_NS) or notified.offered_bytes < NOTICE_BYTES:
            return []
        self._notified[key] = _Notified(now)
        if not self._router.takes_notices(packet):
            return []
        notice = Backlog(
            peer=self._router.address_of(node),
            priority=packet.priority,
            kind=flow.kind,
            wait_ns=min(lane.queue_wait_ns(flow), FAR_WAIT_MAX_NS),
            kilobyte_ns=round(1_000 * lane.drain_byte_ns() / lane.queue.share_of(flow)),
        )
        offer = PayloadOffered(
            packet=self._ids.next(now),
            destination=packet.source,
            port=REPORT_PORT,
            payload=protocols.REPORT.encode(notice),
            lifetime_ns=stretch(NOTICE_LIFETIME_NS),
            priority=Priority.CONTROL,
        )
        return [offer]

    def on_notice(self, relay: NodeId, notice: Backlog, now: Instant) -> None:
        """Replace the simulated state of a far queue by what its relay has reported."""
        key = (self._router.address_of(relay), notice.peer), notice.priority, notice.kind
        empty_at = now + min(notice.wait_ns, FAR_WAIT_MAX_NS)
        known_until = empty_at + self._cluster.pace.stretch(REMEMBERED_NS)
        self._far.pop(key, None)
        self._far[key] = _FarQueue(empty_at, notice.kilobyte_ns / 1_000, known_until)
        if len(self._far) > QUEUES_MAX:
            del self._far[next(iter(self._far))]
        self._full_until = max(self._full_until, known_until)

    def on_sent(self, link: Link, packet: Packet, now: Instant) -> None:
        """Add a datagram of this node to the simulated queue of a far link on its path."""
        queue = self._far_queue(link, Flow.of(packet).kind, now)
        if queue is not None:
            queue.empty_at = max(queue.empty_at, now) + round(frame_bytes(packet) * queue.byte_ns)

    def far_byte_ns(self, links: Iterable[Link], now: Instant) -> float:
        """Return the time of a byte at the slowest full link of a shortest path, or 0 if none."""
        queues = (self._far_queue(link, FlowKind.DATAGRAM, now) for link in links)
        return max((queue.byte_ns for queue in queues if queue is not None), default=0.0)

    def are_known(self, now: Instant) -> bool:
        """Return whether any packet of this node has lately met a full link."""
        return now < self._full_until

    def wait_ns(self, link: Link, kind: FlowKind, size_bytes: int, now: Instant) -> Duration | None:
        """Return how long a datagram would wait for a link, or None if it has no queue."""
        is_detour = kind is FlowKind.DETOUR
        if link[0] == self._router.address_of(self._me):
            lanes = self._custody.links.get(self._router.node_of(link[1]))
            lane = None if lanes is None else lanes.lanes[Priority.INTERACTIVE]
            if lane is None or not (lane.is_backlogged(now) or (is_detour and lane.queue)):
                return None
            return lane.queue_wait_ns(Flow(self._me, kind), size_bytes)
        if is_detour and self._far_queue(link, FlowKind.DATAGRAM, now) is not None:
            return FAR_WAIT_MAX_NS  # It would only compete with this node's other packets.
        queue = self._far_queue(link, kind, now)
        return None if queue is None else max(0, queue.empty_at - now)

    def _far_queue(self, link: Link, kind: FlowKind, now: Instant) -> _FarQueue | None:
        queue = self._far.get((link, Priority.INTERACTIVE, kind))
        return queue if queue is not None and now < queue.known_until else None

    def view(self, now: Instant) -> list[FullLink]:
        """Return this node's full links and those that its packets meet, longest wait first."""
        full: dict[tuple[NodeId, NodeId, Priority], Duration] = {}
        own = Flow(self._me, FlowKind.ORDERED), Flow(self._me, FlowKind.DATAGRAM)
        for node, link in self._custody.links.items():
            for priority, lane in zip(Priority, link.lanes, strict=True):
                if lane.is_backlogged(now):
                    wait_ns = max(map(lane.queue_wait_ns, own))
                    full[self._me, node, priority] = wait_ns + lane.link_wait_ns()
        node_of = self._router.node_of
        for ((relay, peer), priority, _), queue in self._far.items():
            if now < queue.known_until:
                name = node_of(relay), node_of(peer), priority
                full[name] = max(full.get(name, 0), queue.empty_at - now)
        links = (FullLink(*name, wait_ns) for name, wait_ns in full.items())
        return sorted(links, key=lambda link: -link.wait_ns)
