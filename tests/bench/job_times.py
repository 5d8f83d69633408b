"""Compares the job times of whole nodes with the oracle's and with the model's."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import numpy as np
from rich.console import Console
from rich.table import Table

from meshd.host.offline import OfflineSource
from sim.benchmarks.layout import layout_of
from sim.benchmarks.scoreboard import FIRST_HELD_OUT_SEED, ORACLE, OURS, WHOLE_NODES, run_all
from sim.benchmarks.workloads import WORKLOADS, PlacementWorkload
from sim.research.study import open_study

CONSTELLATION = "D:1500:53:66/6/1"
WORKLOAD = PlacementWorkload("80%")
SEEDS = range(FIRST_HELD_OUT_SEED + 1, FIRST_HELD_OUT_SEED + 4)

LARGE_INPUTS_CONSTELLATION = "D:3000:53:24/4/1"
LARGE_INPUTS_SEEDS = range(FIRST_HELD_OUT_SEED + 11, FIRST_HELD_OUT_SEED + 14)
HOT_SPOT = next(workload for workload in WORKLOADS if workload.name == "severe hot spot")


def show(console: Console) -> None:
    console.print(_table("inputs of 1 kB", CONSTELLATION, WORKLOAD.with_inputs_of(1_000), SEEDS))


def show_large_inputs(console: Console) -> None:
    for workload, seeds in ((WORKLOAD, LARGE_INPUTS_SEEDS), (HOT_SPOT, LARGE_INPUTS_SEEDS[:1])):
        sized = replace(workload, transfer_memory_mb=2048)
        console.print(_table(f"workload {workload.name}", LARGE_INPUTS_CONSTELLATION, sized, seeds))
    title = f"workload {WORKLOAD.name}, default memory"
    console.print(_table(title, LARGE_INPUTS_CONSTELLATION, WORKLOAD, LARGE_INPUTS_SEEDS[:1]))


def _table(
    title: str, constellation: str, workload: PlacementWorkload, seeds: Sequence[int]
) -> Table:
    study = open_study(OfflineSource(constellation, None, None, []))
    layout = layout_of(study.sky, study.policy, study.start)
    results = run_all([workload], [ORACLE, WHOLE_NODES, OURS], seeds, 1, layout)
    rows = {f"seed {runs[0].seed}": [run.tally.mean_s for run in runs] for runs in results}
    if len(rows) > 1:
        rows["mean"] = np.mean(list(rows.values()), axis=0).tolist()
    table = Table(f"mean job time, {title}", "oracle", "whole nodes", "model of meshd")
    for name, (oracle_s, *others) in rows.items():
        cells = (f"{each:.2f} s ({each / oracle_s - 1:+.1%})" for each in others)
        table.add_row(name, f"{oracle_s:.2f} s", *cells)
    return table
