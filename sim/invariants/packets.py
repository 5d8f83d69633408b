"""Invariants of packet forwarding: hop rules, custody transfer, authenticity and conservation."""

from collections import Counter
from collections.abc import Iterable, Set
from copy import copy

import protocols
from meshd.core import Effect, Note, PayloadArrived, PayloadLost, SendFrame, Started
from meshd.network.forwarding.batching import PARCEL_PORT
from meshd.network.forwarding.clock_offsets import expiry
from meshd.network.forwarding.custody import custody_row, restore_packets
from meshd.network.forwarding.fair_queue import Key
from meshd.node.subscribers import Part
from protocols import LinkMessage
from protocols.forward import CONGESTED, Accepted, Packet, Refused, covered, hop_limit_max, is_run
from protocols.gossip import Listing
from protocols.priority import Priority
from protocols.types import Instant, LinkId, NodeId, PacketId
from sim.engine.host import Host
from sim.engine.links import SILENCE_NS
from sim.engine.medium import LinkChannel
from sim.invariants.changes import key_changes
from sim.invariants.encryption import plain_text_of
from sim.invariants.invariant import Invariant, Step, require
from sim.invariants.tags import ACCEPTED_TAG, DECODED_SENT_TAGS, PACKET_TAGS
from sim.invariants.waivers import Waiver, waive
from sim.outcomes.outcome import PacketOutcome
from sim.outcomes.recorder import OutcomeRecorder, packets_held_at

LONG_NS = 5_000_000_000
"""Custody time above which a packet counts towards the coverage label for long-held packets."""


class ForwardingRules(Invariant):
    """Checks the rules of each hop, and that a node delivers each packet only once.

    A packet must be sent before it expires, during a contact, with an unchanged priority and with
    its hop count increased by one.
    """

    triggers = (*DECODED_SENT_TAGS, PayloadArrived)

    def __post_init__(self) -> None:
        self._came: dict[tuple[int, PacketId], set[int]] = {}
        self._accepted: set[tuple[int, int, PacketId, int]] = set()
        self._sent: set[tuple[int, NodeId, PacketId, int]] = set()
        self._delivered: set[tuple[int, int, PacketId]] = set()
        self._urgent: dict[PacketId, Priority] = {}
        self._forged: set[object] = set()
        """Packets found forged in the current event, which the node acknowledges but forgets."""

    def after_event(self, host: Host, step: Step) -> None:
        if isinstance(step.message, Packet):
            self._came.setdefault((host.index, step.message.id), set()).add(len(step.message.hops))
        self._forged.clear()
        for effect in step.effects:
            if type(effect) is Note and effect.code == "forged-source":
                self._forged.add(effect.fields["packet"])
            elif type(effect) is PayloadArrived:
                key = (host.index, host.incarnation, effect.packet)
                require(key not in self._delivered, "a packet is delivered once", effect.packet)
                self._delivered.add(key)
        for frame, message in step.sent:
            self._check_sent(host, frame, message, step)

    def _check_sent(self, host: Host, sent: SendFrame, message: LinkMessage, step: Step) -> None:
        urgent = message.priority if isinstance(message, Packet) else Priority.CONTROL
        require(
            sent.priority == urgent,
            "a frame is sent with its message's priority",
            host.name,
            message,
        )
        match message:
            case Packet():
                first = self._urgent.setdefault(message.id, urgent)
                require(first == urgent, "no hop changes a packet's priority", message.id)
                self._forwarded(host, sent.link, message, step)
            case Accepted(packet=packet, hop=hop):
                key = (host.index, host.incarnation, packet, hop)
                self.reached["a packet came again and was accepted again"] += key in self._accepted
                self._accepted.add(key)
                self._custody(host, packet, hop)
            case Refused(code=code):
                require(code != "", "every refusal has a code", message)
                self.reached[f"a packet was refused: {code}"] += 1
            case Listing():
                self.reached["gossip was levelled by a listing"] += 1

    def _forwarded(self, host: Host, link: LinkId, packet: Packet, step: Step) -> None:
        hops = len(packet.hops)
        require(
            expiry(packet) > step.local_time, "no expired packet is forwarded", host.name, packet.id
        )
        require(
            packet.hops[-1].node == host.id, "a packet lists its sender as the last hop", packet.id
        )
        behind = self._came.get((host.index, packet.id), set())
        mine = packet.source == host.id and hops == 1
        require(
            mine or hops - 1 in behind,
            "each hop increases the hop count by one",
            host.name,
            packet.id,
        )
        require(
            hops <= min(packet.hop_limit, hop_limit_max(packet)) + 1,
            "a packet stays within its hop limit",
            packet.id,
            hops,
        )
        there = host.links.get(link)
        if there is not None and "clock" not in host.waived and host.backlog is None:
            # With a wrong clock, a contact can end unexpectedly, which only its silence reveals.
            at = min(step.local_time, step.now - SILENCE_NS) if host.clock else step.now
            is_open = _seems_open(there.channel, at) or _is_standing(host, link)
            require(is_open, "no packet is sent outside a contact", packet.id)
            key = (host.index, packet.destination, packet.id, hops)
            self.reached["a packet was sent again"] += key in self._sent
            self._sent.add(key)
        self.reached["a dead link was written on a packet"] += bool(packet.dead)
        if is_run(packet):
            self.reached["a run of pieces was sent"] += 1
            self.reached["a run of pieces was relayed"] += hops > 1

    def _custody(self, host: Host, packet: PacketId, hop: int) -> None:
        """Check that a node which acknowledges a packet has recorded it in its table of
        seen ones.
        """
        seen = packet in self._forged or (packet, hop) in host.running.forwarder.tables().seen
        require(seen, "a node records every packet that it accepts", host.name, packet, hop)


