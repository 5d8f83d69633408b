"""The entry point of a worker process, which the pool starts and kills.

The worker reads assignments from stdin, runs their shards one at a time, and replies on stdout (see
`meshd/host/workers/pipe.py`). The pool enforces the wall-clock limit, and `watch.py` most others.
"""

from __future__ import annotations

import os
import queue
import shutil
import socket
import sys
import threading
import time
from collections.abc import Callable
from contextlib import nullcontext, suppress
from dataclasses import replace
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO

import msgspec
from msgspec import UNSET

from meshd.base.distribution import has_runtime
from meshd.core.shard_runs import RunShard, ShardFinished
from meshd.core.shortage import Shortage
from meshd.host.workers.child import command, limits
from meshd.host.workers.child.answers import take_answers
from meshd.host.workers.child.kept_files import KEPT_S, KeptFiles
from meshd.host.workers.child.out_files import (
    names_in_work,
    pack_out_files,
    report_stray_files,
)
from meshd.host.workers.child.program_error import ProgramError
from meshd.host.workers.child.run_folder import PASSED_FOLDER, RUN_FOLDER, RunFolder
from meshd.host.workers.child.shard_blobs import ShardBlobs
from meshd.host.workers.child.staging import run_staged
from meshd.host.workers.child.warm_command import WarmCommand
from meshd.host.workers.child.watch import FileWatch, ResidentFileWatch
from meshd.host.workers.pipe import (
    BATCH_END,
    BATCH_RUN_NS,
    BROKER_OPTION,
    COMMANDS_OPTION,
    LISTENING,
    READY,
    STARTED,
    USER_NAMESPACE_OPTION,
    Assignment,
    encode_message,
    read_assignments,
)
from meshd.host.workers.sandbox.mounts import enter_user_namespace
from meshd.host.workers.sandbox.opened import DaemonFiles
from protocols.bounds import PUSHED_BYTES_MAX
from protocols.errors import MeshError
from protocols.job import TurnOutput
from protocols.jobspec import CPU

if TYPE_CHECKING:
    from wasmtime import Module
    from wasmtime.component import Component

    from meshd.host.workers.child.onnx import OnnxRunner
    from meshd.host.workers.child.wasm import WasmRunner

MESSAGE_CHARS_MAX = 1000
"""Maximum length of a failed shard's error message. A longer message loses its middle."""

MESSAGE_START_CHARS = 80
"""Length of the start that such a message keeps, because it says how the program has ended."""


def _shortened(message: str) -> str:
    """Return an error message of at most `MESSAGE_CHARS_MAX` characters."""
    if len(message) <= MESSAGE_CHARS_MAX:
        return message
    start = message[:MESSAGE_START_CHARS] + "..."
    return start + message[len(start) - MESSAGE_CHARS_MAX :]


def main() -> None:
    """Report readiness, then run assignments until stdin is closed."""
    limits.prepare_process()
    if USER_NAMESPACE_OPTION in sys.argv:
        enter_user_namespace()
    # Reply on a copy of stdout and send descriptor 1 to stderr, so prints cannot corrupt replies.
    stdout = os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)
    is_confined = sys.argv[1:2] == [BROKER_OPTION]
    files = DaemonFiles(socket.socket(fileno=int(sys.argv[2])) if is_confined else None)
    control = command.Control(
        lambda port: _send(stdout, ShardFinished("", LISTENING, str(port))),
        lambda: _send(stdout, ShardFinished("", STARTED)),
    )
    worker = Worker(Path.cwd(), files, control)
    worker.clear_leftovers()
    if COMMANDS_OPTION not in sys.argv:
        worker.load_runtimes()
    assignments: queue.SimpleQueue[Assignment] = queue.SimpleQueue()
    _send(stdout, ShardFinished("", READY))
    threading.Thread(target=_read_stdin, args=(assignments, control), daemon=True).start()
    run = partial(run_staged, worker.run, files=files) if is_confined else worker.run
    while True:
        try:
            task = assignments.get(timeout=KEPT_S if worker.kept else None)
        except queue.Empty:
            worker.clear_leftovers()
            continue
        _send(stdout, *(_run_batch(task, run, worker) if task.batch else [run(task)]))


def _run_batch(
    task: Assignment, run: Callable[[Assignment], ShardFinished], worker: Worker
) -> list[ShardFinished]:
    """Run a batch until its time is up or a shard is not a plain success; return the replies."""
    deadline = time.perf_counter_ns() + BATCH_RUN_NS
    replies = []
    for shard in task.batch:
        finished = run(
            task._replace(shard=replace(shard, wall_ns=min(shard.wall_ns, BATCH_RUN_NS)))
        )
        if finished.data is None or finished.wall_ns > shard.wall_ns or worker.has_side_outputs():
            break
        replies.append(replace(finished, out_files=()))
        if time.perf_counter_ns() > deadline:
            break
    return [*replies, ShardFinished("", BATCH_END)]


