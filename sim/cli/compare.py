"""`meshsim compare`: whether runs, drivers or settings differ, metric by metric."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import typer
from rich.table import Table
from rich.text import Text

from meshd.adapters.console import styled
from meshd.adapters.terminal import print_json
from protocols.errors import InputError, MeshError
from sim.cli.options import JsonOption
from sim.cli.output import print_warnings, refuse, table_console
from sim.report.run_folder import RunRecord, read_record
from sim.report.units import format_number
from sim.scenario.draws import SEEDS_CHANGE_NOTHING
from sim.sweep.bootstrap import ConfidenceInterval
from sim.sweep.comparison import Comparison, MetricCell, compare_groups, groups_of
from sim.sweep.folder import PLAN, run_folders
from sim.sweep.summary import read_sweep, seed_warnings

VERDICTS = {"higher": "yellow", "lower": "yellow", "differs": "yellow", "same": "green"}


def compare_(
    folders: Annotated[list[Path], typer.Argument(help="Two or more folders of runs, or a sweep.")],
    everything: Annotated[bool, typer.Option("--all", help="Include counters and notes.")] = False,
    json: JsonOption = False,
) -> None:
    """Compare runs: medians, and the 95 % interval of each difference to the first column.

    A folder is a run, or holds runs of several seeds. Each setting of a sweep is a column. Exit 0,
    whatever the result; 2: nothing to compare.

    Example: meshsim compare runs/quickstart-heap-1 runs/quickstart-full-1
    """
    try:
        groups = groups_of(folders, _records_in)
        if len(groups) < 2:
            message = "there is one group: name two folders, or a sweep of several settings"
            raise InputError("nothing-to-compare", message)
        comparison = compare_groups(groups, everything)
    except MeshError as error:
        refuse(error)
    print_warnings(seed_warnings(groups))
    if json:
        print_json(comparison)
    else:
        _show(comparison)


def _records_in(folder: Path) -> list[RunRecord]:
    """Of a sweep those that its table has; else all below the folder, by seed."""
    if (folder / PLAN).is_file():
        sweep = read_sweep(folder)
        print_warnings(line for line in sweep.warnings if line != SEEDS_CHANGE_NOTHING)
        return sweep.records
    return sorted(map(read_record, run_folders(folder)), key=lambda record: record.seed)


def _show(comparison: Comparison) -> None:
    console = table_console()
    table = Table(box=None, pad_edge=False, header_style="bold")
    table.add_column("metric")
    for label in comparison.groups:
        table.add_column(label, justify="right", overflow="fold")
    if len(set(comparison.scenarios)) > 1:
        table.add_row(styled("scenario", "dim"), *comparison.scenarios)
    table.add_row(styled("driver", "dim"), *comparison.drivers)
    table.add_row(
        styled("as expected", "dim"), *(f"{met} of {runs}" for met, runs in comparison.met)
    )
    for row in comparison.rows:
        table.add_row(
            styled(f"{row.metric} ") + styled(row.unit, "dim") if row.unit else row.metric,
            *(_cell(cell, n) for cell, (_, n) in zip(row.cells, comparison.met, strict=True)),
        )
    console.print(table)
    if any(runs > 1 for _, runs in comparison.met):
        console.print(
            "Medians; in brackets the 95 % interval of the difference to the first column "
            "(bootstrap, in pairs of one seed if both sides have the same seeds). (of 3): only so "
            "many runs measured the metric.",
            style="dim",
        )


def _cell(cell: MetricCell, runs: int) -> Text:
    if cell.value.median is None:
        return styled("none", "dim")
    text = styled(format_number(cell.value.median))
    if cell.value.n < runs:
        text += styled(f" (of {cell.value.n})", "dim")
    if cell.verdict == "" or cell.difference is None:
        return text
    colour = VERDICTS.get(cell.verdict, "dim")
    return text + styled(f"  {cell.verdict}", colour) + styled(_interval(cell.difference), "dim")


def _interval(difference: ConfidenceInterval) -> str:
    low = difference.low
    high = difference.high
    if low is None or high is None or low == high == 0:
        return ""
    return f" [{_signed(low)} to {_signed(high)}]"


def _signed(value: float) -> str:
    return f"+{format_number(value)}" if value > 0 else format_number(value)
