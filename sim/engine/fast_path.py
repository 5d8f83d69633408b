"""The fast path: a packet goes from hop to hop without an event in any node.

Each node's own router names the next hop, and the frames take their turn on the real links, so the
packet arrives at the nanosecond at which it would otherwise. What is saved is the custody: the
forwarder never learns of a packet that its neighbour accepts in time, and that answer is no event.

Whatever is not plain goes to the forwarder: a packet that must wait, has been here before, or meets
a full window or a fault. And before anything happens at a node that could concern the packets that
it has sent, `settle` puts those that are not yet accepted into its forwarder's custody.
"""

from __future__ import annotations

from dataclasses import dataclass

from msgspec.structs import replace

import protocols
from meshd.core import CloseLink, PayloadArrived, PayloadOffered, SendFrame
from meshd.forwarding.batching import PayloadBatcher
from meshd.forwarding.custody import Key
from meshd.forwarding.echo import PING_PORT, PONG_PORT, Echo
from meshd.forwarding.forwarder import ACK_MARGIN_NS
from meshd.node import RESERVED_PORTS
from meshd.routing.router import NextHop
from protocols.bounds import HOP_LIMIT_MAX, PAYLOAD_BYTES_MAX
from protocols.forward import Accepted, Hop, Packet, authentic
from protocols.priority import Priority
from protocols.types import Duration, Instant
from sim.engine.host import Host
from sim.engine.links import LinkLayer
from sim.engine.medium import Link, Medium, Transmission
from sim.engine.packet_node import PacketNode
from sim.engine.simulator import Simulator

REVIEW_NS = ACK_MARGIN_NS // 8
"""Hops are reviewed so often, and those older than this are settled: each before its answer is late
by half of ACK_MARGIN_NS, from which on lateness changes how long a forwarder waits."""

_PACKET_TAG = b"\xa6packet"
_encode = protocols.LINK.encode


@dataclass(slots=True)
class FastHop:
    """A packet on its way to a neighbour, of which the sender's forwarder knows nothing."""

    packet: Packet
    link: Link
    sent_at: Instant
    hop: NextHop
    answer: Transmission | None = None
    """Of the neighbour's `Accepted`, once that has left."""


@dataclass(slots=True)
class FastHops:
    """Those of one host since it was last settled, and the bytes of their payloads."""

    host: Host
    by_key: dict[Key, FastHop]
    size_bytes: int = 0


