"""The state machine that sends letters, receives them, and acknowledges them with receipts."""

from random import Random

import protocols
from meshd.cluster.cluster import Cluster
from meshd.core import (
    Effect,
    Event,
    LetterArrived,
    LetterPosted,
    LetterTaken,
    PayloadArrived,
    PayloadLost,
    Persist,
    RoutesChanged,
    Started,
    TimerFired,
)
from meshd.core.refusals import refusal
from meshd.network.letters.mailbox import Mailbox
from meshd.network.letters.outbox import LETTER_PORT, LetterOutbox
from meshd.network.letters.receipts import ReceiptSender
from meshd.routing.router import Router
from protocols.errors import ProtocolError
from protocols.letter import Letter, LettersSettled, Receipt
from protocols.types import Instant, NodeId, PacketId


class Letters:
    """State machine for durable messages, combining this node's outbox and its mailbox.

    Args:
        seed: The source of a new disk's epoch and of packet ids. It must differ at each start.
    """

    def __init__(self, me: NodeId, router: Router, cluster: Cluster, seed: int = 0) -> None:
        rng = Random(seed)
        self.outbox = LetterOutbox(me, router, cluster, rng)
        self.mailbox = Mailbox(cluster.steady)
        self._clocks = cluster.clocks
        self._disk = cluster.own_disk
        self._receipts = ReceiptSender(me, router, cluster, rng)

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        """Process one event and return its effects, with all `Persist` effects first.

        The writes then form a single commit. Effects that waited for a second commit could be
        overtaken by those of the next event.
        """
        return sorted(self._handle(event, now), key=lambda effect: not isinstance(effect, Persist))

    def _handle(self, event: Event, now: Instant) -> list[Effect]:
        match event:
            case Started(rows=rows):
                self.outbox.restore(rows, now)
                self.mailbox.restore(rows)
                return []
            case LetterPosted():
                return self.outbox.post(event, now)
            case LetterTaken(number=number):
                return self.mailbox.take(number)
            case PayloadArrived():
                return self._on_payload(event, now)
            case PayloadLost():
                self._receipts.on_packet_lost(event)
                return self.outbox.on_packet_lost(event, now) if event.port == LETTER_PORT else []
            case RoutesChanged():
                return self.outbox.on_routes_changed(now) + self._receipts.on_routes_changed(now)
            case _:
                assert isinstance(event, TimerFired)
                return self.outbox.wake(now) + self._with_receipts(self.mailbox.wake(now), now)

    def next_deadline(self) -> Instant | None:
        times = (self.outbox.next_deadline(), self.mailbox.next_deadline())
        return min((at for at in times if at is not None), default=None)

    def _on_payload(self, arrived: PayloadArrived, now: Instant) -> list[Effect]:
        try:
            message = protocols.LETTER.decode(arrived.payload)
        except ProtocolError as error:
            return [refusal(arrived.source, error)]
        if isinstance(message, Receipt):
            return self.outbox.on_receipt(arrived.source, message, now)
        if isinstance(message, LettersSettled):
            return self.mailbox.tombstones.settle(arrived.source, message)
        code = self._disk.code
        effects = list[Effect]()
        if not code:
            ahead_ns = self._clocks.ahead_ns(arrived.source)
            code, effects = self.mailbox.receive(arrived.source, message, now, ahead_ns)
        is_new = code == "ok" and any(isinstance(effect, LetterArrived) for effect in effects)
        if is_new or not code:
            return self._with_receipts(effects, now, message.id if arrived.is_urgent else None)
        is_urgent = bool(arrived.is_urgent)
        return [*effects, self._receipt(arrived.source, message, code, now, is_urgent=is_urgent)]

    def _receipt(
        self, source: NodeId, letter: Letter, code: str, now: Instant, *, is_urgent: bool
    ) -> Effect:
        receipt = Receipt(letter.id, code, self.mailbox.wants_report(source, letter) or None)
        return self._receipts.send(source, receipt, now, is_urgent=is_urgent)

    def _with_receipts(
        self, effects: list[Effect], now: Instant, urgent: PacketId | None = None
    ) -> list[Effect]:
        """Return the mailbox's effects, and a receipt for each letter that they make readable.

        Args:
            urgent: The id of an urgent letter that has just arrived, whose receipt is urgent too.
        """
        receipts: list[Effect] = []
        for effect in effects:
            if isinstance(effect, LetterArrived):
                stored = self.mailbox.find(effect.number)
                assert stored is not None
                is_urgent = stored.letter.id == urgent
                receipts.append(
                    self._receipt(stored.source, stored.letter, "ok", now, is_urgent=is_urgent)
                )
        return effects + receipts
