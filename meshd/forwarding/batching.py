"""Packs small payloads for one node into one packet, a parcel, while this node is overloaded.

A packet costs each hop about as much CPU however little it carries. A node that is late
(`LocalHealth`), or holds many packets, therefore sends another node one packet in a while, with all
payloads for it since the last. Interactive payloads are never delayed.

A burst, such as the offers of a bundle, is packed too: it leaves when no event waits.
"""

from __future__ import annotations

from collections import Counter, OrderedDict
from dataclasses import dataclass, field, replace

import protocols
from meshd.core import Effect, PayloadAccepted, PayloadArrived, PayloadLost, PayloadOffered
from meshd.core.refusals import refusal
from meshd.core.revision import REVISION
from meshd.routing.local_health import LocalHealth
from protocols.bounds import PARCEL_PARTS_MAX
from protocols.errors import ProtocolError
from protocols.forward import Packet, PacketIds, Parcel, Part
from protocols.priority import Priority
from protocols.types import MILLISECOND, SECOND, Duration, Instant, NodeId, PacketId

PARCEL_PORT = "parcel"

SMALL_BYTES = 4_096
FULL_BYTES = 64 * 1_024
"""A payload above the first leaves at once, and so does a parcel above the second."""

SLACK_SHARE = 4
"""A payload waits for at most a quarter of what delivery presently takes beyond light time."""

WAIT_MIN_NS = 50 * MILLISECOND
WAIT_MAX_NS = 2 * SECOND
"""Less than the time between two renewals of a lease, whose receiver may not be overloaded."""

HELD_MANY = 64
"""Packets in custody from which on payloads are packed, even if this node is not late."""

BURST_PAYLOADS = 3
BURST_GAP_NS = MILLISECOND
"""Control payloads for one node are a burst from the third on that follows so closely."""

REMEMBERED_MAX = 4_096
"""Parcels under way whose parts are remembered, to report which are lost."""

Lane = tuple[NodeId, Priority]
PartName = tuple[PacketId, str]
"""A payload in a parcel: the id that its own packet would have, and its port."""


@dataclass(slots=True)
class _Batch:
    """Payloads that will leave in one packet."""

    due: Instant
    offers: list[PayloadOffered] = field(default_factory=list)
    bytes: int = 0
    expires_at: Instant = 1 << 62


