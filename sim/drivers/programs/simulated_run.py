"""`SimulatedRun`, a program in simulated time with its threads, subprocesses and sockets."""

import linecache
import math
import os
import socket
import stat
import subprocess
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from concurrent.futures import Executor, ThreadPoolExecutor
from contextlib import AsyncExitStack, contextmanager
from contextvars import Context, copy_context
from functools import partial
from types import CodeType, FrameType
from typing import Any
from weakref import WeakKeyDictionary, WeakSet

import trio

from meshd.client.aio import async_mesh_on
from meshd.client.machine import ClientMachine
from meshd.client.mesh import mesh_on
from meshd.host.adapters.private_parts import size_of
from protocols.types import Instant
from sim.drivers.programs import real_waits
from sim.drivers.programs.aligned_sleeps import calling_frame, lateness_of
from sim.drivers.programs.asyncio_loop import ProgramLoop
from sim.drivers.programs.guest_loop import GuestLoop
from sim.drivers.programs.local_ports import is_local, peer_of, port_of
from sim.drivers.programs.process_state import ProcessState
from sim.drivers.programs.program_run import CURRENT_RUN, NodeProgram, ProgramRun, Wakeup
from sim.drivers.programs.real_waits import IdleTimer, RealWait
from sim.drivers.programs.resident_sandbox import ResidentSandbox
from sim.drivers.programs.user_lines import awaiting_frames, frames_of, user_line
from sim.drivers.programs.worker_threads import WorkerThread, current_worker, is_in_blocking_io
from sim.engine.host import Host
from sim.scenario.errors import UnsupportedWait

__tracebackhide__ = True  # pytest then shows a user's frames without these between them.


WORKER_THREADS_MAX = 40
"""Maximum number of worker threads that one program runs at once, as in a trio run of its own."""

CLOCK_READS_MAX = 1_000_000
"""Number of readings of one instant from which a long standstill counts as polling the clock."""

READERS_MAX = 1_000
"""Number of readings of one instant whose callers are noted, to recognise an aligned sleep."""

LOOP_CONDITIONS_MAX = 20
"""Number of readings in `while` conditions that count as polling, once a standstill is long.

A single one may only follow a long computation.
"""

OUTSIDE_SOCKET = (
    "a simulated program cannot await a socket that leads outside: make a blocking call, which "
    'takes no simulated time, or use driver="real"'
)
"""The refusal of a wait whose real duration would become an arbitrary simulated one."""

OWN_THREAD = (
    "a thread that runs in real time cannot call or wake a simulated program: start it with "
    '`to_thread` of asyncio or trio, spawn it as a program of its own, or use driver="real"'
)
"""The refusal of a call that would arrive at an arbitrary simulated time."""

ENDLESS_BLOCK = (
    "this call blocks while simulated time stands still, so it may never end: wait with `await`, "
    "or in a worker thread with threading.Event or queue.Queue, and hold no lock while you sleep. "
    "If it is only slow, pass real_clock=True to `spawn`"
)
"""The refusal of a blocking wait for something that needs simulated time to pass."""

ENDLESS_PROCESS = (
    "simulated time stands still while a subprocess is awaited, and this one neither ends nor "
    "computes: await only its answers, call it with subprocess.run and a timeout, or use "
    'driver="real"'
)
"""The refusal of a wait for a long-lived or hanging subprocess."""

BUSY_POOL = (
    "a thread pool is shut down while a call of `run_in_executor` needs the event loop to go on: "
    "await the call first, or use `await asyncio.to_thread(pool.shutdown)`"
)
"""The refusal of a `shutdown` that would block the loop, or lose calls that have not begun."""

THREAD_OWNERS: WeakKeyDictionary[threading.Thread, SimulatedRun] = WeakKeyDictionary()
"""The run that has started each thread which does not take turns."""


