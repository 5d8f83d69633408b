"""The deduplication table of a service, which makes its requests idempotent.

The table is a set of ring buffers whose slots are replaceable rows of the Raft record. The register
holds only the number of outcomes in each, so a turn sends one small row for each of its requests.
The rows are stored and committed atomically with that register.

Requests with a caller's id and those without one have a window each. The former are also sealed:
every `PART_IDS` of them are copied, without their answers, into one row of a much longer ring.
"""

from collections import ChainMap
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from hashlib import blake2b
from typing import Annotated, TypeAlias

import msgspec
from msgspec import Meta, msgpack

from meshd.core.rows import packed
from meshd.scheduler.replication.register import REGISTER_KEY
from protocols.bounds import COUNT_MAX, Cid_, Code, Count, Nanoseconds, Text
from protocols.types import Instant

REQUEST_IDS_MAX = 256
"""Maximum number of recent requests in each window, whose outcomes include their answers."""

SEALED_IDS_MIN = 20_000
"""Number of its callers' latest ids that a service with guardians remembers, at least."""

PART_IDS = 128
"""Number of ids in one sealed part, which has about 4 kB."""

Rows: TypeAlias = Mapping[str, bytes]
"""Replicated rows of a service, by key."""

EvictedTurn: TypeAlias = Annotated[int, Meta(ge=-1, le=COUNT_MAX)]
"""The turn of the newest outcome that has been evicted, or -1 if none has."""

_Digest: TypeAlias = Annotated[bytes, Meta(min_length=12, max_length=12)]
"""The 12-byte BLAKE2b hash of a request's id or text."""


class RequestOutcome(msgspec.Struct, frozen=True, array_like=True):
    """An entry of the table that makes requests idempotent."""

    id_digest: _Digest
    text_digest: _Digest
    turn: Count
    """The turn that applied the request or, if it failed, the latest turn before that."""
    state: Cid_ | None
    """The state after the request, or None if it failed or is sealed."""
    code: Code
    """The error code with which the request failed and changed nothing, or "" if it was applied."""
    at: Nanoseconds = 0
    """Time at which the outcome was proposed, or 0 if that is unknown."""
    answer: bytes | None = None
    """The program's answer to this request, or None if `state` is the answer."""
    message: Text = ""
    """The reason why the request failed, usually in the program's own words."""
    has_id: bool = True
    """Whether the caller chose the id, which was otherwise generated."""
    is_sealed: bool = False
    """Whether the request is so old that only its turn and its code are known."""

    def is_for(self, text: str) -> bool:
        """Return whether the request had this text."""
        return self.text_digest == digest_of(text)


class SealedPart(msgspec.Struct, frozen=True, array_like=True):
    """The outcomes of `PART_IDS` consecutive requests, without their answers and messages."""

    at: Nanoseconds
    """Time of the first outcome, or 0 if that is unknown."""
    entries: Annotated[
        tuple[tuple[_Digest, _Digest, Count, Code], ...],
        Meta(min_length=PART_IDS, max_length=PART_IDS),
    ]
    """The digests of the id and the text, the turn and the code of each request."""

    def outcome(self, index: int) -> RequestOutcome:
        request, text, turn, code = self.entries[index]
        return RequestOutcome(request, text, turn, None, code, self.at, is_sealed=True)


class WindowHead(msgspec.Struct, frozen=True, array_like=True):
    """All that the register says about one window."""

    count: Count = 0
    """Number of outcomes ever added. They are numbered from 0."""
    forgotten_turn: EvictedTurn = -1


_read_outcome = packed(RequestOutcome)
_read_part = packed(SealedPart)


@dataclass(frozen=True, slots=True)
class RowRing:
    """A ring buffer of rows, in which item `n` replaces item `n - size`."""

    name: str
    size: int

    def key(self, number: int) -> str:
        return f"{REGISTER_KEY}/{self.name}/{number % self.size}"

    def kept(self, count: int, since: int = 0) -> range:
        """Return the numbers, from `since` on, that are left after `count` items were added."""
        return range(max(since, count - self.size), count)


