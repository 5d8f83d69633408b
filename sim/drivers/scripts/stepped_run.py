"""The runner behind a `BlockingMesh`, and its form for the `heap` driver."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from functools import partial
from pathlib import Path
from time import perf_counter
from typing import TYPE_CHECKING, Any, Protocol

from meshd.core.roster import forget_statements
from meshd.host.workers.sandbox.shares import DEFAULT_SANDBOX, SandboxSettings
from protocols.errors import MeshError
from protocols.tag import tag_of
from protocols.types import SECOND, Instant
from sim.drivers.heap.discrete_event import NodeMesh
from sim.drivers.mesh import Mesh
from sim.drivers.scripts.call_script import CallScript
from sim.drivers.scripts.experiment_mesh import ExperimentMesh
from sim.drivers.scripts.scenario_runner import ScenarioRunner, TimeCallback
from sim.drivers.scripts.stepping import Stepper, check_outside_program
from sim.engine.identity import forget_signatures
from sim.engine.random_streams import random_stream
from sim.invariants.invariant import Violation
from sim.outcomes.outcome import Outcome
from sim.scenario.actions import Action, ApplicationAction
from sim.scenario.errors import ScenarioError, Unsupported
from sim.scenario.function_objects import FunctionObject, raising_failures
from sim.scenario.modes import mode_of
from sim.scenario.schema import Scenario
from sim.scenario.topology import Topology

if TYPE_CHECKING:
    from meshd import client
    from meshd.base.program_styles import Style
    from meshd.client.machine import ClientMachine
    from sim.drivers.programs.application_world import WorldApplications
    from sim.drivers.programs.client_bridge import SimulatedMachine
    from sim.drivers.programs.program_run import NodeProgram

__tracebackhide__ = True  # pytest then shows a user's frames without these between them.


class CallPort(Protocol):
    """The bridge from synchronous code to the coroutines of a mesh, such as a `Stepper`."""

    def call(self, function: Callable[[], Any]) -> Any: ...
    def calling_line(self) -> str: ...
    def close(self) -> None: ...


class SteppedRun(ScenarioRunner, ABC):
    """The runner of a `BlockingMesh`, which also remembers the calls and whether they may go on."""

    def __init__(
        self,
        scenario: Scenario,
        topology: Topology,
        mesh: Mesh,
        stepper: CallPort,
        tell: TimeCallback = lambda now: None,
    ) -> None:
        super().__init__(scenario, topology, mesh, tell)
        self.stepper = stepper
        self.calls = ExperimentMesh(self)
        self.script = CallScript(has_sky_versions=topology.true_sky is not None)
        self.objects: tuple[FunctionObject, ...] = ()
        """The rules that were given as Python objects. A failure of one stops the run."""
        self.wall_s = 0.0
        """The real time that the calls which change the run have taken."""
        self.is_finished = False
        self.failure = ""
        """The exception that has left the nodes in the middle of an event, or "" if none has."""
        self._programs_on: Counter[str] = Counter()

    def client_of(self, name: str) -> client.Mesh:
        """Return a blocking client of a node."""
        from meshd.client.mesh import mesh_on

        return mesh_on(*self.computer_of(name))

    @abstractmethod
    def computer_of(self, name: str) -> tuple[ClientMachine, Path | None]:
        """Return the machine of a node's clients, and the home of its daemon if it has one."""

    @abstractmethod
    def resident_data_of(self, name: str) -> Path:
        """Return the folder that contains the folders of a node's resident programs."""

    @abstractmethod
    async def _add_program(self, program: NodeProgram) -> None:
        """Run a program whenever its node is up. This is called in the mesh's thread."""

    @abstractmethod
    def _on_program_error(self, error: BaseException) -> None:
        """Stop the run, and have this call, the next one or `close` raise a program's error."""

    def _on_program_result(self) -> None:
        """Wake `run_until_true`, under a driver that does not test its condition at each event."""

    def spawn[T](
        self,
        name: str,
        program: Callable[..., Any],
        arguments: tuple[object, ...],
        results: dict[str, T],
        *,
        style: Style,
        has_real_clock: bool,
    ) -> None:
        """Run a program beside a node, and store each value that it returns in `results`."""
        from sim.drivers.programs.program_run import NodeProgram  # Most runs do not need trio.

        title = getattr(partial(program).func, "__name__", type(program).__name__)
        self._programs_on[name] += 1

        def on_result(value: T) -> None:
            results[name] = value
            self._on_program_result()

        spawned = NodeProgram(
            node=name,
            title=title,
            function=lambda client: program(client, *arguments),
            style=style,
            seeds=random_stream(self.mesh.seed, name, "program", self._programs_on[name]),
            log=self.mesh.recorder.program_log,
            on_result=on_result,
            on_error=partial(self._fail_in_program, title, name),
            on_warning=self.warn,
            has_real_clock=has_real_clock,
        )
        self.change(partial(self._add_program, spawned))

    def _fail_in_program(self, title: str, node: str, error: BaseException) -> None:
        error.add_note(f"In the program {title} on {node} {self.time_and_seed()}.")
        self._on_program_error(error)

    def time_and_seed(self) -> str:
        """Return a phrase for error messages, such as "at 1.5 s, with seed 7"."""
        return f"at {round(self.calls.now_s, 3):.12g} s, with seed {self.mesh.seed}"

    async def run_until_true(self, condition: Callable[[], bool], at: Instant) -> None:
        """Advance until a condition holds, but no further than the instant `at`."""
        self.mesh.recorder.is_answered = condition
        try:
            await self.run_until(max(at, self.mesh.now), stops_at_arrival=True)
        finally:
            self.mesh.recorder.is_answered = None

    @property
    def _work(self) -> int:
        """The number of events of the nodes in this process, which an exception may interrupt."""
        return self.mesh.world.trace.count if isinstance(self.mesh, NodeMesh) else 0

    def change(
        self, function: Callable[[], Any], record: Callable[..., None] = lambda was_refused: None
    ) -> Any:
        """Perform a call that may change the run, record it, and return its result.

        Raises:
            ScenarioError: If the run has finished or failed.
        """
        check_outside_program()
        if self.failure or self.is_finished:
            reason = self.failure or "the run has finished"
            raise ScenarioError(f"{reason}; read or save this simulation, or make another")
        began = perf_counter()
        before = self._work
        was_refused = False
        try:
            with raising_failures(self.objects):
                return self.stepper.call(function)
        except BaseException as error:
            is_fatal = isinstance(error, Violation) or not isinstance(error, Exception)
            is_fatal = is_fatal or any(each.errors for each in self.objects)
            was_refused = not is_fatal and (isinstance(error, MeshError) or self._work == before)
            if not was_refused:
                self.fail(error)
            raise
        finally:
            self.wall_s += perf_counter() - began
            record(was_refused=was_refused)

    def fail(self, error: BaseException) -> None:
        """Stop the run because of an error, unless an earlier one has stopped it."""
        after_s = (self.mesh.now - self.mesh.start) / SECOND
        cause = _summary_of(error)
        self.failure = self.failure or f"the run was stopped after {after_s:g} s by {cause}"

    def outcome_so_far(self) -> Outcome:
        """Return the outcome to synchronous code, even if the run has failed."""
        read = self.outcome_after_error if self.failure else self.outcome
        outcome: Outcome = self.stepper.call(read)
        return outcome

    def warn_at_line(self, message: str) -> None:
        where = self.stepper.calling_line()
        self.warn(f"{where}: {message}", where)

    def measure(self, name: str, value: float, where: str = "") -> None:
        super().measure(name, value, self.stepper.calling_line())


