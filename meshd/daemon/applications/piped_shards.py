"""The node's side of an executor's worker: joins a running shard's pipe to a mesh stream.

The standard input of a piped shard is a Unix socket to its daemon. Once the program has started,
the daemon opens a stream to the coordinator of the shard's job and relays both directions. When the
stream ends or times out, the daemon closes the socket, on which the program exits.
"""

from __future__ import annotations

import dataclasses
import itertools
import math
import socket
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import TYPE_CHECKING

import trio
from msgspec.structs import replace

from meshd.api.socket_path import fits_a_socket
from meshd.core import BlobFailed, BlobStored, BlobUnwanted, BlobWanted, RunShard, ShardFinished
from meshd.core.ports import ExecutorPort
from meshd.daemon.applications.tasks import task_group
from meshd.daemon.context import DaemonContext
from meshd.daemon.driver import Notification
from meshd.executor.fetches import FetchSplitter
from meshd.executor.worker.frames import HEADER, FrameKind, raw_frame
from meshd.jobs.shard_runner import FETCH_NS, RunState
from meshd.workers.scratch import scratch_folder
from protocols.errors import MeshError
from protocols.jobspec import PIPE_VARIABLE
from protocols.stream import SEGMENT_BYTES_MAX, Target
from protocols.types import Cid, NodeId

if TYPE_CHECKING:
    from meshd.daemon.applications.streams import MeshStream, MeshStreams

EXIT_S = 2.0
"""Time that a program has to exit after its pipe has been closed, before it is killed."""

_POLL_S = 1.0
"""Interval at which a shard that has not connected yet is checked for having ended."""

_BLOB_CHUNK_BYTES = 1 << 20
"""Size of the pieces in which a stored value is copied from the blob store to a pipe."""

_BROKEN = (trio.BrokenResourceError, trio.ClosedResourceError)
"""The exceptions that trio raises when a local socket has been reset or closed."""


class PipedShards:
    """An `ExecutorPort` that gives each piped shard a socket, and passes all shards on."""

    def __init__(
        self, context: DaemonContext, executor: ExecutorPort, streams: Callable[[], MeshStreams]
    ) -> None:
        self._context = context
        self._executor = executor
        self._streams = streams
        self._cleanup = ExitStack()
        self._folder: Path | None = None
        self._numbers = itertools.count()
        # The channel is bounded by the node's slots.
        self._starting, self._started = trio.open_memory_channel[tuple[str, socket.socket]](
            math.inf
        )

    def run(self, shard: RunShard) -> None:
        if shard.options.piped:
            try:
                listener = self._listen()
            except OSError as error:
                message = f"the node cannot create the worker's pipe: {error}"
                return self._context.driver.post(ShardFinished(shard.run, "crashed", message))
            env = shard.options.env | {PIPE_VARIABLE: listener.getsockname()}
            shard = dataclasses.replace(shard, given_options=replace(shard.options, env=env))
            self._starting.send_nowait((shard.run, listener))
        self._executor.run(shard)

    def stop(self, run: str) -> None:
        self._executor.stop(run)

    def close(self) -> None:
        self._executor.close()

    async def serve(self) -> None:
        """Relay the pipes of all piped shards until cancelled."""
        with self._cleanup:
            async with trio.open_nursery() as nursery:
                async for run, listener in self._started:
                    nursery.start_soon(self._serve_run, run, listener)

    def _listen(self) -> socket.socket:
        if self._folder is None or not self._folder.exists():
            self._folder = self._cleanup.enter_context(scratch_folder("meshd-pipes"))
            if not fits_a_socket(self._folder / str(1 << 32)):
                short = scratch_folder("meshd-pipes", Path("/tmp"))
                self._folder = self._cleanup.enter_context(short)
        path = self._folder / str(next(self._numbers))
        return socket.create_server(str(path), family=socket.AF_UNIX)

    def _coordinator_of(self, run: str) -> NodeId | None:
        """Return the coordinator of a running shard, or None if the run has ended."""
        held = self._context.node.scheduler.runner.held.values()
        running = (shard for shard in held if shard.state is RunState.RUNNING)
        return next((shard.scheduler for shard in running if shard.run == run), None)

    async def _serve_run(self, run: str, listener: socket.socket) -> None:
        with suppress(MeshError, OSError):  # The coordinator learns of it when the shard ends.
            pipe = await self._accept(run, listener)
            if pipe is None:
                return
            async with pipe:
                if (coordinator := self._coordinator_of(run)) is not None:
                    stream = self._streams().open(coordinator, Target("worker", run))
                    await _Relay(self._context, pipe, stream).run()
        await trio.sleep(EXIT_S)
        self._executor.stop(run)

    async def _accept(self, run: str, listener: socket.socket) -> trio.SocketStream | None:
        """Wait for a shard's program to be connected, or return None if the shard ends first."""
        path = trio.Path(listener.getsockname())
        pipe = None
        with trio.socket.from_stdlib_socket(listener) as listening:
            while pipe is None and self._coordinator_of(run) is not None:
                with trio.move_on_after(_POLL_S):
                    pipe = trio.SocketStream((await listening.accept())[0])
        with suppress(OSError):
            await path.unlink()
        return pipe


