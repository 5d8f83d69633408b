"""`meshsim size`: finds the smallest fleet that completes a share of a scenario's jobs on time."""

import math
import shlex
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path
from typing import Annotated

from msgspec.structs import replace

from meshd.base.distribution import installed_version
from meshd.base.intake.functions import output_to_stderr
from meshd.base.options import Option
from meshd.cli.output import Json, table_lines
from meshd.host.adapters.terminal import (
    can_redraw,
    live_progress,
    print_json,
    print_line,
    print_status,
)
from protocols.errors import InputError
from sim.cli.options import ScenarioArgument
from sim.cli.output import EXIT_UNMET, fail, interrupted, print_warnings
from sim.cli.sweep import DaskAddress, check_worker_options, choose_workers
from sim.experiment import open_scenario
from sim.report.atomic import replace_file, unwritable
from sim.report.run_folder import RUNS, files_digest, files_of, folder_name
from sim.scenario.overrides import with_overrides
from sim.scenario.request_span import request_noun, table_summaries
from sim.scenario.unused_keys import unused_key_warnings
from sim.sweep.folder import SweepPlan, as_json
from sim.sweep.runner import parse_seeds
from sim.sweep.signals import interruptible
from sim.sweep.sizing.chosen import write_scenario
from sim.sweep.sizing.grid import Candidate, Grid, grid_of
from sim.sweep.sizing.search import FleetSearch, SearchOptions
from sim.sweep.sizing.verdicts import FleetResult, SizingResult, StartResult, percent
from sim.sweep.workers import default_jobs

AHEAD_PER_PROCESS = 8
"""Number of candidates that the search queues at a time for each local worker."""

AHEAD_ON_CLUSTER = 256
"""Number of candidates that the search queues at a time on a Dask cluster."""

FIRST_ESTIMATE_S = 1.0
"""Time after which an estimate that has found no fleet yet prints how far it has come."""

REMEDIES = {
    "no_contact": "add satellites or stations, or lower link.min_elevation_deg",
    "uplink": "raise link.uplink_rate_bps, or add stations",
    "lasers": "raise link.isl_rate_bps",
    "slots": "raise node.slots or node.speed, or add satellites",
    "gpus": "raise node.gpus or node.speed, or add satellites",
    "power": "give node.craft a larger array or battery, or add satellites",
    "heat": "give node.craft a larger radiator, or add satellites",
    "downlink": "raise link.downlink_rate_bps, or add stations",
    "too_long": "raise node.speed, or allow the {noun} more time",
    "queue": "add replicas or GPUs, or raise node.speed",
    "no_replica": "add satellites or lasers, or send the requests after the server's start",
}
"""The advice for a fleet that falls short, by the main cause of its late jobs."""

OnTime = Annotated[
    str, Option(metavar="SHARE", help="Share of jobs that must meet their deadlines.")
]
Vary = Annotated[
    list[str],
    Option(
        metavar="KEY=VALUES",
        help="Scenario key and its values, smallest first: a list (1,2,4), a range (1..6) or a "
        "range with a step (6..24:6). The key satellites fills the constellation's planes with "
        "that number, and stations takes that many from the top of the scenario's list. The keys "
        "gpus and array_w set the GPUs and the solar array of each satellite, and replicas those "
        "of a served model. Repeat the option to try every combination; the first key "
        "matters most.",
    ),
]
RunAll = Annotated[
    bool,
    Option("--all", help="Run every candidate to its end, to show the whole frontier."),
]
Starts = Annotated[
    str,
    Option(
        help="Seeds with which a fleet must pass. Each chooses a start time within the scenario's "
        "epoch_within, or else within 24 hours."
    ),
]
Processes = Annotated[
    int | None,
    Option(
        min=1, max=1_024, help="Number of local worker processes. Default: one per available core."
    ),
]
Out = Annotated[
    Path | None,
    Option("--out", "-o", help="Folder to write the results to. Default: runs/SCENARIO-size."),
]


