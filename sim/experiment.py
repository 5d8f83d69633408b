"""Execution of one scenario with one driver and one seed, from its file to its `Outcome`.

`run_experiment` is the entry point, and `ScenarioRunner` drives a mesh through the timeline. A
scenario may name a Python script, which controls the run through an `ExperimentMesh`. A Python file
may also be a complete scenario (see `read_script`).
"""

from __future__ import annotations

import importlib.util
import inspect
import math
import re
import reprlib
import traceback
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from functools import partial
from numbers import Integral
from pathlib import Path
from types import ModuleType
from typing import Any, Literal, TypeAlias

import msgspec

from meshd.base.names import did_you_mean
from meshd.host.adapters.user_files import read_user_text
from protocols.errors import MeshError
from sim import released_names
from sim.drivers import discrete_event
from sim.drivers.discrete_event import NodeMesh
from sim.drivers.experiment_mesh import ExperimentMesh as ExperimentMesh
from sim.drivers.mesh import Mesh
from sim.drivers.scenario_runner import ScenarioRunner as ScenarioRunner
from sim.drivers.scenario_runner import TimeCallback as TimeCallback
from sim.engine.trace import TraceSink
from sim.invariants.checker import Violation
from sim.outcomes.metrics import evaluate_expectations, validate_expectations
from sim.outcomes.outcome import (
    Arrival,
    JobOutcome,
    LetterOutcome,
    Outcome,
    PacketOutcome,
    TimelineEvent,
)
from sim.scenario.draws import with_drawn_epoch
from sim.scenario.driver_support import check_supported
from sim.scenario.errors import ScenarioError
from sim.scenario.files import (
    ScenarioFile,
    find_scenario,
    line_of,
    read_scenario,
    scenario_from_mapping,
    script_key_lines,
    with_location,
)
from sim.scenario.lattice_plan import ALL_WHOLE
from sim.scenario.modes import mode_of
from sim.scenario.schema import Mode, Scenario
from sim.scenario.script_source import script_use, script_use_of
from sim.scenario.topology import Topology, build_topology

_OPENING = re.compile(
    r"Question:\s*(?P<question>.+?)\s*Method:\s*(?P<method>.+?)\s*"
    r"Expectation:\s*(?P<expectation>.+?)\s*\Z",
    re.DOTALL,
)
"""A pattern that extracts the question, method and expectation from a script's docstring."""

_ANSWERS = (
    ("packet", "a packet", PacketOutcome),
    ("letter", "a letter", LetterOutcome),
    ("job", "a job", JobOutcome),
    ("next_arrival", "an arrival", Arrival),
)
"""The methods of the mesh that return a record, each with the record's description and type."""

DriverName: TypeAlias = Literal["heap", "full", "real", "emulator"]


def driver_of(scenario: Scenario, chosen: DriverName | None) -> DriverName:
    """Return the chosen driver, or by default the emulator for programs and otherwise `heap`."""
    return chosen or ("emulator" if scenario.programs else "heap")


def run_experiment(
    document: ScenarioFile,
    driver: DriverName,
    seed: int,
    tell: TimeCallback = lambda now: None,
    setting: Topology | None = None,
    pace: RealTimeOptions | None = None,
    keep: TraceSink | None = None,
) -> Outcome:
    """Run a scenario to its end with the given driver and seed, and return its outcome.

    Args:
        tell: A progress callback, called with the current simulated time.
        setting: The topology from `prepare`, to avoid computing it again.
        pace: Options of the real driver.
        keep: Receives the trace, if the driver and the mode produce one.

    Raises:
        ScenarioError: If the scenario cannot be run.
        ScriptFailed: If its script fails. The error holds the outcome so far.
        Violation: If an invariant is violated.
    """
    if document.scenario.epoch_within:
        document = drawn_for(document, seed)
        setting = None
    scenario = document.scenario
    setting = replace(setting or prepare(document), folder=document.folder)
    try:
        check_supported(scenario, driver)
        if setting.is_lazy and driver != "heap":
            raise ScenarioError(f"the {driver} driver needs {ALL_WHOLE}", "node.whole")
        mode = mode_of(scenario, document.folder, driver)
        path = document.folder / scenario.script
        script = load_script(path) if scenario.script else None

        async def body(mesh: Mesh) -> Outcome | ScenarioError:
            runner = ScenarioRunner(scenario, setting, mesh, tell)
            if script is None:
                return await runner.run_to_end()
            return await _run_with_script(script, path, runner)

        run = _runner_of(driver, mode, pace or RealTimeOptions(), keep)
        ended = run(scenario, setting, seed, body)
    except ScenarioError as error:
        raise document.with_location(error) from None
    if isinstance(ended, ScenarioError):
        raise ended
    return ended


