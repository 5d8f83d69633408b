"""The fast path of the `paths` mode, which forwards packets without running node events.

Each node's own router still chooses the next hop, and frames still queue on the simulated links, so
a packet arrives at the same nanosecond as it would otherwise. The saving is in custody transfer: if
the neighbour acknowledges a packet in time, the sender's forwarder never sees the packet or the
acknowledgement.

Only plain hops, on which the forwarder would send the packet at once and unchanged, take the fast
path. A packet goes to the real forwarder if it has to wait, has visited the node before, or meets a
full send window or a fault. Before a node handles anything that could affect the packets it has
sent, the node is "settled": `settle` moves its unacknowledged packets into the forwarder's custody.
"""

from dataclasses import dataclass

from msgspec.structs import replace

import protocols
from meshd.core import CloseLink, PayloadArrived, PayloadOffered, SendFrame
from meshd.network.forwarding.batching import PayloadBatcher
from meshd.network.forwarding.echo import PING_PORT, PONG_PORT, Echo
from meshd.network.forwarding.encryption import Protection
from meshd.network.forwarding.fair_queue import Key
from meshd.network.forwarding.flow_control import ACK_MARGIN_NS
from meshd.network.forwarding.lanes import frame_bytes
from meshd.node.node import RESERVED_PORTS
from meshd.routing.router import NextHop
from protocols.bounds import HOP_LIMIT_MAX, PAYLOAD_BYTES_MAX
from protocols.cipher import is_encrypted
from protocols.forward import Accepted, Hop, Packet
from protocols.priority import Priority
from protocols.types import Duration, Instant, PacketId
from sim.engine.host import Host
from sim.engine.links import LinkLayer
from sim.engine.medium import Link, Medium, Transmission
from sim.engine.packet_node import PacketNode
from sim.engine.simulator import Simulator

REVIEW_NS = ACK_MARGIN_NS // 8
"""Interval at which unacknowledged fast-path hops are checked and the older ones settled.

A hop older than this interval is handed to its forwarder. That happens before the acknowledgement
is late by half of `ACK_MARGIN_NS`, the point at which lateness starts to change the forwarder's
retransmission timeout.
"""

_PACKET_TAG = b"\xa6packet"
"""The msgpack encoding of the tag "packet", which starts at the second byte of a packet frame."""

_encode = protocols.LINK.encode


@dataclass(slots=True)
class FastHop:
    """A packet sent to a neighbour on the fast path, without the sender's forwarder knowing."""

    packet: Packet
    link: Link
    sent_at: Instant
    hop: NextHop
    answer: Transmission | None = None
    """The transmission of the neighbour's acknowledgement, or None until that has been sent."""


@dataclass(slots=True)
class FastHops:
    """The fast-path hops that one host has sent since it was last settled."""

    host: Host
    by_key: dict[Key, FastHop]
    size_bytes: int = 0
    """The total size of their frames."""