def size(
    scenario: ScenarioArgument,
    vary: Vary,
    on_time: OnTime = "95%",
    run_all: RunAll = False,
    seeds: Starts = "1..3",
    processes: Processes = None,
    dask: DaskAddress = "",
    out: Out = None,
    json: Json = False,
) -> None:
    """Find the smallest fleet that completes a scenario's jobs on time.

    The smallest fleet is the first candidate that passes at three start times. The command first
    prints a coarse estimate. It then prints each candidate with the causes of its late jobs, draws
    them in size.png, and writes the chosen scenario as smallest.toml. The same command resumes
    after Ctrl-C.

    Exit status: 0 if a fleet suffices; 1 if none does; 2 if the search cannot run; 130 if
    interrupted.

    Example: meshsim size fleet.toml --on-time 95% --vary satellites=6..24 --vary stations=1..4

    Example: meshsim size fleet.toml --vary node.slots=1,2,4 --vary node.speed=1,2 --all
    """
    folder = None
    try:
        check_worker_options(processes, dask)
        share = parse_share(on_time)
        with interruptible():
            grid, plan = _prepare(scenario, vary, on_time, seeds)
            folder = out or RUNS / f"{folder_name(plan.scenario)}-size"
            workers = choose_workers(plan.driver, processes, dask)
            ahead = AHEAD_ON_CLUSTER if dask else AHEAD_PER_PROCESS * (processes or default_jobs())
            with _progress(grid) as on_run:
                options = SearchOptions(share, folder, plan, workers, ahead, on_run, _warn_once())
                search = FleetSearch(grid.candidates, options)
                for line in _estimate_lines(grid, search.estimates(), share):
                    with suppress(OSError):
                        print_status(f"estimate, not a verdict: {line}")
                result = search.run_all() if run_all else search.find_smallest()
            noun = request_noun(grid.document.scenario)
            result = _save(result, grid, folder, noun)
    except KeyboardInterrupt as error:
        hint = f"; finished runs are in {folder}, and the same command continues" if folder else ""
        interrupted(error, hint)
    _show(result, noun, json)


def parse_share(text: str) -> float:
    """Parse a share such as `95%` or `0.95`, or raise "usage" unless it is in (0, 1]."""
    try:
        number = float(text.strip().removesuffix("%"))
    except ValueError:
        number = math.nan
    share = round(number / 100, 12) if text.strip().endswith("%") else number
    if not 0 < share <= 1:
        message = f"--on-time takes a share above 0 and up to 100%, such as 95%, not {text!r}"
        raise InputError("usage", message)
    return share


def _prepare(name: str, vary: list[str], on_time: str, seeds: str) -> tuple[Grid, SweepPlan]:
    """Return the candidates, and the plan of the sweep that holds their runs."""
    with output_to_stderr():
        document = open_scenario(name)
    for summary in table_summaries(document.scenario, document.folder):
        print_status(summary)
    numbers = parse_seeds(seeds)
    grid = grid_of(document, vary, numbers)
    largest = grid.candidates[-1].trials[0].document.scenario
    print_warnings(unused_key_warnings(largest, document.folder, "heap"))
    arguments = ["meshsim", "size", name, "--on-time", on_time, "--seeds", seeds]
    for text in vary:
        arguments += ["--vary", text]
    scenario = grid.document.scenario
    return grid, SweepPlan(
        *(scenario.name, "heap", grid.axes, numbers, shlex.join(arguments), scenario),
        files_digest=files_digest(scenario, files_of(document)),
        version=installed_version(),
    )


def _warn_once() -> Callable[[str], None]:
    """Return a function that prints each warning once, although many candidates have it."""
    printed: set[str] = set()

    def warn(message: str) -> None:
        if message not in printed:
            printed.add(message)
            print_warnings([message])

    return warn


def _estimate_lines(grid: Grid, shares: Iterable[float | None], target: float) -> Iterator[str]:
    """Yield the first candidate that seems to suffice, and before it a partial answer if slow."""
    partial_at = time.perf_counter() + FIRST_ESTIMATE_S
    total = len(grid.candidates)
    for count, (candidate, share) in enumerate(zip(grid.candidates, shares, strict=False), 1):
        if share is None:
            return
        if share >= target:
            yield f"{_name_of(candidate)} seems to be the smallest, with {percent(share)} on time"
            return
        if count == total:
            yield "no candidate seems to suffice"
        elif time.perf_counter() > partial_at:
            partial_at = math.inf
            yield f"the smallest fleet seems to come after candidate {count:,} of {total:,}"


