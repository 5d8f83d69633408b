"""Invariants of letters, the durable messages between programs."""

from __future__ import annotations

from typing import TypeAlias

from meshd.core import Effect, LetterArrived, LetterKept
from meshd.network.letters.mailbox import MAIL_ROW
from meshd.network.letters.outbox import LETTER_ROW
from meshd.node.subscribers import Part
from protocols.types import NodeId, PacketId
from sim.engine.host import Host
from sim.invariants.invariant import Invariant, Step, require
from sim.invariants.waivers import Waiver, waive

LetterStream: TypeAlias = tuple[int, NodeId, str]

WAITED = "a letter waited for those before it in its stream"
"""The coverage label of a letter that has arrived out of order."""


class LetterDelivery(Invariant):
    """Checks that letters are on disk before they are reported, and arrive once, in
    stream order.
    """

    triggers = (Part.LETTERS,)
    effect_triggers = (LetterKept, LetterArrived)

    def __post_init__(self) -> None:
        self._read: set[tuple[int, NodeId, PacketId]] = set()
        self._last: dict[LetterStream, int] = {}

    def after_event(self, host: Host, step: Step) -> None:
        if not self.reached[WAITED]:  # The label is counted once, since the list may be long.
            self.reached[WAITED] += bool(host.running.letters.mailbox.out_of_order())

    def on_effect(self, host: Host, effect: Effect) -> None:
        match effect:
            case LetterKept(letter=letter):
                kept = LETTER_ROW + letter in host.rows
                require(kept, "a letter reported as stored is on disk", host.name, letter)
            case LetterArrived(number=number):
                self._arrived(host, number)

    def _arrived(self, host: Host, number: int) -> None:
        row = f"{MAIL_ROW}{number:012x}" in host.rows
        require(row, "a letter reported as arrived is on disk", host.name, number)
        found = host.running.letters.mailbox.find(number)
        if found is None:
            return  # already read
        has_lost_disk = "custody" in host.waived
        name = (host.index, found.source, found.letter.id)
        is_new = name not in self._read or waive(self.reached, Waiver.LOST_LETTERS, has_lost_disk)
        require(is_new, "a letter is read once", host.name, found.letter.id)
        self._read.add(name)
        if not found.letter.stream:
            return
        stream = (host.index, found.source, found.letter.stream)
        of = found.letter.number
        rises = of > self._last.get(stream, 0)
        rises = rises or waive(self.reached, Waiver.LOST_LETTERS, has_lost_disk)
        require(rises, "the letters of a stream are read in order", host.name, *stream, of)
        self._last[stream] = of
