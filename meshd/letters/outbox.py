"""The outbox: each posted letter is sent again until its receipt comes or it expires."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable
from dataclasses import dataclass, replace

import msgspec

import protocols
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
from meshd.core.revision import REVISION
from meshd.letters.quotas import LetterQuotas
from meshd.routing.router import Router
from protocols.bounds import LETTER_BYTES_MAX
from protocols.forward import PacketIds
from protocols.letter import Letter, Receipt
from protocols.types import SECOND, Instant, NodeId, PacketId

LETTER_PORT = "letter"

SETTLED_MAX = 8_192
"""Letters whose end is remembered."""

RECEIPT_MARGIN_NS = 10 * SECOND
"""Beyond a predicted round trip: what retries of the forwarder may take."""

PATIENCE_DOUBLINGS_MAX = 2
"""That is 40 s at most beyond a round trip."""

REVIEW_NS = 60 * SECOND
"""How often to check whether a letter still waits for a contact, or has another path."""

BACKOFF_NS = SECOND
BACKOFF_DOUBLINGS_MAX = 5
"""That is 32 s at most, when there is no path or no room."""

ROUTE_BACK_NS = SECOND // 4
"""After a new route, so that gossip brings the receiver its route for the receipt."""

LETTER_ROW = "letter/"
COUNT_ROW = "letter-count"
COUNT_BLOCK = 1_000
"""Numbers are reserved on disk in blocks, so that none is used twice after a crash."""


class PostedLetter(msgspec.Struct, frozen=True, array_like=True):
    """A row: a posted letter, without the fields that are set each time it is sent."""

    destination: NodeId
    letter: Letter


_rows = msgspec.msgpack.Decoder(PostedLetter)


@dataclass(frozen=True, slots=True)
class LetterInTransit:
    """A posted letter, the packet that carries it, if any, and when to check it again."""

    posted: PostedLetter
    packet: PacketId | None
    wake_at: Instant
    tries: int = 0
    receipt_due: Instant = 0
    """When the receipt is late, by the path at the time of sending."""
    lost: bool = False
    """Its packet was lost: the back-off ends early if a new route leads there."""
    awaited_until: Instant = 0
    """A copy arrives in time, and its receipt may take until then: even past the expiry."""


class LetterOutbox:
    """Sends letters and settles them. One counter numbers the letters of all streams."""

    def __init__(self, me: NodeId, router: Router, revision: int = REVISION) -> None:
        self._revision = revision
        self._me = me
        self._router = router
        self._ids = PacketIds(me, "l")
        self._sending: dict[PacketId, LetterInTransit] = {}
        self._quotas = LetterQuotas(revision)
        self.refusals: dict[PacketId, str] = {}
        """The code of the last receipt of each letter that its receiver has refused for now."""
        self._settled: OrderedDict[PacketId, str] = OrderedDict()
        self._letter_of_packet: dict[PacketId, PacketId] = {}
        """The letter in each packet under way."""
        self._count = self._reserved = 0

    def view(self) -> tuple[LetterInTransit, ...]:
        """In the order in which they were posted."""
        return tuple(self._sending.values())

    def state(self, letter: PacketId) -> str | None:
        """ "sending", "ok" or why it was given up; None for an unknown or forgotten letter."""
        return "sending" if letter in self._sending else self._settled.get(letter)

    def next_deadline(self) -> Instant | None:
        return min((sending.wake_at for sending in self._sending.values()), default=None)

    def restore(self, rows: Iterable[tuple[str, bytes]], now: Instant) -> None:
        for key, value in rows:
            if key.startswith(LETTER_ROW):
                posted = _rows.decode(value)
                self._sending[posted.letter.id] = LetterInTransit(posted, None, now)
                self._quotas.add(posted.destination, posted.letter)
            elif key == COUNT_ROW:
                self._count = self._reserved = int(value)

    def post(self, event: LetterPosted, now: Instant) -> list[Effect]:
        """Store a letter and send it; settled at once with a reason if it cannot be stored."""
        refusal = self._rejection(event)
        if refusal:
            return [LetterSettled(event.letter, event.destination, refusal)]
        letter = Letter(event.letter, event.port, event.body, now + event.lifetime_ns, event.stream)
        rows: list[Effect] = []
        if event.stream:
            self._count += 1
            letter = msgspec.structs.replace(letter, number=self._count)
            if self._count > self._reserved:
                self._reserved += COUNT_BLOCK
                rows.append(Persist(COUNT_ROW, str(self._reserved).encode()))
        posted = PostedLetter(event.destination, letter)
        rows.append(Persist(LETTER_ROW + letter.id, msgspec.msgpack.encode(posted)))
        self._sending[letter.id] = LetterInTransit(posted, None, now)
        self._quotas.add(event.destination, letter)
        return [*rows, LetterKept(letter.id), *self._send(self._sending[letter.id], now)]

    def _rejection(self, event: LetterPosted) -> str:
        if len(event.body) > LETTER_BYTES_MAX:
            return "letter-too-large"
        if event.letter in self._sending:
            return "duplicate-id"
        full = self._quotas.refusal(event.destination, event.port, len(event.body))
        return "letters-full" if full else ""

    def on_receipt(self, source: NodeId, receipt: Receipt, now: Instant) -> list[Effect]:
        sending = self._sending.get(receipt.letter)
        if sending is None or sending.posted.destination != source:
            return []
        if receipt.code == "ok":
            return self._settle(sending, "ok")
        effects = self._retry_later(sending, now)
        if self._revision >= 2 and self.refusals.get(receipt.letter) != receipt.code:
            self.refusals[receipt.letter] = receipt.code
            effects.append(
                Note(
                    "letter-refused",
                    {"letter": receipt.letter, "node": source, "code": receipt.code},
                )
            )
        return effects

    def on_packet_lost(self, event: PayloadLost, now: Instant) -> list[Effect]:
        """Only the packet is lost: send the letter again later."""
        letter = self._letter_of_packet.get(event.packet)
        sending = self._sending.get(letter) if letter is not None else None
        if sending is None or sending.packet != event.packet:
            return []
        return self._retry_later(replace(sending, lost=True), now)

    def on_routes_changed(self, now: Instant) -> list[Effect]:
        for letter, sending in self._sending.items():
            if sending.lost and not self._waits_for_contact(sending.posted.destination, now):
                wake_at = min(sending.wake_at, now + ROUTE_BACK_NS)
                self._sending[letter] = replace(sending, wake_at=wake_at, lost=False)
        return []

    def wake(self, now: Instant) -> list[Effect]:
        effects: list[Effect] = []
        for sending in [other for other in self._sending.values() if other.wake_at <= now]:
            posted = sending.posted
            if sending.receipt_due > now and self._waits_for_contact(posted.destination, now):
                wake_at = min(sending.receipt_due, now + REVIEW_NS)
                self._sending[posted.letter.id] = replace(sending, wake_at=wake_at)
            else:
                effects += self._send(sending, now)
        return effects

    def _waits_for_contact(self, destination: NodeId, now: Instant) -> bool:
        """Whether the path to a node has to wait for a contact."""
        trip_ns = self._router.delays_from(self._me, now).get(destination)
        return trip_ns is None or trip_ns > RECEIPT_MARGIN_NS

    # --- one letter -------------------------------------------------------------------------------

    def _send(self, sending: LetterInTransit, now: Instant) -> list[Effect]:
        letter = sending.posted.letter
        destination = sending.posted.destination
        if letter.expires_at <= now < sending.awaited_until:
            self._sending[letter.id] = replace(sending, wake_at=sending.awaited_until, lost=False)
            return []
        if letter.expires_at <= now:
            return self._settle(sending, "expired")
        self._forget_packet(sending)
        packet = self._ids.next(now)
        tries = sending.tries + 1
        round_trip = self._router.round_trip(destination, now)
        there, back = (way.arrive for way in round_trip) if round_trip else (now, now)
        late_at = back + (RECEIPT_MARGIN_NS << min(tries - 1, PATIENCE_DOUBLINGS_MAX))
        receipt_due = min(late_at, letter.expires_at)
        awaited_until = sending.awaited_until
        if self._revision >= 2 and there < letter.expires_at and back > now + SECOND:
            awaited_until = max(awaited_until, late_at)
        wake_at = min(receipt_due, now + REVIEW_NS)
        self._sending[letter.id] = LetterInTransit(
            sending.posted, packet, wake_at, tries, receipt_due, awaited_until=awaited_until
        )
        self._letter_of_packet[packet] = letter.id
        payload = protocols.LETTER.encode(self._with_order(sending.posted))
        lifetime_ns = letter.expires_at - now
        return [
            PayloadOffered(packet, destination, LETTER_PORT, payload, lifetime_ns, durable=True)
        ]

    def _with_order(self, posted: PostedLetter) -> Letter:
        """The letter, with the positions of unsettled earlier ones of its stream."""
        letter = posted.letter
        if not letter.stream:
            return letter
        earlier = [
            other.posted.letter
            for other in self._sending.values()
            if other.posted.destination == posted.destination
            and other.posted.letter.stream == letter.stream
            and other.posted.letter.number < letter.number
        ]
        return msgspec.structs.replace(
            letter,
            after=max((other.number for other in earlier), default=0),
            gap_until=max((other.expires_at for other in earlier), default=0),
        )

    def _retry_later(self, sending: LetterInTransit, now: Instant) -> list[Effect]:
        """Send it again after a back-off."""
        self._forget_packet(sending)
        backoff_ns = BACKOFF_NS << min(sending.tries, BACKOFF_DOUBLINGS_MAX)
        wake_at = min(now + backoff_ns, sending.posted.letter.expires_at)
        if sending.awaited_until:
            wake_at = max(wake_at, now)
        waiting = replace(sending, packet=None, wake_at=wake_at, receipt_due=0)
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
        return [Persist(LETTER_ROW + letter.id, None), settled]

    def _forget_packet(self, sending: LetterInTransit) -> None:
        if sending.packet is not None:
            self._letter_of_packet.pop(sending.packet, None)