def _name_of(candidate: Candidate) -> str:
    return " ".join(f"{key}={value}" for key, value in candidate.values)


@contextmanager
def _progress(grid: Grid) -> Iterator[Callable[[int, StartResult], None]]:
    """Show the latest run on stderr: in one line on a terminal, and otherwise in a line each."""
    is_terminal = can_redraw()
    began = time.perf_counter()
    line = f"{len(grid.candidates):,} candidates"

    def on_run(index: int, run: StartResult) -> None:
        nonlocal line
        name = _name_of(grid.candidates[index])
        share = "stopped" if run.stopped else f"{percent(run.on_time)} on time"
        line = f"{index + 1:,} of {len(grid.candidates):,}: {name}, seed {run.seed}, {share}"
        if not is_terminal:
            with suppress(OSError):  # A full disk under the log must not stop the search.
                print_status(status())

    def status() -> str:
        return f"{line}, after {time.perf_counter() - began:.0f} s"

    with live_progress(lambda: f"size ... {status()}") if is_terminal else nullcontext():
        yield on_run


def _save(result: SizingResult, grid: Grid, folder: Path, noun: str) -> SizingResult:
    """Write the picture, the chosen scenario and `size.json`. Return the result with the paths."""
    from sim.report.plotting import save_plot  # matplotlib is slow to import
    from sim.sweep.sizing.picture import sizing_plot

    path = folder / "smallest.toml"
    if result.smallest is None:
        try:
            path.unlink(missing_ok=True)  # It is the answer to an earlier question.
        except OSError as error:
            raise unwritable(path, error) from None
    else:
        changes = grid.candidates[result.candidates.index(result.best)].trials[0].changes
        document = grid.document
        write_scenario(document.with_scenario(with_overrides(document.scenario, changes)), path)
        result = replace(result, scenario=str(path))
    chosen = grid.candidates[result.candidates.index(result.best)].trials[0].document
    result = replace(result, tables=tuple(table_summaries(chosen.scenario, chosen.folder)))
    picture = save_plot(sizing_plot(result, noun), folder / "size.png")
    result = replace(result, picture=str(picture))
    replace_file(folder / "size.json", as_json(result))
    return result


def _row_of(fleet: FleetResult) -> tuple[str, ...]:
    verdict = fleet.status.replace("-", " ")
    causes = fleet.causes_text or "-"
    if fleet.status == "ruled-out":
        causes += f", if started at {fleet.epoch} (seed {fleet.seed})"
    return (*fleet.texts, verdict, f"{fleet.requests:,}", fleet.share_text, causes)


def _show(result: SizingResult, noun: str, json: bool) -> None:
    """Print the candidates and the answer, and exit with `EXIT_UNMET` if no fleet suffices."""
    best = result.best
    if json:
        print_json(result)
    else:
        headings = (*best.values, "verdict", "requests", "on time", "late")
        print_line(*table_lines(headings, [_row_of(each) for each in result.candidates]))
        if result.smallest is not None:
            print_line(f"smallest: {best.name}, with {best.share_text} on time at its worst start")
        if best.served_text:
            print_line(f"served: {best.served_text}")
        print_line(f"judged: {best.requests:,} requests", *result.tables)
    if result.scenario:
        print_status(f"scenario: {result.scenario}")
    print_status(f"picture: {result.picture}")
    if result.smallest is None:
        shortfall = f"no candidate has {percent(result.on_time_min)} of its {noun} on time"
        closest = f"the best is {best.name} with {best.share_text}"
        limit = f"its main limit is {best.limit.replace('_', ' ') or 'unknown'}"
        remedy = REMEDIES.get(best.limit, "run it alone, and read its report").format(noun=noun)
        fail(f"{shortfall}; {closest}, and {limit}: {remedy}", EXIT_UNMET)
