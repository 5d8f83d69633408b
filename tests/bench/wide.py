"""Measures how many satellites one job uses on whole nodes, and how long the job takes."""

import json
import os
import subprocess
import sys
from pathlib import Path

from rich.console import Console
from rich.table import Table

from tests.bench import wide_job
from tests.bench.measure import ROOT
from tests.bench.wide_job import WideJob
from tests.released.mixed_mesh import LATEST, released_tree

SEED = 12
"""The seed of every run, which was not used for tuning."""

MILLION = ("spacex-odc", "spacex-odc-3-10-5-100")
"""The filed fleet, and the satellite at which jobs are submitted."""

SHELL = ("D:550:53:264/12/1", "s-1-1")
"""A shell with more satellites than a coordinator usually considers, and one of them."""

THIN_LASERS = {"isl_rate_bps": 10e6}
"""A rate at which 100 kB take as long as 1 GB does at the usual one, but cost less to simulate."""

WIDE = {
    "1,000 shards of 60 s on 1,584 satellites": WideJob("D:550:53:1584/72/1", "s-1-1", 1_000, 60),
    "2,000 shards of 60 s on the million": WideJob(*MILLION, 2_000, 60),
}
"""The jobs that should run all of their shards at once."""

WIDEST = {"10,000 shards of 60 s on the million": WideJob(*MILLION, 10_000, 60)}
"""A job that costs so much CPU time that it is a subject of its own."""

NARROW = {
    "300 shards of 5 ms on 264 satellites": WideJob(*SHELL, 300, 0.005),
    "200 large inputs on 264 satellites": WideJob(*SHELL, 200, 3, 100_000, THIN_LASERS),
    "1,500 shards of 5 ms on the million": WideJob(*MILLION, 1_500, 0.005),
    "140 large inputs on the million": WideJob(*MILLION, 140, 11, 100_000, THIN_LASERS),
}
"""The jobs that gain nothing from more satellites, and must lose nothing either."""


def _run(case: WideJob, tree: Path = ROOT) -> dict[str, float]:
    """Measure a job in a fresh process, with the source in `tree`."""
    command = [sys.executable, "-P", wide_job.__file__, json.dumps(case), str(SEED)]
    environment = os.environ | {"PYTHONPATH": str(tree)}
    return json.loads(subprocess.check_output(command, cwd=tree, env=environment))


def show(console: Console, cases: dict[str, WideJob] = WIDE) -> None:
    """Print the time of each job, and the number of satellites that ran it."""
    table = Table("job", "satellites used", "job time (s)", "CPU time (s)", box=None)
    for label, case in cases.items():
        run = _run(case)
        table.add_row(label, f"{run['satellites']:,}", f"{run['job_s']:.1f}", f"{run['cpu_s']:.0f}")
    console.print(table)


def show_widest(console: Console) -> None:
    """Print the same figures for the job of 10,000 shards."""
    show(console, WIDEST)


def show_events(console: Console) -> None:
    """Print the number of events that all nodes together handle for each running shard."""
    case = WideJob(*SHELL, 120, 60)
    run = _run(case)
    table = Table("job", "events for each shard", "job time (s)", box=None)
    label = "120 shards of 60 s on 264 satellites"
    table.add_row(label, f"{run['events'] / case.shards:.0f}", f"{run['job_s']:.1f}")
    console.print(table)


def compare(console: Console) -> None:
    """Print the times of jobs with tiny shards or large inputs, beside the latest release's."""
    table = Table("job time (s)", f"release {LATEST}", "this commit", box=None)
    for label, case in NARROW.items():
        runs = (_run(case, tree) for tree in (released_tree(LATEST), ROOT))
        table.add_row(label, *(f"{run['job_s']:.2f}" for run in runs))
    console.print(table)
