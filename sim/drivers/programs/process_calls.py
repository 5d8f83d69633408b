"""Refuses the calls with which a program would signal, end or replace the simulation's process."""

import os
import signal
from collections.abc import Callable
from functools import partial
from types import FrameType
from typing import Any

import trio

from sim.drivers.programs.program_run import CURRENT_RUN, ProgramRun
from sim.drivers.programs.replacements import Replacements
from sim.drivers.programs.simulated_run import owning_run
from sim.drivers.programs.user_lines import package_of

__tracebackhide__ = True  # pytest then shows a user's frames without these between them.

SIGNALS = (
    "a program shares the simulation's process, so it cannot use signals through {call}: use a "
    "timeout or an event, and handle a stop with signal.signal or `finally`"
)
"""The refusal of a call that sends a signal to this process, or waits for one."""

PROCESS_END = (
    "a program shares the simulation's process, which {call} would end or replace: return, or "
    "raise an exception"
)
"""The refusal of a call that would take the user's test with it."""


def install_process_calls(changes: Replacements) -> None:
    """Replace the calls that concern the whole process, except in the children of a fork."""
    calls: tuple[tuple[Any, str, str, Callable[..., bool]], ...] = (
        (signal, "alarm", SIGNALS, bool),
        (signal, "setitimer", SIGNALS, lambda which, seconds, *_: bool(seconds)),
        (signal, "raise_signal", SIGNALS, _always),
        (signal, "pthread_kill", SIGNALS, lambda thread, number: bool(number)),
        (signal, "pause", SIGNALS, _always),
        (signal, "sigwait", SIGNALS, _always),
        (signal, "sigwaitinfo", SIGNALS, _always),
        (trio, "open_signal_receiver", SIGNALS, _always),
        (os, "kill", SIGNALS, lambda pid, number: bool(number) and _reaches_simulation(pid)),
        (os, "killpg", SIGNALS, lambda group, number: bool(number) and _reaches_simulation(-group)),
        (os, "_exit", PROCESS_END, _always),
        (os, "abort", PROCESS_END, _always),
        (os, "execv", PROCESS_END, _always),  # The other variants call one of these two.
        (os, "execve", PROCESS_END, _always),
    )
    find = partial(_run_in_process, os.getpid())
    for module, name, refusal, is_refused in calls:
        if hasattr(module, name):  # macOS has no `sigwaitinfo`.
            message = refusal.format(call=f"{module.__name__}.{name}")
            changes.replace(module, name, partial(_call, message, is_refused), find)


def _run_in_process(pid: int, caller: FrameType) -> ProgramRun | None:
    """Return the calling run. The simulation's own signal handlers may interrupt one."""
    if os.getpid() != pid or package_of(caller) in ("meshd", "sim"):
        return None
    return CURRENT_RUN.get() or owning_run(caller)


def _call(
    message: str, is_refused: Any, run: ProgramRun, real: Any, *arguments: Any, **keys: Any
) -> Any:
    if is_refused(*arguments):
        raise run.refuse(message)
    if real.__name__ == "alarm":  # Clearing a timer must not clear that of the user's test.
        return 0
    return (0.0, 0.0) if real.__name__ == "setitimer" else real(*arguments, **keys)


def _always(*arguments: object) -> bool:
    return True


def _reaches_simulation(pid: int) -> bool:
    """Return whether `os.kill` would signal this process or its parent."""
    return pid in (os.getpid(), os.getppid(), 0, -1, -os.getpgrp())
