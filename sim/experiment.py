"""Runs one scenario under one driver and one seed, from its file to its `Outcome`.

`run_experiment` does it; `ScenarioRunner` takes a mesh through the timeline. A scenario may have a
Python script, which gets an `ExperimentMesh`, or be one (`read_script`).
"""

from __future__ import annotations

import importlib.util
import inspect
import re
import traceback
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from types import ModuleType
from typing import Any, Literal, TypeAlias

import msgspec

from meshd.adapters.user_files import read_user_text
from meshd.names import did_you_mean
from meshd.sky import parse_duration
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
from sim.scenario.modes import mode_of
from sim.scenario.node_selection import as_names
from sim.scenario.schedule import HOLDER, ScheduledAction, resolve_nodes, schedule_of
from sim.scenario.schema import Mode, Scenario
from sim.scenario.script_source import script_use, script_use_of
from sim.scenario.topology import Topology, build_topology

UNLOGGED_ACTIONS = (Send, Ping, Submit)
"""Actions whose trace is in the outcomes of packets and jobs."""

TimeCallback = Callable[[Instant], None]

REPORT_NS = 20 * MILLISECOND
REPORTS = 100
"""Time is told whenever it has grown by that much, or by a hundredth."""

TimeSpan: TypeAlias = float | str
"""Seconds as a number, or text such as `90s`."""

_OPENING = re.compile(
    r"Question:\s*(?P<question>.+?)\s*Method:\s*(?P<method>.+?)\s*"
    r"Expectation:\s*(?P<expectation>.+?)\s*\Z",
    re.DOTALL,
)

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
    """Run it; `keep` takes the trace, where the driver and the mode have one.

    Raises ScenarioError for what cannot be run, `ScriptFailed` with the outcome so far, and
    `Violation` for a broken invariant.
    """
    if document.scenario.epoch_within:
        document = drawn_for(document, seed)
        setting = None
    scenario = document.scenario
    setting = setting or prepare(document)
    try:
        check_supported(scenario, driver)
        mode = mode_of(scenario, document.folder, driver)
        path = document.folder / scenario.script
        script = load_script(path) if scenario.script else None

        async def body(mesh: Mesh) -> Outcome | ScenarioError:
            player = ScenarioRunner(scenario, setting, mesh, tell)
            if script is None:
                return await player.run_to_end()
            return await _run_with_script(script, path, player)

        run = _runner_of(driver, mode, pace or RealTimeOptions(), keep)
        ended = run(scenario, setting, seed, body)
    except ScenarioError as error:
        raise document.with_location(error) from None
    if isinstance(ended, ScenarioError):
        raise ended
    return ended


class ScriptFailed(ScenarioError):
    """A script has raised an error, or not measured what is expected. The run is not lost."""

    def __init__(self, message: str, outcome: Outcome) -> None:
        super().__init__(message)
        self.outcome = msgspec.structs.replace(outcome, broken=(*outcome.broken, message))


async def _run_with_script(
    script: Callable[..., Any], path: Path, player: ScenarioRunner
) -> Outcome | ScenarioError:
    """An error is returned: a driver ends its daemons as after any run."""
    if misspelt := _misspelt_member(path, player):
        return ScenarioError(misspelt)
    try:
        await run_script(script, player)
    except Violation:
        raise
    except Exception as error:
        if (line := _line_in(path, error)) is None:
            raise
        return ScriptFailed(f"{path}:{line}: {_told(error)}", await player.outcome())
    outcome = await player.run_to_end()
    try:
        evaluate_expectations(player.scenario, outcome)
    except ScenarioError as error:
        return ScriptFailed(f"{path}: {error.message}", outcome)
    return outcome


def _misspelt_member(path: Path, player: ScenarioRunner) -> str:
    """The message for the first name that a script reads and that is not there; else ""."""
    use = script_use(path)
    mesh = player.mesh
    if use.may_probe or (use.takes_world and not isinstance(mesh, NodeMesh)):
        return ""
    world = mesh.world if use.takes_world and isinstance(mesh, NodeMesh) else None
    for what, owner, lines in (
        ("the world" if world else "the mesh", world or ExperimentMesh(player), use.lines),
        ("a packet", PacketOutcome, use.packet_lines),
        ("a job", JobOutcome, use.job_lines),
    ):
        for name, line in sorted(lines.items(), key=lambda item: item[1]):
            if name not in dir(owner):
                return f"{path}:{line}: {what} has no {name!r}{_nearest_member(name, owner)}"
    return ""


def _line_in(path: Path, error: Exception) -> int | None:
    """The innermost line of a file that an error has passed."""
    frames = reversed(traceback.extract_tb(error.__traceback__))
    return next((each.lineno for each in frames if Path(each.filename) == path.absolute()), None)


