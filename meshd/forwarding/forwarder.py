"""Forwarder: store-and-forward with custody.

Every node routes each packet by its own table, and keeps it until the next hop has accepted it. A
neighbour that refuses a packet, or does not answer, is marked on the packet as a dead link, and the
packet takes another path. `_route` decides where a packet goes next, `_receive` whether to accept
one.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Mapping
from dataclasses import replace
from itertools import pairwise
from typing import NamedTuple

import msgspec

import protocols
from meshd.core import (
    Draining,
    Effect,
    Event,
    LinkLost,
    LinkReady,
    MessageReceived,
    Note,
    PayloadArrived,
    PayloadLost,
    PayloadOffered,
    RoutesChanged,
    Started,
    TimerFired,
)
from meshd.core.refusals import refusal
from meshd.core.revision import REVISION
from meshd.forwarding.batching import PayloadBatcher
from meshd.forwarding.custody import (
    Custody,
    CustodyStore,
    Key,
    custody_row,
    delete_custody_row,
    is_durable_relay,
    restore_packets,
)
from meshd.forwarding.neighbours import Neighbours
from meshd.routing.route_cache import DeadLinks
from meshd.routing.router import NextHop, Router
from protocols.bounds import DEAD_LINKS_MAX, HOP_LIMIT_MAX, PAYLOAD_BYTES_MAX
from protocols.errors import InputError, ProtocolError
from protocols.forward import (
    Accepted,
    Authenticator,
    Hop,
    Packet,
    Refused,
    TransferHint,
    Undelivered,
    answer_id,
    authentic,
    is_authentic,
    with_path,
)
from protocols.priority import Priority
from protocols.types import SECOND, Duration, Instant, NodeId, PacketId

REPORT_PORT = "report"
REPORT_LIFETIME_NS = 60 * SECOND

SEEN_MAX = 16_384

ACK_MARGIN_NS = 2 * SECOND
"""How long a busy neighbour may take to answer, beyond two light times."""

LATENESS_FACTOR = 2
"""A neighbour has at least this many times as long as it took lately: otherwise an overloaded one
would get everything twice and fall further behind.
"""

TRIES_MAX = 3

BUSY_NS = SECOND // 5
"""How long bulk waits for a neighbour that had no room for it."""

BUSY_MAX = 25
"""How many times it waits so, before it takes another path."""

HANDOVER_NS = 5 * SECOND
"""How long a neighbour has to accept a packet that this node hands over before it stops."""

RETRY_NS = SECOND
"""How often a packet without a path is routed again when no event does so."""

LINK_NEWS_NS = 2 * SECOND
"""By then all nodes know of a link that is down, so a packet need not remember it."""

RETURNS_MAX = 3
"""A packet that turns back for the third time rides the front of some news: the nodes ahead of it
know less than those behind. It would circle there, away from its destination, until its hop limit;
so it waits, once, until all know the same. To go back several hops in a row is one return."""


def _is_answer(offer: PayloadOffered) -> bool:
    """Reports, pongs and receipts. No user chose their lifetime: it follows the way back."""
    return offer.port in (REPORT_PORT, "pong") or (offer.port == "letter" and not offer.durable)


class ForwarderTables(NamedTuple):
    """What a forwarder works on. The tables are its own: they change with the next event."""

    custody: CustodyStore
    seen: Mapping[Key, None]
    delivered: Mapping[PacketId, None]


class Forwarder:
    """Routes each packet by this node's own table; keeps it until the next hop accepts."""

    def __init__(
        self,
        me: NodeId,
        router: Router,
        neighbours: Neighbours,
        authenticator: Authenticator,
        revision: int = REVISION,
    ) -> None:
        self._revision = revision
        self._me = me
        self._router = router
        self._neighbours = neighbours
        self._authenticator = authenticator
        self._custody = CustodyStore(revision)
        self._batcher = PayloadBatcher(me, router.local_health, router.pace, revision)
        self._seen: OrderedDict[Key, None] = OrderedDict()
        self._delivered: OrderedDict[PacketId, None] = OrderedDict()
        self._draining = False
        self._late: dict[NodeId, Duration] = {}
        """The longest time beyond light time that each neighbour lately took to accept a packet."""
        self._last_bulk: dict[NodeId, tuple[Instant, Instant]] = {}
        """When the bulk packet that each neighbour accepted last was due, and when it did."""

    def view(self) -> tuple[Custody, ...]:
        return tuple(self._custody.packets[key] for key in sorted(self._custody.packets))

    def tables(self) -> ForwarderTables:
        return ForwarderTables(self._custody, self._seen, self._delivered)

    # --- events -----------------------------------------------------------------------------------

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        match event:
            case Started(rows=rows):
                return self._restore(rows, now)
            case PayloadOffered():
                held_count = len(self._custody.packets)
                leaving = [event] if self._draining else self._batcher.add(event, held_count, now)
                return self._offer_all(leaving, now)
            case MessageReceived(node=node, message=Packet() as packet):
                return self._receive(node, packet, now)
            case MessageReceived(node=node, message=Accepted() as accepted):
                return self._on_accepted(node, (accepted.packet, accepted.hop), now)
            case MessageReceived(node=node, message=Refused() as refused):
                return self._on_refused(node, refused, now)
            case LinkReady() | RoutesChanged():
                return self._route_all(self._custody.waiting(), now)
            case Draining():
                return self._hand_over(now)
            case LinkLost(node=node):
                self._late.pop(node, None)
                self._last_bulk.pop(node, None)
                return self._route_all(self._custody.sent_to(node), now)
            case PayloadArrived():
                return self._on_report(event)
            case _:
                assert isinstance(event, TimerFired)
                return self._wake(now)

    def next_deadline(self) -> Instant | None:
        times = (self._custody.next_deadline(), self._batcher.next_deadline())
        return min((at for at in times if at is not None), default=None)

    def _restore(self, rows: tuple[tuple[str, bytes], ...], now: Instant) -> list[Effect]:
        """Resume custody of packets accepted before a restart."""
        effects: list[Effect] = []
        for packet in restore_packets(rows):
            custody = self._custody.add(packet, now)
            self._remember(self._seen, (packet.id, len(packet.hops) - 1))
            effects += self._route(custody, now)
        return effects

    def _offer_all(self, offers: list[PayloadOffered], now: Instant) -> list[Effect]:
        return [effect for offer in offers for effect in self._offer(offer, now)]

    def _offer(self, offer: PayloadOffered, now: Instant) -> list[Effect]:
        packet = Packet(
            id=offer.packet,
            source=self._me,
            destination=offer.destination,
            port=offer.port,
            payload=offer.payload,
            sent_at=now,
            expires_at=now + offer.lifetime_ns,
            hop_limit=HOP_LIMIT_MAX,
            hops=(Hop(self._me, now),),
            dead=offer.avoid or (),
            durable=offer.durable,
            priority=offer.priority,
            haul=None if offer.haul_bytes is None else TransferHint(offer.haul_bytes),
        )
        if (packet.id, 1) in self._custody.packets:
            return []
        if len(offer.payload) > PAYLOAD_BYTES_MAX:
            return self._give_up(packet, "payload-too-large", now)
        if offer.destination == self._me:
            return self._deliver(packet)
        if not self._custody.has_room(packet):
            return self._give_up(packet, "store-full", now)
        hop = self._router.next_hop(offer.destination, now, (), len(packet.payload))
        if hop is None:
            known = offer.destination in self._router.members
            return self._give_up(packet, "no-route" if known else "unknown-node", now)
        if self._revision >= 2 and _is_answer(offer) and hop.arrive > now + offer.lifetime_ns // 2:
            packet = msgspec.structs.replace(packet, expires_at=hop.arrive + offer.lifetime_ns)
        if hop.arrive > packet.expires_at:
            return self._give_up(packet, "expires-before-arrival", now)
        return self._route(self._custody.add(authentic(packet, self._authenticator), now), now)

    def _receive(self, node: NodeId, packet: Packet, now: Instant) -> list[Effect]:
        hops = len(packet.hops)
        key = (packet.id, hops)
        if not packet.hops or packet.hops[-1].node != node:
            return self._neighbours.send(node, Refused(packet.id, hops, "bad-hops"))
        accepted = self._neighbours.send(node, Accepted(packet.id, hops))
        if self._is_forged(packet):  # accepted to end it here, and not remembered
            fields: dict[str, str | int | float] = {
                "packet": packet.id,
                "source": packet.source,
                "port": packet.port,
                "via": node,
            }
            return [*accepted, Note("forged-source", fields)]
        if key in self._seen:
            return [*self._on_disk(packet, hops + 1), *accepted]
        if (packet.id, hops + 1) in self._custody.packets:
            return self._neighbours.send(node, Refused(packet.id, hops, "duplicate-id"))
        if packet.destination != self._me and self._draining:
            return self._neighbours.send(node, Refused(packet.id, hops, "draining"))
        if packet.destination != self._me and not self._custody.has_room(packet):
            full = "busy" if packet.priority is Priority.BULK else "store-full"
            return self._neighbours.send(node, Refused(packet.id, hops, full))
        self._remember(self._seen, key)
        onward = self._carry(self._stamp(packet, now), now)
        if not packet.durable:
            return accepted + onward
        # The packet travels on at once; only the acknowledgement waits for the disk.
        return [*onward, *self._on_disk(packet, hops + 1), *accepted]

    def _is_forged(self, packet: Packet) -> bool:
        """Whether a packet to this node, or in its name, has no valid code of its source.

        Other packets are carried unchecked: only their destinations can check them.
        """
        ours = self._me in (packet.source, packet.destination)
        return ours and not is_authentic(packet, self._me, self._authenticator)

    def _carry(self, packet: Packet, now: Instant) -> list[Effect]:
        """Deliver a packet that has just come, send it on, or give it up."""
        if packet.expires_at <= now:  # a neighbour that kept it may send it again after its end
            return self._give_up(packet, "expired", now)
        if packet.destination == self._me:
            return self._deliver(packet)
        if len(packet.hops) - 1 > min(packet.hop_limit, HOP_LIMIT_MAX - 1):
            return self._give_up(packet, "hop-limit", now)
        return self._route(self._custody.add(packet, now), now)

    def _on_disk(self, packet: Packet, hops: int) -> list[Effect]:
        """Make later effects wait until a durable packet is on disk, or deleted there."""
        if not packet.durable:
            return []
        custody = self._custody.packets.get((packet.id, hops))
        return [
            delete_custody_row((packet.id, hops))
            if custody is None
            else custody_row(custody.packet)
        ]

    def _on_accepted(self, node: NodeId, key: Key, now: Instant) -> list[Effect]:
        custody = self._custody.packets.get(key)
        if custody is None or custody.sent_to != node:
            return []
        late_ns = now - custody.due_at
        self._late[node] = max(late_ns, self._late.get(node, 0) * 7 // 8)
        if custody.packet.priority is not Priority.BULK:
            self._router.local_health.on_late_answer(late_ns)
        elif self._revision >= 2:
            self._last_bulk[node] = custody.due_at, now
        dropped = self._drop(key)
        effects: list[Effect] = []
        if custody.packet.priority is Priority.BULK and key[1] == 1:
            effects += self._batcher.on_accepted(key[0])
        for waiting in self._custody.queued_for((node, custody.packet.priority)):
            custody = self._custody.packets[waiting]
            if self._custody.is_window_full(node, custody.packet):
                break
            effects += self._route(custody, now)
        return effects + dropped

    def _drop(self, key: Key) -> list[Effect]:
        packet = self._custody.drop(key)
        return [delete_custody_row(key)] if is_durable_relay(packet) else []

    def _stamp(self, packet: Packet, now: Instant) -> Packet:
        """The packet with this hop added.

        If it was here before, the link that it left by has led back: that link is dead for this
        packet, or two nodes with different tables would pass it back and forth.
        """
        returned = [
            (self._me, after.node)
            for hop, after in pairwise(packet.hops)
            if hop.node == self._me and (self._me, after.node) not in packet.dead
        ]
        dead = (*packet.dead, *returned)[-DEAD_LINKS_MAX:]
        return msgspec.structs.replace(packet, hops=(*packet.hops, Hop(self._me, now)), dead=dead)

    def _on_refused(self, node: NodeId, refused: Refused, now: Instant) -> list[Effect]:
        key = (refused.packet, refused.hop)
        custody = self._custody.packets.get(key)
        if custody is None or custody.sent_to != node:
            return []
        if refused.code == "busy" and custody.busy_count < BUSY_MAX:
            return self._requeue(replace(custody, busy_count=custody.busy_count + 1), now + BUSY_NS)
        return self._avoid(custody, node, now)

    def _route_all(self, keys: list[Key], now: Instant) -> list[Effect]:
        packets = self._custody.packets
        return [effect for key in keys for effect in self._route(packets[key], now)]

    def _wake(self, now: Instant) -> list[Effect]:
        effects = self._offer_all(self._batcher.flush_due(now), now)
        for custody in self._custody.due(now):
            if (until := self._behind_bulk_until(custody)) > now:
                self._custody.update(replace(custody, wake_at=until))
            elif custody.sent_to is not None and custody.tries >= TRIES_MAX:
                effects += self._avoid(custody, custody.sent_to, now)
            else:
                effects += self._route(custody, now)
        return effects

    def _behind_bulk_until(self, custody: Custody) -> Instant:
        """A packet is not late while a slow link still delivers those that were sent before it."""
        if custody.packet.priority is not Priority.BULK or custody.sent_to not in self._last_bulk:
            return 0
        due_at, accepted_at = self._last_bulk[custody.sent_to]
        until = min(accepted_at + ACK_MARGIN_NS * self._router.pace, custody.packet.expires_at)
        return until if due_at <= custody.due_at else 0

    def _hand_over(self, now: Instant) -> list[Effect]:
        """Accept no more packets to forward. Those that wait here go to the neighbour that can
        deliver them first without this node; those that have none stay.
        """
        self._draining = True
        effects = self._offer_all(self._batcher.flush_due(now, all_of_them=True), now)
        table = self._router.table_request()
        ready = [neighbour.node for neighbour in self._neighbours.view() if neighbour.ready]
        for key in self._custody.waiting():
            custody = self._custody.packets[key]
            node = table.best_relay(ready, custody.packet.destination, now)
            if node is not None and not self._custody.is_window_full(node, custody.packet):
                self._custody.update(
                    Custody(custody.packet, node, now + HANDOVER_NS, 1, due_at=now)
                )
                effects += self._neighbours.send(node, custody.packet)
        return effects

    # --- one packet -------------------------------------------------------------------------------

    def _route(self, custody: Custody, now: Instant) -> list[Effect]:
        """Send a packet to its next hop, or hold it until it can leave."""
        packet = custody.packet
        if packet.expires_at <= now:
            dropped = self._drop(custody.key)
            return self._give_up(packet, "expired", now) + dropped
        if (until := self._circling_until(packet)) > now:
            packet = msgspec.structs.replace(packet, dead=())  # most of them only led back
            return self._requeue(replace(custody, packet=packet), until)
        if not self._router.is_ruled(self._me, packet.destination):
            hop = self._router.next_hop(packet.destination, now, packet.dead, len(packet.payload))
            return self._send(custody, hop, now)
        try:
            hop = self._router.ruled_hop(packet, now, self._custody.queued_bytes())
        except InputError as error:
            dropped = self._drop(custody.key)
            note = Note(error.code, {"message": error.message})
            return [note, *self._give_up(packet, error.code, now), *dropped]
        return self._send(custody, hop, now)

    def _circling_until(self, packet: Packet) -> Instant:
        """When a packet may go on that has come back here as its RETURNS_MAX-th return; else 0."""
        if len(packet.hops) <= 2 * RETURNS_MAX or self._revision < 2:
            return 0
        nodes = [hop.node for hop in packet.hops]
        if nodes.count(self._me) < 2:
            return 0
        is_known = (nodes.index(node) < number for number, node in enumerate(nodes))
        returns = [after and not before for before, after in pairwise(is_known)]
        if not returns[-1] or sum(returns) != RETURNS_MAX:
            return 0
        until = packet.hops[-1].arrived_at + LINK_NEWS_NS * self._router.pace
        return until if until + LINK_NEWS_NS < packet.expires_at else 0

    def _send(self, custody: Custody, hop: NextHop | None, now: Instant) -> list[Effect]:
        packet = custody.packet
        if hop is None and packet.dead:
            # Every path left is dead for it; some of these links may be up again.
            packet = msgspec.structs.replace(packet, dead=())
            custody = replace(custody, packet=packet)
        retry_at = now + RETRY_NS * self._router.pace
        if hop is None:
            return self._requeue(custody, retry_at)
        if hop.depart > now:
            return self._hold_for_contact(custody, hop.depart, now)
        if self._neighbours.ready_link(hop.node) is None:
            return self._requeue(custody, retry_at)
        if custody.sent_to != hop.node and self._custody.is_window_full(hop.node, packet):
            return self._requeue(custody, retry_at, hop.node)
        tries = 1
        due_at = now + 2 * hop.hop_ns
        if custody.sent_to == hop.node:
            tries = custody.tries + 1
            due_at = custody.due_at
        late_ns = LATENESS_FACTOR * self._late.get(hop.node, 0)
        patience = 2 * hop.hop_ns + max(ACK_MARGIN_NS * self._router.pace, late_ns) * tries
        self._custody.update(
            Custody(
                packet=packet,
                sent_to=hop.node,
                wake_at=now + patience,
                tries=tries,
                busy_count=custody.busy_count,
                due_at=due_at,
            )
        )
        if packet.haul is not None and tries == 1:
            haul = self._router.link_load.announce(packet.haul, hop.node, now)
            packet = msgspec.structs.replace(packet, haul=haul)
        return self._neighbours.send(hop.node, with_path(packet, hop.path) if hop.path else packet)

    def _hold_for_contact(self, custody: Custody, contact: Instant, now: Instant) -> list[Effect]:
        """Hold it until a contact begins.

        If links are dead for it, they may be up again long before. It is then routed anew earlier,
        after a wait that doubles with each time that it returns here.
        """
        packet = custody.packet
        visits = sum(hop.node == self._me for hop in packet.hops)
        news_at = now + (LINK_NEWS_NS << visits)
        if not packet.dead or news_at >= contact:
            return self._requeue(custody, contact)
        packet = msgspec.structs.replace(packet, dead=())
        return self._requeue(replace(custody, packet=packet), news_at)

    def _requeue(
        self, custody: Custody, until: Instant, queued_for: NodeId | None = None
    ) -> list[Effect]:
        wake_at = min(until, custody.packet.expires_at)
        self._custody.update(
            Custody(
                packet=custody.packet,
                sent_to=None,
                wake_at=wake_at,
                queued_for=queued_for,
                busy_count=custody.busy_count,
            )
        )
        return []

    def _avoid(self, custody: Custody, node: NodeId, now: Instant) -> list[Effect]:
        """This neighbour does not accept it: mark the link as dead on the packet, and reroute."""
        dead: DeadLinks = (*custody.packet.dead, (self._me, node))[-DEAD_LINKS_MAX:]
        packet = msgspec.structs.replace(custody.packet, dead=dead)
        return self._route(Custody(packet, None, now), now)

    def _deliver(self, packet: Packet) -> list[Effect]:
        if packet.id in self._delivered:
            return []
        self._remember(self._delivered, packet.id)
        return self._batcher.unpack(packet)

    def _give_up(self, packet: Packet, code: str, now: Instant) -> list[Effect]:
        """End custody and report the reason to the source."""
        if packet.source == self._me:
            lost = PayloadLost(packet.id, packet.port, packet.destination, code, self._me)
            return self._batcher.on_lost(lost)
        note = Note("packet-dropped", {"packet": packet.id, "code": code, "port": packet.port})
        if packet.port == REPORT_PORT:
            return [note]
        report = Undelivered(packet.id, packet.port, packet.destination, code)
        offer = PayloadOffered(
            packet=answer_id(packet.id, "!"),
            destination=packet.source,
            port=REPORT_PORT,
            payload=protocols.REPORT.encode(report),
            lifetime_ns=REPORT_LIFETIME_NS,
            priority=Priority.CONTROL,
        )
        return [note, *self._offer(offer, now)]

    def _on_report(self, arrived: PayloadArrived) -> list[Effect]:
        if arrived.port != REPORT_PORT:
            return []
        try:
            lost = protocols.REPORT.decode(arrived.payload)
        except ProtocolError as error:
            return [refusal(arrived.source, error)]
        return self._batcher.on_lost(
            PayloadLost(
                packet=lost.packet,
                port=lost.port,
                destination=lost.destination,
                code=lost.code,
                node=arrived.source,
            )
        )

    @staticmethod
    def _remember(memory: OrderedDict, key: Key | PacketId) -> None:  # type: ignore[type-arg]
        memory[key] = None
        if len(memory) > SEEN_MAX:
            memory.popitem(last=False)