class FastPath(LinkLayer):
    """A link layer that passes plain packets on by itself. Nodes are `PacketNode`s."""

    def __init__(self, simulator: Simulator, medium: Medium, heartbeat_ns: Duration) -> None:
        assert not heartbeat_ns, "a failure detector must see every frame"
        super().__init__(simulator, medium, heartbeat_ns)
        self._unsettled: dict[int, FastHops] = {}
        self._is_review_due = False
        self._echo = Echo()

    # --- a packet's way -------------------------------------------------------------------------

    def offer(self, host: Host, offer: PayloadOffered) -> bool:
        """Send a payload of a living node. False, with nothing done, unless the hop is plain."""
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
        way = self._way(host, node, packet)
        if way is None or way[0].arrive > now + offer.lifetime_ns // 2:
            return False
        self._send_on(host, authentic(packet, host.authenticate), *way)
        return True

    def _on_frame(self, host: Host, link: Link, frame: bytes, transmission: Transmission) -> None:
        """A frame that a forwarder has sent, or that has waited: its packet may be plain too."""
        if frame.startswith(_PACKET_TAG, 1):
            packet = protocols.LINK.decode(frame)
            if type(packet) is Packet and _is_plain(packet):
                self._on_packet(host, link, packet, transmission)
                return
            self.settle(host)
        super()._on_frame(host, link, frame, transmission)
        node = self._plain_node(host) if host.index in self._unsettled else None
        if node and node.forwarder.is_late(self._host_at(link, 1 - link.side(host.index)).id):
            self.settle(host)  # from now on each of its answers counts

    def _on_packet(self, host: Host, link: Link, packet: Packet, came: Transmission) -> None:
        sender = self._host_at(link, 1 - link.side(host.index))
        if link.id not in host.links or not self._take(host, sender, link, packet):
            self.settle(sender)
            self.settle(host)
            super()._on_frame(host, link, _encode(packet), came)

    def _take(self, host: Host, sender: Host, link: Link, packet: Packet) -> bool:
        """Accept a packet, and deliver it or send it on. False, with nothing done, unless plain."""
        node = self._plain_node(host)
        now = self._simulator.now
        me = host.config.node
        if node is None or node.neighbours.ready_link(sender.config.node) != link.id:
            return False
        if not node.forwarder.is_news(packet, now):
            return False
        way = None
        if packet.destination != me and (way := self._way(host, node, packet)) is None:
            return False
        node.forwarder.note_received(packet)
        self._accept(host, sender, link, (packet.id, len(packet.hops)))
        stamped = replace(packet, hops=(*packet.hops, Hop(me, now)))
        if way is None:
            self._deliver(host, stamped)
        else:
            self._send_on(host, stamped, *way)
        return True

    def _plain_node(self, host: Host) -> PacketNode | None:
        """The node of a host, unless it is down or a fault has changed its time or its honesty."""
        node = host.node
        is_plain = host.backlog is None and host.clock is None and not host.is_black_hole
        return node if is_plain and isinstance(node, PacketNode) else None

    def _way(self, host: Host, node: PacketNode, packet: Packet) -> tuple[NextHop, Link] | None:
        """The next hop and its link, if the packet would leave on it at once."""
        hop = node.forwarder.plain_hop(packet, self._simulator.now)
        ready = None if hop is None else node.neighbours.ready_link(hop.node)
        link = None if ready is None else host.links.get(ready)
        if hop is None or link is None or self._medium.impairment_on(link, 0) is not None:
            return None
        sent = self._unsettled.get(host.index)
        size = len(packet.payload)
        if sent and not node.forwarder.has_room(len(sent.by_key) + 1, sent.size_bytes + size):
            self.settle(host)  # most of them are accepted by now
            sent = None
        return (hop, link) if sent or node.forwarder.has_room(1, size) else None

    def _send_on(self, host: Host, packet: Packet, hop: NextHop, link: Link) -> None:
        simulator = self._simulator
        side = link.side(host.index)
        frame = _encode(packet)
        now = simulator.now
        transmitter = link.transmitters[side]
        self._hold(host, FastHop(packet, link, now, hop))
        if transmitter.waiting or transmitter.free_at > now:
            self.send(host, SendFrame(link.id, frame, Priority.INTERACTIVE))
            return
        sent = self._medium.transmit(link, side, len(frame), now)
        if isinstance(sent, Transmission):
            simulator.recorder.on_packet_left(packet.id, 0, transmitter.free_at - now)
            other = self._host_at(link, 1 - side)
            simulator.queue.push(sent.arrive, self._on_packet, (other, link, packet, sent))

    def _accept(self, host: Host, sender: Host, link: Link, key: Key) -> None:
        """The answer takes its time on the link. Only a forwarder that waits for it receives it."""
        frame = _encode(Accepted(*key))
        sent = self._unsettled.get(sender.index)
        hop = sent.by_key.get(key) if sent else None
        if hop is None:
            self.send(host, SendFrame(link.id, frame))
            return
        answer = self._medium.transmit(link, link.side(host.index), len(frame), self._simulator.now)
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
        sent.size_bytes += len(packet.payload)
        if not self._is_review_due:
            self._is_review_due = True
            self._simulator.call_after(REVIEW_NS, self._review)

    def _review(self) -> None:
        """Forget hops that are accepted, and settle hosts that have waited for an answer."""
        now = self._simulator.now
        unsettled = self._unsettled
        for index, sent in list(unsettled.items()):
            sent.by_key = {key: hop for key, hop in sent.by_key.items() if _is_open(hop, now)}
            sent.size_bytes = sum(len(hop.packet.payload) for hop in sent.by_key.values())
            if not sent.by_key:
                del unsettled[index]
            elif next(iter(sent.by_key.values())).sent_at <= now - REVIEW_NS:
                self.settle(sent.host)
        self._is_review_due = bool(unsettled)
        if unsettled:
            self._simulator.call_after(REVIEW_NS, self._review)

    def settle(self, host: Host) -> None:
        """Give a node's forwarder the packets that it has sent and that are not yet accepted."""
        sent = self._unsettled.pop(host.index, None)
        simulator = self._simulator
        node = host.node
        if sent is None:
            return
        assert isinstance(node, PacketNode), "a host is settled before its node ends"
        for key, hop in sent.by_key.items():
            if not _is_open(hop, simulator.now):
                continue
            node.adopt(hop.packet, hop.hop.node, hop.sent_at, hop.hop.hop_ns)
            if hop.answer is not None:
                arrival = (host, hop.link, _encode(Accepted(*key)), hop.answer)
                simulator.schedule(hop.answer.arrive, self._on_frame, arrival)
        simulator.schedule_wake(host, node.next_deadline())

    def settle_all(self) -> None:
        """Before a fault, and before anything looks into the nodes."""
        for sent in list(self._unsettled.values()):
            self.settle(sent.host)


def _is_plain(packet: Packet) -> bool:
    """Whether it is an application's, a ping or a pong, and asks nothing of nodes on its way."""
    is_ours = packet.port in (PING_PORT, PONG_PORT) or packet.port not in RESERVED_PORTS
    has_wishes = packet.dead or packet.durable or packet.haul is not None
    return is_ours and not has_wishes and packet.priority is Priority.INTERACTIVE


def _is_open(hop: FastHop, now: Instant) -> bool:
    return hop.answer is None or hop.answer.arrive > now
