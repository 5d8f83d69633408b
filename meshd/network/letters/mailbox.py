"""The mailbox, which deduplicates incoming letters and stores them until they are read."""

from collections import OrderedDict
from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from meshd.cluster.clocks import CORRECTION_MAX_NS
from meshd.cluster.steady_clock import SteadyClock
from meshd.core import Effect, LetterArrived, Persist
from meshd.core.rows import RowKind, RowPolicy, decode_count, packed
from meshd.network.letters.quotas import LetterQuotas
from meshd.network.letters.tombstones import LetterTombstones
from protocols.bounds import NANOSECONDS_MAX, Count
from protocols.letter import (
    LETTER_LIFETIME_S,
    RECEIPTS_UNCONFIRMED,
    STREAM_PASSED,
    DiskEpoch,
    Letter,
)
from protocols.types import SECOND, Duration, Instant, NodeId, PacketId

TAKEN_MAX = 16_384
"""Number of one sender's read letters that are remembered before its new letters must wait.

Release 0.11.0 never reports its letters as settled, so its oldest tombstone is evicted instead.
"""

REPORT_AFTER = 1_024
"""Number of tombstones in one epoch from which its sender is asked for `LettersSettled`."""

CROWDED_REPORT_AFTER = 32
"""The value that replaces `REPORT_AFTER` while all senders together have `TAKEN_MAX` tombstones."""

LIFETIME_MAX_NS = round(LETTER_LIFETIME_S) * SECOND
"""Longest lifetime of a letter."""

STREAMS_MAX = 1_024
"""Maximum number of streams whose position is tracked. The least recently active is evicted."""

EPOCHS_MAX = 4
"""Maximum number of a sender's epochs for which one stream's position is tracked."""

STREAM_ROW = RowKind("mail-stream/", decode_count, RowPolicy.REWRITTEN)
"""The stored rows that hold the last released position of each stream."""

NUMBER_ROW = RowKind("mail-number", decode_count, RowPolicy.FACT)
"""The stored row with the highest mailbox number that was taken, which no letter may get again.

A reader that confirms a letter twice, across a restart, would otherwise delete another letter.
"""

EPOCHS_ROW = RowKind("mail-epochs/", packed(dict[DiskEpoch, Count]), RowPolicy.REWRITTEN)
"""The stored rows that hold each stream's position in each of its recent epochs."""

LetterKey = tuple[NodeId, PacketId]
"""The identity of a received letter: its sender and its id."""

Stream = tuple[NodeId, str]
"""The identity of an ordered stream of letters: its sender and its name."""


class StoredLetter(msgspec.Struct, frozen=True, array_like=True):
    """A received letter as it is stored on disk, with its sender and arrival time."""

    source: NodeId
    letter: Letter
    arrived_at: Instant


MAIL_ROW = RowKind("mail/", packed(StoredLetter), RowPolicy.REWRITTEN, lambda rest: int(rest, 16))
"""The stored rows that hold unread letters, by mailbox number."""


EARLY_ROW = RowKind("mail-early/", packed(StoredLetter), RowPolicy.REWRITTEN)
"""The stored rows that hold letters waiting for earlier ones in their stream."""


class MailboxUsage(NamedTuple):
    """The number and total size of the letters in a mailbox, and the size of its bookkeeping."""

    letters: int
    letter_bytes: int
    remembered: int
    """Number of letters that have been read but are still remembered to reject duplicates."""
    streams: int


