"""Replays bursts of requests with deadlines, and compares those on time with two central queues.

Both queues have meshd's slots and no delays, and serve requests in their order. The ideal queue
skips a request that can no longer finish, and the plain one knows no deadlines.

The arrivals are generated, unless the variable `AZURE_TRACE` names a CSV file from Microsoft's
Azure LLM inference trace. Its rows hold an arrival in seconds and two counts of tokens.
"""

import csv
import heapq
import os
from pathlib import Path
from random import Random
from typing import NamedTuple

from rich.console import Console
from rich.table import Table

from sim import Simulation


class Request(NamedTuple):
    at_s: float
    run_s: float


FLEETS = ((2_000, 8, 1, 20), (2_000, 12, 1, 20), (4_000, 12, 2, 10))
"""The number of requests, the satellites, the slots of each, and the deadline in seconds."""


def traced_requests(path: Path) -> list[Request]:
    """Read a trace. The cost of a token is an assumption."""
    _, *rows = csv.reader(path.read_text().splitlines())
    return [
        Request(float(at), 0.5 + 0.0004 * int(prompt) + 0.03 * int(answer))
        for at, prompt, answer in rows
    ]


def bursty_requests(count: int, seed: int = 1) -> list[Request]:
    """Return bursts of ten requests a second on average, between pauses of half a minute."""
    rng = Random(seed)
    at_s = 0.0
    requests = []
    for _ in range(count):
        at_s += rng.expovariate(1 / 30 if rng.random() < 0.004 else 10)
        requests.append(Request(at_s, 0.5 + rng.lognormvariate(0, 0.9)))
    return requests


def on_time_in_queue(requests: list[Request], slots: int, deadline_s: float, *, skips: bool) -> int:
    """Return the number of requests that a central queue serves in time."""
    free_at = [0.0] * slots
    on_time = 0
    for at_s, run_s in requests:
        end_s = max(at_s, free_at[0]) + run_s
        is_on_time = end_s <= at_s + deadline_s
        on_time += is_on_time
        if is_on_time or not skips:
            heapq.heapreplace(free_at, end_s)
    return on_time


def on_time_in_mesh(scenario: dict, home: str, requests: list[Request], deadline_s: float) -> int:
    """Submit each request as a job on whole nodes, and return the number that are completed."""
    duration = f"{int(requests[-1].at_s + deadline_s) + 60}s"
    with Simulation(scenario | {"duration": duration}) as mesh:
        jobs = []
        for at_s, run_s in requests:
            if 10 + at_s > mesh.now_s:
                mesh.run_for(10 + at_s - mesh.now_s)
            terms = {"estimate_s": run_s, "deadline_s": deadline_s}
            jobs.append(mesh.submit(home, home, shards=1, guardians=1, **terms))
        mesh.run_for(deadline_s + 5)
        return sum(mesh.job(job).status == "completed" for job in jobs)


def fleet(satellites: int, slots: int) -> dict:
    """Return a scenario in which London always sees a satellite."""
    return {
        "constellation": f"D:8000:50:{satellites}/2/1",
        "stations": ["London"],
        "invariants": False,
        "node": {"slots": slots, "roster": "all"},
        "hardware": [{"nodes": "London", "slots": 0}],
        "link": {"min_elevation_deg": 5},
    }


def show(console: Console) -> None:
    """Print the requests that are on time in each fleet, beside the two queues."""
    trace = os.environ.get("AZURE_TRACE")
    arrivals = traced_requests(Path(trace)) if trace else bursty_requests(4_000)
    console.print(f"Requests on time, with {'traced' if trace else 'generated'} arrivals")
    counts = "meshd", "ideal queue", "plain queue", "meshd to ideal"
    table = Table("requests", "satellites", "slots each", "deadline, s", *counts, box=None)
    for count, satellites, slots, deadline_s in FLEETS:
        requests = arrivals[:count]
        ours = on_time_in_mesh(fleet(satellites, slots), "London", requests, deadline_s)
        ideal = on_time_in_queue(requests, satellites * slots, deadline_s, skips=True)
        plain = on_time_in_queue(requests, satellites * slots, deadline_s, skips=False)
        figures = len(requests), satellites, slots, deadline_s, ours, ideal, plain
        table.add_row(*(f"{each:,}" for each in figures), f"{ours / ideal:.2f}")
    console.print(table)
