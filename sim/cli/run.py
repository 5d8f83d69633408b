"""`meshsim run`: one scenario under one driver, or under all three side by side."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Any, get_args

import msgspec
import typer
from rich.table import Table

from meshd.adapters.console import styled
from meshd.adapters.terminal import print_json, print_status, working
from protocols.errors import InputError, MeshError
from protocols.types import MILLISECOND, SECOND
from sim.cli.options import AnyDriverOption, JsonOption, ScenarioArgument
from sim.cli.output import (
    EXIT_UNMET,
    EXIT_USAGE,
    fail,
    interrupted,
    print_warnings,
    refuse,
    table_console,
)
from sim.cli.progress import run_progress
from sim.experiment import (
    DriverName,
    RealTimeOptions,
    ScriptFailed,
    TimeCallback,
    drawn_for,
    open_scenario,
    prepare,
    run_experiment,
)
from sim.invariants.checker import Violation
from sim.outcomes.outcome import Outcome
from sim.outcomes.parity import ParityResult, compare_outcomes
from sim.outcomes.result import (
    RunResult,
    lateness_warning,
    result_rows,
    summarize_failed_run,
    summarize_run,
)
from sim.report.atomic import check_writable, drafts_folder, replace_file
from sim.report.driver_table import driver_rows, parity_rows
from sim.report.map_data import map_data_of
from sim.report.run_folder import (
    REPORT_FILE,
    RESULT_FILE,
    FinishedRun,
    SavedRun,
    check_free,
    default_folder,
    files_of,
    rescue_run,
    write_run,
)
from sim.report.trace_file import TraceFile
from sim.scenario.errors import ScenarioError
from sim.scenario.files import ScenarioFile
from sim.scenario.modes import mode_of
from sim.scenario.overrides import Override, parse_override, with_overrides
from sim.scenario.schedule import unsent_warnings
from sim.scenario.schema import Mode, Scenario
from sim.scenario.topology import Topology
from sim.sweep.signals import interruptible, undisturbed

DRIVERS: tuple[DriverName, ...] = get_args(DriverName)


def run(
    scenario: ScenarioArgument,
    driver: AnyDriverOption = "heap",
    seed: Annotated[int, typer.Option(help="One seed, one trace, byte for byte.")] = 1,
    changes: Annotated[
        list[str] | None,
        typer.Option("--set", help="Change a value of the scenario: link.loss=0.01. Repeatable."),
    ] = None,
    out: Annotated[Path | None, typer.Option(help="Folder for results. Default: in runs/.")] = None,
    no_out: Annotated[bool, typer.Option("--no-out", help="Write no files.")] = False,
    processes: Annotated[int, typer.Option(help="Processes for the daemons of `real`.")] = 2,
    speed: Annotated[float, typer.Option(help="Speed of mission time (`real`); at most 10.")] = 1.0,
    json: JsonOption = False,
) -> None:
    """Run a scenario. Exit 0: as expected; 1: not as expected; 2: it cannot run; 130: interrupted.

    Example: meshsim run quickstart --driver full --seed 7
    """
    try:
        document, overrides = _open(scenario, changes or [])
        document = drawn_for(in_full(document) if driver == "all" else document, seed)
        drivers = DRIVERS if driver == "all" else (driver,)
        place = out or default_folder(document.scenario.name, overrides, driver, seed)
        folders = {} if no_out else _folders(document.scenario.name, overrides, drivers, seed, out)
        options = RealTimeOptions(processes, speed)
        with nullcontext() if "real" in drivers else interruptible():  # its processes clean up
            runs = [
                _run_driver(document, overrides, each, seed, options, folders.get(each))
                for each in drivers
            ]
    except MeshError as error:
        refuse(error)
    except Violation as violation:
        fail(f"an invariant is broken (seed {seed}): {violation}", EXIT_UNMET)
    except KeyboardInterrupt as error:
        interrupted(error)
    results = [result for result, _ in runs]
    parities = [compare_outcomes(runs[0][1], outcome) for _, outcome in runs[1:]]
    if driver == "all":
        _show_drivers(results, parities, json)
        if folders:
            _write_driver_report(place, document.scenario, results, parities, folders)
    else:
        _show_run(document.scenario, *runs[0], json)
    for folder in folders.values():
        print_status(f"report: {folder / REPORT_FILE}")
    for doubt in filter(None, map(lateness_warning, results)):
        fail(f"{doubt} [fell-behind]", EXIT_USAGE)
    if not all(result.met for result in results) or not all(parity.holds for parity in parities):
        raise typer.Exit(EXIT_UNMET)


def _open(name: str, texts: list[str]) -> tuple[ScenarioFile, tuple[Override, ...]]:
    """The scenario with its changes, and these. Raises ScenarioError."""
    document = open_scenario(name)
    changes = []
    for path, values in map(parse_override, texts):
        if len(values) > 1:
            raise ScenarioError(f"one run has one {path}; `meshsim sweep` takes several")
        changes.append((path, values[0]))
    overrides = tuple(changes)
    return document.with_scenario(with_overrides(document.scenario, overrides)), overrides


def prepare_aloud(document: ScenarioFile) -> Topology:
    """`prepare`, with progress and the warnings about its files."""
    with working("predicting contacts"):
        topology = prepare(document)
    print_warnings((*topology.warnings, *unsent_warnings(document.scenario)))
    return topology


def in_full(document: ScenarioFile) -> ScenarioFile:
    """With whole nodes, as they are compared with daemons."""
    return replace(document, scenario=msgspec.structs.replace(document.scenario, mode="full"))


def _folders(
    name: str,
    changes: tuple[Override, ...],
    drivers: Sequence[DriverName],
    seed: int,
    out: Path | None,
) -> dict[DriverName, Path]:
    """The folder of each driver. Raises InputError before any run, if one cannot be had."""
    several = len(drivers) > 1
    if several and out is not None and (out / RESULT_FILE).exists():
        check_free(out, name, "all", seed)  # the page of all drivers is no run
    folders = {}
    for driver in drivers:
        place = out / driver if out is not None and several else out
        folders[driver] = place or default_folder(name, changes, driver, seed)
        check_writable(drafts_folder(folders[driver]))
        check_free(folders[driver], name, driver, seed)
    return folders


def _run_driver(
    document: ScenarioFile,
    changes: tuple[Override, ...],
    driver: DriverName,
    seed: int,
    options: RealTimeOptions,
    folder: Path | None,
) -> tuple[RunResult, Outcome]:
    """Run the scenario, and write its folder if there is to be one."""
    scenario = document.scenario
    files = files_of(document)
    topology = prepare_aloud(document)
    try:
        mode = mode_of(scenario, document.folder, driver)
    except ScenarioError as error:
        raise document.with_location(error) from None
    trace = TraceFile(folder.parent) if folder and driver != "real" and mode == "full" else None
    began = time.perf_counter()
    failure = None
    try:
        with progress_of(scenario, topology, driver, mode) as report:
            keep = None if trace is None else trace.add
            outcome = run_experiment(document, driver, seed, report, topology, options, keep)
    except ScriptFailed as error:
        outcome = error.outcome
        failure = error
    summarize = summarize_failed_run if failure else summarize_run
    result = summarize(scenario, outcome, time.perf_counter() - began)
    if folder is not None:
        chart = map_data_of(topology, scenario.start)
        _save(
            folder, FinishedRun(document, changes, result, outcome, chart, trace, topology, files)
        )
    if failure is not None:
        kept = f"; the run so far is in {folder}" if folder else ""
        raise ScenarioError(f"{failure.message}{kept}")
    return result, outcome


def _save(folder: Path, run: FinishedRun) -> None:
    """The results first, here or wherever there is room; then the page, which takes seconds."""
    with working("writing the results"), undisturbed():
        try:
            write_run(folder, run)
        except InputError as error:
            _show_run(run.document.scenario, run.result, run.outcome, json=False)
            raise InputError(error.code, f"{error.message}; {rescue_run(run)}") from None
    if run.trace is not None and run.trace.trouble:
        print_warnings([f"the trace is left out: {run.trace.trouble}"])
    with working("writing the report"):
        from sim.report.run_report import report_of  # matplotlib: not before it is needed

        page = report_of(SavedRun(folder, run.record, run.outcome, run.chart, run.topology))
    try:
        replace_file(folder / REPORT_FILE, page.encode())
    except InputError as error:
        message = f"{error.message}; the results are there, and `meshsim plot` draws the page"
        raise InputError(error.code, message) from None


@contextmanager
def progress_of(
    scenario: Scenario, topology: Topology, driver: DriverName, mode: Mode
) -> Iterator[TimeCallback]:
    """Shows how far a run is; under the heap driver also how long it will take."""
    if driver == "heap":
        with run_progress(scenario, topology, mode) as advance_to:
            yield advance_to
        return
    start = scenario.start
    length = max(1, scenario.duration_ns)
    with working(f"simulating {length / SECOND:.0f} s") as advance:
        yield lambda now: advance((now - start) / length)


# --- one driver ---------------------------------------------------------------------------------


def _show_run(scenario: Scenario, result: RunResult, outcome: Outcome, json: bool) -> None:
    if json:
        print_json(result)
        return
    console = table_console()
    console.print(styled(scenario.name, "bold", f": {' '.join(scenario.question.split())}"))
    console.print(styled("Expected:", "dim", f" {' '.join(scenario.expectation.split())}"))
    table = Table(box=None, show_header=False, pad_edge=False)
    for heading, value in result_rows(result, outcome):
        table.add_row(styled(heading, "dim"), value)
    console.print(table)
    if any("." in name for name in outcome.measured):
        console.print(_script_table(outcome.measured))
    for item in result.expectations:
        mark = styled("met", "green") if item.met else styled("not met", "red")
        console.print(mark, f" {item.name} = {item.measured:g} (expected {item.expected:g})")
    for claim in result.broken:
        console.print(styled("broken", "red", f"  {claim}"))


def _script_table(measured: dict[str, float]) -> Table:
    """What a script measured under names like `row.column`."""
    rows: dict[str, dict[str, float]] = {}
    for name, value in measured.items():
        row, dot, column = name.partition(".")
        if dot:
            rows.setdefault(row, {})[column] = value
    columns = dict.fromkeys(column for row in rows.values() for column in row)
    table = Table(box=None, pad_edge=False, header_style="bold")
    for heading in ("", *columns):
        table.add_column(heading, justify="right" if heading else "left")
    for name, cells in rows.items():
        values = [f"{cells[column]:.3g}" if column in cells else "-" for column in columns]
        table.add_row(name, *values)
    return table


# --- all drivers --------------------------------------------------------------------------------


def _show_drivers(
    results: Sequence[RunResult], parities: Sequence[ParityResult], json: bool
) -> None:
    """Results and parity, a column for each driver."""
    if json:
        print_json(_as_json(results, parities))
        return
    console = table_console()
    table = Table("", *(result.driver for result in results), box=None, pad_edge=False)
    for row in (*driver_rows(results), *parity_rows(parities)):
        table.add_row(*row)
    console.print(styled(results[0].scenario, "bold", f", seed {results[0].seed}, three drivers"))
    console.print(table)
    for parity in parities:
        for difference in parity.differences:
            console.print(styled("different", "red", f"  {difference}"))
        verdict = styled("agree, but not in time", "red")
        if parity.differences:
            verdict = styled("disagree", "red")
        elif parity.holds:
            verdict = styled("agree", "green")
        console.print(verdict, f" {parity.one} and {parity.other}")


def _as_json(results: Sequence[RunResult], parities: Sequence[ParityResult]) -> dict[str, Any]:
    return {
        "drivers": {result.driver: result for result in results},
        "agreements": [
            {
                "one": parity.one,
                "other": parity.other,
                "decisions": parity.decisions,
                "differences": parity.differences,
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
    from sim.report.driver_report import write_driver_report  # matplotlib: not before it is needed

    try:
        path = write_driver_report(folder, scenario, results, parities, folders)
    except MeshError as error:
        refuse(error)
    print_status(f"side by side: {path}")
