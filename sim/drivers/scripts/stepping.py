"""Runs the coroutines of the `heap` driver from synchronous code, without an event loop."""

import inspect
import threading
import types
from collections.abc import Callable, Generator
from concurrent.futures import Future, wait
from contextlib import ExitStack
from queue import SimpleQueue
from typing import Any

from sim.drivers.programs.interrupts import IS_IN_PROGRAM, interrupt_until, warn_of_stuck_program
from sim.drivers.scripts.scenario_runner import calling_line
from sim.engine.simulator import rare_collections
from sim.scenario.errors import ScenarioError, Unsupported

__tracebackhide__ = True  # pytest then shows a user's frames without these between them.

WATCH_S = 0.5
"""Real interval at which a waiting caller looks whether its run makes progress."""


class Stepper:
    """Performs the calls of one mesh, in the caller's thread until the mesh needs its own.

    Clients, streams and served models need a trio run. A thread can have only one, which replaces
    asyncio's hooks for async generators and, in the main thread, the handler of SIGINT. From their
    first use on, all calls therefore run in another thread while the caller waits.
    """

    def __init__(self) -> None:
        self.on_close = ExitStack()
        """The callbacks that release the mesh."""
        self._thread: threading.Thread | None = None
        self._line = ""
        self._calls: SimpleQueue[tuple[Callable[[], Any], Future[Any]] | None] = SimpleQueue()
        self._calling = threading.Lock()
        self._interrupted: Future[Any] | None = None
        """The result of the last call during which the caller received Ctrl-C."""
        self._was_interrupted = False
        self._is_closed = False
        self.has_programs: Callable[[], bool] = lambda: False
        """A callback that tells whether users' programs are running, which may never yield."""
        self.on_long_call: Callable[[], None] = lambda: None
        """A callback for the caller's thread, which is called every `WATCH_S` during a call."""

    def calling_line(self) -> str:
        """Return the file name and line of the user's call that is being performed."""
        return self._line if self._thread else calling_line()

    def call(self, function: Callable[[], Any]) -> Any:
        """Call a function or a coroutine function of the mesh, and return its result."""
        check_outside_program()
        with rare_collections():
            if self._thread is None:
                return self._result_of(function)
            if self._is_closed:
                raise ScenarioError("this simulation is closed: keep it open while you use it")
            if self._is_interrupting:
                raise ScenarioError("an interrupted program has not ended: close this simulation")
            if not self._thread.is_alive():
                advice = "make the simulation in the process that uses it"
                raise ScenarioError(f"the mesh's thread has not survived a fork: {advice}")
            if self._calling.locked():
                advice = "use it and its clients in one thread, and `spawn` concurrent programs"
                raise Unsupported(f"this simulation is already in a call: {advice}")
            with self._calling:
                return self._call_in_thread(function)

    @types.coroutine
    def move_to_own_thread(self) -> Generator[None]:
        """Continue the call that awaits this, and make all later calls, in the mesh's thread."""
        if self._thread is None:
            yield

    def check_interrupt(self) -> None:
        """Stop the call in the mesh's thread if its caller has been interrupted."""
        if self._is_interrupting:
            raise KeyboardInterrupt

    def close(self) -> None:
        """Release the mesh."""
        self._is_closed = True
        if self._thread is None:
            self.on_close.close()
        elif self._thread.is_alive():
            future: Future[None] = Future()
            self._calls.put((self.on_close.close, future))
            self._calls.put(None)
            if threading.current_thread() is self._thread or IS_IN_PROGRAM.get():
                return  # A finalizer may run in any thread.
            if self._is_interrupting or (
                self._was_interrupted and not self._interrupt_until(future)
            ):
                warn_of_stuck_program()
                return
            try:
                wait([future])
            except BaseException:
                self._interrupt_until(future)
                raise
            self._thread.join()
            future.result()

    @property
    def _is_interrupting(self) -> bool:
        return self._interrupted is not None and not self._interrupted.done()

    def _interrupt_until(self, future: Future[Any]) -> bool:
        """Wait for a call, unless a program cannot be interrupted. Return whether it has ended."""
        assert self._thread is not None
        if self.has_programs():
            interrupt_until(future, self._thread)
        if not self.has_programs():
            wait([future])
        return future.done()

    def _result_of(self, function: Callable[[], Any]) -> Any:
        result = function()
        if not inspect.iscoroutine(result):
            return result
        try:
            result.send(None)
        except StopIteration as done:
            return done.value
        assert self._thread is None, "a call on the heap driver's mesh suspends only to move"
        thread = threading.Thread(target=self._serve, name="simulation", daemon=True)
        thread.start()
        self._thread = thread
        return self._call_in_thread(lambda: result)

    def _call_in_thread(self, function: Callable[[], Any]) -> Any:
        self._line = calling_line()
        future: Future[Any] = Future()
        try:
            self._calls.put((lambda: self._result_of(function), future))
            while wait([future], WATCH_S).not_done:
                self.on_long_call()
        except BaseException:  # Ctrl-C reaches only the main thread.
            self._interrupted = future
            self._was_interrupted = True
            if self._interrupt_until(future):
                self._interrupted = None  # Its traceback would keep the simulation alive.
            raise
        return future.result()

    def _serve(self) -> None:
        while call := self._calls.get():
            try:
                call[1].set_result(call[0]())
            except BaseException as error:  # noqa: BLE001 - the waiting caller raises it
                call[1].set_exception(error)
            del call  # It would keep a simulation alive that its user has dropped.


def check_outside_program() -> None:
    """Raise `ScenarioError` in a spawned program, which a blocking call would deadlock."""
    if IS_IN_PROGRAM.get():
        raise ScenarioError(
            "a spawned program cannot call its `Simulation` or another client: use the `Mesh` "
            "or `AsyncMesh` that it is given, and return values to the caller"
        )
