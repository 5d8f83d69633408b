"""Takes one run of a shard through a worker: its start, its limits, its log and its output.

While a program runs, a `CheckpointWatcher` copies the checkpoints that it saves.
"""

import contextlib
import math
import os
import stat
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TypeAlias

import trio
from msgspec import UNSET, UnsetType

from meshd.base.log_text import decode_excerpt, end_of_characters, log_chunks
from meshd.base.pauses import STALL_NS, PauseAwareTimer
from meshd.core import Event, RunShard, ShardFinished, ShardLogged
from meshd.host.adapters.blob_files import hash_file
from meshd.host.adapters.blob_store import BlobStore
from meshd.host.adapters.file_copy import append_file
from meshd.host.adapters.timeouts import real_now
from meshd.host.workers.accelerators import usable_accelerators
from meshd.host.workers.batches import RunBatches
from meshd.host.workers.checkpoint_watcher import CheckpointWatcher
from meshd.host.workers.child.limits import out_of_memory
from meshd.host.workers.child.passing_errors import shortage_in
from meshd.host.workers.child.run_folder import text_end
from meshd.host.workers.compiled_modules import CompiledModules
from meshd.host.workers.gpus.lender import DeviceLender, DeviceLoan
from meshd.host.workers.host_network import HostNetwork, NetworkUser
from meshd.host.workers.output_files import store_outputs
from meshd.host.workers.pipe import LISTENING, NOT_LOADED, UNLOADABLE, Assignment
from meshd.host.workers.prepared_commands import prepared_command
from meshd.host.workers.process import WorkerProcess
from meshd.host.workers.pythons import NodePythons
from meshd.host.workers.run_blobs import RunBlobs, program_of
from meshd.host.workers.stderr_log import STDERR_BYTES_MAX, StderrLog
from meshd.host.workers.warm_workers import WarmWorker
from protocols.bounds import BLOB_BYTES_MAX, PUSHED_BYTES_MAX, STDERR_CHARACTERS_MAX
from protocols.errors import MeshError
from protocols.fixed_texts import tail_heading
from protocols.job import TURN_STDERR_MAX, stderr_end
from protocols.jobspec import STOP_GRACE_S, has_grace_period
from protocols.types import SECOND, Cid, Duration

Post: TypeAlias = Callable[[Event], None]
InjectUpset: TypeAlias = Callable[[Path, ShardFinished], ShardFinished]
"""A fault-injection hook that simulates a radiation upset by corrupting a shard's output file.

It runs in a thread before the output is hashed, and returns the `ShardFinished` to report.
"""

TURN_GRACE_S = 0.5
"""Time between the stop signal of a timed-out turn and SIGKILL, during which other callers wait."""

_END_BYTES = 4_000
"""Number of bytes at the end of each of an unfinished program's streams that go to its log."""

_CHECK_S = 0.05
"""Interval between checks of a model's or a module's memory, and between pauses on a hot node.

The processes of a command are watched by its worker, so they cost the daemon nothing.
"""
_STDERR_S = 0.5
"""Interval at which a running program's stderr is polled for new output."""
_GRACE_S = {"wasm": 0.5}
"""Extra time past the wall-clock limit before the pool kills a worker, by kind of shard.

A worker interrupts WebAssembly itself, which avoids restarting the worker and recompiling.
"""
STOPPED = ("stopped", "it was stopped on request")
"""The code and message of a run that was stopped on request."""


