"""The state machine that sends letters, receives them, and acknowledges them with receipts."""

from __future__ import annotations

import protocols
from meshd.core import (
    Effect,
    Event,
    LetterPosted,
    LetterTaken,
    PayloadArrived,
    PayloadLost,
    Persist,
    RoutesChanged,
    Started,
    StoreChanged,
    TimerFired,
)
from meshd.core.refusals import refusal
from meshd.network.letters.mailbox import Mailbox
from meshd.network.letters.outbox import LETTER_PORT, LetterOutbox
from meshd.network.letters.receipts import ReceiptSender
from meshd.routing.router import Router
from protocols.errors import ProtocolError
from protocols.letter import Letter, Receipt
from protocols.types import Instant, NodeId


class Letters:
    """State machine for durable messages, combining this node's outbox and its mailbox."""

    def __init__(self, me: NodeId, router: Router) -> None:
        self.outbox = LetterOutbox(me, router)
        self.mailbox = Mailbox(router.steady)
        self._clocks = router.clocks
        self._blocked = ""
        """Error code for why the store cannot accept incoming letters at present; "" if it can."""
        self._receipts = ReceiptSender(me, router)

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
                return self._on_payload(event, now) if event.port == LETTER_PORT else []
            case PayloadLost():
                self._receipts.on_packet_lost(event)
                return self.outbox.on_packet_lost(event, now) if event.port == LETTER_PORT else []
            case StoreChanged(code=code):
                self._blocked = code
                return []
            case RoutesChanged():
                return self.outbox.on_routes_changed(now) + self._receipts.on_routes_changed(now)
            case _:
                assert isinstance(event, TimerFired)
                return self.outbox.wake(now) + self.mailbox.wake(now)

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
        assert isinstance(message, Letter)
        code = self._blocked
        effects = list[Effect]()
        if not code:
            ahead_ns = self._clocks.ahead_ns(arrived.source)
            code, effects = self.mailbox.receive(arrived.source, message, now, ahead_ns)
        if not code:
            return effects
        return [*effects, self._receipts.send(arrived.source, message.id, code, now)]
