"""`meshsim trace`: the events and effects of a run, a line each."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated

import msgspec
import typer

from meshd.adapters.compiler import compile_kernels
from meshd.adapters.terminal import print_line, print_status
from meshd.sky import parse_duration
from protocols.errors import InputError, MeshError
from sim.cli.output import refuse
from sim.cli.progress import run_progress
from sim.experiment import run_experiment
from sim.report.atomic import check_writable
from sim.report.run_folder import RESULT_FILE, read_outcome, read_run, topology_of
from sim.report.trace_file import TRACE_FILE, TraceFile, format_entry, read_trace
from sim.scenario.files import ScenarioFile
from sim.scenario.node_selection import select_nodes
from sim.sweep.signals import undisturbed


def trace(
    folder: Annotated[Path, typer.Argument(help="Folder of `meshsim run`.")],
    node: Annotated[str, typer.Option(help="Nodes, by name or pattern.")] = "*",
    begin: Annotated[str, typer.Option("--from", help="Time after the start.")] = "0s",
    end: Annotated[str, typer.Option("--to", help="Time after the start, exclusive.")] = "",
    run_code: Annotated[
        bool, typer.Option("--run-code", help="To repeat a run, run the Python that it holds.")
    ] = False,
) -> None:
    """Print every event (<) and effect (>) of a run under the heap or full driver.

    A run of a quick mode has no trace, and is first repeated in the mode full.

    Example: meshsim trace runs/quickstart-heap-1 --node London --from 10s --to 10.2s
    """
    try:
        outcome = read_outcome(folder)
        wanted = set(select_nodes(outcome.nodes, node, "--node"))
        first = outcome.start + parse_duration(begin)
        last = outcome.start + parse_duration(end) if end else outcome.finish + 1
        if outcome.mode != "full" and not (folder / TRACE_FILE).exists():
            _record_trace(folder, run_code)
        for entry in read_trace(folder / TRACE_FILE):
            if entry.at >= last:
                break
            if entry.at >= first and outcome.nodes[entry.node] in wanted:
                print_line(format_entry(entry, outcome.start, outcome.nodes))
    except MeshError as error:
        refuse(error)


def _record_trace(folder: Path, run_code: bool) -> None:
    """Repeat a run with whole nodes, and add the trace to its folder."""
    run = read_run(folder)
    if (run.record.asked.script or run.record.asked.link.sources) and not run_code:
        message = (
            f"{folder} has no trace; --run-code repeats the run, with the Python that it holds"
        )
        raise InputError("no-trace", message)
    check_writable(folder)
    print_status(f"meshsim: {folder} has no trace yet: the run is repeated in the mode full")
    compile_kernels(lambda line: print_status(f"meshsim: {line}"))
    script = Path(run.record.asked.script).name
    scenario = msgspec.structs.replace(run.record.asked, script=script, mode="full")
    document = ScenarioFile(folder / RESULT_FILE, "\n", scenario)
    topology = topology_of(run, run_code)
    file = TraceFile(folder)
    with run_progress(scenario, topology, "full") as report:
        run_experiment(document, "heap", run.record.seed, report, topology, keep=file.add)
    with undisturbed():
        file.save_to(folder)
    if file.trouble:
        raise InputError("folder-unwritable", f"cannot write the trace: {file.trouble}")
