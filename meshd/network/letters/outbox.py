"""The outbox, which retransmits each outgoing letter until it is acknowledged or expires."""

from collections import Counter, OrderedDict
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from random import Random

import msgspec

import protocols
from meshd.base.waits import Backoff
from meshd.cluster.cluster import Cluster
from meshd.cluster.tolerances import PASS_TOLERANCE_NS, PROMPT, TRANSFER, UNROUTED_RETRY_NS
from meshd.core import (
    Effect,
    LetterKept,
    LetterPosted,
    LetterSettled,
    Note,
    PayloadLost,
    PayloadOffered,
    Persist,
)
from meshd.core.commits import WRITE_BARRIER
from meshd.core.rows import RowKind, RowPolicy, packed
from meshd.network.letters.numbering import NUMBERING_ROWS, StreamNumbering
from meshd.network.letters.quotas import LetterQuotas
from meshd.routing.earliest_arrival import transmission_ns
from meshd.routing.route_rates import PACKET_OVERHEAD_BYTES, THIN_BPS, RouteRates
from meshd.routing.router import Router
from protocols.bounds import LETTER_BYTES_MAX
from protocols.cipher import ENCRYPTION_REQUIRED
from protocols.forward import PacketIds
from protocols.letter import PENDING_MAX, STREAM_PASSED, Letter, LettersSettled, Receipt
from protocols.packet_labels import PacketLabel
from protocols.priority import Priority
from protocols.types import HOUR, SECOND, Duration, Instant, NodeId, PacketId

LETTER_PORT = "letter"
"""Packet port that carries letters and their receipts."""

URGENT_BYTES_MAX = 4 << 10
"""Maximum size of an urgent letter's body, which must not hold up the control traffic behind it."""

URGENT_LETTERS_MAX = 16
"""Maximum number of undelivered urgent letters in an outbox, over all destinations.

Those to a node without a route count only against further letters to that node.
"""

SETTLED_MAX = 8_192
"""Number of finished letters whose outcome is remembered for status queries."""

RECEIPT_BACKOFF = Backoff(10 * SECOND, 40 * SECOND)
"""Time, beyond the predicted round trip, to wait for a receipt before retransmitting.

It allows for the forwarder's hop-by-hop retransmissions.
"""


REVIEW_NS = 60 * SECOND
"""Interval at which a letter whose receipt is not due yet is checked for a faster route.

A letter sleeps through the reviews before its predicted contact, which could find nothing.
"""

CONTACT_LEAD_NS = 2 * TRANSFER.limit_ns
"""Time before its predicted arrival at which a letter stops sleeping.

Half of it is a wait that no longer counts as a gap. The rest allows for the age of a cached route.
"""

RETRY_BACKOFF = Backoff(SECOND, 32 * SECOND)
"""Delay before a letter is retransmitted that was refused, or whose packet was reported lost."""

ROUTE_BACK_NS = SECOND // 4
"""Delay between finding a new route and retransmitting a lost letter over it.

It gives gossip time to tell the receiver about the return route for the receipt.
"""

LETTER_OVERHEAD_BYTES = PACKET_OVERHEAD_BYTES + 120
"""Typical size of an empty letter or of a receipt on a link, with its acknowledgement."""

REPORT_PAUSE_NS = SECOND
"""Minimum time between two `LettersSettled`, for which a whole burst of receipts may ask."""

REPORT_LIFETIME_NS = 6 * HOUR
"""Time to live of a `LettersSettled`, which may have to wait for the next pass."""

PACKET_NONCE_BITS = 24
"""Random bits in the ids of packets on `LETTER_PORT`. A collision costs one retransmission."""


class PostedLetter(msgspec.Struct, frozen=True, array_like=True):
    """An outgoing letter as stored on disk, without the ordering fields set at each
    transmission.
    """

    destination: NodeId
    letter: Letter
    ahead_ns: Duration = 0
    """How far mission time was ahead of the steady clock when the letter was posted."""
    is_urgent: bool = False
    """Whether the letter travels as control traffic."""

    def queues_behind(self, other: PostedLetter) -> bool:
        """Return whether another letter, if it is sent first, delays this one."""
        return self.destination == other.destination and (other.is_urgent or not self.is_urgent)


