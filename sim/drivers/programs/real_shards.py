"""Runs the programs of clients in real, sandboxed workers, while simulated time stands still.

`sim.engine.program_shards` decides when a program runs. This module keeps the machine's real time
and temporary paths out of the results, so that a seed repeats its trace.
"""

import math
import re
import threading
import time
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from contextlib import ExitStack, nullcontext, suppress
from dataclasses import replace
from pathlib import Path
from queue import Empty, SimpleQueue
from random import Random

import msgspec
import trio

from meshd.base.distribution import has_runtime, missing_runtime
from meshd.base.log_text import log_chunks
from meshd.core import Event, RunShard, ShardFinished, ShardLogged
from meshd.daemon.sandbox import hidden_from_jobs
from meshd.daemon.upset_injector import UpsetInjector
from meshd.host.adapters.blob_files import hash_file
from meshd.host.adapters.blob_store import BlobStore
from meshd.host.adapters.terminal import print_status
from meshd.host.workers.child.run_folder import RUN_FOLDER
from meshd.host.workers.pipe import LentFiles
from meshd.host.workers.pool import ShardWorkers, WorkerPool
from meshd.host.workers.sandbox.policy import Sandbox
from meshd.host.workers.sandbox.shares import DEFAULT_SANDBOX, SandboxSettings
from meshd.host.workers.scratch import shared_scratch_folder
from protocols.errors import MeshError
from protocols.job import TurnOutput, stderr_end
from protocols.jobspec import JobSpec
from protocols.types import SECOND, Cid
from sim.engine.program_shards import ProgramOrder, ProgramResult
from sim.engine.repeated_bytes import Content
from sim.scenario.errors import Unsupported
from sim.world import World

PATIENCE_NS = 60 * SECOND
"""Real time for which any program may run, unless its `wall_s` is less."""

PATIENCE_FACTOR = 10
"""Multiple of its estimate for which a program may really run, if that exceeds `PATIENCE_NS`."""

NOTICE_S = 10.0
"""Real time after which a program that still runs is named on stderr. The time then doubles."""

POLL_S = 0.05
"""Interval at which the thread that waits for a program wakes, so that it can be interrupted."""

STORE_BYTES = 1 << 32
"""Capacity of the store on disk that caches the inputs of programs, and receives their outputs."""

SCRATCH = "/scratch"
"""The path that replaces the workers' temporary folder in logs and error messages."""

_VARIABLES = 64
"""Number of environment variables that a worker accepts for a shard."""

_BESIDE_SCRATCH = re.compile(r"/beside-\w{8}\b")
"""Matches the random name of the scratch folder of a command beside a resident program."""

_ADDRESS = re.compile(r"(?<= at 0x)[0-9a-f]{6,16}\b")
"""Matches the memory address in Python's default `repr` of an object."""


def admit_program(world: World, spec: JobSpec) -> None:
    """Check a job that a client gives to a simulated node, and mark it as one that really runs.

    Raises:
        MeshError: "no-candidates" if it needs `allow_commands`, or an error of `missing_runtime`.
        Unsupported: If it needs a container image, Python packages or a pipe, or if it is a
            resident command.
    """
    if spec.resident and not spec.resident.function:
        raise Unsupported(
            "a command or an image cannot be resident in simulated time: give a function as "
            '"module:function", or use driver="real"'
        )
    if spec.environments or spec.piped or any(work.image for work in spec.works):
        raise Unsupported(
            "simulated nodes run no job with `image`, `requirements` or a pipe: "
            "install what it needs beside the simulation, or use daemons of `meshd up`"
        )
    for work in spec.works:
        if work.kind != "onnx" and not world.options.allow_commands:
            message = "simulated nodes run commands, functions and WebAssembly only on request"
            raise MeshError("no-candidates", f"{message}: pass allow_commands=True")
        if not has_runtime(work.kind):
            raise missing_runtime(work.kind)
        if work.model:
            world.recorder.uploads.add(work.model)
        if work.limits.checkpoint_s:
            world.recorder.warn(
                "a client's shards save no checkpoints on simulated nodes, so an interrupted one "
                'starts over: test `checkpoint_s` with driver="real"'
            )
        level = world.options.sandbox.level
        if work.network == "host" and level == "strict":
            message = "simulated nodes refuse the host's network under their strict sandbox"
            raise MeshError("no-candidates", f'{message}: pass sandbox="basic"')
        if work.kind == "command" and (obstacle := Sandbox(level).enforcement.obstacle):
            world.recorder.warn(f"commands run without a sandbox: {obstacle}")


