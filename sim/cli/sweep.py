"""`meshsim sweep`: one scenario under many seeds and settings, on this machine or a cluster."""

from __future__ import annotations

import shlex
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Annotated

import typer
from rich.progress import BarColumn, MofNCompleteColumn, TextColumn, TimeRemainingColumn
from rich.progress import Progress as Bar
from rich.table import Table

from meshd.adapters.console import TextConsole
from meshd.adapters.terminal import print_json, print_status, working
from meshd.cli.output import format_duration
from meshd.distribution import installed_version
from meshd.escaping import for_terminal
from protocols.errors import InputError, MeshError
from sim.cli.options import DriverOption, JsonOption, ScenarioArgument
from sim.cli.output import EXIT_UNMET, interrupted, print_warnings, refuse, table_console
from sim.cli.run import prepare_aloud
from sim.experiment import DriverName, open_scenario
from sim.outcomes.metrics import METRICS
from sim.report.run_folder import REPORT_FILE, files_digest, files_of
from sim.sweep.folder import SweepPlan
from sim.sweep.runner import (
    ProgressCallback,
    Sweep,
    SweepProgress,
    default_sweep_folder,
    parse_axes,
    parse_seeds,
    records_of,
    run_sweep,
    sum_up,
)
from sim.sweep.signals import interruptible
from sim.sweep.summary import FailedTrial, SettingSummary, SweepSummary
from sim.sweep.trial import Trial, trials_of
from sim.sweep.workers import DaskWorkers, LocalWorkers, default_jobs

COLUMNS = {
    "packets_delivered": "delivered",
    "packets_lost": "lost",
    "latency_ms_p50": "latency, ms",
    "excess_us_p50": "beyond, us",
    "letters_delivered": "letters",
    "letter_ms_p50": "receipt, ms",
    "jobs_completed": "jobs",
    "job_s_worst": "slowest job, s",
}
TOTALS = {
    "packets_delivered": "packets_sent",
    "packets_lost": "packets_sent",
    "letters_delivered": "letters_posted",
    "jobs_completed": "jobs_submitted",
}
"""Columns that are shown only if the metric named here is not 0."""


def sweep(
    scenario: ScenarioArgument,
    seeds: Annotated[str, typer.Option(help="0..31, or 1,2,5.")] = "0..7",
    changes: Annotated[
        list[str] | None,
        typer.Option(
            "--set", help="Values to try: link.loss=0,0.01. Repeatable: all combinations."
        ),
    ] = None,
    driver: DriverOption = "heap",
    jobs: Annotated[
        int | None, typer.Option(min=1, max=1_024, help="Processes. Default: one for each core.")
    ] = None,
    dask: Annotated[
        str,
        typer.Option(metavar="ADDRESS", help="Address of a Dask scheduler: tcp://10.0.0.7:8786."),
    ] = "",
    out: Annotated[Path | None, typer.Option(help="Folder for results. Default: in runs/.")] = None,
    json: JsonOption = False,
) -> None:
    """Run every setting under every seed. Finished runs are not repeated: after Ctrl-C the same
    command continues. Exit 0: all as expected; 1: not all; 2: it cannot run; 130: interrupted.

    Many sweeps may fill one folder at once, as the tasks of an array job do: its table, summary and
    report have all runs that lie there.

    Example: meshsim sweep quickstart --seeds 0..31 --set link.loss=0,0.01,0.05 --jobs 2
    """
    folder = out
    try:
        if dask and jobs is not None:
            raise InputError("bad-options", "give --jobs or --dask: a cluster has its own workers")
        with interruptible():
            prepared = prepare_sweep(scenario, driver, seeds, changes or [], out)
            folder = prepared.folder
            plan = prepared.plan
            workers = DaskWorkers(dask) if dask else LocalWorkers(jobs or default_jobs())
            with _progress() as report:
                failed = run_sweep(prepared, workers, report)
            summary = _sum_up(folder, plan, failed)
    except MeshError as error:
        refuse(error)
    except KeyboardInterrupt as error:
        hint = f"; finished runs are in {folder}, and the same command continues" if folder else ""
        interrupted(error, hint)
    _tell(summary, folder, json)
    if not all(record is not None and record.met for record in records_of(prepared)):
        raise typer.Exit(EXIT_UNMET)


