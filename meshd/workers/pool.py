"""Shards in worker processes: one `WorkerPool` a process, one `ShardExecutor` a daemon.

The pool starts its workers with the first shards (or in `start_all`), keeps them running, kills a
worker that exceeds a limit of its shard, and starts another. Each run ends in exactly one
`ShardFinished`. Its codes:

"ok", "stopped", "wall-limit", "memory-limit", "output-limit", "fuel-limit", "bad-model",
"bad-module", "bad-input", "unknown-import", "wasm-failed", "command-failed", "no-accelerator",
"command-not-allowed", "blob-missing", "executor-full", "crashed", and for an output that cannot
be kept "store-full", "store-failed" or "blob-too-large".

One run is a `_Run`, from the queue to its output in the store. While a program runs, a
`CheckpointWatcher` copies the states that it saves.
"""

from __future__ import annotations

import contextlib
import os
import stat
from collections import deque
from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, TypeAlias

import trio

from meshd.adapters.blob_store import BlobStore, name_file
from meshd.adapters.processes import usable_cores
from meshd.core import Event, RunShard, ShardCheckpointed, ShardFinished, ShardLogged
from meshd.workers.pipe import Assignment
from meshd.workers.process import WorkerProcess
from meshd.workers.scratch import scratch_folder
from protocols.bounds import PUSHED_BYTES_MAX, STDERR_CHARACTERS_MAX
from protocols.errors import MeshError
from protocols.types import SECOND, Cid, Duration

if TYPE_CHECKING:
    from trio_typing import TaskStatus

Post: TypeAlias = Callable[[Event], None]
InjectUpset: TypeAlias = Callable[[Path, ShardFinished], ShardFinished]
"""A laboratory's change to an output, made in a thread before it is hashed; returns how the run
ended."""

QUEUE_MAX = 1024
ENDING_MAX = 16
"""Runs that have ended and whose outputs are not stored yet: a slow disk slows the workers."""

STDERR_BYTES_MAX = 65_536
"""Of one run, posted as `ShardLogged`."""

FILES_MAX = 1_000
"""That a program may keep in its folder at a time."""

_CHECK_S = 0.05
"""Between two checks of the memory and disk of a running worker."""
_STDERR_S = 0.5
"""Between two looks at the standard error of a program."""
_GRACE_S = {"wasm": 0.5}
"""A module ends itself at its wall limit: a killed worker would have to start and compile again."""
_STOPPED = ("stopped", "it was stopped on request")
_UNRELIABLE = frozenset({"memory-limit", "crashed"})
"""After these a process may live, but failed allocations leave native libraries in odd states."""


class ShardExecutor:
    """`ExecutorPort` of one daemon over the pool that it shares with others."""

    def __init__(
        self,
        pool: WorkerPool,
        blobs: BlobStore,
        post: Post,
        allow_commands: bool = False,
        inject_upset: InjectUpset | None = None,
        accelerators: tuple[str, ...] = (),
    ) -> None:
        self.pool = pool
        self.accelerators = accelerators
        self.blobs = blobs
        self.post = post
        self.allow_commands = allow_commands
        self.inject_upset = inject_upset
        self._runs: dict[str, _Run] = {}

    def run(self, shard: RunShard) -> None:
        """Queue it. A second order for a run that is still going changes nothing."""
        if shard.run in self._runs:
            return
        if shard.kind == "command" and not self.allow_commands:
            message = "this daemon runs no commands; its operator may allow them"
            self.post(ShardFinished(shard.run, "command-not-allowed", message))
            return
        run = _Run(
            shard, self.blobs, self._post, self._finish, self.inject_upset, self.accelerators
        )
        if not self.pool.offer(run):
            message = f"{self.pool.queue_max} shards are waiting already"
            self.post(ShardFinished(shard.run, "executor-full", message))
            return
        self._runs[shard.run] = run

    def stop(self, run: str) -> None:
        """Remove a run from the queue, or kill its worker; nothing if it has ended."""
        if run in self._runs:
            self.pool.cancel(self._runs[run])

    def close(self) -> None:
        """Stop every run and post nothing: the daemon is shutting down."""
        self.post = _discard
        for run in list(self._runs):
            self.stop(run)

    def _post(self, event: Event) -> None:
        self.post(event)  # as it is now: `close` replaces it

    def _finish(self, finished: ShardFinished) -> None:
        del self._runs[finished.run]
        self.post(finished)


