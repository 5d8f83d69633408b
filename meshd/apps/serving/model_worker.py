"""The daemon's side of a model worker, a long-lived process that keeps one model loaded."""

import os
import shutil
import socket
import subprocess
import tempfile
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import msgspec
import trio

from meshd.apps.serving.model_calls import CALL_BYTES_MAX, Call, Reply
from meshd.host.adapters.processes import expendable
from meshd.host.adapters.timeouts import move_on_after_running
from meshd.host.workers.gpus.devices import Gpu
from meshd.host.workers.process import worker_environment
from meshd.host.workers.sandbox.launcher import worker_command
from meshd.host.workers.sandbox.policy import Sandbox
from protocols.delimited import DelimitedReader, delimited
from protocols.errors import MeshError

CALL_S = 300.0
"""Default timeout of one call to a model worker, after which the worker counts as crashed."""

_OOM_RANK = 500
"""The rank of a model's worker for the OOM killer, which mostly takes a shard first."""

_MODULE = "meshd.apps.serving.worker.main"
"""The module that a model worker runs."""

_BUFFER_BYTES = 1 << 20
"""Size of the send buffer at each end of the socket to a model worker."""

_replies = msgspec.msgpack.Decoder(Reply)


class ModelWorker:
    """A connection to a running model worker. Concurrent calls are served one at a time."""

    def __init__(self, channel: trio.socket.SocketType, folder: Path, pid: int) -> None:
        self.folder = folder
        self.pid = pid
        self._channel = channel
        self._reader = DelimitedReader(CALL_BYTES_MAX)
        self._lock = trio.Lock()
        self._unsent = bytearray()
        self._unread = 0
        """The number of outstanding replies, including those to cancelled calls."""

    async def call(self, call: Call, within_s: float = CALL_S) -> Reply:
        """Send a call and return the reply, which may carry an error code.

        Raises:
            MeshError: "crashed" if the worker has exited or does not reply within `within_s`
                seconds. The worker must not be used after that.
        """
        async with self._lock:
            with move_on_after_running(within_s):
                try:
                    return await self._exchange(delimited(msgspec.msgpack.encode(call)))
                except OSError, trio.ClosedResourceError:
                    raise self._crash_error() from None
        raise MeshError("crashed", f"the model's worker did not answer within {within_s:g} s")

    async def ask(self, call: Call) -> Reply:
        """Send a call and return its successful reply.

        Raises:
            MeshError: With the reply's error code, or "crashed" as in `call`.
        """
        reply = await self.call(call)
        if reply.code:
            raise MeshError(reply.code, reply.message)
        return reply

    async def _exchange(self, call: bytes) -> Reply:
        """Send an encoded call and return its reply, discarding replies to cancelled calls."""
        self._unsent += call
        self._unread += 1
        while self._unsent:
            del self._unsent[: await self._channel.send(self._unsent)]
        while data := await self._channel.recv(_BUFFER_BYTES // 4):
            for reply in self._reader.feed(data):
                self._unread -= 1
                if not self._unread:
                    return _replies.decode(reply)
        raise self._crash_error()

    def _crash_error(self) -> MeshError:
        """Return the error for a worker that has exited, quoting the last line of its stderr."""
        lines: list[str] = []
        with suppress(OSError):
            stderr = (self.folder / "stderr").read_bytes()
            lines = stderr[-500:].decode(errors="replace").splitlines()
        return MeshError("crashed", ": ".join(["the model's worker has ended", *lines[-1:]]))


@asynccontextmanager
async def open_model_worker(
    parent: Path, files: Mapping[str, Path], sandbox: Sandbox, gpus: Sequence[Gpu] = ()
) -> AsyncIterator[ModelWorker]:
    """Start a model worker, and on exit kill it and remove its folder.

    The worker runs in a new folder that holds only `files`, because a model can read the files next
    to it. They are hard links to blobs, so a confined worker may only read that folder.

    Args:
        parent: The folder in which to create the worker's folder.
        files: The source path of each file, keyed by its name in the worker's folder.
        sandbox: The sandbox that confines the worker.
        gpus: The only GPUs that the worker sees.

    Raises:
        MeshError: "crashed" if the worker cannot be started.
    """
    folder = None
    process = None
    ours = None
    theirs = None
    try:
        try:
            await trio.Path(parent).mkdir(mode=0o700, exist_ok=True)
            folder = Path(tempfile.mkdtemp(dir=parent))
            await trio.to_thread.run_sync(_link_files, files, folder)
            ours, theirs = socket.socketpair()
            for end in (ours, theirs):
                end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _BUFFER_BYTES)
            process = await _start(theirs, folder, sandbox, gpus)
            theirs.close()
        except OSError as error:
            raise MeshError("crashed", f"cannot start a worker: {error.strerror}") from None
        with trio.socket.from_stdlib_socket(ours) as channel:
            yield ModelWorker(channel, folder, process.pid)
    finally:
        for opened in filter(None, (ours, theirs)):
            opened.close()
        if process is not None:
            process.kill()
            with trio.CancelScope(shield=True):
                await process.wait()
        if folder is not None:
            shutil.rmtree(folder, ignore_errors=True)


async def _start(
    channel: socket.socket, folder: Path, sandbox: Sandbox, gpus: Sequence[Gpu]
) -> trio.Process:
    confinement = sandbox.for_runtime(folder, may_write=False, gpus=gpus)
    with (folder / "stderr").open("wb") as errors:
        return await trio.lowlevel.open_process(
            expendable(worker_command(_MODULE, confinement), _OOM_RANK),
            stdin=channel,
            stdout=subprocess.DEVNULL,
            stderr=errors,
            cwd=folder,
            env=worker_environment(folder, gpus),
            start_new_session=True,
        )


def _link_files(files: Mapping[str, Path], folder: Path) -> None:
    for name, source in files.items():
        try:
            os.link(source, folder / name)
        except OSError:  # a file system without hard links
            shutil.copyfile(source, folder / name)
