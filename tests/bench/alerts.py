"""Compares the CPU time of the application in `alert_fleet` with that under the latest release."""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

from rich.console import Console
from rich.table import Table

from tests.bench.measure import ROOT
from tests.released.mixed_mesh import LATEST, released_tree

HOURS = 12.0
"""Simulated time of each run, unless this module is run with another number."""

DRIFT_S = 0.5
"""Allowed increase of an alert's age. Each of a day's 288 calls of `status` takes a millisecond."""


def _measure(tree: Path, hours: float, clock: str) -> list[dict[str, Any]]:
    script = Path(__file__).with_name("alert_fleet.py")
    command = [sys.executable, "-P", str(script), str(hours), clock]
    environment = os.environ | {"PYTHONPATH": str(tree)}
    return list(json.loads(subprocess.check_output(command, cwd=tree, env=environment)))


def _describe(run: dict[str, Any]) -> str:
    return f"{run['cpu_s']:.1f} ({len(run['ages'])} alerts, {run['faults']} faults)"


def show(console: Console, hours: float = HOURS) -> None:
    """Print the CPU times without and with faults, and check that no alert arrives later."""
    theirs = _measure(released_tree(LATEST), hours, "status")
    ours = _measure(ROOT, hours, "standard")
    table = Table(f"CPU seconds for {hours:g} h", f"release {LATEST}", "this commit", "ratio")
    for label, old, new in zip(("without faults", "with random faults"), theirs, ours, strict=True):
        table.add_row(label, _describe(old), _describe(new), f"{new['cpu_s'] / old['cpu_s']:.2f}")
    console.print(table)
    ages = ours[0]["ages"]
    assert ages.keys() == theirs[0]["ages"].keys(), "the two have delivered different alerts"
    late = [alert for alert, age_s in theirs[0]["ages"].items() if ages[alert] > age_s + DRIFT_S]
    assert not late, f"these alerts have arrived later than under release {LATEST}: {late}"


if __name__ == "__main__":
    show(Console(), *map(float, sys.argv[1:]))
