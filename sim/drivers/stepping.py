"""Runs the coroutines of the `heap` driver from synchronous code, without an event loop."""

from __future__ import annotations

import inspect
import threading
from collections.abc import Callable
from concurrent.futures import Future, wait
from contextlib import ExitStack
from queue import SimpleQueue
from typing import Any

from protocols.types import Instant
from sim.drivers.scenario_runner import calling_line
from sim.engine.simulator import rare_collections
from sim.scenario.errors import ScenarioError


class Stepper:
    """Performs the calls of one mesh in the caller's thread."""

    def __init__(self) -> None:
        self.on_close = ExitStack()
        """The callbacks that release the mesh."""

    def calling_line(self) -> str:
        """Return the file name and line of the user's call that is being performed."""
        return calling_line()

    def call(self, function: Callable[[], Any]) -> Any:
        """Call a function or a coroutine function of the mesh, and return its result."""
        with rare_collections():
            return _result_of(function)

    def on_progress(self, now: Instant) -> None:
        """Receive the simulated time as it advances."""

    def close(self) -> None:
        """Release the mesh."""
        self.on_close.close()


class ThreadStepper(Stepper):
    """Performs the calls of one mesh in a thread of its own, while the caller waits.

    Streams and served models need a trio run. A thread can have only one, which replaces asyncio's
    hooks for async generators and, in the main thread, the handler of SIGINT.
    """

    def __init__(self) -> None:
        super().__init__()
        self._line = ""
        self._calls: SimpleQueue[tuple[Callable[[], Any], Future[Any]] | None] = SimpleQueue()
        self._is_interrupted = False
        self._thread = threading.Thread(target=self._serve, name="simulation", daemon=True)
        self._thread.start()

    def calling_line(self) -> str:
        return self._line

    def call(self, function: Callable[[], Any]) -> Any:
        if not self._thread.is_alive():
            advice = "make a simulation with streams or models in the process that uses it"
            raise ScenarioError(f"the mesh's thread has not survived a fork: {advice}")
        self._line = calling_line()
        future: Future[Any] = Future()
        with rare_collections():
            self._calls.put((lambda: _result_of(function), future))
            try:
                wait([future])
            except BaseException:  # Ctrl-C reaches only the main thread.
                self._is_interrupted = True
                wait([future])
                self._is_interrupted = False
                raise
        return future.result()

    def on_progress(self, now: Instant) -> None:
        if self._is_interrupted:
            raise KeyboardInterrupt

    def close(self) -> None:
        if not self._thread.is_alive():
            return
        future: Future[None] = Future()
        self._calls.put((super().close, future))
        self._calls.put(None)
        if threading.current_thread() is not self._thread:  # A finalizer may run in any thread.
            self._thread.join()
            future.result()

    def _serve(self) -> None:
        while call := self._calls.get():
            try:
                call[1].set_result(call[0]())
            except BaseException as error:  # noqa: BLE001 - the waiting caller raises it
                call[1].set_exception(error)
            del call  # It would keep a simulation alive that its user has dropped.


def _result_of(function: Callable[[], Any]) -> Any:
    result = function()
    if not inspect.iscoroutine(result):
        return result
    try:
        result.send(None)
    except StopIteration as done:
        return done.value
    raise AssertionError("a call on the heap driver's mesh never suspends")
