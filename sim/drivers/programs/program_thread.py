"""`ProgramThread`, in which the programs of `Simulation.spawn` run beside real daemons."""

import threading
from collections.abc import Callable
from concurrent.futures import Future, wait
from contextlib import suppress

import trio

from sim.drivers.programs.interrupts import POLL_S, interrupt_until
from sim.drivers.programs.node_programs import CLEANUP_S, NodePrograms
from sim.drivers.programs.program_run import ProgramRun


class ProgramThread:
    """A trio run for users' programs, which starts with the first of them.

    It is apart from the controller's, so a program that computes or blocks neither delays the
    timeline nor keeps the daemons from being stopped.
    """

    def __init__(self) -> None:
        self._thread = threading.Thread(
            target=trio.run, args=(self._main,), name="programs", daemon=True
        )
        self._token: Future[trio.lowlevel.TrioToken] = Future()
        self._stopping = trio.Event()
        self._cancelled: Future[None] = Future()
        self._ended: Future[None] = Future()
        self.is_stuck = False
        """Whether `stop` has given up on a program."""

    def add(self, name: str, new_run: Callable[[], ProgramRun], *, is_up: bool) -> None:
        """Run a program at each start of its daemon, and now if the daemon is up."""
        if self._thread.ident is None:
            self._thread.start()
        self._soon(lambda: self._programs.add(name, new_run, is_up=is_up))

    def on_started(self, name: str) -> None:
        """Start the programs of a daemon that has started."""
        self._soon(lambda: self._programs.on_started(name))

    def on_killed(self, name: str) -> None:
        """Cancel the programs of a daemon that is about to be killed."""
        self._soon(lambda: self._programs.on_killed(name))

    def stop(self) -> None:
        """End all programs and the thread."""
        thread = self._thread
        self._soon(self._stopping.set)
        if self.is_stuck or not thread.is_alive() or threading.current_thread() is thread:
            return
        if interrupt_until(self._cancelled, thread):
            wait([self._ended], CLEANUP_S)
            if interrupt_until(self._ended, thread):
                thread.join()
        self.is_stuck = thread.is_alive()

    def _soon(self, function: Callable[[], None]) -> None:
        if self._thread.is_alive():
            with suppress(trio.RunFinishedError):
                self._token.result().run_sync_soon(function)

    async def _main(self) -> None:
        async with trio.open_nursery() as nursery:
            self._programs: NodePrograms = NodePrograms(nursery.start_soon)
            self._token.set_result(trio.lowlevel.current_trio_token())
            await self._stopping.wait()
            await trio.lowlevel.checkpoint()  # A program that was just added takes its first step.
            self._programs.cancel()
            self._cancelled.set_result(None)
            deadline = trio.current_time() + CLEANUP_S
            while self._programs.is_any_running():
                await trio.sleep(POLL_S)
                if trio.current_time() >= deadline:
                    self._programs.cancel_cleanup()
        self._ended.set_result(None)