class RealShards:
    """Runs programs one at a time, in a pool of workers that starts on first use.

    Args:
        check_interrupt: Is called at intervals while a program runs, and raises to end it.
    """

    def __init__(
        self,
        check_interrupt: Callable[[], None] = lambda: None,
        settings: SandboxSettings = DEFAULT_SANDBOX,
    ) -> None:
        self._check_interrupt = check_interrupt
        self.sandbox = Sandbox(*settings, is_local=True)
        self._pool: _PoolThread | None = None
        self._cleanup = ExitStack()

    def run(self, order: ProgramOrder) -> ProgramResult:
        """Run a program and wait for its result. An interruption, such as Ctrl-C, kills it."""
        try:
            self._pool = self._pool or self._start()
            return self._pool.run(order)
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        """End all processes, and remove their files."""
        self._pool = None
        self._cleanup.close()

    def _start(self) -> _PoolThread:
        folder = self._cleanup.enter_context(shared_scratch_folder("meshsim")).resolve()
        self._cleanup.enter_context(hidden_from_jobs(folder, self.sandbox))
        pool = _PoolThread(folder, self.sandbox, self._check_interrupt)
        self._cleanup.callback(pool.close)
        return pool


class _PoolThread:
    """A worker pool in a thread with a real clock, by which it ends a program that hangs."""

    def __init__(self, folder: Path, sandbox: Sandbox, check_interrupt: Callable[[], None]) -> None:
        self._check_interrupt = check_interrupt
        self._blobs = BlobStore(folder / "blobs", STORE_BYTES)
        self._events: SimpleQueue[Event] = SimpleQueue()
        self._pool = WorkerPool(1, scratch=folder, sandbox=sandbox)
        self._workers = ShardWorkers(
            self._pool, self._blobs, self._events.put, allow_commands=True, has_live_logs=False
        )
        self._token: Future[trio.lowlevel.TrioToken] = Future()
        self._scope = trio.CancelScope()
        self._thread = threading.Thread(
            target=trio.run, args=(self._main,), name="shards", daemon=True
        )
        self._thread.start()

    async def _main(self) -> None:
        self._token.set_result(trio.lowlevel.current_trio_token())
        with self._scope:
            await self._pool.run()

    def close(self) -> None:
        with suppress(trio.RunFinishedError):
            self._token.result().run_sync_soon(self._scope.cancel)
        self._thread.join()
        self._blobs.close_database()

    def run(self, order: ProgramOrder) -> ProgramResult:
        shard = _for_worker(order.shard)
        try:
            self._store(order.blobs)
        except MeshError as error:
            self._release(*order.blobs)
            message = f"the simulation's temporary folder cannot hold its inputs: {error.message}"
            return ProgramResult(ShardFinished(shard.run, "bad-input", message))
        certain_upset = UpsetInjector(math.inf, lambda: 1.0, Random(order.corruption))
        self._workers.node_name = order.node
        if order.folder is not None:
            lent = LentFiles(bytes(order.folder), None)
            self._workers.lend = lambda program: nullcontext(lent)
        self._workers.inject_upset = certain_upset if order.corruption else None
        self._token.result().run_sync_soon(self._workers.run, shard)
        logs, finished = self._wait(shard, order.node)
        files = (file.cid for file in finished.to_publish or ())
        made = filter(None, (*files, *(finished.out_files or ()), finished.output))
        blobs = {cid: self._read(cid) for cid in made}
        self._release(*order.blobs, *blobs)
        scratch = str(self._pool.folder)
        if order.folder is not None:
            logs, finished = _without_folder(logs, finished, order.folder)
        finished = replace(finished, message=normalised(finished.message, scratch), wall_ns=0)
        if turn := finished.turn:
            stderr = stderr_end(normalised(turn.stderr, scratch))
            finished = replace(finished, turn=TurnOutput(turn.answers, stderr))
        if finished.code == "wall-limit":
            finished = replace(_hung(order.shard, shard), turn=finished.turn)
        return ProgramResult(finished, _normalised_logs(logs, scratch), blobs)

    def _store(self, blobs: Mapping[Cid, Content]) -> None:
        """Store blobs under their given ids, which for large modelled files are not hashes."""
        for cid, content in blobs.items():
            if self._blobs.retain(cid) is None:
                self._blobs.make_room(len(content))
                path = self._blobs.fresh_path()
                path.write_bytes(content[:])
                _, size, checksums = hash_file(path)
                self._blobs.adopt(path, cid, size, checksums)

    def _read(self, cid: Cid) -> bytes:
        data = self._blobs.get(cid)
        if data is None:
            raise self._blobs.absence(cid)
        return data

    def _release(self, *cids: Cid) -> None:
        for cid in cids:
            self._blobs.release(cid)

    def _wait(self, shard: RunShard, node: str) -> tuple[list[ShardLogged], ShardFinished]:
        logs: list[ShardLogged] = []
        began = time.monotonic()
        notice_s = NOTICE_S
        while self._thread.is_alive():
            self._check_interrupt()
            with suppress(Empty):
                event = self._events.get(timeout=POLL_S)
                if isinstance(event, ShardFinished):
                    return logs, event
                assert isinstance(event, ShardLogged)
                logs.append(event)
            if time.monotonic() - began >= notice_s:
                print_status(
                    f"meshsim: simulated time has waited {notice_s:g} s for shard {shard.run} on "
                    f"{node}, which is killed after {shard.wall_ns / SECOND:g} s of real time"
                )
                notice_s *= 2
        raise RuntimeError("the thread of the simulation's workers has ended")


