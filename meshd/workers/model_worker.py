"""A resident worker as its daemon sees it: a process that keeps one model loaded."""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import msgspec
import trio

from meshd.workers.model_calls import CALL_BYTES_MAX, Call, Reply
from meshd.workers.process import worker_environment
from protocols.delimited import DelimitedReader, delimited
from protocols.errors import MeshError

CALL_S = 300.0
"""A worker that takes longer for one call is ended."""

_COMMAND = (sys.executable, "-P", "-m", "meshd.workers.child.model_main")
_BUFFER_BYTES = 1 << 20

_replies = msgspec.msgpack.Decoder(Reply)


class ModelWorker:
    """Takes one call at a time."""

    def __init__(self, channel: trio.socket.SocketType, folder: Path) -> None:
        self.folder = folder
        self._channel = channel
        self._reader = DelimitedReader(CALL_BYTES_MAX)
        self._turn = trio.Lock()
        self._unsent = bytearray()
        self._unread = 0
        """Replies to calls that were cancelled, and to the present one."""

    async def call(self, call: Call, within_s: float = CALL_S) -> Reply:
        """Its reply, which may be a refusal. Raises MeshError "crashed": it is of no more use."""
        async with self._turn:
            with trio.move_on_after(within_s):
                try:
                    return await self._exchange(delimited(msgspec.msgpack.encode(call)))
                except (OSError, trio.ClosedResourceError):
                    raise self._death() from None
        raise MeshError("crashed", f"the model's worker did not answer within {within_s:g} s")

    async def ask(self, call: Call) -> Reply:
        """The same; a refusal is raised too."""
        reply = await self.call(call)
        if reply.code:
            raise MeshError(reply.code, reply.message)
        return reply

    async def _exchange(self, call: bytes) -> Reply:
        self._unsent += call
        self._unread += 1
        while self._unsent:
            del self._unsent[: await self._channel.send(self._unsent)]
        while data := await self._channel.recv(_BUFFER_BYTES // 4):
            for reply in self._reader.feed(data):
                self._unread -= 1
                if not self._unread:
                    return _replies.decode(reply)
        raise self._death()

    def _death(self) -> MeshError:
        lines: list[str] = []
        with suppress(OSError):
            said = (self.folder / "stderr").read_bytes()
            lines = said[-500:].decode(errors="replace").splitlines()
        return MeshError("crashed", ": ".join(["the model's worker has ended", *lines[-1:]]))


@asynccontextmanager
async def open_model_worker(parent: Path, files: Mapping[str, Path]) -> AsyncIterator[ModelWorker]:
    """A worker in a new folder with these files alone, since a model can read what is beside it.

    Raises MeshError "crashed".
    """
    folder = None
    process = None
    ours = None
    theirs = None
    try:
        try:
            await trio.Path(parent).mkdir(mode=0o700, exist_ok=True)
            folder = Path(tempfile.mkdtemp(dir=parent))
            await trio.to_thread.run_sync(_bring, files, folder)
            ours, theirs = socket.socketpair()
            for end in (ours, theirs):
                end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _BUFFER_BYTES)
            process = await _start(theirs, folder)
            theirs.close()
        except OSError as error:
            raise MeshError("crashed", f"cannot start a worker: {error.strerror}") from None
        with trio.socket.from_stdlib_socket(ours) as channel:
            yield ModelWorker(channel, folder)
    finally:
        for opened in filter(None, (ours, theirs)):
            opened.close()
        if process is not None:
            process.kill()
            with trio.CancelScope(shield=True):
                await process.wait()
        if folder is not None:
            shutil.rmtree(folder, ignore_errors=True)


async def _start(channel: socket.socket, folder: Path) -> trio.Process:
    with (folder / "stderr").open("wb") as errors:
        return await trio.lowlevel.open_process(
            _COMMAND,
            stdin=channel,
            stdout=subprocess.DEVNULL,
            stderr=errors,
            cwd=folder,
            env=worker_environment(folder),
            start_new_session=True,
        )


def _bring(files: Mapping[str, Path], folder: Path) -> None:
    for name, source in files.items():
        try:
            os.link(source, folder / name)
        except OSError:  # a file system without hard links
            shutil.copyfile(source, folder / name)
