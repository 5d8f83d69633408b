"""Invariants of letters, the durable messages between programs."""

from collections import defaultdict
from collections.abc import Iterable
from typing import TypeAlias

from meshd.core import Effect, LetterArrived, LetterKept, LetterPosted, LetterSettled
from meshd.network.letters.mailbox import MAIL_ROW, STREAM_ROW, StoredLetter
from meshd.network.letters.outbox import LETTER_ROW
from meshd.network.letters.tombstones import SETTLED_ROW, TAKEN_ROW
from meshd.node.subscribers import Part
from protocols.types import NodeId, PacketId
from sim.engine.disk_loss import DiskLoss
from sim.engine.host import Host
from sim.invariants.invariant import Invariant, Step, require
from sim.invariants.waivers import Waiver, waive

LetterStream: TypeAlias = tuple[int, NodeId, str]

WAITED = "a letter waited for those before it in its stream"
"""The coverage label of a letter that has arrived out of order."""


class LetterDelivery(Invariant):
    """Checks that letters are on disk before they are reported, and arrive once, in stream order.

    A letter is reported as delivered only after it has become readable. No fault excuses that.
    """

    triggers = (Part.LETTERS,)
    effect_triggers = (LetterKept, LetterArrived, LetterSettled)

    def __post_init__(self) -> None:
        self._ranks: dict[PacketId, int] = {}
        """The position of each letter in the order in which all letters were posted."""
        self._released: set[tuple[NodeId, PacketId]] = set()
        """The receiver and id of each readable letter, even if a crash has hidden its report."""
        self._read: set[tuple[int, NodeId, PacketId]] = set()
        self._last: dict[LetterStream, int] = {}
        """The rank of the letter that each stream has released last."""
        self._losses: dict[NodeId, list[tuple[int, DiskLoss]]] = defaultdict(list)
        """Each node's lost disks, with the number of letters that had been posted by then."""

    def after_event(self, host: Host, step: Step) -> None:
        mailbox = host.running.letters.mailbox
        if isinstance(step.event, LetterPosted):
            self._ranks.setdefault(step.event.letter, len(self._ranks))
        for effect in step.effects:
            if isinstance(effect, LetterArrived) and (found := mailbox.find(effect.number)):
                self._released.add((host.id, found.letter.id))
        if not self.reached[WAITED]:  # The label is counted once, since the list may be long.
            self.reached[WAITED] += bool(mailbox.out_of_order())

    def on_disk_lost(self, host: Host, loss: DiskLoss) -> None:
        self._losses[host.id].append((len(self._ranks), loss))

    def on_effect(self, host: Host, effect: Effect) -> None:
        match effect:
            case LetterKept(letter=letter):
                kept = LETTER_ROW.prefix + letter in host.rows
                require(kept, "a letter reported as stored is on disk", host.name, letter)
            case LetterArrived(number=number):
                self._arrived(host, number)
            case LetterSettled(letter=letter, destination=destination, code="ok"):
                is_true = (destination, letter) in self._released
                require(is_true, "a delivered letter has become readable", host.name, letter)

    def _arrived(self, host: Host, number: int) -> None:
        row = f"{MAIL_ROW.prefix}{number:012x}" in host.rows
        require(row, "a letter reported as arrived is on disk", host.name, number)
        found = host.running.letters.mailbox.find(number)
        if found is None:
            return  # already read
        letter = found.letter.id
        name = (host.index, found.source, letter)
        if name in self._read:
            is_lost = any(had_mail(loss, found.source, letter) for _, loss in self._losses[host.id])
            is_fine = waive(self.reached, Waiver.LOST_LETTERS, is_lost)
            require(is_fine, "a letter is read once", host.name, letter)
        self._read.add(name)
        if found.letter.stream and letter in self._ranks:
            self._check_order(host, found)

    def _check_order(self, host: Host, found: StoredLetter) -> None:
        """Check that no later letter has overtaken this one, unless their order has been lost."""
        stream = (host.index, found.source, found.letter.stream)
        rank = self._ranks[found.letter.id]
        last = self._last.get(stream, -1)
        self._last[stream] = rank
        if rank > last:
            return
        position = f"{STREAM_ROW.prefix}{found.source}/{found.letter.stream}"
        at_receiver = any(last < at and position in loss.rows for at, loss in self._losses[host.id])
        at_sender = any(rank < at <= last for at, _ in self._losses[found.source])
        is_fine = waive(self.reached, Waiver.LOST_LETTERS, at_receiver or at_sender)
        require(is_fine, "the letters of a stream are read in order", host.name, found.letter.id)


def had_mail(loss: DiskLoss, source: NodeId, letter: PacketId) -> bool:
    """Return whether the lost rows of a receiver include a readable letter or its tombstone."""
    rows = (row for key, row in loss.rows.items() if key.startswith(MAIL_ROW.prefix))
    return (
        f"{TAKEN_ROW.prefix}{source}/{letter}" in loss.rows
        or any(MAIL_ROW.decode(row).letter.id == letter for row in rows)
        or has_report(loss.rows, source)
    )


def has_report(keys: Iterable[str], source: NodeId) -> bool:
    """Return whether a receiver's rows have a sender's report in place of some tombstones."""
    return any(key.startswith(f"{SETTLED_ROW.prefix}{source}/") for key in keys)
