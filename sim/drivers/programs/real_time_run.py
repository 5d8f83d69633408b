"""`RealTimeRun`, a program beside a real daemon of the driver `real`."""

import asyncio
import math
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from functools import partial
from pathlib import Path
from queue import Empty, SimpleQueue
from typing import Any

import outcome
import trio

from meshd.client.aio import async_mesh_on
from meshd.client.machine import CallCancelled, CancelToken, ClientMachine
from meshd.client.mesh import mesh_on
from meshd.host.adapters.home_folder import PROGRAM_DATA
from protocols.errors import MeshError
from protocols.types import Instant
from sim.drivers.programs.interrupts import GRACE_S, interrupt_thread, warn_of_stuck_program
from sim.drivers.programs.program_run import NodeProgram, ProgramRun, Wakeup

__tracebackhide__ = True  # pytest then shows a user's frames without these between them.

GENTLE_ATTEMPTS = 4
"""Number of periods of `GRACE_S` after which a cancelled program's thread is interrupted."""


class RealTimeRun(ProgramRun):
    """A run in real time. A program for asyncio and a plain function each get a thread.

    Args:
        times: Returns the true mission time, and the time that the daemon's clock shows.
    """

    def __init__(
        self, program: NodeProgram, home: Path, times: Callable[[], tuple[Instant, Instant]]
    ) -> None:
        super().__init__(program)
        self._home = home
        self._times = times
        self._loop_thread = threading.current_thread()
        self._token = CancelToken()
        self._main: asyncio.Task[Any] | None = None

    def times(self) -> tuple[Instant, Instant]:
        return self._times()

    def can_block(self) -> bool:
        return threading.current_thread() is not self._loop_thread

    def block(self, wakeup: Wakeup, timeout_s: float | None) -> None:
        until = time.perf_counter() + (math.inf if timeout_s is None else timeout_s)
        woken: SimpleQueue[None] = SimpleQueue()
        wakeup.on_release = partial(woken.put, None)
        while not wakeup.is_released and (left_s := until - time.perf_counter()) > 0:
            if self._token.is_cancelled:
                raise CallCancelled
            with suppress(Empty):
                woken.get(timeout=min(left_s, GRACE_S / 2))

    def cancel(self) -> None:
        super().cancel()
        self._token.cancel()

    async def _call(self) -> Any:
        style = self.program.style
        connect = mesh_on if style == "plain" else async_mesh_on
        function = partial(self.program.function, connect(_FencedMachine(self), self._home))
        if style == "trio":
            return await function()
        if style == "plain":
            return await self._in_thread(partial(self._token.run, function))
        return await self._in_thread(lambda: asyncio.run(self._asyncio_main(function)))

    async def _asyncio_main(self, function: Callable[[], Any]) -> Any:
        self._loop_thread = threading.current_thread()
        self._main = asyncio.current_task()
        asyncio.get_running_loop().set_exception_handler(self.on_asyncio_error)
        return await function()

    async def _in_thread(self, work: Callable[[], Any]) -> Any:
        """Run the program in a thread, and unwind that if this task is cancelled."""
        token = trio.lowlevel.current_trio_token()
        has_ended = trio.Event()
        results: list[Any] = []

        def perform() -> None:
            results.append(outcome.capture(work))
            with suppress(trio.RunFinishedError):
                token.run_sync_soon(has_ended.set)

        name = self.program.title
        thread = threading.Thread(target=copy_context().run, args=[perform], name=name, daemon=True)
        thread.start()
        try:
            await has_ended.wait()
        except trio.Cancelled:
            self._unwind(thread)
            if not results:
                warn_of_stuck_program()
                raise
        thread.join()
        return results[0].unwrap()

    def _unwind(self, thread: threading.Thread) -> None:
        """End the program's thread. This blocks, so that no new run can begin beside it."""
        for attempt in range(2 * GENTLE_ATTEMPTS):
            if self._main:
                with suppress(RuntimeError):  # Its loop has closed.
                    self._main.get_loop().call_soon_threadsafe(self._main.cancel)
            if attempt == GENTLE_ATTEMPTS:
                interrupt_thread(thread)
            thread.join(GRACE_S)


class _FencedMachine(ClientMachine):
    """The computer of one run, which cannot reach its daemon any more after a crash."""

    def __init__(self, run: ProgramRun) -> None:
        self._run = run

    def folder(self, home: Path | None) -> Path:
        """Ignore `MESHD_FOLDER`, which would give all nodes the same folder."""
        assert home is not None
        (home / PROGRAM_DATA).mkdir(exist_ok=True)
        return home / PROGRAM_DATA

    def connection(self, answer_s: float | None) -> None:
        if self._run.has_crashed:
            raise MeshError("no-daemon", "this program has ended with the crash of its node")