class ScriptFailed(ScenarioError):
    """An error for a script that raised an exception or did not measure an expected metric."""

    def __init__(self, message: str, outcome: Outcome) -> None:
        super().__init__(message)
        self.outcome = msgspec.structs.replace(outcome, broken=(*outcome.broken, message))
        """The outcome of the run up to the failure, so that it can still be saved."""


async def _run_with_script(
    script: Callable[..., Any], path: Path, runner: ScenarioRunner
) -> Outcome | ScenarioError:
    """Run an experiment script, then the rest of the scenario, and return the outcome.

    A script's error is returned, not raised, so that the driver shuts its daemons down normally.
    """
    if misspelt := _misspelt_member(path, runner):
        return ScenarioError(misspelt)
    try:
        await run_script(script, runner)
    except Violation:
        raise
    except _BadMetrics as error:
        return ScriptFailed(f"{path}: {error.message}", await runner.outcome())
    except Exception as error:
        if (line := _line_in(path, error)) is None:
            raise
        return ScriptFailed(f"{path}:{line}: {_describe_error(error)}", await runner.outcome())
    outcome = await runner.run_to_end()
    try:
        evaluate_expectations(runner.scenario, outcome)
    except ScenarioError as error:
        return ScriptFailed(f"{path}: {error.message}", outcome)
    return outcome


def _misspelt_member(path: Path, runner: ScenarioRunner) -> str:
    """Return an error message for the first unknown attribute that a script reads, or ""."""
    use = script_use(path)
    mesh = runner.mesh
    if use.may_probe or (use.takes_world and not isinstance(mesh, NodeMesh)):
        return ""
    world = mesh.world if use.takes_world and isinstance(mesh, NodeMesh) else None
    for what, owner, lines in (
        ("the world" if world else "the mesh", world or ExperimentMesh(runner), use.lines),
        *((what, kind, use.answer_lines.get(call, {})) for call, what, kind in _ANSWERS),
    ):
        for name, line in sorted(lines.items(), key=lambda item: item[1]):
            if name not in dir(owner):
                return f"{path}:{line}: {what} has no {name!r}{_nearest_member(name, owner)}"
    return ""


def _line_in(path: Path, error: Exception) -> int | None:
    """Return the innermost line of the file `path` in an error's traceback, or None."""
    frames = reversed(traceback.extract_tb(error.__traceback__))
    return next((each.lineno for each in frames if Path(each.filename) == path.absolute()), None)


def _describe_error(error: Exception) -> str:
    if isinstance(error, MeshError):
        return error.message
    text = f"{type(error).__name__}: {error}"
    if isinstance(error, AttributeError) and error.name:
        return text + _nearest_member(error.name, error.obj)
    return text


def _nearest_member(name: str, owner: object) -> str:
    return did_you_mean(name, [each for each in dir(owner) if not each.startswith("_")])


def drawn_for(document: ScenarioFile, seed: int) -> ScenarioFile:
    """Return the scenario file with the seed's random start time, if it sets `epoch_within`."""
    return replace(document, scenario=with_drawn_epoch(document.scenario, seed))


def _runner_of(
    driver: DriverName, mode: Mode, pace: RealTimeOptions, keep: TraceSink | None
) -> Callable[..., Outcome | ScenarioError]:
    """Return a driver's `run_mesh` function, with its options bound.

    The drivers that need libp2p are imported only when they are used.
    """
    if driver == "heap":
        return partial(discrete_event.run_mesh, keep=keep, mode=mode)
    if driver == "full":
        from sim.drivers import simulated_time

        return partial(simulated_time.run_mesh, keep=keep)
    if driver == "real":
        from sim.drivers import real_time

        return partial(real_time.run_mesh, processes=pace.processes, speed=pace.speed)
    if driver == "emulator":
        raise ScenarioError("programs are run by `sim.emulator.driver.emulate`, or `meshsim run`")
    raise ScenarioError(f"no driver is called {driver!r}; choose full, heap or real")


@dataclass(frozen=True, slots=True)
class RealTimeOptions:
    """Options of the real driver, which runs daemons over real sockets in real time."""

    processes: int = 2
    """Number of processes over which the daemons are distributed."""
    speed: float = 1.0
    """Rate of mission time relative to wall-clock time."""


def open_scenario(word: str) -> ScenarioFile:
    """Load a scenario, given the path of a .toml or .py file or the name of a bundled scenario.

    Raises:
        ScenarioError: If the scenario is missing or invalid. The message gives the line.
    """
    path = find_scenario(word)
    document = read_script(path) if path.suffix == ".py" else read_scenario(path)
    return document.with_scenario(document.scenario)


