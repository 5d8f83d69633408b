"""The worker threads of a simulated program, which take turns with the loop like coroutines."""

import threading
from collections.abc import Awaitable, Callable
from contextvars import Context, copy_context
from functools import partial
from queue import Empty, SimpleQueue
from typing import Any

import outcome
import trio

from meshd.client.machine import CallCancelled
from sim.drivers.programs import real_waits
from sim.drivers.programs.guest_loop import GuestLoop
from sim.drivers.programs.interrupts import (
    CANCELLATIONS_MAX,
    GRACE_S,
    interrupt_thread,
    warn_of_stuck_program,
)
from sim.drivers.programs.real_waits import IdleTimer, RealWait
from sim.drivers.programs.user_lines import frames_of, package_of, user_line

__tracebackhide__ = True  # pytest then shows a user's frames without these between them.


_BLOCKING_IO = ("socket", "ssl", "selectors", "subprocess")
"""The modules in which a thread may block for any time, since it waits for no other program."""

_local = threading.local()
"""Holds the `WorkerThread` of the calling thread."""


def current_worker() -> WorkerThread | None:
    """Return the calling thread, if it takes turns with a simulation."""
    return getattr(_local, "worker", None)


def is_in_blocking_io(thread: threading.Thread) -> bool:
    """Return whether a thread waits for a real socket or subprocess, which may take any time."""
    packages = (package_of(frame) for frame in frames_of(thread))
    return next((each for each in packages if each != "sim"), "") in _BLOCKING_IO


class WorkerThread:
    """One blocking call. It runs in no simulated time until it ends, sleeps or calls its loop.

    Args:
        nursery: Runs what the thread waits for. Cancelling it unwinds the thread.
        deliver: Receives the call's `outcome.Outcome` in the loop's thread.
        on_stuck: Receives the line at which the thread blocks, if that seems to have no end.
    """

    def __init__(
        self,
        loop: GuestLoop,
        nursery: trio.Nursery,
        deliver: Callable[[Any], None],
        on_stuck: Callable[[str], object] | None,
    ) -> None:
        self.has_called_loop = False
        """Whether the thread has scheduled a callback on an asyncio loop."""
        self._loop = loop
        self._nursery = nursery
        self._deliver = deliver
        self._on_stuck = on_stuck
        self._thread = threading.current_thread()
        self._own_thread: threading.Thread | None = None
        self._to_loop: SimpleQueue[Callable[[], object]] = SimpleQueue()
        """The call that the loop must make when it gets the turn back."""
        self._to_thread: SimpleQueue[Any] = SimpleQueue()
        self._overdue = RealWait(self._poll, self._line, self._give_up)
        self._cancellations = 0
        self._is_waiting = False
        self._is_abandoned = False
        self._wait_scope = trio.CancelScope()
        self._interruption: BaseException | None = None

    @property
    def is_waiting(self) -> bool:
        """Whether the thread has given up its turn, and goes on only if the loop does."""
        return self._is_waiting

    def start(self, work: Callable[[], Any], submit: Callable[..., object] | None = None) -> None:
        """Give the turn to a new thread, or to a free one of the executor that has `submit`."""
        if submit:
            Context().run(submit, self._perform, work)
        else:
            self._own_thread = threading.Thread(
                target=self._perform, args=(work,), name="simulated worker", daemon=True
            )
            Context().run(self._own_thread.start)
        self._await_turn()

    # --- in the worker thread -------------------------------------------------------------------

    def wait[T](self, task: Callable[[], Awaitable[T]]) -> T:
        """Block while a trio function runs, and return its result or raise `CallCancelled`."""
        result: T = self.get(partial(copy_context().run, self._start_task, task)).unwrap()
        return result

    def get(self, then: Callable[[], object] = lambda: None) -> Any:
        """Give the turn to the loop, and return its answer. trio takes this object for a queue."""
        if self._is_abandoned and self._cancellations < CANCELLATIONS_MAX:
            self._cancellations += 1
            raise CallCancelled
        self._to_loop.put(then)
        return self._to_thread.get()

    def _perform(self, work: Callable[[], Any]) -> None:
        self._thread = self._loop.real_waits.active_thread = threading.current_thread()
        _local.worker = self
        result = outcome.capture(work)
        _local.worker = None
        self._to_loop.put(partial(self._finish, result))

    # --- in the loop's thread -------------------------------------------------------------------

    def put_nowait(self, answer: Any) -> None:
        """Give the turn back to the thread, with the outcome of what it has waited for."""
        self._loop.real_waits.active_thread = self._thread
        self._to_thread.put(answer)
        self._await_turn()

    def unwind(self) -> None:
        """Raise `CallCancelled` from each `wait` of the thread, until it ends."""
        while self._is_waiting:
            self._is_waiting = False
            self._cancellations += 1
            if self._cancellations > CANCELLATIONS_MAX:
                self._abandon()
                warn_of_stuck_program()
            else:
                self.put_nowait(outcome.Error(CallCancelled()))

    def interrupt(self, error: BaseException) -> None:
        """Raise an exception from the thread's present or next `wait`, as a signal handler can."""
        self._interruption = error
        self._wait_scope.cancel()

    def _start_task(self, task: Callable[[], Awaitable[object]]) -> None:
        self._is_waiting = True
        if not self._cancellations:
            self._nursery.start_soon(self._answer, task)

    async def _answer(self, task: Callable[[], Awaitable[object]]) -> None:
        with trio.CancelScope() as self._wait_scope:
            answer: Any = None if self._interruption else await outcome.acapture(task)
        if self._interruption:
            answer = outcome.Error(self._interruption)
            self._interruption = None
        if trio.current_effective_deadline() < 0:  # The program has ended.
            self.unwind()
        elif self._is_waiting:
            self._is_waiting = False
            self.put_nowait(answer)

    def _finish(self, result: Any) -> None:
        if self._own_thread:
            self._own_thread.join()
        self._deliver(result)

    def _await_turn(self) -> None:
        """Wait for the thread. If it only blocks, it may need another task, so go on beside it."""
        timer = IdleTimer()
        try:
            while not self._take_turn(GRACE_S):
                self._loop.check_interrupt()
                if timer.has_reached(real_waits.STANDSTILL_S):
                    self._loop.real_waits.open.append(self._overdue)
                    return
        except KeyboardInterrupt:  # The loop raises it again after this step.
            self._abandon()
            interrupt_thread(self._thread)
            self._thread.join(GRACE_S)
        finally:
            self._loop.real_waits.active_thread = threading.current_thread()

    def _take_turn(self, timeout_s: float) -> bool:
        try:
            then = self._to_loop.get(timeout=timeout_s)
        except Empty:
            return False
        self._loop.real_waits.close(self._overdue)
        then()
        return True

    def _poll(self) -> bool:
        if self._cancellations or self._nursery.cancel_scope.cancel_called or self._loop.is_closing:
            self._abandon()
        else:
            self._take_turn(0)
        return True

    def _line(self) -> str:
        return user_line(frames_of(self._thread))

    def _give_up(self) -> None:
        if self._on_stuck and self._thread.is_alive() and not is_in_blocking_io(self._thread):
            self._on_stuck(self._line())
            self._abandon()

    def _abandon(self) -> None:
        self._is_abandoned = True
        self._loop.real_waits.close(self._overdue)
        self._deliver(outcome.Error(CallCancelled()))
