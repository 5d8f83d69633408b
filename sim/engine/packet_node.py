"""The nodes of the quick modes: the machines that decide where packets go, and no others.

Routes, links, gossip and membership of a `PacketNode` are the daemon's own, so it notices a failure
and makes it known as a whole node does. Letters, blobs and services hear no event. A `PlannedNode`
does without gossip, membership and handshakes too, for meshes in which nothing fails.
"""

from __future__ import annotations

import protocols
from meshd.core import (
    Effect,
    Event,
    FrameReceived,
    LinkDown,
    LinkLost,
    LinkReady,
    LinkUp,
    Machine,
    MessageReceived,
)
from meshd.forwarding.custody import FLIGHT_BYTES_MAX, HELD_MAX, Custody
from meshd.forwarding.echo import Echo
from meshd.forwarding.forwarder import ACK_MARGIN_NS, LATENESS_FACTOR, Forwarder
from meshd.forwarding.neighbours import Neighbours
from meshd.node import Node
from meshd.routing.router import NextHop
from protocols.bounds import HOP_LIMIT_MAX
from protocols.forward import Authenticator, Packet
from protocols.types import Duration, Instant, LinkId, NodeId


class PlainForwarder(Forwarder):
    """A forwarder that also says which hops are plain, so that `fast_path.py` can make them.

    A hop is plain if `Forwarder` would send the packet at once, unchanged but for its list of hops,
    and wait for the answer as long as usual. Each condition here stands for a branch there.
    """

    def plain_hop(self, packet: Packet, now: Instant) -> NextHop | None:
        """The next hop of a packet that is not for this node; None unless it is plain."""
        hop = self._router.next_hop(packet.destination, now, (), len(packet.payload))
        if hop is None or hop.depart > now:
            return None
        return None if self.is_late(hop.node) else hop

    def is_late(self, node: NodeId) -> bool:
        """Whether a neighbour has lately been so slow that it gets more time than usual."""
        return LATENESS_FACTOR * self._late.get(node, 0) > ACK_MARGIN_NS

    def is_news(self, packet: Packet, now: Instant) -> bool:
        """Whether a packet that comes is alive, may go on, and has never been here."""
        hops = packet.hops
        me = self._me
        if packet.expires_at <= now or len(hops) >= min(packet.hop_limit, HOP_LIMIT_MAX - 1):
            return False
        if (packet.id, len(hops)) in self._seen or packet.id in self._delivered:
            return False
        return me not in [hop.node for hop in hops]

    def has_room(self, count: int, size_bytes: int) -> bool:
        """Whether so many more packets in custody would fill neither the store nor a window."""
        custody = self._custody
        return (
            len(custody.packets) + count < HELD_MAX
            and custody.bytes + size_bytes <= FLIGHT_BYTES_MAX
        )

    def note_received(self, packet: Packet) -> None:
        """Remember a packet as it came, against its copies."""
        self._remember(self._seen, (packet.id, len(packet.hops)))
        if packet.destination == self._me:
            self._remember(self._delivered, packet.id)

    def adopt(self, packet: Packet, to: NodeId, sent_at: Instant, hop_ns: Duration) -> None:
        """Have a packet in custody as if this forwarder had sent it on a plain hop."""
        due_at = sent_at + 2 * hop_ns
        self._custody.add(packet, sent_at)
        self._custody.update(Custody(packet, to, due_at + ACK_MARGIN_NS, tries=1, due_at=due_at))


class PacketNode(Node):
    """A node that has packets alone. Call `leave_out_work` before its first event."""

    forwarder: PlainForwarder

    def leave_out_work(self, authenticator: Authenticator) -> None:
        """From now on only the machines that packets need hear events."""
        self.forwarder = PlainForwarder(
            self.config.node, self.router, self.neighbours, authenticator
        )
        echo = Echo()
        self._machines = self._needed()
        kept = {*self._machines, echo}
        self._subscribers = {
            kind: tuple(machine for machine in machines if machine in kept)
            for kind, machines in self._table(echo).items()
        }
        self._deadlines = dict.fromkeys(self._machines)
        self._touched = dict.fromkeys(self._machines)

    def _needed(self) -> tuple[Machine, ...]:
        """In the order of a whole node. The scheduler has a beacon to publish after a restart."""
        machines = self.trust, self.router, self.membership, self.neighbours
        return (*machines, self.forwarder, self.gossip, self.scheduler)

    def adopt(self, packet: Packet, to: NodeId, sent_at: Instant, hop_ns: Duration) -> None:
        """`PlainForwarder.adopt`, between events: the deadline of this node may move."""
        self.forwarder.adopt(packet, to, sent_at, hop_ns)
        self._touched[self.forwarder] = None


class PlannedNode(PacketNode):
    """A node whose links come up and end by the plan (`planned_links.py`)."""

    def leave_out_work(self, authenticator: Authenticator) -> None:
        config = self.config
        self.neighbours = PlannedNeighbours(config.node, config.name, self.router, self.trust)
        super().leave_out_work(authenticator)

    def _needed(self) -> tuple[Machine, ...]:
        return self.router, self.neighbours, self.forwarder


class PlannedNeighbours(Neighbours):
    """Dials nobody: a link is ready when it is up, and ends with its contact."""

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        match event:
            case FrameReceived(link=link, frame=frame):
                return [MessageReceived(link, self._node_on(link), protocols.LINK.decode(frame))]
            case LinkUp(link=link, node=node):
                self._ready[node] = link
                return [LinkReady(link, node, planned=True, delay_ns=0)]
            case LinkDown(link=link, code=code):
                del self._ready[node := self._node_on(link)]
                return [LinkLost(link, node, expected=True, code=code)]
            case _:
                return []

    def next_deadline(self) -> Instant | None:
        return None

    def _node_on(self, link: LinkId) -> NodeId:
        return next(node for node, ready in self._ready.items() if ready == link)
