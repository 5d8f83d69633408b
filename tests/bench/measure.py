"""Timing and table helpers that the benchmarks share."""

import gc
import json
import platform
import re
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

import psutil
from rich.console import Console
from rich.table import Table

BUDGET_S = 1.2
"""Time after which `median_s` starts no further calls, by default."""

TURNS = 5
"""Number of turns that `compare` gives each contender, which together take about `BUDGET_S`."""

ROOT = Path(__file__).parents[2]
"""Root folder of the checkout."""

PEAK_UNIT_MB = (1 if sys.platform == "darwin" else 1_024) / 1e6
"""The unit of `ru_maxrss` in getrusage(2)."""

LAUNCHER = """
import os, subprocess, sys, time
began = time.perf_counter()
_, status, usage = os.wait4(subprocess.Popen(sys.argv[1:]).pid, 0)
print()  # The output may lack its last newline.
print(time.perf_counter() - began, usage.ru_utime + usage.ru_stime, usage.ru_maxrss)
sys.exit(os.waitstatus_to_exitcode(status))
"""
"""A program that runs a command, and then prints its duration, CPU time and peak memory.

Linux counts a parent's memory toward the peak of its child, so the parent has to be small.
"""


@dataclass(frozen=True, slots=True)
class Row:
    """One measurement of meshd, optionally with a baseline to compare it with."""

    what: str
    ours_s: float
    baseline: str = ""
    baseline_s: float | None = None


def median_s(run: Callable[[], object], runs_max: int = 200, budget_s: float = BUDGET_S) -> float:
    """Return the median CPU time of `run`, called until `budget_s` or `runs_max` is reached.

    One untimed call comes first.
    """
    run()
    gc.collect()
    spent: list[float] = []
    started = time.perf_counter()
    while len(spent) < runs_max and (not spent or time.perf_counter() - started < budget_s):
        start = time.process_time()
        run()
        spent.append(time.process_time() - start)
    return statistics.median(spent)


def compare(
    what: str,
    ours: Callable[[], object],
    baselines: Mapping[str, Callable[[], object]],
    calls: int = 1,
) -> list[Row]:
    """Time meshd and its baselines in turns, and return a row of medians for each baseline.

    Args:
        calls: Number of calls that are timed together, for a call that is too fast to time alone.
    """

    def turn_s(run: Callable[[], object]) -> float:
        def run_many() -> None:
            for _ in range(calls):
                run()

        return median_s(run_many, budget_s=BUDGET_S / TURNS) / calls

    turns = [[turn_s(run) for run in (ours, *baselines.values())] for _ in range(TURNS)]
    ours_s, *theirs_s = map(statistics.median, zip(*turns, strict=True))
    return [Row(what, ours_s, *each) for each in zip(baselines, theirs_s, strict=True)]


def show(seconds: float | None) -> str:
    """Format a duration with a suitable unit, or return an empty string for None."""
    if seconds is None:
        return ""
    for unit, size in (("s", 1.0), ("ms", 1e-3), ("us", 1e-6)):
        if seconds >= size:
            return f"{seconds / size:.3g} {unit}"
    return f"{seconds * 1e9:.0f} ns"


def show_rows(console: Console, rows: list[Row]) -> None:
    """Print a table of times, with meshd's speedup over each baseline.

    If consecutive rows compare one measurement with several baselines, it is printed only once.
    """
    table = Table(box=None)
    for title in ("measurement", "meshd", "baseline", "its time", "speedup"):
        is_text = title in ("measurement", "baseline")
        table.add_column(title, justify="left" if is_text else "right", no_wrap=True)
    previous = None
    for row in rows:
        ours = (row.what, show(row.ours_s))
        speedup = "" if row.baseline_s is None else f"{row.baseline_s / row.ours_s:.2f}"
        first_cells = ("", "") if ours == previous else ours
        table.add_row(*first_cells, row.baseline, show(row.baseline_s), speedup)
        previous = ours
    console.print(table)


class Measured(NamedTuple):
    """The JSON output, wall-clock time, CPU time and peak resident memory of a process."""

    output: Any
    seconds: float
    cpu_s: float
    peak_mb: float


def measure_process(*arguments: object, statuses: tuple[int, ...] = (0,)) -> Measured:
    """Run Python with some arguments, and measure that process. It must print JSON."""
    words = [str(argument) for argument in arguments]
    command = [sys.executable, "-c", LAUNCHER, sys.executable, *words]
    process = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert process.returncode in statuses, f"{' '.join(words)} failed: {process.stderr[-2_000:]}"
    output, _, usage = process.stdout.rstrip().rpartition("\n")
    seconds, cpu_s, peak = map(float, usage.split())
    return Measured(json.loads(output), seconds, cpu_s, peak * PEAK_UNIT_MB)


def in_a_process(module: str, *arguments: object) -> dict[str, Any]:
    """Run a module of `tests.bench` in a fresh process, and return the JSON that it prints."""
    return measure_process("-m", f"tests.bench.{module}", *arguments).output


def hardware() -> str:
    """Describe this machine's processor, cores, memory and Python in one line."""
    try:
        match = re.search(r"^model name\s*:\s*(.+)$", Path("/proc/cpuinfo").read_text(), re.M)
    except OSError:
        match = None
    model = match[1] if match else platform.processor() or platform.machine()
    memory = psutil.virtual_memory().total / (1 << 30)
    python = f"{platform.python_implementation()} {platform.python_version()}"
    return f"{model}, {psutil.cpu_count()} cores, {memory:.0f} GB, {python} on {platform.system()}"


def memory_peak_mb() -> float:
    """Return the peak resident memory of this process, or on Linux its parent's if larger."""
    import resource  # not on every system

    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * PEAK_UNIT_MB
