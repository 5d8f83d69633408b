"""Measures what each level of the sandbox adds to a tiny shard, in real worker processes."""

import io
import statistics
import tempfile
import time
from collections import defaultdict
from contextlib import ExitStack
from pathlib import Path
from typing import Any, get_args

import numpy as np
import trio
from rich.console import Console
from rich.table import Table
from wasmtime import wat2wasm

from meshd.examples import DIGITS
from meshd.host.config import SandboxLevel
from meshd.host.workers.pool import WorkerPool
from meshd.host.workers.sandbox.policy import Sandbox
from tests.bench.small_jobs import ECHO
from tests.host.workers.worker_harness import WorkerHarness

ROUNDS = 300
"""Number of shards of each kind at each level. The levels take turns, so they share any noise."""


def show(console: Console) -> None:
    """Print the median time of a tiny shard at each level, and its excess over the level `off`."""
    with tempfile.TemporaryDirectory() as folder:
        times = trio.run(_measure, Path(folder))
    table = Table(box=None)
    table.add_column("shard")
    for title in ("off (ms)", "basic (ms)", "strict (ms)", "cost of basic", "cost of strict"):
        table.add_column(title, justify="right")
    for name, by_level in times.items():
        medians = [1e3 * statistics.median(by_level[level]) for level in ("off", "basic", "strict")]
        costs = [f"{median - medians[0]:+.2f} ms" for median in medians[1:]]
        table.add_row(name, *(f"{median:.2f}" for median in medians), *costs)
    console.print(table)
    if obstacle := Sandbox("basic").enforcement.obstacle:
        console.print(f"This machine does not enforce every level: {obstacle}.")


async def _measure(folder: Path) -> dict[str, dict[str, list[float]]]:
    """Return the seconds from queueing each shard to its result, by kind of shard and level."""
    times: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    async with trio.open_nursery() as nursery:
        with ExitStack() as homes:
            harnesses = {}
            for level in get_args(SandboxLevel):
                pool = WorkerPool(1, sandbox=Sandbox(level))
                (folder / level).mkdir()
                homes.enter_context(pool.sandbox.hiding_home(folder / level))
                await nursery.start(pool.run)
                blobs = folder / level / "blobs"
                harnesses[level] = WorkerHarness(pool, blobs, allow_commands=True)
            shards = {level: _shards(harness) for level, harness in harnesses.items()}
            for name in shards["off"]:
                for level, harness in list(harnesses.items()) * ROUNDS:
                    begun = time.perf_counter()
                    finished = await harness.outcome(**shards[level][name])
                    times[name][level].append(time.perf_counter() - begun)
                    assert finished.code == "ok", finished
                    harness.posted.clear()
        nursery.cancel_scope.cancel()
    return times


def _shards(harness: WorkerHarness) -> dict[str, dict[str, Any]]:
    """Store the blobs of the tiny shards, and return the fields of each shard by its name."""
    put = harness.blobs.put
    image = io.BytesIO()
    np.save(image, np.load(DIGITS / "images.npy")[:1])
    model = put((DIGITS / "digits.onnx").read_bytes())
    return {
        "the command true": {"kind": "command", "command": ("true",)},
        "WebAssembly that prints 8 bytes": {
            "kind": "wasm",
            "model": put(bytes(wat2wasm(ECHO))),
            "command": ("12345678",),
        },
        "ONNX on one small image": {"model": model, "inputs": (put(image.getvalue()),)},
    }
