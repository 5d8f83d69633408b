"""Compares the time of a one-shard job in this commit, in the latest releases and in Dask.

Each runs in a process of its own, with its own client. They take turns, so that other work on the
machine hits all. As a script, this file measures one round for each line of its input.
"""

from __future__ import annotations

import json
import os
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import psutil
from rich.console import Console
from rich.table import Table

from tests.bench.measure import ROOT
from tests.bench.small_jobs import LONE_JOBS, Cost, Star, measure

ROUNDS = 5
"""Number of turns that each contender takes, after one that warms it up."""

RELEASES_COMPARED = 2
"""Number of the latest releases that are measured."""


def compare(console: Console) -> None:
    """Print the time and the CPU time of a one-shard job, and its ratio to a task of Dask."""
    from tests.released.mixed_mesh import RELEASES, released_tree  # needs this commit's meshd

    versions = list(RELEASES)[-RELEASES_COMPARED:]
    trees = {f"release {version}": released_tree(version) for version in versions}
    trees |= {"this commit": ROOT, "Dask": ROOT}
    with ExitStack() as stack:
        contenders = {}
        for name, tree in trees.items():
            contenders[name] = stack.enter_context(_start(name, tree))
            _take_turn(contenders[name])
        rounds = [{name: _take_turn(contenders[name]) for name in trees} for _ in range(ROUNDS)]
    table = Table("one-shard job", "time (ms)", "against Dask", "CPU time (ms)", box=None)
    for name in trees:
        rows = [(each[name][0], each[name][0] / each["Dask"][0], each[name][2]) for each in rounds]
        medians = map(statistics.median, zip(*rows, strict=True))
        table.add_row(name, *(f"{median:.1f}" for median in medians))
    console.print(table)


def _start(name: str, tree: Path) -> subprocess.Popen[bytes]:
    return subprocess.Popen(
        [sys.executable, "-P", "-m", "tests.bench.lone_job", name],
        env=os.environ | {"PYTHONPATH": f"{tree}{os.pathsep}{ROOT}"},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        bufsize=0,
    )


def _take_turn(contender: subprocess.Popen[bytes]) -> Cost:
    contender.stdin.write(b"\n")
    return tuple(json.loads(contender.stdout.readline()))


def _serve_turns(processes: list[psutil.Process], job: Callable[[], object]) -> None:
    for _ in sys.stdin:
        print(json.dumps(measure(processes, job, LONE_JOBS)), flush=True)  # noqa: T201


def _run_meshd() -> None:
    with tempfile.TemporaryDirectory() as folder:
        star = Star(Path(folder))
        try:
            star.grow(3)
            _serve_turns(star.daemons, lambda: star.run(1, "n1"))
        finally:
            for daemon in star.daemons:
                daemon.kill()
            psutil.wait_procs(star.daemons, 5)


def _run_dask() -> None:
    from distributed import Client

    with Client(
        n_workers=3, threads_per_worker=1, host="127.0.0.1", dashboard_address=None
    ) as dask:
        processes = [psutil.Process(), *psutil.Process().children()]
        _serve_turns(processes, lambda: dask.gather(dask.map(str, range(1), pure=False)))


if __name__ == "__main__":
    if sys.argv[1] == "Dask":
        _run_dask()
    else:
        _run_meshd()
