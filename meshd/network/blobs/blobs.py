"""The state machine that fetches blobs, serves them to other nodes, and releases unused ones."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection

import protocols
from meshd.core import (
    BlobFailed,
    BlobKept,
    BlobOpened,
    BlobPushed,
    BlobRejected,
    BlobStored,
    BlobUnwanted,
    BlobWanted,
    CloseBlob,
    Effect,
    Event,
    OpenBlob,
    PayloadAccepted,
    PayloadArrived,
    PayloadLost,
    PayloadOffered,
    PieceWritten,
    ReleaseBlob,
    RoutesChanged,
    ShardCheckpointed,
    ShardFinished,
    Started,
    TimerFired,
    WriteBlob,
)
from meshd.core.refusals import refusal
from meshd.core.revision import REVISION
from meshd.network.blobs.disk_effects import BLOB_PORT
from meshd.network.blobs.fetch import REQUESTED_MAX, BlobFetch, FetchProgress, Interval
from meshd.network.blobs.paths import WINDOW_FIRST, FetchPath, disjoint_paths
from meshd.network.blobs.pins import PinSet
from meshd.network.blobs.server import PIECE_LIFETIME_NS, BlobServer
from meshd.routing.router import Router
from protocols.blob import Chunk, Missing, Want
from protocols.bounds import PUSHED_BYTES_MAX
from protocols.cipher import ENCRYPTION_REQUIRED
from protocols.errors import ProtocolError
from protocols.forward import PacketIds
from protocols.types import SECOND, Cid, Instant, NodeId

FETCHES_MAX = 1_024
"""Maximum number of blob fetches on a node, running or queued. More fail with "fetches-full"."""

FROM_ONE_MAX = 8
"""Maximum number of blobs fetched from one source concurrently. Further fetches are queued.

With hundreds at once, requests would time out before the source got to them, and the retries would
crowd out the responses.
"""

UNWANTED_MAX = 1_024
"""Number of stored but unreferenced blobs at which unsolicited (pushed) blobs are dropped."""

WRITE_NS = 60 * SECOND
"""Time allowed for writing a pushed blob to disk before its fetch times out."""

CONTACT_WAIT_NS = 30 * SECOND
"""Remaining timeout above which a piece request is assumed to be waiting for a future contact.

The timeouts of such requests are recomputed when routes change.
"""

MULTIPATH_BYTES_MIN = 16 << 20
"""Size from which a blob is fetched over several paths. Smaller blobs use only the best one."""

PATHS_NS = 5 * SECOND
"""Interval at which the paths of a multipath fetch are recomputed."""

UNTRUSTED = ("hash-mismatch", "size-changed", "piece-length", "bad-piece")
"""Error codes that mean a fetch received bad data, so its partial blob is discarded.

