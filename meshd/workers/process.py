"""One worker process as the pool sees it: started, given an assignment, watched, killed, reaped.

Its messages are in `pipe.py`; what runs inside it is in `child/main.py`.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
import subprocess
import sys
from functools import cached_property
from pathlib import Path

import psutil
import trio

import meshd
from meshd.adapters.processes import processor_seconds
from meshd.core import RunShard, ShardFinished
from meshd.watchdog import Watchdog
from meshd.workers.accelerators import driver_environment
from meshd.workers.child import limits
from meshd.workers.child.run_folder import RUN_FOLDER, RunFolder
from meshd.workers.pipe import READY, Assignment, encode_message, take_answer
from protocols.errors import MeshError

STALL_S = 30.0
"""A worker that gets no processor time for so long while it starts is given up."""

_GRACE_S = 2.0
_TAIL_BYTES = 500

_COMMAND = (sys.executable, "-P", "-m", "meshd.workers.child.main")


class WorkerProcess:
    """A process with a scratch folder, its cwd. Killed, it can be started again."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.run_folder = RunFolder(folder / RUN_FOLDER)
        """The files of the program it runs."""
        self.starts = 0
        self._process: trio.Process | None = None
        self._ready = False
        self._received = bytearray()
        self._base_bytes = 0
        self._shard: RunShard | None = None

    @property
    def alive(self) -> bool:
        """Started, its libraries loaded, and not ended."""
        return self._ready and self._process is not None and self._process.poll() is None

    async def start(self) -> None:
        """Start it unless it lives, and wait until it is ready. Raises MeshError "crashed"."""
        if self.alive:
            return
        await self.kill()
        self.folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._received.clear()
        self.starts += 1
        with self._errors.open("wb") as errors:
            self._process = await trio.lowlevel.open_process(
                _COMMAND,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                cwd=self.folder,
                env=worker_environment(self.folder),
                start_new_session=True,
            )
        self._watched = psutil.Process(self._process.pid)
        self._ready = await self._wait_ready(self._process.pid)
        if not self._ready:
            await self.kill()
            message = f"a worker's start stood still for {STALL_S:g} s; is this machine overloaded?"
            raise MeshError("crashed", message)

    async def _wait_ready(self, pid: int) -> bool:
        watchdog = Watchdog(STALL_S, trio.current_time())
        used_s = 0.0
        while not watchdog.has_stalled(used_s, trio.current_time()):
            with trio.move_on_after(STALL_S) as waiting:
                answer = await self.receive()
            if not waiting.cancelled_caught:
                return answer.code == READY
            used_s = processor_seconds(pid)
        return False

    async def send(self, assignment: Assignment) -> None:
        """Set it to work. Raises MeshError "crashed"."""
        assert self._process is not None and self._process.stdin is not None
        self._shard = assignment.shard
        for path in (self._errors, self.run_folder.stderr):
            if _size(path):
                os.truncate(path, 0)
        with contextlib.suppress(psutil.Error):  # it has ended, as sending will show
            self._base_bytes = self._watched.memory_info().rss
        try:
            await self._process.stdin.send_all(encode_message(assignment))
        except trio.BrokenResourceError:
            raise await self._death() from None

    async def receive(self) -> ShardFinished:
        """Its next answer; cancelled, it loses nothing. Raises MeshError if it died instead.

        The code is then "memory-limit" where it died of want of memory, else "crashed".
        """
        assert self._process is not None and self._process.stdout is not None
        while (answer := take_answer(self._received)) is None:
            data = await self._process.stdout.receive_some()
            if not data:
                raise await self._death()
            self._received += data
        return answer

    async def throttle(self, seconds: float) -> None:
        """Suspend it with all it started: a node that is hot runs slower."""
        assert self._process is not None
        suspended: list[psutil.Process] = []
        with contextlib.suppress(psutil.Error):  # one of them has just ended
            root = psutil.Process(self._process.pid)
            for process in (root, *root.children(recursive=True)):
                process.suspend()
                suspended.append(process)
        try:
            await trio.sleep(seconds)
        finally:
            for process in suspended:
                with contextlib.suppress(psutil.Error):
                    process.resume()

    def used_bytes(self) -> int:
        """Resident memory beyond what it held when it was set to work, descendants included."""
        return self._resident_bytes() - self._base_bytes

    def exceeds_disk_limits(self, files_max: int) -> bool:
        """Whether its program keeps more than `files_max` files, or more bytes than its limits of
        output and memory together.
        """
        if self._shard is None or self._shard.kind == "onnx":
            return False
        given = len(self._shard.inputs) + 2 * len(self._shard.files)
        work = self.run_folder.work
        sent = {work / place / path for path, _ in self._shard.files for place in ("", "files")}
        files = 0
        size = 0
        for folder, _, names in os.walk(self.run_folder.work):
            files += 1 + len(names)
            if files > files_max + 2 * given:
                return True
            if Path(folder).name != "files" and Path(folder).name != "in":
                with contextlib.suppress(OSError):  # removed meanwhile
                    paths = (Path(folder) / name for name in names)
                    size += sum(path.lstat().st_size for path in paths if path not in sent)
        return size > self._shard.output_bytes_max + self._shard.memory_bytes

    def stderr(self, offset: int, length: int) -> bytes:
        """What the program it runs has written to standard error from `offset` on."""
        if _size(self.run_folder.stderr) <= offset:
            return b""
        try:
            with self.run_folder.stderr.open("rb") as file:
                file.seek(offset)
                return file.read(length)
        except OSError:  # it has written nothing yet
            return b""

    async def kill(self) -> None:
        """End it with all it started, reap it, empty its folder. Cancellation waits for that."""
        process = self._process
        self._process = None
        self._ready = False
        if process is None:
            return
        assert process.stdin is not None and process.stdout is not None
        with trio.CancelScope(shield=True):
            await process.stdin.aclose()
            if self._shard is not None and self._shard.kind == "command":
                # At the end of its stdin a worker kills *and reaps* what its command started.
                with trio.move_on_after(_GRACE_S):
                    await process.wait()
            _kill_tree(process)
            await process.wait()
            await process.stdout.aclose()
            await trio.to_thread.run_sync(_remove, self.folder)
        self._shard = None

    @cached_property
    def _errors(self) -> Path:
        return self.folder.with_name(self.folder.name + ".stderr")

    def _resident_bytes(self) -> int:
        assert self._process is not None
        total = 0
        try:
            root = psutil.Process(self._process.pid)
            total = root.memory_info().rss
            if self._shard is not None and self._shard.kind == "command":
                for process in root.children(recursive=True):
                    total += process.memory_info().rss
        except psutil.Error:  # one of them has just ended
            pass
        return int(total)

    async def _death(self) -> MeshError:
        """Why it ended, by its exit status and the end of its standard error."""
        assert self._process is not None
        self._ready = False
        with trio.move_on_after(_GRACE_S):
            await self._process.wait()
        status = self._process.poll()
        text = self._errors.read_bytes()[-_TAIL_BYTES:].decode("utf-8", "replace").strip()
        if limits.is_out_of_memory(text):
            return MeshError("memory-limit", "the worker ran out of memory")
        if status is None:
            how = "closed its pipe"
        elif status < 0:
            how = f"was ended by signal {-status} ({signal.strsignal(-status)})"
            if -status == signal.SIGKILL:
                how += ", by a person or a kernel out of memory"
        else:
            how = f"ended with exit code {status}"
        last = text.splitlines()[-1] if text else ""
        return MeshError("crashed", f"the worker {how}" + (f": {last}" if last else ""))


def worker_environment(folder: Path) -> dict[str, str]:
    """Nothing of the daemon's own environment, which may hold secrets."""
    assert meshd.__file__ is not None
    return {
        **limits.environment(folder),
        **driver_environment(),
        "PYTHONPATH": str(Path(meshd.__file__).parent.parent),
        "OMP_NUM_THREADS": "1",
        "OPENBLAS_NUM_THREADS": "1",
    }


def _kill_tree(process: trio.Process) -> None:
    if process.poll() is not None:
        return
    try:
        descendants = psutil.Process(process.pid).children(recursive=True)
    except (psutil.Error, OSError):  # out of file descriptors: its process group has to do
        descendants = []
    with contextlib.suppress(ProcessLookupError, PermissionError):  # macOS: it has just ended
        os.killpg(process.pid, signal.SIGKILL)
    for descendant in descendants:
        with contextlib.suppress(psutil.Error):
            descendant.kill()


def _size(path: Path) -> int:
    try:
        return path.stat().st_size
    except OSError:
        return 0


def _remove(folder: Path) -> None:
    shutil.rmtree(folder, ignore_errors=True)