def prepare_sweep(
    name: str, driver: DriverName, seeds: str, texts: list[str], out: Path | None
) -> Sweep:
    """The runs to do. Raises InputError for those that cannot run."""
    document = open_scenario(name)
    axes = parse_axes(texts)
    numbers = parse_seeds(seeds)
    trials = trials_of(document, axes, driver, numbers)
    prepare_aloud(trials[0].document)
    arguments = ["meshsim", "sweep", name, "--driver", driver, "--seeds", seeds]
    for text in texts:
        arguments += ["--set", text]
    scenario = document.scenario
    plan = SweepPlan(
        *(scenario.name, driver, axes, numbers, shlex.join(arguments), scenario),
        files_digest=files_digest(scenario, files_of(document)),
        version=installed_version(),
    )
    return Sweep(out or default_sweep_folder(scenario.name, driver), plan, trials)


def _sum_up(folder: Path, plan: SweepPlan, failed: Sequence[FailedTrial]) -> SweepSummary:
    try:
        with working("summing up"):
            return sum_up(folder, plan, failed)
    except InputError as error:
        hint = f"the runs are saved, and `meshsim plot {shlex.quote(str(folder))}` sums them up"
        raise InputError(error.code, f"{error.message}; {hint}") from None


def _tell(summary: SweepSummary, folder: Path, json: bool) -> None:
    if json:
        print_json(summary)
    else:
        _show(summary)
    print_warnings(summary.warnings)
    for failure in summary.failed:
        print_status(f"{_run_name(failure)} failed: {failure.code}: {failure.message}")
    if summary.runs:
        print_status(f"report: {folder / REPORT_FILE}")


@contextmanager
def _progress() -> Iterator[ProgressCallback]:
    """Progress on stderr: a bar on a terminal, else a line for each run."""
    console = TextConsole(stderr=True)
    columns = (TextColumn("{task.description}", markup=False), BarColumn(), MofNCompleteColumn())
    began = time.perf_counter()
    before = 0
    with Bar(
        *columns,
        TimeRemainingColumn(),
        console=console,
        transient=True,
        disable=not console.is_terminal,
    ) as bar:
        task = bar.add_task("sweep", total=None)

        def report(progress: SweepProgress) -> None:
            nonlocal before
            name = "sweep" if progress.last is None else for_terminal(_run_name(progress.last))
            bar.update(task, completed=progress.done, total=progress.total, description=name)
            if progress.last is None:
                before = progress.done
            if not console.is_terminal:
                with suppress(OSError):  # a log on a full disk ends no sweep
                    print_status(*_log_lines(progress, before, time.perf_counter() - began))

        yield report


def _log_lines(progress: SweepProgress, before: int, spent_s: float) -> Iterator[str]:
    done, total, last, code = progress
    if last is not None:
        trouble = f", {code}" if code else ""
        left_s = spent_s * (total - done) / (done - before)
        left = f", about {format_duration(round(left_s))} left" if left_s >= 1 else ""
        yield f"{done} of {total}: {_run_name(last)}{trouble}, after {spent_s:.0f} s{left}"
    elif done:
        yield f"{done} of {total} were run before"


def _run_name(run: Trial | FailedTrial) -> str:
    return " ".join([f"seed {run.seed}", *(f"{path}={value}" for path, value in run.changes)])


def _columns(settings: Sequence[SettingSummary]) -> dict[str, str]:
    """Metrics that were measured, with their headings; those of a script come last."""
    names = dict.fromkeys(name for setting in settings for name in setting.metrics)
    script_metrics = {name: name for name in names if name not in METRICS}
    columns = {}
    for name, heading in (COLUMNS | script_metrics).items():
        total = TOTALS.get(name, name)
        medians = [s.metrics[total].median for s in settings if total in s.metrics]
        if any(median is not None and (total == name or median) for median in medians):
            columns[name] = heading
    return columns


def _show(summary: SweepSummary) -> None:
    table = Table(box=None, pad_edge=False, header_style="bold")
    table.add_column("set")
    names = _columns(summary.settings)
    for column in ("runs", "as expected", *names.values()):
        table.add_column(column, justify="right")
    for setting in summary.settings:
        changes = ", ".join(f"{path}={value}" for path, value in setting.changes) or "as written"
        medians = [setting.metrics[n].median if n in setting.metrics else None for n in names]
        cells = [
            "-" if median is None else f"{median:,.3f}".rstrip("0").rstrip(".")
            for median in medians
        ]
        table.add_row(changes, str(setting.runs), str(setting.met), *cells)
    table_console().print(table)
