"""Lets synchronous code drive the daemons of the `real` driver.

The controller has a trio run in a thread of its own, so the caller may be in any event loop or in
none. One task performs both the calls and the timeline, which therefore never overlap.
"""

import inspect
import math
import tempfile
import threading
from collections.abc import Callable
from concurrent.futures import FIRST_COMPLETED, Future, wait
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from time import perf_counter_ns
from typing import Any, NoReturn

import trio

from meshd.client.machine import ClientMachine
from meshd.daemon.up import first_error
from meshd.demo.fleet import home_name
from meshd.host.adapters.home_folder import RESIDENT_DATA
from protocols.types import MILLISECOND, SECOND, Instant
from sim.drivers.daemons.real_options import RealTimeOptions
from sim.drivers.daemons.real_time import RealMesh, open_mesh
from sim.drivers.programs.interrupts import warn_of_stuck_program
from sim.drivers.programs.program_run import NodeProgram
from sim.drivers.programs.program_thread import ProgramThread
from sim.drivers.programs.real_time_run import RealTimeRun
from sim.drivers.programs.replacements import ReplacementsInUse
from sim.drivers.programs.standard_library import changes_for
from sim.drivers.scripts.scenario_runner import calling_line
from sim.drivers.scripts.stepped_run import SteppedRun, take_errors
from sim.drivers.scripts.stepping import check_outside_program
from sim.outcomes.outcome import Outcome
from sim.scenario.errors import ScenarioError, Unsupported
from sim.scenario.schema import Scenario
from sim.scenario.topology import Topology

__tracebackhide__ = True  # pytest then shows a user's frames without these between them.

RECORDED_PAUSE_NS = 50 * MILLISECOND
"""Shortest pause between two calls that the script of a saved run repeats."""


class RealRun(SteppedRun):
    """A stepped run of real daemons, whose timeline and samples go on between calls."""

    mesh: RealMesh
    stepper: ControllerThread

    def __init__(
        self, scenario: Scenario, topology: Topology, mesh: RealMesh, controller: ControllerThread
    ) -> None:
        super().__init__(scenario, topology, mesh, controller)
        self.last_outcome: Outcome | None = None
        """The outcome at the end of the run, after which the daemons may run on or be gone."""
        self._idle_since = mesh.start

    @property
    def is_over(self) -> bool:
        """Whether the run has finished or failed, so that its timeline has stopped."""
        return bool(self.failure) or self.last_outcome is not None

    def seconds_until_due(self) -> float:
        """Return the real time until the next action of the timeline, or the next sample."""
        due = min(self._sample_at, self._steps[0].at) if self._steps else self._sample_at
        return math.inf if self.is_over else self.mesh.clock.real_seconds_until(due)

    def change(
        self, function: Callable[[], Any], record: Callable[..., None] = lambda was_refused: None
    ) -> Any:
        if self.is_over:
            self.stepper.call(lambda: None)  # This raises a cause that the caller has not seen.
            return super().change(function, record)
        if self.mesh.now - self._idle_since >= RECORDED_PAUSE_NS:
            self.script.add("await mesh.run_until", [self.calls.now_s], {}, was_refused=False)
        try:
            return super().change(function, record)
        except KeyboardInterrupt:
            self.stepper.programs.stop()
            raise
        finally:
            self._idle_since = self.mesh.now
            self.wall_s = self.calls.now_s / self.mesh.clock.speed

    async def run_until(self, at: Instant, *, stops_at_arrival: bool = False) -> None:
        """Advance as any runner does, but do not blame the computer for a caller who is late."""
        self.bounds.check_forward(self._reached, at)
        await super().run_until(max(at, self._reached), stops_at_arrival=stops_at_arrival)

    async def run_to_end(self) -> Outcome:
        self.last_outcome = await super().run_to_end()
        return self.last_outcome

    async def outcome(self) -> Outcome:
        return self.last_outcome or await super().outcome()

    def outcome_so_far(self) -> Outcome:
        return self.last_outcome or super().outcome_so_far()

    def computer_of(self, name: str) -> tuple[ClientMachine, Path]:
        return _CallerMachine(), self.mesh.homes / home_name(name)

    def resident_data_of(self, name: str) -> Path:
        return self.mesh.homes / home_name(name) / RESIDENT_DATA

    async def _add_program(self, program: NodeProgram) -> None:
        name = program.node
        speed = self.mesh.clock.speed
        if speed != 1 and not program.has_real_clock:
            self.warn("a program's time.time follows `speed`, but its sleeps and timeouts do not")
        began_at = self.mesh.now
        began_ns = perf_counter_ns()

        def times() -> tuple[Instant, Instant]:
            """Extrapolate, because the mission clock would itself read the program's clock."""
            now = began_at + round((perf_counter_ns() - began_ns) * speed)
            return now, self.mesh.local_time(name, now)

        self.stepper.replacements.use(*changes_for(program))
        new_run = partial(RealTimeRun, program, self.mesh.homes / home_name(name), times)
        self.stepper.programs.add(name, new_run, is_up=self.mesh.is_up(name))

    def _on_program_error(self, error: BaseException) -> None:
        self.stepper.raise_soon(error)

    def _on_program_result(self) -> None:
        self.stepper.soon(self._end_wait_if_due)

    def _end_wait_if_due(self) -> None:
        if self.mesh.recorder.ends_wait:
            self.mesh.recorder.on_arrival()

    def why_no_flows(self) -> NoReturn:
        """Refuse a transfer that needs flows as a limit of the driver, which a test may skip."""
        raise Unsupported(f"the real driver cannot transfer that much: {super().why_no_flows()}")


