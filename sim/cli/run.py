"""`meshsim run`: runs one scenario under one driver, or under all three for comparison."""

from __future__ import annotations

import atexit
import gc
import os
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal

import click
import msgspec

from meshd.base.intake.functions import is_function_name, output_to_stderr
from meshd.base.options import Option
from meshd.cli.output import Json, print_fields, print_table
from meshd.host.adapters.access_files import BUNDLED
from meshd.host.adapters.scratch_folder import scratch_folder
from meshd.host.adapters.terminal import print_json, print_line, print_status, working
from protocols.errors import InputError, MeshError
from protocols.types import MILLISECOND, SECOND
from sim.cli.options import AnyDriverOption, NoOut, ScenarioArgument
from sim.cli.output import (
    EXIT_UNMET,
    EXIT_USAGE,
    fail,
    interrupted,
    print_notice,
    print_verdict,
    print_warnings,
)
from sim.cli.progress import run_progress
from sim.drivers.daemons.real_options import RealTimeOptions
from sim.drivers.scripts.scenario_runner import TimeCallback
from sim.experiment import DriverName, drawn_for, driver_of, open_scenario, prepare, run_experiment
from sim.invariants.invariant import Violation
from sim.outcomes.outcome import Outcome
from sim.outcomes.parity import ParityResult, compare_outcomes
from sim.outcomes.result import (
    RunResult,
    claim_rows,
    expectation_text,
    lateness_warning,
    measurement_rows,
    measurement_table,
    result_rows,
    summarize_failed_run,
    summarize_run,
)
from sim.report.atomic import check_writable, drafts_folder, replace_file
from sim.report.driver_table import driver_rows, parity_rows
from sim.report.flow_scene import flow_topology
from sim.report.map_data import map_data_of
from sim.report.run_folder import (
    LOGS_FOLDER,
    REPORT_FILE,
    RESULT_FILE,
    FinishedRun,
    SavedRun,
    capture_folder,
    check_free,
    default_folder,
    files_of,
    rescue_run,
    write_run,
)
from sim.report.trace_file import LONG_RUN_NS, LONG_TRACE_BYTES_MAX, TraceFile
from sim.scenario.errors import ScenarioError
from sim.scenario.files import ScenarioFile
from sim.scenario.modes import mode_of
from sim.scenario.overrides import Override, parse_override, with_overrides
from sim.scenario.request_span import table_summaries
from sim.scenario.schedule import unsent_warnings
from sim.scenario.schema import WHOLE_MODES, Mode, Scenario
from sim.scenario.script_modules import hidden_module_warnings
from sim.scenario.topology import Topology
from sim.scenario.unused_keys import unused_key_warnings
from sim.sweep.folder import whole_record
from sim.sweep.signals import interruptible, undisturbed

if TYPE_CHECKING:
    from sim.emulator.driver import OutputCallback

DRIVERS: tuple[DriverName, ...] = ("heap", "full", "real")
"""The drivers that `--driver all` runs, in order. The others are compared with the first."""

Seed = Annotated[
    int,
    Option(
        help="Random seed. In simulated time, the same seed gives the same trace, byte for byte."
    ),
]
Changes = Annotated[
    list[str] | None,
    Option(
        "--set",
        help="Override a scenario value with KEY=VALUE, such as link.loss=0.01. Repeatable.",
    ),
]
Placement = Annotated[
    str | None,
    Option(
        help="Your own placement rule, as FILE.py:FUNCTION. It replaces the scenario's "
        "node.placement."
    ),
]
Out = Annotated[
    Path | None,
    Option(
        "--out",
        "-o",
        help="Folder to write the results to. Default: runs/SCENARIO-DRIVER-SEED, followed by any "
        "overrides.",
    ),
]
Access = Annotated[
    str | None,
    Option(
        metavar="FILE|starlink",
        help="Access profile of the user terminals, which sets link.access. Default: the "
        "scenario's.",
    ),
]
Processes = Annotated[
    int, Option(help="Number of processes that host the daemons under --driver real.")
]
Speed = Annotated[
    float,
    Option(
        help="Seconds of scenario time per second of wall time under --driver real; at most 10."
    ),
]


