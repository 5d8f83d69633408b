"""The private parts of anyio that the simulator needs, and the only module that reaches them.

Under asyncio, anyio starts worker threads of its own and has no hook for them. `pyproject.toml`
therefore gives it an upper bound. Check this module before you raise that bound.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager

import anyio
from anyio._backends._asyncio import AsyncIOBackend
from anyio._core._eventloop import claim_worker_thread, threadlocals

THREAD_RUNNER = (AsyncIOBackend, "run_sync_in_worker_thread")
"""The class and name of the method that performs `anyio.to_thread.run_sync` under asyncio."""


@contextmanager
def as_anyio_worker(loop: asyncio.AbstractEventLoop, scope: anyio.CancelScope) -> Iterator[None]:
    """Let the current thread use `anyio.from_thread`, as a worker of a task in a cancel scope."""
    with claim_worker_thread(AsyncIOBackend, loop):
        threadlocals.current_cancel_scope = scope
        yield
