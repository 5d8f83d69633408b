"""The pool's handle on one worker process, which it starts, monitors, kills and reaps.

The messages are defined in `pipe.py`, and the worker's own code is in `child/main.py`.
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
from meshd.workers.child.process_tree import resident_bytes
from meshd.workers.child.run_folder import RUN_FOLDER, RunFolder
from meshd.workers.pipe import READY, Assignment, encode_message, take_answer
from protocols.errors import MeshError

STALL_S = 30.0
"""Time for which a starting worker may use no CPU time before its start counts as failed."""

_GRACE_S = 2.0
"""Time to wait for a worker to exit by itself after one of its pipes has closed."""

_TAIL_BYTES = 500
"""Number of bytes at the end of a dead worker's stderr that are searched for the cause."""

_COMMAND = (sys.executable, "-P", "-m", "meshd.workers.child.main")
"""The command line that starts a worker process."""


class WorkerProcess:
    """A restartable worker process, whose working directory is its own scratch folder."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.run_folder = RunFolder(folder / RUN_FOLDER)
        """The folder with the files of the program that the worker is running."""
        self.starts = 0
        """The number of times that the process has been started."""
        self._process: trio.Process | None = None
        self._ready = False
        self._received = bytearray()
        self._base_bytes = 0
        self._shard: RunShard | None = None

    @property
    def alive(self) -> bool:
        """Whether the process is running and has finished loading its libraries."""
        return self._ready and self._process is not None and self._process.poll() is None

    async def start(self) -> None:
        """Start the process unless it is alive, and wait until it is ready.

        Raises:
            MeshError: "crashed" if the process stalls or dies while starting.
        """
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
            message = f"a worker stalled for {STALL_S:g} s at startup; is this machine overloaded?"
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
        """Send the worker a shard to run, after resetting its stderr and memory baseline.

        Raises:
            MeshError: If the worker has died, with a code as in `receive`.
        """
        assert self._process is not None and self._process.stdin is not None
        self._shard = assignment.shard
        for path in (self._errors, self.run_folder.stderr):
            if _size(path):
                os.truncate(path, 0)
        if assignment.shard.kind != "command":
            with contextlib.suppress(psutil.Error):  # if it has exited, the send reports that
                self._base_bytes = self._watched.memory_info().rss
        try:
            await self._process.stdin.send_all(encode_message(assignment))
        except trio.BrokenResourceError:
            raise await self._exit_error() from None

    async def receive(self) -> ShardFinished:
        """Wait for the worker's next reply. Cancelling the wait loses no data.

        Raises:
            MeshError: "memory-limit" if the worker died for lack of memory, or "crashed" if it died
                otherwise.
        """
        assert self._process is not None and self._process.stdout is not None
        while (answer := take_answer(self._received)) is None:
            data = await self._process.stdout.receive_some()
            if not data:
                raise await self._exit_error()
            self._received += data
        return answer

    async def throttle(self, seconds: float) -> None:
        """Suspend the worker and its descendants for `seconds`, to throttle a hot node."""
        assert self._process is not None
        suspended: list[psutil.Process] = []
        with contextlib.suppress(psutil.Error):  # one of the processes has just exited
            processes = [self._watched]
            if self._shard is not None and self._shard.kind == "command":
                processes += await trio.to_thread.run_sync(self._watched.children, True)
            for process in processes:
                process.suspend()
                suspended.append(process)
        try:
            await trio.sleep(seconds)
        finally:
            for process in suspended:
                with contextlib.suppress(psutil.Error):
                    process.resume()

    def used_bytes(self) -> int:
        """Return the growth in the worker's own resident memory since the shard began."""
        assert self._process is not None
        return resident_bytes(self._process.pid) - self._base_bytes

    def stderr(self, offset: int, length: int) -> bytes:
        """Return up to `length` bytes of the running program's stderr, starting at `offset`."""
        if _size(self.run_folder.stderr) <= offset:
            return b""
        try:
            with self.run_folder.stderr.open("rb") as file:
                file.seek(offset)
                return file.read(length)
        except OSError:  # it has written nothing yet
            return b""

    async def kill(self) -> None:
        """Kill the worker and its descendants, reap it, and remove its folder.

        The cleanup is shielded from cancellation.
        """
        process = self._process
        self._process = None
        self._ready = False
        if process is None:
            return
        assert process.stdin is not None and process.stdout is not None
        with trio.CancelScope(shield=True):
            await process.stdin.aclose()
            if self._shard is not None and self._shard.kind == "command":
                # On EOF the worker kills *and reaps* its command's processes, so give it time.
                with trio.move_on_after(_GRACE_S):
                    await process.wait()
            _kill_tree(process)
            await process.wait()
            await process.stdout.aclose()
            await trio.to_thread.run_sync(_remove, self.folder)
        self._shard = None

    @cached_property
    def _errors(self) -> Path:
        """The file that captures the stderr of the worker itself, as opposed to its program."""
        return self.folder.with_name(self.folder.name + ".stderr")

    async def _exit_error(self) -> MeshError:
        """Return an error that explains the worker's death, from its exit status and stderr."""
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
                how += ", sent by a user or by the kernel's out-of-memory killer"
        else:
            how = f"ended with exit code {status}"
        last = text.splitlines()[-1] if text else ""
        return MeshError("crashed", f"the worker {how}" + (f": {last}" if last else ""))


def worker_environment(folder: Path) -> dict[str, str]:
    """Return the environment of a worker process whose home is `folder`.

    The daemon's environment may hold secrets, so only its GPU and telemetry settings are inherited.
    """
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
    except (psutil.Error, OSError):  # out of file descriptors: kill only the process group
        descendants = []
    with contextlib.suppress(ProcessLookupError, PermissionError):  # macOS: it has just exited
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
