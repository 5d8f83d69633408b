"""The mailbox, which deduplicates incoming letters and stores them until they are read."""

from __future__ import annotations

import heapq
from collections import OrderedDict
from collections.abc import Iterable
from typing import NamedTuple

import msgspec

from meshd.core import Effect, LetterArrived, Persist
from meshd.network.letters.quotas import LetterQuotas
from meshd.routing.clocks import CORRECTION_MAX_NS
from meshd.routing.steady_clock import SteadyClock
from protocols.bounds import NANOSECONDS_MAX
from protocols.letter import Letter
from protocols.types import HOUR, Duration, Instant, NodeId, PacketId

TAKEN_MAX = 16_384
"""Maximum number of tombstones, which mark read letters to reject duplicates."""

LIFETIME_MAX_NS = 7 * 24 * HOUR
"""Longest lifetime of a letter."""

STREAMS_MAX = 1_024
"""Maximum number of streams whose position is tracked. The least recently active is evicted."""

MAIL_ROW = "mail/"
"""Key prefix of the stored rows that hold unread letters, by mailbox number."""

EARLY_ROW = "mail-early/"
"""Key prefix of the stored rows that hold letters waiting for earlier ones in their stream."""

TAKEN_ROW = "mail-taken/"
"""Key prefix of the stored tombstones of read letters. Each holds its own expiry time."""

STREAM_ROW = "mail-stream/"
"""Key prefix of the stored rows that hold the last released position of each stream."""

LetterKey = tuple[NodeId, PacketId]
"""The identity of a received letter: its sender and its id."""

Stream = tuple[NodeId, str]
"""The identity of an ordered stream of letters: its sender and its name."""


class StoredLetter(msgspec.Struct, frozen=True, array_like=True):
    """A received letter as it is stored on disk, with its sender and arrival time."""

    source: NodeId
    letter: Letter
    arrived_at: Instant


