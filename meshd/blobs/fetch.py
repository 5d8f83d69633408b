"""One blob on its way to this node: its request window, and when a piece is requested again.

`BlobFetch` keeps the state; `Blobs` sends the requests. Windows (`paths.py`) are in pieces of
`CHUNK_BYTES_MAX`, and halve when pieces are late.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

from meshd.blobs.paths import WINDOW_FIRST, WINDOW_MAX, FetchPath
from meshd.routing.route_cache import DeadLinks
from protocols.bounds import CHUNK_BYTES_MAX, WANT_BYTES_MAX
from protocols.types import SECOND, Cid, Duration, Instant, NodeId, PacketId

Interval = tuple[int, int]
"""Half-open."""

WINDOW_BEFORE_REVISION_2 = 20
"""The most; then a window grew with every piece, whatever its delay."""

REQUESTED_MAX = 48
"""Pieces requested of all blobs together, though each blob may have WINDOW_FIRST."""

PIECE_MARGIN_NS = 4 * SECOND
REQUEST_GAP_MIN_NS = 1 * SECOND
"""Between two requests for a piece, however often routes change and requests are lost."""

TRIES_COUNTED = 5
"""The time-out grows with every try up to this one."""

AVERAGE_SHARE = 8
"""The weight of one piece in the average response time is one eighth."""


@dataclass(slots=True)
class RequestedPiece:
    packet: PacketId
    """The packet with the request."""
    length: int
    asked_at: Instant
    again_at: Instant
    tries: int
    path: FetchPath
    place: int
    """The pieces under way on its path then, with itself; 0 for a repeated request."""
    lost: bool = False
    """The request was lost, so no answer will come."""


@dataclass(frozen=True, slots=True)
class FetchProgress:
    """How far a fetch is. `size` is None until the first piece has come."""

    cid: Cid
    source: NodeId
    size: int | None
    received_bytes: int
    """Bytes on disk."""
    resumed: int
    """Those that were here when the fetch began."""


@dataclass(slots=True)
class BlobFetch:
    """The state of one fetch.

    Each byte range is in `gaps` at first, then in `asked`, then in `writing`, and at last on disk.
    The first piece brings the size of the blob, and so the other ranges.
    """

    cid: Cid
    source: NodeId
    patience_ns: Duration
    until: Instant
    """When the fetch fails, unless a piece comes before."""
    wants: int = 1
    size: int | None = None
    opened: bool = False
    received_bytes: int = 0
    resumed: int = 0
    pushed: bool = False
    """It came without a request, so its bytes may be wrong."""
    byte_hops: int = 0
    """Bytes received, each times the links on its path."""
    gaps: MissingRanges = field(default_factory=lambda: MissingRanges(0))
    asked: dict[int, RequestedPiece] = field(default_factory=dict)
    writing: dict[int, int] = field(default_factory=dict)
    """Offset to length."""
    paths: list[FetchPath] = field(default_factory=lambda: [FetchPath()])
    """The best one first."""
    paths_until: Instant = 0
    follows_delay: bool = True
    response_ns: Duration = 0
    """The average time from a request to its piece."""

    @property
    def progress(self) -> FetchProgress:
        return FetchProgress(self.cid, self.source, self.size, self.received_bytes, self.resumed)

    @property
    def busy(self) -> int:
        return len(self.asked) + len(self.writing)

    def open(self, size: int | None, held: tuple[Interval, ...]) -> None:
        """Start with the ranges that are on disk already."""
        self.opened = True
        self.size = size
        self.received_bytes = self.resumed = sum(high - low for low, high in held)
        self.gaps = MissingRanges(CHUNK_BYTES_MAX if size is None else size, held)

    def on_pushed(self, size: int, until: Instant) -> None:
        """The complete blob has come without a request; it will be on disk by `until`."""
        self.pushed = self.opened = True
        self.size = size
        self.gaps = MissingRanges(0)
        self.writing = {0: size}
        self.until = max(self.until, until)

    def may_be_stale(self, code: str) -> bool:
        """Whether a rejected blob may be due to bytes of an earlier fetch or a push: then it is
        fetched again from the start.
        """
        return self.pushed or (self.resumed > 0 and code == "hash-mismatch")

    def on_size(self, size: int) -> None:
        """The first piece has brought the size."""
        self.size = size
        self.gaps = MissingRanges(size, ((0, min(size, CHUNK_BYTES_MAX)),))

    def use_paths(self, avoided: list[DeadLinks]) -> None:
        """Those that stay keep their windows."""
        known = {path.avoid: path for path in self.paths}
        self.paths = [known.get(avoid) or FetchPath(avoid) for avoid in avoided]

    def asked_on(self, path: FetchPath) -> int:
        return sum(piece.path is path for piece in self.asked.values())

    def next_request(self, path: FetchPath, share: int) -> Interval | None:
        """The range of the next request: at least a quarter of the window, if so much is missing,
        since a request costs as much as a piece.
        """
        asked = self.asked_on(path)
        room = min(path.window, share) - self.busy
        if self.follows_delay:
            earned = WINDOW_FIRST + self.received_bytes // CHUNK_BYTES_MAX - len(self.asked)
            room = min(path.window - asked, min(share, WINDOW_MAX) - self.busy, earned)
        if not self.gaps or room < max(1, min(path.window // 4, asked)):
            return None
        return self.gaps.take(min(room * CHUNK_BYTES_MAX, WANT_BYTES_MAX))

    def on_requested(
        self,
        packet: PacketId,
        asked: Interval,
        path: FetchPath,
        trip_ns: Duration,
        now: Instant,
        tries: int = 1,
    ) -> None:
        """Record a request, and when its pieces are requested again."""
        again_at = self._due_at(trip_ns, now, tries)
        offsets = range(asked[0], asked[1], CHUNK_BYTES_MAX)
        for place, low in enumerate(offsets, self.asked_on(path) + 1):
            length = min(CHUNK_BYTES_MAX, asked[1] - low)
            place = 0 if low in self.asked else place
            self.asked[low] = RequestedPiece(packet, length, now, again_at, tries, path, place)

    def stragglers(self) -> list[int]:
        """The last pieces, on other paths than the best, when that has nothing left to carry."""
        return [] if self.gaps or self.asked_on(self.paths[0]) else sorted(self.asked)

    def on_source_heard(self, asked_at: Instant, now: Instant) -> None:
        """Pieces are not late while the source still sends those requested before them."""
        for piece in self.asked.values():
            if piece.asked_at >= asked_at and not piece.lost:
                piece.again_at = max(piece.again_at, now + PIECE_MARGIN_NS)

    def retry_soon(self, trip_ns: Duration, now: Instant) -> None:
        """The source is in reach now, though the path was longer at the time of the request."""
        for piece in self.asked.values():
            if piece.lost:  # a lost request is no measure of the response time
                piece.again_at = max(now, piece.asked_at + REQUEST_GAP_MIN_NS)
                piece.tries = 0
            piece.again_at = min(piece.again_at, self._due_at(trip_ns, now, piece.tries))

    def on_request_lost(self, packet: PacketId, now: Instant) -> None:
        """A request was lost: request its pieces again soon."""
        for piece in self.asked.values():
            if piece.packet == packet:
                piece.lost = True
                piece.again_at = min(piece.again_at, now + _margin_ns(piece.tries))

    def _due_at(self, trip_ns: Duration, now: Instant, tries: int) -> Instant:
        """When the answer to a request sent now is late."""
        return now + 2 * trip_ns + _margin_ns(tries) + 4 * self.response_ns

    def on_piece(self, offset: int, length: int, now: Instant) -> None:
        """A piece has come: the window and the time-out follow its response time."""
        piece = self.asked.pop(offset)
        self.writing[offset] = length
        self.until = now + self.patience_ns
        self.response_ns += (now - piece.asked_at - self.response_ns) // AVERAGE_SHARE
        if not self.follows_delay:
            piece.path.window = min(WINDOW_BEFORE_REVISION_2, piece.path.window + 1)
        elif piece.place:
            piece.path.on_piece(now - piece.asked_at, piece.place)

    def on_written(self, offset: int, length: int) -> None:
        for low in [low for low in self.writing if offset <= low < offset + length]:
            self.received_bytes += self.writing.pop(low)

    def late(self, now: Instant) -> list[tuple[int, RequestedPiece]]:
        """Pieces that are late by now; the windows of their paths halve."""
        late = [(offset, piece) for offset, piece in self.asked.items() if piece.again_at <= now]
        for path in dict.fromkeys(piece.path for _, piece in late):
            path.window = max(WINDOW_FIRST, path.window // 2)
        return late


def _margin_ns(tries: int) -> Duration:
    return PIECE_MARGIN_NS * min(tries, TRIES_COUNTED)


class MissingRanges:
    """Sorted, disjoint intervals of [0, size), taken from the front."""

    def __init__(self, size: int, held: Iterable[Interval] = ()) -> None:
        self._gaps: list[Interval] = []
        """In reverse order: the last one is the first in the blob."""
        end = size
        for low, high in sorted(held, reverse=True):
            if high < end:
                self._gaps.append((high, end))
            end = min(end, low)
        if end > 0:
            self._gaps.append((0, end))

    def __bool__(self) -> bool:
        return bool(self._gaps)

    def take(self, bytes_max: int) -> Interval:
        """Remove and return the first interval, or the first `bytes_max` of it."""
        low, high = self._gaps.pop()
        end = min(high, low + bytes_max)
        if end < high:
            self._gaps.append((end, high))
        return low, end
