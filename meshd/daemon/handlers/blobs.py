"""API handlers that store, read and pin blobs, and fetch them from other nodes."""

from collections import deque
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator
from contextlib import aclosing
from functools import partial
from itertools import chain
from typing import Literal

import trio

from meshd.core import BlobFailed, BlobKept, BlobStored, BlobWanted, Note, OwnerKind
from meshd.core.ports import BlobUnreadable
from meshd.core.storage import DAMAGED
from meshd.daemon.access.decision import current_principal
from meshd.daemon.api.http import Download
from meshd.daemon.api.schema import (
    BlobInfo,
    FetchReport,
    KeepBlobAnswer,
    KeepBlobRequest,
    MissingBlobs,
    NodeRequest,
    PrepareBlobsRequest,
    PutBlobRequest,
    StoredBlob,
)
from meshd.daemon.context import DaemonContext
from meshd.daemon.driver import Notification
from meshd.daemon.handlers.blob_owners import owners_of
from meshd.daemon.holding import holding
from meshd.daemon.obstacles import obstacle_to
from meshd.host.adapters.disk_space import blob_too_large
from meshd.network.blobs.fetch import FetchProgress
from protocols import cid as cids
from protocols.bounds import BLOB_BYTES_MAX, FILE_PARTS_MAX, PUSHED_BYTES_MAX
from protocols.errors import InputError, MeshError, NotFound
from protocols.types import SECOND, Cid, Duration, NodeId

CHUNK_BYTES = 1 << 20
"""Default size of the chunks in which a blob is streamed to a client."""

FETCH_IDLE_TIMEOUT_NS: Duration = 600 * SECOND
"""Time without any received data after which a blob fetch fails.

It is long enough for a daemon on the path to restart.
"""

PROGRESS_S = 0.25
"""Interval between the progress reports of a blob fetch."""

RATE_S = 5.0
"""Length of the sliding window over which a fetch's transfer rate is averaged."""

STALL_S = 2.0
"""Time without data after which a fetch looks for the cause, and the interval between its looks."""

PREPARED_MAX = 16
"""Number of prepared files whose parts are known by their positions, which find their bases."""

HELD_S = 600.0
"""Maximum time for which a fetched blob is protected from eviction so that the client can read it.

The protection ends earlier if the client disconnects.
"""


