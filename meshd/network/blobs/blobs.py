"""The state machine that fetches blobs, serves them to other nodes, and releases unused ones."""

from __future__ import annotations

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
from meshd.network.blobs.disk_effects import BLOB_PORT
from meshd.network.blobs.fetch import BlobFetch, FetchProgress, Interval
from meshd.network.blobs.paths import (
    WINDOW_BASE,
    WINDOW_FIRST,
    WINDOW_MAX,
    FetchPath,
    disjoint_paths,
)
from meshd.network.blobs.pins import PinSet
from meshd.network.blobs.server import PIECE_LIFETIME_NS, BlobServer, piece_lifetime_ns
from meshd.network.blobs.sources import BlobSource
from meshd.routing.route_rates import PIECE_BYTES_MIN, RouteRates
from meshd.routing.router import Router
from meshd.routing.tolerances import PASS_TOLERANCE_NS, STEADY, TRANSFER
from protocols.blob import Chunk, Missing, Want
from protocols.bounds import PUSHED_BYTES_MAX
from protocols.cipher import ENCRYPTION_REQUIRED
from protocols.errors import ProtocolError
from protocols.forward import PacketIds
from protocols.priority import Priority
from protocols.types import SECOND, Cid, Duration, Instant, NodeId

FETCHES_MAX = 65_536
"""Maximum number of blob fetches on a node, running or queued. More fail with "fetches-full"."""

SOURCES_MAX = 1_024
"""Maximum number of nodes from which a node fetches blobs. More fail with "fetches-full"."""

FROM_ONE_MAX = 8
"""Maximum number of blobs fetched from one source concurrently. Further fetches are queued.

With hundreds at once, requests would time out before the source got to them, and the retries would
crowd out the responses.
"""

UNWANTED_MAX = 1_024
"""Number of unreferenced blobs, stored or being written, at which pushed blobs are dropped."""

STALL_NS = 10 * SECOND
"""Real time for which a computer may stall without failing a fetch on a fast mission clock."""

