"""A trio event loop that runs inside the heap driver's event queue, in trio's guest mode.

Streams and model serving are trio tasks in the daemon. This loop lets the same tasks run beside
simulated nodes: the simulator owns the time, and steps trio until all its tasks are waiting.
"""

import math
import threading
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

import outcome
import trio

from meshd.host.adapters.private_trio import entry_queue_of
from protocols.types import SECOND, Instant
from sim.drivers.clocks import SimClock
from sim.drivers.programs.real_waits import RealWait, RealWaits
from sim.engine.simulator import Simulator

_NEVER_S = 100 * 365 * 86_400
"""Time on trio's clock from which a deadline counts as infinite, and gets no step."""


class GuestLoop(SimClock):
    """A deterministic trio run whose clock is the time of a `Simulator`.

    The loop is stepped only when a task is ready or a deadline is due, or to poll `real_waits`.
    A task that waits for something real must enter that in `real_waits`. A thread can have only one
    trio run at a time, so `close` must be called. An exception of a task is raised from the
    simulator's `run_until`.
    """

    _seconds_max = math.inf  # The simulator keeps the exact time, so trio's may become coarse.

    def __init__(self, simulator: Simulator) -> None:
        super().__init__(simulator.seed)
        self._simulator = simulator
        self._epoch = simulator.now
        self._tick: Callable[[], object] | None = None
        """The callback that runs trio's next batch of tasks, or None during one and at the end."""
        self._result: Any = None
        self._is_idle = False
        self._deadline = math.inf
        self._step_at: Instant | None = None
        self._queued_steps: set[Instant] = set()
        """The instants of all steps in the simulator's queue, including superseded ones."""
        self.real_waits = RealWaits()
        self.is_closing = False
        """Whether the programs are being ended, so that no blocked thread is waited for."""
        self.check_interrupt: Callable[[], None] = lambda: None
        """A callback that raises `KeyboardInterrupt` if another thread has received Ctrl-C."""

    def start(self) -> None:
        """Start the trio run."""
        trio.lowlevel.start_guest_run(
            self._main,
            run_sync_soon_threadsafe=lambda tick: setattr(self, "_tick", tick),
            done_callback=lambda result: setattr(self, "_result", result),
            host_uses_signal_set_wakeup_fd=True,
            clock=self,
        )
        self.thread = self.real_waits.active_thread = threading.current_thread()
        self.token = trio.lowlevel.current_trio_token()
        self._calls_from_threads = entry_queue_of(self.token)
        self.run_until_idle()

    @property
    def now(self) -> Instant:
        return self._simulator.now

    def call_soon(self, function: Callable[[], object]) -> None:
        """Have the loop call a function in its present or next step. Any thread may ask."""
        with suppress(trio.RunFinishedError):
            self._calls_from_threads.run_sync_soon(function)

    async def _main(self) -> None:
        async with trio.open_nursery() as self._nursery:
            await trio.sleep_forever()

    def task_scheduled(self, task: trio.lowlevel.Task) -> None:
        """Schedule a step if a task has become ready outside the loop. trio calls this hook."""
        if self._tick is not None:
            self.wake()

    def notice_threads(self) -> None:
        """Heed Ctrl-C and the calls of other threads, which cannot schedule a step themselves."""
        self.check_interrupt()
        if self._calls_from_threads.size():  # In the main thread, trio also queues Ctrl-C here.
            self.wake()

    def notice_caller(self) -> None:
        """Heed what the user has done between two calls, such as writing to a program's socket."""
        if self.real_waits.open or self._calls_from_threads.size():
            self.wake()

    def spawn(self, task: Callable[[], Awaitable[None]]) -> None:
        """Start a task at the current simulated time."""
        self.wake()
        self._nursery.start_soon(task)

    def wake(self) -> None:
        """Set trio's clock and schedule a step. Call this before touching trio from outside."""
        self._set_time()
        self._schedule_step(self._simulator.now)

    @property
    def is_running(self) -> bool:
        """Whether the trio run has started, and neither `close` nor an exception has ended it."""
        return self._tick is not None

    def close(self) -> None:
        """Cancel all tasks, and end the trio run."""
        if self._tick is not None:
            self._nursery.cancel_scope.cancel()
        while self._tick is not None:  # trio idles once, while it finalises async generators.
            self.run_until_idle()

    def deadline_to_sleep_time(self, deadline: float) -> float:
        """Note that no task can run before `deadline`. Return 0, so that trio never blocks."""
        self._is_idle = deadline > self.current_time()
        self._deadline = deadline
        return 0.0

    def run_thread(
        self, work: Callable[[], Any], deliver: Callable[[Any], None], name: str | None
    ) -> None:
        """Do the work in a new thread, because those of trio's cache would outlive the loop."""
        thread = threading.Thread(
            target=lambda: deliver(outcome.capture(work)), name=name, daemon=True
        )
        thread.start()
        thread.join(self.patience_s)

        def poll() -> bool:
            if not (is_alive := thread.is_alive()):
                self.real_waits.close(wait)
            return is_alive

        if thread.is_alive():
            self.real_waits.open.append(wait := RealWait(poll, lambda: ""))

    def _deadline_at(self) -> Instant:
        # After 48 days a float's error reaches a nanosecond, and no timer may fire early.
        margin_ns = int(2 * math.ulp(self._deadline) * SECOND)
        return self._epoch + round(self._deadline * SECOND) + margin_ns

    def _set_time(self) -> None:
        now = self._simulator.now
        is_due = self._deadline < _NEVER_S and self._deadline_at() <= now
        self._advance(now - self._epoch, self._deadline if is_due else 0.0)

    def _schedule_step(self, at: Instant) -> None:
        if self._step_at is None or at < self._step_at:
            self._step_at = at
            if at not in self._queued_steps:
                self._queued_steps.add(at)
                self._simulator.schedule(at, self._step, (at,))

    def _step(self, at: Instant) -> None:
        self._queued_steps.remove(at)
        if at == self._step_at:  # An earlier step supersedes a later one.
            self._step_at = None
            self._set_time()
            self.run_until_idle()
            if self._deadline < _NEVER_S:
                self._schedule_step(self._deadline_at())
            if self.real_waits.open:
                # A poll in each second would take most of the CPU time of an idle day.
                self._schedule_step(at + max(SECOND, (at - self._epoch) // 1_000))

    def run_until_idle(self) -> None:
        """Run tasks at the current time until all of them wait for simulated time to pass."""
        self._run_tasks()
        while self.real_waits.open and self.is_running:
            is_held = self.real_waits.poll()
            self._polled = True
            self._run_tasks()  # trio polls its descriptors at the end of a batch,
            self._run_tasks()  # and wakes their tasks in the next.
            if is_held:
                self.real_waits.hold(is_idle=self._polled)
            elif self._polled:
                return

    def _run_tasks(self) -> None:
        self._is_idle = False
        while self._tick is not None and (not self._is_idle or self._calls_from_threads.size()):
            self.check_interrupt()
            tick = self._tick
            self._tick = None
            self._is_idle = False
            tick()
        if self._tick is None and (result := self._result):
            self._result = None
            try:
                result.unwrap()
            except BaseExceptionGroup as group:
                raise _first_leaf(group) from None


def _first_leaf(error: BaseException) -> BaseException:
    """Return the first exception in a possibly nested exception group."""
    return _first_leaf(error.exceptions[0]) if isinstance(error, BaseExceptionGroup) else error
