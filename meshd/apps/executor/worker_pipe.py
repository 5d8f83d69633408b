"""The daemon's end of the pipe to an executor's worker, which supplies its stored values."""

from collections.abc import Awaitable, Callable

import trio

from meshd.apps.executor.fetches import FetchSplitter
from meshd.apps.executor.worker.frames import HEADER, FrameKind, raw_frame
from meshd.core import BlobFailed, BlobStored, BlobWanted, OwnerKind
from meshd.core.gpus import GpuGrant
from meshd.core.shortage import KernelCounts
from meshd.daemon.context import DaemonContext
from meshd.daemon.driver import Notification
from meshd.daemon.holding import holding
from meshd.host.adapters.control_groups import kernel_counts
from meshd.scheduler.jobs.timing import FETCH_NS
from protocols.errors import MeshError
from protocols.stream import SEGMENT_BYTES_MAX
from protocols.types import Cid, NodeId

_BLOB_CHUNK_BYTES = 1 << 20
"""Size of the pieces in which a stored value is copied from the blob store to a pipe."""

_BROKEN = (trio.BrokenResourceError, trio.ClosedResourceError)
"""The exceptions that trio raises when a local socket has been reset or closed."""


class _FrameEnds:
    """Follows a stream of frames, to tell which of its chunks complete one."""

    def __init__(self) -> None:
        self._header = b""
        """The bytes that have arrived of the next frame's header."""
        self._left = 0
        """Number of bytes that the current frame's payload still lacks."""

    def are_in(self, chunk: bytes) -> bool:
        """Take the next chunk of the stream, and return whether a frame ends in it."""
        data = self._header + chunk
        offset = self._left
        has_end = 0 < offset <= len(data)
        while offset + HEADER.size <= len(data):
            offset += HEADER.size + HEADER.unpack_from(data, offset)[1]
            has_end |= offset <= len(data)
        self._header = data[offset:]
        self._left = max(0, offset - len(data))
        return has_end


class WorkerPipe:
    """The daemon's end of a worker's pipe, with those methods of a `MeshStream` that relays use.

    A `FETCH` frame from the caller names a blob. The pipe fetches it unless this node has it, and
    appends its bytes, so each value crosses the mesh once for each node and not for each worker.

    Args:
        is_unharmed: Waits for the verdict on the worker's run, given the kernel's counters before
            and after they have changed.
        gpus: The worker's GPUs, if it has any.
        user: The executor's user, or None for the owner of the caller's node.
    """

    def __init__(
        self,
        context: DaemonContext,
        pipe: trio.SocketStream,
        node: NodeId,
        is_unharmed: Callable[[KernelCounts, KernelCounts], Awaitable[bool]],
        gpus: GpuGrant | None = None,
        user: str | None = None,
    ) -> None:
        self.node = node
        """The caller's node, from which stored values are fetched."""
        self.error: MeshError | None = None
        self.is_reset = trio.Event()
        self._context = context
        self._pipe = pipe
        self._splitter = FetchSplitter()
        self._is_unharmed = is_unharmed
        self._gpus = gpus
        self._user = user
        self._frame_ends = _FrameEnds()
        self._cleared = kernel_counts()
        """The kernel's counters up to which the worker's calls are known to be unharmed."""

    async def receive_some(self) -> bytes:
        """Wait for bytes from the worker and return them, or return b"" once it has exited.

        A call can survive the kernel's killing or refusing of a subprocess, and return half of its
        answer. The bytes that follow such an event are therefore held until the run is judged. A
        harmed worker counts as exited, and so does one whose GPU turns out to be faulty.
        """
        try:
            data = bytes(await self._pipe.receive_some(SEGMENT_BYTES_MAX))
        except _BROKEN:  # The program has exited with unread input.
            return b""
        if data and (counts := kernel_counts()) != self._cleared:
            if not await self._is_unharmed(self._cleared, counts):
                return b""
            self._cleared = counts
        # A reading takes milliseconds, so the middle of a large frame goes without one.
        if self._gpus and (self._frame_ends.are_in(data) or 0 < len(data) < SEGMENT_BYTES_MAX):
            return data if await self._context.gpus.are_sound(self._gpus) else b""
        return data

    async def send_all(self, data: bytes) -> None:
        """Write the caller's bytes to the worker, or discard them if it has exited.

        Raises:
            MeshError: "bad-cid" or "blob-missing" if a stored value cannot be appended.
        """
        try:
            for piece, cid in self._splitter.feed(data):
                await self._pipe.send_all(piece)
                if cid is not None:
                    await self._send_blob(cid)
        except _BROKEN:  # `receive_some` reports the exit.
            return
        except MeshError as error:
            self.reset(error)
            raise

    def reset(self, error: MeshError) -> None:
        """Ask for the pipe to be closed, which releases the worker."""
        self.error = self.error or error
        self.is_reset.set()

    async def _send_blob(self, cid: Cid) -> None:
        blobs = self._context.blobs
        driver = self._context.driver

        def concerned(notification: Notification) -> bool:
            return isinstance(notification, BlobFailed | BlobStored) and notification.cid == cid

        kind = OwnerKind.EXECUTOR
        with driver.subscribe(concerned) as subscription, holding(self._context, kind, [cid]):
            tenant = self._context.node.cluster.tenant_of(self._user, self.node)
            driver.post(BlobWanted(cid, self.node, FETCH_NS, owner=kind, tenant=tenant))
            while (size := blobs.size(cid)) is None:
                if isinstance(end := await subscription.next(), BlobFailed):
                    message = f"the node cannot fetch the stored value {cid} [{end.code}]"
                    return await self._pipe.send_all(raw_frame(FrameKind.NO_BLOB, message.encode()))
            await self._copy_blob(cid, size)

    async def _copy_blob(self, cid: Cid, size: int) -> None:
        read = self._context.blobs.read
        await self._pipe.send_all(HEADER.pack(FrameKind.BLOB, size))
        for offset in range(0, size, _BLOB_CHUNK_BYTES):
            length = min(_BLOB_CHUNK_BYTES, size - offset)
            data = await trio.to_thread.run_sync(read, cid, offset, length)
            if data is None or len(data) != length:
                raise MeshError("blob-missing", f"the blob {cid} was removed while being read")
            await self._pipe.send_all(data)
