"""Interrupts the running call with `KeyboardInterrupt` when the caller stops it."""

import signal
import threading
import traceback
from types import FrameType

from .pipe import Pipe

STOP_SIGNAL = signal.SIGUSR2
"""The signal that interrupts a call. Initializers often ignore SIGINT, so that one is not used."""


class Interrupter:
    """The signal handler that interrupts each stopped call once, and never the worker's code."""

    def __init__(self) -> None:
        self.running: int | None = None
        """The number of the call whose function the main thread is inside."""
        self.stopped: int | None = None
        """The number of a call that has been stopped and has not been interrupted yet."""
        self._thread = threading.get_ident()
        signal.signal(STOP_SIGNAL, self._on_signal)

    @property
    def _is_due(self) -> bool:
        return self.stopped is not None and self.stopped == self.running

    def interrupt_if_due(self) -> None:
        """Signal the main thread if it runs a stopped call. Repeat this until the call ends."""
        if self._is_due:
            signal.pthread_kill(self._thread, STOP_SIGNAL)

    def _on_signal(self, number: int, frame: FrameType | None) -> None:
        # An exception in the middle of a frame, as when the call prints, would corrupt the pipe.
        stack = (each.f_code for each, _ in traceback.walk_stack(frame))
        if self._is_due and Pipe.send.__code__ not in stack:
            self.stopped = None
            raise KeyboardInterrupt
