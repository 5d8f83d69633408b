"""The events and the gossip that one shard costs in a large, busy constellation of whole nodes."""

from collections import Counter
from random import Random
from statistics import mean

from rich.console import Console
from rich.table import Table

import protocols
from meshd.core import SendFrame
from protocols.gossip import Ask, Digest, Have, Listing, Records
from protocols.types import SECOND
from sim import Simulation
from sim.engine.host import Host

SCENARIO = {"constellation": "D:550:53:264/12/1", "duration": "200s", "invariants": False}
"""A constellation of 264 satellites with one slot each."""

LOAD = 0.7
"""Offered load, as a fraction of all slots."""

SHARDS = 8
"""Number of shards in a job."""

SHARD_S = 10
"""Run time of a shard. The slots fill for as long, and the measurement takes as long again."""

SEED = 7
"""Seed of the published figures."""


def _offer_jobs(mesh: Simulation, rng: Random) -> int:
    """Submit jobs at random times and satellites for `SHARD_S`, and return the number of shards."""
    jobs = round(LOAD * len(mesh.names) / SHARDS)
    began = mesh.now_s
    for at in sorted(rng.uniform(0, SHARD_S) for _ in range(jobs)):
        mesh.run_for(max(0.0, began + at - mesh.now_s))
        home = rng.choice(mesh.names)
        mesh.submit(home, home, shards=SHARDS, estimate_s=SHARD_S)
    mesh.run_for(began + SHARD_S - mesh.now_s)
    return jobs * SHARDS


def measure(seed: int = SEED) -> dict[str, float]:
    """Return the costs of a shard, and the mean time of the jobs that have ended."""
    counts: Counter[str] = Counter()
    rng = Random(seed)
    with Simulation(SCENARIO, seed, trace=False) as mesh:
        world = mesh._run.mesh.world
        send = world.handlers[SendFrame]

        def count_and_send(host: Host, effect: SendFrame) -> None:
            message = protocols.LINK.decode(effect.frame)
            if isinstance(message, Records | Have | Ask | Digest | Listing):
                counts["gossip frames"] += 1
                counts["gossip records"] += len(getattr(message, "records", ()))
                counts["gossip bytes"] += len(effect.frame)
            send(host, effect)

        world.handlers[SendFrame] = count_and_send
        mesh.run_for(15)
        _offer_jobs(mesh, rng)
        counts.clear()
        counts["events"] -= world.events
        shards = _offer_jobs(mesh, rng)
        counts["events"] += world.events
        took_ns = [job.ended_at - job.at for job in world.recorder.jobs.values() if job.ended_at]
    costs = {f"{name} for a shard": count / shards for name, count in counts.items()}
    return costs | {"jobs ended": len(took_ns), "their mean time (s)": mean(took_ns) / SECOND}


def show(console: Console) -> None:
    """Print the cost of a shard."""
    table = Table(f"264 satellites at {LOAD:.0%} load, seed {SEED}", "measured")
    for label, value in measure().items():
        table.add_row(label, f"{value:,.5g}")
    console.print(table)
