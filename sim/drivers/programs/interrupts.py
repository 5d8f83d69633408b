"""Passes Ctrl-C, which only the main thread receives, to a user's program in another thread."""

import ctypes
import inspect
import sys
import threading
import warnings
from concurrent.futures import Future, wait
from contextvars import ContextVar
from time import monotonic
from types import FrameType
from typing import Any

IS_IN_PROGRAM = ContextVar("is_in_program", default=False)
"""Whether the running code belongs to a spawned program, or to one of its tasks or threads."""

GRACE_S = 0.25
"""Real time in which a program may reach its next `await` before it is interrupted."""

PATIENCE_S = 1.5
"""Real time after which a program that cannot be interrupted is left behind."""

CANCELLATIONS_MAX = 100
"""Number of cancellations that a thread or task may swallow before it is left behind."""

POLL_S = 0.01
"""Interval between attempts to interrupt a program."""


class ProgramInterrupt(KeyboardInterrupt):
    """The exception that ends a program which computes without ever awaiting."""


def interrupt_until(done: Future[Any], thread: threading.Thread) -> bool:
    """Interrupt the users' coroutines in a thread until `done` is, and return whether it is.

    Python delivers the exception between bytecodes, so it cannot end a call such as `time.sleep`.
    """
    deadline = monotonic() + PATIENCE_S
    wait([done], GRACE_S)
    ident = thread.ident or 0
    while not done.done() and monotonic() < deadline:
        if _is_in_program(sys._current_frames().get(ident)):
            interrupt_thread(thread)
        wait([done], POLL_S)
    return done.done()


def interrupt_thread(thread: threading.Thread) -> None:
    """Raise `ProgramInterrupt` in a thread, as soon as it runs Python's bytecode."""
    if thread.is_alive():
        interrupt = ctypes.py_object(ProgramInterrupt)
        ctypes.pythonapi.PyThreadState_SetAsyncExc(ctypes.c_ulong(thread.ident or 0), interrupt)


def warn_of_stuck_program(part: str = "thread") -> None:
    """Warn that a thread or a task of a program goes on although it has been cancelled."""
    message = (
        f"a spawned program does not end, so its {part} is left behind: make no blocking calls on "
        "an event loop, and do not catch BaseException"
    )
    warnings.warn(message, RuntimeWarning, stacklevel=2)


def _is_in_program(frame: FrameType | None) -> bool:
    """Return whether a stack ends in a user's coroutine, where an exception cannot corrupt trio."""
    while frame:
        if frame.f_globals.get("__name__", "").startswith(("trio.", "meshd.", "sim.drivers.")):
            return False
        if frame.f_code.co_flags & (inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR):
            return True
        frame = frame.f_back
    return False
