"""Runs an asyncio program inside one trio task, so that it shares trio's clock and order.

asyncio has no public way to take one step of a loop, so this module uses its private parts.
"""

from __future__ import annotations

import asyncio
import ctypes
import math
import selectors
import sys
from asyncio import unix_events
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from concurrent.futures import Executor
from functools import partial
from itertools import count
from types import FrameType
from typing import TYPE_CHECKING, Any, Protocol
from weakref import WeakSet, WeakValueDictionary

import outcome
import sniffio
import trio

from meshd.host.adapters.private_parts import (
    awaits_future,
    exit_callback_of,
    has_unseen_error,
    is_subprocess_awaited,
)
from sim.drivers.programs.interrupts import CANCELLATIONS_MAX, IS_IN_PROGRAM, warn_of_stuck_program
from sim.drivers.programs.program_run import CURRENT_RUN
from sim.drivers.programs.user_lines import awaiting_frames

if TYPE_CHECKING:
    from typing import Any as _BaseLoop  # The private parts have no types.
else:
    _BaseLoop = asyncio.SelectorEventLoop

__tracebackhide__ = True  # pytest then shows a user's frames without these between them.


class LoopOwner(Protocol):
    """The run of the program that a `ProgramLoop` belongs to."""

    nursery: trio.Nursery
    closed_pools: WeakSet[Executor]

    def monotonic(self) -> float: ...
    def call_in_loop(self, function: Callable[[], object]) -> None: ...
    def check_descriptor(self, descriptor: int) -> bool: ...
    def unwind_threads(self) -> None: ...
    def watch_asyncio(self) -> None: ...
    async def in_thread[T](self, work: Callable[[], T], executor: Executor | None) -> T: ...


