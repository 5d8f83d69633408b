"""Job times on 66 whole nodes that declare no speeds, beside an oracle that knows all of them.

`python -m tests.bench.learned_speeds SEED...` runs other seeds.
"""

import sys
from collections.abc import Sequence
from dataclasses import replace

from rich.console import Console
from rich.table import Table

from meshd.host.offline import OfflineSource
from protocols.types import SECOND
from sim.benchmarks.layout import layout_of
from sim.benchmarks.scoreboard import ORACLE, WHOLE_NODES, run_all
from sim.benchmarks.workloads import LOADS
from sim.research.study import open_study

CONSTELLATION = "D:1500:53:66/6/1"

SEEDS = (102,)
"""Seeds that were not used to tune the learning of speeds. Each takes about ten CPU minutes."""

WORKLOAD = replace(
    LOADS[1], input_bytes=1_000, output_bytes=64, declares_speeds=False, learning_ns=112 * SECOND
)
"""The judge's jobs at 80% load with small files. With the warm-up, scoring begins after 120 s."""


def show(console: Console, seeds: Sequence[int] = SEEDS) -> None:
    """Print the mean job time of whole nodes and of the oracle for each seed."""
    study = open_study(OfflineSource(CONSTELLATION, None, None, []))
    layout = layout_of(study.sky, study.policy, study.start)
    table = Table(title=f"Undeclared speeds, after {WORKLOAD.warm_ns // SECOND} s at 80% load")
    for head in ("seed", "oracle (s)", "whole nodes (s)", "against the oracle"):
        table.add_column(head, justify="right")
    for runs in run_all([WORKLOAD], [ORACLE, WHOLE_NODES], seeds, 1, layout):
        oracle_s, ours_s = (run.tally.mean_s for run in runs)
        excess = f"{ours_s / oracle_s - 1:+.0%}"
        table.add_row(str(runs[0].seed), f"{oracle_s:.2f}", f"{ours_s:.2f}", excess)
    console.print(table)


if __name__ == "__main__":
    show(Console(), [int(seed) for seed in sys.argv[1:]] or SEEDS)
