"""Compares the search of `meshsim size` with `--all`, on three grids of at least 30 fleets.

Each figure is from one whole command in an empty folder, with its start-up, its worker and its
picture. The grids have few requests, one guardian and one start time, to keep `--all` affordable.
"""

import json
import os
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from statistics import geometric_mean
from typing import Any, NamedTuple

import psutil
from rich.console import Console
from rich.table import Table

from tests.bench.measure import ROOT


class Question(NamedTuple):
    """A scenario, and the `--vary` arguments of its grid."""

    name: str
    scenario: str
    vary: tuple[str, ...]


COMMON = """
mode = "flows"
invariants = false
sample_every = "1m"
"""

LASERS = """
constellation = "D:3000:10:4/2/1"
stations = ["Nairobi", "Singapore"]
duration = "62m"
[[jobs]]
from = "Nairobi"
to = "Singapore"
at = "10s"
count = 30
rate_hz = 0.0083
shards = 2
estimate_s = 60
deadline_s = 100
input_bytes = 1_000_000
guardians = 1
"""

PASSES = """
constellation = "D:1200:80:3/3/1"
stations = ["Oslo"]
duration = "2h"
link.isl = "none"
[[jobs]]
from = "Oslo"
to = "Oslo"
at = "10s"
count = 60
rate_hz = 0.0102
shards = 1
estimate_s = 30
deadline_s = 1200
input_bytes = 20_000_000
guardians = 1
"""

GPUS = """
constellation = "D:8000:0:6/1/0"
stations = ["Lagos"]
duration = "3m"
node.slots = 8
[[jobs]]
from = "Lagos"
to = "Lagos"
at = "10s"
count = 60
rate_hz = 1.2
arrivals = "poisson"
shards = 1
estimate_s = 40
deadline_s = 50
gpus = 1
guardians = 1
"""

QUESTIONS = (
    Question("lasers, an hour", LASERS, ("satellites=4..22", "node.slots=1..3")),
    Question("no lasers", PASSES, ("satellites=3..30", "link.uplink_rate_bps=1e6,4e6,16e6")),
    Question("a burst on GPUs", GPUS, ("gpus=1..8", "node.speed=1,1.25,1.5,2")),
)

COMMAND = """
from multiprocessing import forkserver
from sim.start import main
try:
    main()
finally:
    forkserver._forkserver._stop()
"""
"""`meshsim`, which waits for its fork server, so that its CPU time includes that of its workers."""


class Search(NamedTuple):
    """The result of one command, its CPU time, and the lines of its estimate."""

    result: dict[str, Any]
    cpu_s: float
    estimates: list[tuple[str, float, float]]
    """Each line, with the wall-clock time and the CPU time until it came."""

    @property
    def runs(self) -> int:
        return sum(len(each["runs"]) for each in self.result["candidates"])

    @property
    def answer(self) -> str:
        values = self.result["smallest"]
        return ", ".join(f"{value:g}" for value in values.values()) if values else "none"


def search(question: Question, *options: str) -> Search:
    """Run `meshsim size` in one worker, and measure it."""
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder, "fleet.toml")
        path.write_text(COMMON + question.scenario)
        out = Path(folder, "out")
        command = [sys.executable, "-c", COMMAND, "size", str(path), "--out", str(out), *options]
        command += ["--seeds", "1", "--processes", "1", *(f"--vary={v}" for v in question.vary)]
        began = time.perf_counter()
        process = psutil.Popen(
            command, cwd=ROOT, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True
        )
        estimates = []
        line = ""
        with process.stderr:
            for line in process.stderr:
                if line.startswith("estimate"):
                    cpu_s = sum(process.cpu_times()[:2])
                    estimates.append((line.strip(), time.perf_counter() - began, cpu_s))
        _, status, usage = os.wait4(process.pid, 0)
        process.poll()
        assert os.waitstatus_to_exitcode(status) in (0, 1), line
        result = json.loads((out / "size.json").read_text())
    found = Search(result, usage.ru_utime + usage.ru_stime, estimates)
    progress = f"{found.answer} after {found.runs} runs and {found.cpu_s:.1f} CPU s"
    Console(stderr=True).print(f"{question.name}:", *options, progress, highlight=False)
    return found


def show(console: Console) -> None:
    searches = [search(question) for question in QUESTIONS]
    with ThreadPoolExecutor() as pool:
        wholes = list(pool.map(lambda question: search(question, "--all"), QUESTIONS))
    table = Table(
        *("grid", "answer", "of `--all`", "runs", "of `--all`", "CPU s", "of `--all`", "ratio"),
        "first estimate, CPU s (wall)",
    )
    ratios = []
    for question, fast, whole in zip(QUESTIONS, searches, wholes, strict=True):
        ratios.append(fast.cpu_s / whole.cpu_s)
        _, wall_s, cpu_s = fast.estimates[0]
        table.add_row(
            *(question.name, fast.answer, whole.answer, str(fast.runs), str(whole.runs)),
            *(f"{fast.cpu_s:.1f}", f"{whole.cpu_s:.0f}", f"{ratios[-1]:.3f}"),
            f"{cpu_s:.1f} ({wall_s:.1f})",
        )
    console.print(table)
    console.print(f"\nThe geometric mean of the ratios is {geometric_mean(ratios):.3f}.\n")
    for question, fast in zip(QUESTIONS, searches, strict=True):
        line, _, cpu_s = fast.estimates[-1]
        console.print(f"- {question.name}, after {cpu_s:.1f} CPU s: `{line}`", highlight=False)
    assert all(a.answer == b.answer for a, b in zip(searches, wholes, strict=True))
