"""Measures the CPU time of a job and of a simulated minute in fleets of three sizes, at half load.

`python -m tests.bench.fleet_sizes CODE SECONDS` measures one fleet in this process and prints JSON.
"""

import json
import random
import statistics
import sys
import time

from rich.console import Console
from rich.table import Table

from protocols.types import SECOND
from sim import Simulation
from tests.bench.measure import in_a_process, memory_peak_mb

WINDOWS_S = {"D:1500:53:66/6/1": 60, "D:550:53:264/12/1": 30, "D:550:53:1584/72/1": 10}
"""The code of each constellation, with the simulated seconds that are measured."""

SHARDS = 4
"""Number of shards in each job."""

SHARD_S = 10
"""Run time of each shard. Every window is a multiple of it, so that as many jobs end as begin."""

LOAD = 0.5
"""Share of all slots that the jobs fill. Each satellite has one slot."""

SETTLE_S = 5
"""Simulated time for links to come up, before the first job."""

WARM_S = SHARD_S + 2
"""Simulated time under load before the window, after which the first jobs have ended."""


class SteadyLoad:
    """Submits jobs at even intervals, each at a random satellite, to fill `LOAD` of all slots."""

    def __init__(self, mesh: Simulation) -> None:
        self.jobs: list[str] = []
        self._mesh = mesh
        self._names = list(mesh.names)
        self._interval_s = SHARDS * SHARD_S / (LOAD * len(self._names))
        self._rng = random.Random(1)

    def run_until(self, end_s: float) -> None:
        """Run the simulation until `end_s` after its start, and submit the jobs that are due."""
        while (due_s := SETTLE_S + len(self.jobs) * self._interval_s) < end_s:
            self._mesh.run_until(due_s)
            home = self._rng.choice(self._names)
            self.jobs.append(self._mesh.submit(home, home, shards=SHARDS, estimate_s=SHARD_S))
        self._mesh.run_until(end_s)


def measure(code: str, window_s: int) -> dict[str, float]:
    """Bring a fleet to a steady state, and measure the next `window_s` simulated seconds."""
    end_s = SETTLE_S + WARM_S + window_s
    scenario = {"constellation": code, "duration": f"{end_s + 60}s", "invariants": False}
    with Simulation(scenario, 1, trace=False) as mesh:
        load = SteadyLoad(mesh)
        load.run_until(SETTLE_S + WARM_S)
        jobs_before = len(load.jobs)
        work_before = mesh.work()
        began = time.process_time()
        load.run_until(end_s)
        cpu_s = time.process_time() - began
        ended = [job for job in map(mesh.job, load.jobs) if job.ended_at]
        assert all(job.status == "completed" for job in ended), "a job has failed"
        return {
            "nodes": len(mesh.names),
            "jobs": len(load.jobs) - jobs_before,
            "work": mesh.work() - work_before,
            "cpu_s": cpu_s,
            "job_s": statistics.mean(job.ended_at - job.submitted_at for job in ended) / SECOND,
            "memory_mb": memory_peak_mb(),
        }


def show(console: Console) -> None:
    """Measure each fleet in a process of its own, and print the results."""
    table = Table(box=None)
    for title in (
        *("nodes", "window", "jobs in it", "work for a job", "CPU time of a job"),
        *("CPU time of a minute", "mean job time", "peak memory"),
    ):
        table.add_column(title, justify="right", no_wrap=True)
    for code, window_s in WINDOWS_S.items():
        result = in_a_process("fleet_sizes", code, window_s)
        table.add_row(
            f"{result['nodes']:,}",
            f"{window_s} s",
            f"{result['jobs']}",
            f"{result['work'] / result['jobs']:,.0f}",
            f"{result['cpu_s'] / result['jobs']:.2f} s",
            f"{result['cpu_s'] * 60 / window_s:.0f} s",
            f"{result['job_s']:.2f} s",
            f"{result['memory_mb']:,.0f} MB",
        )
    console.print(table)


if __name__ == "__main__":
    sys.stdout.write(json.dumps(measure(sys.argv[1], int(sys.argv[2]))) + "\n")
