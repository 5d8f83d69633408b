"""Recorded workflows on twelve satellites, beside HEFT with full knowledge and the lower bound.

`python -m tests.bench.workflows FILE...` replays other files of wfcommons/WfInstances.
"""

import sys
from collections.abc import Iterable
from math import ceil
from pathlib import Path

from rich.console import Console
from rich.table import Table

from sim.experiment import run_experiment
from sim.outcomes.heft import Platform, heft_s
from sim.outcomes.outcome import Outcome
from sim.outcomes.workflows import ground_bytes, needed_bytes, workflow_seconds
from sim.scenario.files import ScenarioFile, scenario_from_mapping
from sim.scenario.hardware import Computer
from sim.scenario.wfformat import read_workflow
from sim.scenario.workflow_job import declared
from tests import outside_data

RECORDED = "data/workflows/*.json*"
"""The runs from wfcommons/WfInstances among the outside data."""

PLATFORM = Platform(Computer(0), (Computer(1),) * 12, 2e7, 2e7, 1e10)
"""The mesh as HEFT sees it. It only decides how long a replay is given."""


def replay(path: Path, seed: int = 1) -> Outcome:
    """Replay a workflow from a station that has no slots and one link of 20 Mbit/s."""
    seconds = 30 + ceil(2 * heft_s(declared(read_workflow(path), 1), PLATFORM))
    job = {"at": "10s", "from": "London", "to": "London", "deadline_s": seconds}
    rates = {"ground_rate_bps": PLATFORM.up_bps, "isl_rate_bps": PLATFORM.laser_bps}
    scenario = {
        **dict.fromkeys(("name", "question", "method", "expectation"), "workflow"),
        **dict.fromkeys(("duration", "sample_every"), f"{seconds}s"),
        "constellation": "D:8000:55:12/3/1",
        "stations": ["London"],
        "mode": "flows",
        "node": {"roster": "all"},
        "link": {"ground": "longest", "antennas": 1, **rates},
        "jobs": [job | {"workflow": path.name}],
    }
    return run_experiment(ScenarioFile(path, "\n", scenario_from_mapping(scenario)), "heap", seed)


def show(console: Console, paths: Iterable[Path] = ()) -> None:
    """Print the time and the ground traffic of each workflow, beside what they could be."""
    paths = list(paths) or sorted(outside_data.folder().glob(RECORDED))
    if not paths:
        console.print(f"Skipped: {outside_data.reason_to_skip(RECORDED)}.")
        return
    table = Table(title="Workflows on 12 satellites with one slot each, behind a link of 20 Mbit/s")
    table.add_column("workflow")
    for head in (
        *("tasks", "meshd (s)", "HEFT (s)", "ratio", "lower bound (s)"),
        *("ground link (MB)", "inputs and final outputs (MB)", "ratio"),
    ):
        table.add_column(head, justify="right")
    for path in paths:
        outcome = replay(path)
        (workflow,) = outcome.workflows
        (seconds,) = workflow_seconds(outcome)
        assert workflow.heft_s and workflow.bound_s
        moved = ground_bytes(outcome)
        needed = needed_bytes(outcome)
        table.add_row(
            *(path.name.partition("-")[0], f"{workflow.tasks:,}", f"{seconds:,.1f}"),
            *(f"{workflow.heft_s:,.1f}", f"{seconds / workflow.heft_s:.2f}"),
            *(f"{workflow.bound_s:,.1f}", f"{moved / 1e6:,.1f}", f"{needed / 1e6:,.1f}"),
            f"{moved / needed:.2f}",
        )
    console.print(table)


if __name__ == "__main__":
    show(Console(width=165), map(Path, sys.argv[1:]))