def run(
    scenario: ScenarioArgument,
    driver: AnyDriverOption = None,
    seed: Seed = 1,
    changes: Changes = None,
    access: Access = None,
    placement: Placement = None,
    out: Out = None,
    no_out: NoOut = False,
    processes: Processes = 2,
    speed: Speed = 1.0,
    json: Json = False,
) -> None:
    """Run one scenario and check its expectations.

    Exit status: 0 if all expectations are met; 1 if not; 2 if the scenario cannot run; 130 if
    interrupted.

    Example: meshsim run quickstart --driver full --seed 7
    """
    try:
        with output_to_stderr() if json else nullcontext():
            document, overrides = _open(scenario, changes or [], access, placement)
        drivers = _drivers(document.scenario, driver, speed)
        document = drawn_for(in_full(document) if driver == "all" else document, seed)
        folders = {} if no_out else _folders(document.scenario.name, overrides, drivers, seed, out)
        if drivers == ("emulator",):
            return run_programs(document, overrides, seed, folders.get("emulator"), json)
        real = _real_options(processes, speed, folders.get("real"))
        stoppable = nullcontext if "real" in drivers else interruptible  # `real` cleans up itself
        with real as options, stoppable(), output_to_stderr() if json else nullcontext():
            runs = [
                _run_driver(document, overrides, each, seed, options, folders.get(each))
                for each in drivers
            ]
    except Violation as violation:
        fail(f"an invariant is broken (seed {seed}): {violation}{_notes(violation)}", EXIT_UNMET)
    except KeyboardInterrupt as error:
        interrupted(error, _notes(error))
    results = [result for result, _ in runs]
    parities = _parities(document, [outcome for _, outcome in runs])
    if driver == "all":
        _show_drivers(results, parities, json)
        if folders:
            place = out or default_folder(document.scenario.name, overrides, driver, seed)
            _write_driver_report(place, document.scenario, results, parities, folders)
    else:
        _show_run(document.scenario, *runs[0], json)
    print_status(*(f"report: {folder / REPORT_FILE}" for folder in folders.values()))
    _exit_unless_met(results, parities)


@contextmanager
def _real_options(processes: int, speed: float, folder: Path | None) -> Iterator[RealTimeOptions]:
    """Yield the real driver's options, with a place for logs if its run is saved in `folder`."""

    def announce(homes: Path) -> None:
        print_status(f"homes, until the run ends: {homes}")
        if folder:
            print_status(f"logs: {logs}, and afterwards {folder / LOGS_FOLDER}")

    with scratch_folder() if folder else nullcontext() as logs:
        yield RealTimeOptions(processes, speed, logs=logs, on_homes=announce)


def _parities(document: ScenarioFile, outcomes: Sequence[Outcome]) -> list[ParityResult]:
    """Compare the outcome of the first driver with that of each other one."""
    first, *others = outcomes
    topology = prepare(document) if others else None
    return [compare_outcomes(first, other, topology) for other in others]


def _notes(error: BaseException) -> str:
    """Return the notes that were added to an exception, as the end of its message."""
    return "".join(f"; {note}" for note in getattr(error, "__notes__", ()))


def _drivers(
    scenario: Scenario, chosen: DriverName | Literal["all"] | None, speed: float
) -> tuple[DriverName, ...]:
    """Return the drivers that `--driver` selects for a scenario.

    Raises:
        InputError: "bad-options" if the emulator is given a speed.
    """
    drivers = DRIVERS if chosen == "all" else (driver_of(scenario, chosen),)
    if "emulator" in drivers and speed != 1:
        raise InputError("bad-options", "programs run in real time: leave out --speed")
    return drivers


def run_document(
    document: ScenarioFile,
    seed: int = 1,
    out: Path | None = None,
    no_out: bool = False,
    json: bool = False,
    on_output: OutputCallback | None = None,
) -> None:
    """Run a scenario with programs that was built in memory, as `meshsim run` would."""
    document = drawn_for(document.with_scenario(document.scenario), seed)
    folders = {} if no_out else _folders(document.scenario.name, (), ["emulator"], seed, out)
    try:
        run_programs(document, (), seed, folders.get("emulator"), json, on_output)
    except KeyboardInterrupt as error:
        interrupted(error)