After any other failure the partial blob is kept, and a later fetch resumes from it.
"""


class Blobs:
    """State machine that fetches the blobs this node needs and serves the blobs that it holds.

    It has one `BlobFetch` per blob being fetched, a `BlobServer` that answers requests, and a
    `PinSet` that counts references to stored blobs.
    """

    def __init__(self, me: NodeId, router: Router, revision: int = REVISION) -> None:
        self._revision = revision
        self._me = me
        self._router = router
        self._ids = PacketIds(me, "b")
        self._server = BlobServer(me, revision)
        self.pins = PinSet()
        self._fetches: dict[Cid, BlobFetch] = {}
        self._waiting: dict[Cid, None] = {}
        """Fetches that are queued until their source has fewer than `FROM_ONE_MAX` running."""
        self._last_counts = (0, 0)
        """The numbers of all fetches and of queued fetches when `_start_next` last ran.

        While both are unchanged, no queued fetch can start, so the scan is skipped.
        """

    def view(self) -> tuple[FetchProgress, ...]:
        """Return the progress of every running or queued fetch, sorted by CID."""
        return tuple(self._fetches[cid].progress for cid in sorted(self._fetches))

    def progress(self, cid: Cid) -> FetchProgress | None:
        """Return the progress of a blob's fetch, or None if the blob is not being fetched."""
        fetch = self._fetches.get(cid)
        return None if fetch is None else fetch.progress

    def fetches(self) -> Collection[BlobFetch]:
        """Return a live view of the state of all fetches. The caller must not modify it."""
        return self._fetches.values()

    def serving(self) -> tuple[int, int]:
        """Return the number of served pieces in flight, and the longest request queue of
        any peer.
        """
        return self._server.usage

    def is_outdated(self, effect: Effect) -> bool:
        """Return whether a driver must skip an effect, because it releases a blob that is in use.

        A release can wait for a commit, and a later event can claim the same blob meanwhile.
        """
        if not isinstance(effect, ReleaseBlob):
            return False
        is_open = effect.cid in self._fetches and effect.cid not in self._waiting
        return is_open or effect.cid in self.pins

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        effects = self._handle(event, now)
        if self._waiting:
            return effects + self._start_next(now)
        self._last_counts = (0, 0)
        return effects

    def _handle(self, event: Event, now: Instant) -> list[Effect]:
        match event:
            case BlobWanted():
                return self._want(event, now)
            case PayloadArrived(port=port):
                return self._on_payload(event, now) if port == BLOB_PORT else []
            case PayloadAccepted() | PayloadLost():
                return self._on_packet_sent(event, now)
            case RoutesChanged():
                return self._on_routes_changed(now)
            case BlobOpened() | PieceWritten() | BlobStored() | BlobRejected():
                return self._on_disk_event(event, now)
            case BlobUnwanted(cid=cid):
                return self._unwant(cid)
            case BlobPushed(cid=cid, node=node):
                here = cid in self.pins and node != self._me
                return self._server.push(cid, node, now) if here else []
            case BlobKept(cid=cid, kept=kept):
                return self.pins.keep(cid, now) if kept else self.pins.stop_keeping(cid)
            case ShardFinished(output=output, out_files=out_files):
                made = filter(None, (output, *(out_files or ())))
                return [effect for cid in made for effect in self._on_output(cid, now)]
            case ShardCheckpointed(state=state):
                return self._on_output(state, now)
            case Started():
                self.pins.restore(event, now)
                return []
            case _:
                assert isinstance(event, TimerFired)
                return self._wake(now)

    def next_deadline(self) -> Instant | None:
        times = [
            min(p.again_at for p in f.asked.values()) for f in self._fetches.values() if f.asked
        ]
        times += [fetch.until for cid, fetch in self._fetches.items() if cid not in self._waiting]
        idle_until = self.pins.next_deadline()
        return min(times if idle_until is None else [*times, idle_until], default=None)

    # --- wants ------------------------------------------------------------------------------------

    def _want(self, wanted: BlobWanted, now: Instant) -> list[Effect]:
        cid = wanted.cid
        if cid in self.pins:
            self.pins.put(cid, 1, now)
            return [BlobStored(cid, 0)]
        if cid in self._fetches:
            return self._want_again(self._fetches[cid], wanted, now)
        if wanted.source == self._me:
            return [BlobFailed(cid, "blob-missing")]
        if len(self._fetches) >= FETCHES_MAX:
            return [BlobFailed(cid, "fetches-full")]
        until = now + wanted.lifetime_ns
        self._fetches[cid] = BlobFetch(cid, wanted.source, wanted.lifetime_ns, until)
        self._waiting[cid] = None
        return []

    def _start_next(self, now: Instant) -> list[Effect]:
        """Start queued fetches, oldest first, whose source is below its concurrency limit."""
        if self._last_counts == (len(self._fetches), len(self._waiting)):
            return []
        started = (fetch for cid, fetch in self._fetches.items() if cid not in self._waiting)
        busy = Counter(fetch.source for fetch in started)
        effects: list[Effect] = []
        for cid in list(self._waiting):
            fetch = self._fetches[cid]
            if busy[fetch.source] < FROM_ONE_MAX:
                del self._waiting[cid]
                busy[fetch.source] += 1
                fetch.until = now + fetch.patience_ns
                effects.append(OpenBlob(cid))
        self._last_counts = len(self._fetches), len(self._waiting)
        return effects

    def _remove(self, cid: Cid) -> BlobFetch | None:
        """Remove a running or queued fetch and return it, or return None if there is none."""
        self._waiting.pop(cid, None)
        return self._fetches.pop(cid, None)

    def _want_again(self, fetch: BlobFetch, wanted: BlobWanted, now: Instant) -> list[Effect]:
        """Add a reference to an existing fetch and extend its timeout.

        If the new request names a different source, the fetch switches to it, because the original
        source may have died.
        """
        fetch.wants += 1
        fetch.patience_ns = max(fetch.patience_ns, wanted.lifetime_ns)
        fetch.until = max(fetch.until, now + wanted.lifetime_ns)
        if wanted.source in (fetch.source, self._me):
            return []
        fetch.source = wanted.source
        fetch.paths_until = now
        return [
            e for offset in sorted(fetch.asked) for e in self._request_again(fetch, offset, now)
        ]

    def _unwant(self, cid: Cid) -> list[Effect]:
        fetch = self._fetches.get(cid)
        if fetch is not None:
            fetch.wants -= 1
            if fetch.wants <= 0:
                self._remove(cid)
                return [CloseBlob(cid, keep=True)]
        return self.pins.unpin(cid)

    def _on_output(self, cid: Cid, now: Instant) -> list[Effect]:
        """Pin a blob that a local shard has produced, and complete any fetch of the same blob."""
        fetch = self._remove(cid)
        self.pins.put(cid, 1 + (fetch.wants if fetch else 0), now)
        return [CloseBlob(cid, keep=False), BlobStored(cid, 0)] if fetch else []

    # --- disk -------------------------------------------------------------------------------------

    def _on_disk_event(
        self, event: BlobOpened | PieceWritten | BlobStored | BlobRejected, now: Instant
    ) -> list[Effect]:
        fetch = self._fetches.get(event.cid)
        match event:
            case BlobStored(cid=cid):
                return self._on_stored(cid, now)
            case _ if fetch is None:
                return []  # the fetch ended while the disk was busy
            case BlobOpened(size=size, held=held):
                if not fetch.opened:
                    fetch.follows_delay = self._revision >= 2
                    fetch.open(size, held)
                return self._request_more(fetch, now)
            case PieceWritten(offset=offset, length=length):
                fetch.on_written(offset, length)
                return self._request_more(fetch, now)
            case BlobRejected(cid=cid) if not fetch.wants:
                self._remove(cid)
                return []
            case BlobRejected(cid=cid, code=code) if fetch.may_be_stale(code):
                again = BlobFetch(cid, fetch.source, fetch.patience_ns, now + fetch.patience_ns)
                again.wants = fetch.wants
                self._fetches[cid] = again
                return [OpenBlob(cid)]
            case BlobRejected(cid=cid, code=code):
                return self._fail(cid, code)

    def _on_stored(self, cid: Cid, now: Instant) -> list[Effect]:
        fetch = self._remove(cid)
        self.pins.put(cid, fetch.wants if fetch else 0, now)
        if fetch is not None:
            self.pins.record_byte_hops(cid, fetch.byte_hops)
        return []

    # --- requests ---------------------------------------------------------------------------------

    def _request_more(self, fetch: BlobFetch, now: Instant) -> list[Effect]:
        """Request as many further pieces of a blob as the windows of its paths allow."""
        sharing = len(self._fetches) - len(self._waiting) * fetch.follows_delay
        share = max(WINDOW_FIRST, REQUESTED_MAX // max(1, sharing))
        is_large = fetch.follows_delay and (fetch.size or 0) >= MULTIPATH_BYTES_MIN
        if is_large and now >= fetch.paths_until:
            fetch.use_paths(disjoint_paths(self._router, fetch.source, self._me, now))
            fetch.paths_until = now + PATHS_NS
        effects: list[Effect] = []
        for path in sorted(fetch.paths, key=fetch.asked_on):
            while (asked := fetch.next_request(path, share)) is not None:
                effects += self._send_request(fetch, asked, path, now)
        for offset in fetch.stragglers():
            effects += self._request_again(fetch, offset, now)
        return effects

    def _request_again(
        self, fetch: BlobFetch, offset: int, now: Instant, extra_tries: int = 0
    ) -> list[Effect]:
        piece = fetch.asked[offset]
        asked = (offset, offset + piece.length)
        return self._send_request(fetch, asked, fetch.paths[0], now, piece.tries + extra_tries)

    def _send_request(
        self, fetch: BlobFetch, asked: Interval, path: FetchPath, now: Instant, tries: int = 1
    ) -> list[Effect]:
        packet = self._ids.next(now)
        trip_ns = self._router.delays_from(self._me, now).get(fetch.source, 0)
        fetch.on_requested(packet, asked, path, min(trip_ns, PIECE_LIFETIME_NS), now, tries)
        want = protocols.BLOB.encode(
            Want(fetch.cid, asked[0], asked[1] - asked[0], path.avoid or None)
        )
        return [PayloadOffered(packet, fetch.source, BLOB_PORT, want, PIECE_LIFETIME_NS)]

    def _wake(self, now: Instant) -> list[Effect]:
        effects = self.pins.wake(now)
        for cid in sorted(self._fetches):
            fetch = self._fetches[cid]
            if cid not in self._waiting and fetch.until <= now:
                effects += self._fail(cid, "fetch-timeout")
                continue
            for offset, _ in fetch.late(now):
                effects += self._request_again(fetch, offset, now, 1)
        return effects

    # --- payloads ---------------------------------------------------------------------------------

    def _on_payload(self, event: PayloadArrived, now: Instant) -> list[Effect]:
        try:
            message = protocols.BLOB.decode(event.payload)
        except ProtocolError as error:
            return [refusal(event.source, error)]
        match message:
            case Want():
                return self._server.on_want(event.source, message, now)
            case Missing(cid=cid):
                fetch = self._fetches.get(cid)
                asked = fetch is not None and fetch.asked and fetch.source == event.source
                return self._fail(cid, "blob-missing") if asked else []
            case Chunk():
                return self._on_chunk(event, message, now)

    def _on_packet_sent(self, event: PayloadAccepted | PayloadLost, now: Instant) -> list[Effect]:
        """Handle the first-hop acknowledgement or the loss of an outgoing request or piece."""
        effects: list[Effect] = []
        if isinstance(event, PayloadLost) and event.port == BLOB_PORT:
            for cid, fetch in list(self._fetches.items()):
                fetch.on_request_lost(event.packet, now)
                if event.code == ENCRYPTION_REQUIRED and event.destination == fetch.source:
                    effects += self._fail(cid, event.code)
        return effects + self._server.on_piece_sent(event.packet, now)

    def _on_routes_changed(self, now: Instant) -> list[Effect]:
        """Bring forward retries of lost or long-delayed requests whose source is now reachable."""
        for fetch in self._fetches.values():
            if any(p.lost or p.again_at > now + CONTACT_WAIT_NS for p in fetch.asked.values()):
                trip_ns = self._router.delays_from(self._me, now).get(
                    fetch.source, PIECE_LIFETIME_NS
                )
                if trip_ns < PIECE_LIFETIME_NS:
                    fetch.retry_soon(trip_ns, now)
        return []

    def _on_chunk(self, event: PayloadArrived, chunk: Chunk, now: Instant) -> list[Effect]:
        fetch = self._fetches.get(chunk.cid)
        if fetch is None or event.source != fetch.source or chunk.offset not in fetch.asked:
            return self._on_push(event, chunk, now)
        if fetch.size not in (None, chunk.size):
            return self._fail(chunk.cid, "size-changed")
        length = min(fetch.asked[chunk.offset].length, chunk.size - chunk.offset)
        if len(chunk.data) != length:
            return self._fail(chunk.cid, "piece-length")
        for other in self._fetches.values() if fetch.follows_delay else ():
            if other.asked and other.source == fetch.source:
                other.on_source_heard(fetch.asked[chunk.offset].asked_at, now)
        fetch.on_piece(chunk.offset, length, now)
        fetch.byte_hops += length * (len(event.hops) - 1)
        if fetch.size is None:
            fetch.on_size(chunk.size)
        written = WriteBlob(chunk.cid, chunk.offset, chunk.data, chunk.size)
        return [written, *self._request_more(fetch, now)]

    def _on_push(self, event: PayloadArrived, chunk: Chunk, now: Instant) -> list[Effect]:
        """Store a small blob that its source sent unrequested, expecting this node to need it.

        The data is ignored unless it is a complete blob that is not yet stored or being fetched,
        and there is room for it.
        """
        cid = chunk.cid
        size = chunk.size
        if cid in self.pins or size > PUSHED_BYTES_MAX or len(chunk.data) != size:
            return []
        if cid not in self._fetches:
            if len(self._fetches) >= FETCHES_MAX // 2 or self.pins.idle >= UNWANTED_MAX:
                return []
            until = now + WRITE_NS
            self._fetches[cid] = BlobFetch(cid, event.source, WRITE_NS, until, wants=0)
        fetch = self._fetches[cid]
        if fetch.opened:
            return []  # a regular fetch of this blob is already running
        self._waiting.pop(cid, None)
        fetch.on_pushed(size, now + WRITE_NS)
        fetch.byte_hops += size * (len(event.hops) - 1)
        return [WriteBlob(cid, 0, chunk.data, size)]

    def _fail(self, cid: Cid, code: str) -> list[Effect]:
        if self._remove(cid) is None:
            return []
        return [CloseBlob(cid, keep=code not in UNTRUSTED), BlobFailed(cid, code)]
