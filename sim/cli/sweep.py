"""`meshsim sweep`: runs one scenario with many seeds and settings, locally or on a cluster."""

from __future__ import annotations

import shlex
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from itertools import chain
from pathlib import Path
from typing import Annotated

import typer

from meshd.base.distribution import installed_version
from meshd.base.intake.functions import output_to_stderr
from meshd.cli.output import Json, format_duration, table_lines
from meshd.host.adapters.terminal import (
    can_redraw,
    live_progress,
    print_json,
    print_line,
    print_status,
    working,
)
from protocols.errors import InputError
from sim.cli.options import DriverOption, ScenarioArgument
from sim.cli.output import EXIT_UNMET, interrupted, print_warnings
from sim.cli.run import prepare_aloud
from sim.experiment import DriverName, driver_of, open_scenario
from sim.outcomes.flows import is_detail
from sim.outcomes.metrics import METRICS
from sim.report.run_folder import REPORT_FILE, files_digest, files_of
from sim.scenario.unused_keys import unused_key_warnings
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
from sim.sweep.workers import DaskWorkers, LocalWorkers, Workers, default_jobs

EMULATION_CORES = 2
"""Number of cores that one emulation keeps busy: one moves packets, and one runs the programs."""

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
"""Built-in metrics that the summary table can show, with their column headings."""

TOTALS = {
    "packets_delivered": "packets_sent",
    "packets_lost": "packets_sent",
    "letters_delivered": "letters_posted",
    "jobs_completed": "jobs_submitted",
}
"""The total that each count belongs to. A count's column is hidden if its total is always 0."""

Seeds = Annotated[
    str,
    typer.Option(
        help="Random seeds to run: an inclusive range (0..31), a list (1,2,5), or a mix of both."
    ),
]
Changes = Annotated[
    list[str] | None,
    typer.Option(
        "--set",
        help="Scenario key and the values to try, such as link.loss=0,0.01. Repeat the option to "
        "run every combination of values.",
    ),
]
Processes = Annotated[
    int | None,
    typer.Option(
        min=1,
        max=1_024,
        help="Number of local worker processes. Default: one per available core, but a single one "
        "under the emulator, whose runs would disturb each other's timing.",
    ),
]
DaskAddress = Annotated[
    str,
    typer.Option(
        metavar="ADDRESS",
        help="Run on the Dask cluster whose scheduler has this address, such as "
        "tcp://10.0.0.7:8786. Default: run on this machine.",
    ),
]
Out = Annotated[
    Path | None,
    typer.Option(
        "--out", "-o", help="Folder to write the results to. Default: runs/SCENARIO-DRIVER-sweep."
    ),
]


def sweep(
    scenario: ScenarioArgument,
    seeds: Seeds = "0..7",
    changes: Changes = None,
    driver: DriverOption = None,
    processes: Processes = None,
    dask: DaskAddress = "",
    out: Out = None,
    json: Json = False,
) -> None:
    """Run a scenario with many seeds and parameter values.

    Every combination of --set values runs with every seed. Finished runs are not repeated, so the
    same command resumes after Ctrl-C. Several sweeps, such as the tasks of an array job, can write
    to one folder at once; its table, summary and report cover all runs in it.

    Exit status: 0 if every run met its expectations; 1 if not; 2 if the sweep cannot run; 130 if
    interrupted.

    Example: meshsim sweep quickstart --seeds 0..31 --set link.loss=0,0.01,0.05 --processes 2
    """
    folder = out
    try:
        if dask and processes is not None:
            raise InputError("bad-options", "give --processes or --dask, not both")
        with interruptible():
            prepared = prepare_sweep(scenario, driver, seeds, changes or [], out)
            folder = prepared.folder
            plan = prepared.plan
            workers = _workers(plan.driver, processes, dask)
            with _progress() as report:
                failed = run_sweep(prepared, workers, report)
            summary = _sum_up(folder, plan, failed)
    except KeyboardInterrupt as error:
        hint = f"; finished runs are in {folder}, and the same command continues" if folder else ""
        interrupted(error, hint)
    _print_summary(summary, folder, json)
    if not all(record is not None and record.met for record in records_of(prepared)):
        raise typer.Exit(EXIT_UNMET)


