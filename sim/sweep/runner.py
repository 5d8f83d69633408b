"""Runs one scenario with many seeds and settings, and summarizes the results.

`run_sweep` executes the runs that are not yet in the sweep's folder, so an interrupted sweep
resumes where it stopped. `sum_up` writes the table, summary and report for all runs in the folder.
"""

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
from sim.sweep.failures import SUMMARY, FailedTrial, save_failure
from sim.sweep.folder import (
    FoundRun,
    SweepPlan,
    as_json,
    claim_folder,
    clear_drafts,
    find_runs,
    locked,
    set_aside_outdated,
)
from sim.sweep.summary import TABLE, SavedSweep, SweepSummary, read_sweep, summary_of, table_of
from sim.sweep.trial import TRIALS_MAX, Axis, Trial
from sim.sweep.workers import Workers

_SEEDS = re.compile(r"(\d+)(?:\.\.(\d+))?")
"""Matches one item of `--seeds`: a number, or an inclusive range such as `0..31`."""


class SweepProgress(NamedTuple):
    """A progress report from a sweep: `done` of its `total` runs have ended."""

    done: int
    total: int
    last: Trial | None = None
    """The trial that just ended. None in the first report, which counts runs already on disk."""
    trouble: str = ""
    """Error code of the trial that just ended, or "" if it succeeded."""


ProgressCallback: TypeAlias = Callable[[SweepProgress], None]


def parse_seeds(text: str) -> tuple[int, ...]:
    """Parse seeds written as `0..31`, `1,2,5` or a mix of both, dropping duplicates.

    Raises:
        InputError: "bad-seeds" if the text is malformed or names more than `TRIALS_MAX` seeds.
    """
    seeds: dict[int, None] = {}
    for part in text.split(","):
        match = _SEEDS.fullmatch(part.strip())
        begin = int(match[1]) if match else 0
        end = int(match[2]) if match and match[2] else begin
        if match is None or end < begin:
            raise InputError("bad-seeds", f"write seeds as 0..31 or 1,2,5, not {text!r}")
        seeds |= dict.fromkeys(range(begin, end + 1)[: TRIALS_MAX + 1])
        if len(seeds) > TRIALS_MAX:
            message = f"a sweep has at most {TRIALS_MAX} runs, but {text!r} names more seeds"
            raise InputError("bad-seeds", f"{message}; write seeds as a shorter range")
    return tuple(seeds)


def parse_axes(texts: Sequence[str]) -> tuple[Axis, ...]:
    """Parse `--set` arguments such as `link.loss=0,0.01` into scenario keys and their values.

    Raises:
        ScenarioError: If an argument is malformed or a key is set twice.
    """
    axes = tuple(map(parse_override, texts))
    paths = [path for path, _ in axes]
    for path in paths:
        if paths.count(path) > 1:
            raise ScenarioError("set twice: give all its values in one --set", path)
    return axes


def default_sweep_folder(scenario: str, driver: str) -> Path:
    return RUNS / f"{folder_name(scenario)}-{driver}-sweep"


class Sweep(NamedTuple):
    """A sweep that is ready to run: its output folder, its plan, and all its trials."""

    folder: Path
    plan: SweepPlan
    trials: Sequence[Trial]


def run_sweep(
    sweep: Sweep,
    workers: Workers,
    report: ProgressCallback,
    is_enough: Callable[[], bool] = lambda: False,
) -> list[FailedTrial]:
    """Execute the runs that are missing from the sweep's folder, and return those that failed.

    The function is safe to interrupt at any time and call again, even from many processes at once.

    Args:
        report: Called once at the start, and again whenever a run ends.
        is_enough: Called after the report of each run. If it returns True, the remaining runs are
            cancelled.

    Raises:
        InputError: "folder-in-use" or "folder-unwritable".
    """
    folder = sweep.folder
    trials = sweep.trials
    claim_folder(folder, sweep.plan)
    clear_drafts(folder)
    set_aside_outdated(folder, trials[0].document.folder)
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
                    save_failure(folder, sweep.plan, failed[trial.folder])
                report(SweepProgress(done, len(trials), trial, code))
                if is_enough():
                    break
    return [failed[trial.folder] for trial in missing if trial.folder in failed]


def records_of(sweep: Sweep) -> list[RunRecord | None]:
    """Return the saved record of each trial, in order, with None for each missing run.

    A run counts wherever it is below the sweep's folder, even if it was copied from elsewhere.
    """
    found: dict[tuple[frozenset[Override], int], list[FoundRun]] = {}
    for run in find_runs(sweep.folder)[0]:
        found.setdefault((frozenset(run.record.changes), run.record.seed), []).append(run)

    def record_of(trial: Trial) -> RunRecord | None:
        runs = found.get((frozenset(trial.changes), trial.seed), ())
        return next((run.record for run in runs if trial.is_done(*run)), None)

    return [record_of(trial) for trial in sweep.trials]


def sum_up(folder: Path, plan: SweepPlan | None = None) -> SweepSummary:
    """Write `sweep.csv`, `summary.json` and `report.html` for all runs in a sweep's folder.

    Processes that finish together take turns under a lock, and most find the files up to date. In
    case the file system has no locks, the folder is read again after each write until the table
    stops changing.

    Args:
        plan: The sweep's plan. By default it is read from the folder.

    Raises:
        InputError: "no-sweep" or "folder-unwritable".
    """
    with locked(folder, SUMMARY, wait=True):
        clear_drafts(folder)
        sweep = read_sweep(folder, plan)
        written = None
        while (table := table_of(sweep)) != written:
            summary = summary_of(sweep)
            _write_summaries(folder, sweep, {TABLE: table, SUMMARY: as_json(summary)})
            sweep = read_sweep(folder, plan)
            written = table
    return summary


def _write_summaries(folder: Path, sweep: SavedSweep, files: dict[str, bytes]) -> None:
    """Write the summary files that have changed, and regenerate the report if needed.

    The old report is deleted first, so that a report is never older than the files next to it.
    """
    changed = {name: data for name, data in files.items() if _content(folder / name) != data}
    if changed:
        with suppress(OSError):
            (folder / REPORT_FILE).unlink()
    for name, data in changed.items():
        replace_file(folder / name, data)
    if sweep.records and not (folder / REPORT_FILE).exists():
        from sim.sweep.report import sweep_report_of  # matplotlib is slow to import

        replace_file(folder / REPORT_FILE, sweep_report_of(sweep).encode())


def _content(path: Path) -> bytes | None:
    try:
        return path.read_bytes()
    except OSError:
        return None