def run_programs(
    document: ScenarioFile,
    changes: tuple[Override, ...],
    seed: int,
    folder: Path | None,
    json: bool,
    on_output: OutputCallback | None = None,
) -> None:
    """Run a scenario under the emulator, save and print its results, and exit unless it passed.

    Args:
        on_output: Receives the output of the programs as it comes, in place of a progress line.
    """
    from sim.emulator.driver import emulate, prepare_emulation

    _compile_ahead()
    scenario = document.scenario
    files = files_of(document)
    with (
        interruptible(),
        output_to_stderr() if json else nullcontext(),
        capture_folder(scenario) as captures,
    ):
        emulation = prepare_emulation(document, seed)
        print_warnings(emulation.warnings)
        print_warnings(unused_key_warnings(scenario, document.folder, "emulator"))
        is_quiet = on_output or any(each.interactive for each in scenario.programs or ())
        began = time.perf_counter()
        with nullcontext() if is_quiet else _clock_progress(scenario, "emulating") as report:
            outcome, interrupt = emulate(emulation, captures, report, on_output)
        result = summarize_run(scenario, outcome, time.perf_counter() - began)
        result = msgspec.structs.replace(result, incomplete=interrupt is not None)
        if folder is not None:
            topology = flow_topology(scenario, document.folder, outcome)
            chart = map_data_of(topology, scenario.start, outcome)
            parts = (document, changes, result, outcome, chart, None, topology, files, captures)
            _save(folder, FinishedRun(*parts))
    _show_run(scenario, result, outcome, json)
    if folder is not None:
        print_status(f"report: {folder / REPORT_FILE}")
    if interrupt is not None:
        raise interrupt
    _exit_unless_met([result], [])


def _exit_unless_met(results: Sequence[RunResult], parities: Sequence[ParityResult]) -> None:
    """Exit with an error if a run lagged real time, missed an expectation or broke parity."""
    for warning in filter(None, map(lateness_warning, results)):
        fail(f"{warning} [fell-behind]", EXIT_USAGE)
    if not all(result.met for result in results) or not all(parity.holds for parity in parities):
        raise click.exceptions.Exit(EXIT_UNMET)


def _open(
    name: str, texts: list[str], access: str | None, placement: str | None
) -> tuple[ScenarioFile, tuple[Override, ...]]:
    """Open a scenario and apply the options that change it; return it with those overrides.

    Raises:
        ScenarioError: If the scenario or an override is invalid, or a key has several values.
    """
    document = open_scenario(name)
    changes = []
    if placement is not None:  # The path is relative to the working directory, not the scenario.
        is_file = is_function_name(placement)
        file = os.path.relpath(Path(placement).expanduser(), document.folder)
        changes.append(("node.placement", file if is_file else placement))
    for path, values in map(parse_override, texts):
        if len(values) > 1:
            raise ScenarioError(
                f"a run takes one value for {path}; use `meshsim sweep` for several"
            )
        changes.append((path, values[0]))
    if access:  # a scenario's files are relative to its own folder
        file = str(Path(access).expanduser().absolute())
        changes.append(("link.access", access if access == BUNDLED else file))
    overrides = tuple(changes)
    return document.with_scenario(with_overrides(document.scenario, overrides)), overrides


def prepare_aloud(document: ScenarioFile) -> Topology:
    """Build a scenario's topology as `prepare` does, printing progress and warnings on stderr."""
    for summary in table_summaries(document.scenario, document.folder):
        print_status(summary)
    with working("predicting contacts"):
        topology = prepare(document)
    print_warnings((*topology.warnings, *unsent_warnings(document.scenario)))
    print_warnings(hidden_module_warnings(document.folder / document.scenario.script))
    return topology


def in_full(document: ScenarioFile) -> ScenarioFile:
    """Return the scenario in the mode `full`, which simulates complete nodes.

    This is the mode in which the heap driver is compared with the drivers that run daemons.
    """
    return replace(document, scenario=msgspec.structs.replace(document.scenario, mode="full"))