class BlobsApi:
    """The handlers for a daemon's blob store.

    A fetch runs only while a client reads its progress. If the client disconnects, the bytes
    received so far are kept so that a later fetch can resume.
    """

    def __init__(self, context: DaemonContext) -> None:
        self._context = context
        self._driver = context.driver
        self._store = context.blobs
        self._prepared: deque[list[Cid]] = deque(maxlen=PREPARED_MAX)
        """The latest lists of blobs that have been prepared, such as the parts of a download."""

    def all(self) -> list[BlobInfo]:
        """List the stored blobs by CID. Those not marked `kept` may be evicted to make room."""
        holds = self._context.node.blobs.holds
        return [
            BlobInfo(cid, size, kept, owners_of(holds, cid))
            for cid, size, kept in self._store.view()
        ]

    async def prepare(self, request: PrepareBlobsRequest) -> MissingBlobs:
        """Make room for a set of blobs and return the CIDs of those that must still be uploaded.

        Blobs that are stored and intact are treated as if they had just been uploaded.

        Raises:
            MeshError: "blob-too-large" or "store-full" if the blobs do not fit.
        """
        sizes = {cids.check(cid, InputError): size for cid, size in request.blobs.items()}
        if len(sizes) > 1:
            self._prepared.appendleft(list(sizes)[:FILE_PARTS_MAX])
        with self._store.until_posted():
            missing = await trio.to_thread.run_sync(self._store.prepare, sizes)
            for cid in sizes:
                if (size := self._store.retain(cid)) is not None:
                    self._driver.post(BlobStored(cid, size))
        if request.unhashed:
            stored = await trio.to_thread.run_sync(self._store.view)
            if {size for _, size, _ in stored}.intersection(request.unhashed):
                return MissingBlobs(list(missing), needs_hashes=True)
            total = sum(request.unhashed) + sum(sizes[cid] for cid in missing)
            await trio.to_thread.run_sync(self._store.make_room, total)
        return MissingBlobs(list(missing))

    async def store(self, chunks: AsyncIterator[bytes], request: PutBlobRequest) -> StoredBlob:
        """Store a user's upload, and pin it unless it is temporary or the user could not unpin it.

        Raises:
            MeshError: An error of `put`, or "kept-full".
        """
        stored = await self.put(chunks)
        principal = current_principal.get()
        if not request.temporary and (principal.is_owner or "manage" in principal.rights):
            await self._pin(BlobKept(Cid(stored.cid), kept=True, until_used=True))
        return stored

    async def put(self, chunks: AsyncIterator[bytes], expected: Cid | None = None) -> StoredBlob:
        """Store a stream of bytes as a blob and return its CID and size.

        Raises:
            MeshError: "hash-mismatch" if `expected` is given and is not the CID of the bytes;
                "blob-too-large", "store-full", "disk-full", "store-stalled" or "store-failed" if
                they cannot be stored.
        """
        return await self._driver.disk.unless_stalled(partial(self._put, chunks, expected))

    async def _put(self, chunks: AsyncIterator[bytes], expected: Cid | None) -> StoredBlob:
        size_max = min(BLOB_BYTES_MAX, self._store.bytes_max or BLOB_BYTES_MAX)
        async with aclosing(_limited(chunks, size_max)) as limited:
            cid, size = await self._store.receive(limited, expected)
        self._driver.post(BlobStored(cid, size))
        return StoredBlob(cid=cid, bytes=size)

    async def get(
        self,
        cid: str,
        offset: int = 0,
        length: int = BLOB_BYTES_MAX,
        chunk_bytes: int = CHUNK_BYTES,
    ) -> Download:
        """Return a blob's total size and an iterator over the bytes of the requested range.

        The blob is verified first, unless a request has just done that, and each chunk again as it
        is read. The iterator yields at least one chunk, even if the range is empty.

        Raises:
            InputError: "bad-cid" for a malformed CID, or "bad-range" if `offset` is past the end.
            NotFound: "blob-missing" if the blob is not stored here.
            MeshError: "blob-damaged", or "store-failed" if the blob cannot be read at present.
        """
        name = cids.check(cid, InputError)
        size = self._store.size(name)
        if size is None:
            raise self._absence(name)
        if offset > size:
            message = f"offset {offset} is past the end of the blob {cid}, which has {size} bytes"
            raise InputError("bad-range", message)
        end = min(size, offset + length)
        first_bytes = min(chunk_bytes, end - offset)
        first = await self._first_chunk(name, size, offset, first_bytes)
        rest = self._chunks(name, offset + first_bytes, end, chunk_bytes)
        chunks = chain([first], rest)
        owners = self._context.node.blobs.holds.owners.get(name, ())
        # A slow reader may outlast the lease on a service's state, which would then be evicted.
        is_leased = OwnerKind.DOWNLOAD in owners and offset + first_bytes < end
        return Download(size, self._while_held(name, chunks) if is_leased else chunks)

    async def _first_chunk(self, cid: Cid, size: int, offset: int, length: int) -> bytes:
        """Read the start of a download. At offset 0, make sure that the whole blob is intact."""
        checks = self._context.recent_checks
        clock = self._context.clock
        whole = offset == 0 and not checks.has(cid, clock.now())
        read = partial(self._store.read, cid, offset, length, whole=whole)
        # Hashing a small blob costs less than a thread does.
        data = read() if size <= PUSHED_BYTES_MAX else await trio.to_thread.run_sync(read)
        if data is None:
            raise self._absence(cid)
        if whole:
            checks.add(cid, size, clock.now())
        return data

    def _while_held(self, cid: Cid, chunks: Iterator[bytes]) -> Iterator[bytes]:
        with holding(self._context, OwnerKind.DOWNLOAD, [cid]):
            yield from chunks

    def _chunks(self, cid: Cid, start: int, end: int, chunk_bytes: int) -> Iterator[bytes]:
        for offset in range(start, end, chunk_bytes):
            data = self._store.read(cid, offset, min(chunk_bytes, end - offset))
            if data is None:
                raise self._absence(cid)
            yield data

    def _absence(self, cid: Cid) -> MeshError:
        if not self._store.is_lost(cid):
            return NotFound("blob-missing", f"the blob {cid} is not in this daemon's store")
        message = (
            f"the blob {cid} was damaged on this daemon's disk and has been deleted; fetch it from "
            "another node (meshd blob get --from), store it again, or run its job again"
        )
        return MeshError(DAMAGED, message)

    async def keep(self, cid: str, request: KeepBlobRequest) -> KeepBlobAnswer:
        """Pin a blob so that it is never evicted, or unpin it.

        Raises:
            InputError: "bad-cid" for a malformed CID.
            MeshError: "kept-full" if the maximum number of blobs is already pinned.
        """
        name = cids.check(cid, InputError)
        await self._pin(BlobKept(name, request.kept))
        return KeepBlobAnswer(cid=name, kept=request.kept, here=self._store.has(name))

    async def _pin(self, request: BlobKept) -> None:
        """Pin or unpin a blob, and return once that is on disk."""

        def is_refusal(note: Notification) -> bool:
            if not isinstance(note, Note) or note.code != "kept-full":
                return False
            return note.fields["cid"] == request.cid

        with self._driver.subscribe(is_refusal) as refusals:
            await self._driver.submit(request)
        if list(refusals.drain()):
            message = "the limit of kept blobs is reached; release some: meshd blob keep --drop CID"
            raise MeshError("kept-full", message)

    # --- fetches --------------------------------------------------------------------------------

    def fetch(self, cid: str, request: NodeRequest) -> AsyncIterator[FetchReport]:
        """Fetch a blob from another node, streaming "progress" reports and then "stored" or
        "failed".

        Raises:
            MeshError: "bad-cid", "unknown-node" or "ambiguous-node", before the stream starts.
        """
        name = cids.check(cid, InputError)
        return self._fetch(name, self._context.names.find(request.node), self._context.caller.user)

    async def _fetch(self, cid: Cid, source: NodeId, user: str) -> AsyncIterator[FetchReport]:
        rate = _Rate()

        def concerned(notification: Notification) -> bool:
            if isinstance(notification, BlobStored):  # A small pack comes and goes between reports.
                rate.follow(self._context.node.blobs.progress(cid))
            return isinstance(notification, BlobFailed | BlobStored) and notification.cid == cid

        kind = OwnerKind.DOWNLOAD
        stall = _Stall(lambda: obstacle_to(self._context, source))
        with self._driver.subscribe(concerned) as subscription, holding(self._context, kind, [cid]):
            tenant = self._context.node.cluster.tenant_of(user, self._context.me, source)
            position = next((parts.index(cid) for parts in self._prepared if cid in parts), 0)
            wanted = partial(BlobWanted, cid, source, FETCH_IDLE_TIMEOUT_NS)
            self._driver.post(wanted(owner=kind, tenant=tenant, position=position))
            is_stored = await self._is_intact(cid)
            if not is_stored and await self._has_resumed(cid):
                # A fast fetch ends before the first periodic report, and its record goes with it.
                yield stall.explained(self._progress(cid, rate, "progress"))
            while not is_stored:
                end: Notification | None = None
                with trio.move_on_after(PROGRESS_S):
                    end = await subscription.next()
                if isinstance(end, BlobFailed):
                    yield stall.explained(self._progress(cid, rate, "failed", end.code))
                    return
                if not isinstance(end, BlobStored):
                    yield stall.explained(self._progress(cid, rate, "progress"))
                is_stored = self._store.has(cid)  # The store has hashed whatever has arrived since.
            row = self._progress(cid, rate, "stored")
            began = trio.current_time()
            # Repeat the last report: writing it fails once the client has disconnected.
            while trio.current_time() < began + HELD_S:
                yield row
                await trio.sleep(1.0)

    async def _has_resumed(self, cid: Cid) -> bool:
        """Wait briefly for a fetch's first bytes, and return whether an earlier one left them."""

        def has_bytes() -> bool:
            partial = self._context.node.blobs.progress(cid)
            return self._store.has(cid) if partial is None else partial.received_bytes > 0

        await self._driver.wait_until(has_bytes, PROGRESS_S)
        partial = self._context.node.blobs.progress(cid)
        return partial is not None and partial.resumed > 0

    async def _is_intact(self, cid: Cid) -> bool:
        try:
            return self._store.has(cid) and await trio.to_thread.run_sync(self._store.verify, cid)
        except BlobUnreadable:  # The download that follows reports this, if it lasts.
            return True

    def _progress(
        self, cid: Cid, rate: _Rate, event: Literal["progress", "stored", "failed"], code: str = ""
    ) -> FetchReport:
        partial = self._context.node.blobs.progress(cid)
        whole = self._store.size(cid)
        size = whole if partial is None else partial.size
        received = whole or (0 if partial is None else partial.received_bytes)
        rate.follow(partial)
        bytes_s = rate.at(received)
        left_s = None if size is None or not bytes_s else round((size - received) / bytes_s, 1)
        return FetchReport(
            cid=cid,
            bytes=size,
            come=received,
            resumed=0 if partial is None else partial.resumed,
            rate_bytes_s=None if bytes_s is None else round(bytes_s),
            left_s=0.0 if received == size else left_s,
            code=code,
            event=event,
            saved_bytes=rate.saved_bytes,
        )