LETTER_ROW = RowKind("letter/", packed(PostedLetter), RowPolicy.REWRITTEN)
"""The stored rows that hold outgoing letters until they are delivered or expire."""


@dataclass(frozen=True, slots=True)
class LetterInTransit:
    """The retransmission state of an outgoing letter that has not been acknowledged yet."""

    posted: PostedLetter
    packet: PacketId | None
    """Id of the packet that carries the latest copy, or None while the letter waits to be sent."""
    wake_at: Instant
    tries: int = 0
    receipt_due: Instant = 0
    """Time at which the receipt is overdue, given the route predicted at the last transmission."""
    lost: bool = False
    """Whether the last packet was reported lost. If so, a new route cuts the backoff short."""
    awaited_until: Instant = 0
    """Time until which to wait for a receipt even if the letter has expired; 0 for no extension.

    It is set when a copy is predicted to arrive before the expiry but the round trip is slow.
    """
    sending_ns: Duration = 0
    """Time that a thin route needs for the latest copy and those ahead of it, or else 0."""
    awaits_route: bool = False
    """Whether the letter has used up its backoff, and now waits for a route that is in time."""
    loss_code: str = ""
    """The error code with which the latest copy was reported lost, or "" if it was not."""
    sent_at: Instant = 0
    """Time of the latest transmission, from which the reviews are counted."""
    sleeps_until: Instant = 0
    """Time before which only a change of routes can bring the destination into contact."""


