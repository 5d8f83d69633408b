"""The tombstones by which a receiver recognises a copy of a letter that has been read.

A tombstone stays until its letter has expired, or its sender has reported it as settled. That
report then takes the place of all tombstones that it covers, like a cumulative acknowledgement,
because relays and the sender's backups may still hold copies.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field

from msgspec import msgpack
from msgspec.structs import replace

from meshd.base.timers import Timers
from meshd.core import Effect, Persist
from meshd.core.rows import RowKind, RowPolicy, decode_time, packed
from protocols.bounds import Count, Nanoseconds
from protocols.letter import DiskEpoch, Letter, LettersSettled
from protocols.types import Instant, NodeId, PacketId

TAKEN_ROW = RowKind("mail-taken/", decode_time, RowPolicy.REWRITTEN)
"""The stored tombstones of read letters. Each holds its own expiry time."""

SERIAL_ROW = RowKind("mail-serial/", packed(tuple[Nanoseconds, DiskEpoch, Count]), RowPolicy.FACT)
"""The expiry, epoch and number of a tombstone, for which release 0.11.0 has no room in its row."""

SETTLED_ROW = RowKind("mail-settled/", packed(tuple[Nanoseconds, LettersSettled]), RowPolicy.FACT)
"""The expiry of a sender's report, and the report. The sender and its epoch follow the prefix."""


@dataclass(slots=True)
class _Epoch:
    """The tombstones and the report for the letters from one disk of a sender."""

    numbers: dict[PacketId, int] = field(default_factory=dict)
    """The number of each letter that has a tombstone, in the order of reading."""
    settled: LettersSettled | None = None


class LetterTombstones:
    """Remembers read letters by sender and epoch. Epoch 0 has those that no report will cover."""

    def __init__(self) -> None:
        self._senders: dict[NodeId, dict[int, _Epoch]] = {}
        self._epochs: dict[tuple[NodeId, PacketId], int] = {}
        """The epoch of each tombstone, by its sender and its letter."""
        self._expiries = Timers[tuple[NodeId, PacketId | int]]()
        """The expiry of each tombstone by its letter, and of each report by its epoch."""

    def __len__(self) -> int:
        return len(self._epochs)

    def __contains__(self, key: tuple[NodeId, PacketId]) -> bool:
        return key in self._epochs

    def count(self, source: NodeId, epoch: int) -> int:
        """Return the number of tombstones in one epoch of a sender."""
        return len(self._find(source, epoch).numbers)

    def load(self, source: NodeId) -> int:
        """Return the number of a sender's tombstones and reports outside epoch 0."""
        epochs = (each for epoch, each in self._senders.get(source, {}).items() if epoch)
        return sum(len(each.numbers) + bool(each.settled) for each in epochs)

    def largest_load(self) -> int:
        return max(map(self.load, self._senders), default=0)

    def is_settled(self, source: NodeId, letter: Letter) -> bool:
        """Return whether a letter's sender has reported that it no longer sends that letter."""
        settled = self._find(source, letter.epoch).settled
        return settled is not None and settled.covers(letter.number)

    def next_expiry(self) -> Instant | None:
        return self._expiries.next_deadline()

    def row(self, source: NodeId, letter: PacketId) -> Persist:
        """Return the effect that stores an existing tombstone."""
        until = self._expiries.get((source, letter))
        return Persist(f"{TAKEN_ROW.prefix}{source}/{letter}", str(until).encode())

    def restore(self, rows: Sequence[tuple[str, bytes]]) -> None:
        serials = {key: (until, 0, 0) for key, until in TAKEN_ROW.read(rows)}
        for key, serial in (serials | dict(SERIAL_ROW.read(rows))).items():
            source, _, letter = key.partition("/")
            self._remember(NodeId(source), PacketId(letter), *serial)
        for key, (until, settled) in SETTLED_ROW.read(rows):
            self._set_settled(NodeId(key.partition("/")[0]), settled, until)

    def add(self, source: NodeId, letter: Letter, until: Instant) -> list[Effect]:
        """Store the tombstone of a letter that has been read."""
        effects = self._forget(source, letter.id) if (source, letter.id) in self else []
        serial = (until, letter.reported_epoch, letter.number)
        self._remember(source, letter.id, *serial)
        effects.append(self.row(source, letter.id))
        if letter.reported_epoch:
            key = f"{SERIAL_ROW.prefix}{source}/{letter.id}"
            effects.append(Persist(key, msgpack.encode(serial)))
        return effects

    def settle(self, source: NodeId, report: LettersSettled) -> list[Effect]:
        """Replace the tombstones that a sender's report covers with that report."""
        known = self._find(source, report.epoch)
        report = _merged(known.settled or report, report)
        letters = [letter for letter, number in known.numbers.items() if report.covers(number)]
        if not letters or not report.epoch:
            return []
        keys: list[PacketId | int] = [report.epoch, *letters]
        until = max(self._expiries.get((source, each)) or 0 for each in keys)
        self._set_settled(source, report, until)
        key = f"{SETTLED_ROW.prefix}{source}/{report.epoch}"
        deletions = [effect for letter in letters for effect in self._forget(source, letter)]
        return [Persist(key, msgpack.encode((until, report))), *deletions]

    def expire_first(self) -> list[Effect]:
        """Delete the tombstone or the report that expires first."""
        source, name = self._expiries.pop()
        if not isinstance(name, int):
            return self._forget(source, name)
        self._find(source, name).settled = None
        self._drop_if_empty(source, name)
        return [Persist(f"{SETTLED_ROW.prefix}{source}/{name}", None)]

    def evict_unreported(self, source: NodeId) -> list[Effect]:
        """Delete the oldest tombstone in a sender's epoch 0."""
        return self._forget(source, next(iter(self._find(source, 0).numbers)))

    def _find(self, source: NodeId, epoch: int) -> _Epoch:
        return self._senders.get(source, {}).get(epoch) or _Epoch()

    def _remember(
        self, source: NodeId, letter: PacketId, until: Instant, epoch: int, number: int
    ) -> None:
        self._senders.setdefault(source, {}).setdefault(epoch, _Epoch()).numbers[letter] = number
        self._epochs[source, letter] = epoch
        self._expiries.set((source, letter), until)

    def _set_settled(self, source: NodeId, report: LettersSettled, until: Instant) -> None:
        self._senders.setdefault(source, {}).setdefault(report.epoch, _Epoch()).settled = report
        self._expiries.set((source, report.epoch), until)

    def _forget(self, source: NodeId, letter: PacketId) -> list[Effect]:
        epoch = self._epochs.pop((source, letter))
        del self._senders[source][epoch].numbers[letter]
        self._expiries.set((source, letter), None)
        self._drop_if_empty(source, epoch)
        kinds = (TAKEN_ROW, SERIAL_ROW) if epoch else (TAKEN_ROW,)
        return [Persist(f"{kind.prefix}{source}/{letter}", None) for kind in kinds]

    def _drop_if_empty(self, source: NodeId, epoch: int) -> None:
        epochs = self._senders[source]
        if epochs[epoch] == _Epoch():
            del epochs[epoch]
        if not epochs:
            del self._senders[source]


def _merged(first: LettersSettled, second: LettersSettled) -> LettersSettled:
    """Return the report that covers all that either of two covers. They may arrive in any order."""
    lower, higher = sorted((first, second), key=lambda each: each.through)
    return replace(higher, pending=tuple(n for n in higher.pending if not lower.covers(n)))
