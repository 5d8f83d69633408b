"""Run a user's HTTP server in the sandbox as a resident program runs, and connect to it."""

import dataclasses
import socket
import sys
import tempfile
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import trio

from meshd.apps.serving.model_workers import FOLDER
from meshd.apps.serving.servers.interface import ENDED, ServerProcess
from meshd.core import Event, ResidentLogged, ResidentStarted, RunResident, RunShard
from meshd.daemon.context import DaemonContext
from meshd.daemon.tasks import task_group
from meshd.host.workers.resident_folders import delete_folder
from meshd.host.workers.resident_process import ResidentProcess, cannot_run
from protocols.errors import MeshError
from protocols.jobspec import ResidentSpec
from protocols.servers import ServerSpec


@asynccontextmanager
async def open_server(
    context: DaemonContext, server: ServerSpec, shard: RunShard, on_log: Callable[[str], None]
) -> AsyncIterator[ServerProcess]:
    """Yield a server once its process runs. The end of the block sends it its stop signal.

    Args:
        shard: The server's command for this node, whose blobs are in the store.
        on_log: Receives the server's output, piece by piece.

    Raises:
        MeshError: `ENDED` if the server ends during the block, or the code of a limit or a fault.
    """
    assert context.resident_host is not None
    started = trio.Event()
    is_stopping = False

    def post(event: Event) -> None:
        if isinstance(event, ResidentLogged):
            on_log(event.text)
        elif isinstance(event, ResidentStarted):
            started.set()

    async def run() -> None:
        message = await process.run(theirs.fileno())
        if not is_stopping:
            raise MeshError(process.code or ENDED, message or "the server has ended")

    host = dataclasses.replace(context.resident_host(), post=post)
    order = RunResident(shard.run, server.job.name, 0, ResidentSpec(), shard)
    async with _own_files(context.home / FOLDER) as (folder, ours, theirs):
        process = ResidentProcess(host, order, folder, server.settings.http_port)
        async with task_group() as tasks:
            tasks.start_soon(run)
            await started.wait()
            theirs.close()  # Only the worker has it now, so its end wakes all who wait for sockets.
            yield _SandboxedServer(process, ours)
            is_stopping = True
            process.stop()


@asynccontextmanager
async def _own_files(
    parent: Path,
) -> AsyncIterator[tuple[Path, trio.socket.SocketType, socket.socket]]:
    """Yield a server's folder and the two ends of its channel, or raise `MeshError`."""
    try:
        await trio.Path(parent).mkdir(mode=0o700, exist_ok=True)
        folder = Path(tempfile.mkdtemp(dir=parent))
        ours, theirs = socket.socketpair()
    except OSError as error:
        raise MeshError("crashed", cannot_run(error)) from None
    try:
        with trio.socket.from_stdlib_socket(ours) as channel, theirs:
            yield folder, channel, theirs
    finally:
        with trio.CancelScope(shield=True), suppress(OSError, RecursionError):
            await trio.to_thread.run_sync(delete_folder, folder)


class _SandboxedServer:
    """A server whose network the daemon reaches only with the sockets that its worker sends."""

    def __init__(self, process: ResidentProcess, channel: trio.socket.SocketType) -> None:
        self._process = process
        self._channel = channel
        self._receiving = trio.StrictFIFOLock()

    async def connect(self) -> trio.abc.Stream:
        async with self._receiving:
            port, rights, _, _ = await self._channel.recvmsg(2, socket.CMSG_LEN(4))
        if not rights:
            raise ConnectionRefusedError("the server has ended, or this daemon has too many files")
        given = trio.socket.socket(fileno=int.from_bytes(rights[0][2], sys.byteorder))
        try:
            await given.connect(("127.0.0.1", int.from_bytes(port)))
        except BaseException:
            given.close()
            raise
        return trio.SocketStream(given)

    async def take_cpu_seconds(self) -> float:
        return await trio.to_thread.run_sync(self._process.take_cpu_seconds)
