"""One end of an exchange of letters, without a network or a clock."""

import protocols
from meshd.base.waits import REAL_TIME, Pace
from meshd.core import (
    Effect,
    LetterPosted,
    PayloadArrived,
    PayloadOffered,
    Persist,
    Started,
    TimerFired,
)
from meshd.network.letters.letters import Letters
from protocols.letter import Letter
from protocols.types import SECOND, Instant, NodeId, PacketId
from tests.routing.new_routers import router_and_cluster

T0 = 1_000 * SECOND
"""Mission time at which each test starts."""

A = NodeId("A")
B = NodeId("B")


class LetterNode:
    """One node's `Letters` state machine, with a simulated disk for its rows."""

    def __init__(self, me: NodeId, pace: Pace = REAL_TIME) -> None:
        self.me = me
        self.restarts = 0
        self.rows: dict[str, bytes] = {}
        self.reported: list[Effect] = []
        self.machine = Letters(me, *router_and_cluster(me, pace))

    def restart(self, now: Instant) -> None:
        self.restarts += 1
        self.machine = Letters(self.me, *router_and_cluster(self.me), seed=self.restarts)
        self.machine.handle(Started(tuple(sorted(self.rows.items()))), now)

    def do(self, effects: list[Effect]) -> list[PayloadOffered]:
        """Apply effects in order, and return the payloads that they send."""
        offers = []
        for effect in effects:
            if isinstance(effect, PayloadOffered):
                offers.append(effect)
            elif isinstance(effect, Persist):
                self._persist(effect)
            else:
                self.reported.append(effect)
        return offers

    def _persist(self, row: Persist) -> None:
        if row.value is None:
            self.rows.pop(row.key, None)
        else:
            self.rows[row.key] = row.value

    def post(
        self,
        name: str,
        now: Instant = T0,
        stream: str = "",
        lifetime_s: int = 3_600,
        body: bytes = b"hi",
    ) -> list[PayloadOffered]:
        event = LetterPosted(PacketId(name), B, "inbox", body, lifetime_s * SECOND, stream)
        return self.do(self.machine.handle(event, now))

    def get(self, offer: PayloadOffered, source: NodeId, now: Instant = T0) -> list[PayloadOffered]:
        arrived = PayloadArrived(offer.packet, source, offer.port, offer.payload, now, (), ())
        return self.do(self.machine.handle(arrived, now))

    def wake(self) -> tuple[Instant, list[PayloadOffered]]:
        at = self.machine.next_deadline()
        assert at is not None
        return at, self.do(self.machine.handle(TimerFired(), at))

    @property
    def unread(self) -> list[str]:
        return [stored.letter.id for _, stored in self.machine.mailbox.unread("inbox")]


def letter_of(offer: PayloadOffered) -> Letter:
    letter = protocols.LETTER.decode(offer.payload)
    assert isinstance(letter, Letter)
    return letter