class HeapRun(SteppedRun):
    """A stepped run of simulated nodes, in which time passes only during calls."""

    stepper: Stepper
    mesh: NodeMesh

    def __init__(
        self, scenario: Scenario, topology: Topology, mesh: NodeMesh, stepper: Stepper
    ) -> None:
        super().__init__(scenario, topology, mesh, stepper, lambda now: stepper.check_interrupt())
        self._machines: dict[str, SimulatedMachine] = {}
        self._unseen: list[BaseException] = []
        """The errors of programs, until they have been raised."""
        self._client_deadline = scenario.end
        self._answered_at: Instant | None = None
        """The time at which the latest wait of a blocking client has ended."""

    async def act(self, action: Action, ends: Action | None = None) -> str:
        if isinstance(action, ApplicationAction):
            await self.stepper.move_to_own_thread()
        return await super().act(action, ends)

    async def run_until(self, at: Instant, *, stops_at_arrival: bool = False) -> None:
        self._notice_caller()
        await super().run_until(at, stops_at_arrival=stops_at_arrival)
        self._raise_unseen()

    async def run_to_end(self) -> Outcome:
        self._notice_caller()
        outcome = await super().run_to_end()
        if self._machines:  # An action in the last instant may have woken a program.
            self.mesh.world.run_until(self.mesh.now)
        self._raise_unseen()
        return outcome

    def _notice_caller(self) -> None:
        if self._machines:
            self._applications.loop.notice_caller()

    def computer_of(self, name: str) -> tuple[ClientMachine, None]:
        return self.change(partial(self._machine_of, name)), None

    def resident_data_of(self, name: str) -> Path:
        return self._applications.program_data_of(self.mesh.world.host(name))

    @property
    def _applications(self) -> WorldApplications:
        return self.mesh.add_applications()

    async def _machine_of(self, name: str) -> SimulatedMachine:
        """Return the computer for the clients of a node, which has the daemon's API from now on."""
        from sim.drivers.programs.client_bridge import SimulatedMachine

        await self.stepper.move_to_own_thread()
        applications = self._applications
        if not self._machines:
            applications.loop.check_interrupt = self.stepper.check_interrupt
            applications.on_program_error = self._fail_in_program
            self.stepper.has_programs = applications.spawned.is_any_running
            self.stepper.on_long_call = applications.report_standstill
            self.stepper.on_close.callback(self._raise_unseen)
            self.stepper.on_close.callback(self._stop_programs)
        if name not in self._machines:
            host = self.mesh.world.host(name)
            applications.attend(host)
            self._machines[name] = SimulatedMachine(applications, host, self._wait_for)
        return self._machines[name]

    def _wait_for[T](self, task: Callable[[], Awaitable[T]]) -> T:
        """Advance until a trio task of a blocking client has ended, and return its result."""
        result: Future[T] = Future()
        self.change(partial(self._run_task, task, result))
        return result.result()

    async def _run_task[T](self, task: Callable[[], Awaitable[T]], result: Future[T]) -> None:
        import trio

        scope = trio.CancelScope()

        async def perform() -> None:
            with scope:
                try:
                    result.set_result(await task())
                except Exception as error:  # noqa: BLE001 - the waiting client raises it
                    result.set_exception(error)

        # After the end, successive waits share one second: a query works, but polling ends.
        if self.mesh.now != self._answered_at:
            self._client_deadline = max(self.scenario.end, self.mesh.now + SECOND)
        loop = self._applications.loop
        loop.spawn(perform)
        try:
            await self.run_until_true(result.done, self._client_deadline)
        finally:
            self._answered_at = self.mesh.now if result.done() else None
            if not result.done() and loop.is_running:
                loop.wake()
                scope.cancel()
        if not result.done():
            raise ScenarioError(
                f"the scenario has ended while a client waits, {self.time_and_seed()}: "
                "raise `duration`, or limit the wait"
            )

    async def _add_program(self, program: NodeProgram) -> None:
        machine = await self._machine_of(program.node)
        applications = self._applications
        is_up = self.mesh.world.hosts[program.node].node is not None
        applications.spawned.add(program.node, partial(machine.new_run, program), is_up=is_up)

    def _on_program_error(self, error: BaseException) -> None:
        self._unseen.append(error)
        self.mesh.world.call_after(0, self._raise_unseen)

    def _raise_unseen(self) -> None:
        if self._unseen:
            self.fail(self._unseen[0])
            raise take_errors(self._unseen)

    def _stop_programs(self) -> None:
        """Cancel all programs, and let their cleanup use the nodes unless the run has failed."""
        from sim.drivers.programs.node_programs import CLEANUP_S

        loop = self._applications.loop
        programs = self._applications.spawned
        world = self.mesh.world
        try:
            if loop.is_running and not self.failure:
                world.run_until(world.now)  # A program that was just spawned takes its first step.
                loop.wake()
                programs.cancel()
                if programs.is_any_running():
                    world.run_while(programs.is_any_running, world.now + CLEANUP_S * SECOND)
        finally:
            loop.is_closing = True
            programs.cancel()
            while loop.is_running and programs.is_any_running():
                programs.cancel_cleanup()
                loop.run_until_idle()