class _CallerMachine(ClientMachine):
    """The computer of a blocking client, which programs may not use, as on simulated nodes."""

    def connection(self, answer_s: float | None) -> None:
        check_outside_program()


@dataclass(slots=True)
class _Call:
    """A call on its way to the controller, with the scope in which Ctrl-C cancels it."""

    function: Callable[[], Any]
    result: Future[Any] = field(default_factory=Future)
    scope: trio.CancelScope = field(default_factory=trio.CancelScope)

    async def perform(self) -> None:
        with self.scope:
            try:
                value = self.function()
                self.result.set_result(await value if inspect.iscoroutine(value) else value)
            except Exception as error:  # noqa: BLE001 - the waiting caller raises it
                self.result.set_exception(_cause_of(error))


class ControllerThread:
    """Owns the daemons of a `RealRun`, and performs each call in the controller's thread."""

    def __init__(
        self, scenario: Scenario, topology: Topology, seed: int, options: RealTimeOptions
    ) -> None:
        self._cleanup = ExitStack()
        self.replacements = self._cleanup.enter_context(closing(ReplacementsInUse()))
        self.logs = options.logs or Path(
            self._cleanup.enter_context(tempfile.TemporaryDirectory(prefix="meshd-logs-"))
        )
        """The folder of the daemons' logs. Unless the options name it, `close` removes it."""
        arguments = (scenario, topology, seed, replace(options, logs=self.logs))
        self._thread = threading.Thread(
            target=trio.run, args=(self._main, *arguments), name="simulation", daemon=True
        )
        self._token: Future[trio.lowlevel.TrioToken] = Future()
        self._started: Future[RealRun] = Future()
        self._ended: Future[None] = Future()
        self._scope = trio.CancelScope()
        self._send, self._calls = trio.open_memory_channel[_Call](math.inf)
        self._line = ""
        self._unseen: list[BaseException] = []
        """The errors that have stopped the run outside a call, until they have been raised."""
        self._call_scope = trio.CancelScope()
        self.programs = ProgramThread()
        """The users' programs beside the daemons."""

    def start(self) -> RealRun:
        """Start the daemons, and return their run once they are up."""
        try:
            self._thread.start()
            run: RealRun = self._wait_for(self._started)
        except BaseException:
            self.close()
            raise
        return run

    def calling_line(self) -> str:
        """Return the file name and line of the user's call that is being performed."""
        return self._line

    def call(self, function: Callable[[], Any]) -> Any:
        """Call a function or a coroutine function of the mesh, and return its result."""
        check_outside_program()
        if not self._thread.is_alive() and not self._ended.done():
            advice = "make a simulation of real daemons in the process that uses it"
            raise ScenarioError(f"the mesh's thread has not survived a fork: {advice}")
        self._line = calling_line()
        call = _Call(function)
        try:
            self.soon(self._send.send_nowait, call)
            return self._wait_for(call.result)
        finally:
            self.soon(call.scope.cancel)  # Ctrl-C reaches only the main thread.

    def close(self) -> None:
        """Stop the daemons and remove their homes. Raise an error that no call has raised."""
        with self._cleanup:
            self._cleanup.callback(self._stop_daemons)
            self.programs.stop()
        if self._unseen:
            raise take_errors(self._unseen)
        if self.programs.is_stuck:
            warn_of_stuck_program()

    def _stop_daemons(self) -> None:
        if self._thread.is_alive():
            self.soon(self._scope.cancel)
            if threading.current_thread() is not self._thread:  # A finalizer may run there.
                self._thread.join()

    def raise_soon(self, error: BaseException) -> None:
        """Stop the run from any thread, and have this call, the next or `close` raise the error."""
        self._unseen.append(error)
        self._started.result().fail(error)
        self.soon(self._cancel_call)

    def _cancel_call(self) -> None:
        if self._unseen:
            self._call_scope.cancel()

    def soon(self, function: Callable[..., None], *arguments: Any) -> None:
        """Have the controller's thread call a function, unless that thread has ended."""
        # Unlike `trio.from_thread`, this also works in a thread that has a trio run of its own.
        with suppress(trio.RunFinishedError):
            self._token.result().run_sync_soon(function, *arguments)

    def _wait_for(self, future: Future[Any]) -> Any:
        wait([future, self._ended], return_when=FIRST_COMPLETED)
        if future.done():
            return future.result()
        if self._unseen:
            raise take_errors(self._unseen)
        raise ScenarioError("the daemons have ended: save this simulation, or make another")

    async def _main(
        self, scenario: Scenario, topology: Topology, seed: int, options: RealTimeOptions
    ) -> None:
        self._token.set_result(trio.lowlevel.current_trio_token())
        run = None
        try:
            with self._scope:
                async with open_mesh(scenario, topology, seed, options) as mesh:
                    mesh.awaits_restarts = True  # The caller's next line may use the daemon.
                    mesh.on_started = self.programs.on_started
                    mesh.on_killed = self.programs.on_killed
                    run = RealRun(scenario, topology, mesh, self)
                    self._started.set_result(run)
                    await self._serve(run)
        except Exception as error:  # noqa: BLE001 - the caller raises it
            await self._on_error(run, error)
        finally:
            self._ended.set_result(None)

    async def _serve(self, run: RealRun) -> None:
        """Perform the calls as they come, and the timeline whenever it is due."""
        while True:
            call = None
            # Without a least wait, samples that are always overdue would keep all calls out.
            with trio.move_on_after(max(run.seconds_until_due(), MILLISECOND / SECOND)):
                call = await self._calls.receive()
            try:
                if not run.is_over:
                    await run.run_until(run.mesh.now)
            except Exception as error:  # noqa: BLE001 - the caller raises it
                await self._on_error(run, error)
            if call and not self._unseen:
                with trio.CancelScope() as self._call_scope:
                    await call.perform()
            if call and self._unseen and not (call.result.done() or call.scope.cancel_called):
                call.result.set_exception(take_errors(self._unseen))

    async def _on_error(self, run: RealRun | None, error: BaseException) -> None:
        """Stop the run, keep what can be saved of it, and hold the error for the caller."""
        error = _cause_of(error)
        self._unseen.append(error)
        if run is not None:
            run.fail(error)
            run.last_outcome = await run.outcome_after_error()


def _cause_of(error: BaseException) -> BaseException:
    return first_error(error) if isinstance(error, BaseExceptionGroup) else error
