"""Measures the cost of simulating a mesh without work, alone or beside the latest release.

Each run is a whole `meshsim run` with the default checks and samples, and without a run folder.
"""

import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from statistics import mean
from typing import Any

from rich.console import Console
from rich.table import Table

from tests.bench import quiet_jobs, quiet_news
from tests.bench.measure import ROOT
from tests.released.mixed_mesh import LATEST, released_tree

SCENARIO = """
name = "quiet"
question = "What does a mesh without work cost to simulate?"
method = "Whole nodes and two stations, with no packets, jobs or faults."
expectation = "Every planned link comes up."
constellation = "{constellation}"
stations = ["London", "Sydney"]
duration = "{seconds}s"
mode = "full"
node = {{ craft = "{craft}" }}
expect = {{ links_missing = 0 }}
"""
"""The template of the idle scenarios."""

IDLE = {
    "`starlink-1`, 10 minutes": ("starlink-1", 600, "none"),
    "`iridium` with batteries, 1 hour": ("iridium", 3_600, "odc"),
}
"""The constellation, simulated seconds and spacecraft of each idle run, by its label."""

DELAYS = {
    "spread_s": "news reaches all satellites",
    "repair_s": "the same, if one has lost it",
    "job_mean_s": "a job of 12 shards ends",
}
"""The label of each metric of `quiet_news`."""

SEEDS = range(1, 4)
"""The seeds of `quiet_news`, each of which has six trials of each kind."""

JOB_TIMES = {"job_mean_s": "mean", "job_median_s": "median", "job_max_s": "longest"}
"""The label of each metric of `quiet_jobs`."""

SAME_START = f"--set=node.start_charge={1 - 3 * (40 / 60) / 0.95 / 20}"
"""The starting charge of every `odc` in `quiet_jobs`: 20 kWh, less 40 minutes of its bus."""


def _run(tree: Path, *arguments: str) -> tuple[dict[str, Any], float]:
    """Run a scenario with the source in `tree`, and return its metrics and its CPU seconds."""
    command = [sys.executable, "-m", "sim.cli", "run", *arguments, "--no-out", "--json"]
    before_s = sum(os.times()[2:4])
    output = subprocess.run(command, cwd=tree, capture_output=True, check=True).stdout
    return json.loads(output)["metrics"], sum(os.times()[2:4]) - before_s


def _idle_speed(tree: Path, constellation: str, seconds: int, craft: str) -> float:
    """Return the simulated seconds per CPU second of an idle run with the source in `tree`."""
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder, "quiet.toml")
        file.write_text(SCENARIO.format(constellation=constellation, seconds=seconds, craft=craft))
        return seconds / _run(tree, str(file))[1]


def show(console: Console) -> None:
    """Print the speed of idle runs."""
    table = Table("mesh", "simulated seconds per CPU second", box=None)
    for label, case in IDLE.items():
        table.add_row(label, f"{_idle_speed(ROOT, *case):.3g}")
    console.print(table)


def compare(console: Console) -> None:
    """Print idle speeds and the delays of news and jobs, for the latest release and this commit."""
    trees = (released_tree(LATEST), ROOT)
    table = Table("measurement", f"release {LATEST}", "this commit", "ratio", box=None)
    for label, case in IDLE.items():
        old, new = (_idle_speed(tree, *case) for tree in trees)
        _add_row(table, f"{label} (simulated seconds per CPU second)", old, new)
    runs = [[_run(tree, quiet_news.__file__, f"--seed={n}")[0] for n in SEEDS] for tree in trees]
    for metric, label in DELAYS.items():
        old, new = (mean(metrics[metric] for metrics in each) for each in runs)
        _add_row(table, f"{label} (simulated seconds)", old, new)
    runs = [
        [_run(tree, quiet_jobs.__file__, f"--seed={n}", SAME_START)[0] for n in SEEDS]
        for tree in trees
    ]
    for metric, label in JOB_TIMES.items():
        old, new = (mean(metrics[metric] for metrics in each) for each in runs)
        _add_row(table, f"{label} job when batteries run low (simulated seconds)", old, new)
    console.print(table)


def _add_row(table: Table, label: str, old: float, new: float) -> None:
    table.add_row(label, f"{old:.3g}", f"{new:.3g}", f"{new / old:.2f}")
