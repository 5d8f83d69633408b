"""Measures the time and memory that the `full` driver needs to simulate complete daemons."""

import gc
import resource
import time
from dataclasses import dataclass
from pathlib import Path

import psutil
from rich.console import Console
from rich.table import Table

from meshd.base.mesh_tables import Cable
from sim.drivers.daemons.simulated_time import run_mesh
from sim.drivers.mesh import Mesh
from sim.outcomes.outcome import Outcome
from sim.scenario.schema import Scenario
from sim.scenario.topology import build_topology

SIDE = 8
"""Number of daemons in each row and each column of the torus."""

DURATION_S = 600
"""Simulated duration of the measured run."""


@dataclass(frozen=True, slots=True)
class Cost:
    """The size of one run, and the time and memory that it took."""

    daemons: int
    links: int
    simulated_s: float
    wall_s: float
    cpu_s: float
    bytes_a_host: float
    """Growth of the process's resident memory during the run, per daemon."""
    events: int


def torus(side: int = SIDE, duration_s: int = DURATION_S) -> Scenario:
    """Return a scenario of `side` x `side` idle nodes, each with four links of 5 ms delay."""
    name = [[f"n{row}-{column}" for column in range(side)] for row in range(side)]
    cables = []
    for row in range(side):
        for column in range(side):
            cables.append(Cable((name[row][column], name[row][(column + 1) % side])))
            cables.append(Cable((name[row][column], name[(row + 1) % side][column])))
    return Scenario(
        name="torus",
        question="What does the full driver cost?",
        method="Run idle daemons of degree four.",
        expectation="Four wall-minutes at most for ten simulated ones, 1 MB a host.",
        duration=f"{duration_s}s",
        members=tuple(node for line in name for node in line),
        cables=tuple(cables),
    )


def measure(side: int = SIDE, duration_s: int = DURATION_S) -> Cost:
    """Run the torus in this process, after a small warm-up run that imports everything."""
    if side > 3:
        measure(3, 10)
    scenario = torus(side, duration_s)
    setting = build_topology(scenario, Path())
    gc.collect()
    before = psutil.Process().memory_info().rss

    async def body(mesh: Mesh) -> tuple[Outcome, int]:
        await mesh.run_until(scenario.end)
        return await mesh.outcome(), psutil.Process().memory_info().rss

    wall = time.perf_counter()
    cpu = _cpu_s()
    outcome, after = run_mesh(scenario, setting, 1, body)
    return Cost(
        daemons=side * side,
        links=len(scenario.cables),
        simulated_s=duration_s,
        wall_s=time.perf_counter() - wall,
        cpu_s=_cpu_s() - cpu,
        bytes_a_host=(after - before) / (side * side),
        events=round(outcome.counters["events"]),
    )


def show(console: Console) -> None:
    """Measure the torus and print its cost."""
    cost = measure()
    table = Table(f"{cost.daemons} daemons with 4 links each", "result", box=None)
    table.add_row("simulated time", f"{cost.simulated_s:.0f} s, {cost.events:,} events")
    table.add_row("wall time", f"{cost.wall_s:.0f} s ({cost.cpu_s:.0f} s of CPU time)")
    table.add_row("memory per daemon", f"{cost.bytes_a_host / 1e6:.2f} MB")
    console.print(table)


def _cpu_s() -> float:
    used = resource.getrusage(resource.RUSAGE_SELF)
    return used.ru_utime + used.ru_stime
