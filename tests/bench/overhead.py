"""Measures the overhead of jobs on real daemons, and their ping times under load."""

import statistics
import tempfile
import time
from pathlib import Path

from rich.console import Console
from rich.table import Table
from wasmtime import wat2wasm

from meshd.client import Job, Mesh
from meshd.host.jobfiles.schema import Limits
from tests.bench.line import Line, line
from tests.bench.measure import in_a_process

DAEMONS = 3
"""Number of daemons in the line on which ping times are measured."""

BUSY_S = 10
"""Duration of each series of pings."""

RUNS = 3
"""Number of runs of each script, of which the median is reported."""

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
    job = Job(kind="wasm", model=str(module), shards=DAEMONS, limits=limits)
    name = mesh.submit(job)
    mesh_line.until(lambda: mesh.job(name)["counts"]["held"] == DAEMONS)
    busy = max(round_trips_ms(mesh_line, BUSY_S))
    mesh.cancel(name)
    return idle, busy


def medians_of(script: str) -> dict[str, float]:
    """Run a script of this folder several times, and return the median of each of its results."""
    runs = [in_a_process(script) for _ in range(RUNS)]
    return {key: statistics.median(run[key] for run in runs) for key in runs[0]}


def show(console: Console) -> None:
    """Print the costs of tiny jobs, and ping times under load."""
    ours = medians_of("small_jobs")
    dask = medians_of("small_dask_jobs")
    table = Table("measurement", "meshd", "Dask", box=None)
    for key, value in ours.items():
        table.add_row(key, f"{value:,.1f}", f"{dask[key]:,.1f}" if key in dask else "")
    console.print(table)
    with tempfile.TemporaryDirectory() as text, line(Path(text), DAEMONS, "--slots=1") as daemons:
        (module := Path(text, "spin.wasm")).write_bytes(wat2wasm(SPIN))
        idle, busy = busy_ms(daemons, Mesh(daemons.home(0)), module)
    console.print(
        f"The slowest ping over two hops: {idle:.0f} ms idle, {busy:.0f} ms at full load."
    )