def _seems_open(channel: LinkChannel, at: Instant) -> bool:
    """Return whether a contact is open by the plan, or outlasts it as far as a node can tell."""
    is_longer = channel.expected_finish not in (None, channel.finish)
    return channel.is_expected_at(at) or (is_longer and channel.open_at(at - SILENCE_NS))


def _is_standing(host: Host, link: LinkId) -> bool:
    """Return whether a link ignores the contact plan, as a bootstrap link does."""
    return any(each.link == link and each.standing for each in host.running.neighbours.view())


class CustodyConservation(Invariant):
    """Checks that some node holds each packet until it is delivered or dropped with an error code.

    The only permitted silent loss is the crash of a node that holds the only copy in memory. No
    link failure, refusal or message from a neighbour may lose a packet. A durable packet must be on
    a relay's disk when the relay acknowledges it, and must be restored after a restart.
    """

    triggers = (Part.FORWARDER, *PACKET_TAGS, PayloadLost, Note)
    effect_triggers = (ACCEPTED_TAG,)

    def __post_init__(self) -> None:
        self._held: dict[int, dict[Key, Instant]] = {}
        self._custodians: Counter[PacketId] = Counter()
        self._settled: set[PacketId] = set()
        self._durable: set[PacketId] = set()
        self._inside: dict[PacketId, set[PacketId]] = {}
        """The ids of the payloads in each batch packet, keyed by the batch's id.

        The source reports the outcome of each payload, and not the outcome of the batch.
        """

    def after_event(self, host: Host, step: Step) -> None:
        if isinstance(step.message, Packet):
            self._received(host, step.message)
        for effect in step.effects:
            if type(effect) in (PayloadLost, Note):
                self._given_up(effect)
        held = host.running.forwarder.tables().custody.packets
        before = self._held.setdefault(host.index, {})
        added, gone = key_changes(held, before)
        for key in added:
            before[key] = step.local_time
            self._custodians[key[0]] += 1
            self._taken(host, held[key].packet)
        has_lost_disk = isinstance(step.event, Started) and "custody" in host.waived
        for key in gone:
            self.reached["a packet was held for more than 5 s"] += (
                step.local_time - before[key] > LONG_NS
            )
            del before[key]
            self._custodians[key[0]] -= 1
            safe = self._custodians[key[0]] > 0 or self._is_settled(key[0])
            safe = safe or waive(self.reached, Waiver.LOST_PACKETS, has_lost_disk)
            if has_lost_disk:  # Any other copy may be dropped on an acknowledgement from here.
                self._settled.add(key[0])
            require(
                safe,
                "a packet stays in custody until delivered or dropped",
                host.name,
                key,
                step.event,
            )

    def _taken(self, host: Host, packet: Packet) -> None:
        if packet.durable:
            self._durable.add(packet.id)
        if packet.port == PARCEL_PORT and len(packet.hops) == 1:
            parts = protocols.PARCEL.decode(plain_text_of(packet, host)).parts
            self._inside[packet.id] = {part.packet for part in parts}

    def _is_settled(self, packet: PacketId) -> bool:
        return packet in self._settled or self._inside.get(packet, {packet}) <= self._settled

    def _received(self, host: Host, packet: Packet) -> None:
        """Mark a received packet as settled if this node is its destination and has
        delivered it.
        """
        is_here = host.running.router.is_mine(packet.destination)
        if is_here and packet.id in host.running.forwarder.tables().delivered:
            self._settled.add(packet.id)

    def _given_up(self, effect: Effect) -> None:
        match effect:
            case PayloadLost(packet=packet, code=code):
                pass
            case Note(code="packet-dropped" | "forged-source", fields=fields):
                packet = PacketId(str(fields["packet"]))
                code = str(fields.get("code", ""))
            case _:
                return
        self._settled.add(packet)
        if code == CONGESTED:
            require(packet not in self._durable, "a durable packet waits for a full link", packet)

    def on_packet_swallowed(self, packet: PacketId) -> None:
        self._settled.add(packet)

    def on_effect(self, host: Host, effect: Effect) -> None:
        """Check that a durable packet is on disk when its acknowledgement is sent."""
        assert isinstance(effect, SendFrame)
        sent = protocols.LINK.decode(effect.frame)
        assert isinstance(sent, Accepted) and host.node is not None
        custody = host.node.forwarder.tables().custody.packets.get((sent.packet, sent.hop + 1))
        if custody is not None and custody.packet.durable:
            row = custody_row(custody.packet).key in host.rows
            require(row, "a durable packet is on disk before it is accepted", host.name, sent)

    def on_killed(self, host: Host) -> None:
        """Write off the packets that a crashed node held only in memory. Those on disk
        stay held.
        """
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
            return  # not acknowledged yet, so the previous hop still holds the packet
        # The previous hop may still hold a copy, but will drop it if an Accepted is in flight.
        # The packet may therefore be lost, no matter how many nodes hold it now.
        self._settled.add(packet)
        self.reached["a packet went down with the node that held it"] += (
            self._custodians[packet] <= 0
        )