@dataclass(frozen=True, slots=True)
class OutcomeWindow:
    """The layout of one sliding window of outcomes in a service's rows."""

    recent: RowRing
    sealed: RowRing | None = None

    def first(self, count: int) -> int:
        """Return the number of the oldest outcome that is left after `count` were added."""
        if self.sealed is None:
            return self.recent.kept(count).start
        return self.sealed.kept(count // PART_IDS).start * PART_IDS

    def keys(self, count: int, since: int) -> Iterator[str]:
        """Yield the keys of the rows that are written while the count grows from `since`."""
        yield from map(self.recent.key, self.recent.kept(count, since))
        if self.sealed is not None:
            yield from map(self.sealed.key, self.sealed.kept(count // PART_IDS, since // PART_IDS))

    def read(self, rows: Rows, count: int, number: int) -> RequestOutcome:
        """Return an outcome that is still in the window. A sealed one has the time of its part."""
        if self.sealed is None or number in self.recent.kept(count):
            return _read_outcome(rows[self.recent.key(number)])
        part = _read_part(rows[self.sealed.key(number // PART_IDS)])
        return part.outcome(number % PART_IDS)

    def outcomes(self, rows: Rows, count: int) -> Iterator[RequestOutcome]:
        """Yield all outcomes that are still in the window, oldest first."""
        recent = self.recent.kept(count)
        if self.sealed is not None:
            for first in range(self.first(count), recent.start, PART_IDS):
                part = _read_part(rows[self.sealed.key(first // PART_IDS)])
                yield from map(part.outcome, range(min(PART_IDS, recent.start - first)))
        yield from (self.read(rows, count, number) for number in recent)

    def digests(self, rows: Rows, count: int, since: int) -> Iterator[tuple[bytes, int]]:
        """Yield the id's digest and the number of at least the outcomes from `since` on."""
        if self.sealed is not None:
            for part in self.sealed.kept(count // PART_IDS, since // PART_IDS):
                entries = _read_part(rows[self.sealed.key(part)]).entries
                yield from ((each[0], n) for n, each in enumerate(entries, part * PART_IDS))
        for number in self.recent.kept(count, since):
            yield self.read(rows, count, number).id_digest, number

    def add(
        self, rows: ChainMap[str, bytes], head: WindowHead, outcome: RequestOutcome
    ) -> WindowHead:
        """Write an outcome to `rows`, seal the part that it completes, and return the new head."""
        count = min(head.count + 1, COUNT_MAX)
        forgotten_turn = head.forgotten_turn
        if self.first(count) > self.first(head.count):
            evicted = self.read(rows, head.count, self.first(count) - 1)
            if evicted.turn or evicted.state or evicted.code:  # An inherited one has none of these.
                forgotten_turn = evicted.turn
        rows[self.recent.key(count - 1)] = msgpack.encode(outcome)
        if self.sealed is not None and count % PART_IDS == 0:
            whole = [self.read(rows, count, number) for number in range(count - PART_IDS, count)]
            entries = tuple((o.id_digest, o.text_digest, o.turn, o.code) for o in whole)
            part = SealedPart(whole[0].at, entries)
            rows[self.sealed.key(count // PART_IDS - 1)] = msgpack.encode(part)
        return WindowHead(count, forgotten_turn)

    def oldest_at(self, rows: Rows, count: int) -> Instant:
        """Return the time of the oldest outcome, or 0 if there is none or its time is unknown."""
        return self.read(rows, count, self.first(count)).at if count else 0


WITH_ID = OutcomeWindow(
    RowRing("recent", REQUEST_IDS_MAX), RowRing("sealed", -(-SEALED_IDS_MIN // PART_IDS))
)
"""The window of the requests whose callers chose an id, and of updates."""

WITHOUT_ID = OutcomeWindow(RowRing("anonymous", REQUEST_IDS_MAX))
"""The window of the requests whose ids were generated, which need only survive retransmissions."""

RING_READERS = {
    f"{REGISTER_KEY}/recent": _read_outcome,
    f"{REGISTER_KEY}/anonymous": _read_outcome,
    f"{REGISTER_KEY}/sealed": _read_part,
}
"""The decoder of the rows of each ring, by their key up to its last slash."""


class OutcomeIndex:
    """A hash index of one window, which catches up with the rows at each lookup."""

    def __init__(self, window: OutcomeWindow) -> None:
        self._window = window
        self._numbers: dict[bytes, int] = {}
        self._count = 0
        self._history: object = None

    def find(self, digest: bytes, rows: Rows, count: int, history: object) -> int | None:
        """Return the number of the outcome whose id has a digest, or None if the window lacks it.

        Args:
            history: A value that changes whenever uncommitted outcomes may have been replaced.
        """
        first = self._window.first(count)
        is_bloated = 2 * len(self._numbers) > 3 * (count - first)
        if history != self._history or count < self._count or is_bloated:
            self._history = history
            self._numbers = {}
            self._count = 0
        if count > self._count:
            self._numbers.update(self._window.digests(rows, count, self._count))
            self._count = count
        number = self._numbers.get(digest, -1)
        return number if number >= first else None


def digest_of(text: str) -> bytes:
    """Return the hash under which the table keeps a request's id or text."""
    return blake2b(text.encode(errors="surrogatepass"), digest_size=12).digest()
