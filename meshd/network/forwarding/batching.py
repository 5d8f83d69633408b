"""Batching of small payloads for the same destination into one packet, called a parcel.

A packet costs each hop about the same CPU time however little it carries. A node that is overloaded
(see `LocalHealth`) or holds many packets therefore sends each destination one packet per batching
interval, containing all small payloads offered since the previous one. Interactive payloads are
never delayed. The same happens on a thin route, where headers and acknowledgements are costly.

Bursts of control messages, such as the offers for a batch of shards, are combined even without
overload. Such a parcel is sent as soon as the node's event queue is empty.
"""

from collections import Counter, OrderedDict, deque
from collections.abc import Sequence
from dataclasses import dataclass, field, replace

from msgspec import UNSET

import protocols
from meshd.base.waits import Pace
from meshd.cluster.local_health import LocalHealth
from meshd.core import Effect, PayloadAccepted, PayloadArrived, PayloadLost, PayloadOffered
from meshd.core.refusals import refusal
from meshd.routing.earliest_arrival import transmission_ns
from meshd.routing.route_rates import RouteRates, bytes_within
from protocols.bounds import PARCEL_PARTS_MAX
from protocols.errors import ProtocolError
from protocols.forward import Packet, PacketIds, Parcel, Part
from protocols.packet_labels import PacketLabel
from protocols.priority import Priority
from protocols.types import MILLISECOND, SECOND, Duration, Instant, NodeId, PacketId

PARCEL_PORT = "parcel"
"""Port of packets whose payload is a `Parcel`, a batch of several smaller payloads."""

EXPIRY_SPREAD_NS = 35 * SECOND
"""Largest difference between the expiries of payloads in one parcel, which expires with the first.

A payload that can wait for the next pass must not be lost with one that cannot.
"""

SMALL_BYTES = 4_096
"""Size before compression of the largest payload that may be batched. Others are sent at once."""

FULL_BYTES = 64 * 1_024
"""Total payload size at which a batch is sent without waiting for its deadline."""

FULL_NS = 4 * SECOND
"""Transmission time at which a batch for a thin route is full, as it holds up other packets."""

INTERVAL_BYTES = 1_200
"""Bytes whose transmission time is the batching interval of a thin route: four packet headers."""

INTERVAL_BACK_BYTES = 180
"""The same for the opposite direction, which has to carry the acknowledgements: four of them."""

SLACK_SHARE = 4
"""Divisor that turns the current overload delay (`LocalHealth.slack_ns`) into the batching
interval.

Batching thus adds at most a quarter to the time that delivery already takes beyond light time.
"""

WAIT_MIN_NS = 50 * MILLISECOND
"""Shortest batching interval. If the computed one is shorter, the node is not overloaded."""

WAIT_MAX_NS = 2 * SECOND
"""Longest time for which a payload may wait in a batch.

It is shorter than the interval between lease renewals, because the receiver of a renewal may not be
overloaded itself and then allows no extra time.
"""

HELD_MANY = 64
"""Number of packets in custody at which batching starts even if the node is not overloaded."""

BURST_PAYLOADS = 3
"""Number of closely spaced control payloads for one node at which burst batching starts."""

BURST_GAP_NS = MILLISECOND
"""Longest gap between two control payloads that still belong to the same burst."""

REMEMBERED_MAX = 4_096
"""Maximum number of sent non-bulk parcels whose contents are remembered for loss reports."""

Lane = tuple[NodeId, Priority]
"""The destination and priority that all payloads of one batch share."""

PartName = tuple[PacketId, str]
"""The identity of a payload in a parcel: the packet id it was offered with, and its port."""


@dataclass(slots=True)
class _Batch:
    """Payloads that are being collected to be sent together in one packet at time `due`."""

    due: Instant
    offers: list[PayloadOffered] = field(default_factory=list)
    bytes: int = 0
    expires_at: Instant = 1 << 62


