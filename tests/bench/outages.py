"""Compares announced outages with the same outages unannounced, in the simulator.

Each satellite manoeuvres 40 times a year. The manoeuvres of several days are compressed into a few
minutes, during which cities exchange packets, run jobs and keep a service.
"""

from __future__ import annotations

from pathlib import Path
from random import Random
from typing import Any, NamedTuple
from unittest.mock import patch

from rich.console import Console
from rich.table import Table

from meshd.jobs.shard_runner import HeldShard
from protocols.types import MILLISECOND
from sim.experiment import run_experiment
from sim.outcomes.outcome import Outcome
from sim.scenario.files import ScenarioFile, scenario_from_mapping, to_toml

MANOEUVRES_PER_YEAR = 40
"""Number of manoeuvres of each satellite in a year."""

DAYS = 3
"""Number of days whose manoeuvres take place in one run."""

SATELLITES = [f"iridium-{plane}-{slot}" for plane in range(1, 7) for slot in range(1, 12)]
"""The names of the satellites, of which those that manoeuvre are sampled."""

CITIES = ["London", "Stockholm", "Anchorage", "Moscow"]
"""The ground stations. They are far enough north to have more than one satellite in view."""

FIRST_S = 70
"""Earliest start of an outage, in seconds after the start of a run."""

LAST_S = 310
"""Latest start of an outage, in seconds after the start of a run."""

OUTAGE_S = 30
"""Length of each outage in seconds."""


class Harm(NamedTuple):
    """What the outages of one run have cost."""

    packets_lost: int
    latency_ms_worst: int
    shards_repeated: int
    """Number of runs beyond the first of each shard, whether from a checkpoint or not."""
    leases_expired: int
    """Number of times that a shard was taken from a node that had fallen silent."""
    shards_unfinished: int
    suspicions: int
    """Number of times that some node suspected another, or declared it dead."""


def measure(scenario: dict[str, Any]) -> tuple[Harm, Outcome]:
    """Run a scenario, given as the mapping of its TOML keys, and sum up its losses."""
    texts = dict.fromkeys(("name", "question", "method", "expectation"), "outages")
    whole = scenario_from_mapping(texts | {"mode": "full"} | scenario)
    document = ScenarioFile(Path("outages.toml"), to_toml(whole), whole)
    original = HeldShard.run_order
    with patch.object(HeldShard, "run_order", autospec=True, side_effect=original) as run_order:
        outcome = run_experiment(document, "heap", 1)
    runs = [(c.args[0].offer.job, c.args[0].offer.shard) for c in run_order.call_args_list]
    return _harm_of(outcome, len(runs) - len(set(runs))), outcome


def _harm_of(outcome: Outcome, shards_repeated: int) -> Harm:
    latencies = [each.latency_ns for each in outcome.packets if each.latency_ns is not None]
    steps = (step for job in outcome.jobs for step in job.steps if step.what == "replaced")
    shards = [shard for job in outcome.jobs for shard in job.shards]
    return Harm(
        packets_lost=len(outcome.packets) - len(latencies),
        latency_ms_worst=max(latencies, default=0) // MILLISECOND,
        shards_repeated=shards_repeated,
        leases_expired=sum(step.code == "lease-expired" for step in steps),
        shards_unfinished=sum(shard.phase != "delivered" for shard in shards),
        suspicions=sum(
            int(outcome.counters.get(f"note.node-{verdict}", 0))
            for verdict in ("suspected", "gone")
        ),
    )


def _manoeuvres(warning: str) -> list[dict[str, str]]:
    rng = Random(1)
    count = round(len(SATELLITES) * MANOEUVRES_PER_YEAR * DAYS / 365)
    outage = {"do": "outage", "for": f"{OUTAGE_S}s", "warning": warning}
    return [
        outage | {"nodes": name, "at": f"{rng.uniform(FIRST_S, LAST_S):.3f}s"}
        for name in rng.sample(SATELLITES, count)
    ]


def _scenario(timeline: list[dict[str, str]]) -> dict[str, Any]:
    job = {"from": "London", "to": "London", "shards": 40, "estimate_s": 20.0, "model_bytes": 1_000}
    return {
        "constellation": "iridium",
        "stations": CITIES,
        "duration": f"{LAST_S + 2 * OUTAGE_S}s",
        "invariants": False,
        "link": {"min_elevation_deg": 5.0, "antennas": 4},
        "packets": [{"count": 1_400, "rate_hz": 5.0, "at": "60s", "lifetime": "2s"}],
        "jobs": [job | {"at": f"{at}s", "input_bytes": 100} for at in range(60, LAST_S, 40)],
        "timeline": timeline,
    }


def show(console: Console) -> None:
    """Print the harm done by no outages, by unannounced ones, and by announced ones."""
    count = len(_manoeuvres(""))
    table = Table(
        title=f"Iridium with {count} outages of {OUTAGE_S} s, 1,400 packets and 280 shards"
    )
    for head in (
        *("outages", "packets lost", "worst latency (ms)", "shards run again"),
        *("leases expired", "shards unfinished", "suspicions"),
    ):
        table.add_column(head, justify="left" if head == "outages" else "right")
    cases = {"none": [], "unannounced": _manoeuvres(""), "a minute's warning": _manoeuvres("1m")}
    for name, timeline in cases.items():
        table.add_row(name, *(f"{figure:,}" for figure in measure(_scenario(timeline))[0]))
    console.print(table)