@dataclass(slots=True, eq=False)
class ShardRun:
    """The state of one run of a shard, from the queue until its output is stored."""

    shard: RunShard
    blobs: BlobStore
    modules: CompiledModules
    pythons: NodePythons
    post: Post
    finish: Callable[[ShardFinished], None]
    network: HostNetwork
    batches: RunBatches
    gpus: DeviceLender
    inject_upset: InjectUpset | None = None
    accelerators: tuple[str, ...] = ()
    has_live_logs: bool = True
    node_name: str = ""
    stopped: bool = False
    paused: bool = False
    awaits_disk: bool = False
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    """The cancel scope of the current wait for the worker; cancelling it forces a check."""
    output: Path | None = None
    """The temporary path of the output until it is moved into the blob store."""
    archive: Path | None = None
    """The temporary path of the archive of the program's other files, if it left any."""
    stderr: StderrLog = field(default_factory=StderrLog)
    """The position up to which the program's stderr has been posted."""
    stdout_bytes: int = 0
    """The number of bytes of the program's live stdout that have been posted."""
    worker: WorkerProcess | None = None
    """The worker that runs the program, until the ends of its streams are posted."""
    turn_stderr: str = ""
    """The end of the stderr of a service's turn, once its program has ended."""
    peak_bytes: int | UnsetType = UNSET
    """The most that a model or a module was seen to hold, or UNSET before its first sample."""
    loan: DeviceLoan = field(default_factory=DeviceLoan)
    """The loan of the run's GPUs, which is empty until they have passed their check."""
    warm_worker: WarmWorker | None = None
    """The worker that outlasts this batch, if its job has an initializer."""

    def tail(self) -> str:
        """Post the program's new log output, and return the ends of what remains unposted."""
        if self.worker is None:
            return ""
        self._post_logs(self.worker)
        return "".join(self._ends(self.worker))

    def ended(self, code: str, message: str, wall_ns: Duration = 0) -> ShardFinished:
        """Return a `ShardFinished` for this run with the given code and no output."""
        return ShardFinished(self.shard.run, code, message, wall_ns=wall_ns)

    async def with_gpus(
        self, worker: WorkerProcess, attempt: Callable[[], Awaitable[ShardFinished]]
    ) -> ShardFinished:
        """Lend `worker` the run's GPUs, if any, while `attempt` runs the shard in it."""
        if not self.shard.gpus or self.shard.kind == "wasm":  # A module cannot reach a GPU.
            worker.gpus = ()
            return await attempt()
        warm = worker if self.shard.kind == "onnx" else self.warm_worker
        try:
            async with self.gpus.lend(self.shard.gpus, warm) as self.loan:
                self.loan.give_to(worker, lambda: self.scope.cancel())
                finished = await attempt()
        except MeshError as error:
            return self.ended(error.code, error.message)
        return self.loan.judge(finished)

    async def run_in(self, worker: WorkerProcess) -> ShardFinished:
        """Run the shard in `worker` and return its result, without storing the output."""
        names = tuple(dict.fromkeys(self.shard.cids))
        try:
            await worker.start()
            if not self.blobs.are_on_disk(names):
                self.awaits_disk = True
                await trio.to_thread.run_sync(self.blobs.flush)
                self.awaits_disk = False
            self.output = self.blobs.fresh_path()
            is_inline = self.inject_upset is None and not self.shard.options.live_output
            may_batch = is_inline and not self.stopped
            if may_batch and (early := await self.batches.run(worker, self.shard)):
                return self.ended(*STOPPED) if self.stopped else early
            with self.blobs.using(*names) as paths:
                files = dict(zip(names, map(str, paths), strict=True))
                task = Assignment(
                    self.shard,
                    files,
                    str(self.output),
                    usable_accelerators(self.accelerators, has_gpu=bool(worker.gpus)),
                    is_inline,
                    node_name=self.node_name,
                )
                finished = await self._assign(worker, task)
            if finished.code == "ok" and self.shard.kind != "onnx":
                finished = await self._take_archive(worker.run_folder.out_archive, finished)
            is_plain = finished.data is not None and not (self.archive or self.stderr.offset)
            self.batches.on_single_run(self.shard, finished.wall_ns, is_plain=is_plain)
            return finished
        except (MeshError, OSError) as error:
            failure = worker_failure(error)
            return replace(self.ended(failure.code, failure.message), peak_bytes=self.peak_bytes)

    async def _assign(self, worker: WorkerProcess, task: Assignment) -> ShardFinished:
        """Verify the blobs that the run will read, send the task, and return the reply."""
        shard = self.shard
        blobs = RunBlobs(self.blobs, shard)
        if shard.kind == "command" and (shard.options.python or shard.options.image):
            await self._unless_stopped(blobs.verify_direct)
            return await self._assign_prepared(worker, task, blobs)
        program = program_of(shard)
        if program in worker.programs:
            await self._unless_stopped(blobs.verify_direct)
            files = {cid: task.files[cid] for cid in blobs.direct}
            await worker.send(task._replace(files=files))
            if (finished := await self._watch(worker)).code != NOT_LOADED:
                return finished
            worker.programs.remove(program)
        await self._unless_stopped(blobs.verify_all)
        finished = await self._assign_unloaded(worker, task)
        if finished.code == "ok" and program is not None:
            worker.programs.append(program)
        return finished

    async def _unless_stopped(self, step: Callable[[], Awaitable[None]]) -> None:
        """Take a step before the program starts, and raise `MeshError` if the run is stopped."""
        with trio.CancelScope() as self.scope:
            if not self._interruption:
                await step()
        if self._interruption:
            raise MeshError(*self._interruption)

    @property
    def _interruption(self) -> tuple[str, str] | None:
        """The code and message of a run that was stopped or has lost its GPU, or else None."""
        if self.stopped:
            return STOPPED
        failure = self.loan.failure
        return None if failure is None else (failure.code, failure.message)

    async def _assign_unloaded(self, worker: WorkerProcess, task: Assignment) -> ShardFinished:
        """Run a shard whose program the worker must load.

        WebAssembly is compiled first, so the time and memory for that are not the shard's.
        """
        shard = self.shard
        if shard.kind == "wasm" and shard.model is not None:
            cids = shard.options.parts.get(shard.model, (shard.model,))
            parts = [Path(task.files[cid]) for cid in cids]
            for _ in range(2):  # the second attempt replaces cached code that cannot be loaded
                compiled = None
                with trio.CancelScope() as self.scope:
                    if not self.stopped:
                        compiled = await self.modules.get(
                            shard.model, parts, counted=shard.fuel > 0
                        )
                if self.stopped:
                    return self.ended(*STOPPED)
                if compiled is None:
                    break
                await worker.send(task._replace(compiled=str(compiled)))
                finished = await self._watch(worker)
                if finished.code != UNLOADABLE:
                    return finished
                self.modules.discard(compiled)
        await worker.send(task)
        return await self._watch(worker)

    async def _assign_prepared(
        self, worker: WorkerProcess, task: Assignment, blobs: RunBlobs
    ) -> ShardFinished:
        """Run a command in its image or with its Python, building what the cache lacks."""
        async with contextlib.AsyncExitStack() as in_use:
            with trio.CancelScope() as self.scope:
                if not self._interruption:
                    command = await in_use.enter_async_context(
                        prepared_command(self.shard, task.files, self.pythons, blobs, self._log)
                    )
                    self._log(command.note)
            if self._interruption:
                return self.ended(*self._interruption)
            if self.warm_worker is not None:
                await self.warm_worker.hold(in_use.pop_all())
            await worker.send(task._replace(shard=command.shard), command.exposed, command.image)
            return await self._watch(worker)

    async def _take_archive(self, packed: Path, finished: ShardFinished) -> ShardFinished:
        """Move the archive of a program's files, if any, out of the reach of the next program."""
        if os.access(packed, os.F_OK):
            self.archive = self.blobs.fresh_path()
            try:
                await trio.to_thread.run_sync(move_by_copy, packed, self.archive)
            except OSError as error:
                return self.ended("store-failed", f"cannot store the files in out/: {error}")
        return replace(finished, out_files=())

    async def _watch(self, worker: WorkerProcess) -> ShardFinished:
        """Wait for the worker's reply, while enforcing limits and posting logs and checkpoints.

        If the run is stopped or exceeds a limit, kill the worker and return the reason instead.
        """
        user = NetworkUser(self.shard, self._log)
        self.worker = worker
        try:
            with self.network.joined(user):
                return await self._await_reply(worker, user)
        except MeshError:  # The worker has died.
            self._post_ends(worker)
            raise
        finally:
            self.worker = None

    async def _await_reply(self, worker: WorkerProcess, user: NetworkUser) -> ShardFinished:
        shard = self.shard
        begun = trio.current_time()
        limit = self._start_time_limit()
        checkpoints = CheckpointWatcher(shard, self.blobs, self.post, begun, self.gpus)
        stderr_due = begun + _CHECK_S
        while True:
            now = trio.current_time()
            if shard.checkpoint_ns:
                await checkpoints.poll(worker.run_folder, now)
            if now >= stderr_due:
                if self.has_live_logs:
                    self._post_logs(worker)
                stderr_due = now + _STDERR_S
            reason = await self._reason_to_kill(worker, now, begun, limit)
            if reason is not None:
                await self._end_program(worker)
                return self.ended(*reason, wall_ns=round((now - begun) * SECOND))
            if self.paused:
                with trio.CancelScope() as self.scope:
                    await worker.throttle(math.inf)
                continue
            deadline = (limit.next_deadline() or 0) / SECOND
            is_quiet = shard.kind == "command" and shard.speed >= 1
            self.scope = trio.CancelScope(
                deadline=min(deadline, stderr_due if is_quiet else trio.current_time() + _CHECK_S)
            )
            finished: ShardFinished | None
            with self.scope:
                finished = await worker.receive()
            if self.scope.cancelled_caught:
                # A turn of a busy event loop outlasts the wait, which then ends before it reads.
                finished = None if self.stopped else await worker.poll()
            if finished is None:
                if shard.speed < 1 and not self.stopped:
                    await worker.throttle(self._throttle_s)
            elif finished.code == LISTENING:
                self.network.on_listening(user, finished.message)
            elif finished.code == "ok":
                self._post_rest(worker)
                return finished
            else:
                self._post_ends(worker)
                return finished

    @property
    def _throttle_s(self) -> float:
        """Time for which a hot node suspends the worker after each `_CHECK_S` of work."""
        return _CHECK_S * max(0.0, 1 / self.shard.speed - 1)

    def _start_time_limit(self) -> PauseAwareTimer:
        """Start the run's time limit, which leaves out pauses of the daemon.

        The program may be frozen with the daemon, or wait for it.
        """
        limit_ns = self.shard.wall_ns + round(_GRACE_S.get(self.shard.kind, 0.0) * SECOND)
        tolerance_ns = STALL_NS + round(self._throttle_s * SECOND)
        return PauseAwareTimer(limit_ns, real_now(), tolerance_ns, round(_STDERR_S * SECOND))

    async def _end_program(self, worker: WorkerProcess) -> None:
        """Kill the worker, after a command's stop signal and grace period.

        The worker's reply is ignored, so a program that then exits with 0 has not succeeded.
        """
        if has_grace_period(self.shard.kind, self.shard.options) and self.loan.failure is None:
            is_awaited = self.shard.is_turn and not self.stopped
            with trio.move_on_after(TURN_GRACE_S if is_awaited else STOP_GRACE_S):
                await worker.stop_command()
        self._post_ends(worker)
        await worker.kill()

    async def _reason_to_kill(
        self, worker: WorkerProcess, now: float, begun: float, limit: PauseAwareTimer
    ) -> tuple[str, str] | None:
        """Return a code and message if the run was stopped or exceeds a limit, or else None."""
        shard = self.shard
        limit.advance(real_now())
        if shard.kind != "command" and now >= begun + _CHECK_S / 2:
            held_bytes, added_bytes = await trio.to_thread.run_sync(worker.used_bytes)
            self.peak_bytes = max(self.peak_bytes or 0, held_bytes)
            if added_bytes > shard.memory_bytes:
                return out_of_memory(shard.memory_bytes)
        if self._interruption:
            return self._interruption
        if limit.has_expired:
            return "wall-limit", f"it was killed at its limit of {shard.wall_ns / SECOND:g} s"
        return None

    def _post_logs(self, worker: WorkerProcess) -> None:
        """Post the program's new stderr and live stdout, up to `STDERR_BYTES_MAX` of each."""
        self._post_stdout(worker, has_ended=False)
        self._log(self.stderr.take_lines(worker.stderr, worker.stderr_size()))

    def _post_ends(self, worker: WorkerProcess) -> None:
        """Post the ends of the streams of a program that has failed or was stopped."""
        self.worker = None
        self._post_rest(worker)
        for text in self._ends(worker):
            self._log(text)

    def _post_rest(self, worker: WorkerProcess) -> None:
        """Post the rest of an ended program's log, and keep the end of a turn's stderr."""
        self._post_stdout(worker, has_ended=True)
        self._log(self.stderr.take_rest(worker.stderr, worker.stderr_size()))
        if self.shard.is_turn:
            data = worker.stderr_end(0, 4 * (TURN_STDERR_MAX + 1))  # A character has up to 4 bytes.
            self.turn_stderr = stderr_end(data.decode("utf-8", "replace"))

    def _ends(self, worker: WorkerProcess) -> list[str]:
        """Return the ends of the program's stderr and stdout, as far as they are not posted."""
        if self.shard.kind == "onnx" or self.shard.options.piped or self.output is None:
            return []
        errors = decode_excerpt(worker.stderr_end(self.stderr.offset, _END_BYTES))
        output = text_end(self.output, _END_BYTES, self.stdout_bytes, worker.open_stdout)
        return [
            f"{tail_heading(name)}{text.rstrip()}\n"
            for name, text in (("error", errors), ("output", output))
            if text.strip()
        ]

    def _log(self, text: str) -> None:
        for chunk in log_chunks(text):
            self.post(ShardLogged(self.shard.run, chunk))

    def _post_stdout(self, worker: WorkerProcess, *, has_ended: bool) -> None:
        """Post new live stdout, in chunks that a terminal can decode one by one."""
        if not self.shard.options.live_output or self.output is None:
            return
        with contextlib.suppress(OSError), worker.open_stdout(self.output) as file:  # if it exists
            while (room := STDERR_BYTES_MAX - self.stdout_bytes) > 0:
                file.seek(self.stdout_bytes)
                length = min(room, STDERR_CHARACTERS_MAX)
                data = file.read(length)
                data = self._showable(data, is_last=has_ended and len(data) < length)
                if not data:
                    return
                self.post(ShardLogged(self.shard.run, data.decode("latin-1"), self.stdout_bytes))
                self.stdout_bytes += len(data)

    def _showable(self, data: bytes, *, is_last: bool) -> bytes:
        """Return the start of a piece of live stdout that can be posted before the rest comes."""
        return data if is_last else data[: end_of_characters(data)]

    def hold_output(self, finished: ShardFinished, data: bytes) -> ShardFinished:
        """Give the blob store an output that came inline in the reply, and return the result."""
        self.output = None
        try:
            return replace(finished, output=self.blobs.hold(data))
        except MeshError as error:
            return self.ended(error.code, error.message)

    async def store_output(self, finished: ShardFinished) -> ShardFinished:
        """Hash the output file and move it into the blob store; return the run's final result."""
        if finished.code != "ok" or self.output is None:
            return finished
        if self.shard.options.publish:
            if self.inject_upset is not None:
                finished = await trio.to_thread.run_sync(self.inject_upset, self.output, finished)
            return await trio.to_thread.run_sync(
                store_outputs, self.shard, finished, self.output, self.archive, self.blobs
            )
        try:
            if self.archive is not None:
                files, _ = await trio.to_thread.run_sync(self._adopt, self.archive, BLOB_BYTES_MAX)
                size = self.blobs.size(files) or 0
                finished = replace(finished, out_files=(files,), out_files_bytes=size)
            if finished.data is not None:
                return replace(finished, output=self.blobs.hold(finished.data))
            if self.inject_upset is not None:
                finished = await trio.to_thread.run_sync(self.inject_upset, self.output, finished)
            size_max = self.shard.output_bytes_max
            cid, data = await trio.to_thread.run_sync(self._adopt, self.output, size_max)
            return replace(finished, output=cid, data=data)
        except MeshError as error:  # The node still releases an archive that was stored.
            return replace(self.ended(error.code, error.message), out_files=finished.out_files)

    def _adopt(self, output: Path, size_max: int) -> tuple[Cid, bytes | None]:
        """Move an output into the blob store; return its CID, and its bytes if it is small.

        This blocks on the disk, so it must run in a thread.
        """
        try:
            cid, size, checksums = hash_file(output)
            data = output.read_bytes() if size <= PUSHED_BYTES_MAX else None
        except OSError as error:
            raise MeshError("store-failed", f"cannot store an output: {error}") from error
        if size > size_max:
            message = f"the output is {size} bytes; the limit is {size_max}"
            raise MeshError("output-limit", message)
        self.blobs.adopt(output, cid, size, checksums)
        return cid, data

    def remove_output(self) -> None:
        """Delete the run's temporary files, unless they have been moved into the blob store."""
        for path in filter(None, (self.output, self.archive)):
            with contextlib.suppress(OSError):
                path.unlink(missing_ok=True)


def worker_failure(error: MeshError | OSError) -> MeshError:
    """Convert an OSError to a `Shortage` or a "crashed" MeshError. A MeshError is unchanged."""
    if isinstance(error, MeshError):
        return error
    message = f"the operating system cannot run a worker: {error}"
    return shortage_in(error) or MeshError("crashed", message)


def move_by_copy(source: Path, target: Path) -> None:
    """Move a file from a worker's folder. A copy shares no inode with what a program can reach."""
    descriptor = os.open(source, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    with os.fdopen(descriptor, "rb") as file, target.open("w+b") as copy:
        source.unlink()
        if not stat.S_ISREG(os.fstat(descriptor).st_mode):
            raise OSError("their archive is not a regular file")
        append_file(file, copy)
