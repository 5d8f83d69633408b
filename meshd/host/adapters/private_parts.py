"""The private parts of asyncio, threading and pytest that simulating users' programs needs.

The tests of real waits, of program styles and of the pytest plugin fail if one of them changes.
The private parts of trio and anyio are in `private_trio.py` and `private_anyio.py`.
"""

import asyncio
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import Any


def size_of(executor: ThreadPoolExecutor) -> int:
    """Return the number of threads that an executor may have."""
    return executor._max_workers


def has_unseen_error(task: Any) -> bool:
    """Return whether an asyncio task has raised an exception that nobody has retrieved."""
    return bool(task._log_traceback)


def awaits_future(task: Any) -> bool:
    """Return whether an asyncio task is blocked, as opposed to ready for its next step."""
    return task._fut_waiter is not None


def exit_callback_of(transport: Any) -> Callable[[int], None]:
    """Return the function that tells an asyncio transport of its subprocess's exit code."""
    callback: Callable[[int], None] = transport._process_exited
    return callback


def is_subprocess_awaited(transport: Any) -> bool:
    """Return whether a task waits for a subprocess's end, its output, or room in its input."""
    protocol = transport.get_protocol()
    if not hasattr(protocol, "_drain_waiters"):  # A protocol of the user's own does not tell.
        return True
    readers = [each._waiter for each in (protocol.stdout, protocol.stderr) if each]
    waiters = [*readers, *protocol._drain_waiters, *(transport._exit_waiters or ())]
    for member in vars(protocol).values():  # anyio waits for the end with an event of its own.
        waiters += member._waiters if isinstance(member, asyncio.Event) else ()
    return any(waiter and not waiter.done() for waiter in waiters)


@contextmanager
def waiting_on(condition: Any, waiter: object) -> Iterator[None]:
    """Release a `threading.Condition` as its `wait` does. `notify` then calls `waiter.release`."""
    if not condition._is_owned():
        raise RuntimeError("cannot wait on un-acquired lock")
    condition._waiters.append(waiter)
    saved = condition._release_save()
    try:
        yield
    finally:
        condition._acquire_restore(saved)
        with suppress(ValueError):  # `notify` has removed it.
            condition._waiters.remove(waiter)


def tear_down_fixtures(session: Any, following: object) -> None:
    """End the fixtures of a pytest session that its following test does not share."""
    session._setupstate.teardown_exact(following)