class SimulatedRun(ProgramRun):
    """A run beside a simulated node. Whatever is real takes no time in it, or is refused."""

    nursery: trio.Nursery
    """The tasks that wait on behalf of the program's threads and of its asyncio loop."""

    def __init__(
        self, program: NodeProgram, loop: GuestLoop, host: Host, machine: ClientMachine
    ) -> None:
        super().__init__(program)
        self.sandbox: ResidentSandbox | None = None
        """The limits of what a resident program may reach, or None if there are none."""
        self.loop = loop
        self.limiter = trio.CapacityLimiter(WORKER_THREADS_MAX)
        self.process: ProcessState | None = None
        """The state that the program does not share with the simulation, if it has any."""
        self._host = host
        self._has_ended = False
        self._machine = machine
        self._asyncio: ProgramLoop | None = None
        self._asyncio_wait: RealWait | None = None
        self._executors: WeakKeyDictionary[Executor, trio.CapacityLimiter] = WeakKeyDictionary()
        self.closed_pools: WeakSet[Executor] = WeakSet()
        """The thread pools that were shut down without cancelling their queued calls."""
        self._workers: list[WorkerThread] = []
        self._pools: dict[WorkerThread, Executor | None] = {}
        self._processes: list[subprocess.Popen[Any]] = []
        self._threads: dict[threading.Thread, tuple[Instant, str]] = {}
        """The instant and the line at which the program has started each thread of its own."""
        self._read_at: Instant | None = None
        self._readers: set[CodeType] = set()
        """The user's functions that have read a clock at the instant `_read_at`."""
        self.caches: dict[int, tuple[object, float]] = {}
        """The caches with a real timer and the `monotonic` time of their first hits, by id."""
        self._reads = 0
        self._loop_conditions = 0
        self._review_at = 0.0

    # --- life cycle -----------------------------------------------------------------------------

    async def _call(self) -> Any:
        trio.lowlevel.add_instrument(_CONTEXT_SWITCH)
        try:
            async with trio.open_nursery() as self.nursery:
                try:
                    result = await self._call_in_style()
                finally:
                    self._has_ended = True
                    self.nursery.cancel_scope.cancel()
        except BaseException:
            self._kill_processes()
            raise
        return result

    async def _call_in_style(self) -> Any:
        connect = mesh_on if self.program.style == "plain" else async_mesh_on
        function = partial(self.program.function, connect(self._machine))
        if self.program.style == "plain":
            return await self.in_thread(function, None)
        if self.program.style == "trio":
            return await function()
        loop = self._asyncio = ProgramLoop(self)
        loop.set_exception_handler(self.on_asyncio_error)
        try:
            return await loop.run(function())
        finally:
            if self._asyncio_wait:
                self.loop.real_waits.close(self._asyncio_wait)
            for error in loop.unseen_errors():
                self._on_unseen(error)

    def _on_unseen(self, error: BaseException) -> None:
        """Report a task's error. A program that was cut short might still have handled it."""
        if self._is_imposed(error):
            return
        if self.is_cancelled and not isinstance(error, AssertionError):
            frames = [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
            self.warn(f"a task that nobody has awaited raised {error!r}", user_line(frames[::-1]))
        else:
            self.on_task_error(error)

    def cancel(self) -> None:
        super().cancel()
        if self.has_crashed:
            self._kill_processes()

    def refuse(self, message: str, line: str = "") -> UnsupportedWait:
        """Stop the simulation from any thread, and cancel the program."""
        error = UnsupportedWait(f"{line or self.line()}: {message}")
        if self.is_on_loop or current_worker():
            self.fail(error)
        else:
            self.loop.call_soon(partial(self.fail, error))
        self.loop.call_soon(self.cancel)
        return error

    def _frames(self) -> Iterator[FrameType]:
        yield from super()._frames()
        if self._asyncio:
            yield from self._asyncio.frames()

    def line_of_task(self, task: trio.lowlevel.Task) -> str:
        """Return the line at which one of the program's trio tasks waits. Any thread may ask."""
        return user_line(self._asyncio.frames() if self._asyncio else awaiting_frames(task.coro))

    # --- clocks ---------------------------------------------------------------------------------

    def times(self) -> tuple[Instant, Instant]:
        return self.loop.now, self._host.local_time(self.loop.now)

    def time_ns(self) -> Instant:
        self.count_reading()
        return super().time_ns()

    def monotonic(self) -> float:
        return self.loop.current_time()

    def count_reading(self) -> None:
        """Note that the program reads a clock, and refuse a loop that waits for it to move."""
        self._reads += 1
        if self._read_at != self.loop.now:
            self._read_at = self.loop.now
            self._readers.clear()
            self._reads = 0
            self._loop_conditions = 0
            self._review_at = time.perf_counter() + real_waits.STANDSTILL_S
        elif time.perf_counter() > self._review_at:
            self._review_at += real_waits.REAL_POLL_S
            self._loop_conditions += _is_in_loop_condition()
            if self._reads > CLOCK_READS_MAX or self._loop_conditions >= LOOP_CONDITIONS_MAX:
                raise self.refuse(
                    "this loop polls a clock that stands still until the program sleeps: await a "
                    "sleep in it, or time real work with time.perf_counter"
                )
        if self._reads < READERS_MAX and (reader := calling_frame()):
            self._readers.add(reader.f_code)

    def lateness_of(self, seconds: float) -> float:
        """Return the time to add to a sleep of the calling code: 0, unless it is aligned."""
        return lateness_of(seconds, self._readers if self._read_at == self.loop.now else ())

    # --- threads --------------------------------------------------------------------------------

    @property
    def is_on_loop(self) -> bool:
        """Whether the calling thread is that of the event loop."""
        return threading.current_thread() is self.loop.thread

    def can_block(self) -> bool:
        return current_worker() is not None

    def block(self, wakeup: Wakeup, timeout_s: float | None) -> None:
        worker = current_worker()
        assert worker is not None
        scope = trio.CancelScope()
        wakeup.on_release = partial(self.call_in_loop, scope.cancel)
        limit_s = math.inf if timeout_s is None else timeout_s + self.lateness_of(timeout_s)

        async def sleep() -> None:
            with scope:
                # Even the shortest wait takes time, so that a loop of them cannot stop the clock.
                await trio.sleep(max(limit_s, 1e-6))

        if not wakeup.is_released:
            worker.wait(sleep)

    def new_worker(self, deliver: Callable[[Any], None]) -> WorkerThread:
        on_stuck = None if self.program.has_real_clock else partial(self.refuse, ENDLESS_BLOCK)
        return WorkerThread(self.loop, self.nursery, deliver, on_stuck)

    async def in_thread[T](self, work: Callable[[], T], executor: Executor | None) -> T:
        """Make a blocking call in a worker thread, which a cancellation does not end."""
        if executor and not isinstance(executor, ThreadPoolExecutor):
            future = Context().run(executor.submit, work)
            return await self.in_thread(partial(Context().run, future.result), None)
        limiter = self.limiter
        if isinstance(executor, ThreadPoolExecutor):
            limiter = self._executors.setdefault(executor, trio.CapacityLimiter(size_of(executor)))
        send, receive = trio.open_memory_channel[Any](1)
        async with limiter:
            if executor in self.closed_pools:
                raise self.refuse(BUSY_POOL)
            worker = self.new_worker(send.send_nowait)
            worker.start(partial(copy_context().run, work), executor.submit if executor else None)
            self._workers.append(worker)
            self._pools[worker] = executor
            with trio.CancelScope(shield=True):
                ending = await receive.receive()
            self._workers.remove(worker)
            del self._pools[worker]
        result: T = ending.unwrap()
        return result

    def await_pool(self, pool: Executor) -> None:
        """Let a pool's calls of `in_thread` end before its threads are joined, or refuse to."""
        if not any(each is pool and worker.is_waiting for worker, each in self._pools.items()):
            return
        worker = current_worker()
        if worker is None:
            raise self.refuse(BUSY_POOL)
        limiter = self._executors[pool]

        async def drain() -> None:
            async with AsyncExitStack() as tokens:
                for _ in range(int(limiter.total_tokens)):
                    await limiter.acquire_on_behalf_of(borrower := object())
                    tokens.callback(limiter.release_on_behalf_of, borrower)

        worker.wait(drain)

    def block_loop(self, attempt: Callable[[float], object]) -> None:
        """Block the loop until an attempt with a real timeout succeeds, or seems never to."""
        timer = IdleTimer()
        while not attempt(real_waits.IDLE_WAIT_MAX_S / 8):
            is_idle = timer.has_reached(real_waits.IDLE_WAIT_MAX_S)
            if is_idle and not any(map(is_in_blocking_io, self._threads)):
                raise self.refuse(ENDLESS_BLOCK)

    def unwind_threads(self) -> None:
        """End the threads of `in_thread`, before the cleanup of a task can join one of them."""
        for worker in self._workers:
            worker.unwind()

    def call_in_loop(self, function: Callable[[], object]) -> None:
        """Have the loop's thread call a function at this instant, if the calling thread may ask."""
        thread = threading.current_thread()
        if thread is self.loop.thread:
            function()
            return
        self.loop.call_soon(function)
        if worker := current_worker():
            worker.has_called_loop = True
        elif thread is self.program.caller:  # The simulation is between two calls.
            self.loop.wake()
        elif CURRENT_RUN.get() is None:
            self.check_own_thread()

    def check_own_thread(self) -> None:
        """Stop the run if time has passed since the calling thread, which takes no turns, began."""
        started_at, line = self._threads.get(threading.current_thread(), (None, ""))
        if started_at != self.loop.now and not self._has_ended:
            self.refuse(OWN_THREAD, line)

    @property
    def has_own_threads(self) -> bool:
        return any(thread.is_alive() for thread in self._threads)

    def add_thread(self, thread: threading.Thread) -> None:
        """Follow a thread that the program is about to start."""
        self._threads = {each: start for each, start in self._threads.items() if each.is_alive()}
        self._threads[thread] = (self.loop.now, self.line())
        THREAD_OWNERS[thread] = self
        self._await_helper("thread", thread.is_alive)

    # --- subprocesses and sockets ---------------------------------------------------------------

    @property
    def has_processes(self) -> bool:
        return any(process.poll() is None for process in self._processes)

    def add_process(self, process: subprocess.Popen[Any]) -> None:
        """Follow a subprocess that the program has started."""
        self._processes = [*(each for each in self._processes if each.returncode is None), process]
        self._await_helper("process", lambda: process.poll() is None)

    def _await_helper(self, kind: str, is_alive: Callable[[], bool]) -> None:
        """Hold time briefly for a thread or process, and warn if it lives on as time passes."""
        waits = self.loop.real_waits
        until = time.perf_counter() + real_waits.HELPER_GRACE_S
        started_at = self.loop.now
        line = self.line()

        def poll() -> bool:
            if not is_alive():
                waits.close(wait)
                return False
            if self.loop.now != started_at:
                waits.close(wait)
                self.warn(f"this {kind} runs on in real time, so a seed may not repeat", line)
            return time.perf_counter() < until

        wait = RealWait(poll, lambda: line)
        waits.open.append(wait)
        waits.on_helper_started()

    def _kill_processes(self) -> None:
        for process in self._processes:
            process.kill()
            process.wait()

    def _give_up_processes(self, line: Callable[[], str]) -> None:
        self.refuse(ENDLESS_PROCESS, line())
        self._kill_processes()

    def check_descriptor(self, descriptor: int) -> bool:
        """Refuse a socket that leads outside, and return whether a subprocess may serve it."""
        if not stat.S_ISSOCK(os.fstat(descriptor).st_mode):
            return True
        ports = self.loop.real_waits.ports
        channel = socket.socket(fileno=descriptor)
        try:
            peer = peer_of(channel)
            if not peer:  # Without an address it is one of a pair, and with None it has no peer.
                return peer is not None
            if ports.is_inside(channel):
                return False
            if channel.type == socket.SOCK_DGRAM:
                is_outside = ports.leads_outside(peer, channel.type)
            else:
                is_outside = not is_local(peer) or port_of(peer) not in ports.used
        finally:
            channel.detach()
        if is_outside:
            raise self.refuse(OUTSIDE_SOCKET)
        return False

    @contextmanager
    def awaiting(self, descriptor: int) -> Iterator[None]:
        """Poll a descriptor that a trio task awaits, and hold time if a subprocess may serve it."""
        may_be_process = self.check_descriptor(descriptor)
        line = partial(str, self.line())

        def poll() -> bool:
            return may_be_process and self.has_processes

        wait = RealWait(poll, line, partial(self._give_up_processes, line))
        self.loop.real_waits.open.append(wait)
        try:
            yield
        finally:
            self.loop.real_waits.close(wait)

    def watch_asyncio(self) -> None:
        """Poll the asyncio loop from now on, because it has descriptors or subprocesses."""
        if (loop := self._asyncio) and not self._asyncio_wait:

            def line() -> str:
                return user_line(loop.frames())

            self._asyncio_wait = RealWait(loop.poll, line, partial(self._give_up_processes, line))
            self.loop.real_waits.open.append(self._asyncio_wait)


class _ContextSwitch(trio.abc.Instrument):
    """Notes each step of a program, and enters its `ProcessState` for the step.

    A step includes the turns of the program's threads.
    """

    def before_task_step(self, task: trio.lowlevel.Task) -> None:
        if (run := task.context.get(CURRENT_RUN)) and isinstance(run, SimulatedRun) and run.process:
            run.process.enter()

    def after_task_step(self, task: trio.lowlevel.Task) -> None:
        if (run := task.context.get(CURRENT_RUN)) and isinstance(run, SimulatedRun):
            run.loop.real_waits.last_step = (
                None if run.has_crashed else partial(run.line_of_task, task)
            )
            if run.process:
                run.process.leave()


_CONTEXT_SWITCH = _ContextSwitch()
"""The only instance, which trio adds to a run once however often it is asked."""


def calling_run(caller: FrameType) -> SimulatedRun | None:
    """Return the run of the calling task or worker thread, if it is in simulated time."""
    run = CURRENT_RUN.get()
    return run if isinstance(run, SimulatedRun) else None


def owning_run(caller: FrameType) -> SimulatedRun | None:
    """Return what `calling_run` does, or the run that has started the calling thread."""
    return calling_run(caller) or THREAD_OWNERS.get(threading.current_thread())


def _is_in_loop_condition() -> bool:
    """Return whether the user's code is at a line that begins with `while`."""
    frames = (each for each in frames_of(threading.current_thread()) if user_line([each]))
    lines = (linecache.getline(each.f_code.co_filename, each.f_lineno) for each in frames)
    return next(lines, "").lstrip().startswith("while ")
