"""Reduced nodes for the `packets` and `paths` modes, with only the parts that move packets.

A `PacketNode` runs the daemon's own routing, link, gossip and membership code, so it detects and
announces failures as a complete node does. Its state machines for letters, blobs and services
receive no events. A `PlannedNode`, for meshes in which nothing fails, also omits gossip, membership
and handshakes.
"""

import protocols
from meshd.core import (
    Effect,
    Event,
    FrameReceived,
    LinkDown,
    LinkLost,
    LinkReady,
    LinkUp,
    MessageReceived,
)
from meshd.network.forwarding.clock_offsets import expiry
from meshd.network.forwarding.custody import HELD_MAX, Custody
from meshd.network.forwarding.flow_control import ACK_MARGIN_NS, LATENESS_FACTOR
from meshd.network.forwarding.forwarder import Forwarder
from meshd.network.forwarding.lanes import FLIGHT_BYTES_MAX, frame_bytes
from meshd.network.forwarding.neighbours import Neighbours
from meshd.node.node import Node
from meshd.node.subscribers import Part
from meshd.routing.router import NextHop
from protocols.bounds import HOP_LIMIT_MAX
from protocols.forward import Packet
from protocols.types import Duration, Instant, LinkId, NodeId


class PlainForwarder(Forwarder):
    """A forwarder that also tells the fast path (fast_path.py) which hops it may handle.

    These are the "plain" hops: `Forwarder` would send the packet at once, change only its hop list,
    and wait for the acknowledgement with the default timeout. Each condition in this class mirrors
    a branch in `Forwarder`.
    """

    def plain_hop(self, packet: Packet, now: Instant) -> NextHop | None:
        """Return the next hop of a packet that is addressed to another node.

        The result is None if there is no route, the packet would have to wait, or the neighbour has
        recently been slow to acknowledge.
        """
        hop = self._router.next_hop(packet.destination, now, (), len(packet.payload))
        if hop is None or hop.depart > now:
            return None
        if packet.source == self._me and self.full_links.are_known(now):
            return None
        return None if self.is_late(hop.node) else hop

    def is_late(self, node: NodeId) -> bool:
        """Return whether a neighbour has recently been so slow that its timeout is extended."""
        return LATENESS_FACTOR * self._custody.link(node).late_ns > ACK_MARGIN_NS

    def is_news(self, packet: Packet, now: Instant) -> bool:
        """Return whether an arriving packet is unexpired, within its hop limit and new to this
        node.
        """
        hops = packet.hops
        me = self._me
        if expiry(packet) <= now or len(hops) >= min(packet.hop_limit, HOP_LIMIT_MAX - 1):
            return False
        if (packet.id, len(hops)) in self._seen or packet.id in self._delivered:
            return False
        return me not in [hop.node for hop in hops]

    def has_room(self, hop: NextHop, packet: Packet, count: int, size_bytes: int) -> bool:
        """Return whether a packet would be sent at once, without any wait that could matter.

        Args:
            count: The number of the node's packets that are in flight on the fast path.
            size_bytes: The sum of their frames.
        """
        custody = self._custody
        if len(custody.packets) + count >= HELD_MAX // 2 or custody.bytes > FLIGHT_BYTES_MAX:
            return False
        lane = custody.lane(hop.node, packet.priority)
        if not (count or lane.flight_count):
            return True
        self._flow.review_link(hop, packet, hop.depart)
        ahead_bytes = lane.flight_bytes + size_bytes
        if lane.queue or ahead_bytes * lane.byte_ns > expiry(packet) - hop.arrive:
            return False
        return ahead_bytes + frame_bytes(packet) <= min(lane.window_bytes, FLIGHT_BYTES_MAX)

    def note_received(self, packet: Packet) -> None:
        """Record an arriving packet so that later duplicates of it are recognised."""
        self._remember(self._seen, (packet.id, len(packet.hops)), packet, expiry(packet))
        self._custody.link(packet.hops[-1].node).on_received(len(packet.payload))
        if packet.destination == self._me:
            self._remember(self._delivered, packet.id, packet, expiry(packet))

    def adopt(self, packet: Packet, to: NodeId, sent_at: Instant, hop_ns: Duration) -> None:
        """Take custody of a packet from the fast path, as if this forwarder had sent it.

        Args:
            packet: The packet as it was sent.
            to: The neighbour whose acknowledgement is outstanding.
            sent_at: The time at which the packet was sent.
            hop_ns: The expected one-way delay, from which the retransmission timeout is derived.
        """
        due_at = sent_at + 2 * hop_ns
        wake_at = due_at + ACK_MARGIN_NS
        ahead_bytes = self._custody.lane(to, packet.priority).flight_bytes
        sent = Custody(
            packet, to, wake_at, 1, due_at=due_at, sent_at=sent_at, ahead_bytes=ahead_bytes
        )
        self._custody.add(packet, sent_at)
        self._custody.update(sent)


class PacketNode(Node):
    """A node that handles only packets. Call `leave_out_work` before its first event."""

    forwarder: PlainForwarder

    def leave_out_work(self) -> None:
        """Stop dispatching events to the state machines that packet forwarding does not need."""
        whole = self.forwarder
        self.forwarder = PlainForwarder(
            self.config.node,
            self.router,
            self.cluster,
            self.neighbours,
            whole.encryption,
            whole.learning.seed,
        )
        self.forwarder.compressor = whole.compressor
        self._machines = self._all_machines()
        self._use_only((*self._needed(), Part.ECHO, Part.REQUESTS))

    def _needed(self) -> tuple[Part, ...]:
        """Return the state machines to keep, besides those that answer pings and requests.

        The scheduler is included because it publishes a load beacon after a restart.
        """
        parts = Part.TRUST, Part.OUTAGES, Part.ROUTER, Part.MEMBERSHIP, Part.NEIGHBOURS
        return (*parts, Part.FORWARDER, Part.GOSSIP, Part.SCHEDULER)

    def adopt(self, packet: Packet, to: NodeId, sent_at: Instant, hop_ns: Duration) -> None:
        """Give the forwarder custody of a fast-path packet, outside of any event.

        This may change the node's next deadline, so the caller must reschedule its timer.
        """
        self.forwarder.adopt(packet, to, sent_at, hop_ns)
        self._touched |= 1 << Part.FORWARDER


class PlannedNode(PacketNode):
    """A node without gossip, whose links are set up from the contact plan by `PlannedLinks`."""

    def leave_out_work(self) -> None:
        config = self.config
        self.neighbours = PlannedNeighbours(
            config.node, config.name, self.router, self.cluster, self.trust
        )
        super().leave_out_work()

    def _needed(self) -> tuple[Part, ...]:
        return Part.ROUTER, Part.NEIGHBOURS, Part.FORWARDER


class PlannedNeighbours(Neighbours):
    """A neighbour table that never dials or shakes hands.

    A link is ready as soon as it is up, and is lost only when its contact ends.
    """

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        match event:
            case FrameReceived(link=link, frame=frame):
                return [MessageReceived(link, self._node_on(link), protocols.LINK.decode(frame))]
            case LinkUp(link=link, node=node):
                self._ready[node] = link
                budget = self.cluster.directory.budget_of(node)
                return [LinkReady(link, node, planned=True, delay_ns=0, budget=budget)]
            case LinkDown(link=link, code=code):
                del self._ready[node := self._node_on(link)]
                return [LinkLost(link, node, expected=True, code=code)]
            case _:
                return []

    def next_deadline(self) -> Instant | None:
        return None

    def _node_on(self, link: LinkId) -> NodeId:
        return next(node for node, ready in self._ready.items() if ready == link)
