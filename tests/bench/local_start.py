"""Times `meshd local up` in this commit and in the latest release, which take turns."""

import os
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from rich.console import Console
from rich.table import Table

from tests.bench.measure import ROOT
from tests.released.mixed_mesh import LATEST, released_tree

ROUNDS = 3
"""Number of times that each mesh is started."""


def _start_s(tree: Path, count: int) -> float:
    def local(*words: str) -> None:
        command = [sys.executable, "-P", "-m", "meshd.cli", "local", *words, "--home", home]
        subprocess.run(command, env=environment, capture_output=True, check=True)

    environment = os.environ | {"PYTHONPATH": str(tree), "PYTHONDONTWRITEBYTECODE": ""}
    with tempfile.TemporaryDirectory() as home:
        began = time.monotonic()
        try:
            local("up", str(count))
            return time.monotonic() - began
        finally:
            local("down")


def compare(console: Console) -> None:
    """Print the median time that meshes of 3 and of 12 daemons take to start."""
    trees = (released_tree(LATEST), ROOT)
    table = Table(f"median of {ROUNDS}", f"release {LATEST}", "this commit", "ratio", box=None)
    for count in (3, 12):
        rounds = [[_start_s(tree, count) for tree in trees] for _ in range(ROUNDS)]
        old_s, new_s = map(statistics.median, zip(*rounds, strict=True))
        table.add_row(f"up {count}", f"{old_s:.1f} s", f"{new_s:.1f} s", f"{new_s / old_s:.2f}")
    console.print(table)