def take_errors(errors: list[BaseException]) -> BaseException:
    """Empty a list of errors, and return the first with a note for each of the others."""
    errors.sort(key=lambda each: isinstance(each, Unsupported))  # A skip must not hide a failure.
    first = errors.pop(0)
    while errors:
        if (other := errors.pop(0)) is not first:
            first.add_note(f"Also raised: {_summary_of(other)}")
    return first


def _summary_of(error: BaseException) -> str:
    notes = "".join(f" ({note})" for note in getattr(error, "__notes__", ()))
    return f"{type(error).__name__}: {error}".removesuffix(": ") + notes


def start_heap_run(
    scenario: Scenario,
    topology: Topology,
    seed: int,
    *,
    trace: bool,
    allow_commands: bool,
    sandbox: SandboxSettings = DEFAULT_SANDBOX,
) -> HeapRun:
    """Create the nodes of a scenario. Closing the run's `stepper` releases them."""
    mode = mode_of(scenario, topology.folder, "heap")
    stepper = Stepper()
    # Each seed has other node ids, with which these caches would fill tens of megabytes.
    for forget in (forget_statements, forget_signatures, tag_of.cache_clear):
        stepper.on_close.callback(forget)
    try:
        nodes: NodeMesh = stepper.call(
            partial(
                NodeMesh,
                scenario,
                topology,
                seed,
                mode,
                allow_commands=allow_commands,
                sandbox=sandbox,
            )
        )
        stepper.on_close.callback(nodes.close)
        nodes.world.trace.is_hashed = trace
        return HeapRun(scenario, topology, nodes, stepper)
    except BaseException:
        stepper.close()
        raise
