"""Compares the figures of `make bench ARGS=jobs` in this commit with those of the latest release.

Each runs in a process of its own, with its own client and daemons. Two runs of the same code can
differ by a third, so both take many turns, and the ratio is the median over neighbouring turns. As
a script, this file takes the measurement that each line of its input names.
"""

import json
import os
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from contextlib import ExitStack
from itertools import product
from pathlib import Path
from statistics import median

from rich.console import Console
from rich.table import Table

from meshd.client import Job
from meshd.host.adapters.terminal import working
from tests.bench.measure import ROOT
from tests.bench.small_jobs import LONE_JOBS, SHARDS, Star, measure

TURNS = 15
"""Number of times that each tree takes each measurement of jobs."""

COMMAND_SHARDS = 200
"""Number of shards in the job of a command."""

SETTLE_S = 0.3
"""Pause before each turn, in which the other tree's daemons finish the work after their job."""


def add_daemon(star: Star) -> dict[str, float]:
    start_s = star.grow(len(star.daemons) + 1)
    return {
        "start-up time of a daemon (ms)": 1e3 * start_s,
        "its resident memory (MB)": star.daemons[-1].memory_info().rss / 1e6,
    }


def lone_jobs(star: Star) -> dict[str, float]:
    took_ms, _, cpu_ms = measure(star.daemons, lambda: star.run(1, "n1"), LONE_JOBS)
    return {"one-shard job (ms)": took_ms, "its CPU time, total of 3 daemons (ms)": cpu_ms}


def shards(star: Star) -> dict[str, float]:
    took_ms, first_ms, cpu_ms = measure(star.daemons, lambda: star.run(SHARDS), 1)
    daemons = f"{len(star.daemons)} daemons"
    return {
        f"{SHARDS:,} shards on {daemons} (ms)": took_ms,
        f"their CPU time, coordinator of {daemons} (ms)": first_ms,
        f"their CPU time, total of {daemons} (ms)": cpu_ms,
    }


def inputs(star: Star) -> dict[str, float]:
    took_ms, _, _ = measure(star.daemons, lambda: star.run_with_inputs(SHARDS), 1)
    return {f"{SHARDS:,} shards with inputs on 3 daemons (ms)": took_ms}


def commands(star: Star) -> dict[str, float]:
    job = Job(command=["true"], shards=COMMAND_SHARDS, guardians=1)
    took_ms, _, _ = measure(star.daemons, lambda: star.mesh.run(job), 1)
    return {f"{COMMAND_SHARDS} shards of a command on 3 daemons (ms)": took_ms}


def function(star: Star) -> dict[str, float]:
    job = Job(function=abs, items=[-1], guardians=1)
    took_ms, _, _ = measure(star.daemons, lambda: star.mesh.run(job), 1)
    return {"one-shard job with a function (ms)": took_ms}


def first_result(star: Star) -> dict[str, float]:
    began = time.perf_counter()
    with star.mesh.executor(1) as pool:
        assert pool.submit(abs, -1).result() == 1
        return {"first result of an executor (ms)": 1e3 * (time.perf_counter() - began)}


def status(star: Star) -> dict[str, float]:
    took_ms, _, _ = measure(star.daemons, lambda: star.command(0, "status"), 3)
    return {"run time of meshd status (ms)": took_ms}


ROUNDS = [
    *[(add_daemon,)] * 3,
    *[(lone_jobs, shards, inputs, commands, function, first_result, status)] * TURNS,
    *[(add_daemon,)] * 6,
    *[(shards,)] * TURNS,
]
"""The measurements of each round. The trees swap their order from one round to the next."""


def compare(console: Console) -> None:
    """Print the median of each figure in both trees, and their ratio."""
    from tests.released.mixed_mesh import LATEST, released_tree  # needs this commit's meshd

    trees = {f"release {LATEST}": released_tree(LATEST), "this commit": ROOT}
    samples: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    with working("timing jobs"), ExitStack() as stack:
        contenders = [(name, stack.enter_context(_start(tree))) for name, tree in trees.items()]
        for measurements in ROUNDS:
            contenders.reverse()
            for measurement, (name, contender) in product(measurements, contenders):
                for label, value in _take_turn(contender, measurement.__name__).items():
                    samples[label][name].append(value)
    table = Table("measurement", *trees, "ratio", box=None)
    for label, by_tree in samples.items():
        before, after = (by_tree[name] for name in trees)
        ratio = median(new / old for old, new in zip(before, after, strict=True))
        table.add_row(label, f"{median(before):,.1f}", f"{median(after):,.1f}", f"{ratio:.2f}")
    console.print(table)


def _start(tree: Path) -> subprocess.Popen[bytes]:
    return subprocess.Popen(
        [sys.executable, "-P", "-m", "tests.bench.job_releases"],
        env=os.environ | {"PYTHONPATH": f"{tree}{os.pathsep}{ROOT}"},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        bufsize=0,
    )


def _take_turn(contender: subprocess.Popen[bytes], measurement: str) -> dict[str, float]:
    time.sleep(SETTLE_S)
    contender.stdin.write(f"{measurement}\n".encode())
    return json.loads(contender.stdout.readline())


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder, Star(Path(folder)) as star:
        by_name = {each.__name__: each for measurements in ROUNDS for each in measurements}
        for line in sys.stdin:
            print(json.dumps(by_name[line.strip()](star)), flush=True)  # noqa: T201
