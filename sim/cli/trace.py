"""`meshsim trace`: prints the events and effects of a run, one per line."""

import shlex
from pathlib import Path
from typing import Annotated

import msgspec

from meshd.base.options import Argument, Option
from meshd.host.adapters.compiler import compile_on_demand
from meshd.host.adapters.terminal import print_line, print_status
from meshd.orbits.sky import parse_duration
from protocols.errors import InputError
from sim.cli.options import RunCode
from sim.cli.output import print_notice
from sim.cli.progress import run_progress
from sim.experiment import run_experiment
from sim.outcomes.outcome import UNREPEATABLE, Outcome
from sim.report.atomic import check_writable
from sim.report.program_log_file import PROGRAM_LOG_FILE
from sim.report.run_folder import LOGS_FOLDER, RESULT_FILE, read_outcome, read_run, topology_of
from sim.report.trace_file import LONG_RUN_NS, TRACE_FILE, TraceFile, format_entry, read_trace
from sim.scenario.files import ScenarioFile
from sim.scenario.node_selection import select_nodes
from sim.scenario.schema import WHOLE_MODES, Mode
from sim.scenario.script_actions import CALLS_FILE
from sim.sweep.signals import undisturbed

Folder = Annotated[Path, Argument(help="Folder written by `meshsim run`.")]
Node = Annotated[
    str,
    Option(help="Show only the nodes that match this name, with * and ? as wildcards."),
]
Begin = Annotated[
    str,
    Option("--since", help="Show entries from this time on, measured from the start of the run."),
]
End = Annotated[
    str,
    Option(
        "--until",
        help="Show only entries before this time, measured from the start of the run, such as "
        "10.2s. Default: show all up to the end.",
    ),
]


def trace(
    folder: Folder, node: Node = "*", begin: Begin = "0s", end: End = "", run_code: RunCode = False
) -> None:
    """Print every input and output of the nodes in a run.

    Each line is an event that a node received (<) or an effect that it produced (>). Runs under the
    heap and full drivers can be traced. A run in the mode `packets` or `paths` has no trace, nor
    has a saved `Simulation`, and a long run may have none. Such a run is first repeated with whole
    nodes.

    Example: meshsim trace runs/quickstart-heap-1 --node London --since 10s --until 10.2s
    """
    outcome = read_outcome(folder)
    wanted = set(select_nodes(outcome.nodes, node, "--node"))
    first = outcome.start + parse_duration(begin)
    last = outcome.start + parse_duration(end) if end else outcome.finish + 1
    is_long = outcome.driver == "heap" and outcome.finish - outcome.start > LONG_RUN_NS
    may_lack_trace = outcome.mode not in WHOLE_MODES or is_long or (folder / CALLS_FILE).exists()
    if may_lack_trace and not (folder / TRACE_FILE).exists():
        _record_trace(folder, run_code)
    for entry in read_trace(folder / TRACE_FILE):
        if entry.at >= last:
            break
        if entry.at >= first and outcome.nodes[entry.node] in wanted:
            print_line(format_entry(entry, outcome.start, outcome.nodes))


def _record_trace(folder: Path, run_code: bool) -> None:
    """Repeat a run with whole nodes, and save its trace in the run's folder.

    Raises:
        InputError: "no-trace" if the folder cannot repeat the run, or if it contains Python code
            and `run_code` is false; "folder-unwritable" if the trace cannot be saved.
    """
    run = read_run(folder)
    if reasons := [each for each in run.record.warnings if each.startswith(UNREPEATABLE)]:
        reason = reasons[0].partition(";")[0]  # The advice after it is for `meshsim run`.
        logs = [folder / name for name in (PROGRAM_LOG_FILE, LOGS_FOLDER)]
        advice = "".join(f"; see {log}" for log in logs if log.exists())
        advice += f"; `meshsim plot {shlex.quote(str(folder))}` draws its report"
        raise InputError("no-trace", f"{folder} has no trace, and {reason}{advice}")
    if (run.record.asked.script or run.record.asked.link.sources) and not run_code:
        message = (
            f"{folder} has no trace; pass --run-code to repeat the run, which executes the Python "
            "code saved with it"
        )
        raise InputError("no-trace", message)
    check_writable(folder)
    mode: Mode = "flows" if run.record.mode == "flows" else "full"
    print_status(f"meshsim: {folder} has no trace yet: the run is repeated in the mode {mode}")
    compile_on_demand(print_notice)
    script = Path(run.record.asked.script).name
    scenario = msgspec.structs.replace(run.record.asked, script=script, mode=mode)
    document = ScenarioFile(folder / RESULT_FILE, "\n", scenario)
    topology = topology_of(run, run_code)
    file = TraceFile(folder)
    seed = run.record.seed
    ended_early: list[Outcome] = []
    try:
        with run_progress(scenario, topology, mode) as report:
            run_experiment(
                document, "heap", seed, report, topology, None, file.add, ended_early.append
            )
    except Exception:
        # A failed run fails again, and the trace up to that failure is what the user wants.
        if not (run.record.incomplete and ended_early):
            raise
        if ended_early[0].finish < run.outcome.finish:
            raise
        print_status(f"meshsim: the trace ends with a failure: {ended_early[0].broken[-1]}")
    with undisturbed():
        file.save_to(folder)
    if file.trouble:
        raise InputError("folder-unwritable", f"cannot write the trace: {file.trouble}")