def _send(stdout: BinaryIO, *replies: ShardFinished) -> None:
    stdout.write(b"".join(map(encode_message, replies)))
    stdout.flush()


def _read_stdin(assignments: queue.SimpleQueue[Assignment], control: command.Control) -> None:
    """Queue assignments from stdin; when it closes, kill all descendants and exit at once.

    A closed stdin means that the daemon has died or is stopping this worker.
    """
    status = 1
    try:
        for assignment in read_assignments(sys.stdin.buffer):
            if assignment is None:
                control.must_stop = True
            else:
                assignments.put(assignment)
        status = 0
    except msgspec.DecodeError as error:
        sys.stderr.write(f"an assignment cannot be read: {error}\n")
    finally:  # exit on any error, because a worker that stops reading cannot be told to stop
        command.kill_descendants()
        os._exit(status)


class Worker:
    """Runs one shard at a time, and caches recently used models and WebAssembly modules."""

    def __init__(
        self, scratch: Path, files: DaemonFiles, control: command.Control | None = None
    ) -> None:
        self._control = control or command.Control(lambda _port: None)
        self._run_folder = RunFolder(scratch / RUN_FOLDER)
        self._files = files
        self._warm = WarmCommand(self._run_folder, self._control)
        self.kept: KeptFiles | None = None
        """The job's files that the latest run has left in place for the next one, if any."""

    def clear_leftovers(self) -> None:
        """Remove kept files, and those that a killed worker's program has made hard to delete."""
        self.kept = None
        self._run_folder.clear()

    def has_side_outputs(self) -> bool:
        """Return whether the latest program has written to stderr, or has left files in `out/`."""
        folder = self._run_folder
        return folder.stderr.stat().st_size > 0 or os.access(folder.out_archive, os.F_OK)

    def load_runtimes(self) -> None:
        """Import the installed runtimes now, so that no shard's limits have to cover that."""
        if has_runtime("onnx"):
            _ = self._models
        if has_runtime("wasm"):
            _ = self._modules

    @cached_property
    def _models(self) -> OnnxRunner:
        from meshd.host.workers.child.onnx import OnnxRunner  # a small worker forks commands faster

        return OnnxRunner()

    @cached_property
    def _modules(self) -> WasmRunner:
        from meshd.host.workers.child.wasm import WasmRunner

        return WasmRunner()

    def run(self, assignment: Assignment) -> ShardFinished:
        """Run a shard and return its result, with an error code if it failed.

        Any exception that escapes from here crashes the worker.
        """
        shard = assignment.shard
        output = Path(assignment.output)
        blobs = ShardBlobs(
            assignment.files, shard.options.parts, self._files, assignment.contents or {}
        )
        if self.kept and not (self.kept.are_for(shard) and self.kept.are_unchanged()):
            self.clear_leftovers()
        begun = time.perf_counter_ns()
        self._control.peak_bytes = None
        try:
            finished = self._run_by_kind(assignment, blobs, output)
            size = output.stat().st_size
            data = None
            if assignment.inline and size <= min(PUSHED_BYTES_MAX, shard.output_bytes_max):
                data = output.read_bytes()
                output.unlink()
            finished = replace(finished, output_bytes=size, data=data)
        except MeshError as error:
            finished = ShardFinished(shard.run, error.code, _shortened(error.message))
            if shard.is_turn and isinstance(error, ProgramError):
                finished = replace(finished, turn_fault=error.fault)
            if isinstance(error, Shortage):
                finished = replace(finished, peak_bytes=self._control.peak_bytes or UNSET)
        except OSError as error:  # a disk error, since malformed inputs raise MeshError
            message = f"a worker cannot read or write: {error}"
            finished = ShardFinished(shard.run, "store-failed", message)
        except MemoryError as error:
            reason = limits.out_of_memory(shard.memory_bytes)
            if shard.gpus and isinstance(error, limits.GpuMemoryError):
                reason = limits.out_of_gpu_memory(shard.gpus.memory_mb)
            finished = ShardFinished(shard.run, *reason)
        finished = replace(finished, wall_ns=time.perf_counter_ns() - begun)
        if self.kept and not (finished.code == "ok" and self.kept.look_unchanged()):
            self.kept = None
        if not shard.warm:  # Its process may still live there.
            self._run_folder.clear(self.kept.tops if self.kept else ())
        return finished

    def _run_by_kind(
        self, assignment: Assignment, blobs: ShardBlobs, output: Path
    ) -> ShardFinished:
        shard = assignment.shard
        if shard.kind == "onnx":
            return self._run_model(assignment, blobs)
        if assignment.resident is not None:
            return self._run_resident(assignment, blobs, output)
        if shard.warm:
            is_urgent = self._warm.run(assignment, blobs, output)
            return ShardFinished(shard.run, "ok", urgent=is_urgent or UNSET)
        return self._run_program(assignment, blobs, output)

    def _run_model(self, assignment: Assignment, blobs: ShardBlobs) -> ShardFinished:
        from meshd.host.workers.child.onnx import choose_accelerators
        from meshd.host.workers.child.sketch import sketch_of

        shard = assignment.shard
        folder = self._run_folder.folder
        model = shard.model
        wanted = shard.options.accelerator
        if model is None or not shard.inputs:
            raise MeshError("bad-input", "an onnx shard needs a model and an input")

        def model_file() -> Path:
            """Copy the model and its files to their own folder, since a model can read siblings."""
            for path, cid in shard.files:
                blobs.copy([cid], folder / "model" / path)
            return blobs.copy([model], folder / "model" / f"{model}.onnx")

        choices = choose_accelerators(wanted, assignment.accelerators)
        # GPU drivers map far more than they use, so rely on the pool's check of resident memory.
        with limits.memory(shard.memory_bytes) if choices == (CPU,) else nullcontext():
            inputs = [blobs.whole(cid, folder) for cid in shard.inputs]
            key = (model, shard.files)
            outputs = self._models.run(key, model_file, inputs, choices, shard.cores or 1)
            outputs.write(Path(assignment.output), shard.output_bytes_max)
            sketch = sketch_of(outputs.arrays) if shard.sketch else None
        used = UNSET if wanted == CPU else outputs.accelerator
        return ShardFinished(shard.run, "ok", sketch=sketch, accelerator=used)

    def _run_program(
        self, assignment: Assignment, blobs: ShardBlobs, output: Path
    ) -> ShardFinished:
        """Run a command or a WebAssembly module in the run folder, and collect what it wrote."""
        shard = assignment.shard
        folder = self._run_folder
        is_command = shard.kind == "command"
        folder.place_inputs(shard, blobs)
        if self.kept is None:
            folder.place_files(shard, blobs)
            self.kept = folder.record_files(shard)
        prepared = names_in_work(folder) if is_command else set()
        if assignment.confinement is not None and assignment.confinement.image is not None:
            prepared |= assignment.confinement.image.provided_names()
            shared = (*assignment.confinement.read_only, *assignment.confinement.writable)
            prepared |= {os.fsdecode(path).split("/")[1] for path in shared}
        folder.unpack_passed(shard, blobs, prepared)
        if shard.passed_files:
            prepared.add(PASSED_FOLDER)
        files = FileWatch(shard, folder, output)
        try:
            if is_command:
                shard = command.with_variables(assignment)
                confinement = assignment.confinement
                lent = assignment.lent
                command.run(shard, folder, output, files, confinement, self._control, lent)
            else:
                module = self._load_module(shard, blobs, assignment.compiled)
                self._modules.run(module, shard, folder, output, files)
        finally:
            files.finish()  # a limit takes precedence over the failure that it caused
        folder.out_archive.unlink(missing_ok=True)
        turn = TurnOutput(take_answers(folder)) if shard.is_turn else UNSET
        if not is_command and not any(folder.out.iterdir()):  # A module can write nowhere else.
            return ShardFinished(shard.run, "ok", turn=turn)
        folder.collect(output)
        is_urgent = folder.take_urgent_mark()
        pack_out_files(folder)
        if is_command:
            report_stray_files(folder, prepared)
        return ShardFinished(shard.run, "ok", urgent=is_urgent or UNSET, turn=turn)

    def _run_resident(
        self, assignment: Assignment, blobs: ShardBlobs, output: Path
    ) -> ShardFinished:
        """Run a resident program until it ends. It has no result to collect."""
        resident = assignment.resident
        assert resident is not None
        shard = command.with_variables(assignment)
        folder = self._run_folder
        folder.prepare(shard, blobs)
        lasting = Path(os.fsdecode(resident.folder))
        files = ResidentFileWatch(shard, folder, output, lasting, resident.account)
        confinement = assignment.confinement
        try:
            command.run(shard, folder, output, files, confinement, self._control, resident)
        finally:
            files.finish()  # a limit takes precedence over the failure that it caused
        return ShardFinished(shard.run, "ok")

    def _load_module(
        self, shard: RunShard, blobs: ShardBlobs, compiled: str | None
    ) -> Module | Component:
        """Return a shard's WebAssembly module, reading its files only if it is not in memory."""
        if shard.model is None:
            raise MeshError("bad-module", "a wasm shard needs a module")
        if (module := self._modules.loaded(shard)) is not None:
            return module
        folder = self._run_folder.folder
        source = blobs.whole(shard.model, folder)
        if compiled is not None and not self._files.are_visible:
            copy = folder / "compiled"
            with suppress(OSError), self._files.read(compiled) as code, copy.open("wb") as file:
                shutil.copyfileobj(code, file)  # if this fails, `load` reports `UNLOADABLE`
            compiled = str(copy)
        return self._modules.load(shard, source, compiled)