def _folders(
    name: str,
    changes: tuple[Override, ...],
    drivers: Sequence[DriverName],
    seed: int,
    out: Path | None,
) -> dict[DriverName, Path]:
    """Return the output folder for each driver, after checking that it can be used.

    Raises:
        InputError: "folder-in-use" or "folder-unwritable", so that no run is wasted.
    """
    several = len(drivers) > 1
    if several and out is not None and (out / RESULT_FILE).exists():
        check_free(out, name, "all", seed)  # the comparison must not overwrite a run's report
    folders = {}
    for driver in drivers:
        place = out / driver if out is not None and several else out
        folders[driver] = place or default_folder(name, changes, driver, seed)
        check_writable(drafts_folder(folders[driver]))
        check_free(folders[driver], name, driver, seed)
    return folders


def _compile_ahead() -> None:
    """Compile all kernels, since compiling on demand would delay the timers of daemons."""
    from meshd.host.adapters.compiler import compile_kernels  # Help does not need Numba.

    compile_kernels(print_notice)


def _run_driver(
    document: ScenarioFile,
    changes: tuple[Override, ...],
    driver: DriverName,
    seed: int,
    options: RealTimeOptions,
    folder: Path | None,
) -> tuple[RunResult, Outcome]:
    """Run the scenario under one driver, and save the results in `folder` unless it is None."""
    if driver != "heap":
        _compile_ahead()
    scenario = document.scenario
    if driver == "heap":
        _skip_final_collection(scenario)
    files = files_of(document)
    topology = prepare_aloud(document)
    print_warnings(unused_key_warnings(scenario, document.folder, driver))
    try:
        mode = mode_of(scenario, document.folder, driver)
    except ScenarioError as error:
        raise document.with_location(error) from None
    has_trace = driver != "real" and mode in WHOLE_MODES
    is_long = driver == "heap" and scenario.duration_ns > LONG_RUN_NS
    bytes_max = LONG_TRACE_BYTES_MAX if is_long else None
    trace = TraceFile(folder.parent, bytes_max) if folder and has_trace else None
    began = time.perf_counter()
    so_far: list[Outcome] = []

    def finished(result: RunResult, outcome: Outcome) -> FinishedRun:
        chart = map_data_of(topology, scenario.start, outcome)
        parts = (document, changes, result, outcome, chart, trace, topology, files)
        return FinishedRun(*parts, logs=options.logs if driver == "real" else None)

    try:
        with progress_of(scenario, topology, driver, mode) as report:
            rest = (topology, options, None if trace is None else trace.add, so_far.append)
            outcome = run_experiment(document, driver, seed, report, *rest)
    except (Exception, KeyboardInterrupt) as error:
        if folder is not None and so_far:
            result = summarize_failed_run(scenario, so_far[0], time.perf_counter() - began)
            _save_incomplete(folder, finished(result, so_far[0]), error)
        raise
    result = summarize_run(scenario, outcome, time.perf_counter() - began)
    if folder is not None:
        _save(folder, finished(result, outcome))
    return result, outcome


def _skip_final_collection(scenario: Scenario) -> None:
    """Let the process exit without freeing each simulated node, which takes a tenth of a short run.

    A user's code may rely on that garbage collection to flush a file that it has left open, so a
    scenario with a script or a user's function keeps it.
    """
    if not (scenario.script or scenario.link.sources):
        atexit.register(gc.freeze)


def _save_incomplete(folder: Path, run: FinishedRun, error: BaseException) -> None:
    """Save a run that `error` has ended early, and add to the error where it is.

    An interrupted run gets no report, so that the command ends soon. It does not replace a finished
    run, since nothing says that the earlier result is wrong.
    """
    is_interrupted = isinstance(error, KeyboardInterrupt)
    if is_interrupted and whole_record(folder):
        folder = Path(f"{folder.resolve()}-incomplete")
    try:
        _save(folder, run, with_report=not is_interrupted)
        note = f"the run so far is in {folder}"
    except InputError as trouble:
        note = trouble.message
    if isinstance(error, MeshError):
        raise MeshError(error.code, f"{error.message}; {note}") from None
    error.add_note(note)


