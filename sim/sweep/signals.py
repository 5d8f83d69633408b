"""Handles the signals with which batch systems end a job in the same way as Ctrl-C."""

from __future__ import annotations

import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager

ENDING_SIGNALS = (signal.SIGTERM, signal.SIGHUP, signal.SIGXCPU, signal.SIGUSR1, signal.SIGUSR2)
"""Signals that ask a run or sweep to shut down.

Slurm and PBS send SIGTERM. The others come from a closed terminal, `ulimit -t`, LSF and Grid
Engine.
"""


class Terminated(KeyboardInterrupt):
    """The exception raised when a termination signal arrives. `number` is the signal's number.

    It subclasses `KeyboardInterrupt`, so the code that cleans up after Ctrl-C handles it too.
    """

    def __init__(self, number: int) -> None:
        super().__init__(signal.Signals(number).name)
        self.number = number


def heeded_signals() -> list[signal.Signals]:
    """Return the termination signals that this process does not ignore (as under `nohup`)."""
    return [number for number in ENDING_SIGNALS if signal.getsignal(number) != signal.SIG_IGN]


@contextmanager
def interruptible() -> Iterator[None]:
    """Raise `Terminated` in the block when the first termination signal arrives.

    Later signals are ignored so that cleanup can finish. This has no effect outside the main
    thread.
    """
    has_come = False

    def on_signal(number: int, frame: object) -> None:
        nonlocal has_come
        if not has_come:
            has_come = True
            raise Terminated(number)

    is_main = threading.current_thread() is threading.main_thread()
    before = {number: signal.signal(number, on_signal) for number in heeded_signals() if is_main}
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


@contextmanager
def undisturbed() -> Iterator[None]:
    """Defer Ctrl-C, SIGALRM and termination signals until the block has ended.

    This has no effect outside the main thread.
    """
    came: list[int] = []
    is_main = threading.current_thread() is threading.main_thread()
    numbers = (*ENDING_SIGNALS, signal.SIGINT, signal.SIGALRM) if is_main else ()
    before = {
        number: signal.signal(number, lambda number, frame: came.append(number))
        for number in numbers
    }
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)
        for each in came:
            signal.raise_signal(each)