_rows = msgspec.msgpack.Decoder(StoredLetter)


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
    """

    def __init__(self, steady: SteadyClock | None = None) -> None:
        self._steady = steady or SteadyClock()
        self._unread: dict[int, StoredLetter] = {}
        self._numbers: dict[LetterKey, int] = {}
        self._early: dict[Stream, dict[int, StoredLetter]] = {}
        self._last_read: OrderedDict[Stream, int] = OrderedDict()
        """The highest sequence number in each stream that has been released to readers."""
        self._taken: dict[LetterKey, Instant] = {}
        self._expiries: list[tuple[Instant, LetterKey]] = []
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

    def out_of_order(self) -> tuple[StoredLetter, ...]:
        """Return the letters that are held back until earlier letters of their stream arrive."""
        return tuple(stored for early in self._early.values() for stored in early.values())

    def knows(self, source: NodeId, letter: PacketId) -> bool:
        """Return whether a letter is waiting to be read, or has been read and is still
        remembered.
        """
        return (source, letter) in self._numbers or (source, letter) in self._taken

    def ports(self) -> dict[str, int]:
        """Return the number of unread letters for each port that has any."""
        return {port: len(letters) for port, letters in self._by_port.items()}

    def usage(self) -> MailboxUsage:
        return MailboxUsage(*self._quotas.total, len(self._taken), len(self._last_read))

    def next_deadline(self) -> Instant | None:
        times = [self._gap_ends_at(early[min(early)]) for early in self._early.values()]
        if self._expiries:
            times.append(self._first_forgotten_at())
        return min(times, default=None)

    # --- changes ----------------------------------------------------------------------------------

    def restore(self, rows: Iterable[tuple[str, bytes]]) -> None:
        for key, value in rows:
            if key.startswith(MAIL_ROW):
                number = int(key[len(MAIL_ROW) :], 16)
                self._enter(number, _rows.decode(value))
            elif key.startswith(EARLY_ROW):
                self._keep_early(_rows.decode(value))
            elif key.startswith(TAKEN_ROW):
                source, _, letter = key[len(TAKEN_ROW) :].partition("/")
                self._remember((NodeId(source), PacketId(letter)), int(value))
            elif key.startswith(STREAM_ROW):
                source, _, stream = key[len(STREAM_ROW) :].partition("/")
                self._last_read[NodeId(source), stream] = int(value)
        self._last_number = max(self._unread, default=0)

    def receive(
        self, source: NodeId, letter: Letter, now: Instant, ahead_ns: Duration = 0
    ) -> tuple[str, list[Effect]]:
        """Store an incoming letter, unless it is a duplicate, has expired or exceeds a quota.

        Args:
            ahead_ns: Time by which this node's clock is ahead of the sender's.

        Returns:
            The receipt code and the effects. The code is "ok" for a stored letter or a duplicate, a
                quota's error code for a refused letter, and "" for an expired one, which gets no
                receipt. The caller must emit the receipt after the effects, so that it is sent only
                once the letter is on disk.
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
        if letter.stream and letter.number <= self._last_read.get(stream, 0):
            return "ok", [_no_row(stored)]  # the stream is already past this letter
        if code := self._quotas.refusal(source, letter.port, len(letter.body)):
            if letter.port in self._by_port:
                self.refusing[letter.port] = None
            return code, []
        if not letter.stream:
            return "ok", self._admit(stored)
        self._keep_early(stored)
        early = Persist(_early_key(stored), msgspec.msgpack.encode(stored))
        return "ok", [early, *self._admit_next(stream, now)]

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
        self._remember(key, until)
        row = Persist(_taken_key(key), str(until).encode())
        return [Persist(_mail_key(number), None), row, *self._forget_oldest()]

    def wake(self, now: Instant) -> list[Effect]:
        """Release held-back letters whose predecessors have expired, and drop expired
        tombstones.
        """
        effects: list[Effect] = []
        for stream in list(self._early):
            effects += self._admit_next(stream, now)
        while self._expiries and self._first_forgotten_at() <= now:
            effects += self._forget(heapq.heappop(self._expiries)[1])
        return effects

    # --- streams ----------------------------------------------------------------------------------

    def _keep_early(self, stored: StoredLetter) -> None:
        stream = (stored.source, stored.letter.stream)
        self._early.setdefault(stream, {})[stored.letter.number] = stored
        self._quotas.add(stored.source, stored.letter)

    def _admit_next(self, stream: Stream, now: Instant) -> list[Effect]:
        """Release, in order, the held-back letters of a stream that no longer wait for a
        predecessor.
        """
        early = self._early[stream]
        effects = list[Effect]()
        for number in sorted(early):
            letter = early[number].letter
            is_early = letter.after > self._last_read.get(stream, 0)
            if is_early and self._gap_ends_at(early[number]) > now:
                break
            stored = early.pop(number)
            self._quotas.remove(stored.source, letter)
            effects += [Persist(_early_key(stored), None), *self._admit(stored)]
            effects += self._advance(stream, number)
        if not early:
            del self._early[stream]
        return effects

    def _gap_ends_at(self, stored: StoredLetter) -> Instant:
        """Return when the letters before a held-back one have surely expired."""
        return self._steady.surely_at(stored.letter.gap_until, stored.arrived_at)

    def _advance(self, stream: Stream, number: int) -> list[Effect]:
        self._last_read[stream] = number
        self._last_read.move_to_end(stream)
        effects: list[Effect] = [Persist(_stream_key(stream), str(number).encode())]
        if len(self._last_read) > STREAMS_MAX:
            effects.append(Persist(_stream_key(self._last_read.popitem(last=False)[0]), None))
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
        """Return a rewrite of the existing row if a letter is a duplicate, or None if it is new.

        The rewrite makes the duplicate's receipt wait until the original is on disk.
        """
        key = (stored.source, stored.letter.id)
        number = self._numbers.get(key)
        if number is not None:
            return Persist(_mail_key(number), msgspec.msgpack.encode(self._unread[number]))
        if key in self._taken:
            return Persist(_taken_key(key), str(self._taken[key]).encode())
        early = self._early.get((stored.source, stored.letter.stream), {})
        if stored.letter.number in early:
            return Persist(_early_key(stored), msgspec.msgpack.encode(early[stored.letter.number]))
        return None

    def _remember(self, key: LetterKey, until: Instant) -> None:
        self._taken[key] = until
        heapq.heappush(self._expiries, (until, key))

    def _first_forgotten_at(self) -> Instant:
        """Return when the next tombstone goes, which is never during the probation of a jump.

        Its date may be far in the past if both clocks were behind when the letter arrived.
        """
        return max(self._steady.surely_at(self._expiries[0][0]), self._steady.probation_ends_at)

    def _forget_oldest(self) -> list[Effect]:
        if len(self._taken) <= TAKEN_MAX:
            return []
        return self._forget(heapq.heappop(self._expiries)[1])

    def _forget(self, key: LetterKey) -> list[Effect]:
        self._taken.pop(key, None)
        return [Persist(_taken_key(key), None)]


def _no_row(stored: StoredLetter) -> Persist:
    """Return a write barrier: a no-op deletion that makes later effects wait for earlier writes."""
    return Persist(_early_key(stored), None)


def _mail_key(number: int) -> str:
    return f"{MAIL_ROW}{number:012x}"


def _early_key(stored: StoredLetter) -> str:
    return f"{EARLY_ROW}{stored.source}/{stored.letter.stream}/{stored.letter.number}"


def _stream_key(stream: Stream) -> str:
    return f"{STREAM_ROW}{stream[0]}/{stream[1]}"


def _taken_key(key: LetterKey) -> str:
    return f"{TAKEN_ROW}{key[0]}/{key[1]}"