class Mailbox:
    """The letters that this node has received and no application has read yet.

    Each letter gets a mailbox number when it becomes readable, and the numbers give the reading
    order. A letter that arrives ahead of earlier ones in its stream is held back without a number.

    A stream has a position for each epoch, that is, for each disk that its sender has had. A letter
    that a release up to 0.5.0 stored has no epoch. It is taken to be from the same disk as its
    neighbours, which keeps the order across an upgrade.
    """

    def __init__(self, steady: SteadyClock | None = None) -> None:
        self._steady = steady or SteadyClock()
        self._unread: dict[int, StoredLetter] = {}
        self._numbers: dict[LetterKey, int] = {}
        self._early: dict[Stream, dict[int, StoredLetter]] = {}
        self._last_read: OrderedDict[Stream, int] = OrderedDict()
        """The sequence number of the letter that each stream has released last, in any epoch."""
        self._epochs: dict[Stream, dict[int, int]] = {}
        """The last released number of each stream by epoch, least recently active epoch first."""
        self.tombstones = LetterTombstones()
        self._quotas = LetterQuotas()
        self._by_port: dict[str, dict[int, StoredLetter]] = {}
        self.refusing: dict[str, None] = {}
        """Ports with unread letters that have refused a letter over quota since one was
        last read.
        """
        self._last_number = 0

    # --- queries ----------------------------------------------------------------------------------

    def unread(self, port: str) -> tuple[tuple[int, StoredLetter], ...]:
        """Return a port's unread letters as (mailbox number, letter) pairs, in reading order."""
        return tuple(self._by_port.get(port, {}).items())

    def find(self, number: int) -> StoredLetter | None:
        """Return the unread letter with this mailbox number, or None if there is none."""
        return self._unread.get(number)

    def senders(self) -> set[NodeId]:
        """Return the nodes that have sent the unread letters."""
        return {stored.source for stored in self._unread.values()}

    def out_of_order(self) -> tuple[StoredLetter, ...]:
        """Return the letters that are held back until earlier letters of their stream arrive."""
        return tuple(stored for early in self._early.values() for stored in early.values())

    def knows(self, source: NodeId, letter: PacketId) -> bool:
        """Return whether a letter is waiting to be read, or has been read and is still
        remembered.
        """
        return (source, letter) in self._numbers or (source, letter) in self.tombstones

    def wants_report(self, source: NodeId, letter: Letter) -> bool:
        """Return whether a letter's receipt should ask its sender for `LettersSettled`."""
        epoch = letter.reported_epoch
        count_min = CROWDED_REPORT_AFTER if len(self.tombstones) >= TAKEN_MAX else REPORT_AFTER
        is_many = self.tombstones.count(source, epoch) >= count_min
        return bool(epoch) and (is_many or self.tombstones.load(source) >= TAKEN_MAX)

    def ports(self) -> dict[str, int]:
        """Return the number of unread letters for each port that has any."""
        return {port: len(letters) for port, letters in self._by_port.items()}

    def usage(self) -> MailboxUsage:
        return MailboxUsage(*self._quotas.total, len(self.tombstones), len(self._last_read))

    def next_deadline(self) -> Instant | None:
        times = [self._gap_ends_at(early[min(early)]) for early in self._early.values()]
        if (forgotten_at := self._first_forgotten_at()) is not None:
            times.append(forgotten_at)
        return min(times, default=None)

    # --- changes ----------------------------------------------------------------------------------

    def restore(self, rows: Sequence[tuple[str, bytes]]) -> None:
        self.tombstones.restore(rows)
        for key, value in rows:
            if key.startswith(MAIL_ROW.prefix):
                number = int(key[len(MAIL_ROW.prefix) :], 16)
                self._enter(number, MAIL_ROW.decode(value))
            elif key.startswith(EARLY_ROW.prefix):
                self._keep_early(EARLY_ROW.decode(value))
            elif key.startswith(STREAM_ROW.prefix):
                source, _, stream = key[len(STREAM_ROW.prefix) :].partition("/")
                self._last_read[NodeId(source), stream] = STREAM_ROW.decode(value)
            elif key.startswith(EPOCHS_ROW.prefix):
                source, _, stream = key[len(EPOCHS_ROW.prefix) :].partition("/")
                self._epochs[NodeId(source), stream] = EPOCHS_ROW.decode(value)
                self._last_read.setdefault((NodeId(source), stream), 0)
            elif key == NUMBER_ROW.prefix:
                self._last_number = NUMBER_ROW.decode(value)
        self._last_number = max(self._last_number, max(self._unread, default=0))

    def receive(
        self, source: NodeId, letter: Letter, now: Instant, ahead_ns: Duration = 0
    ) -> tuple[str, list[Effect]]:
        """Store an incoming letter, unless it is a duplicate, has expired or exceeds a quota.

        Args:
            ahead_ns: Time by which this node's clock is ahead of the sender's.

        Returns:
            The receipt code and the effects. The code is "ok" for a letter that has become
                readable, now or earlier, and an error code for a refused one. It is "" for a letter
                that has expired or is held back, which gets no receipt. The caller must emit the
                receipt after the effects, so that it is sent only once the letter is on disk.
        """
        if letter.expires_at + ahead_ns <= now:
            return "", []
        if letter.gap_until:
            gap_until = min(max(0, letter.gap_until + ahead_ns), NANOSECONDS_MAX)
            letter = msgspec.structs.replace(letter, gap_until=gap_until)
        stored = StoredLetter(source, letter, now)
        known = self._known_row(stored)
        if known is not None:
            return "ok", [known]
        stream = (source, letter.stream)
        held = self._early.get(stream, {}).get(letter.number)
        if held is not None and held.letter.id == letter.id:
            effects = [self._drop_early(held), *self._place(_merged(held, stored), now)]
            return "ok" if self.knows(source, letter.id) else "", effects
        is_passed = letter.stream and letter.number <= self._position(stream, letter.epoch)
        if is_passed or self.tombstones.is_settled(source, letter):
            return STREAM_PASSED, []
        if letter.reported_epoch and self.tombstones.load(source) >= TAKEN_MAX:
            return RECEIPTS_UNCONFIRMED, []
        if code := self._quotas.refusal(source, letter.port, len(letter.body)):
            if letter.port in self._by_port:
                self.refusing[letter.port] = None
            return code, []
        if not letter.stream:
            return "ok", self._admit(stored)
        effects = self._place(stored, now)
        return "ok" if self.knows(source, letter.id) else "", effects

    def take(self, number: int) -> list[Effect]:
        """Delete a letter that an application has read, leaving a tombstone to reject duplicates.

        The call is idempotent: an unknown mailbox number is ignored.
        """
        stored = self._unread.pop(number, None)
        if stored is None:
            return []
        key = (stored.source, stored.letter.id)
        self._numbers.pop(key, None)  # may be absent if a faulty sender reused a letter id
        self._quotas.remove(stored.source, stored.letter)
        port = stored.letter.port
        self.refusing.pop(port, None)
        del self._by_port[port][number]
        if not self._by_port[port]:
            del self._by_port[port]
        # A sender whose clock was behind may postpone the expiry, by less than the lifetime.
        until = min(stored.letter.expires_at + LIFETIME_MAX_NS + CORRECTION_MAX_NS, NANOSECONDS_MAX)
        effects = self.tombstones.add(stored.source, stored.letter, until)
        if self.tombstones.count(stored.source, 0) > TAKEN_MAX:
            effects += self.tombstones.evict_unreported(stored.source)
        if number == self._last_number:
            effects.append(Persist(NUMBER_ROW.prefix, str(number).encode()))
        return [Persist(_mail_key(number), None), *effects]

    def wake(self, now: Instant) -> list[Effect]:
        """Release held-back letters whose predecessors have expired, and drop expired
        tombstones.
        """
        effects: list[Effect] = []
        for stream in list(self._early):
            effects += self._admit_next(stream, now)
        while (forgotten_at := self._first_forgotten_at()) is not None and forgotten_at <= now:
            effects += self.tombstones.expire_first()
        return effects

    # --- streams ----------------------------------------------------------------------------------

    def _position(self, stream: Stream, epoch: int) -> int:
        """Return the last released number that is comparable with the numbers of an epoch."""
        if not epoch:
            return self._last_read.get(stream, 0)
        return self._epochs.get(stream, {}).get(epoch, 0)

    def _place(self, stored: StoredLetter, now: Instant) -> list[Effect]:
        """Release a letter of a stream together with those that it frees, or else hold it back."""
        letter = stored.letter
        stream = (stored.source, letter.stream)
        early = self._early.get(stream, {})
        effects: list[Effect] = []
        if letter.after <= self._position(stream, letter.epoch):
            # The sender has no missing letter left to send, so earlier ones would wait in vain.
            for number, held in sorted(early.items()):
                if number < letter.number and _may_be_one_disk(held.letter.epoch, letter.epoch):
                    effects += [self._drop_early(held), *self._release(held)]
            effects += self._release(stored)
        elif letter.number not in early:  # If another disk's letter has the row, a retry follows.
            self._keep_early(stored)
            effects.append(Persist(_early_key(stored), msgspec.msgpack.encode(stored)))
        return effects + self._admit_next(stream, now)

    def _drop_early(self, stored: StoredLetter) -> Effect:
        stream = (stored.source, stored.letter.stream)
        del self._early[stream][stored.letter.number]
        if not self._early[stream]:
            del self._early[stream]
        self._quotas.remove(stored.source, stored.letter)
        return Persist(_early_key(stored), None)

    def _keep_early(self, stored: StoredLetter) -> None:
        stream = (stored.source, stored.letter.stream)
        self._early.setdefault(stream, {})[stored.letter.number] = stored
        self._quotas.add(stored.source, stored.letter)

    def _admit_next(self, stream: Stream, now: Instant) -> list[Effect]:
        """Release, in order, the held-back letters of a stream that no longer wait for a
        predecessor.
        """
        effects = list[Effect]()
        waiting: set[int] = set()
        for _, stored in sorted(self._early.get(stream, {}).items()):
            epoch = stored.letter.epoch
            if epoch in waiting or any(_may_be_one_disk(epoch, other) for other in waiting):
                continue
            is_early = stored.letter.after > self._position(stream, epoch)
            if is_early and self._gap_ends_at(stored) > now:
                waiting.add(epoch)
            else:
                effects += [self._drop_early(stored), *self._release(stored)]
        return effects

    def _gap_ends_at(self, stored: StoredLetter) -> Instant:
        """Return when the letters before a held-back one have surely expired."""
        return self._steady.surely_at(stored.letter.gap_until, stored.arrived_at)

    def _release(self, stored: StoredLetter) -> list[Effect]:
        """Make a letter of a stream readable, and move the stream's position to it."""
        letter = stored.letter
        stream = (stored.source, letter.stream)
        effects = self._admit(stored)
        self._last_read[stream] = letter.number
        self._last_read.move_to_end(stream)
        effects.append(Persist(_stream_key(STREAM_ROW.prefix, stream), str(letter.number).encode()))
        if letter.epoch:
            epochs = self._epochs.setdefault(stream, {})
            epochs.pop(letter.epoch, None)
            epochs[letter.epoch] = letter.number
            if len(epochs) > EPOCHS_MAX:
                del epochs[next(iter(epochs))]
            effects.append(
                Persist(_stream_key(EPOCHS_ROW.prefix, stream), msgspec.msgpack.encode(epochs))
            )
        while len(self._last_read) > STREAMS_MAX:
            oldest, _ = self._last_read.popitem(last=False)
            self._epochs.pop(oldest, None)
            effects += [
                Persist(_stream_key(row, oldest), None)
                for row in (STREAM_ROW.prefix, EPOCHS_ROW.prefix)
            ]
        return effects

    # --- one letter -------------------------------------------------------------------------------

    def _admit(self, stored: StoredLetter) -> list[Effect]:
        """Make a letter readable: assign the next mailbox number, persist it and announce it."""
        self._last_number += 1
        self._enter(self._last_number, stored)
        row = Persist(_mail_key(self._last_number), msgspec.msgpack.encode(stored))
        return [row, LetterArrived(self._last_number, stored.letter.port)]

    def _enter(self, number: int, stored: StoredLetter) -> None:
        self._unread[number] = self._by_port.setdefault(stored.letter.port, {})[number] = stored
        self._numbers[stored.source, stored.letter.id] = number
        self._quotas.add(stored.source, stored.letter)

    def _known_row(self, stored: StoredLetter) -> Persist | None:
        """Return a rewrite of the existing row if a letter has been readable, or else None.

        The rewrite makes the duplicate's receipt wait until the original is on disk.
        """
        key = (stored.source, stored.letter.id)
        number = self._numbers.get(key)
        if number is not None:
            return Persist(_mail_key(number), msgspec.msgpack.encode(self._unread[number]))
        return self.tombstones.row(*key) if key in self.tombstones else None

    def _first_forgotten_at(self) -> Instant | None:
        """Return when the next tombstone goes, which is never during the probation of a jump.

        Its date may be far in the past if both clocks were behind when the letter arrived.
        """
        if (expiry := self.tombstones.next_expiry()) is None:
            return None
        return max(self._steady.surely_at(expiry), self._steady.probation_ends_at)


def _may_be_one_disk(epoch: int, other: int) -> bool:
    return epoch == other or not epoch or not other


def _merged(held: StoredLetter, copy: StoredLetter) -> StoredLetter:
    """Return the newer of two copies of a held-back letter, which waits for fewer predecessors.

    A letter that has lost its epoch stays without one, as its predecessor may have lost it too.
    """
    newer = copy if copy.letter.after <= held.letter.after else held
    letter = msgspec.structs.replace(newer.letter, epoch=min(held.letter.epoch, copy.letter.epoch))
    return msgspec.structs.replace(newer, letter=letter)


def _mail_key(number: int) -> str:
    return f"{MAIL_ROW.prefix}{number:012x}"


def _early_key(stored: StoredLetter) -> str:
    return f"{EARLY_ROW.prefix}{stored.source}/{stored.letter.stream}/{stored.letter.number}"


def _stream_key(prefix: str, stream: Stream) -> str:
    return f"{prefix}{stream[0]}/{stream[1]}"
