"""Runs blocking calls in threads, even while the kernel refuses to start any."""

import queue
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Any, cast

import outcome
import trio

from meshd.host.adapters.private_trio import start_threads_with

RESERVED_THREADS = 3
"""Number of threads that a daemon keeps. One may wait for a commit and one for a blob."""


class ThreadReserve:
    """Threads that take the blocking calls for which the kernel refuses a new thread.

    trio ends a thread after ten idle seconds, and raises `RuntimeError` if it cannot start one.
    With a reserve, such a call only waits for its turn. That includes the calls of libraries.
    """

    def __init__(self) -> None:
        self._waiting: queue.SimpleQueue[tuple[Callable[[], Any], Callable[[Any], None]]]
        self._waiting = queue.SimpleQueue()

    def install(self) -> None:
        """Start the reserve's threads, and put it behind every `trio.to_thread` of this process."""
        with suppress(RuntimeError):  # A smaller reserve is better than no daemon.
            for _ in range(RESERVED_THREADS):
                threading.Thread(target=self._serve, name="reserve", daemon=True).start()
        start_threads_with(self.start)

    def start(
        self, call: Callable[[], Any], deliver: Callable[[Any], None], name: str | None = None
    ) -> None:
        """Do what `trio.lowlevel.start_thread_soon` does, but never fail for lack of a thread."""
        with suppress(queue.Empty):
            while True:
                try:
                    trio.lowlevel.start_thread_soon(call, deliver, name)
                except RuntimeError:
                    self._waiting.put((call, deliver))
                    return
                # The reserve may be stuck in long calls, and the kernel grants threads again.
                call, deliver = self._waiting.get_nowait()

    def _serve(self) -> None:
        while True:
            call, deliver = self._waiting.get()
            deliver(outcome.capture(call))
            del call, deliver  # They may hold large buffers.


async def run_in_thread[T](call: Callable[..., T], *arguments: object) -> T:
    """Return the result of a blocking call, like `trio.to_thread.run_sync`.

    trio's limit on threads does not apply, because acquiring it lets all other tasks run before the
    thread starts. The caller must therefore make only one such call at a time.
    """
    limiter = cast("trio.CapacityLimiter", _NoLimit())
    return await trio.to_thread.run_sync(call, *arguments, limiter=limiter)


class _NoLimit:
    """The interface that trio requires of a limiter, without any waiting."""

    async def acquire_on_behalf_of(self, borrower: object) -> None:
        """Admit the borrower at once."""

    def release_on_behalf_of(self, borrower: object) -> None:
        """Do nothing, since nothing was acquired."""