WRITE_NS = 60 * SECOND
"""Time allowed for writing a pushed blob to disk before its fetch times out."""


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

    It has one `BlobFetch` per blob being fetched, a `BlobSource` that schedules the fetches from
    each node, a `BlobServer` that answers requests, and a `PinSet` that counts references to stored
    blobs.
    """

    def __init__(self, me: NodeId, router: Router) -> None:
        self._me = me
        self._router = router
        self._ids = PacketIds(me, "b")
        self._server = BlobServer(me, router)
        self._rates = RouteRates(me, router)
        self.pins = PinSet()
        self._fetches: dict[Cid, BlobFetch] = {}
        self._running: dict[Cid, BlobFetch] = {}
        """The fetches that have timers: those that their source has chosen, and pushed blobs."""
        self._pushes: set[Cid] = set()
        """The pushed blobs that are being written, which are in no source's queue."""
        self._sources: dict[NodeId, BlobSource] = {}
        self._changed: dict[NodeId, None] = {}
        """The sources at which the current event may have changed which fetches should run."""
        self._review_at: Instant | None = None
        """The earliest time at which the contact with any source has to be predicted anew."""
        router.link_load.awaited_bytes = self._awaited_bytes

    def _awaited_bytes(self, node: NodeId, priority: int, at: Instant) -> int:
        source = self._sources.get(node)
        if source is None or not source.is_in_gap or TRANSFER.is_gap(at - source.window.begin):
            return 0
        return source.awaited_bytes(priority)

    def view(self) -> tuple[FetchProgress, ...]:
        """Return the progress of every running or queued fetch, sorted by CID."""
        return tuple(self._progress(self._fetches[cid]) for cid in sorted(self._fetches))

    def progress(self, cid: Cid) -> FetchProgress | None:
        """Return the progress of a blob's fetch, or None if the blob is not being fetched."""
        fetch = self._fetches.get(cid)
        return None if fetch is None else self._progress(fetch)

    def _progress(self, fetch: BlobFetch) -> FetchProgress:
        source = self._sources.get(fetch.source)
        resumes_at = source.window.begin if source is not None and source.is_in_gap else None
        sizes = fetch.size, fetch.received_bytes, fetch.resumed
        return FetchProgress(fetch.cid, fetch.source, *sizes, resumes_at)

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
        fetch = self._fetches.get(effect.cid)
        return (fetch is not None and fetch.has_begun) or effect.cid in self.pins

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        effects = self._handle(event, now)
        return effects + self._schedule(now) if self._changed else effects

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
        running = self._running.values()
        times = [min(p.again_at for p in f.asked.values()) for f in running if f.asked]
        times += [fetch.until for fetch in running]
        times += [at for at in (self.pins.next_deadline(), self._review_at) if at is not None]
        return min(times, default=None)

    # --- wants ------------------------------------------------------------------------------------

    def _want(self, wanted: BlobWanted, now: Instant) -> list[Effect]:
        cid = wanted.cid
        if cid in self.pins:
            self.pins.put(cid, 1, now)
            return [BlobStored(cid, 0)]
        pace = self._router.pace
        patience_ns = max(wanted.lifetime_ns, pace.stretch(STALL_NS) - STALL_NS)
        if cid in self._fetches:
            return self._want_again(self._fetches[cid], wanted, patience_ns, now)
        if wanted.source == self._me:
            return [BlobFailed(cid, "blob-missing")]
        if len(self._fetches) >= FETCHES_MAX or not self._has_room_for(wanted.source):
            return [BlobFailed(cid, "fetches-full")]
        fetch = BlobFetch(cid, wanted.source, patience_ns, wanted.priority, pace)
        self._router.blob_traffic.take([cid])  # An earlier copy's traffic is not this fetch's.
        # The store may still hold a released copy, which makes waiting for a contact needless.
        fetch.has_begun = self._enqueue(fetch, now).is_in_gap
        return [OpenBlob(cid)] if fetch.has_begun else []

    def _has_room_for(self, source: NodeId) -> bool:
        return source in self._sources or len(self._sources) < SOURCES_MAX

    def _want_again(
        self, fetch: BlobFetch, wanted: BlobWanted, patience_ns: Duration, now: Instant
    ) -> list[Effect]:
        """Add a reference to an existing fetch, extend its timeout and raise its priority.

        If the new request names a different source, the fetch switches to it, because the original
        source may have died.
        """
        fetch.wants += 1
        fetch.patience_ns = max(fetch.patience_ns, patience_ns)
        fetch.until = max(fetch.until, max(now, fetch.carried_until) + patience_ns)
        fetch.idle_ns = 0
        fetch.is_extended = False
        fetch.queued_at = now
        is_moved = wanted.source not in (fetch.source, self._me)
        is_moved = is_moved and self._has_room_for(wanted.source)
        if not is_moved and wanted.priority <= fetch.priority:
            return []
        is_queued = fetch.cid not in self._pushes
        if is_queued:
            self._dequeue(fetch)
        fetch.priority = max(fetch.priority, wanted.priority)
        if is_moved:
            fetch.source = wanted.source
            fetch.paths_until = now
            fetch.carry_until(0, now)
        if not is_queued:
            return []
        source = self._enqueue(fetch, now, is_first=fetch.cid in self._running)
        offsets = sorted(fetch.asked) if is_moved and not source.is_in_gap else []
        return [e for offset in offsets for e in self._request_again(fetch, offset, now)]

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

    # --- queues -----------------------------------------------------------------------------------

    def _enqueue(self, fetch: BlobFetch, now: Instant, *, is_first: bool = False) -> BlobSource:
        """Add a fetch to the queue of its source, and return the source."""
        source = self._sources.get(fetch.source)
        if source is None:
            source = BlobSource(fetch.source, self._router, self._rates, now)
            self._sources[fetch.source] = source
            self._note_review(source)
        source.add(fetch, is_first=is_first)
        fetch.queued_at = now
        if fetch.cid in self._running:
            source.running[fetch.cid] = fetch
        if fetch.cid in self._running or fetch.opened:
            source.opened[fetch.cid] = fetch
        self._fetches[fetch.cid] = fetch
        self._changed[fetch.source] = None
        return source

    def _dequeue(self, fetch: BlobFetch) -> None:
        self._sources[fetch.source].remove(fetch)
        self._changed[fetch.source] = None

    def _remove(self, cid: Cid) -> BlobFetch | None:
        """Remove a running or queued fetch and return it, or return None if there is none."""
        fetch = self._fetches.pop(cid, None)
        self._running.pop(cid, None)
        if cid in self._pushes:
            self._pushes.remove(cid)
        elif fetch is not None:
            self._dequeue(fetch)
        return fetch

    def _schedule(self, now: Instant) -> list[Effect]:
        """Start and suspend fetches at the sources that have changed, and drop idle sources."""
        effects: list[Effect] = []
        for node in self._changed:
            source = self._sources[node]
            effects += self._run_chosen(source, now)
            if source.is_empty:
                del self._sources[node]
        self._changed = {}
        if not self._sources:
            self._review_at = None
        return effects

    def _run_chosen(self, source: BlobSource, now: Instant) -> list[Effect]:
        """Run the fetches that a source chooses, and suspend its others.

        A suspended fetch still takes the pieces that it has requested. In a gap it also closes its
        partial blob, because the store can keep only a few of them open.
        """
        chosen = {fetch.cid: fetch for fetch in source.chosen(FROM_ONE_MAX)}
        for cid in source.running:
            if cid not in chosen:
                self._running.pop(cid).suspend(now)
        effects: list[Effect] = []
        if source.is_in_gap:
            for cid, fetch in source.opened.items():
                fetch.close()
                effects.append(CloseBlob(cid, keep=True))
            source.opened = {}
        for cid, fetch in chosen.items():
            if cid not in self._running:
                self._running[cid] = source.opened[cid] = fetch
                effects += self._run(fetch, now)
        source.running = chosen
        return effects

    def _run(self, fetch: BlobFetch, now: Instant) -> list[Effect]:
        fetch.run(now)
        if not fetch.opened:
            return [OpenBlob(fetch.cid)]
        return self._retry_late(fetch, now) + self._request_more(fetch, now)

    def _review(self, now: Instant) -> None:
        """Predict anew the contact with each source whose prediction has ended."""
        self._review_at = None
        for node, source in self._sources.items():
            if source.review_at is not None and source.review_at <= now:
                source.review(now)
                self._changed[node] = None
            self._note_review(source)

    def _note_review(self, source: BlobSource) -> None:
        times = (self._review_at, source.review_at)
        self._review_at = min((at for at in times if at is not None), default=None)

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
            case BlobOpened():
                return self._on_opened(fetch, event, now)
            case PieceWritten(offset=offset, length=length):
                fetch.on_written(offset, length)
                return self._request_more(fetch, now)
            case BlobRejected(cid=cid) if not fetch.wants:
                self._remove(cid)
                return []
            case BlobRejected(cid=cid, code=code) if fetch.may_be_stale(code):
                self._remove(cid)
                again = BlobFetch(cid, fetch.source, fetch.patience_ns, fetch.priority, fetch.pace)
                again.wants = fetch.wants
                self._enqueue(again, now, is_first=True)
                return []
            case BlobRejected(cid=cid, code=code):
                return self._fail(cid, code)

    def _on_opened(self, fetch: BlobFetch, event: BlobOpened, now: Instant) -> list[Effect]:
        if fetch.opened:
            return self._request_more(fetch, now)
        fetch.open(event.size, event.held)
        if fetch.cid not in self._sources[fetch.source].opened:  # it has yet to start or resume
            fetch.close()
            return [] if event.size is None else [CloseBlob(fetch.cid, keep=True)]
        self._changed[fetch.source] = None
        return self._request_more(fetch, now)

    def _on_stored(self, cid: Cid, now: Instant) -> list[Effect]:
        fetch = self._remove(cid)
        self.pins.put(cid, fetch.wants if fetch else 0, now)
        if fetch is not None:
            self.pins.record_byte_hops(cid, fetch.byte_hops)
        return []

    # --- requests ---------------------------------------------------------------------------------

    def _request_more(self, fetch: BlobFetch, now: Instant) -> list[Effect]:
        """Request as many further pieces of a blob as the windows of its paths allow."""
        if fetch.cid not in self._running or fetch.pushed or not fetch.opened:
            return []
        share = self._share(fetch)
        is_large = (fetch.size or 0) >= MULTIPATH_BYTES_MIN
        if is_large and now >= fetch.paths_until:
            fetch.use_paths(disjoint_paths(self._router, fetch.source, self._me, now))
            fetch.paths_until = now + PATHS_NS
        piece_bytes = self._sources[fetch.source].piece_bytes
        effects: list[Effect] = []
        for path in sorted(fetch.paths, key=fetch.asked_on):
            while (asked := fetch.next_request(path, share, piece_bytes)) is not None:
                effects += self._send_request(fetch, asked, path, now)
        for offset in fetch.stragglers():
            effects += self._request_again(fetch, offset, now)
        return effects

    def _share(self, fetch: BlobFetch) -> int:
        """Return the number of pieces that a fetch may have outstanding.

        Running fetches share `WINDOW_BASE` equally. Those that need more to fill a long and fast
        path get it, up to an equal share of `WINDOW_MAX`, which bounds the node's memory.
        """
        sharing = max(1, len(self._running))
        fitting = min(self._sources[fetch.source].fitting_window(), WINDOW_MAX // sharing)
        return max(WINDOW_FIRST, WINDOW_BASE // sharing, fitting)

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
        source = self._sources[fetch.source]
        wait_ns = source.carry_ns(now)
        sending_ns = source.sending_ns(asked[1] - asked[0])
        trip_ns = 0 if wait_ns else self._router.delays_from(self._me, now).get(fetch.source, 0)
        if now + wait_ns > max(now, fetch.carried_until):
            fetch.carry_until(now + wait_ns, now)
        if tries == 1:  # on a slow link, one piece can take longer than the idle timeout
            fetch.until = max(fetch.until, now + 2 * sending_ns)
        trip_ns = min(trip_ns + sending_ns // 2, PIECE_LIFETIME_NS)
        fetch.on_requested(packet, asked, path, trip_ns, now + wait_ns, tries)
        want = protocols.BLOB.encode(
            Want(fetch.cid, asked[0], asked[1] - asked[0], path.avoid or None)
        )
        lifetime_ns = piece_lifetime_ns(wait_ns, fetch.pace)
        # Control messages can share a parcel, which spares a thin route a header for each blob.
        may_share = fetch.size is None and source.request_ns
        priority = Priority.CONTROL if may_share else Priority.INTERACTIVE
        return [
            PayloadOffered(packet, fetch.source, BLOB_PORT, want, lifetime_ns, priority=priority)
        ]

    def _wake(self, now: Instant) -> list[Effect]:
        effects = self.pins.wake(now)
        if self._review_at is not None and self._review_at <= now:
            self._review(now)
            effects += self._schedule(now)
        for _, fetch in sorted(self._running.items()):
            if fetch.until <= now:
                effects += self._time_out(fetch, now)
            else:
                effects += self._retry_late(fetch, now)
        return effects

    def _time_out(self, fetch: BlobFetch, now: Instant) -> list[Effect]:
        """Fail a fetch, unless it is the first timeout at a source that a pass may have hidden.

        The plan claims a missing link until its ends report it, or for as long as a clock is wrong.
        A fetch also gets more time for pieces that it requested before its route proved to be thin.
        """
        is_queued = fetch.cid not in self._pushes
        if is_queued and not fetch.is_extended:
            pass_ns = PASS_TOLERANCE_NS if self._router.awaits_pass(fetch.source, now) else 0
            if extra_ns := max(pass_ns, self._sources[fetch.source].oversized_ns()):
                fetch.is_extended = True
                fetch.until = now + extra_ns
                return self._retry_late(fetch, now)
        others = self._sources[fetch.source].hopeless(fetch, now) if is_queued else []
        return [e for each in (fetch, *others) for e in self._fail(each.cid, "fetch-timeout")]

    def _retry_late(self, fetch: BlobFetch, now: Instant) -> list[Effect]:
        offsets = [offset for offset, _ in fetch.late(now)]
        return [e for offset in offsets for e in self._request_again(fetch, offset, now, 1)]

    # --- payloads ---------------------------------------------------------------------------------

    def _on_payload(self, event: PayloadArrived, now: Instant) -> list[Effect]:
        try:
            message = protocols.BLOB.decode(event.payload)
        except ProtocolError as error:
            return [refusal(event.source, error)]
        if not isinstance(message, Want) and (source := self._sources.get(event.source)):
            source.silent_since = max(source.silent_since, now)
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
            effects = self._on_request_lost(event, now)
            if event.code == "no-route":
                self._server.on_no_route(event.packet, now)
        return effects + self._server.on_piece_sent(event.packet, now)

    def _on_request_lost(self, lost: PayloadLost, now: Instant) -> list[Effect]:
        source = self._sources.get(lost.destination)
        if source is None:
            return []
        if lost.code == ENCRYPTION_REQUIRED:
            return [e for fetch in source.fetches() for e in self._fail(fetch.cid, lost.code)]
        for fetch in source.opened.values():
            fetch.on_request_lost(lost.packet, now)
        return []

    def _on_routes_changed(self, now: Instant) -> list[Effect]:
        """Bring forward retries of lost or long-delayed requests whose source is now reachable."""
        for source in self._sources.values():
            if self._router.plan_end is not None or self._router.thin_links or source.is_thin:
                source.on_routes_changed(now)
                self._note_review(source)
        for fetch in self._running.values():
            if any(p.lost or STEADY.is_gap(p.again_at - now) for p in fetch.asked.values()):
                trip_ns = self._router.delays_from(self._me, now).get(
                    fetch.source, PIECE_LIFETIME_NS
                )
                source = self._sources[fetch.source]
                if trip_ns < PIECE_LIFETIME_NS and not source.carry_ns(now):
                    fetch.retry_soon(trip_ns + source.sending_ns(0) // 2, now)
        return self._server.on_routes_changed(now)

    def _on_chunk(self, event: PayloadArrived, chunk: Chunk, now: Instant) -> list[Effect]:
        fetch = self._fetches.get(chunk.cid)
        if fetch is None or event.source != fetch.source or chunk.offset not in fetch.asked:
            return self._on_push(event, chunk, now)
        if fetch.size not in (None, chunk.size):
            return self._fail(chunk.cid, "size-changed")
        length = min(fetch.asked[chunk.offset].length, chunk.size - chunk.offset)
        if len(chunk.data) != length:
            return [] if _is_whole_piece(chunk) else self._fail(chunk.cid, "piece-length")
        source = self._sources[fetch.source]
        piece = fetch.asked[chunk.offset]
        for other in source.running.values():
            other.on_source_heard(piece.asked_at, now)
        if piece.place:
            source.delivery.on_piece(now - piece.asked_at, now)
        fetch.on_piece(chunk.offset, length, self._share(fetch), now)
        fetch.byte_hops += length * (len(event.hops) - 1)
        self._router.blob_traffic.add(chunk.cid, event.hops, length)
        if fetch.size is None:
            fetch.on_size(chunk.size, length)
            self._changed[fetch.source] = None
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
        pace = self._router.pace
        fetch = self._fetches.get(cid)
        if fetch is None:
            is_full = len(self._fetches) >= FETCHES_MAX // 2
            if is_full or self.pins.idle + len(self._pushes) >= UNWANTED_MAX:
                return []
            fetch = BlobFetch(cid, event.source, pace.stretch(WRITE_NS), pace=pace, wants=0)
        elif fetch.opened:
            return []  # a regular fetch of this blob is already running
        else:
            self._dequeue(fetch)
        self._fetches[cid] = self._running[cid] = fetch
        self._pushes.add(cid)
        fetch.on_pushed(size, now + pace.stretch(WRITE_NS))
        fetch.byte_hops += size * (len(event.hops) - 1)
        self._router.blob_traffic.add(cid, event.hops, size)
        return [WriteBlob(cid, 0, chunk.data, size)]

    def _fail(self, cid: Cid, code: str) -> list[Effect]:
        if self._remove(cid) is None:
            return []
        return [CloseBlob(cid, keep=code not in UNTRUSTED), BlobFailed(cid, code)]


def _is_whole_piece(chunk: Chunk) -> bool:
    """Return whether a chunk may be a pushed blob, or answer a request made at another rate."""
    length = len(chunk.data)
    end = chunk.offset + length
    return length > 0 and (end == chunk.size or (end < chunk.size and not length % PIECE_BYTES_MIN))
