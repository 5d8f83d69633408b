"""A pool of threads in which the blocking calls behind a simulated `AsyncMesh` run."""

import threading
from collections.abc import Awaitable, Callable
from contextvars import Context, ContextVar, copy_context
from functools import partial
from queue import SimpleQueue
from typing import Any

import outcome
import trio

from meshd.client.machine import CallCancelled

IDLE_THREADS_MAX = 64
"""Maximum number of threads that are kept for later calls. Any number may be in a call."""

CALLING_THREAD: ContextVar[LockstepThread | None] = ContextVar("calling_thread", default=None)
"""The thread that performs the current call of `AsyncMesh`, if there is one."""


class ClientThreads:
    """The thread pool of one simulation. Only the thread of its loop may use it."""

    def __init__(self) -> None:
        self._idle: list[LockstepThread] = []

    async def run[T](self, call: Callable[[], T]) -> T:
        """Make a blocking call in a free thread, and return its result."""
        thread = self._idle.pop() if self._idle else LockstepThread()
        ending = await thread.run(call)
        if len(self._idle) < IDLE_THREADS_MAX:
            self._idle.append(thread)
        else:
            thread.close()
        return ending.unwrap()

    def close(self) -> None:
        """End the threads, after the loop has ended all calls."""
        while self._idle:
            self._idle.pop().close()


class LockstepThread:
    """Runs blocking calls like coroutines: the thread and the awaiting task take turns."""

    def __init__(self) -> None:
        self._to_task: SimpleQueue[Any] = SimpleQueue()
        """The functions that a call waits for, and then the outcome of the call."""
        self._to_thread: SimpleQueue[Any] = SimpleQueue()
        """A call, and then the outcome of each of those functions. None ends the thread."""
        self._thread = threading.Thread(target=self._serve, name="simulated client", daemon=True)
        Context().run(self._thread.start)  # It is not a thread of the program's own.

    async def run[T](self, call: Callable[[], T]) -> outcome.Outcome[T]:
        """Make a call in the thread, and await whatever it passes to `wait`.

        A call that waits for nothing still lets other tasks run.
        """
        has_waited = False
        context = copy_context()
        context.run(CALLING_THREAD.set, self)
        try:
            self._to_thread.put(partial(context.run, call))
            while callable(message := self._to_task.get()):
                has_waited = True
                self._to_thread.put(await outcome.acapture(message))
            if not has_waited:
                await trio.lowlevel.cancel_shielded_checkpoint()
        except BaseException:  # Ctrl-C can end this task during the thread's turn.
            self._to_thread.put(None)
            raise
        ending: outcome.Outcome[T] = message
        return ending

    def wait[T](self, task: Callable[[], Awaitable[T]]) -> T:
        """Block the thread while its task awaits a function, and return the result."""
        self._to_task.put(task)
        answer: outcome.Outcome[T] | None = self._to_thread.get()
        if answer is None:
            self._to_thread.put(None)  # It also ends later waits, and then the thread.
            raise CallCancelled
        return answer.unwrap()

    def close(self) -> None:
        """End the thread, which must not be in a call."""
        self._to_thread.put(None)
        self._thread.join()

    def _serve(self) -> None:
        while call := self._to_thread.get():
            endings = [outcome.capture(call)]
            # An idle thread must keep nothing alive, and no finalizer may run after its turn.
            del call
            self._to_task.put(endings.pop())
