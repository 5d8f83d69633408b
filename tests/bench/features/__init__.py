"""Measures the CPU time of each feature beside its floor, which is the same work without meshd.

`python -m tests.bench.features letters jobs` measures only some groups, and `--tree FOLDER`
measures the meshd of another checkout. Each group runs in a process and a folder of its own.
"""

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Sequence
from pathlib import Path

from rich.console import Console
from rich.table import Table

from tests.bench.features.costs import Result
from tests.bench.measure import ROOT
from tests.bench.measure import show as duration

GROUPS = {
    "commands": "small_requests",
    "letters": "small_requests",
    "tunnels": "streams",
    "models": "streams",
    "executor": "streams",
    "files": "stored_data",
    "bulk": "stored_data",
    "shards": "batch_jobs",
    "folders": "batch_jobs",
    "images": "batch_jobs",
    "history": "batch_jobs",
    "standing": "lasting_work",
    "residents": "lasting_work",
    "projects": "lasting_work",
    "sky": "offline",
    "simulator": "offline",
}
"""The module of each group of features, in which a function of the group's name measures it."""

WORST = 10
"""Number of the highest ratios that are repeated at the end."""


def show(console: Console, groups: Iterable[str] = GROUPS, tree: Path = ROOT) -> None:
    """Print a table for each group, and then the worst ratios of all.

    Raises:
        SystemExit: If a feature failed in this checkout. Another one may lack features.
    """
    results: list[Result] = []
    failures: list[str] = []
    for group in groups:
        found, failed = _measure(group, tree)
        results += found
        failures += failed
        console.print(_table(group, found))
        console.print()
    console.print(_table(f"the worst {WORST}", worst(results)))
    for failure in failures:
        console.print(f"Not measured: {failure}", markup=False, highlight=False)
    if failures and tree == ROOT:
        raise SystemExit("some features failed; see the lines above")


def worst(results: Sequence[Result]) -> list[Result]:
    """Return the results with the highest ratios at their largest size, the highest first."""
    rated = [result for result in results if result.floor]
    return sorted(rated, key=lambda result: -result.ratios[-1])[:WORST]


def _measure(group: str, tree: Path) -> tuple[list[Result], list[str]]:
    with tempfile.TemporaryDirectory(prefix="mf-") as folder:
        environment = os.environ | {
            "PYTHONPATH": f"{tree}{os.pathsep}{ROOT}",
            "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
            "MESHD_HOME": f"{folder}/a",
            "PYTHONDONTWRITEBYTECODE": "",  # Every command would otherwise compile its modules.
        }
        command = [sys.executable, "-m", "tests.bench.features.trial", GROUPS[group], group]
        output = subprocess.check_output(command, cwd=folder, env=environment)
    rows, failures = json.loads(output)
    return [Result(*row) for row in rows], failures


def _table(title: str, results: Sequence[Result]) -> Table:
    table = Table(title, "through", "floor", box=None)
    for heading in ("size", "meshd", "floor", "ratio") * 2:
        table.add_column(heading, justify="right", no_wrap=True)
    for result in results:
        cells: list[str] = []
        for index, size in enumerate(result.sizes):
            cells += [f"{size:,}", duration(result.costs_s[index]), "", ""]
            if result.floor:
                cells[-2:] = duration(result.floors_s[index]), f"{result.ratios[index]:.1f}"
        table.add_row(result.feature, result.through, result.floor, *cells)
    return table