class PayloadBatcher:
    """Turns offered payloads into those that leave now, and packets back into payloads."""

    def __init__(
        self, me: NodeId, local_health: LocalHealth, pace: int, revision: int = REVISION
    ) -> None:
        self._revision = revision
        self._burst: Counter[NodeId] = Counter()
        self._burst_until: Instant = 0
        self._me = me
        self._local_health = local_health
        self._pace = pace
        self._ids = PacketIds(me, "k")
        self._batches: dict[Lane, _Batch] = {}
        self._free_at: dict[Lane, Instant] = {}
        """When the next packet may leave."""
        self._parts: OrderedDict[PacketId, tuple[PartName, ...]] = OrderedDict()
        self._bulk_parts: dict[PacketId, tuple[PartName, ...]] = {}
        """Bulk parcels until the first hop accepts them. Senders wait for that, so none is
        dropped.
        """

    # --- at the source ----------------------------------------------------------------------------

    def add(self, offer: PayloadOffered, held_count: int, now: Instant) -> list[PayloadOffered]:
        """Take a payload; return what leaves now: the payload, a full parcel, or nothing yet.

        `held_count`: how many packets are in custody here.
        """
        lane = offer.destination, offer.priority
        wait_ns = self._wait_ns(held_count)
        is_burst = self._revision >= 2 and self._continues_burst(offer, now)
        if not (wait_ns or is_burst or lane in self._batches) or not self._may_wait(offer):
            return [offer]
        if lane not in self._batches:
            due = max(now, self._free_at.get(lane, now))
            if due == now and not is_burst:
                self._free_at[lane] = now + wait_ns
                return [offer]
            self._batches[lane] = _Batch(due)
        batch = self._batches[lane]
        batch.offers.append(offer)
        batch.bytes += len(offer.payload)
        batch.expires_at = min(batch.expires_at, now + offer.lifetime_ns)
        full = batch.bytes >= FULL_BYTES or len(batch.offers) == PARCEL_PARTS_MAX
        return [self._pack(lane, now)] if full else []

    def _continues_burst(self, offer: PayloadOffered, now: Instant) -> bool:
        if offer.priority is not Priority.CONTROL or offer.destination == self._me:
            return False
        if now > self._burst_until:
            self._burst.clear()
        self._burst_until = now + BURST_GAP_NS
        self._burst[offer.destination] += 1
        return self._burst[offer.destination] >= BURST_PAYLOADS

    def flush_due(self, now: Instant, *, all_of_them: bool = False) -> list[PayloadOffered]:
        """The parcels whose time has come."""
        self._free_at = {lane: at for lane, at in self._free_at.items() if at > now}
        ready = [lane for lane, batch in self._batches.items() if all_of_them or batch.due <= now]
        return [self._pack(lane, now) for lane in ready]

    def next_deadline(self) -> Instant | None:
        return min((batch.due for batch in self._batches.values()), default=None)

    def _wait_ns(self, held_count: int) -> Duration:
        wait_ns = min(self._local_health.slack_ns // SLACK_SHARE, WAIT_MAX_NS * self._pace)
        return wait_ns if wait_ns >= WAIT_MIN_NS else WAIT_MIN_NS * (held_count >= HELD_MANY)

    def _may_wait(self, offer: PayloadOffered) -> bool:
        return (
            offer.priority is not Priority.INTERACTIVE
            and not offer.durable
            and offer.destination != self._me
            and len(offer.payload) <= SMALL_BYTES
            and offer.lifetime_ns > 2 * WAIT_MAX_NS * self._pace
        )

    def _pack(self, lane: Lane, now: Instant) -> PayloadOffered:
        batch = self._batches.pop(lane)
        self._free_at[lane] = now + self._wait_ns(0)
        first, *others = batch.offers
        lifetime_ns = batch.expires_at - now
        if not others:
            return replace(first, lifetime_ns=lifetime_ns)
        parts = tuple(Part(offer.packet, offer.port, offer.payload) for offer in batch.offers)
        haul_bytes = [offer.haul_bytes for offer in batch.offers if offer.haul_bytes is not None]
        packet = self._ids.next(now)
        packed = self._bulk_parts if first.priority is Priority.BULK else self._parts
        packed[packet] = tuple((offer.packet, offer.port) for offer in batch.offers)
        if len(self._parts) > REMEMBERED_MAX:
            self._parts.popitem(last=False)
        return PayloadOffered(
            packet=packet,
            destination=first.destination,
            port=PARCEL_PORT,
            payload=protocols.PARCEL.encode(Parcel(parts)),
            lifetime_ns=lifetime_ns,
            priority=first.priority,
            haul_bytes=sum(haul_bytes) if haul_bytes else None,
        )

    def on_accepted(self, packet: PacketId) -> list[Effect]:
        """The first hop has accepted a packet: report that for each payload in it."""
        parts = self._bulk_parts.pop(packet, None)
        return [PayloadAccepted(name) for name, _ in parts] if parts else [PayloadAccepted(packet)]

    def on_lost(self, lost: PayloadLost) -> list[Effect]:
        """A packet is lost: report that for each payload in it."""
        parts = self._bulk_parts.pop(lost.packet, None) or self._parts.pop(lost.packet, None)
        if parts is None:
            return [lost]
        return [replace(lost, packet=name, port=port) for name, port in parts]

    # --- at the destination -----------------------------------------------------------------------

    @staticmethod
    def unpack(packet: Packet) -> list[Effect]:
        """The payloads of a packet that has arrived, as if each had come in its own."""
        arrived = PayloadArrived(
            packet=packet.id,
            source=packet.source,
            port=packet.port,
            payload=packet.payload,
            sent_at=packet.sent_at,
            hops=tuple(hop.node for hop in packet.hops),
            arrived=tuple(hop.arrived_at for hop in packet.hops),
            behind_ns=packet.haul.behind_ns if packet.haul else 0,
        )
        if packet.port != PARCEL_PORT:
            return [arrived]
        try:
            parcel = protocols.PARCEL.decode(arrived.payload)
        except ProtocolError as error:
            return [refusal(arrived.source, error)]
        return [
            replace(arrived, packet=part.packet, port=part.port, payload=part.payload)
            for part in parcel.parts
        ]