def _for_worker(shard: RunShard) -> RunShard:
    """Return a shard with its limit of real time, no throttling, no GPU and a fixed hash seed."""
    limit_ns = min(shard.wall_ns, max(PATIENCE_NS, PATIENCE_FACTOR * shard.estimate_ns))
    options = shard.options
    if shard.kind == "command" and len(options.env) < _VARIABLES:
        options = msgspec.structs.replace(options, env={"PYTHONHASHSEED": "0"} | options.env)
    return replace(
        shard,
        speed=1.0,
        wall_ns=limit_ns,
        checkpoint_ns=0,
        given_options=options,
        gpus=msgspec.UNSET,
        warm=msgspec.UNSET,  # Real time would decide which batches share a process.
    )


def _hung(asked: RunShard, actual: RunShard) -> ShardFinished:
    """Return the outcome of a program that was killed at its limit of real time."""
    key = "wall_s" if actual.wall_ns == asked.wall_ns else "estimate_s"
    message = (
        f"it was killed at its limit of {actual.wall_ns / SECOND:g} s of real time; "
        f"if it does not hang, raise {key}"
    )
    return ShardFinished(asked.run, "wall-limit", message, wall_ns=actual.wall_ns)


def normalised(text: str, scratch: str) -> str:
    """Return a log or a message without the path `scratch` and without Python's addresses."""
    text = text.replace(scratch, SCRATCH)
    for start in range(1, len(scratch)):  # The tail of a stream may begin inside the path.
        for before in (": ", "\n", "]"):
            cut = f"{before}{scratch[start:]}/0/{RUN_FOLDER}"
            text = text.replace(cut, f"{before}{SCRATCH}/0/{RUN_FOLDER}")
    return _ADDRESS.sub("0", text)


def _without_folder(
    logs: list[ShardLogged], finished: ShardFinished, folder: Path
) -> tuple[list[ShardLogged], ShardFinished]:
    """Return the stderr and the end of a command beside a program, without temporary paths."""

    def masked(text: str) -> str:
        return _BESIDE_SCRATCH.sub("/beside", text.replace(str(folder.parent), SCRATCH))

    logs = [
        log if isinstance(log.stdout_offset, int) else replace(log, text=masked(log.text))
        for log in logs
    ]
    return logs, replace(finished, message=masked(finished.message))


def _normalised_logs(logs: list[ShardLogged], scratch: str) -> tuple[ShardLogged, ...]:
    """Normalise stderr as a whole, since a path may span two pieces. Live stdout is a result."""
    stdout = [each for each in logs if isinstance(each.stdout_offset, int)]
    text = normalised("".join(each.text for each in logs if each not in stdout), scratch)
    stderr = (ShardLogged(logs[0].run, chunk) for chunk in log_chunks(text))
    return (*stdout, *stderr)
