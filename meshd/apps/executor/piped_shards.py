"""The node's side of an executor's worker: joins a running shard's pipe to a mesh stream.

The standard input of a piped shard is a Unix socket to its daemon. Once the program has started,
the daemon opens a stream to the coordinator of the shard's job and relays both directions. When the
stream ends or times out, the daemon closes the socket, on which the program exits. If the
coordinator is this daemon, it takes the pipe itself in place of a stream.
"""

from __future__ import annotations

import dataclasses
import itertools
import math
import socket
from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Protocol, runtime_checkable

import trio
from msgspec.structs import replace

from meshd.apps.executor.worker_pipe import WorkerPipe
from meshd.core import RunShard, ShardFinished
from meshd.core.ports import WorkerPort
from meshd.core.shortage import KernelCounts
from meshd.daemon.api.socket_path import fits_a_socket
from meshd.daemon.applications.loader import Applications
from meshd.daemon.context import DaemonContext
from meshd.daemon.tasks import task_group
from meshd.host.workers.scratch import scratch_folder
from meshd.scheduler.jobs.holder.held_shard import HeldShard, RunState
from protocols.errors import MeshError
from protocols.jobspec import PIPE_VARIABLE
from protocols.stream import Target

if TYPE_CHECKING:
    from meshd.daemon.applications.streams import MeshStream

EXIT_S = 2.0
"""Time that a program has to exit after its pipe has been closed, before it is killed."""

_POLL_S = 1.0
"""Interval at which a shard that has not connected yet is checked for having ended."""


class PipedShards:
    """A `WorkerPort` that gives each piped shard a socket, and passes all shards on."""

    def __init__(
        self,
        context: DaemonContext,
        workers: WorkerPort,
        applications: Applications,
        on_local_pipe: Callable[[WorkerPipe, str], None],
    ) -> None:
        self._on_local_pipe = on_local_pipe
        self._context = context
        self._workers = workers
        self._applications = applications
        self._cleanup = ExitStack()
        self._folder: Path | None = None
        self._numbers = itertools.count()
        # The channel is bounded by the node's slots.
        self._starting, self._started = trio.open_memory_channel[tuple[RunShard, socket.socket]](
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
            self._starting.send_nowait((shard, listener))
        self._workers.run(shard)

    def stop(self, run: str) -> None:
        self._workers.stop(run)

    def tail(self, run: str) -> str:
        return self._workers.tail(run)

    def close(self) -> None:
        self._workers.close()

    async def serve(self) -> None:
        """Relay the pipes of all piped shards until cancelled."""
        with self._cleanup:
            async with trio.open_nursery() as nursery:
                async for shard, listener in self._started:
                    nursery.start_soon(self._serve_run, shard, listener)

    def _listen(self) -> socket.socket:
        if self._folder is None or not self._folder.exists():
            self._folder = self._cleanup.enter_context(scratch_folder("meshd-pipes"))
            if not fits_a_socket(self._folder / str(1 << 32)):
                short = scratch_folder("meshd-pipes", Path("/tmp"))
                self._folder = self._cleanup.enter_context(short)
        path = self._folder / str(next(self._numbers))
        return socket.create_server(str(path), family=socket.AF_UNIX)

    def _held(self, run: str) -> HeldShard | None:
        """Return the node's record of a running shard, or None if the run has ended."""
        held = self._context.node.scheduler.runner.held.values()
        running = (shard for shard in held if shard.state is RunState.RUNNING)
        return next((shard for shard in running if shard.run == run), None)

    async def _serve_run(self, shard: RunShard, listener: socket.socket) -> None:
        run = shard.run
        with suppress(MeshError, OSError):  # The coordinator learns of it when the shard ends.
            pipe = await self._accept(run, listener)
            if pipe is None:
                return
            async with pipe:
                if (held := self._held(run)) is not None:
                    verdict = partial(self._is_unharmed, run)
                    gpus = shard.gpus or None
                    user = held.offer.user
                    ours = WorkerPipe(self._context, pipe, held.scheduler, verdict, gpus, user)
                    await self._join(run, ours)
        await trio.sleep(EXIT_S)
        self._workers.stop(run)

    async def _is_unharmed(self, run: str, before: KernelCounts, after: KernelCounts) -> bool:
        workers = self._workers
        return not isinstance(workers, _Judge) or await workers.is_unharmed(run, before, after)

    async def _join(self, run: str, pipe: WorkerPipe) -> None:
        """Offer a worker's pipe to its caller's daemon, and return when that has released it."""
        if pipe.node == self._context.me:  # A loopback stream would double the cost of a call.
            self._on_local_pipe(pipe, run)
            await pipe.is_reset.wait()
        else:
            await _relay(pipe, self._applications.streams.open(pipe.node, Target("worker", run)))

    async def _accept(self, run: str, listener: socket.socket) -> trio.SocketStream | None:
        """Wait for a shard's program to be connected, or return None if the shard ends first."""
        path = trio.Path(listener.getsockname())
        pipe = None
        with trio.socket.from_stdlib_socket(listener) as listening:
            while pipe is None and self._held(run) is not None:
                with trio.move_on_after(_POLL_S):
                    pipe = trio.SocketStream((await listening.accept())[0])
        with suppress(OSError):
            await path.unlink()
        return pipe


@runtime_checkable
class _Judge(Protocol):
    """A `WorkerPort` that has real processes, and so can tell whether the kernel has harmed one."""

    async def is_unharmed(self, run: str, before: KernelCounts, after: KernelCounts) -> bool: ...


async def _relay(pipe: WorkerPipe, stream: MeshStream) -> None:
    """Copy bytes between a worker's pipe and its stream, until the stream is reset or closed.

    Raises:
        MeshError: The error with which the stream was reset.
    """

    async def to_caller() -> None:
        while data := await pipe.receive_some():
            await stream.send_all(data)
        stream.send_eof()

    async def to_worker() -> None:
        while data := await stream.receive_some():
            await pipe.send_all(data)

    try:
        async with task_group() as tasks:
            tasks.start_soon(to_caller)
            tasks.start_soon(to_worker)
            await stream.wait_closed()
            tasks.cancel_scope.cancel()
    finally:
        stream.reset(MeshError("stream-closed", "the worker's node closed its pipe"))