class SourceAuthenticity(Invariant):
    """Checks that no node delivers a packet whose source address is forged.

    The invariant records a hash of each packet as it leaves its true source, so it recognises
    forgeries without any key.
    """

    triggers = PACKET_TAGS

    def __post_init__(self) -> None:
        self._sent: set[int] = set()

    def after_event(self, host: Host, step: Step) -> None:
        for _, sent in step.sent:
            if isinstance(sent, Packet) and len(sent.hops) == 1 and sent.source == host.id:
                self._sent.add(hash(covered(sent)))
        if isinstance(step.message, Packet) and host.running.router.is_mine(
            step.message.destination
        ):
            self._received(host, step.message)

    def _received(self, host: Host, packet: Packet) -> None:
        if hash(covered(packet)) not in self._sent:
            self.reached["a packet in the name of another was refused"] += 1
            acted = packet.id in host.running.forwarder.tables().delivered
            require(
                not acted,
                "no packet with a forged source is delivered",
                host.name,
                packet.id,
                packet.port,
            )


def packets_so_far(recorder: OutcomeRecorder, held: Set[PacketId]) -> tuple[PacketOutcome, ...]:
    """Return a copy of each packet's outcome so far. The recorder is not changed.

    A packet that existed only in the memory of a killed node gets the code "node-killed", and one
    that a black hole dropped gets "black-hole".

    Args:
        held: The packets in custody of running nodes, or on the disks of nodes that are down.
    """
    packets = tuple(map(copy, recorder.sent.values()))
    for sent in packets:
        if sent.arrived_at is not None or sent.lost or _is_held(sent, held):
            continue
        if sent.packet in recorder.died:
            sent.lost = "node-killed"
        elif {sent.packet, f"{sent.packet}~"} & recorder.swallowed:
            sent.lost = "black-hole"
    return packets


def _is_held(sent: PacketOutcome, held: Set[PacketId]) -> bool:
    return any(f"{sent.packet}{suffix}" in held for suffix in ("", "~", "!", "~!"))


def check_packet_conservation(recorder: OutcomeRecorder, held: Set[PacketId]) -> dict[str, int]:
    """Check that every packet sent is delivered, lost with an error code, or among the `held`.

    Returns:
        The numbers of packets that are "sent", "delivered", "lost" and "held".

    Raises:
        Violation: If a packet has vanished without an explanation.
    """
    counts = {"sent": len(recorder.sent), "delivered": 0, "lost": 0, "held": 0}
    for sent in packets_so_far(recorder, held):
        if sent.arrived_at is not None:
            counts["delivered"] += 1
        elif _is_held(sent, held):
            counts["held"] += 1
        else:
            require(sent.lost != "", "a packet does not vanish", sent)
            counts["lost"] += 1
    return counts


def count_packets(recorder: OutcomeRecorder, hosts: Iterable[Host]) -> dict[str, int]:
    """Return the numbers of packets that are "sent", "delivered", "lost" and "held" by the hosts.

    Raises:
        Violation: If a packet has vanished without an explanation.
    """
    held = {packet for host in hosts for packet in packets_held_at(host)}
    return check_packet_conservation(recorder, held)
