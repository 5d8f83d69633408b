"""One worker process: `python -P -m meshd.workers.child.main`, started and killed by the pool.

It runs the shards of the assignments on stdin, one after the other, and answers on stdout
(`meshd/workers/pipe.py`). The pool enforces the limit of wall-clock time.
"""

from __future__ import annotations

import os
import queue
import sys
import threading
import time
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from typing import BinaryIO

import msgspec
from msgspec import UNSET

from meshd.core import RunShard, ShardFinished
from meshd.workers.child import command, limits
from meshd.workers.child.onnx import OnnxRunner, choose_accelerators
from meshd.workers.child.run_folder import RUN_FOLDER, RunFolder
from meshd.workers.child.shard_blobs import ShardBlobs
from meshd.workers.child.sketch import sketch_of
from meshd.workers.child.wasm import WasmRunner
from meshd.workers.pipe import READY, Assignment, encode_message, read_assignments
from protocols.bounds import PUSHED_BYTES_MAX
from protocols.errors import MeshError
from protocols.jobspec import CPU

MESSAGE_CHARS_MAX = 1000


def main() -> None:
    """Serve until stdin ends."""
    limits.prepare_process()
    # Libraries that print must not corrupt the answers: these move away from descriptor 1.
    stdout = os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)
    worker = Worker(Path.cwd())
    assignments: queue.SimpleQueue[Assignment] = queue.SimpleQueue()
    _send(stdout, ShardFinished("", READY))
    threading.Thread(target=_read_stdin, args=(assignments,), daemon=True).start()
    while True:
        _send(stdout, worker.run(assignments.get()))


def _send(stdout: BinaryIO, finished: ShardFinished) -> None:
    stdout.write(encode_message(finished))
    stdout.flush()


def _read_stdin(assignments: queue.SimpleQueue[Assignment]) -> None:
    """Queue assignments. When stdin ends the daemon is gone: exit at once, with all descendants."""
    status = 1
    try:
        for assignment in read_assignments(sys.stdin.buffer):
            assignments.put(assignment)
        status = 0
    except msgspec.DecodeError as error:
        sys.stderr.write(f"an assignment cannot be read: {error}\n")
    finally:  # whatever was raised: a worker that no longer reads could not be stopped
        command.kill_descendants()
        os._exit(status)


class Worker:
    """Runs one assignment at a time; keeps recently used models loaded."""

    def __init__(self, scratch: Path) -> None:
        self._run_folder = RunFolder(scratch / RUN_FOLDER)
        self._models = OnnxRunner()
        self._modules = WasmRunner()

    def run(self, assignment: Assignment) -> ShardFinished:
        """Run a shard and report its end. What is raised past here is a crash."""
        shard = assignment.shard
        output = Path(assignment.output)
        blobs = ShardBlobs(assignment.files, shard.options.parts)
        begun = time.perf_counter_ns()
        finished = ShardFinished(shard.run, "ok")
        try:
            if shard.kind == "onnx":
                finished = self._run_model(assignment, blobs)
            else:
                self._run_program(shard, blobs, output)
            size = output.stat().st_size
            data = None
            if assignment.inline and size <= min(PUSHED_BYTES_MAX, shard.output_bytes_max):
                data = output.read_bytes()
                output.unlink()
            finished = replace(finished, output_bytes=size, data=data)
        except MeshError as error:
            finished = ShardFinished(shard.run, error.code, error.message[-MESSAGE_CHARS_MAX:])
        except OSError as error:  # the disk: malformed inputs are MeshErrors
            message = f"a worker cannot read or write: {error}"
            finished = ShardFinished(shard.run, "store-failed", message)
        except MemoryError:
            finished = ShardFinished(shard.run, *limits.out_of_memory(shard.memory_bytes))
        finished = replace(finished, wall_ns=time.perf_counter_ns() - begun)
        self._run_folder.clear()
        return finished

    def _run_model(self, assignment: Assignment, blobs: ShardBlobs) -> ShardFinished:
        shard = assignment.shard
        folder = self._run_folder.folder
        model = shard.model
        wanted = shard.options.accelerator
        if model is None or not shard.inputs:
            raise MeshError("bad-input", "an onnx shard needs a model and an input")

        def model_file() -> Path:
            """In a folder with its own files alone, since it can read what is beside it."""
            for path, cid in shard.files:
                blobs.copy([cid], folder / "model" / path)
            return blobs.copy([model], folder / "model" / f"{model}.onnx")

        choices = choose_accelerators(wanted, assignment.accelerators)
        # Drivers map far more than they use: there the pool's check of resident memory must do.
        with limits.memory(shard.memory_bytes) if choices == (CPU,) else nullcontext():
            inputs = [blobs.whole(cid, folder) for cid in shard.inputs]
            outputs = self._models.run((model, shard.files), model_file, inputs, choices)
            outputs.write(Path(assignment.output), shard.output_bytes_max)
            sketch = sketch_of(outputs.arrays) if shard.sketch else None
        used = UNSET if wanted == CPU else outputs.accelerator
        return ShardFinished(shard.run, "ok", sketch=sketch, accelerator=used)

    def _run_program(self, shard: RunShard, blobs: ShardBlobs, output: Path) -> None:
        """A command or a WebAssembly module, in a folder of its own."""
        folder = self._run_folder
        try:
            folder.prepare(shard, blobs)
            if shard.kind == "command":
                command.run(shard, folder, output)
            elif shard.model is None:
                raise MeshError("bad-module", "a wasm shard needs a module")
            else:
                self._modules.run(
                    shard.model, blobs.whole(shard.model, folder.folder), shard, folder, output
                )
            folder.collect(shard, output)
        except MeshError:
            folder.check(shard, output)  # a full output explains more than the error it led to
            raise


if __name__ == "__main__":
    main()