class LetterOutbox:
    """Stores outgoing letters and retransmits each until it is acknowledged or expires."""

    def __init__(self, me: NodeId, router: Router, cluster: Cluster, rng: Random) -> None:
        self._me = me
        self._router = router
        self._cluster = cluster
        self._pace = cluster.pace
        self._rates = RouteRates(me, router)
        self._ids = PacketIds(me, PacketLabel.LETTERS, rng.getrandbits(PACKET_NONCE_BITS))
        self._sending: dict[PacketId, LetterInTransit] = {}
        self._quotas = LetterQuotas()
        self.on_posted: Callable[[LetterPosted], None] | None = None
        """An observer of each letter that the outbox accepts."""
        self.refusals: dict[PacketId, str] = {}
        """The latest error code of each undelivered letter that its receiver has refused."""
        self._settled: OrderedDict[PacketId, str] = OrderedDict()
        self._letter_of_packet: dict[PacketId, PacketId] = {}
        """Map from the id of each packet in flight to the id of the letter that it carries."""
        self._numbering = StreamNumbering(cluster.steady, rng)
        self._reported_at: Instant | None = None
        """The steady time of the latest `LettersSettled`."""

    @property
    def count(self) -> int:
        """The number of letters that are still being sent."""
        return len(self._sending)

    def view(self) -> tuple[LetterInTransit, ...]:
        """Return the letters that are still being sent, in the order in which they were posted."""
        return tuple(self._sending.values())

    def state(self, letter: PacketId) -> str | None:
        """Return the status of an outgoing letter, or None if it is unknown or has been forgotten.

        The status is "sending", "ok" once it is delivered, or the error code with which it failed.
        """
        return "sending" if letter in self._sending else self._settled.get(letter)

    def lacks_route(self, letter: PacketId) -> NodeId | None:
        """Return a letter's destination if its latest copy found no route, or else None."""
        sending = self._sending.get(letter)
        if sending and sending.loss_code in ("no-route", "unknown-node"):
            return sending.posted.destination
        return None

    def expires_at(self, posted: PostedLetter) -> Instant:
        """Return the date from which receivers refuse a letter, corrected for a wrong clock."""
        return self._cluster.steady.redated(posted.letter.expires_at, posted.ahead_ns)

    def _ends_at(self, posted: PostedLetter) -> Instant:
        """Return the mission time at which a letter's lifetime is over by the steady clock."""
        return self._cluster.steady.mission_time(posted.letter.expires_at - posted.ahead_ns)

    def next_deadline(self) -> Instant | None:
        return min((sending.wake_at for sending in self._sending.values()), default=None)

    def restore(self, rows: Iterable[tuple[str, bytes]], now: Instant) -> None:
        numbering: dict[str, bytes] = {}
        for key, value in rows:
            if key.startswith(LETTER_ROW.prefix):
                posted = LETTER_ROW.decode(value)
                self._sending[posted.letter.id] = LetterInTransit(posted, None, now)
                self._quotas.add(posted.destination, posted.letter)
            elif key in NUMBERING_ROWS:
                numbering[key] = value
        self._numbering.restore(numbering, now)

    def post(self, event: LetterPosted, now: Instant) -> list[Effect]:
        """Persist a new outgoing letter and start sending it.

        A letter that cannot be accepted fails immediately with a `LetterSettled` whose code is
        "letter-too-large", "duplicate-id", "letters-full", "urgent-too-large" or "urgent-full".
        """
        refusal = self._rejection(event, now)
        if refusal:
            return [LetterSettled(event.letter, event.destination, refusal)]
        letter = Letter(event.letter, event.port, event.body, now + event.lifetime_ns, event.stream)
        numbering = self._numbering
        rows = numbering.advance(now)
        letter = msgspec.structs.replace(letter, number=numbering.count, epoch=numbering.epoch)
        posted = PostedLetter(
            event.destination, letter, self._cluster.steady.ahead_ns, event.is_urgent
        )
        rows.append(Persist(LETTER_ROW.prefix + letter.id, msgspec.msgpack.encode(posted)))
        self._sending[letter.id] = LetterInTransit(posted, None, now)
        self._quotas.add(event.destination, letter)
        if self.on_posted:
            self.on_posted(event)
        return [*rows, LetterKept(letter.id), *self._send(self._sending[letter.id], now)]

    def _rejection(self, event: LetterPosted, now: Instant) -> str:
        if event.is_urgent and len(event.body) > URGENT_BYTES_MAX:
            return "urgent-too-large"
        if len(event.body) > LETTER_BYTES_MAX:
            return "letter-too-large"
        if event.letter in self._sending:
            return "duplicate-id"
        if event.is_urgent and not self._has_urgent_room(event.destination, now):
            return "urgent-full"
        has_room = self._quotas.can_send(event.destination, event.port, len(event.body))
        return "" if has_room else "letters-full"

    def _has_urgent_room(self, destination: NodeId, now: Instant) -> bool:
        """Return whether another urgent letter fits. One without a route loads no link."""
        letters = (each.posted for each in self._sending.values())
        nodes = [each.destination for each in letters if each.is_urgent]
        if len(nodes) < URGENT_LETTERS_MAX:
            return True
        counted = (node == destination or self._trip_ns(node, now) is not None for node in nodes)
        return sum(counted) < URGENT_LETTERS_MAX

    def on_receipt(self, source: NodeId, receipt: Receipt, now: Instant) -> list[Effect]:
        """Settle a letter that was delivered or never can be, and otherwise schedule a retry."""
        sending = self._sending.get(receipt.letter)
        if sending is None or sending.posted.destination != source:
            return []
        effects = self._on_verdict(sending, receipt, now)
        return effects + self._report(sending.posted, now) if receipt.wants_report else effects

    def _report(self, posted: PostedLetter, now: Instant) -> list[Effect]:
        """Tell a letter's receiver which letters of that epoch it will never get from here again.

        The report is not retransmitted, because the receiver asks with each receipt until it has
        one. It waits for the commit, as a crash could otherwise bring a settled letter back.
        """
        steady = self._cluster.steady.read(now)
        if self._reported_at is not None and 0 <= steady - self._reported_at < REPORT_PAUSE_NS:
            return []
        self._reported_at = steady
        node = posted.destination
        epoch = posted.letter.epoch
        letters = (each.posted.letter for each in self.view() if each.posted.destination == node)
        pending = sorted(each.number for each in letters if each.epoch == epoch)
        through = self._numbering.used if epoch == self._numbering.epoch else posted.letter.number
        if len(pending) > PENDING_MAX:
            through = min(through, pending[PENDING_MAX] - 1)
        report = LettersSettled(epoch, through, tuple(pending[:PENDING_MAX]))
        payload = protocols.LETTER.encode(report)
        packet = self._ids.next(now)
        offer = PayloadOffered(
            packet, node, LETTER_PORT, payload, REPORT_LIFETIME_NS, priority=Priority.INTERACTIVE
        )
        return [WRITE_BARRIER, offer]

    def _on_verdict(self, sending: LetterInTransit, receipt: Receipt, now: Instant) -> list[Effect]:
        source = sending.posted.destination
        if receipt.code == "ok":
            self._extend_waits_behind(sending, now)
            return self._settle(sending, "ok")
        if receipt.code == STREAM_PASSED:
            # A first copy is neither late nor a duplicate, so this disk must have been rolled back.
            is_first = sending.tries == 1
            rows = self._numbering.retire(sending.posted.letter.epoch) if is_first else []
            return rows + self._settle(sending, STREAM_PASSED)
        effects = self._retry_later(sending, now)
        if self.refusals.get(receipt.letter) != receipt.code:
            self.refusals[receipt.letter] = receipt.code
            effects.append(
                Note(
                    "letter-refused",
                    {"letter": receipt.letter, "node": source, "code": receipt.code},
                )
            )
        return effects

    def _extend_waits_behind(self, delivered: LetterInTransit, now: Instant) -> None:
        """Restart the timers of the later letters to a node that has just acknowledged one.

        They may be queued behind it, so their receipts are not overdue yet. TCP does the same
        (RFC 6298, rule 5.3). A timer is restarted only once half of it has run, which spares a
        short burst the work. A lost letter is not held back by the receipts of later ones.
        """
        wait_ns = self._pace.stretch(RECEIPT_BACKOFF.delay_ns(0))
        for sending in reversed(self._sending.values()):
            if sending is delivered:
                return
            letter = sending.posted.letter
            is_behind = sending.posted.queues_behind(delivered.posted)
            if is_behind and sending.packet is not None and sending.wake_at < now + wait_ns // 2:
                wake_at = max(sending.wake_at, min(now + wait_ns, self._ends_at(sending.posted)))
                self._sending[letter.id] = replace(sending, wake_at=wake_at)

    def on_packet_lost(self, event: PayloadLost, now: Instant) -> list[Effect]:
        """Schedule the retransmission of a letter whose current packet was reported lost."""
        letter = self._letter_of_packet.get(event.packet)
        sending = self._sending.get(letter) if letter is not None else None
        if sending is None or sending.packet != event.packet:
            return []
        if event.code == ENCRYPTION_REQUIRED:  # only an upgrade or a setting ends this
            self.refusals[sending.posted.letter.id] = event.code
        awaits_route = (
            event.is_unrouted
            and RETRY_BACKOFF.delay_ns(sending.tries) == RETRY_BACKOFF.limit_ns
            and self._router.signals_new_route(sending.posted.destination)
            and not self._can_arrive(sending.posted, now)
        )
        lost = replace(sending, lost=True, loss_code=event.code, awaits_route=awaits_route)
        return self._retry_later(lost, now)

    def _can_arrive(self, posted: PostedLetter, now: Instant) -> bool:
        """Return whether a letter has a route that arrives before it expires."""
        trip_ns = self._trip_ns(posted.destination, now)
        return trip_ns is not None and now + trip_ns <= self.expires_at(posted)

    def on_routes_changed(self, now: Instant) -> list[Effect]:
        """Bring forward the lost and the sleeping letters whose routes have improved."""
        queued_bytes = Counter[NodeId]()
        urgent_bytes = Counter[NodeId]()
        for letter, sending in self._sending.items():
            node = sending.posted.destination
            size = len(sending.posted.letter.body) + LETTER_OVERHEAD_BYTES
            queued_bytes[node] += size
            if sending.posted.is_urgent:
                urgent_bytes[node] += size
            has_first_route = sending.awaits_route and self._can_arrive(sending.posted, now)
            if has_first_route or (sending.lost and not self._waits_for_contact(node, now)):
                wake_at = min(sending.wake_at, now + self._pace.stretch(ROUTE_BACK_NS))
                woken = replace(sending, wake_at=wake_at, lost=False, awaits_route=False)
                self._sending[letter] = woken
            elif now < sending.sleeps_until:
                ahead_bytes = urgent_bytes if sending.posted.is_urgent else queued_bytes
                self._shorten_sleep(sending, ahead_bytes[node], now)
        return []

    def _shorten_sleep(self, sending: LetterInTransit, queued_bytes: int, now: Instant) -> None:
        """Wake a sleeping letter if it has a route now, or in time for an earlier contact.

        Args:
            queued_bytes: The size of this letter and of the earlier ones that delay it.
        """
        trip_ns = self._trip_ns(sending.posted.destination, now)
        if trip_ns is None or now + trip_ns - CONTACT_LEAD_NS >= sending.sleeps_until:
            return
        sooner = self._with_next_review(sending, trip_ns, now)
        wake_at = min(sending.wake_at, sooner.wake_at)
        if not TRANSFER.is_gap(trip_ns):
            # A copy in this node's custody leaves at once, and its receipt spares another copy.
            # Only the rates of thin routes are known, so any other counts as barely not thin.
            rate_bps = min(THIN_BPS, self._rates.slowest_bps(sending.posted.destination, now))
            busy_ns = 2 * transmission_ns(queued_bytes, rate_bps)
            wait_ns = max(busy_ns, self._pace.stretch(ROUTE_BACK_NS))
            wake_at = min(wake_at, now + 2 * trip_ns + wait_ns)
        self._sending[sending.posted.letter.id] = replace(sooner, wake_at=wake_at)

    def _with_next_review(
        self, sending: LetterInTransit, trip_ns: Duration | None, now: Instant
    ) -> LetterInTransit:
        """Return a letter that wakes for the first review that may find its node in contact."""
        sleeps_until = now + max(0, (trip_ns or 0) - CONTACT_LEAD_NS)
        if trip_ns is None and self._router.signals_new_route(sending.posted.destination):
            sleeps_until += self._pace.stretch(UNROUTED_RETRY_NS)
        interval_ns = self._pace.stretch(REVIEW_NS)
        review_at = sleeps_until + interval_ns - (sleeps_until - sending.sent_at) % interval_ns
        wake_at = min(sending.receipt_due, review_at)
        return replace(sending, wake_at=wake_at, sleeps_until=sleeps_until)

    def wake(self, now: Instant) -> list[Effect]:
        effects: list[Effect] = []
        due = [sending for sending in self._sending.values() if sending.wake_at <= now]
        for sending in sorted(due, key=lambda each: not each.posted.is_urgent):
            posted = sending.posted
            if sending.receipt_due > now and (
                (sending.sending_ns and self._is_thin(posted.destination, now))
                or self._waits_for_contact(posted.destination, now)
            ):
                trip_ns = self._trip_ns(posted.destination, now)
                self._sending[posted.letter.id] = self._with_next_review(sending, trip_ns, now)
            else:
                effects += self._send(sending, now)
        return effects

    def _waits_for_contact(self, destination: NodeId, now: Instant) -> bool:
        """Return whether there is no route to a node, or only a slow one that waits for a
        contact.
        """
        trip_ns = self._trip_ns(destination, now)
        return trip_ns is None or TRANSFER.is_gap(trip_ns)

    def _trip_ns(self, destination: NodeId, now: Instant) -> Duration | None:
        trip_ns: Duration | None = self._router.delays_from(self._me, now).get(destination)
        return trip_ns

    def _is_thin(self, node: NodeId, now: Instant) -> bool:
        return self._rates.slowest_bps(node, now) < THIN_BPS

    # --- one letter -------------------------------------------------------------------------------

    def _send(self, sending: LetterInTransit, now: Instant) -> list[Effect]:
        letter = sending.posted.letter
        destination = sending.posted.destination
        ends_at = self._ends_at(sending.posted)
        expires_at = self.expires_at(sending.posted)
        if min(expires_at, ends_at) <= now:
            # If only the date has passed, the clock has jumped and may yet be set right.
            if (until := max(ends_at, sending.awaited_until)) <= now:
                return self._settle(sending, "expired")
            self._sending[letter.id] = replace(
                sending, wake_at=until, lost=False, awaits_route=False, sleeps_until=0
            )
            return []
        self._forget_packet(sending)
        packet = self._ids.next(now)
        tries = sending.tries + 1
        round_trip = self._router.round_trip(destination, now)
        there, back = (way.arrive for way in round_trip) if round_trip else (now, now)
        sending_ns = self._sending_ns(sending.posted, now)
        back += sending_ns
        late_at = back + self._pace.stretch(RECEIPT_BACKOFF.delay_ns(sending.tries))
        receipt_due = min(late_at, ends_at)
        awaited_until = sending.awaited_until
        if there < ends_at and PROMPT.is_gap(back - now):
            awaited_until = max(awaited_until, late_at + PASS_TOLERANCE_NS)
        sent = LetterInTransit(
            sending.posted,
            packet,
            wake_at=receipt_due,
            tries=tries,
            receipt_due=receipt_due,
            awaited_until=awaited_until,
            sending_ns=sending_ns,
            sent_at=now,
        )
        trip_ns = self._trip_ns(destination, now) if TRANSFER.is_gap(there - now) else 0
        self._sending[letter.id] = self._with_next_review(sent, trip_ns, now)
        self._letter_of_packet[packet] = letter.id
        return [self._offer(packet, sending.posted, expires_at - now)]

    def _offer(
        self, packet: PacketId, posted: PostedLetter, lifetime_ns: Duration
    ) -> PayloadOffered:
        """Return the effect that sends one copy of a letter."""
        return PayloadOffered(
            packet=packet,
            destination=posted.destination,
            port=LETTER_PORT,
            payload=protocols.LETTER.encode(self._with_order(posted)),
            lifetime_ns=lifetime_ns,
            durable=True,
            priority=Priority.CONTROL if posted.is_urgent else Priority.INTERACTIVE,
        )

    def _sending_ns(self, posted: PostedLetter, now: Instant) -> Duration:
        """Return the time that thin links need for a letter's whole queue, and for its receipts.

        The result is 0 if the route is fast in both directions.
        """
        node = posted.destination
        if not self._is_thin(node, now):
            return 0
        letters = (each.posted for each in self._sending.values())
        sizes = [len(each.letter.body) for each in letters if posted.queues_behind(each)]
        headers_bytes = len(sizes) * LETTER_OVERHEAD_BYTES
        there_ns = transmission_ns(sum(sizes) + headers_bytes, self._rates.to_bps(node, now))
        return there_ns + transmission_ns(headers_bytes, self._rates.from_bps(node, now))

    def _with_order(self, posted: PostedLetter) -> Letter:
        """Return a letter with the fields filled in that let the receiver restore stream order.

        `after` is the number of the latest unacknowledged earlier letter in the stream, and
        `gap_until` is the time by which all such letters will have expired. A letter whose date a
        jump has passed keeps its place, because the clock may yet be set right.
        """
        expires_at = self.expires_at(posted)
        letter = msgspec.structs.replace(posted.letter, expires_at=expires_at, will_report=True)
        if not letter.stream:
            return letter
        earlier = [
            other.posted
            for other in self._sending.values()
            if other.posted.destination == posted.destination
            and other.posted.letter.stream == letter.stream
            and other.posted.letter.number < letter.number
        ]
        return msgspec.structs.replace(
            letter,
            after=max((other.letter.number for other in earlier), default=0),
            gap_until=max(
                (*map(self.expires_at, earlier), *map(self._ends_at, earlier)), default=0
            ),
        )

    def _retry_later(self, sending: LetterInTransit, now: Instant) -> list[Effect]:
        """Schedule a letter's retransmission with exponential backoff, unless it awaits a route."""
        self._forget_packet(sending)
        wait_ns = RETRY_BACKOFF.delay_ns(sending.tries)
        if sending.awaits_route:
            wait_ns = UNROUTED_RETRY_NS
        wake_at = min(now + self._pace.stretch(wait_ns), self._ends_at(sending.posted))
        if sending.awaited_until:
            wake_at = max(wake_at, now)
        waiting = replace(sending, packet=None, wake_at=wake_at, receipt_due=0, sleeps_until=0)
        self._sending[sending.posted.letter.id] = waiting
        return []

    def _settle(self, sending: LetterInTransit, code: str) -> list[Effect]:
        letter = sending.posted.letter
        self._forget_packet(sending)
        del self._sending[letter.id]
        self._quotas.remove(sending.posted.destination, letter)
        self.refusals.pop(letter.id, None)
        self._settled[letter.id] = code
        if len(self._settled) > SETTLED_MAX:
            self._settled.popitem(last=False)
        settled = LetterSettled(letter.id, sending.posted.destination, code)
        return [Persist(LETTER_ROW.prefix + letter.id, None), settled]

    def _forget_packet(self, sending: LetterInTransit) -> None:
        if sending.packet is not None:
            self._letter_of_packet.pop(sending.packet, None)
