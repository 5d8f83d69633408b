"""Measures how much of a laser's rate a job's input gets, along a chain of simulated nodes."""

from itertools import pairwise
from typing import Any

from rich.console import Console
from rich.table import Table

from protocols.types import SECOND
from sim import Simulation

LASER_BPS = 1e11
"""Rate of each laser, whose light takes 5 ms."""

INPUT_BYTES = 10**10
"""Size of the input."""


def chain(hops: int, memory_mb: int, rate_bps: float = LASER_BPS) -> dict[str, Any]:
    """Return a scenario in which lasers join the nodes `n0`, `n1` and so on in a line."""
    names = [f"n{number}" for number in range(hops + 1)]
    return {
        "members": names,
        "contacts": [{"between": list(pair), "rate_bps": rate_bps} for pair in pairwise(names)],
        "contact_light": "5ms",
        "node": {"transfer_memory_mb": memory_mb, "roster": "all"},
        "duration": "5m",
    }


def input_s(hops: int, memory_mb: int, size: int = INPUT_BYTES, mode: str = "flows") -> float:
    """Return the time from submitting a job at one end until its shard starts at the other."""
    with Simulation({**chain(hops, memory_mb), "mode": mode}, trace=False) as mesh:
        mesh.run_for(3)
        job = mesh.submit(
            "n0", "n0", shards=1, input_bytes=size, estimate_s=0.01, on=f"n{hops}", guardians=1
        )
        while mesh.job(job).ended_at is None:
            mesh.run_for(0.5)
        return (mesh.shard_runs()[0].started_at - mesh.job(job).submitted_at) / SECOND


def laser_share(hops: int, memory_mb: int) -> float:
    """Return the input's average rate, as a fraction of the laser's."""
    return 8 * INPUT_BYTES / input_s(hops, memory_mb) / LASER_BPS


def show(console: Console) -> None:
    """Print the share of the laser's rate with the default budget, and with a large one."""
    console.print("An input of 10 GB over lasers of 100 Gbit/s and 5 ms: share of their rate")
    table = Table()
    for head in ("lasers", "with 64 MiB", "with 2 GiB"):
        table.add_column(head, justify="right")
    for hops in (1, 8):
        table.add_row(str(hops), *(f"{laser_share(hops, size):.0%}" for size in (64, 2_048)))
    console.print(table)