def _told(error: Exception) -> str:
    if isinstance(error, MeshError):
        return error.message
    text = f"{type(error).__name__}: {error}"
    if isinstance(error, AttributeError) and error.name:
        return text + _nearest_member(error.name, error.obj)
    return text


def _nearest_member(name: str, owner: object) -> str:
    return did_you_mean(name, [each for each in dir(owner) if not each.startswith("_")])


def drawn_for(document: ScenarioFile, seed: int) -> ScenarioFile:
    """With the start that a seed draws, where the scenario asks for one."""
    return replace(document, scenario=with_drawn_epoch(document.scenario, seed))


def _runner_of(
    driver: DriverName, mode: Mode, pace: RealTimeOptions, keep: TraceSink | None
) -> Callable[..., Outcome | ScenarioError]:
    """The function that runs a body over a driver's mesh. Drivers with libp2p are imported late."""
    if driver == "heap":
        return partial(discrete_event.run_mesh, keep=keep, mode=mode)
    if driver == "full":
        from sim.drivers import simulated_time

        return partial(simulated_time.run_mesh, keep=keep)
    if driver == "real":
        from sim.drivers import real_time

        return partial(real_time.run_mesh, processes=pace.processes, speed=pace.speed)
    raise ScenarioError(f"no driver is called {driver!r}; known are full, heap, real")


@dataclass(frozen=True, slots=True)
class RealTimeOptions:
    """How the real driver runs: over how many processes, and how fast mission time goes."""

    processes: int = 2
    speed: float = 1.0


def open_scenario(word: str) -> ScenarioFile:
    """A scenario by path (.toml or .py) or bundled name. Raises ScenarioError, with the line."""
    path = find_scenario(word)
    document = read_script(path) if path.suffix == ".py" else read_scenario(path)
    return document.with_scenario(document.scenario)


def prepare(document: ScenarioFile) -> Topology:
    """The topology: the same for every driver, and for every seed unless that draws the start.

    Raises ScenarioError.
    """
    scenario = document.scenario
    try:
        validate_expectations(scenario, script_use_of(scenario, document.folder))
        return build_topology(scenario, document.folder)
    except ScenarioError as error:
        raise document.with_location(error) from None


