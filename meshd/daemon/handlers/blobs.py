"""The blobs of one daemon: stored, read, fetched from other nodes, and kept."""

from __future__ import annotations

import errno
from collections import deque
from collections.abc import AsyncIterator, Iterator
from typing import Literal

import trio

from meshd.adapters.blob_store import name_file
from meshd.adapters.disk_space import blob_too_large, disk_full
from meshd.api.http import Download
from meshd.api.schema import (
    BlobInfo,
    FetchReport,
    KeepBlobAnswer,
    KeepBlobRequest,
    MissingBlobs,
    NodeRequest,
    PrepareBlobsRequest,
    StoredBlob,
)
from meshd.core import BlobFailed, BlobKept, BlobStored, BlobUnwanted, BlobWanted
from meshd.daemon.context import DaemonContext
from meshd.daemon.driver import Notification
from protocols import cid as cids
from protocols.bounds import BLOB_BYTES_MAX
from protocols.errors import InputError, MeshError, NotFound
from protocols.types import SECOND, Cid, Duration, NodeId

CHUNK_BYTES = 1 << 18

PATIENCE_NS: Duration = 600 * SECOND
"""A fetch to which nothing comes for so long has failed: a daemon may start again meanwhile."""

PROGRESS_S = 0.25
"""Between two rows of progress."""

RATE_S = 5.0
"""The rate is that of so many seconds."""

HELD_S = 600.0
"""How long a blob that is there stays wanted while its fetcher listens, to read it."""


class BlobsApi:
    """A fetch is wanted while its progress is read; what has come stays when it is not."""

    def __init__(self, context: DaemonContext) -> None:
        self._context = context
        self._driver = context.driver
        self._store = context.blobs

    def all(self) -> list[BlobInfo]:
        """Every blob here, by name; what is not kept goes when room is wanted."""
        return [BlobInfo(cid=cid, bytes=size, kept=kept) for cid, size, kept in self._store.view()]

    def prepare(self, request: PrepareBlobsRequest) -> MissingBlobs:
        """Those that are here count as put just now. Raises "blob-too-large" or "store-full"."""
        sizes = {cids.check(cid, InputError): size for cid, size in request.blobs.items()}
        missing = self._store.prepare(sizes)
        for cid in sizes:
            if (size := self._store.size(cid)) is not None:
                self._driver.post(BlobStored(cid, size))
        return MissingBlobs(list(missing))

    async def put(self, chunks: AsyncIterator[bytes], expected: Cid | None = None) -> StoredBlob:
        """Keep bytes under their name, which may be `expected`.

        Raises "blob-too-large", "hash-mismatch", "store-full" or "store-failed".
        """
        store = self._store
        size = 0
        size_max = min(BLOB_BYTES_MAX, store.bytes_max)
        path = store.fresh_path()
        try:
            async with await trio.open_file(path, "wb") as file:
                async for chunk in chunks:
                    size += len(chunk)
                    if size > size_max:
                        raise blob_too_large(size_max)
                    await file.write(chunk)
            cid, size = await trio.to_thread.run_sync(name_file, path)
            if expected not in (None, cid):
                raise InputError("hash-mismatch", f"the bytes are those of {cid}, not {expected}")
            store.adopt(path, cid, size)
        except OSError as error:
            if error.errno in (errno.ENOSPC, errno.EDQUOT):
                raise disk_full(store.folder) from error
            raise MeshError("store-failed", f"cannot keep the blob: {error.strerror}") from error
        finally:
            path.unlink(missing_ok=True)
        self._driver.post(BlobStored(cid, size))
        return StoredBlob(cid=cid, bytes=size)

    def get(
        self,
        cid: str,
        offset: int = 0,
        length: int = BLOB_BYTES_MAX,
        chunk_bytes: int = CHUNK_BYTES,
    ) -> Download:
        """The size of a blob, and its bytes of a range, in chunks: at least one, if empty.

        Raises InputError "bad-cid" or "bad-range", NotFound "blob-missing".
        """
        name = cids.check(cid, InputError)
        size = self._store.size(name)
        if size is None:
            raise NotFound("blob-missing", f"the blob {cid} is not in this daemon's store")
        if offset > size:
            raise InputError("bad-range", f"the blob {cid} has {size} bytes, {offset} is beyond")
        return Download(size, self._chunks(name, offset, min(size, offset + length), chunk_bytes))

    def _chunks(self, cid: Cid, start: int, end: int, chunk_bytes: int) -> Iterator[bytes]:
        for offset in range(start, max(end, start + 1), chunk_bytes):
            data = self._store.read(cid, offset, min(chunk_bytes, end - offset))
            if data is None:
                raise MeshError("blob-missing", f"the blob {cid} went away while it was read")
            yield data

    async def keep(self, cid: str, request: KeepBlobRequest) -> KeepBlobAnswer:
        """A blob stays, or need not. Raises InputError "bad-cid", MeshError "kept-full"."""
        name = cids.check(cid, InputError)
        kept = request.kept
        await self._driver.submit(BlobKept(name, kept))
        if (name in self._context.node.blobs.pins.kept()) != kept:
            raise MeshError("kept-full", "as many blobs are kept as may be; drop another first")
        return KeepBlobAnswer(cid=name, kept=kept, here=self._store.has(name))

    # --- fetches --------------------------------------------------------------------------------

    def fetch(self, cid: str, request: NodeRequest) -> AsyncIterator[FetchReport]:
        """Rows: "progress", then "stored" or "failed". Raises InputError "bad-cid", and the codes
        of a node that is not known, at once.
        """
        return self._fetch(cids.check(cid, InputError), self._context.names.find(request.node))

    async def _fetch(self, cid: Cid, source: NodeId) -> AsyncIterator[FetchReport]:
        def concerned(notification: Notification) -> bool:
            return isinstance(notification, BlobFailed | BlobStored) and notification.cid == cid

        wanted = True
        rate = _Rate()
        with self._driver.subscribe(concerned) as subscription:
            self._driver.post(BlobWanted(cid, source, PATIENCE_NS))
            try:
                while not self._store.has(cid):
                    end: Notification | None = None
                    with trio.move_on_after(PROGRESS_S):
                        end = await subscription.next()
                    if isinstance(end, BlobFailed):
                        wanted = False
                        yield self._progress(cid, rate, "failed", end.code)
                        return
                    if not isinstance(end, BlobStored):
                        yield self._progress(cid, rate, "progress")
                row = self._progress(cid, rate, "stored")
                began = trio.current_time()
                while trio.current_time() < began + HELD_S:  # a row that is not read ends this
                    yield row
                    await trio.sleep(1.0)
            finally:
                if wanted:
                    self._driver.post(BlobUnwanted(cid))

    def _progress(
        self, cid: Cid, rate: _Rate, event: Literal["progress", "stored", "failed"], code: str = ""
    ) -> FetchReport:
        partial = self._context.node.blobs.progress(cid)
        whole = self._store.size(cid)
        size = whole if partial is None else partial.size
        received = whole or (0 if partial is None else partial.received_bytes)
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
        )


class _Rate:
    """Bytes a second over the last few seconds."""

    def __init__(self) -> None:
        self._samples: deque[tuple[float, int]] = deque()

    def at(self, received: int) -> float | None:
        """The rate, now that so many bytes are here; None before the second sample."""
        now = trio.current_time()
        self._samples.append((now, received))
        while self._samples[0][0] < now - RATE_S:
            self._samples.popleft()
        first, before = self._samples[0]
        return (received - before) / (now - first) if now > first else None
