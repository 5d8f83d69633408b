"""The CPU time of an episode and of a step of `sim.Simulation`, and the memory of many episodes."""

import os
import subprocess
import sys
from pathlib import Path
from statistics import median
from time import process_time
from typing import Any

import psutil
from rich.console import Console
from rich.table import Table

from sim import Simulation

SCENARIO = {
    "constellation": "D:8000:55:24/4/1",
    "stations": ["London"],
    "duration": "200s",
    "invariants": False,
    "node": {"roster": "all"},
}
"""Twenty-four satellites and the station that offloads tasks to them."""

SMALL = SCENARIO | {"constellation": "D:8000:55:3/1/0"}
"""The mesh of which a thousand episodes are run."""

STEPS = 100
"""Number of steps that are timed."""

TITLE = "24 satellites, without invariants or a trace"

LABELS = (
    "CPU seconds for a new episode and its first second",
    "steps a CPU second, with one guardian",
    "steps a CPU second, with the default guardians",
)
"""The names of the figures that `_measure` returns."""


def episode_s(seed: int) -> float:
    """Return the CPU time to make a mesh, run it until its links are up, and close it."""
    began = process_time()
    with Simulation(SCENARIO, seed, trace=False) as mesh:
        mesh.run_for(1)
    return process_time() - began


def steps_per_s(steps: int = STEPS, **keys: Any) -> float:
    """Return the steps in a second of CPU time. Each submits one task and advances one second."""
    with Simulation(SCENARIO, trace=False) as mesh:
        mesh.run_for(1)
        began = process_time()
        jobs = []
        for step in range(steps):
            on = [mesh.names[step % 24]]
            jobs.append(mesh.submit("London", "London", shards=1, on=on, estimate_s=0.5, **keys))
            mesh.run_for(1)
        spent = process_time() - began
        mesh.run_for(5)
        assert all(mesh.job(job).status == "completed" for job in jobs)
    return steps / spent


def resident_mb(episodes: int) -> list[float]:
    """Return the resident memory after each of some short episodes, which all have other seeds."""
    sizes = []
    for seed in range(episodes):
        with Simulation(SMALL, seed, trace=False) as mesh:
            mesh.run_for(1 + seed / episodes)
            mesh.submit("London", "London", shards=1, estimate_s=0.5, guardians=1)
            mesh.run_for(1)
        sizes.append(psutil.Process().memory_info().rss / 1e6)
    return sizes


def _measure() -> list[float]:
    steps_per_s(5)  # This loads the kernels and predicts the contacts.
    return [median(map(episode_s, range(15))), steps_per_s(guardians=1), steps_per_s()]


def _start(tree: Path) -> subprocess.Popen[str]:
    """Run this file as a script that imports the simulator from a source tree."""
    environment = os.environ | {"PYTHONPATH": str(tree)}
    command = [sys.executable, "-P", __file__]
    return subprocess.Popen(command, cwd=tree, env=environment, stdout=subprocess.PIPE, text=True)


def show(console: Console) -> None:
    """Print the cost of episodes and steps."""
    table = Table(TITLE, "measured")
    for label, figure in zip(LABELS, _measure(), strict=True):
        table.add_row(label, f"{figure:.3g}")
    console.print(table)


def compare(console: Console) -> None:
    """Print the cost of episodes and steps in the latest release and in this commit.

    Both run at the same time, so that other work on the machine hits both.
    """
    # A release's tree has no tests, so the script must not import them.
    from tests.bench.measure import ROOT
    from tests.released.mixed_mesh import LATEST, released_tree

    with _start(released_tree(LATEST)) as released, _start(ROOT) as current:
        columns = [map(float, each.communicate()[0].split()) for each in (released, current)]
    table = Table(TITLE, f"release {LATEST}", "this commit", "ratio")
    for label, before, after in zip(LABELS, *columns, strict=True):
        table.add_row(label, f"{before:.3g}", f"{after:.3g}", f"{after / before:.2f}")
    console.print(table)


if __name__ == "__main__":
    sys.stdout.write(" ".join(map(str, _measure())))
