"""Execution of one scenario with one driver and one seed, from its file to its `Outcome`.

`run_experiment` is the entry point, and `ScenarioRunner` drives a mesh through the timeline. A
scenario may name a Python script, which controls the run through an `ExperimentMesh`. A Python file
may also be a complete scenario (see `read_script`).
"""

from __future__ import annotations

import importlib.util
import inspect
import re
import traceback
from bisect import insort
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from types import ModuleType
from typing import Any, Literal, TypeAlias, get_args

import msgspec

from meshd.base.names import did_you_mean
from meshd.host.adapters.user_files import read_user_text
from meshd.orbits.sky import parse_duration
from protocols.errors import MeshError
from protocols.types import MILLISECOND, SECOND, Instant
from sim import released_names
from sim.drivers import discrete_event
from sim.drivers.discrete_event import NodeMesh
from sim.drivers.mesh import Mesh
from sim.engine.trace import TraceSink
from sim.invariants.checker import Violation
from sim.outcomes.metrics import evaluate_expectations, validate_expectations
from sim.outcomes.outcome import JobOutcome, Outcome, PacketOutcome, TimelineEvent
from sim.scenario.actions import (
    Action,
    Heal,
    Kill,
    NodeSelector,
    Outage,
    Partition,
    Ping,
    Restart,
    Restore,
    Send,
    Skew,
    Start,
    Submit,
    TemporaryAction,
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
from sim.scenario.node_selection import as_names
from sim.scenario.schedule import HOLDER, ScheduledAction, resolve_nodes, schedule_of
from sim.scenario.schema import Mode, Scenario
from sim.scenario.script_source import script_use, script_use_of
from sim.scenario.topology import Topology, build_topology

UNLOGGED_ACTIONS = (Send, Ping, Submit)
"""The actions left out of a run's timeline, because packet and job outcomes record them."""

TimeCallback = Callable[[Instant], None]

REPORT_NS = 20 * MILLISECOND
"""Smallest step of simulated time by which the runner schedules its next progress report."""

REPORTS = 100
"""Divisor of the elapsed simulated time that gives the step to the next progress report.

Progress is reported whenever the elapsed time has grown by 1 %, or by `REPORT_NS` if more.
"""

TimeSpan: TypeAlias = float | str
"""A duration, either as a number of seconds or as text such as `90s`."""

_OPENING = re.compile(
    r"Question:\s*(?P<question>.+?)\s*Method:\s*(?P<method>.+?)\s*"
    r"Expectation:\s*(?P<expectation>.+?)\s*\Z",
    re.DOTALL,
)
"""A pattern that extracts the question, method and expectation from a script's docstring."""

DriverName: TypeAlias = Literal["heap", "full", "real"]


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
    setting = setting or prepare(document)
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
        ("a packet", PacketOutcome, use.packet_lines),
        ("a job", JobOutcome, use.job_lines),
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
        validate_expectations(scenario, script_use_of(scenario, document.folder))
        return build_topology(scenario, document.folder)
    except ScenarioError as error:
        raise document.with_location(error) from None


class ScenarioRunner:
    """Drives a mesh through a scenario, performing actions and taking samples when they are due.

    `tell` is a progress callback, which is called with the mission time as that advances.
    """

    def __init__(
        self,
        scenario: Scenario,
        setting: Topology,
        mesh: Mesh,
        tell: TimeCallback = lambda now: None,
    ) -> None:
        self.scenario = scenario
        self.setting = setting
        self.mesh = mesh
        self.timeline: list[TimelineEvent] = []
        self.measured: dict[str, float] = {}
        self.failed_claims: list[str] = []
        self._report_time = tell
        self._steps: deque[ScheduledAction] = deque(schedule_of(scenario, setting, mesh.seed))
        self._sample_ns = parse_duration(scenario.sample_every)
        self._sample_at: Instant = scenario.start

    async def run_until(self, at: Instant) -> None:
        """Advance to the instant `at`, performing each scheduled action at its own time."""
        while True:
            due = self._steps[0].at if self._steps else at
            stop = min(due, self._sample_at, at, self._next_report(at))
            await self.mesh.run_until(stop)
            self._report_time(stop)
            if stop == self._sample_at:
                await self.mesh.sample()
                self._sample_at += self._sample_ns
            while self._steps and self._steps[0].at <= stop:
                await self.act(self._steps.popleft().action)
            if stop == at:
                return

    def _next_report(self, at: Instant) -> Instant:
        """Return the latest time at which to pause the run for a progress report.

        Only the heap driver is paused for reports. For other drivers this returns `at`.
        """
        if not isinstance(self.mesh, NodeMesh):
            return at
        return self.mesh.now + max(REPORT_NS, (self.mesh.now - self.mesh.start) // REPORTS)

    async def act(self, action: Action) -> str:
        """Perform an action now, and record it in the timeline unless it is a send, ping or submit.

        Returns:
            The id of the packet or job that the action created, or "".
        """
        if isinstance(action, Kill | Restart) and action.nodes == HOLDER:
            action = msgspec.structs.replace(action, nodes=await self._holder(action))
        name = await self.mesh.act(action) if getattr(action, "nodes", True) else ""
        if not isinstance(action, UNLOGGED_ACTIONS):
            nodes: NodeSelector = getattr(action, "nodes", getattr(action, "between", ()))
            what = str(type(action).__struct_config__.tag)
            self.timeline.append(TimelineEvent(self.mesh.now, what, as_names(nodes)))
        return name

    def schedule(self, at: Instant, action: Action) -> None:
        """Add an action to the schedule, after those that are due at the same instant."""
        insort(self._steps, ScheduledAction(at, action), key=lambda step: step.at)

    async def run_to_end(self) -> Outcome:
        """Advance to the end of the scenario and return the outcome.

        Raises:
            Violation: If an invariant is violated (heap driver only).
        """
        await self.run_until(self.scenario.end)
        return await self.outcome()

    async def outcome(self) -> Outcome:
        """Return the outcome so far, including the timeline and the script's metrics and claims."""
        outcome = await self.mesh.outcome()
        return msgspec.structs.replace(
            outcome,
            happened=tuple(self.timeline),
            measured=self.measured,
            broken=(*outcome.broken, *self.failed_claims),
        )

    async def _holder(self, action: Kill | Restart) -> tuple[str, ...]:
        """Resolve the node name `holder`: the busiest node for a kill, the last killed for a
        restart.
        """
        if isinstance(action, Kill):
            name = await self.mesh.busiest_holder()
            return (name,) if name else ()
        killed = [done.nodes for done in self.timeline if done.what == "kill" and done.nodes]
        return killed[-1] if killed else ()


class ExperimentMesh:
    """The simulated mesh, as it is passed to a script's `async def experiment(mesh)`.

    Time advances only in `run_for` and `run_until`; every other method acts at the current time.
    Durations are seconds, or text such as "90s". Nodes are given by name or by a wildcard pattern
    such as `iridium-4-*`. Where one node is needed, a pattern selects its first match.
    """

    def __init__(self, runner: ScenarioRunner) -> None:
        self._runner = runner
        self._mesh = runner.mesh
        self.seed = runner.mesh.seed
        """The random seed of this run."""
        self.names = runner.setting.names
        """Names of all nodes of the mesh, or only of its stations with `whole = "reached"`."""
        self.parameters = dict(runner.scenario.parameters or {})
        """The scenario's `parameters`, by name."""
        self.stations = runner.setting.stations
        """Names of the ground stations, or of all nodes if the mesh has no ground station."""
        self.plan = runner.setting.plan
        """The contact plan; None with `whole = "reached"`, or if only cables join the nodes."""

    @property
    def now(self) -> Instant:
        """The current mission time, in nanoseconds since the Unix epoch."""
        return self._mesh.now

    @property
    def now_s(self) -> float:
        """The time since the start of the scenario, in seconds."""
        return (self._mesh.now - self._mesh.start) / SECOND

    async def run_until(self, at: TimeSpan) -> None:
        """Advance to a given time, performing the scenario's scheduled actions on the way.

        Args:
            at: The time since the start of the scenario, in seconds or as text such as "90s".

        Raises:
            ScenarioError: If `at` is text that is not a duration.
            Violation: If an invariant is violated meanwhile.
        """
        await self._runner.run_until(self._mesh.start + _ns(at))

    async def run_for(self, length: TimeSpan) -> None:
        """Advance by a duration, performing the scenario's scheduled actions on the way.

        Args:
            length: The duration, in seconds or as text such as "90s".

        Raises:
            ScenarioError: If `length` is text that is not a duration.
            Violation: If an invariant is violated meanwhile.
        """
        await self._runner.run_until(self._mesh.now + _ns(length))

    async def do(self, action: Action) -> str:
        """Perform any timeline action now.

        Args:
            action: An action from `sim.scenario.actions`. A fault with `lasting` (the key `for`)
                ends by itself after that time. `at` does not apply: call `run_until` first.

        Returns:
            The id of the packet or job that the action created, or "".

        Raises:
            ScenarioError: If a name or pattern matches no node, or an outage has a `warning`.
            InputError: "unsupported-action" if the driver does not support the action.
        """
        if isinstance(action, Outage) and action.warning:
            advice = "do an Announce first, and the Outage when its time has come"
            raise ScenarioError(f"an outage that begins now cannot have a warning: {advice}")
        resolved = resolve_nodes(action, self._runner.setting.selectable)
        if isinstance(resolved, get_args(TemporaryAction)) and resolved.lasting:
            self._runner.schedule(self.now + _ns(resolved.lasting), resolved.undo())
        return await self._runner.act(resolved)

    async def start(self, *nodes: str) -> None:
        """Start nodes that the scenario lists in `node.asleep`.

        Args:
            nodes: Names or patterns of nodes that are not running.

        Raises:
            ScenarioError: If a name or pattern matches no node.
        """
        await self.do(Start(nodes=nodes))

    async def kill(self, *nodes: str) -> None:
        """Crash nodes, which lose all state that is not on disk.

        Args:
            nodes: Names or patterns of the nodes to crash.

        Raises:
            ScenarioError: If a name or pattern matches no node.
        """
        await self.do(Kill(nodes=nodes))

    async def restart(self, *nodes: str) -> None:
        """Restart crashed nodes from the state on their disks.

        Args:
            nodes: Names or patterns of the nodes to restart.

        Raises:
            ScenarioError: If a name or pattern matches no node.
        """
        await self.do(Restart(nodes=nodes))

    async def partition(self, *nodes: str) -> None:
        """Silently drop all frames between the given nodes and the other nodes, until `heal`.

        Args:
            nodes: Names or patterns of the nodes on one side of the partition.

        Raises:
            ScenarioError: If a name or pattern matches no node.
        """
        await self.do(Partition(nodes=nodes))

    async def heal(self) -> None:
        """End every partition, outage and cut."""
        await self.do(Heal())

    async def outage(self, *nodes: str) -> None:
        """Isolate each given node from all other nodes, until `restore` or `heal`.

        Args:
            nodes: Names or patterns of the nodes to isolate.

        Raises:
            ScenarioError: If a name or pattern matches no node.
        """
        await self.do(Outage(nodes=nodes))

    async def restore(self, *nodes: str) -> None:
        """End the outage of nodes.

        Args:
            nodes: Names or patterns of nodes that `outage` has isolated.

        Raises:
            ScenarioError: If a name or pattern matches no node.
        """
        await self.do(Restore(nodes=nodes))

    async def skew(self, *nodes: str, by: str) -> None:
        """Offset the clocks of nodes from the true time.

        Args:
            nodes: Names or patterns of the nodes.
            by: The offset as text. With "-5s" the clocks are 5 s behind; "0s" removes the offset.

        Raises:
            ScenarioError: If a name or pattern matches no node.
            MeshError: If `by` is not a duration.
        """
        await self.do(Skew(nodes=nodes, by=by))

    async def send(self, source: str, destination: str, size_bytes: int = 256) -> str:
        """Send a packet with a lifetime of 60 s, without waiting for it to arrive.

        Args:
            source: Name of the sending node.
            destination: Name of the receiving node.
            size_bytes: Size of the payload.

        Returns:
            The packet's id, to be passed to `packet`.

        Raises:
            ScenarioError: If a name matches no node.
        """
        return await self.do(Send(source=source, destination=destination, size_bytes=size_bytes))

    async def ping(self, source: str, destination: str) -> str:
        """Send an echo request, without waiting. It counts as arrived when the reply is back.

        Args:
            source: Name of the node that sends the request.
            destination: Name of the node that replies.

        Returns:
            The packet's id, to be passed to `packet`.

        Raises:
            ScenarioError: If a name matches no node.
        """
        return await self.do(Ping(source=source, destination=destination))

    async def submit(self, source: str, sink: str, **spec: Any) -> str:
        """Submit a job, without waiting for it to finish.

        Args:
            source: Name of the node at which the job is submitted.
            sink: Name of the node that receives the results.
            spec: Other keys of a `[[jobs]]` table, such as `estimate_s`. `shards` is required.

        Returns:
            The job's id, to be passed to `job`.

        Raises:
            ScenarioError: If a name matches no node, or `spec` has an unknown key.
        """
        for word in spec:
            if word not in Submit.__struct_fields__:
                hint = did_you_mean(word, Submit.__struct_fields__)
                raise ScenarioError(f"a job has no {word!r}{hint}")
        return await self.do(Submit(source=source, sink=sink, **spec))

    async def packet(self, name: str) -> PacketOutcome:
        """Return the outcome of a packet so far: its arrival time and path, or why it was lost.

        Args:
            name: The id that `send` or `ping` returned.

        Raises:
            RuntimeError: If no packet has this id.
        """
        packets = (await self._mesh.outcome()).packets
        return next(packet for packet in packets if packet.packet == name)

    async def job(self, name: str) -> JobOutcome:
        """Return the outcome of a job so far: its status and the state of each shard.

        Args:
            name: The id that `submit` returned.

        Raises:
            RuntimeError: If no job has this id.
        """
        return next(job for job in (await self._mesh.outcome()).jobs if job.job == name)

    def measure(self, name: str, value: float) -> None:
        """Record a custom metric, which is reported with the run and can be used in `expect`.

        Args:
            name: Name of the metric.
            value: Value of the metric. It replaces any earlier value with the same name.
        """
        self._runner.measured[name] = float(value)

    def claim(self, holds: bool, what: str) -> None:
        """Assert a condition. If it is false the run continues, but is reported as failed.

        Args:
            holds: The condition.
            what: A description of the condition, which is reported if it is false.
        """
        if not holds:
            self._runner.failed_claims.append(what)


async def run_script(script: Callable[..., Any], runner: ScenarioRunner) -> None:
    """Call a script's `experiment` function with the argument that it expects.

    A coroutine function receives an `ExperimentMesh`. A synchronous function receives the heap
    driver's `World`, and may return a mapping of custom metrics.

    Raises:
        ScenarioError: If the function is synchronous and the driver is not the heap driver.
    """
    if inspect.iscoroutinefunction(script):
        coroutine: Awaitable[None] = script(ExperimentMesh(runner))
        await coroutine
    elif isinstance(runner.mesh, NodeMesh):
        lives = runner.mesh.world.recorder.lives
        lives.clear()
        runner.measured.update(script(runner.mesh.world) or {})
        runner.timeline += [TimelineEvent(at, what, (name,)) for at, what, name in lives]
    else:
        raise ScenarioError("a plain `def experiment(world)` needs the heap driver")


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


def _ns(length: TimeSpan) -> int:
    if not isinstance(length, str):
        return round(length * SECOND)
    try:
        return parse_duration(length)
    except MeshError as error:
        raise ScenarioError(error.message) from None
