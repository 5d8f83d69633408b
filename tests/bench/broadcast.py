"""Simulates the spread of one model from a ground station to every satellite of a shell."""

from typing import NamedTuple

from rich.console import Console
from rich.table import Table

from protocols.types import MINUTE, SECOND
from sim import Simulation

SATELLITES = 64
"""Number of satellites, each of which runs one shard."""

MODEL_BYTES = 10**9
"""Size of the model, which takes 0.8 s on the ground link."""

SCENARIO = {
    "constellation": f"D:1500:53:{SATELLITES}/8/1",
    "stations": ["London"],
    "link": {"ground": "longest", "antennas": 1, "ground_rate_bps": 1e10, "isl_rate_bps": 1e11},
    "mode": "flows",
    "invariants": False,
    "duration": "50m",
    "sample_every": "50m",
}
"""A shell with lasers of 100 Gbit/s, and one ground link of 10 Gbit/s."""


class Spread(NamedTuple):
    """The time until the last shard starts, and the copies of the model on the busiest links."""

    seconds: float
    uplink_copies: float
    laser_copies: float


def spread(memory_mb: int) -> Spread:
    """Submit a job whose shards share a model, and run until all of them have started."""
    node = {"roster": "all", "transfer_memory_mb": memory_mb}
    with Simulation({**SCENARIO, "node": node}, seed=7, trace=False) as mesh:
        mesh.run_for(3)
        began = mesh.now
        job = {"model_bytes": MODEL_BYTES, "input_bytes": 100, "estimate_s": 1_000}
        mesh.submit("London", "London", shards=SATELLITES, deadline_s=2_900, **job)
        while len(runs := mesh.shard_runs()) < SATELLITES:
            assert mesh.now < began + 5 * MINUTE
            mesh.run_for(0.5)
        links = mesh.table("samples").query("metric == 'link_bytes'")
    copies = links.groupby("subject", observed=True).value.max() / MODEL_BYTES
    is_uplink = copies.index.str.contains("London")
    seconds = (max(run.started_at for run in runs) - began) / SECOND
    return Spread(seconds, copies[is_uplink].sum(), copies[~is_uplink].max())


def show(console: Console) -> None:
    """Print the spread with the default memory for transfers, and with 2 GiB."""
    titles = ("last shard starts", "copies on the uplink", "copies on the busiest laser")
    table = Table("transfer memory", *titles, box=None)
    for memory_mb in (64, 2_048):
        seconds, *copies = spread(memory_mb)
        table.add_row(f"{memory_mb:,} MiB", f"{seconds:.2f} s", *(f"{n:.1f}" for n in copies))
    console.print(table)