def _discard(_event: Event) -> None:
    """Takes the events of a daemon that is shutting down."""


class WorkerPool:
    """`size` worker processes, by default one a processor, that serve a bounded queue in order.

    `busy` is entered while a worker starts or runs: a simulation stops its clock meanwhile.
    """

    def __init__(
        self,
        size: int | None = None,
        queue_max: int = QUEUE_MAX,
        scratch: Path | None = None,
        busy: Callable[[], AbstractContextManager[None]] = contextlib.nullcontext,
    ) -> None:
        self.size = size or usable_cores()
        self._busy = busy
        self.queue_max = queue_max
        self._scratch = scratch
        self._queue: deque[_Run] = deque()
        self._workers: list[WorkerProcess] = []
        self._idle = trio.lowlevel.ParkingLot()
        self._keep_started = False
        self._started = trio.lowlevel.ParkingLot()
        self._ending = trio.Semaphore(ENDING_MAX)
        self._start_failure: MeshError | None = None

    @property
    def waiting(self) -> int:
        """Shards that no worker has taken yet."""
        return len(self._queue)

    @property
    def ready(self) -> int:
        """Worker processes that are alive, their libraries loaded."""
        return sum(worker.alive for worker in self._workers)

    async def start_all(self) -> None:
        """Start every worker now and return when all are ready. Raises MeshError "crashed"."""
        self._keep_started = True
        self._start_failure = None
        self._idle.unpark_all()
        while not self._workers or self.ready < self.size:
            await self._started.park()
            if self._start_failure is not None:
                raise self._start_failure

    async def run(self, *, task_status: TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve until cancelled; then every worker is killed and reaped, and nothing is posted."""
        with scratch_folder("meshd-workers", self._scratch) as folder:
            self._workers = [WorkerProcess(folder / str(number)) for number in range(self.size)]
            try:
                async with trio.open_nursery() as nursery:
                    for worker in self._workers:
                        nursery.start_soon(self._attend, worker, nursery)
                    task_status.started()
            finally:
                self._workers = []

    def offer(self, run: _Run) -> bool:
        """Queue a run; False when the queue is full."""
        if len(self._queue) >= self.queue_max:
            return False
        self._queue.append(run)
        self._idle.unpark()
        return True

    def cancel(self, run: _Run) -> None:
        """End a queued run now, and a running one as soon as its worker is dead."""
        run.stopped = True
        if run in self._queue:
            self._queue.remove(run)
            run.finish(run.ended(*_STOPPED))
        else:
            run.scope.cancel()

    async def _attend(self, worker: WorkerProcess, nursery: trio.Nursery) -> None:
        """Give one worker its runs; replace its process when that is gone or unreliable."""
        try:
            while True:
                if (self._keep_started or worker.starts) and not worker.alive:
                    await self._start(worker)
                if not self._queue:
                    await self._idle.park()
                    continue
                run = self._queue.popleft()
                with contextlib.ExitStack() as cleanup:
                    cleanup.enter_context(self._busy())
                    cleanup.callback(run.remove_output)
                    finished = await run.run_in(worker)
                    if finished.code in _UNRELIABLE:
                        await worker.kill()
                    if finished.data is not None:
                        run.finish(run.hold_output(finished, finished.data))
                        continue
                    await self._ending.acquire()
                    nursery.start_soon(self._end, run, finished, cleanup.pop_all())
        finally:
            await worker.kill()

    async def _end(self, run: _Run, finished: ShardFinished, cleanup: contextlib.ExitStack) -> None:
        """Store the output and report the end, while the worker has its next run."""
        with cleanup:
            try:
                finished = await run.store_output(finished)
            finally:
                self._ending.release()
            run.finish(finished)

    async def _start(self, worker: WorkerProcess) -> None:
        try:
            with self._busy():
                await worker.start()
        except (MeshError, OSError) as error:
            # The next shard tries again, and reports a failure.
            self._start_failure = _worker_failure(error)
        self._started.unpark_all()


def _worker_failure(error: MeshError | OSError) -> MeshError:
    """Why a worker cannot run; the machine itself may be out of files or processes."""
    if isinstance(error, MeshError):
        return error
    return MeshError("crashed", f"this machine refuses what a worker needs: {error}")


@dataclass(slots=True, eq=False)
class _Run:
    """One run of a shard on its way through the pool."""

    shard: RunShard
    blobs: BlobStore
    post: Post
    finish: Callable[[ShardFinished], None]
    inject_upset: InjectUpset | None = None
    accelerators: tuple[str, ...] = ()
    stopped: bool = False
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    output: Path | None = None
    """Where the output is until the store has it."""
    stderr_bytes: int = 0
    stdout_bytes: int = 0
    """What was posted of each."""

    def ended(self, code: str, message: str, wall_ns: Duration = 0) -> ShardFinished:
        return ShardFinished(self.shard.run, code, message, wall_ns=wall_ns)

    async def run_in(self, worker: WorkerProcess) -> ShardFinished:
        """Run the shard to its end, whatever that is. The output is not stored yet."""
        names = tuple(dict.fromkeys(self.shard.cids))
        try:
            await worker.start()
            if not self.blobs.are_on_disk(names):
                await trio.to_thread.run_sync(self.blobs.flush)
            self.output = self.blobs.fresh_path()
            is_plain = self.inject_upset is None and not self.shard.options.live_output
            with self.blobs.using(*names) as paths:
                files = dict(zip(names, map(str, paths), strict=True))
                await worker.send(
                    Assignment(self.shard, files, str(self.output), self.accelerators, is_plain)
                )
                return await self._watch(worker)
        except (MeshError, OSError) as error:
            failure = _worker_failure(error)
            return self.ended(failure.code, failure.message)

    async def _watch(self, worker: WorkerProcess) -> ShardFinished:
        """The worker's answer, or why it was killed before it gave one."""
        shard = self.shard
        begun = trio.current_time()
        deadline = begun + shard.wall_ns / SECOND + _GRACE_S.get(shard.kind, 0.0)
        checkpoints = CheckpointWatcher(shard, self.blobs, self.post, begun)
        stderr_due = begun + _CHECK_S
        while True:
            now = trio.current_time()
            if shard.checkpoint_ns:
                await checkpoints.poll(worker.run_folder.state, now)
            if now >= stderr_due:
                self._post_logs(worker)
                stderr_due = now + _STDERR_S
            reason = self._reason_to_kill(worker, now, begun, deadline)
            if reason is not None:
                self._post_logs(worker)
                await worker.kill()
                return self.ended(*reason, wall_ns=round((now - begun) * SECOND))
            self.scope = trio.CancelScope(deadline=min(deadline, now + _CHECK_S))
            with self.scope:
                finished = await worker.receive()
            if not self.scope.cancelled_caught:
                self._post_logs(worker)
                return finished
            if shard.speed < 1 and not self.stopped:
                await worker.throttle(_CHECK_S * (1 / shard.speed - 1))

    def _reason_to_kill(
        self, worker: WorkerProcess, now: float, begun: float, deadline: float
    ) -> tuple[str, str] | None:
        """Code and message if the run was stopped or exceeds a limit."""
        shard = self.shard
        if self.stopped:
            return _STOPPED
        if now >= deadline:
            return "wall-limit", f"it was killed at its limit of {shard.wall_ns / SECOND:g} s"
        if now < begun + _CHECK_S / 2:
            return None
        if worker.used_bytes() > shard.memory_bytes:
            limit = f"{shard.memory_bytes / 1e6:.0f} MB of memory"
            return "memory-limit", f"it was killed above its limit of {limit}"
        if worker.exceeds_disk_limits(FILES_MAX):
            return (
                "output-limit",
                "it was killed as it left more files, or larger ones, than it may",
            )
        return None

    def _post_logs(self, worker: WorkerProcess) -> None:
        """Post what the program has written since the last call, up to a bound."""
        if self.shard.options.live_output and self.output is not None:
            self._post_stdout(self.output)
        while self.stderr_bytes < STDERR_BYTES_MAX:
            data = worker.stderr(self.stderr_bytes, STDERR_CHARACTERS_MAX)
            if not data:
                return
            self.stderr_bytes += len(data)
            full = self.stderr_bytes >= STDERR_BYTES_MAX
            note = "\n[what it writes from here on is not passed on]\n" if full else ""
            text = data.decode("utf-8", "replace")[: STDERR_CHARACTERS_MAX - len(note)] + note
            self.post(ShardLogged(self.shard.run, text))

    def _post_stdout(self, output: Path) -> None:
        with contextlib.suppress(OSError), output.open("rb") as file:  # it has not begun
            file.seek(self.stdout_bytes)
            while self.stdout_bytes < STDERR_BYTES_MAX and (
                data := file.read(STDERR_CHARACTERS_MAX)
            ):
                self.post(ShardLogged(self.shard.run, data.decode("latin-1"), self.stdout_bytes))
                self.stdout_bytes += len(data)

    def hold_output(self, finished: ShardFinished, data: bytes) -> ShardFinished:
        """How the run ended, for a small output that came with the worker's answer."""
        self.output = None
        try:
            return replace(finished, output=self.blobs.hold(data))
        except MeshError as error:
            return self.ended(error.code, error.message)

    async def store_output(self, finished: ShardFinished) -> ShardFinished:
        """How the run ended, once its output is hashed and in the store."""
        if finished.code != "ok" or self.output is None:
            return finished
        try:
            if self.inject_upset is not None:
                finished = await trio.to_thread.run_sync(self.inject_upset, self.output, finished)
            cid, data = await trio.to_thread.run_sync(self._adopt, self.output)
            return replace(finished, output=cid, data=data)
        except MeshError as error:
            return self.ended(error.code, error.message)

    def _adopt(self, output: Path) -> tuple[Cid, bytes | None]:
        """Move an output to the store, in a thread; returns the bytes of a small one as well."""
        try:
            cid, size = name_file(output)
            data = output.read_bytes() if size <= PUSHED_BYTES_MAX else None
        except OSError as error:
            raise MeshError("store-failed", f"cannot keep an output: {error}") from error
        if size > self.shard.output_bytes_max:
            message = f"the output is {size} bytes; the limit is {self.shard.output_bytes_max}"
            raise MeshError("output-limit", message)
        self.blobs.adopt(output, cid, size)
        return cid, data

    def remove_output(self) -> None:
        """Remove an output that the store has not taken."""
        if self.output is not None:
            with contextlib.suppress(OSError):
                self.output.unlink(missing_ok=True)


CHECKPOINT_PAUSE_MIN_S = 0.5
"""Between two copies of a state, however often its job asks for them."""

_COPY_BYTES = 1 << 20


class CheckpointWatcher:
    """Copies each new state that a program saves to the store, no more often than its job allows.

    A program writes its state beside out/state and renames it; a later run of the shard gets the
    newest as in/state. The file belongs to the program, so links are not followed, and no more is
    copied than the limit of its output.
    """

    def __init__(self, shard: RunShard, blobs: BlobStore, post: Post, begun: float) -> None:
        self._shard = shard
        self._blobs = blobs
        self._post = post
        self._pause_s = max(CHECKPOINT_PAUSE_MIN_S, shard.checkpoint_ns / SECOND)
        self._due = begun + self._pause_s
        self._last: tuple[int, int, int] | None = None
        """Inode, time of writing and size of the file copied last."""

    async def poll(self, state: Path, now: float) -> None:
        """Copy the state and post ShardCheckpointed, if there is a new one."""
        if not self._shard.checkpoint_ns or now < self._due:
            return
        self._due = now + self._pause_s
        target = self._blobs.fresh_path()
        try:
            if not await trio.to_thread.run_sync(self._copy, state, target):
                return
            cid, size = await trio.to_thread.run_sync(name_file, target)
            self._blobs.adopt(target, cid, size)
        except (OSError, MeshError) as error:
            text = f"[its state could not be kept: {error}]\n"
            self._post(ShardLogged(self._shard.run, text))
        else:
            self._post(ShardCheckpointed(self._shard.run, Cid(cid)))
        finally:
            target.unlink(missing_ok=True)

    def _copy(self, state: Path, target: Path) -> bool:
        """Whether there was a new state. Raises MeshError "output-limit"."""
        try:
            source = os.open(state, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
        except FileNotFoundError:  # the program has saved nothing yet
            return False
        with os.fdopen(source, "rb") as file:
            status = os.fstat(source)
            version = (status.st_ino, status.st_mtime_ns, status.st_size)
            if not stat.S_ISREG(status.st_mode) or version == self._last:
                return False
            self._last = version
            left = self._shard.output_bytes_max
            with target.open("wb") as copy:
                while data := file.read(_COPY_BYTES):
                    left -= len(data)
                    if left < 0:
                        message = f"it is beyond the limit of {self._shard.output_bytes_max} bytes"
                        raise MeshError("output-limit", message)
                    copy.write(data)
        return True
