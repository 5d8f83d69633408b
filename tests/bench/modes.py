"""Compares the cost and results of the simulation modes on one large scenario.

Usage: `python -m tests.bench.modes [CASE [MODE...]]`. Each mode runs in its own process and is
compared with the first. The CPU time covers contact prediction and simulation, but not imports or
files. The memory is the peak of the process.
"""

import multiprocessing
import sys
import time
from concurrent.futures import ProcessPoolExecutor
from typing import Any

from protocols.types import MICROSECOND
from sim.outcomes.outcome import Outcome
from tests.bench.measure import memory_peak_mb
from tests.sim.modes.drawn_traffic import run_in

PAIRS = [
    *(("London", "Sydney"), ("New York", "Singapore"), ("Tokyo", "Sao Paulo")),
    *(("Paris", "Johannesburg"), ("Los Angeles", "Seoul"), ("Delhi", "Madrid")),
    *(("Cairo", "Beijing"), ("Lagos", "Moscow"), ("Mumbai", "Chicago"), ("Manila", "Dalian")),
]
"""The pairs of cities that ping each other."""

PINGS: dict[str, Any] = {
    "constellation": "starlink-1",
    "stations": [city for pair in PAIRS for city in pair],
    "duration": "200s",
    "packets": [{"count": 10_000, "rate_hz": 51.0, "at": "3s", "ping": True, "pairs": PAIRS}],
}
"""The base scenario: 10,000 pings over Starlink's first shell in 200 s."""

KILLED = ["starlink-1-46-3", "starlink-1-37-9", "starlink-1-36-9"]
"""The satellites that fail in the case "kill"."""

CASES = {
    "pings": PINGS,
    "kill": {**PINGS, "duration": "20s", "timeline": [{"at": "8s", "do": "kill", "nodes": KILLED}]},
    "loss": {**PINGS, "duration": "20s", "link": {"loss": 0.01}},
}
"""The scenario of each case, keyed by its name on the command line."""


def measure(case: str, mode: str) -> tuple[Outcome, float, float]:
    """Run a case in one mode, and return its outcome, CPU seconds and peak memory in MB."""
    began = time.process_time()
    outcome = run_in(mode, CASES[case])
    return outcome, time.process_time() - began, memory_peak_mb()


def against(first: Outcome, other: Outcome) -> str:
    """Describe how closely the packets of the run `other` match those of the run `first`."""
    pairs = list(zip(first.packets, other.packets, strict=True))
    same = sum((a.lost, a.path) == (b.lost, b.path) for a, b in pairs)
    apart_ns = max(abs((a.arrived_at or 0) - (b.arrived_at or 0)) for a, b in pairs)
    apart = f"arrivals at most {apart_ns / MICROSECOND:g} us apart"
    return f"{same} of {len(pairs)} outcomes and paths as in {first.mode}, {apart}"


def main(case: str = "pings", *modes: str) -> None:
    first = None
    for mode in modes or ("full", "packets", "paths"):
        with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as process:
            outcome, seconds, megabytes = process.submit(measure, case, mode).result()
        first = first or outcome
        costs = f"{seconds:.1f} s, {megabytes:.0f} MB, {outcome.counters['events']:,.0f} events"
        sys.stdout.write(f"{case}, {mode}: {costs}; {against(first, outcome)}\n")
        sys.stdout.flush()


if __name__ == "__main__":
    main(*sys.argv[1:])
