"""Time-outs of tests, which do not assume a quick machine.

A second counts while a processor is idle: then nothing works towards what is awaited. While all
are busy it counts a tenth, so that a loop that spins for ever fails too.
"""

import os
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

import psutil
import trio

BUSY_SHARE = 0.1
LOOK_S = 0.1

HUNG_S = 600
"""For calls that take a plain time-out."""


class Patience:
    """So many seconds, counted as the module says."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._began, self._idle_s = time.monotonic(), _idle_seconds()

    def is_over(self) -> bool:
        passed_s = time.monotonic() - self._began
        if passed_s < self._seconds:
            return False
        return max(_idle_seconds() - self._idle_s, BUSY_SHARE * passed_s) >= self._seconds


def until(condition: Callable[[], object], within_s: float) -> None:
    """Wait until the condition holds."""
    patience = Patience(within_s)
    while not condition():
        assert not patience.is_over(), f"{condition} did not hold within {within_s} idle seconds"
        time.sleep(LOOK_S)


def communicate(process: subprocess.Popen[Any], within_s: float) -> tuple[Any, Any]:
    """What a process prints until it ends. One that does not end is killed."""
    patience = Patience(within_s)
    while not patience.is_over():
        with suppress(subprocess.TimeoutExpired):
            return process.communicate(timeout=LOOK_S)
    process.kill()
    raise subprocess.TimeoutExpired(process.args, within_s)


@contextmanager
def fail_after(seconds: float) -> Iterator[None]:
    """`trio.fail_after`, for a real clock."""
    patience, watching = Patience(seconds), trio.CancelScope()

    async def watch() -> None:
        with watching:
            await trio.sleep(seconds)
            while not patience.is_over():  # noqa: ASYNC110 - idle time has no event
                await trio.sleep(LOOK_S)
            scope.cancel()

    with trio.fail_after(seconds / BUSY_SHARE) as scope:
        trio.lowlevel.spawn_system_task(watch, name=__name__)
        try:
            yield
        finally:
            watching.cancel()


def _idle_seconds() -> float:
    """Of the processors that this process may use."""
    try:
        times = psutil.cpu_times(percpu=True)
    except OSError:  # a test has taken all file descriptors
        return 0.0
    usable = os.sched_getaffinity(0) if hasattr(os, "sched_getaffinity") else range(len(times))
    return sum(each.idle for number, each in enumerate(times) if number in usable)