class ProgramLoop(_BaseLoop):  # type: ignore[misc]
    """An event loop that never blocks. Its trio task waits for its timers instead."""

    def __init__(self, owner: LoopOwner) -> None:
        self._owner = owner
        self._waiting = trio.CancelScope()
        self._has_ended = False
        self._numbers = count()
        self._tasks: WeakValueDictionary[int, asyncio.Task[Any]] = WeakValueDictionary()
        self._pending: dict[asyncio.Task[Any], None] = {}
        self._processes: list[Any] = []
        """The transports of the subprocesses that have not exited."""
        super().__init__(_InstantSelector(owner))

    # --- for the program's run ------------------------------------------------------------------

    async def run[T](self, program: Coroutine[Any, Any, T]) -> T:
        """Do what `asyncio.run` does. If trio cancels this, the tasks' cleanup gets no time."""
        main = self.main = self.create_task(program)
        try:
            await self._run_until(main.done)
            if main.cancelled() or main.exception() is None:
                self._cancel_tasks()
                await self._run_until(lambda: not self._pending)
        finally:
            self._unwind()
            if main.done() and not main.cancelled():
                main.result()  # An error of the cleanup takes the place of trio's cancellation.
        return main.result()

    def start_in_trio[T](self, function: Callable[[], Awaitable[T]]) -> asyncio.Future[T]:
        """Return a future for a new trio task. Cancelling the future cancels the task."""
        future: asyncio.Future[T] = self.create_future()
        scope = trio.CancelScope()
        future.add_done_callback(lambda _: scope.cancel())

        async def perform() -> None:
            with scope:
                result: Any = await outcome.acapture(function)
                if future.done() or trio.current_effective_deadline() < 0:
                    future.cancel()
                elif isinstance(result, outcome.Value):
                    future.set_result(result.value)
                else:
                    future.set_exception(result.error)

        self._owner.nursery.start_soon(perform)
        return future

    def poll(self) -> bool:
        """Notice ready descriptors and ended subprocesses; return whether one is still awaited."""
        for transport in tuple(self._processes):
            if (code := transport.get_extra_info("subprocess").poll()) is not None:
                self._processes.remove(transport)
                self.call_soon(exit_callback_of(transport), code)
        if self._selector.select():
            self._waiting.cancel()
        return any(map(is_subprocess_awaited, self._processes))

    def frames(self) -> Iterator[FrameType]:
        """Yield the tasks' frames: first those that await a subprocess, then those that can run."""
        tasks = sorted(tuple(self._pending), key=awaits_future)
        stacks = [list(awaiting_frames(task.get_coro())) for task in tasks]
        stacks.sort(key=lambda stack: not any(map(_is_in_transport, stack)))
        for stack in stacks:
            yield from stack

    def unseen_errors(self) -> list[BaseException]:
        """Return the exceptions of the tasks that the program keeps, but has never awaited."""
        failed = [task for task in self._tasks.values() if has_unseen_error(task)]
        return [error for task in failed if (error := task.exception())]

    async def _run_until(self, condition: Callable[[], bool]) -> None:
        self._step()
        while not condition():
            if self._ready:
                await trio.lowlevel.checkpoint()
            else:
                due = self._scheduled[0].when() if self._scheduled else math.inf
                with trio.CancelScope(deadline=due) as self._waiting:
                    await trio.sleep_forever()
            self._step()

    def _step(self) -> None:
        """Run the callbacks that are ready, as the thread's current loop."""
        hooks = sys.get_asyncgen_hooks()
        sys.set_asyncgen_hooks(self._asyncgen_firstiter_hook, self._asyncgen_finalizer_hook)
        sniffio.thread_local.name = "asyncio"
        asyncio._set_running_loop(self)
        self._clock_resolution = math.ulp(self.time())  # No timer may fire early.
        try:
            self._run_once()
        finally:
            asyncio._set_running_loop(None)
            sniffio.thread_local.name = "trio"
            sys.set_asyncgen_hooks(*hooks)

    def _cancel_tasks(self) -> None:
        for task in tuple(self._pending):
            task.cancel()

    def _unwind(self) -> None:
        """End all tasks, generators and subprocesses without letting time pass, and close."""
        self._owner.unwind_threads()
        self._end_tasks()
        for transport in self._processes:
            transport.close()
        self.create_task(self.shutdown_asyncgens())
        self._step()
        self._step()
        self._end_tasks()
        self._has_ended = True
        self.close()
        if stuck := [task for task in self._pending if not task.done()]:
            # They must never be collected, since they would swallow `GeneratorExit` without end.
            ctypes.pythonapi.Py_IncRef(ctypes.py_object(stuck))
            warn_of_stuck_program("task")

    def _end_tasks(self) -> None:
        for _ in range(CANCELLATIONS_MAX):  # A task may await again in its `finally` block.
            if self._pending or self._ready:
                self._cancel_tasks()
                self._step()

    # --- asyncio's interface --------------------------------------------------------------------

    def time(self) -> float:
        return self._owner.monotonic()

    def is_running(self) -> bool:
        return not self._has_ended

    def call_soon(self, callback: Any, *arguments: Any, context: Any = None) -> Any:
        if self.is_closed():  # A trio task may cancel its future after the program's end.
            return None
        handle = super().call_soon(callback, *arguments, context=context)
        self._write_to_self()
        return handle

    def create_task[T](self, coro: Coroutine[Any, Any, T], **keys: Any) -> asyncio.Task[T]:
        number = next(self._numbers)
        if (context := keys.get("context")) is not None and CURRENT_RUN not in context:
            for variable in (CURRENT_RUN, IS_IN_PROGRAM):  # Or the task would see the real clock.
                context.run(variable.set, variable.get())
        task: asyncio.Task[T]
        if self.get_task_factory():
            task = super().create_task(coro, **keys)
        else:
            task = _NumberedTask(number, coro, loop=self, **keys)
        self._tasks[number] = task
        self._pending[task] = None
        task.add_done_callback(self._pending.pop)
        return task

    def run_in_executor(self, executor: Any, func: Any, *arguments: Any) -> asyncio.Future[Any]:
        work = partial(func, *arguments)
        executor = executor or self._default_executor
        if executor in self._owner.closed_pools:
            executor.submit(work)  # This raises the pool's own error.
        return self.start_in_trio(partial(self._owner.in_thread, work, executor))

    def _write_to_self(self) -> None:
        """Wake the loop's trio task from any thread."""
        if asyncio._get_running_loop() is not self:
            self._owner.call_in_loop(lambda: self._waiting.cancel())

    def _asyncgen_finalizer_hook(self, generator: Any) -> None:
        """Close a dropped generator. The collector may find it in any thread, so wake nothing."""
        if not self.is_closed():
            self._call_soon(self.create_task, (generator.aclose(),), None)

    def _make_self_pipe(self) -> None:
        """Do without the sockets that wake a blocked loop, since there may be 10,000 loops."""

    _close_self_pipe = _make_self_pipe

    async def _make_subprocess_transport(self, *arguments: Any, **keys: Any) -> Any:
        """Start a subprocess without a child watcher, which would report from a thread."""
        connected = self.create_future()
        transport_class = vars(unix_events)["_UnixSubprocessTransport"]
        transport = transport_class(self, *arguments, waiter=connected, **keys)
        self._processes.append(transport)
        self._owner.watch_asyncio()
        await connected
        return transport


class _NumberedTask[T](asyncio.Task[T]):
    """A task whose place in a set, such as those of `asyncio.wait`, is the same in every run."""

    def __init__(self, number: int, coro: Coroutine[Any, Any, T], **keys: Any) -> None:
        self._number = number
        super().__init__(coro, **keys)

    def __hash__(self) -> int:
        return self._number


class _InstantSelector(selectors.PollSelector):
    """A selector that never waits, and refuses the sockets that lead out of the simulation."""

    def __init__(self, owner: LoopOwner) -> None:
        super().__init__()
        self._owner = owner

    def register(self, fileobj: Any, events: int, data: Any = None) -> selectors.SelectorKey:
        self._owner.check_descriptor(fileobj if isinstance(fileobj, int) else fileobj.fileno())
        self._owner.watch_asyncio()
        return super().register(fileobj, events, data)

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        return super().select(0) if self.get_map() else []


def _is_in_transport(frame: FrameType) -> bool:
    return frame.f_globals.get("__name__") in ("asyncio.subprocess", "asyncio.streams")
