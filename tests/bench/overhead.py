"""Measures the overhead of jobs on real daemons, and their ping times under load."""

from __future__ import annotations

import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Any

from rich.console import Console
from rich.table import Table
from wasmtime import wat2wasm

from meshd.client import Job, Mesh
from meshd.jobfiles.schema import Limits
from tests.bench.line import Line, line
from tests.bench.measure import ROOT
from tests.bench.small_jobs import SHARDS

DAEMONS = 3
"""Number of daemons in the line on which ping times are measured."""

BUSY_S = 10
"""Duration of each series of pings."""

RUNS = 3
"""Number of runs of `small_jobs.py`, of which the median is reported."""

SPIN = """(module (memory (export "memory") 1) (func (export "_start") (local $left i64)
  (local.set $left (i64.const 1000000000000))
  (loop $again
    (local.set $left (i64.sub (local.get $left) (i64.const 1)))
    (br_if $again (i64.ne (local.get $left) (i64.const 0))))))"""
"""A WebAssembly program that keeps a core busy until it is cancelled."""


def round_trips_ms(mesh_line: Line, seconds: float) -> list[float]:
    """Ping over two hops ten times per second, and return the round-trip times."""
    deadline = time.monotonic() + seconds
    times_ms = list[float]()
    while time.monotonic() < deadline:
        report = mesh_line.client(0).post("/v1/ping", node="n2", count=10, interval_s=0.1)
        times_ms += [row["measured_rtt_ms"] for row in report["pings"] if row["ok"]]
    return times_ms


def busy_ms(mesh_line: Line, mesh: Mesh, module: Path) -> tuple[float, float]:
    """Return the slowest ping while all slots are idle, and the slowest while all are busy."""
    idle = max(round_trips_ms(mesh_line, BUSY_S))
    limits = Limits(wall_s=2 * BUSY_S)
    job = Job(kind="wasm", model=str(module), range=(0, DAEMONS), shards=DAEMONS, limits=limits)
    name = mesh.submit(job)
    mesh_line.until(lambda: mesh.job(name)["counts"]["held"] == DAEMONS)
    busy = max(round_trips_ms(mesh_line, BUSY_S))
    mesh.cancel(name)
    return idle, busy


def _script(command: list[str], name: str, *words: str) -> Any:
    """Run a script of this folder with the Python `command`, and parse its last line as JSON."""
    line = [*command, "-P", str(Path(__file__).with_name(name)), *words]
    environment = os.environ | {"PYTHONPATH": str(ROOT)}
    done = subprocess.run(line, env=environment, capture_output=True, text=True, check=True)
    return json.loads(done.stdout.splitlines()[-1])


def _python_with_ray() -> list[str]:
    """Install Ray in its own environment, and return the command that runs its Python.

    Where Linux allows it, the command runs in a network namespace that has only loopback.
    """
    folder = ROOT / "build" / "ray"
    uv = [sys.executable, "-m", "uv", "-q", "--no-config"]
    subprocess.run([*uv, "venv", "--allow-existing", "-p", sys.executable, folder], check=True)
    subprocess.run([*uv, "pip", "install", "-p", folder, "ray"], check=True)
    alone = ["unshare", "-rn", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]
    can = shutil.which("unshare") and not subprocess.run([*alone, "true"], check=False).returncode
    return [*(alone if can else ()), str(folder / "bin" / "python")]


def _peers(ours: list[float]) -> Table:
    """Measure the task rates of Dask and Ray, and tabulate them with meshd's rates, `ours`."""
    table = Table("tasks per second", "one at a time", "1,000 at once", "if a node dies", box=None)
    promise = "a replicated job and its signed results survive the loss of any one node"
    table.add_row("meshd", *(f"{rate:,.0f}" for rate in ours), promise)
    retried = "a worker's tasks are retried; all tasks are lost with"
    for name, python, promise in (
        ("Dask", lambda: [sys.executable], f"{retried} the scheduler"),
        ("Ray", _python_with_ray, f"{retried} their owner"),
    ):
        try:
            rates = _script(python(), "task_peers.py", name.lower())
        except subprocess.CalledProcessError:
            table.add_row(name, "cannot be installed or started here", "", promise)
        else:
            cells = (
                f"{rate:,.0f} ({rate / own:.1f} x)" for rate, own in zip(rates, ours, strict=True)
            )
            table.add_row(name, *cells, promise)
    return table


def show(console: Console) -> None:
    """Print the costs of tiny jobs, the task rates of Dask and Ray, and ping times under load."""
    runs = [_script([sys.executable], "small_jobs.py") for _ in range(RUNS)]
    medians = {key: statistics.median(run[key] for run in runs) for key in runs[0]}
    table = Table("measurement", "median", box=None)
    for key, value in medians.items():
        table.add_row(key, f"{value:,.1f}")
    console.print(table)
    lone_ms, _, many_ms, *_ = medians.values()
    console.print(_peers([1e3 / lone_ms, 1e3 * SHARDS / many_ms]))
    with tempfile.TemporaryDirectory() as text, line(Path(text), DAEMONS, "--slots=1") as daemons:
        (module := Path(text, "spin.wasm")).write_bytes(wat2wasm(SPIN))
        idle, busy = busy_ms(daemons, Mesh(daemons.home(0)), module)
    console.print(
        f"The slowest ping over two hops: {idle:.0f} ms idle, {busy:.0f} ms at full load."
    )