class FastPath(LinkLayer):
    """A link layer that forwards packets itself where no special handling is needed.

    All nodes must be `PacketNode`s, and heartbeats must be off.
    """

    def __init__(self, simulator: Simulator, medium: Medium, heartbeat_ns: Duration) -> None:
        assert not heartbeat_ns, "a failure detector must see every frame"
        super().__init__(simulator, medium, heartbeat_ns)
        self._unsettled: dict[int, FastHops] = {}
        self._is_review_due = False
        self._echo = Echo()

    # --- forwarding -----------------------------------------------------------------------------

    def offer(self, host: Host, offer: PayloadOffered) -> bool:
        """Try to send a running node's new payload on the fast path.

        Returns:
            True if the payload was sent. False if the first hop needs the real forwarder; the
                caller must then deliver the offer to the node.
        """
        node = self._plain_node(host)
        now = self._simulator.now
        me = host.id
        if node is None or offer.durable or offer.destination == me:
            return False
        packet = Packet(
            *(offer.packet, me, offer.destination, offer.port, offer.payload),
            *(now, now + offer.lifetime_ns, HOP_LIMIT_MAX, (Hop(me, now),)),
        )
        if not _is_plain(packet) or len(offer.payload) > PAYLOAD_BYTES_MAX:
            return False
        encryption = node.forwarder.encryption
        protection = encryption.choose(packet)
        sealed = encryption.seal(packet, protection) if protection is Protection.ENCRYPTED else None
        route = None if sealed is None else self._next_hop_and_link(host, node, sealed)
        if sealed is None or route is None or route[0].arrive > now + offer.lifetime_ns // 2:
            return False
        self._forward(host, sealed, *route)
        return True

    def _on_frame(self, host: Host, link: Link, frame: bytes, transmission: Transmission) -> None:
        """Receive an encoded frame, and move it to the fast path if it is an ordinary packet.

        Packets arrive encoded if a real forwarder sent them or if they were queued on the link.
        """
        if frame.startswith(_PACKET_TAG, 1):
            packet = protocols.LINK.decode(frame)
            if type(packet) is Packet and _is_plain(packet):
                self._on_packet(host, link, packet, transmission)
                return
            self.settle(host)
        super()._on_frame(host, link, frame, transmission)
        node = self._plain_node(host) if host.index in self._unsettled else None
        if node and node.forwarder.is_late(self._host_at(link, 1 - link.side(host.index)).id):
            self.settle(host)  # the forwarder must time this slow neighbour's acknowledgements

    def _on_packet(
        self, host: Host, link: Link, packet: Packet, transmission: Transmission
    ) -> None:
        sender = self._host_at(link, 1 - link.side(host.index))
        if link.id not in host.links or not self._take(host, sender, link, packet):
            self.settle(sender)
            self.settle(host)
            super()._on_frame(host, link, _encode(packet), transmission)

    def _take(self, host: Host, sender: Host, link: Link, packet: Packet) -> bool:
        """Acknowledge an arriving packet, then deliver or forward it on the fast path.

        Returns:
            False, without having taken the packet, if the real forwarder must handle it.
        """
        node = self._plain_node(host)
        now = self._simulator.now
        me = host.config.node
        if node is None or node.neighbours.ready_link(sender.config.node) != link.id:
            return False
        if not node.forwarder.is_news(packet, now):
            return False
        route = None
        if packet.destination == me:
            opened = node.forwarder.encryption.open(packet) if is_encrypted(packet) else None
            if opened is None:
                return False
            packet = opened
        elif (route := self._next_hop_and_link(host, node, packet)) is None:
            return False
        node.forwarder.note_received(packet)
        self._accept(host, sender, link, (packet.id, len(packet.hops)))
        stamped = replace(packet, hops=(*packet.hops, Hop(me, now)))
        if route is None:
            self._deliver(host, stamped)
        else:
            self._forward(host, stamped, *route)
        return True

    def _plain_node(self, host: Host) -> PacketNode | None:
        """Return the host's node, or None if it is down, paused, slow, skewed or a black hole."""
        node = host.node
        is_plain = host.backlog is None and host.clock is None and not host.is_black_hole
        return node if is_plain and isinstance(node, PacketNode) else None

    def _next_hop_and_link(
        self, host: Host, node: PacketNode, packet: Packet
    ) -> tuple[NextHop, Link] | None:
        """Return the packet's next hop and its link, or None unless it can be sent at once."""
        hop = node.forwarder.plain_hop(packet, self._simulator.now)
        ready = None if hop is None else node.neighbours.ready_link(hop.node)
        link = None if ready is None else host.links.get(ready)
        if hop is None or link is None or self._medium.impairment_on(link, 0) is not None:
            return None
        sent = self._unsettled.get(host.index)
        if sent and not node.forwarder.has_room(hop, packet, len(sent.by_key), sent.size_bytes):
            self.settle(host)  # frees the window: most of these hops are acknowledged by now
            sent = None
        return (hop, link) if sent or node.forwarder.has_room(hop, packet, 0, 0) else None

    def _forward(self, host: Host, packet: Packet, hop: NextHop, link: Link) -> None:
        simulator = self._simulator
        side = link.side(host.index)
        frame = _encode(packet)
        now = simulator.now
        transmitter = link.transmitters[side]
        self._hold(host, FastHop(packet, link, now, hop))
        if transmitter.waiting or transmitter.free_at > now:
            self.send(host, SendFrame(link.id, frame, Priority.INTERACTIVE))
            return
        sent = self._carry(link, side, len(frame), "data")
        if isinstance(sent, Transmission):
            other = self._host_at(link, 1 - side)
            simulator.recorder.on_packet_left(packet, other.id, 0, transmitter.free_at - now)
            simulator.queue.push(sent.arrive, self._on_packet, (other, link, packet, sent))

    def _accept(self, host: Host, sender: Host, link: Link, key: Key) -> None:
        """Send the acknowledgement of a packet, which occupies the link like any other frame.

        It is delivered as an event only if the sender's forwarder has the packet in custody.
        """
        frame = _encode(Accepted(*key))
        sent = self._unsettled.get(sender.index)
        hop = sent.by_key.get(key) if sent else None
        if hop is None:
            self.send(host, SendFrame(link.id, frame))
            return
        answer = self._carry(link, link.side(host.index), len(frame), "ack")
        if isinstance(answer, Transmission):
            hop.answer = answer
        elif answer == "outbox-full":
            self.close(host, CloseLink(link.id, answer))

    def _deliver(self, host: Host, packet: Packet) -> None:
        simulator = self._simulator
        (arrived,) = PayloadBatcher.unpack(packet)
        assert isinstance(arrived, PayloadArrived)
        if packet.port != PING_PORT:
            simulator.recorder.record(arrived, simulator.now)
            return
        for pong in self._echo.handle(arrived, simulator.now):
            assert isinstance(pong, PayloadOffered)
            if not self.offer(host, pong):
                simulator.deliver(host, pong)

    # --- custody --------------------------------------------------------------------------------

    def _hold(self, host: Host, hop: FastHop) -> None:
        sent = self._unsettled.get(host.index)
        packet = hop.packet
        if sent is None:
            sent = self._unsettled[host.index] = FastHops(host, {})
        sent.by_key[packet.id, len(packet.hops)] = hop
        sent.size_bytes += frame_bytes(packet)
        if not self._is_review_due:
            self._is_review_due = True
            self._simulator.call_after(REVIEW_NS, self._review)

    def _review(self) -> None:
        """Drop acknowledged hops, and settle hosts that have a hop older than `REVIEW_NS`."""
        now = self._simulator.now
        unsettled = self._unsettled
        for index, sent in list(unsettled.items()):
            sent.by_key = {
                key: hop for key, hop in sent.by_key.items() if _is_unacknowledged(hop, now)
            }
            sent.size_bytes = sum(frame_bytes(hop.packet) for hop in sent.by_key.values())
            if not sent.by_key:
                del unsettled[index]
            elif next(iter(sent.by_key.values())).sent_at <= now - REVIEW_NS:
                self.settle(sent.host)
        self._is_review_due = bool(unsettled)
        if unsettled:
            self._simulator.call_after(REVIEW_NS, self._review)

    def settle(self, host: Host) -> None:
        """Move a host's unacknowledged fast-path packets into its forwarder's custody.

        Acknowledgements that are already in flight are scheduled as ordinary frames. Afterwards the
        node is in the state it would have reached without the fast path.
        """
        sent = self._unsettled.pop(host.index, None)
        simulator = self._simulator
        node = host.node
        if sent is None:
            return
        assert isinstance(node, PacketNode), "a host is settled before its node ends"
        for key, hop in sent.by_key.items():
            if not _is_unacknowledged(hop, simulator.now):
                continue
            node.adopt(hop.packet, hop.hop.node, hop.sent_at, hop.hop.hop_ns)
            if hop.answer is not None:
                arrival = (host, hop.link, _encode(Accepted(*key)), hop.answer)
                simulator.schedule(hop.answer.arrive, self._on_frame, arrival)
        simulator.schedule_wake(host, node.next_deadline())

    def unacknowledged(self) -> set[PacketId]:
        """Return the packets that `settle_all` would hand to forwarders, without doing so."""
        hops = (hop for sent in self._unsettled.values() for hop in sent.by_key.values())
        return {hop.packet.id for hop in hops if _is_unacknowledged(hop, self._simulator.now)}

    def settle_all(self) -> None:
        """Hand all unacknowledged fast-path packets to the forwarders of their senders.

        Call this before injecting a fault or inspecting the state of the nodes.
        """
        for sent in list(self._unsettled.values()):
            self.settle(sent.host)


def _is_plain(packet: Packet) -> bool:
    """Return whether a packet is of a kind that may take the fast path.

    That is an application packet, ping or pong of interactive priority that needs no special
    handling by relays, such as durable storage.
    """
    is_ours = packet.port in (PING_PORT, PONG_PORT) or packet.port not in RESERVED_PORTS
    needs_forwarder = packet.dead or packet.durable or packet.haul is not None
    return is_ours and not needs_forwarder and packet.priority is Priority.INTERACTIVE


def _is_unacknowledged(hop: FastHop, now: Instant) -> bool:
    """Return whether the hop's acknowledgement has not yet reached the sender."""
    return hop.answer is None or hop.answer.arrive > now
