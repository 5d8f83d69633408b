"""Measures the simulated day of `heartbeat_fleet`, alone or beside that of another checkout."""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

from rich.console import Console
from rich.table import Table

from tests.bench.measure import ROOT

HOURS = 24
"""Simulated time of a run, which the stored faults span."""

JITTER_S = 0.1
"""Allowed delay of a letter. Letters that leave in one pass may change places in its queue."""


def _measure(tree: Path) -> dict[str, Any]:
    script = Path(__file__).with_name("heartbeat_fleet.py")
    command = [sys.executable, "-P", str(script), str(HOURS)]
    environment = os.environ | {"PYTHONPATH": str(tree)}
    return dict(json.loads(subprocess.check_output(command, cwd=tree, env=environment)))


def _print_runs(console: Console, runs: dict[str, dict[str, Any]]) -> None:
    table = Table("a day under faults", "CPU seconds", "events and effects", "letters delivered")
    for label, run in runs.items():
        table.add_row(label, f"{run['cpu_s']:.1f}", f"{run['steps']:,}", str(len(run["arrivals"])))
    console.print(table)


def show(console: Console) -> None:
    """Print the cost of the day."""
    _print_runs(console, {"twelve resident programs": _measure(ROOT)})


def compare(console: Console, other: Path) -> None:
    """Print the cost of the day here and in another checkout, and check that no letter is later."""
    theirs = _measure(other.resolve())
    ours = _measure(ROOT)
    _print_runs(console, {str(other): theirs, "this checkout": ours})
    missing = sorted(theirs["arrivals"].keys() - ours["arrivals"].keys())
    assert not missing, f"these letters have arrived only in {other}: {missing}"
    delays_s = {letter: ours["arrivals"][letter] - at for letter, at in theirs["arrivals"].items()}
    console.print(f"Arrivals have moved by {min(delays_s.values()):+.3f} s", end=" ")
    console.print(f"to {max(delays_s.values()):+.3f} s.")
    late = [letter for letter, delay_s in delays_s.items() if delay_s > JITTER_S]
    assert not late, f"these letters have arrived later than in {other}: {late}"


if __name__ == "__main__":
    compare(Console(), Path(sys.argv[1]))
