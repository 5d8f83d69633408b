"""`meshsim compare`: tests, metric by metric, whether runs, drivers or settings differ."""

import textwrap
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Annotated

from meshd.base.options import Argument, Option
from meshd.cli.output import Json, print_table
from meshd.host.adapters.terminal import print_json, print_line
from protocols.errors import InputError
from sim.cli.output import print_warnings
from sim.report.confidence import (
    BOUND_SIGNS,
    SEEDS_LEGEND,
    format_signed,
)
from sim.report.run_folder import RunRecord, read_record
from sim.sweep.comparison import (
    Comparison,
    MetricCell,
    compare_groups,
    group_warnings,
    groups_of,
)
from sim.sweep.failures import FailedTrial, find_failures
from sim.sweep.folder import PLAN, run_folders
from sim.sweep.summary import read_sweep

LEGEND = (
    "Values are medians over the seeds, followed by the difference from the first column. If both "
    "columns have the same seeds, that is the median of the differences for each seed."
)
"""The text below the table if any column has more than one run."""

INTERVALS_LEGEND = (
    "Brackets show the 95 % confidence interval of the difference. Among many metrics that do not "
    "differ, up to one in twenty is called higher or lower by chance, so confirm a surprise with "
    "new seeds."
)
"""The text below the table if any difference has a confidence interval."""

Folders = Annotated[
    list[Path],
    Argument(help="Result folders to compare: two or more runs, or at least one sweep."),
]
Everything = Annotated[
    bool,
    Option("--all", help="Include internal counters and the counts of note events."),
]


def compare_(folders: Folders, everything: Everything = False, json: Json = False) -> None:
    """Compare the metrics of several runs or sweep settings.

    Each folder becomes a column, and may hold one run or runs with several seeds. A sweep gives one
    column per setting. The table shows each metric's median and the 95 % confidence interval of its
    difference from the first column. An interval needs 6 seeds, or 7 if the columns have different
    seeds. Among many metrics, up to one in twenty is called higher or lower by chance.

    Exit status: 0 whether or not the runs differ; 2 if there is nothing to compare.

    Example: meshsim compare runs/quickstart-heap-1 runs/quickstart-full-1
    """
    groups = groups_of(folders, _runs_in)
    if len(groups) < 2:
        message = "nothing to compare with: give two folders, or a sweep with several settings"
        raise InputError("nothing-to-compare", message)
    comparison = compare_groups(groups, everything)
    print_warnings(group_warnings(groups))
    if json:
        print_json(comparison)
    else:
        _show(comparison)


def _runs_in(folder: Path) -> tuple[Sequence[RunRecord], Sequence[FailedTrial]]:
    """Return the records of the finished runs in a folder, and the runs that ended with an error.

    For a sweep, these are the runs that count in its summary. For any other folder, they are all
    runs below it, sorted by seed.
    """
    if (folder / PLAN).is_file():
        sweep = read_sweep(folder)
        later = group_warnings(list(sweep.groups.values()))
        print_warnings(line for line in sweep.warnings if line not in later)
        return sweep.records, sweep.failed
    runs = {path: read_record(path) for path in run_folders(folder)}
    print_warnings(f"ignored the incomplete run {path}" for path in runs if runs[path].incomplete)
    records = sorted((run for run in runs.values() if not run.incomplete), key=lambda run: run.seed)
    early = {(run.changes, run.seed) for run in runs.values()}
    early -= {(run.changes, run.seed) for run in records}
    incomplete = (FailedTrial(*trial, "incomplete", "it ended early") for trial in sorted(early))
    return records, [*find_failures(folder, None, records), *incomplete]


def _show(comparison: Comparison) -> None:
    counts = zip(comparison.met, comparison.crashed, strict=True)
    met = [(met, finished + crashed) for (met, finished), crashed in counts]
    has_seeds = any(runs > 1 for _, runs in met)
    rows: list[tuple[object, ...]] = []
    if len(set(filter(None, comparison.scenarios))) > 1:
        rows.append(("scenario", *comparison.scenarios))
    rows.append(("driver", *comparison.drivers))
    if comparison.has_checks:
        rows.append(("as expected", *(f"{count} of {runs}" for count, runs in met)))
    else:
        rows.append(("runs", *(runs for _, runs in met)))
    if any(comparison.crashed):
        rows.append(("crashed", *comparison.crashed))
    for row in comparison.rows:
        cells = (f"{_value(cell, has_seeds)}  {_verdict(cell, has_seeds)}" for cell in row.cells)
        rows.append((f"{row.metric} {row.unit}".rstrip(), *map(str.rstrip, cells)))
    print_table(("metric", *comparison.groups), rows, "")
    for text in _legend(comparison) if has_seeds else ():
        print_line(*textwrap.wrap(text, 100))


def _legend(comparison: Comparison) -> Iterator[str]:
    cells = [cell for row in comparison.rows for cell in row.cells]
    differences = [cell.difference for cell in cells if cell.difference]
    yield LEGEND
    if any(difference.low is not None for difference in differences):
        yield INTERVALS_LEGEND
    if needed := max((difference.seeds_needed for difference in differences), default=0):
        yield (
            f"To tell a difference from chance, each column needs at least {needed} seeds with a "
            'value. With fewer, "same" holds only for the seeds that were run.'
        )
    if any(cell.value.seeds_text() for cell in cells):
        yield SEEDS_LEGEND


def _value(cell: MetricCell, has_seeds: bool) -> str:
    seeds = cell.value.seeds_text() if has_seeds and cell.value.n else ""
    return cell.value.median_text() + (f" ({seeds})" if seeds else "")


def _verdict(cell: MetricCell, has_seeds: bool) -> str:
    """Format how a group differs from the first group, as in "higher +4 [+3 to +6]"."""
    difference = cell.difference
    if difference is None or not cell.verdict:
        return ""
    words = [cell.verdict]
    if has_seeds and difference.seeds_needed and cell.verdict != "same":
        words = ["too few seeds"]
    elif difference.missing and cell.verdict != "unclear":
        words.append("where measured")
    if cell.verdict == "same":
        return " ".join(words)
    if difference.median is not None:
        words.append(BOUND_SIGNS[difference.bound] + format_signed(difference.median))
    if difference.low is not None and difference.high is not None:
        words.append(f"[{format_signed(difference.low)} to {format_signed(difference.high)}]")
    return " ".join(words)