def prepare(document: ScenarioFile) -> Topology:
    """Validate a scenario's expectations and build its topology.

    The result can be reused for every driver, and for every seed unless the seed chooses the start
    time (`epoch_within`).

    Raises:
        ScenarioError: If an expected metric is unknown, or the topology cannot be built.
    """
    scenario = document.scenario
    try:
        if not scenario.programs:  # The emulator has other metrics, and the others refuse programs.
            validate_expectations(scenario, script_use_of(scenario, document.folder))
        return build_topology(scenario, document.folder)
    except ScenarioError as error:
        raise document.with_location(error) from None


async def run_script(script: Callable[..., Any], runner: ScenarioRunner) -> None:
    """Call a script's `experiment` function with the argument that it expects.

    A coroutine function receives an `ExperimentMesh`. A synchronous function receives the heap
    driver's `World`, and may return a mapping of custom metrics.

    Raises:
        ScenarioError: If the function is synchronous and the driver is not the heap driver, or
            if it returns something other than metrics.
    """
    if inspect.iscoroutinefunction(script):
        coroutine: Awaitable[None] = script(ExperimentMesh(runner))
        await coroutine
    elif isinstance(runner.mesh, NodeMesh):
        lives = runner.mesh.world.recorder.lives
        lives.clear()
        runner.report_from_event_queue(runner.mesh.world)
        runner.sample_from_event_queue(runner.mesh)
        returned = script(runner.mesh.world)
        runner.timeline += [TimelineEvent(at, what, (name,)) for at, what, name in lives]
        _record_metrics(returned, runner)
    else:
        raise ScenarioError("a plain `def experiment(world)` needs the heap driver")


class _BadMetrics(ScenarioError):
    """The return value of a script is not a mapping from names to numbers."""


def _record_metrics(returned: Any, runner: ScenarioRunner) -> None:
    """Add the metrics that a script returned to the run, as plain numbers. None becomes NaN.

    Raises:
        _BadMetrics: If any entry is not a named number. The other entries are still added.
    """
    advice = "return a dictionary of names and numbers"
    try:
        entries = dict(returned or {})
    except (TypeError, ValueError):
        raise _BadMetrics(f"`experiment` returned {reprlib.repr(returned)}; {advice}") from None
    rejected = {}
    for name, value in entries.items():
        try:
            number = math.nan if value is None else float(value)
        except (TypeError, ValueError):
            number = None
        if number is None or not isinstance(name, str):
            rejected[name] = value
        else:
            runner.measure(str(name), int(value) if isinstance(value, Integral) else number)
    if rejected:
        raise _BadMetrics(f"`experiment` returned {reprlib.repr(rejected)}; {advice}")


def load_script(path: Path) -> Callable[..., Any]:
    """Import a Python file and return its `experiment` function.

    Raises:
        ScenarioError: If the file is missing, has a syntax error or defines no `experiment`.
    """
    experiment: Callable[..., Any] | None = getattr(_module(path), "experiment", None)
    if experiment is None:
        raise ScenarioError(f"{path} defines no `experiment`", "script")
    return experiment


def read_script(path: Path) -> ScenarioFile:
    """Load a Python experiment as a scenario, from its `SCENARIO` mapping and its docstring.

    Raises:
        ScenarioError: If the docstring lacks `Question:`, `Method:` and `Expectation:`, in that
            order, or `SCENARIO` is invalid.
    """
    module = _module(path)
    opening = _OPENING.search(inspect.cleandoc(module.__doc__ or ""))
    if opening is None:
        raise ScenarioError(f"{path} must open with Question:, Method: and Expectation:")
    mapping: dict[str, Any] = getattr(module, "SCENARIO", {})
    fields = {"name": path.stem, **opening.groupdict(), **mapping, "script": path.name}
    try:
        scenario = scenario_from_mapping(fields)
    except ScenarioError as error:
        lines = script_key_lines(read_user_text(path))
        raise with_location(error, line_of(lines, error.where), path) from None
    return ScenarioFile(path, "", scenario)


def _module(path: Path) -> ModuleType:
    spec = importlib.util.spec_from_file_location(f"experiment_{path.stem}", path)
    if spec is None or spec.loader is None or not path.is_file():
        raise ScenarioError(f"cannot read {path}", "script")
    module = importlib.util.module_from_spec(spec)
    released_names.install()
    try:
        spec.loader.exec_module(module)
    except SyntaxError as error:
        raise ScenarioError(f"{path}:{error.lineno}: {error.msg}", "script") from None
    return module