async def _limited(chunks: AsyncIterator[bytes], size_max: int) -> AsyncGenerator[bytes]:
    """Pass on an upload, and raise "blob-too-large" once it exceeds `size_max` bytes."""
    size = 0
    async for chunk in chunks:
        size += len(chunk)
        if size > size_max:
            raise blob_too_large(size_max)
        yield chunk


class _Stall:
    """Notices when a fetch receives nothing, and adds the cause to its reports."""

    def __init__(self, find_obstacle: Callable[[], str]) -> None:
        self._find_obstacle = find_obstacle
        self._received = -1
        self._look_at = 0.0
        self._obstacle = ""

    def explained(self, report: FetchReport) -> FetchReport:
        now = trio.current_time()
        has_moved = report.event == "progress" and report.come != self._received
        if has_moved or now >= self._look_at:
            self._obstacle = "" if has_moved else self._find_obstacle()
            self._received = report.come
            self._look_at = now + STALL_S
        report.obstacle = self._obstacle
        return report


class _Rate:
    """A moving average of a transfer rate over the last `RATE_S` seconds."""

    def __init__(self) -> None:
        self._samples: deque[tuple[float, int]] = deque()
        self.saved_bytes = 0

    def follow(self, fetch: FetchProgress | None) -> None:
        """Note what a fetch's pack saves. Progress jumps if that changes, so the rate restarts."""
        if fetch is not None and fetch.size is not None:
            saved_bytes = fetch.size - (fetch.pack_size or fetch.size)
            if saved_bytes != self.saved_bytes:
                self.saved_bytes = saved_bytes
                self._samples.clear()

    def at(self, received: int) -> float | None:
        """Record the total bytes received, and return bytes per second, or None for a
        first sample.
        """
        now = trio.current_time()
        self._samples.append((now, received))
        while self._samples[0][0] < now - RATE_S:
            self._samples.popleft()
        first, before = self._samples[0]
        return (received - before) / (now - first) if now > first else None