class ScenarioRunner:
    """Performs actions when they are due. `tell` is called with the time as it goes on."""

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
        self._tell = tell
        self._steps: deque[ScheduledAction] = deque(schedule_of(scenario, setting, mesh.seed))
        self._sample_ns = parse_duration(scenario.sample_every)
        self._sample_at: Instant = scenario.start

    async def run_until(self, at: Instant) -> None:
        """Let time go on to an instant; every action until then is done at its own."""
        while True:
            due = self._steps[0].at if self._steps else at
            stop = min(due, self._sample_at, at, self._next_report(at))
            await self.mesh.run_until(stop)
            self._tell(stop)
            if stop == self._sample_at:
                await self.mesh.sample()
                self._sample_at += self._sample_ns
            while self._steps and self._steps[0].at <= stop:
                await self.act(self._steps.popleft().action)
            if stop == at:
                return

    def _next_report(self, at: Instant) -> Instant:
        """When to `tell` the time at the latest. The clocks of daemons are not stopped for it."""
        if not isinstance(self.mesh, NodeMesh):
            return at
        return self.mesh.now + max(REPORT_NS, (self.mesh.now - self.mesh.start) // REPORTS)

    async def act(self, action: Action) -> str:
        """Do an action now, and add it to the timeline."""
        if isinstance(action, Kill | Restart) and action.nodes == HOLDER:
            action = msgspec.structs.replace(action, nodes=await self._holder(action))
        name = await self.mesh.act(action) if getattr(action, "nodes", True) else ""
        if not isinstance(action, UNLOGGED_ACTIONS):
            nodes: NodeSelector = getattr(action, "nodes", getattr(action, "between", ()))
            what = str(type(action).__struct_config__.tag)
            self.timeline.append(TimelineEvent(self.mesh.now, what, as_names(nodes)))
        return name

    async def run_to_end(self) -> Outcome:
        """Go on to the scenario's end. Raises `Violation` under the heap driver."""
        await self.run_until(self.scenario.end)
        return await self.outcome()

    async def outcome(self) -> Outcome:
        """What has become of everything so far."""
        outcome = await self.mesh.outcome()
        return msgspec.structs.replace(
            outcome,
            happened=tuple(self.timeline),
            measured=self.measured,
            broken=(*outcome.broken, *self.failed_claims),
        )

    async def _holder(self, action: Kill | Restart) -> tuple[str, ...]:
        """The node that `holder` means: the busiest now, or, for a restart, the last one killed."""
        if isinstance(action, Kill):
            name = await self.mesh.busiest_holder()
            return (name,) if name else ()
        killed = [done.nodes for done in self.timeline if done.what == "kill" and done.nodes]
        return killed[-1] if killed else ()


class ExperimentMesh:
    """The argument of a script's `experiment(mesh)`. Times are seconds; nodes may be patterns."""

    def __init__(self, player: ScenarioRunner) -> None:
        self._player = player
        self._mesh = player.mesh
        self.seed = player.mesh.seed
        self.names = player.setting.names
        self.stations = player.setting.stations
        self.plan = player.setting.plan

    @property
    def now(self) -> Instant:
        """Mission time."""
        return self._mesh.now

    @property
    def now_s(self) -> float:
        """Seconds since the start."""
        return (self._mesh.now - self._mesh.start) / SECOND

    async def run_until(self, at: TimeSpan) -> None:
        """Let time go on to an instant after the start; the timeline goes on with it."""
        await self._player.run_until(self._mesh.start + _ns(at))

    async def run_for(self, length: TimeSpan) -> None:
        await self._player.run_until(self._mesh.now + _ns(length))

    async def do(self, action: Action) -> str:
        """Any action of a timeline, now; the name of the packet or job that began, else ""."""
        return await self._player.act(resolve_nodes(action, self.names))

    async def start(self, *nodes: str) -> None:
        await self.do(Start(nodes=nodes))

    async def kill(self, *nodes: str) -> None:
        await self.do(Kill(nodes=nodes))

    async def restart(self, *nodes: str) -> None:
        await self.do(Restart(nodes=nodes))

    async def partition(self, *nodes: str) -> None:
        await self.do(Partition(nodes=nodes))

    async def heal(self) -> None:
        await self.do(Heal())

    async def outage(self, *nodes: str) -> None:
        await self.do(Outage(nodes=nodes))

    async def restore(self, *nodes: str) -> None:
        await self.do(Restore(nodes=nodes))

    async def skew(self, *nodes: str, by: str) -> None:
        await self.do(Skew(nodes=nodes, by=by))

    async def send(self, source: str, destination: str, size_bytes: int = 256) -> str:
        """The name of the packet, for `packet`."""
        return await self.do(Send(source=source, destination=destination, size_bytes=size_bytes))

    async def ping(self, source: str, destination: str) -> str:
        return await self.do(Ping(source=source, destination=destination))

    async def submit(self, source: str, sink: str, **spec: Any) -> str:
        """The name of the job, for `job`. `spec`: shards, estimate_s... as in `[[jobs]]`."""
        for word in spec:
            if word not in Submit.__struct_fields__:
                hint = did_you_mean(word, Submit.__struct_fields__)
                raise ScenarioError(f"a job has no {word!r}{hint}")
        return await self.do(Submit(source=source, sink=sink, **spec))

    async def packet(self, name: str) -> PacketOutcome:
        """What has become of a packet so far."""
        packets = (await self._mesh.outcome()).packets
        return next(packet for packet in packets if packet.packet == name)

    async def job(self, name: str) -> JobOutcome:
        """What has become of a job so far."""
        return next(job for job in (await self._mesh.outcome()).jobs if job.job == name)

    def measure(self, name: str, value: float) -> None:
        """A figure of the experiment's own: reported, and open to `expect`."""
        self._player.measured[name] = float(value)

    def claim(self, holds: bool, what: str) -> None:
        """State what should be true; a run with a false claim has failed."""
        if not holds:
            self._player.failed_claims.append(what)


async def run_script(script: Callable[..., Any], player: ScenarioRunner) -> None:
    """Run an experiment. A plain function gets the `World`, and so needs the heap driver; what it
    returns, if anything, are its measures."""
    if inspect.iscoroutinefunction(script):
        coroutine: Awaitable[None] = script(ExperimentMesh(player))
        await coroutine
    elif isinstance(player.mesh, NodeMesh):
        lives = player.mesh.world.recorder.lives
        lives.clear()
        player.measured.update(script(player.mesh.world) or {})
        player.timeline += [TimelineEvent(at, what, (name,)) for at, what, name in lives]
    else:
        raise ScenarioError("a plain `def experiment(world)` needs the heap driver")


def load_script(path: Path) -> Callable[..., Any]:
    """The `experiment` of a Python file. Raises ScenarioError."""
    experiment: Callable[..., Any] | None = getattr(_module(path), "experiment", None)
    if experiment is None:
        raise ScenarioError(f"{path} defines no `experiment`", "script")
    return experiment


def read_script(path: Path) -> ScenarioFile:
    """A Python experiment as a scenario: its `SCENARIO` mapping, its docstring for the question.

    The docstring opens with `Question:`, `Method:` and `Expectation:`.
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
