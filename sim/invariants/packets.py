"""Packets: forwarding rules, custody, genuine sources, and none that vanishes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence, Set

import protocols
from meshd.core import Effect, Event, Note, PayloadArrived, PayloadLost, SendFrame, Started
from meshd.forwarding.batching import PARCEL_PORT
from meshd.forwarding.custody import Key, custody_row, restore_packets
from protocols import LinkMessage
from protocols.bounds import HOP_LIMIT_MAX
from protocols.forward import Accepted, Packet, Refused, covered
from protocols.gossip import Listing
from protocols.priority import Priority
from protocols.record import Verifier
from protocols.types import Instant, LinkId, NodeId, PacketId
from sim.engine.host import Host
from sim.invariants.invariant import Invariant, require
from sim.outcomes.recorder import OutcomeRecorder, packets_held_at

DECODED_SENT_TAGS = {b"\xa6packet", b"\xa8accepted", b"\xa7refused", b"\xa7listing"}

LONG_NS = 5_000_000_000


class ForwardingRules(Invariant):
    """Packets leave in time, within a contact and with one hop more; each is delivered once."""

    def __init__(self, reached: Counter[str], verifier: Verifier) -> None:
        super().__init__(reached, verifier)
        self._came: dict[tuple[int, PacketId], set[int]] = {}
        self._accepted: set[tuple[int, PacketId, int]] = set()
        self._sent: set[tuple[int, NodeId, PacketId, int]] = set()
        self._delivered: set[tuple[int, int, PacketId]] = set()
        self._urgent: dict[PacketId, Priority] = {}
        self._forged: set[object] = set()
        """Packets that the node has just found forged: accepted, but not remembered."""

    def after_event(
        self,
        host: Host,
        event: Event,
        message: LinkMessage | None,
        effects: Sequence[Effect],
        local_time: Instant,
    ) -> None:
        if isinstance(message, Packet):
            self._came.setdefault((host.index, message.id), set()).add(len(message.hops))
        if isinstance(event, Started):
            self._accepted = {key for key in self._accepted if key[0] != host.index}
        notes = [effect for effect in effects if isinstance(effect, Note)]
        self._forged = {note.fields["packet"] for note in notes if note.code == "forged-source"}
        for effect in effects:
            if isinstance(effect, SendFrame) and message_tag(effect.frame) in DECODED_SENT_TAGS:
                self._said(host, effect, protocols.LINK.decode(effect.frame), local_time)
            elif isinstance(effect, PayloadArrived):
                key = (host.index, host.incarnation, effect.packet)
                require(key not in self._delivered, "a packet is delivered once", effect.packet)
                self._delivered.add(key)

    def _said(self, host: Host, said: SendFrame, message: LinkMessage, local_time: Instant) -> None:
        urgent = message.priority if isinstance(message, Packet) else Priority.CONTROL
        require(said.priority == urgent, "a frame goes as urgent as it is", host.name, message)
        match message:
            case Packet():
                first = self._urgent.setdefault(message.id, urgent)
                require(first == urgent, "no hop changes a packet's priority", message.id)
                self._forwarded(host, said.link, message, local_time)
            case Accepted(packet=packet, hop=hop):
                key = (host.index, packet, hop)
                self.reached["a packet came again and was accepted again"] += key in self._accepted
                self._accepted.add(key)
                self._custody(host, packet, hop)
            case Refused(code=code):
                require(code != "", "every refusal has a code", message)
                self.reached[f"a packet was refused: {code}"] += 1
            case Listing():
                self.reached["gossip was levelled by a listing"] += 1

    def _forwarded(self, host: Host, link: LinkId, packet: Packet, local_time: Instant) -> None:
        hops = len(packet.hops)
        require(
            packet.expires_at > local_time, "what has expired is not sent on", host.name, packet.id
        )
        require(packet.hops[-1].node == host.id, "a packet's last hop is who sends it", packet.id)
        behind = self._came.get((host.index, packet.id), set())
        mine = packet.source == host.id and hops == 1
        require(mine or hops - 1 in behind, "a hop is counted at every hop", host.name, packet.id)
        require(hops <= min(packet.hop_limit, HOP_LIMIT_MAX) + 1, "hops end", packet.id, hops)
        there = host.links.get(link)
        if there is not None and host.clock is None and host.backlog is None:
            require(
                there.channel.open_at(local_time), "no packet is sent at a contact's end", packet.id
            )
            key = (host.index, packet.destination, packet.id, hops)
            self.reached["a packet was sent again"] += key in self._sent
            self._sent.add(key)
        self.reached["a dead link was written on a packet"] += bool(packet.dead)

    def _custody(self, host: Host, packet: PacketId, hop: int) -> None:
        """A node has, or had, each packet that it accepts."""
        assert host.node is not None
        seen = packet in self._forged or (packet, hop) in host.node.forwarder.tables().seen
        require(seen, "who accepts a packet remembers it", host.name, packet, hop)


class CustodyConservation(Invariant):
    """A packet is held by at least one node until it is delivered or given up with a code.

    A packet in custody of one node alone, in memory, is lost with that node. Nothing else loses
    one: no link, no refusal, no word of a neighbour. A durable packet that a relay has accepted is
    on its disk, and there when it starts again.
    """

    def __init__(self, reached: Counter[str], verifier: Verifier) -> None:
        super().__init__(reached, verifier)
        self._held: dict[int, dict[Key, Instant]] = {}
        self._custodians: Counter[PacketId] = Counter()
        self._settled: set[PacketId] = set()
        self._durable: set[PacketId] = set()
        self._inside: dict[PacketId, set[PacketId]] = {}
        """By batch, the payloads in it: its source reports their ends, not that of the batch."""

    def after_event(
        self,
        host: Host,
        event: Event,
        message: LinkMessage | None,
        effects: Sequence[Effect],
        local_time: Instant,
    ) -> None:
        assert host.node is not None
        if isinstance(message, Packet):
            self._received(host, message)
        for effect in effects:
            self._given_up(effect)
        held = host.node.forwarder.tables().custody.packets
        before = self._held.setdefault(host.index, {})
        if held.keys() == before.keys():
            return
        for key in [key for key in held if key not in before]:
            before[key] = local_time
            self._custodians[key[0]] += 1
            self._taken(held[key].packet)
        gone = [key for key in before if key not in held]
        if isinstance(event, Started) and "custody" in host.waived:
            self._settled.update(packet for packet, _ in gone)
        for key in gone:
            self.reached["a packet was held for more than 5 s"] += (
                local_time - before[key] > LONG_NS
            )
            del before[key]
            self._custodians[key[0]] -= 1
            safe = self._custodians[key[0]] > 0 or self._is_settled(key[0])
            require(safe, "custody is held until the end", host.name, key, event)

    def _taken(self, packet: Packet) -> None:
        if packet.durable:
            self._durable.add(packet.id)
        if packet.port == PARCEL_PORT and len(packet.hops) == 1:
            parts = protocols.PARCEL.decode(packet.payload).parts
            self._inside[packet.id] = {part.packet for part in parts}

    def _is_settled(self, packet: PacketId) -> bool:
        return packet in self._settled or self._inside.get(packet, {packet}) <= self._settled

    def _received(self, host: Host, packet: Packet) -> None:
        """A packet at its destination has arrived."""
        assert host.node is not None
        if packet.destination == host.id and packet.id in host.node.forwarder.tables().delivered:
            self._settled.add(packet.id)

    def _given_up(self, effect: Effect) -> None:
        match effect:
            case PayloadLost(packet=packet):
                self._settled.add(packet)
            case Note(code="packet-dropped" | "forged-source", fields=fields):
                self._settled.add(PacketId(str(fields["packet"])))

    def on_packet_swallowed(self, packet: PacketId) -> None:
        self._settled.add(packet)

    def on_effect(self, host: Host, effect: Effect) -> None:
        """What an acknowledgement promises is on disk when it leaves."""
        if not isinstance(effect, SendFrame) or message_tag(effect.frame) != b"\xa8accepted":
            return
        said = protocols.LINK.decode(effect.frame)
        assert isinstance(said, Accepted) and host.node is not None
        custody = host.node.forwarder.tables().custody.packets.get((said.packet, said.hop + 1))
        if custody is not None and custody.packet.durable:
            row = custody_row(custody.packet).key in host.rows
            require(row, "a durable packet is on disk before it is accepted", host.name, said)

    def on_killed(self, host: Host) -> None:
        """Packets in memory alone are lost; those on disk come back."""
        on_disk = {(packet.id, len(packet.hops)) for packet in restore_packets(host.rows.items())}
        for key in list(self._held.get(host.index, {})):
            if key in on_disk:
                self.reached["a durable packet outlived a crash of the node that held it"] += 1
            else:
                self._lost(host, key)

    def _lost(self, host: Host, key: Key) -> None:
        packet, hops = key
        del self._held[host.index][key]
        self._custodians[packet] -= 1
        if packet in self._durable and hops > 1:
            return  # not accepted yet: the node before it holds it
        # That may hold it still, and let go when an Accepted arrives that was under way: so the
        # packet may be lost, however many hold it now.
        self._settled.add(packet)
        self.reached["a packet went down with the node that held it"] += (
            self._custodians[packet] <= 0
        )


class SourceAuthenticity(Invariant):
    """No node acts on a packet that the node it names has not sent.

    Keeps a hash of each packet at its source, and so knows forged ones without a key.
    """

    def __init__(self, reached: Counter[str], verifier: Verifier) -> None:
        super().__init__(reached, verifier)
        self._sent: set[int] = set()

    def after_event(
        self,
        host: Host,
        event: Event,
        message: LinkMessage | None,
        effects: Sequence[Effect],
        local_time: Instant,
    ) -> None:
        for effect in effects:
            if isinstance(effect, SendFrame) and message_tag(effect.frame) == b"\xa6packet":
                said = protocols.LINK.decode(effect.frame)
                if isinstance(said, Packet) and said.source == host.id and len(said.hops) == 1:
                    self._sent.add(hash(covered(said)))
        if isinstance(message, Packet) and message.destination == host.id:
            self._received(host, message)

    def _received(self, host: Host, packet: Packet) -> None:
        assert host.node is not None
        if hash(covered(packet)) not in self._sent:
            self.reached["a packet in the name of another was refused"] += 1
            acted = packet.id in host.node.forwarder.tables().delivered
            require(not acted, "nobody acts on a forged source", host.name, packet.id, packet.port)


def check_packet_conservation(recorder: OutcomeRecorder, held: Set[PacketId]) -> dict[str, int]:
    """Packets sent = delivered + lost with a code + still held; raises Violation when some vanish.

    `held` is in custody of the living, and on the disks of the dead. What was in memory of a node
    when it was killed, and nowhere else, is lost as "node-killed".
    """
    counts = {
        "sent": len(recorder.sent),
        "delivered": len(recorder.delivered()),
        "lost": 0,
        "held": 0,
    }
    for sent in recorder.missing():
        if {sent.packet, f"{sent.packet}~", f"{sent.packet}!", f"{sent.packet}~!"} & held:
            counts["held"] += 1
            continue
        if not sent.lost and sent.packet in recorder.died:
            sent.lost = "node-killed"
        if not sent.lost and {sent.packet, f"{sent.packet}~"} & recorder.swallowed:
            sent.lost = "black-hole"
        require(sent.lost != "", "a packet does not vanish", sent)
        counts["lost"] += 1
    return counts


def count_packets(recorder: OutcomeRecorder, hosts: Iterable[Host]) -> dict[str, int]:
    """Packets sent, delivered, lost and held by hosts. Raises Violation when one has vanished."""
    held = {packet for host in hosts for packet in packets_held_at(host)}
    return check_packet_conservation(recorder, held)


def message_tag(frame: bytes) -> bytes:
    """The tag of a link message as it is on the wire, without decoding the rest."""
    head = 3 if frame[:1] == b"\xdc" else 1  # an array of more than 15 items
    return frame[head : head + 1 + (frame[head] & 0x1F)] if len(frame) > head else b""