def _save(folder: Path, run: FinishedRun, *, with_report: bool = True) -> None:
    """Save a run's results, and then its HTML report, which takes seconds to draw.

    Raises:
        InputError: If `folder` cannot be written. The results are then saved elsewhere if possible,
            and the message says where.
    """
    with working("writing the results"), undisturbed():
        try:
            write_run(folder, run)
        except InputError as error:
            _show_run(run.document.scenario, run.result, run.outcome, json=False)
            raise InputError(error.code, f"{error.message}; {rescue_run(run)}") from None
    if run.trace is not None and run.trace.trouble:
        print_warnings([f"the trace was not saved: {run.trace.trouble}"])
    if not with_report:
        return
    with working("writing the report"):
        from sim.report.run_report import report_of  # matplotlib is slow to import

        page = report_of(SavedRun(folder, run.record, run.outcome, run.chart, run.topology))
    try:
        replace_file(folder / REPORT_FILE, page.encode())
    except InputError as error:
        message = f"{error.message}; the results are saved; run `meshsim plot` for the report"
        raise InputError(error.code, message) from None


@contextmanager
def progress_of(
    scenario: Scenario, topology: Topology, driver: DriverName, mode: Mode
) -> Iterator[TimeCallback]:
    """Show a run's progress on stderr, and yield the callback that receives simulated time.

    Under the heap driver, the progress line also estimates the time remaining.
    """
    is_heap = driver == "heap"
    with run_progress(scenario, topology, mode) if is_heap else _clock_progress(scenario) as report:
        yield report


@contextmanager
def _clock_progress(scenario: Scenario, doing: str = "simulating") -> Iterator[TimeCallback]:
    """Show the share of the scenario's duration that has passed."""
    start = scenario.start
    length = max(1, scenario.duration_ns)
    with working(f"{doing} {length / SECOND:.0f} s") as advance:
        yield lambda now: advance((now - start) / length)


# --- one driver ---------------------------------------------------------------------------------


def _show_run(scenario: Scenario, result: RunResult, outcome: Outcome, json: bool) -> None:
    print_warnings(result.warnings)
    if json:
        print_json(result)
        return
    question = " ".join(scenario.question.split())
    print_line(f"{scenario.name}: {question}" if question else scenario.name)
    if scenario.expectation:
        print_line(f"Expected: {' '.join(scenario.expectation.split())}")
    print_fields([*result_rows(result, outcome), *measurement_rows(outcome.measured)])
    header, rows = measurement_table(outcome.measured)
    if rows:
        print_table(header, rows, "")
    for item in result.expectations:
        print_verdict("met" if item.met else "not met", expectation_text(item), good=item.met)
    _show_claims(result)


def _show_claims(result: RunResult, prefix: str = "") -> None:
    for holds, text in claim_rows(result):
        print_verdict("held" if holds else "broken", prefix + text, good=holds)


# --- all drivers --------------------------------------------------------------------------------


def _show_drivers(
    results: Sequence[RunResult], parities: Sequence[ParityResult], json: bool
) -> None:
    """Print each driver's results in a column, followed by whether the drivers agree."""
    if json:
        print_json(_as_json(results, parities))
        return
    print_line(f"{results[0].scenario}, seed {results[0].seed}, three drivers")
    head = ("", *(result.driver for result in results))
    print_table(head, [*driver_rows(results), *parity_rows(parities)], "")
    for result in results:
        _show_claims(result, f"{result.driver}: ")
    for parity in parities:
        for difference in parity.differences:
            print_verdict("different", difference, good=False)
        verdict = "agree, but not in time"
        if parity.differences:
            verdict = "disagree"
        elif parity.holds:
            verdict = "agree"
        print_verdict(verdict, f"{parity.one} and {parity.other}", good=parity.holds)


def _as_json(results: Sequence[RunResult], parities: Sequence[ParityResult]) -> dict[str, Any]:
    return {
        "drivers": {result.driver: result for result in results},
        "agreements": [
            {
                "one": parity.one,
                "other": parity.other,
                "decisions": parity.decisions,
                "differences": parity.differences,
                "ties": parity.ties,
                "hop_apart_ms": parity.hop_apart_ns / MILLISECOND,
                "tolerance_ms": parity.tolerance_ns / MILLISECOND,
                "holds": parity.holds,
            }
            for parity in parities
        ],
    }


def _write_driver_report(
    folder: Path,
    scenario: Scenario,
    results: Sequence[RunResult],
    parities: Sequence[ParityResult],
    folders: dict[DriverName, Path],
) -> None:
    from sim.report.driver_report import write_driver_report  # matplotlib is slow to import

    path = write_driver_report(folder, scenario, results, parities, folders)
    print_status(f"side by side: {path}")
