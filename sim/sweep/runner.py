"""Runs one scenario under many seeds and settings, and summarizes the results.

`run_sweep` does the runs that are not in the sweep's folder yet, so that an interrupted sweep
continues where it was. `sum_up` writes the table, the summary and the page of all that are.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import NamedTuple, TypeAlias

from protocols.errors import InputError
from sim.report.atomic import replace_file
from sim.report.run_folder import REPORT_FILE, RUNS, RunRecord, folder_name
from sim.scenario.errors import ScenarioError
from sim.scenario.overrides import Override, parse_override
from sim.sweep.folder import (
    FoundRun,
    SweepPlan,
    as_json,
    claim_folder,
    clear_drafts,
    find_runs,
    locked,
)
from sim.sweep.summary import (
    SUMMARY,
    TABLE,
    FailedTrial,
    SavedSweep,
    SweepSummary,
    read_sweep,
    summary_of,
    table_of,
)
from sim.sweep.trial import Axis, Trial
from sim.sweep.workers import Workers

_SEEDS = re.compile(r"(\d+)(?:\.\.(\d+))?")
_SEED_RANGE_MAX = 100_000


class SweepProgress(NamedTuple):
    """How far a sweep is. `last` ended last, and `trouble` is its error code."""

    done: int
    total: int
    last: Trial | None = None
    trouble: str = ""


ProgressCallback: TypeAlias = Callable[[SweepProgress], None]


def parse_seeds(text: str) -> tuple[int, ...]:
    """`0..31`, `1,2,5` or both, without duplicates. Raises InputError "bad-seeds"."""
    seeds: dict[int, None] = {}
    for part in text.split(","):
        match = _SEEDS.fullmatch(part.strip())
        begin = int(match[1]) if match else 0
        end = int(match[2]) if match and match[2] else begin
        if match is None or not begin <= end < begin + _SEED_RANGE_MAX:
            raise InputError("bad-seeds", f"write seeds as 0..31 or 1,2,5, not {text!r}")
        seeds |= dict.fromkeys(range(begin, end + 1))
    return tuple(seeds)


def parse_axes(texts: Sequence[str]) -> tuple[Axis, ...]:
    """`link.loss=0,0.01` as a path and its values. Raises ScenarioError."""
    axes = tuple(map(parse_override, texts))
    paths = [path for path, _ in axes]
    for path in paths:
        if paths.count(path) > 1:
            raise ScenarioError("set twice: give all its values in one --set", path)
    return axes


def default_sweep_folder(scenario: str, driver: str) -> Path:
    return RUNS / f"{folder_name(scenario)}-{driver}-sweep"


class Sweep(NamedTuple):
    """The runs of a sweep, and the folder for their results."""

    folder: Path
    plan: SweepPlan
    trials: Sequence[Trial]


def run_sweep(sweep: Sweep, workers: Workers, report: ProgressCallback) -> list[FailedTrial]:
    """Do the runs that are missing, each into its own folder; returns those that failed.

    It may be interrupted at any time and called again, also by many processes at once. Raises
    InputError "folder-in-use" or "folder-unwritable".
    """
    folder = sweep.folder
    trials = sweep.trials
    claim_folder(folder, sweep.plan)
    clear_drafts(folder)
    missing = [trial for trial, record in zip(trials, records_of(sweep), strict=True) if not record]
    done = len(trials) - len(missing)
    failed = {}
    report(SweepProgress(done, len(trials)))
    if missing:
        with closing(workers.run(missing, folder)) as ends:
            for trial, code, message in ends:
                done += 1
                if code:
                    failed[trial.folder] = FailedTrial(trial.changes, trial.seed, code, message)
                report(SweepProgress(done, len(trials), trial, code))
    return [failed[trial.folder] for trial in missing if trial.folder in failed]


def records_of(sweep: Sweep) -> list[RunRecord | None]:
    """That of each trial, wherever in the folder its run lies; None for one that is missing."""
    found: dict[tuple[frozenset[Override], int], list[FoundRun]] = {}
    for run in find_runs(sweep.folder)[0]:
        found.setdefault((frozenset(run.record.changes), run.record.seed), []).append(run)

    def record_of(trial: Trial) -> RunRecord | None:
        runs = found.get((frozenset(trial.changes), trial.seed), ())
        return next((run.record for run in runs if trial.is_done(*run)), None)

    return [record_of(trial) for trial in sweep.trials]


def sum_up(
    folder: Path, plan: SweepPlan | None = None, failed: Sequence[FailedTrial] = ()
) -> SweepSummary:
    """Write table, summary and page of all runs in a folder.

    Of processes that end together each takes its turn, and most find all written. Without locks the
    last to write looks once more. Raises InputError "no-sweep" or "folder-unwritable".
    """
    with locked(folder, SUMMARY, wait=True):
        clear_drafts(folder)
        sweep = read_sweep(folder, plan)
        written = None
        while (table := table_of(sweep)) != written:
            summary = summary_of(sweep, failed)
            _write_summaries(folder, sweep, {TABLE: table, SUMMARY: as_json(summary)})
            sweep = read_sweep(folder, plan)
            written = table
    return summary


def _write_summaries(folder: Path, sweep: SavedSweep, files: dict[str, bytes]) -> None:
    """A page is never older than the files beside it: it goes before they change."""
    changed = {name: data for name, data in files.items() if _content(folder / name) != data}
    if changed:
        with suppress(OSError):
            (folder / REPORT_FILE).unlink()
    for name, data in changed.items():
        replace_file(folder / name, data)
    if sweep.groups and not (folder / REPORT_FILE).exists():
        from sim.sweep.report import sweep_report_of  # matplotlib: not before it is needed

        replace_file(folder / REPORT_FILE, sweep_report_of(sweep).encode())


def _content(path: Path) -> bytes | None:
    try:
        return path.read_bytes()
    except OSError:
        return None
