"""Measures tiny jobs on real daemons through the public client and commands.

When run as a script, it prints its results as one JSON object.
"""

import json
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Literal, Self, TypeAlias

import psutil
from wasmtime import wat2wasm

from meshd.client import Job, Mesh, Placement

LONE_JOBS = 30
"""Number of one-shard jobs from which the median latency is taken."""

SHARDS = 1_000
"""Number of shards in the job that measures throughput."""

ECHO = """(module
  (import "wasi_snapshot_preview1" "args_get" (func $args (param i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
  (memory (export "memory") 1) (data (i32.const 0) "\\4a\\00\\00\\00\\08")
  (func (export "_start")
    (drop (call $args (i32.const 16) (i32.const 64)))
    (drop (call $write (i32.const 1) (i32.const 0) (i32.const 1) (i32.const 8)))))"""
"""A WebAssembly program that outputs eight bytes of its argument, so that all outputs differ."""

COPY = """(module
  (import "wasi_snapshot_preview1" "fd_read" (func $read (param i32 i32 i32 i32) (result i32)))
  (import "wasi_snapshot_preview1" "fd_write" (func $write (param i32 i32 i32 i32) (result i32)))
  (memory (export "memory") 1) (data (i32.const 0) "\\40\\00\\00\\00\\08")
  (func (export "_start")
    (drop (call $read (i32.const 0) (i32.const 0) (i32.const 1) (i32.const 8)))
    (i32.store8 (i32.const 71) (i32.const 32))
    (drop (call $write (i32.const 1) (i32.const 0) (i32.const 1) (i32.const 8)))))"""
"""A program that copies a line of eight bytes with a space as its end, so that it is a new blob."""

Cost: TypeAlias = tuple[float, float, float]
"""The median wall time, the first process's mean CPU time and that of all, in milliseconds."""


class Star:
    """Daemons with one slot each, all linked to the first, which receives the jobs."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.mesh = Mesh(folder / "0")
        self.daemons: list[psutil.Process] = []
        self._next = 10_000_000
        (folder / "echo.wasm").write_bytes(wat2wasm(ECHO))
        (folder / "copy.wasm").write_bytes(wat2wasm(COPY))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for daemon in self.daemons:
            daemon.kill()
        psutil.wait_procs(self.daemons, 5)

    def command(self, number: int, *words: str) -> str:
        program = [sys.executable, "-P", "-c", "from meshd.cli import main; main()"]
        line = [*program, *words, "--home", str(self.folder / str(number))]
        return subprocess.run(line, capture_output=True, text=True, check=True).stdout.strip()

    def grow(self, count: int) -> float:
        """Start daemons until there are `count`, and return their median start-up time in
        seconds.
        """
        times = []
        for number in range(len(self.daemons), count):
            began = time.perf_counter()
            flags = ("--detach", "--json", "--slots=1", "--allow-command", f"--name=n{number}")
            facts = json.loads(self.command(number, "up", *flags))
            times.append(time.perf_counter() - began)
            self.daemons.append(psutil.Process(facts["pid"]))
            if number:
                self.command(0, "connect", facts["addresses"][0])
            time.sleep(0.5)
            self.run(1, f"n{number}")  # starts its worker
        return statistics.median(times)

    def run(self, shards: int, *nodes: str, guardians: Literal[0, 3] = 0) -> None:
        """Run a job of `shards` shards, only on `nodes` if any are given, and check its outputs."""
        span = self._next, self._next + shards
        self._next += shards
        model = str(self.folder / "echo.wasm")
        where = Placement(nodes=nodes)
        job = Job(
            kind="wasm",
            model=model,
            command=("{begin}",),
            range=span,
            shards=shards,
            placement=where,
            guardians=guardians,
        )
        outputs = self.mesh.run(job)
        assert list(map(int, outputs)) == list(range(*span))

    def run_with_inputs(self, shards: int) -> None:
        """Run a job whose shards each read a new input of eight bytes, and check its outputs."""
        numbers = [(self._next + shard) % 10**7 for shard in range(shards)]
        self._next += shards
        lines = self.folder / "lines"
        lines.write_text("".join(f"{number:07}\n" for number in numbers))
        model = self.folder / "copy.wasm"
        job = Job(kind="wasm", model=model, input=lines, split="lines", shards=shards)
        assert list(map(int, self.mesh.run(job))) == numbers


def measure(processes: list[psutil.Process], work: Callable[[], object], times: int) -> Cost:
    """Call `work` repeatedly, and return the cost of one call."""
    before = [sum(each.cpu_times()[:2]) for each in processes]
    took = []
    for _ in range(times):
        began = time.perf_counter()
        work()
        took.append(time.perf_counter() - began)
    used = [sum(each.cpu_times()[:2]) - was for each, was in zip(processes, before, strict=True)]
    return 1e3 * statistics.median(took), 1e3 * used[0] / times, 1e3 * sum(used) / times


def table_of(
    lone: Cost, three: Cost, inputs: Cost, nine: Cost, size_mb: float, start_s: float
) -> dict[str, float]:
    """Return the results of the measurements, keyed by their labels in the table."""
    return {
        "one-shard job on a neighbour, submission to result (ms)": lone[0],
        "CPU time of that job, total of 3 daemons (ms)": lone[2],
        "1,000 shards on 3 daemons, submission to results (ms)": three[0],
        "the same with an input of 8 bytes for each shard (ms)": inputs[0],
        "1,000 shards on 9 daemons, submission to results (ms)": nine[0],
        "CPU time per shard, coordinator of 9 daemons (ms)": nine[1] / SHARDS,
        "CPU time per shard, total of 9 daemons (ms)": nine[2] / SHARDS,
        "resident memory of a daemon without a constellation (MB)": size_mb,
        "start-up time of that daemon (s)": start_s,
    }


def figures(star: Star) -> dict[str, float]:
    """Run all measurements, and return the results keyed by their labels in the table."""
    start_s = star.grow(3)
    size_mb = star.daemons[1].memory_info().rss / 1e6
    lone = measure(star.daemons, lambda: star.run(1, "n1"), LONE_JOBS)
    three = measure(star.daemons, lambda: star.run(SHARDS), 1)
    inputs = measure(star.daemons, lambda: star.run_with_inputs(SHARDS), 1)
    command = measure(star.daemons, lambda: star.command(0, "status"), 5)
    star.grow(9)
    nine = measure(star.daemons, lambda: star.run(SHARDS), 1)
    results = table_of(lone, three, inputs, nine, size_mb, start_s)
    return results | {"run time of meshd status (ms)": command[0]}


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as text, Star(Path(text)) as mesh:
        print(json.dumps(figures(mesh)))  # noqa: T201 - read by the bench
