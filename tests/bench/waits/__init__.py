"""Measures the waits that users feel, in this checkout and in the latest release.

Each script of this package is a probe, as is `tests/bench/whole.py`. A probe runs in the source
tree of either release, imports nothing from `tests`, and prints a JSON list of its figures as its
last line.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from rich.console import Console
from rich.table import Table

from tests.bench.measure import ROOT
from tests.released.mixed_mesh import released_tree

RELEASE = "0.3.0"
"""The release that this checkout is compared with."""

PROBES = ("waits/first_minute", "waits/one_shard", "waits/searches", "whole", "waits/large_inputs")
"""Paths of the probes below `tests/bench`, without `.py`, in the order of the table."""

_HIGHER_IS_BETTER = ("/s", "x")
"""The units of figures that should be at least their goal. All others should be at most that."""


@dataclass(frozen=True, slots=True)
class Figure:
    """One measurement of a probe, and its goal in the same unit."""

    wait: str
    value: float
    unit: str
    goal: float | None = None

    @property
    def verdict(self) -> str:
        if self.goal is None:
            return ""
        is_rate = self.unit in _HIGHER_IS_BETTER
        is_met = self.value >= self.goal if is_rate else self.value <= self.goal
        return "met" if is_met else "missed"

    def text(self, value: float | None) -> str:
        """Format a value in this figure's unit, or return an empty string for None."""
        if value is None:
            return ""
        number = f"{value:,.0f}" if value >= 100 else f"{value:.3g}"
        return f"{number} {self.unit}"


def show(console: Console) -> None:
    """Run every probe in both releases, one directly after the other, and print the table."""
    released = released_tree(RELEASE)
    table = Table(box=None)
    table.add_column("wait")
    for title in (RELEASE, "today", "goal", "verdict"):
        table.add_column(title, justify="right", no_wrap=True)
    for probe in PROBES:
        earlier = {figure.wait: figure.value for figure in _run(probe, released)}
        for figure in _run(probe, ROOT):
            values = (earlier.get(figure.wait), figure.value, figure.goal)
            table.add_row(figure.wait, *map(figure.text, values), figure.verdict)
    console.print(table)


def _run(probe: str, tree: Path) -> list[Figure]:
    """Run a probe on the source in `tree`, and return its figures."""
    sys.stderr.write(f"measuring {probe} in {tree}\n")
    process = subprocess.run(
        [sys.executable, "-P", str(ROOT / "tests" / "bench" / f"{probe}.py")],
        cwd=tree,
        env={**os.environ, "PYTHONPATH": str(tree)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert process.returncode == 0, f"{probe} failed in {tree}: {process.stderr[-2_000:]}"
    figures = process.stdout.splitlines()[-1]
    sys.stderr.write(f"{figures}\n")
    return [Figure(**figure) for figure in json.loads(figures)]
