"""Compares the goodput of an overloaded grid with that of single paths and with the optimum.

Each demand is a few steady flows between random satellites. The optimum is the multi-commodity flow
of `meshsim traffic --optimum links`. Only demands that single paths serve badly are kept.
"""

from collections.abc import Iterator
from itertools import count, islice
from pathlib import Path
from random import Random
from statistics import median
from typing import Any, NamedTuple
from unittest.mock import patch

import numpy as np
from rich.console import Console
from rich.table import Table

from meshd.host.offline import OfflineSource
from meshd.network.forwarding.detours import Detours
from protocols.types import SECOND
from sim.experiment import run_experiment
from sim.outcomes.outcome import Outcome
from sim.research.demand import demand_of
from sim.research.study import open_study
from sim.research.traffic import TrafficModel, share_at
from sim.scenario.files import ScenarioFile, scenario_from_mapping, to_toml

GRID = "D:4000:53:36/6/0"
"""Six planes of six satellites, each with four lasers."""

SATELLITES = [f"s-{plane}-{slot}" for plane in range(1, 7) for slot in range(1, 7)]

LINK_BPS = 10e6

PACKET_BYTES = 62_500

BEGIN_S, SETTLED_S, END_S = 5, 8, 14
"""The start of the flows, the start of the measurement, and the end of both."""

FIRST_SEED = 1_000
"""The seed of the first demand. The rule was developed on lower ones."""

DEMANDS = 20

Flows = list[tuple[str, str, float]]


class Result(NamedTuple):
    """The goodput of one demand in Mb/s, and the number of packets that visited a node twice."""

    seed: int
    flows: int
    offered: float
    optimum: float
    single: float
    spread: float
    looped: int


def draw_flows(seed: int) -> Flows:
    """Return two to eight flows, each of one to four times the rate of a link."""
    rng = Random(seed)
    pairs = sorted({tuple(rng.sample(SATELLITES, 2)) for _ in range(rng.randint(2, 8))})
    return [(a, b, rng.randint(10, 40) * LINK_BPS / 10) for a, b in pairs]


def run_flows(flows: Flows, **keys: Any) -> Outcome:
    """Simulate steady flows in the grid. `keys` replace those of the scenario."""
    packets = [
        {
            "pairs": [[source, destination]],
            "count": round(rate_bps / 8 / PACKET_BYTES * (END_S - BEGIN_S)),
            "rate_hz": rate_bps / 8 / PACKET_BYTES,
            "size_bytes": PACKET_BYTES,
            "at": f"{BEGIN_S}s",
            "lifetime": "60s",
        }
        for source, destination, rate_bps in flows
    ]
    texts = dict.fromkeys(("name", "question", "method", "expectation"), "load")
    grid = {
        "constellation": GRID,
        "link": {"isl_rate_bps": LINK_BPS},
        "node": {"roster": "all"},
        "mode": "packets",
        "invariants": False,
        "duration": f"{END_S}s",
        "packets": packets,
    }
    scenario = scenario_from_mapping(texts | grid | keys)
    return run_experiment(ScenarioFile(Path("load.toml"), to_toml(scenario), scenario), "heap", 1)


def goodput_mbps(outcome: Outcome) -> float:
    begin = min(packet.sent_at for packet in outcome.packets) + (SETTLED_S - BEGIN_S) * SECOND
    end = begin + (END_S - SETTLED_S) * SECOND
    arrived = (each for each in outcome.packets if begin <= (each.arrived_at or 0) < end)
    return sum(packet.size_bytes for packet in arrived) * 8e-6 / (END_S - SETTLED_S)


def looped(outcome: Outcome) -> int:
    return sum(len(set(packet.path)) < len(packet.path) for packet in outcome.packets)


def results(first_seed: int) -> Iterator[Result]:
    """Yield the demands from a seed on of which single paths deliver under 70% of the optimum."""
    study = open_study(OfflineSource(GRID, link=[f"isl_rate_bps={LINK_BPS}"]))
    for seed in count(first_seed):
        flows = draw_flows(seed)
        model = TrafficModel(lambda at, flows=flows: demand_of(flows), optimum="links")
        optimum = float(np.sum(share_at(study, model, study.start).optimum_bps)) / 1e6
        with patch.object(Detours, "choose", lambda self, custody, now: custody):
            single = goodput_mbps(run_flows(flows))
        if single < 0.7 * optimum:
            outcome = run_flows(flows)
            offered = sum(rate_bps for *_, rate_bps in flows) / 1e6
            spread = goodput_mbps(outcome)
            yield Result(seed, len(flows), offered, optimum, single, spread, looped(outcome))


def show(console: Console) -> None:
    rows = list(islice(results(FIRST_SEED), DEMANDS))
    table = Table(title=f"Goodput of {len(rows)} demands on 36 satellites with 10 Mb/s lasers")
    table.add_column("ratio")
    for name in ("least", "median", "greatest"):
        table.add_column(name, justify="right")
    ratios = {
        "single paths to the optimum": [row.single / row.optimum for row in rows],
        "meshd to the optimum": [row.spread / row.optimum for row in rows],
        "meshd to single paths": [row.spread / row.single for row in rows],
    }
    for name, values in ratios.items():
        table.add_row(name, *(f"{pick(values):.2f}" for pick in (min, median, max)))
    console.print(table)
    console.print(f"Packets that visited a node twice: {sum(row.looped for row in rows)}")
