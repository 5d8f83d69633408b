"""Compares the job times of 66 whole nodes at 80% load with the oracle's and with the model's."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
from rich.console import Console
from rich.table import Table

from meshd.host.offline import OfflineSource
from sim.benchmarks.layout import layout_of
from sim.benchmarks.scoreboard import FIRST_HELD_OUT_SEED, ORACLE, OURS, WHOLE_NODES, run_all
from sim.benchmarks.workloads import PlacementWorkload
from sim.research.study import open_study

CONSTELLATION = "D:1500:53:66/6/1"
WORKLOAD = PlacementWorkload("80%")
SEEDS = range(FIRST_HELD_OUT_SEED + 1, FIRST_HELD_OUT_SEED + 4)


def show(console: Console) -> None:
    console.print(_table("1 kB", WORKLOAD.with_inputs_of(1_000), SEEDS))


def show_large_inputs(console: Console) -> None:
    console.print(_table("100 MB", WORKLOAD, SEEDS[:1]))


def _table(size: str, workload: PlacementWorkload, seeds: Sequence[int]) -> Table:
    study = open_study(OfflineSource(CONSTELLATION, None, None, []))
    layout = layout_of(study.sky, study.policy, study.start)
    results = run_all([workload], [ORACLE, WHOLE_NODES, OURS], seeds, 1, layout)
    rows = {f"seed {runs[0].seed}": [run.tally.mean_s for run in runs] for runs in results}
    if len(rows) > 1:
        rows["mean"] = np.mean(list(rows.values()), axis=0).tolist()
    table = Table(f"mean job time, inputs of {size}", "oracle", "whole nodes", "model of meshd")
    for name, (oracle_s, *others) in rows.items():
        cells = (f"{each:.2f} s ({each / oracle_s - 1:+.1%})" for each in others)
        table.add_row(name, f"{oracle_s:.2f} s", *cells)
    return table
