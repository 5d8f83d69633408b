"""Compares the job times of whole nodes with the oracle's and with the model's."""

from collections.abc import Sequence
from dataclasses import replace

import numpy as np
from rich.console import Console
from rich.table import Table

from meshd.host.offline import OfflineSource
from meshd.orbits.contacts.planned_links import links_in_sky
from protocols.transfer_budget import DAEMON_THROUGHPUT_BPS, derive_memory_mb
from sim.benchmarks.layout import layout_of
from sim.benchmarks.scoreboard import FIRST_HELD_OUT_SEED, ORACLE, OURS, WHOLE_NODES, run_all
from sim.benchmarks.workloads import GPUS, WORKLOADS, PlacementWorkload
from sim.research.study import open_study

CONSTELLATION = "D:1500:53:66/6/1"
WORKLOAD = PlacementWorkload("80%")
SEEDS = range(FIRST_HELD_OUT_SEED + 1, FIRST_HELD_OUT_SEED + 4)

LARGE_INPUTS_CONSTELLATION = "D:3000:53:24/4/1"
LARGE_INPUTS_SEEDS = range(FIRST_HELD_OUT_SEED + 11, FIRST_HELD_OUT_SEED + 14)
HOT_SPOT = next(workload for workload in WORKLOADS if workload.name == "severe hot spot")


def show(console: Console) -> None:
    console.print(_table("inputs of 1 kB", CONSTELLATION, WORKLOAD.with_inputs_of(1_000), SEEDS))


def show_gpus(console: Console) -> None:
    console.print(_table("GPUs at 80% load", CONSTELLATION, GPUS, SEEDS))


def show_large_inputs(console: Console) -> None:
    for workload, seeds in ((WORKLOAD, LARGE_INPUTS_SEEDS), (HOT_SPOT, LARGE_INPUTS_SEEDS[:1])):
        title = f"workload {workload.name}"
        console.print(_table(title, LARGE_INPUTS_CONSTELLATION, workload, seeds))
    memory_mb = _daemon_memory_mb(LARGE_INPUTS_CONSTELLATION)
    sized = replace(WORKLOAD, transfer_memory_mb=memory_mb)
    title = f"workload {WORKLOAD.name}, a daemon's {memory_mb:,} MiB"
    console.print(_table(title, LARGE_INPUTS_CONSTELLATION, sized, LARGE_INPUTS_SEEDS))


def _daemon_memory_mb(constellation: str) -> int:
    """Return the default transfer memory of a satellite's daemon on a machine with ample memory."""
    study = open_study(OfflineSource(constellation, None, None, []))
    links = links_in_sky(study.sky, study.policy)(study.sky.names[0])
    return derive_memory_mb(links, DAEMON_THROUGHPUT_BPS, 0)


def _table(
    title: str, constellation: str, workload: PlacementWorkload, seeds: Sequence[int]
) -> Table:
    study = open_study(OfflineSource(constellation, None, None, []))
    layout = layout_of(study.sky, study.policy, study.start)
    results = run_all([workload], [ORACLE, WHOLE_NODES, OURS], seeds, 1, layout)
    rows = {f"seed {runs[0].seed}": [run.tally.mean_s for run in runs] for runs in results}
    if len(rows) > 1:
        rows["mean"] = np.mean(list(rows.values()), axis=0).tolist()
    models = () if workload.gpu_load else ("model of meshd",)
    table = Table(f"mean job time, {title}", "oracle", "whole nodes", *models)
    for name, (oracle_s, *others) in rows.items():
        cells = (f"{each:.2f} s ({each / oracle_s - 1:+.1%})" for each in others)
        table.add_row(name, f"{oracle_s:.2f} s", *cells)
    return table