def _workers(driver: str, processes: int | None, dask: str) -> Workers:
    """Choose the workers of a sweep. The emulator runs in real time, so its runs take turns.

    Raises:
        InputError: "bad-options" if the emulator is to run on a Dask cluster.
    """
    if driver != "emulator":
        return DaskWorkers(dask) if dask else LocalWorkers(processes or default_jobs())
    if dask:
        message = "Dask cannot keep a machine idle for the emulator"
        raise InputError("bad-options", f"{message}: give each machine its own --seeds instead")
    if (processes or 1) > max(1, default_jobs() // EMULATION_CORES):
        advice = f"each needs about {EMULATION_CORES} idle cores, and one that falls behind fails"
        print_warnings([f"{processes} emulations at once may disturb each other: {advice}"])
    return LocalWorkers(processes or 1)


def prepare_sweep(
    name: str, driver: DriverName | None, seeds: str, texts: list[str], out: Path | None
) -> Sweep:
    """Turn the arguments of `meshsim sweep` into the list of runs and their folder.

    Args:
        name: Path of a scenario file, or the name of a bundled scenario.
        seeds: The `--seeds` argument, such as "0..7".
        texts: The `--set` arguments, such as "link.loss=0,0.01".
        out: The output folder, or None for the default in `runs/`.

    Raises:
        InputError: If an argument is invalid or a setting cannot run under the driver.
    """
    with output_to_stderr():
        document = open_scenario(name)
    driver = driver_of(document.scenario, driver)
    axes = parse_axes(texts)
    numbers = parse_seeds(seeds)
    trials = trials_of(document, axes, driver, numbers)
    if driver == "emulator":
        from sim.emulator.driver import prepare_emulation

        print_warnings(prepare_emulation(trials[0].document, trials[0].seed).warnings)
    else:
        prepare_aloud(trials[0].document)
    settings = {trial.changes: trial.document.scenario for trial in trials}.values()
    unused = (unused_key_warnings(each, document.folder, driver) for each in settings)
    print_warnings(dict.fromkeys(chain.from_iterable(unused)))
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
        with working("writing the summary"):
            return sum_up(folder, plan, failed)
    except InputError as error:
        hint = f"the runs are saved, and `meshsim plot {shlex.quote(str(folder))}` summarizes them"
        raise InputError(error.code, f"{error.message}; {hint}") from None


def _print_summary(summary: SweepSummary, folder: Path, json: bool) -> None:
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
    """Show a sweep's progress on stderr, and yield the callback that updates it.

    A terminal gets one line that is redrawn. A file or pipe gets a line for each finished run.
    """
    is_terminal = can_redraw()
    began = time.perf_counter()
    done_before = 0
    status = "sweep ..."

    def report(progress: SweepProgress) -> None:
        nonlocal done_before, status
        if progress.last is None:
            done_before = progress.done
        line = _progress_text(progress, done_before, time.perf_counter() - began)
        status = f"sweep ... {line or f'0 of {progress.total}'}"
        if line and not is_terminal:
            with suppress(OSError):  # a full disk under the log must not stop the sweep
                print_status(line)

    with live_progress(lambda: status) if is_terminal else nullcontext():
        yield report


def _progress_text(progress: SweepProgress, done_before: int, spent_s: float) -> str:
    """Describe the latest finished run and the time left, or return "" if no run has finished.

    Args:
        done_before: Number of runs that were already in the folder when this command started.
            They took none of `spent_s`, so they do not count towards the estimate.
    """
    done, total, last, code = progress
    if last is None:
        return f"{done} of {total} were run before" if done else ""
    error = f", {code}" if code else ""
    left_s = spent_s * (total - done) / (done - done_before)
    left = f", about {format_duration(round(left_s))} left" if left_s >= 1 else ""
    return f"{done} of {total}: {_run_name(last)}{error}, after {spent_s:.0f} s{left}"


def _run_name(run: Trial | FailedTrial) -> str:
    return " ".join([f"seed {run.seed}", *(f"{path}={value}" for path, value in run.changes)])


def _columns(settings: Sequence[SettingSummary]) -> dict[str, str]:
    """Return the measured metrics with their column headings, a script's own metrics last."""
    names = dict.fromkeys(name for setting in settings for name in setting.metrics)
    script_metrics = {name: name for name in names if name not in METRICS and not is_detail(name)}
    columns = {}
    for name, heading in (COLUMNS | script_metrics).items():
        total = TOTALS.get(name, name)
        medians = [s.metrics[total].median for s in settings if total in s.metrics]
        if any(median is not None and (total == name or median) for median in medians):
            columns[name] = heading
    return columns


def _show(summary: SweepSummary) -> None:
    names = _columns(summary.settings)
    rows = []
    for setting in summary.settings:
        changes = ", ".join(f"{path}={value}" for path, value in setting.changes) or "as written"
        medians = [setting.metrics[n].median if n in setting.metrics else None for n in names]
        cells = [
            "-" if median is None else f"{median:,.3f}".rstrip("0").rstrip(".")
            for median in medians
        ]
        rows.append((changes, setting.runs, setting.met, *cells))
    print_line(*table_lines(("set", "runs", "as expected", *names.values()), rows))
