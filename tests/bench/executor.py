"""Measures the Python executor beside Dask, Ray and a process pool, each with two workers."""

import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import numpy as np
from rich.console import Console
from rich.table import Table

from meshd.client import Mesh
from tests.bench.line import Line, line
from tests.bench.measure import ROOT
from tests.bench.task_peers import AT_ONCE, BATCHES

WORKERS = 2
"""Number of workers of each system. meshd has one on the caller's daemon and one across a link."""

RUNS = 3
"""Number of rounds in which the systems take turns, of which the median is reported."""

ARRAY_BYTES = 100_000_000
"""Size of the array that all calls use."""

ARRAY_CALLS = 1_000
"""Number of calls that use the array."""

ROWS = {
    "singly": (f"{AT_ONCE:,} tiny calls in a plain map (calls per second)", "{:,.0f}"),
    **{f"batch_{size}": (f"the same in batches of {size:,}", "{:,.0f}") for size in BATCHES},
    "arrays": ("the same, with each batch's results in an array", "{:,.0f}"),
    "in_turn": ("one call after another (calls per second)", "{:,.0f}"),
    "efficiency": ("calls of 100 ms (share of the ideal speed-up)", "{:.1%}"),
}
"""The label and the number format of each figure of `task_peers.py`."""


def show(console: Console) -> None:
    """Print the call rates of all systems, then meshd's start-up time and traffic."""
    systems = {"meshd": ([sys.executable], "meshd"), "Dask": ([sys.executable], "dask")}
    try:
        systems["Ray"] = _python_with_ray(), "ray"
    except subprocess.CalledProcessError:
        console.print("Ray cannot be installed here.")
    systems["ProcessPoolExecutor"] = [sys.executable], "processes"
    flags = ("--slots=1", "--allow-command")
    with tempfile.TemporaryDirectory() as text, line(Path(text), WORKERS, *flags) as daemons:
        home = daemons.home(0)
        rounds = [
            {name: _figures(*system, home) for name, system in systems.items()} for _ in range(RUNS)
        ]
        first_s = _first_result_s(Mesh(home))
        crossings = _array_crossings(daemons)
    table = Table("measurement", *systems, box=None)
    for key, (label, form) in ROWS.items():
        medians = (statistics.median(each[name][key] for each in rounds) for name in systems)
        table.add_row(label, *map(form.format, medians))
    table.add_row("first result, with a cached environment (s)", f"{first_s:.2f}")
    label = f"copies of a 100 MB array that cross the link for {ARRAY_CALLS:,} calls"
    table.add_row(label, f"{crossings:.2f}")
    console.print(table)


def _figures(python: list[str], system: str, home: Path) -> dict[str, float]:
    """Run `task_peers.py` for one system in a process of its own."""
    command = [*python, "-P", str(Path(__file__).with_name("task_peers.py")), system, str(WORKERS)]
    environment = os.environ | {"MESHD_HOME": str(home)}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{system} failed: {done.stderr[-2_000:]}"
    return json.loads(done.stdout.splitlines()[-1])


def _first_result_s(mesh: Mesh) -> float:
    """Return the median time from opening an executor with NumPy to its first result."""
    times = []
    for _ in range(1 + RUNS):  # the first run builds the environment
        began = time.perf_counter()
        with mesh.executor(1, nodes=["n1"], requirements=["numpy"]) as pool:
            assert pool.submit(np.add, 1, 2).result() == 3
            times.append(time.perf_counter() - began)
        time.sleep(1)  # until the slot is free again
    return statistics.median(times[1:])


def _array_crossings(daemons: Line) -> float:
    """Return the bytes that the second daemon receives for the calls, in copies of their array."""

    def received() -> int:
        return sum(peer["received_bytes"] for peer in daemons.client(1).get("/v1/peers"))

    array = np.random.default_rng(0).random((ARRAY_CALLS, ARRAY_BYTES // 8 // ARRAY_CALLS))
    with Mesh(daemons.home(0)).executor(WORKERS) as pool:
        workers = pool.wait_for_workers(WORKERS, 60)
        before = received()
        stored = pool.put(array)
        calls = [
            workers[row % WORKERS].submit(lambda table, row: table[row].sum(), stored, row)
            for row in range(ARRAY_CALLS)
        ]
        assert np.allclose([call.result() for call in calls], array.sum(axis=1))
        return (received() - before) / ARRAY_BYTES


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
