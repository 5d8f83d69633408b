"""`meshsim sweep`: runs one scenario with many seeds and settings, locally or on a cluster."""

import shlex
import textwrap
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from itertools import chain
from math import isinf
from pathlib import Path
from typing import Annotated

import click
from msgspec.structs import replace

from meshd.base.distribution import installed_version
from meshd.base.intake.functions import output_to_stderr
from meshd.base.options import Option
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
from sim.report.confidence import BOUND_SIGNS, SEEDS_LEGEND, SEEDS_NEEDED, ConfidenceInterval
from sim.report.run_folder import REPORT_FILE, files_digest, files_of
from sim.report.units import format_number
from sim.scenario.unused_keys import unused_key_warnings
from sim.sweep.failures import FailedTrial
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
from sim.sweep.summary import SettingSummary, SweepSummary
from sim.sweep.trial import Trial, trials_of
from sim.sweep.workers import DaskWorkers, LocalWorkers, Workers, default_jobs

EMULATION_CORES = 2
"""Number of cores that one emulation keeps busy: one moves packets, and one runs the programs."""

COLUMNS = {
    "packets_sent": {
        "packets_delivered": "delivered",
        "packets_lost": "lost",
        "packets_held": "held",
        "latency_ms_p50": "latency, ms",
        "excess_us_p50": "beyond, us",
    },
    "letters_posted": {
        "letters_delivered": "letters",
        "letters_failed": "failed",
        "letters_unfinished": "unfinished",
        "letter_ms_p50": "receipt, ms",
    },
    "requests_sent": {
        "requests_answered": "requests",
        "requests_failed": "failed",
        "requests_unfinished": "unfinished",
        "request_ms_p50": "answer, ms",
    },
    "jobs_submitted": {
        "jobs_completed": "jobs",
        "jobs_failed": "failed",
        "jobs_unfinished": "unfinished",
        "job_s_worst": "slowest job, s",
    },
}
"""The summary table's built-in metrics and their headings, by the total of the items they describe.

The columns of a total are hidden if it is 0 in every run.
"""

_SHORTFALLS = ("lost", "held", "failed", "unfinished")
"""Headings of the counts for which the table also shows the worst seed, which a median hides."""

Seeds = Annotated[
    str,
    Option(
        help="Random seeds to run: an inclusive range (0..31), a list (1,2,5), or a mix of both. "
        f"Confidence intervals need at least {SEEDS_NEEDED}."
    ),
]
Changes = Annotated[
    list[str] | None,
    Option(
        "--set",
        help="Scenario key and the values to try, such as link.loss=0,0.01. Repeat the option to "
        "run every combination of values.",
    ),
]
Processes = Annotated[
    int | None,
    Option(
        min=1,
        max=1_024,
        help="Number of local worker processes. Default: one per available core, but a single one "
        "under the emulator, whose runs would disturb each other's timing.",
    ),
]
DaskAddress = Annotated[
    str,
    Option(
        metavar="ADDRESS",
        help="Run on the Dask cluster whose scheduler has this address, such as "
        "tcp://10.0.0.7:8786. Default: run on this machine.",
    ),
]
Out = Annotated[
    Path | None,
    Option(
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
        check_worker_options(processes, dask)
        with interruptible():
            prepared = prepare_sweep(scenario, driver, seeds, changes or [], out)
            folder = prepared.folder
            plan = prepared.plan
            workers = choose_workers(plan.driver, processes, dask)
            with _progress() as report:
                failed = run_sweep(prepared, workers, report)
            summary = _sum_up(folder, plan)
    except KeyboardInterrupt as error:
        hint = f"; finished runs are in {folder}, and the same command continues" if folder else ""
        interrupted(error, hint)
    _print_summary(summary, failed, folder, json)
    if not all(record is not None and record.met for record in records_of(prepared)):
        raise click.exceptions.Exit(EXIT_UNMET)


def check_worker_options(processes: int | None, dask: str) -> None:
    """Raise "bad-options" if both local processes and a Dask cluster are asked for."""
    if dask and processes is not None:
        raise InputError("bad-options", "give --processes or --dask, not both")


def choose_workers(driver: str, processes: int | None, dask: str) -> Workers:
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


def _sum_up(folder: Path, plan: SweepPlan) -> SweepSummary:
    try:
        with working("writing the summary"):
            return sum_up(folder, plan)
    except InputError as error:
        hint = f"the runs are saved, and `meshsim plot {shlex.quote(str(folder))}` summarizes them"
        raise InputError(error.code, f"{error.message}; {hint}") from None


def _print_summary(
    summary: SweepSummary, failed: Sequence[FailedTrial], folder: Path, json: bool
) -> None:
    """Print the summary of all runs in the folder, and the errors of this command's own runs."""
    if json:
        print_json(summary)
    else:
        _show(summary)
    print_warnings(summary.warnings)
    for failure in failed:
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
    measured = [item for setting in settings for item in setting.metrics.items() if item[1].n]
    names = dict.fromkeys(name for name, _ in measured)
    nonzero = {name for name, interval in measured if interval.most}
    columns = {n: heading for t in COLUMNS if t in nonzero for n, heading in COLUMNS[t].items()}
    own = {name: name for name in names if name not in METRICS and not is_detail(name)}
    return {name: heading for name, heading in columns.items() if name in names} | own


def _show(summary: SweepSummary) -> None:
    settings = summary.settings
    columns = _columns(settings)
    rows = []
    for setting in settings:
        changes = ", ".join(f"{path}={value}" for path, value in setting.changes) or "as written"
        crashed = f" ({setting.crashed} crashed)" if setting.crashed else ""
        runs = f"{setting.runs + setting.crashed}{crashed}"
        cells = (_cell(setting, name, heading in _SHORTFALLS) for name, heading in columns.items())
        rows.append((changes, runs, setting.met if setting.has_checks else None, *cells))
    print_line(*table_lines(("set", "runs", "as expected", *columns.values()), rows))
    if any(_seeds_text(setting, name) for setting in settings for name in columns):
        print_status(*textwrap.wrap(f"Values are medians. {SEEDS_LEGEND}", 100))
    if any(1 < setting.runs < SEEDS_NEEDED for setting in settings):
        print_status(f"To tell a difference from chance, run at least {SEEDS_NEEDED} seeds.")


def _cell(setting: SettingSummary, metric: str, with_most: bool) -> str:
    """Format a median, followed by what it hides, as in "0 (up to 12)" or "93 (2 never)"."""
    interval = setting.metrics.get(metric, ConfidenceInterval(0))
    if interval.median is None:
        return "-"
    remarks = [_seeds_text(setting, metric)]
    if with_most and interval.most is not None and interval.most > interval.median:
        remarks.insert(0, f"up to {_number(interval.most)}")
    remark = ", ".join(filter(None, remarks))
    return BOUND_SIGNS[interval.bound] + _number(interval.median) + (remark and f" ({remark})")


def _seeds_text(setting: SettingSummary, metric: str) -> str:
    """Count the seeds without an exact value, except for the crashed ones, which `runs` shows."""
    interval = setting.metrics.get(metric)
    if interval is None or not interval.n or setting.runs == 1:
        return ""
    return replace(interval, missing=interval.missing - setting.crashed).seeds_text()


def _number(value: float) -> str:
    """Format a number with three decimals, or with significant digits if it needs more."""
    if isinf(value) or abs(value) < 0.1:
        return format_number(value)
    return f"{value:,.3f}".rstrip("0").rstrip(".")
