"""Measures, in the model of `meshsim judge`, what job times lose to the limits on beacons.

`python -m tests.bench.beacon_loss WORKLOAD SEED...` runs one workload with other seeds.
"""

import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from unittest.mock import patch

from rich.console import Console
from rich.table import Table

from meshd.host.offline import OfflineSource
from meshd.network.gossip import beacon_reach
from meshd.network.gossip.peer import FLUSH_NS
from sim.benchmarks import beacon_spread
from sim.benchmarks.constellation import Layout
from sim.benchmarks.layout import layout_of
from sim.benchmarks.scoreboard import OURS, run_all
from sim.benchmarks.workloads import WORKLOADS, PlacementWorkload
from sim.research.study import open_study

CONSTELLATION = "D:550:53:264/12/1"
"""A shell that is wider than the reach of routine beacons."""

SEEDS = (104,)
"""Seeds that were not used to tune the gossip."""


@contextmanager
def _flooded_beacons() -> Iterator[None]:
    """Let every beacon travel the full distance, without waiting for a relay's tick."""
    with (
        patch.multiple(beacon_reach, SMALL_MESH_MEMBERS=sys.maxsize, BRIEF_NS=0),
        patch.object(beacon_spread, "relay_wait_ns", lambda beacon, now: FLUSH_NS),
    ):
        yield


def _mean_job_s(workload: PlacementWorkload, seeds: Sequence[int], layout: Layout) -> float:
    results = run_all([workload], [OURS], seeds, 1, layout)
    return sum(run.tally.mean_s for (run,) in results) / len(seeds)


def show(
    console: Console,
    workloads: Sequence[PlacementWorkload] = tuple(each for each in WORKLOADS if not each.gpu_load),
    seeds: Sequence[int] = SEEDS,
) -> None:
    """Print each workload's mean job time with flooded beacons and with those of a node."""
    study = open_study(OfflineSource(CONSTELLATION, None, None, []))
    layout = layout_of(study.sky, study.policy, study.start)
    table = Table("workload on 264 satellites", "flooded (s)", "meshd (s)", "loss")
    for workload in workloads:
        with _flooded_beacons():
            flooded_s = _mean_job_s(workload, seeds, layout)
        ours_s = _mean_job_s(workload, seeds, layout)
        loss = f"{ours_s / flooded_s - 1:+.1%}"
        sys.stderr.write(f"{workload.name}: {loss}\n")
        table.add_row(workload.name, f"{flooded_s:.2f}", f"{ours_s:.2f}", loss)
    console.print(table)


if __name__ == "__main__":
    named = {workload.name: workload for workload in WORKLOADS}
    show(Console(), [named[sys.argv[1]]], [int(seed) for seed in sys.argv[2:]])
