"""Handles the signals with which batch systems end a job in the same way as Ctrl-C."""

import signal
import sys
import threading
import traceback
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType
from typing import Any

ENDING_SIGNALS = (signal.SIGTERM, signal.SIGHUP, signal.SIGXCPU, signal.SIGUSR1, signal.SIGUSR2)
"""Signals that ask a run or sweep to shut down.

Slurm and PBS send SIGTERM. The others come from a closed terminal, `ulimit -t`, LSF and Grid
Engine.
"""

RETRY_S = 0.002
"""Delay before a termination that could not be raised safely is retried."""

_FRAGILE_CODE = (
    __name__,
    "sim.drivers.programs.guest_loop",
    "sim.drivers.heap.discrete_event.NodeMesh.add_applications",
)
"""The modules and functions whose calls must finish, or a run could not be closed and saved."""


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

    The exception is deferred while it would corrupt the state of trio. Later signals are
    ignored so that cleanup can finish. This has no effect outside the main thread.
    """
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    termination = _Termination()
    termination.install()
    try:
        yield
    finally:
        termination.uninstall()
    if termination.is_pending:
        raise Terminated(termination.number)


class _Termination:
    """Turns the first termination signal into an exception, at an instant at which that is safe."""

    def __init__(self) -> None:
        self.number = 0
        """The number of the first signal, or 0 if none has come."""
        self._is_raised = False
        self._is_closed = False
        self._handlers: dict[int, Any] = {}
        self._unraisable_hook = sys.unraisablehook

    @property
    def is_pending(self) -> bool:
        return bool(self.number) and not self._is_raised

    def install(self) -> None:
        sys.unraisablehook = self._on_unraisable
        for number in heeded_signals():
            self._handlers[number] = signal.signal(number, self._on_signal)

    def uninstall(self) -> None:
        self._is_closed = True
        if signal.SIGALRM in self._handlers:
            signal.setitimer(signal.ITIMER_REAL, 0)
        for number, handler in self._handlers.items():
            signal.signal(number, handler)
        sys.unraisablehook = self._unraisable_hook

    def _on_signal(self, number: int, frame: FrameType | None) -> None:
        self.number = self.number or number
        if self._is_raised or self._is_closed:
            return
        if not _can_interrupt(frame):
            return self._retry_soon()
        self._is_raised = True
        raise Terminated(self.number)

    def _on_unraisable(self, unraisable: sys.UnraisableHookArgs) -> None:
        """Retry a termination that was raised in a finalizer, whose exceptions Python discards."""
        if isinstance(unraisable.exc_value, Terminated):
            self._is_raised = False
            self._retry_soon()
        else:
            self._unraisable_hook(unraisable)

    def _retry_soon(self) -> None:
        if signal.SIGALRM not in self._handlers:
            self._handlers[signal.SIGALRM] = signal.signal(signal.SIGALRM, self._on_signal)
        signal.setitimer(signal.ITIMER_REAL, RETRY_S)


def _can_interrupt(frame: FrameType | None) -> bool:
    """Return whether a signal handler may raise an exception in the frame that it interrupts."""
    frames = (each for each, _ in traceback.walk_stack(frame))
    callers = [f"{each.f_globals.get('__name__')}.{each.f_code.co_qualname}" for each in frames]
    if any(name.startswith(_FRAGILE_CODE) for name in callers):
        return False
    is_in_trio = any(name.startswith("trio.") for name in callers)
    return not (is_in_trio and sys.modules["trio"].lowlevel.currently_ki_protected())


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