class _Relay:
    """Copies frames between a worker's pipe and its stream, and adds the stored values.

    A `FETCH` frame from the caller names a blob. The relay fetches it unless this node has it, and
    appends its bytes, so each value crosses the mesh once for each node and not for each worker.
    """

    def __init__(self, context: DaemonContext, pipe: trio.SocketStream, stream: MeshStream) -> None:
        self._context = context
        self._pipe = pipe
        self._stream = stream

    async def run(self) -> None:
        """Relay until the stream is reset, which raises `MeshError`, or has been closed."""
        try:
            async with task_group() as tasks:
                tasks.start_soon(self._to_caller)
                tasks.start_soon(self._to_worker)
                await self._stream.wait_closed()
                tasks.cancel_scope.cancel()
        finally:
            self._stream.reset(MeshError("stream-closed", "the worker's node closed its pipe"))

    async def _to_caller(self) -> None:
        with suppress(*_BROKEN):  # The program has exited with unread input.
            while data := await self._pipe.receive_some(SEGMENT_BYTES_MAX):
                await self._stream.send_all(bytes(data))
        self._stream.send_eof()

    async def _to_worker(self) -> None:
        with suppress(*_BROKEN):  # `_to_caller` reports the program's exit.
            splitter = FetchSplitter()
            while data := await self._stream.receive_some():
                for piece, cid in splitter.feed(data):
                    await self._pipe.send_all(piece)
                    if cid is not None:
                        await self._send_blob(cid)
            await self._pipe.send_eof()

    async def _send_blob(self, cid: Cid) -> None:
        blobs = self._context.blobs
        driver = self._context.driver

        def concerned(notification: Notification) -> bool:
            return isinstance(notification, BlobFailed | BlobStored) and notification.cid == cid

        is_pinned = True
        with driver.subscribe(concerned) as subscription:
            try:
                driver.post(BlobWanted(cid, self._stream.node, FETCH_NS))
                while (size := blobs.size(cid)) is None:
                    if isinstance(end := await subscription.next(), BlobFailed):
                        is_pinned = False
                        message = f"the node cannot fetch the stored value {cid} [{end.code}]"
                        return await self._pipe.send_all(
                            raw_frame(FrameKind.NO_BLOB, message.encode())
                        )
                await self._copy_blob(cid, size)
            finally:
                if is_pinned:
                    driver.post(BlobUnwanted(cid))

    async def _copy_blob(self, cid: Cid, size: int) -> None:
        read = self._context.blobs.read
        await self._pipe.send_all(HEADER.pack(FrameKind.BLOB, size))
        for offset in range(0, size, _BLOB_CHUNK_BYTES):
            length = min(_BLOB_CHUNK_BYTES, size - offset)
            data = await trio.to_thread.run_sync(read, cid, offset, length)
            if data is None or len(data) != length:
                raise MeshError("blob-missing", f"the blob {cid} was removed while being read")
            await self._pipe.send_all(data)
