"""`meshsim compare`: tests, metric by metric, whether runs, drivers or settings differ."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer

from meshd.cli.output import Json, print_table
from meshd.host.adapters.terminal import print_json, print_line
from protocols.errors import InputError
from sim.cli.output import print_warnings
from sim.report.run_folder import RunRecord, read_record
from sim.report.units import format_number
from sim.scenario.draws import SEEDS_CHANGE_NOTHING
from sim.sweep.bootstrap import ConfidenceInterval
from sim.sweep.comparison import Comparison, MetricCell, compare_groups, groups_of
from sim.sweep.folder import PLAN, run_folders
from sim.sweep.summary import read_sweep, seed_warnings

LEGEND = (
    "Values are medians. Brackets show the 95 % bootstrap confidence interval of the difference",
    "from the first column, paired by seed if both columns have the same seeds. (of 3) means that",
    "only 3 runs measured the metric.",
)
"""Lines printed below the table if any column has more than one run."""

Folders = Annotated[
    list[Path],
    typer.Argument(help="Result folders to compare: two or more runs, or at least one sweep."),
]
Everything = Annotated[
    bool,
    typer.Option("--all", help="Include internal counters and the counts of note events."),
]


def compare_(folders: Folders, everything: Everything = False, json: Json = False) -> None:
    """Compare the metrics of several runs or sweep settings.

    Each folder becomes a column, and may hold one run or runs with several seeds. A sweep gives one
    column per setting. The table shows each metric's median and the 95 % confidence interval of its
    difference from the first column.

    Exit status: 0 whether or not the runs differ; 2 if there is nothing to compare.

    Example: meshsim compare runs/quickstart-heap-1 runs/quickstart-full-1
    """
    groups = groups_of(folders, _records_in)
    if len(groups) < 2:
        message = "nothing to compare with: give two folders, or a sweep with several settings"
        raise InputError("nothing-to-compare", message)
    comparison = compare_groups(groups, everything)
    print_warnings(seed_warnings(groups))
    if json:
        print_json(comparison)
    else:
        _show(comparison)


def _records_in(folder: Path) -> list[RunRecord]:
    """Return the records of the runs in a folder.

    For a sweep, these are the runs that count in its summary. For any other folder, they are all
    finished runs below it, sorted by seed.
    """
    if (folder / PLAN).is_file():
        sweep = read_sweep(folder)
        print_warnings(line for line in sweep.warnings if line != SEEDS_CHANGE_NOTHING)
        return sweep.records
    runs = {path: read_record(path) for path in run_folders(folder)}
    print_warnings(f"ignored the incomplete run {path}" for path in runs if runs[path].incomplete)
    return sorted((run for run in runs.values() if not run.incomplete), key=lambda run: run.seed)


def _show(comparison: Comparison) -> None:
    rows: list[tuple[str, ...]] = []
    if len(set(comparison.scenarios)) > 1:
        rows.append(("scenario", *comparison.scenarios))
    rows.append(("driver", *comparison.drivers))
    rows.append(("as expected", *(f"{met} of {runs}" for met, runs in comparison.met)))
    for row in comparison.rows:
        cells = (_cell(cell, n) for cell, (_, n) in zip(row.cells, comparison.met, strict=True))
        rows.append((f"{row.metric} {row.unit}" if row.unit else row.metric, *cells))
    print_table(("metric", *comparison.groups), rows, "")
    if any(runs > 1 for _, runs in comparison.met):
        print_line(*LEGEND)


def _cell(cell: MetricCell, runs: int) -> str:
    """Format a group's median, followed by how it differs from the first group."""
    if cell.value.median is None:
        return "none"
    text = format_number(cell.value.median)
    if cell.value.n < runs:
        text += f" (of {cell.value.n})"
    if cell.verdict == "" or cell.difference is None:
        return text
    return f"{text}  {cell.verdict}{_interval(cell.difference)}"


def _interval(difference: ConfidenceInterval) -> str:
    low = difference.low
    high = difference.high
    if low is None or high is None or low == high == 0:
        return ""
    return f" [{_signed(low)} to {_signed(high)}]"


def _signed(value: float) -> str:
    return f"+{format_number(value)}" if value > 0 else format_number(value)
