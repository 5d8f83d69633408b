"""Runs the coroutines of the `heap` driver from synchronous code, without an event loop."""

from __future__ import annotations

import inspect
import threading
import types
from collections.abc import Callable, Generator
from concurrent.futures import Future, wait
from contextlib import ExitStack
from queue import SimpleQueue
from typing import Any

from protocols.types import Instant
from sim.drivers.scenario_runner import calling_line
from sim.engine.simulator import rare_collections
from sim.scenario.errors import ScenarioError


class Stepper:
    """Performs the calls of one mesh, in the caller's thread until the mesh needs its own.

    Streams and served models need a trio run. A thread can have only one, which replaces asyncio's
    hooks for async generators and, in the main thread, the handler of SIGINT. From their first use
    on, all calls therefore run in another thread while the caller waits.
    """

    def __init__(self) -> None:
        self.on_close = ExitStack()
        """The callbacks that release the mesh."""
        self._thread: threading.Thread | None = None
        self._line = ""
        self._calls: SimpleQueue[tuple[Callable[[], Any], Future[Any]] | None] = SimpleQueue()
        self._is_interrupted = False

    def calling_line(self) -> str:
        """Return the file name and line of the user's call that is being performed."""
        return self._line if self._thread else calling_line()

    def call(self, function: Callable[[], Any]) -> Any:
        """Call a function or a coroutine function of the mesh, and return its result."""
        with rare_collections():
            if self._thread is None:
                return self._result_of(function)
            if not self._thread.is_alive():
                advice = "make a simulation with streams or models in the process that uses it"
                raise ScenarioError(f"the mesh's thread has not survived a fork: {advice}")
            return self._call_in_thread(function)

    @types.coroutine
    def move_to_own_thread(self) -> Generator[None, None, None]:
        """Continue the call that awaits this, and make all later calls, in the mesh's thread."""
        if self._thread is None:
            yield

    def on_progress(self, now: Instant) -> None:
        """Stop the call in the mesh's thread if its caller has been interrupted."""
        if self._is_interrupted:
            raise KeyboardInterrupt

    def close(self) -> None:
        """Release the mesh."""
        if self._thread is None:
            self.on_close.close()
        elif self._thread.is_alive():
            future: Future[None] = Future()
            self._calls.put((self.on_close.close, future))
            self._calls.put(None)
            if threading.current_thread() is not self._thread:  # A finalizer may run in any thread.
                self._thread.join()
                future.result()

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
        self._calls.put((lambda: self._result_of(function), future))
        try:
            wait([future])
        except BaseException:  # Ctrl-C reaches only the main thread.
            self._is_interrupted = True
            wait([future])
            self._is_interrupted = False
            raise
        return future.result()

    def _serve(self) -> None:
        while call := self._calls.get():
            try:
                call[1].set_result(call[0]())
            except BaseException as error:  # noqa: BLE001 - the waiting caller raises it
                call[1].set_exception(error)
            del call  # It would keep a simulation alive that its user has dropped.