class PayloadBatcher:
    """Combines small outgoing payloads into parcels, and splits incoming parcels into payloads."""

    def __init__(
        self, me: NodeId, local_health: LocalHealth, pace: Pace, rates: RouteRates | None = None
    ) -> None:
        self._rates = rates
        self._burst: Counter[NodeId] = Counter()
        self._burst_until: Instant = 0
        self._me = me
        self._local_health = local_health
        self._wait_max_ns = pace.stretch(WAIT_MAX_NS)
        self._expiry_spread_ns = pace.stretch(EXPIRY_SPREAD_NS)
        self._ids = PacketIds(me, PacketLabel.PARCELS)
        self._batches: dict[Lane, _Batch] = {}
        self.due_at: Instant | None = None
        """The earliest deadline of any batch, or None if there is no batch."""
        self._free_at: dict[Lane, Instant] = {}
        """Earliest time at which the next packet may be sent, per destination and priority."""
        self._parts: OrderedDict[PacketId, tuple[PartName, ...]] = OrderedDict()
        self._expiries: deque[tuple[PacketId, Instant]] = deque(maxlen=REMEMBERED_MAX)
        """The time at which each parcel in `_parts` expires."""
        self._bulk_parts: dict[PacketId, tuple[PartName, ...]] = {}
        """Contents of each bulk parcel that the first hop has not acknowledged yet.

        Entries are never evicted, because bulk senders wait for the acknowledgement before they
        send more.
        """

    # --- at the source ----------------------------------------------------------------------------

    def add(
        self, offer: PayloadOffered, held_count: int, now: Instant, plain_bytes: int = 0
    ) -> list[PayloadOffered]:
        """Add an outgoing payload to a batch, or pass it through if it should not be delayed.

        Args:
            held_count: The number of packets currently in this node's custody.
            plain_bytes: The payload's size before compression, if that is larger.

        Returns:
            What to send now: the payload itself, a parcel that it has filled, or an empty list if
                the payload waits in a batch.
        """
        if offer.destination == self._me:
            return [offer]
        lane = offer.destination, offer.priority
        thin_ns = self._thin_wait_ns(offer.destination, now)
        wait_ns = max(self._wait_ns(held_count), thin_ns)
        is_burst = self._continues_burst(offer, now)
        has_reason = wait_ns or is_burst or lane in self._batches
        if not has_reason or plain_bytes > SMALL_BYTES or not self._may_wait(offer):
            # A chunk of a log must not overtake a smaller one, nor a report its pushed blobs.
            waiting = self._batches[lane].offers if lane in self._batches else ()
            is_behind = waiting and (thin_ns or offer.port in [each.port for each in waiting])
            return [self._pack(lane, now), offer] if is_behind else [offer]
        if self._expires_apart(offer, lane, now):
            return [self._pack(lane, now), *self.add(offer, held_count, now)]
        if lane not in self._batches:
            due = max(now, self._free_at.get(lane, now))
            if due == now and not is_burst:
                self._free_at[lane] = now + wait_ns
                return [offer]
            self._batches[lane] = _Batch(due)
            self._update_due_at()
        batch = self._batches[lane]
        batch.offers.append(offer)
        batch.bytes += len(offer.payload)
        batch.expires_at = min(batch.expires_at, now + offer.lifetime_ns)
        full_bytes = FULL_BYTES
        if thin_ns and self._rates:  # Any faster route sends `FULL_BYTES` within `FULL_NS`.
            rate_bps = self._rates.to_bps(offer.destination, now)
            full_bytes = bytes_within(FULL_NS, rate_bps, 0, FULL_BYTES)
        full = batch.bytes >= full_bytes or len(batch.offers) == PARCEL_PARTS_MAX
        return [self._pack(lane, now)] if full else []

    def _expires_apart(self, offer: PayloadOffered, lane: Lane, now: Instant) -> bool:
        """Return whether sharing its lane's parcel would cut short the life of some payload."""
        batch = self._batches.get(lane)
        apart_ns = 0 if batch is None else abs(now + offer.lifetime_ns - batch.expires_at)
        return apart_ns > self._expiry_spread_ns

    def _continues_burst(self, offer: PayloadOffered, now: Instant) -> bool:
        if offer.priority is not Priority.CONTROL:
            return False
        if now > self._burst_until:
            self._burst.clear()
        self._burst_until = now + BURST_GAP_NS
        self._burst[offer.destination] += 1
        return self._burst[offer.destination] >= BURST_PAYLOADS

    def flush_due(self, now: Instant, *, all_of_them: bool = False) -> list[PayloadOffered]:
        """Remove the batches whose deadline has passed and return one payload to send for each.

        Args:
            all_of_them: Flush every batch regardless of its deadline.
        """
        self._free_at = {lane: at for lane, at in self._free_at.items() if at > now}
        ready = [lane for lane, batch in self._batches.items() if all_of_them or batch.due <= now]
        return [self._pack(lane, now) for lane in ready]

    def _update_due_at(self) -> None:
        self.due_at = min((batch.due for batch in self._batches.values()), default=None)

    def _wait_ns(self, held_count: int) -> Duration:
        wait_ns = self._local_health.slack_ns // SLACK_SHARE
        if wait_ns < WAIT_MIN_NS:
            return WAIT_MIN_NS if held_count >= HELD_MANY else 0
        return min(wait_ns, self._wait_max_ns)

    def _thin_wait_ns(self, node: NodeId, now: Instant) -> Duration:
        """Return the batching interval that the rates of the route to a node call for, or 0."""
        if self._rates is None or not self._rates.has_thin_links():
            return 0
        there_ns = transmission_ns(INTERVAL_BYTES, self._rates.to_bps(node, now))
        back_ns = transmission_ns(INTERVAL_BACK_BYTES, self._rates.from_bps(node, now))
        wait_ns = min(max(there_ns, back_ns), WAIT_MAX_NS)
        return wait_ns if wait_ns >= WAIT_MIN_NS else 0

    def _may_wait(self, offer: PayloadOffered) -> bool:
        return (
            offer.priority is not Priority.INTERACTIVE
            and not offer.durable
            and len(offer.payload) <= SMALL_BYTES
            and offer.lifetime_ns > 2 * self._wait_max_ns
        )

    def _pack(self, lane: Lane, now: Instant) -> PayloadOffered:
        batch = self._batches.pop(lane)
        self._update_due_at()
        self._free_at[lane] = now + max(self._wait_ns(0), self._thin_wait_ns(lane[0], now))
        first, *others = batch.offers
        lifetime_ns = batch.expires_at - now
        if not others:
            return replace(first, lifetime_ns=lifetime_ns)
        parts = tuple([Part(offer.packet, offer.port, offer.payload) for offer in batch.offers])
        haul_bytes = [offer.haul_bytes for offer in batch.offers if offer.haul_bytes is not None]
        packet = self._ids.next(now)
        packed = self._bulk_parts if first.priority is Priority.BULK else self._parts
        packed[packet] = tuple([(offer.packet, offer.port) for offer in batch.offers])
        if packed is self._parts:
            self._expiries.append((packet, batch.expires_at))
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

    def forget_expired(self, before: Instant) -> None:
        """Forget the contents of the parcels that have expired before an instant."""
        for packet, expires_at in self._expiries:
            if expires_at < before:
                self._parts.pop(packet, None)
        kept = (each for each in self._expiries if each[0] in self._parts)
        self._expiries = deque(kept, maxlen=REMEMBERED_MAX)

    def on_accepted(self, packet: PacketId) -> list[Effect]:
        """Return a `PayloadAccepted` for each payload in a packet acknowledged by the first hop."""
        parts = self._bulk_parts.pop(packet, None)
        return [PayloadAccepted(name) for name, _ in parts] if parts else [PayloadAccepted(packet)]

    def on_lost(self, lost: PayloadLost) -> list[Effect]:
        """Expand the loss of a packet into one `PayloadLost` for each payload that it carried."""
        parts = self._bulk_parts.pop(lost.packet, None) or self._parts.pop(lost.packet, None)
        if parts is None:
            return [lost]
        return [replace(lost, packet=name, port=port) for name, port in parts]

    # --- at the destination -----------------------------------------------------------------------

    @staticmethod
    def unpack(packet: Packet) -> list[Effect]:
        """Return one `PayloadArrived` for each payload in a packet that has reached this node.

        Payloads from a parcel look as if each had arrived in its own packet. A malformed parcel
        yields a note with the decoding error instead.
        """
        source = packet.source
        parts: Sequence[Part] = (Part(packet.id, packet.port, packet.payload),)
        if packet.port == PARCEL_PORT:
            try:
                parts = protocols.PARCEL.decode(packet.payload).parts
            except ProtocolError as error:
                return [refusal(source, error)]
        hops = tuple([hop.node for hop in packet.hops])
        arrived = tuple([hop.arrived_at for hop in packet.hops])
        journey = (packet.sent_at, hops, arrived, packet.haul.behind_ns if packet.haul else 0)
        is_urgent = (packet.durable and packet.priority is Priority.CONTROL) or UNSET
        return [
            PayloadArrived(part.packet, source, part.port, part.payload, *journey, is_urgent)
            for part in parts
        ]
