"""The private parts of trio that meshd needs, and the only module that reaches them.

trio has no hooks for the order of its tasks, for its threads or for its waits on descriptors.
`pyproject.toml` therefore gives it an upper bound. Check this module before you raise that bound.
"""

from collections.abc import Callable
from random import Random
from typing import Any

import trio
from trio import _threads
from trio._core import _run

IO_MANAGER: Any = vars(_run)["TheIOManager"]
"""The class whose `wait_readable` and `wait_writable` perform every wait for a descriptor."""

THREAD_LIMITER = (_threads, "current_default_thread_limiter")
"""The module and name of the function from which `trio.to_thread` gets its default limiter."""

MESSAGE_SENDER = (_threads, "_send_message_to_trio")
"""The module and name of the function by which `trio.from_thread` sends a message to the loop."""


def shuffle_tasks_with(generator: type[Random]) -> None:
    """Make trio sort each batch of runnable tasks, and then pass it to a generator's `shuffle`."""
    vars(_run)["_ALLOW_DETERMINISTIC_SCHEDULING"] = True
    if not isinstance(_run._r, generator):
        vars(_run)["_r"] = generator(_run._r.getrandbits(64))


def start_threads_with(start: Callable[..., None]) -> None:
    """Make `trio.to_thread` call a function in place of `trio.lowlevel.start_thread_soon`."""
    vars(_threads)["start_thread_soon"] = start


def clock_of_loop() -> object:
    """Return the clock of this thread's loop, even between the steps of its tasks."""
    return _run.GLOBAL_RUN_CONTEXT.runner.clock


def waits_for_idle() -> bool:
    """Return whether a task is in `wait_all_tasks_blocked`, which must return before time moves."""
    return bool(_run.GLOBAL_RUN_CONTEXT.runner.waiting_for_idle)


def entry_queue_of(token: Any) -> Any:
    """Return the queue of calls behind a `TrioToken`, which has `run_sync_soon` and `size`."""
    return token._reentry_queue


def is_thread_abandonable() -> bool:
    """Return whether the current worker thread was started with `abandon_on_cancel`."""
    return bool(getattr(_threads.PARENT_TASK_DATA, "abandon_on_cancel", False))


async def perform_message(message: Any) -> Any:
    """Call the function in a message of `trio.from_thread`, and return its result."""
    if isinstance(message, _threads.Run):
        return await message.unprotected_afn()
    return message.unprotected_fn()


def redirect_reply(message: Any, queue: object) -> None:
    """Make the reply to a message of `trio.from_thread` travel through another queue."""
    object.__setattr__(message, "queue", queue)


def remove_shields(task: trio.lowlevel.Task) -> None:
    """Unshield the cancel scopes of a task and its descendants, for which trio has no API."""
    status = task._cancel_status  # type: ignore[attr-defined]
    while status is not None:
        status._scope.shield = False
        status = status.parent
    for nursery in task.child_nurseries:
        for child in nursery.child_tasks:
            remove_shields(child)
