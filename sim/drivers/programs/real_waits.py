"""Holds simulated time while programs wait for real things, and notices when that has no end."""

import logging
import os
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

import psutil

from protocols.types import Instant
from sim.drivers.programs.local_ports import LocalPorts
from sim.drivers.programs.user_lines import frames_of, user_line

HELPER_GRACE_S = 1.0
"""Real time for which a thread or process that nobody awaits holds simulated time at its start."""

STANDSTILL_S = 10.0
"""Real time after which the user is told that simulated time stands still."""

IDLE_WAIT_MAX_S = 20.0
"""Real time for which a program may await a thread or process that does not compute."""

REAL_POLL_S = 0.002
"""Real interval at which the things that hold simulated time are polled."""

_BUSY_SHARE = 0.02
"""Share of a processor above which a thread or process counts as computing."""

_log = logging.getLogger("sim")


@dataclass(eq=False, slots=True)
class RealWait:
    """Something outside the simulation that may wake a program."""

    poll: Callable[[], bool]
    """Passes on what has happened, and returns whether simulated time must stand still."""
    line: Callable[[], str]
    """Returns the line of the program that waits."""
    give_up: Callable[[], object] = lambda: None
    """Is called when time has been held for `IDLE_WAIT_MAX_S` while nothing has computed."""


class IdleTimer:
    """Measures the real time in which no other thread and no child process has computed."""

    def __init__(self) -> None:
        self._busy_at = self._checked_at = time.perf_counter()
        self._cpu_s: float | None = None

    def has_reached(self, seconds: float) -> bool:
        now = time.perf_counter()
        if now - self._checked_at >= seconds / 4:  # Listing the processes takes milliseconds.
            cpu_s = _cpu_time_of_others()
            if self._cpu_s is not None and cpu_s - self._cpu_s > _BUSY_SHARE * max(1, seconds / 4):
                self._busy_at = now
            self._cpu_s = cpu_s
            self._checked_at = now
        return now - self._busy_at >= seconds


class RealWaits:
    """The real waits of all programs in one simulation."""

    def __init__(self) -> None:
        self.open: list[RealWait] = []
        self.ports = LocalPorts()
        self.active_thread: threading.Thread | None = None
        """The thread that has the turn."""
        self.last_step: Callable[[], str] | None = None
        """Returns the line of the task that has run last, if one has since the previous report."""
        self._holding: list[RealWait] = []
        self._timer: IdleTimer | None = None
        self._standing_at: Instant | None = None
        self._warn_at = 0.0

    def poll(self) -> bool:
        """Pass on what has happened outside, and return whether time must stand still."""
        self._holding = [wait for wait in tuple(self.open) if wait.poll()]
        if not self._holding:
            self._timer = None
        return bool(self._holding)

    def close(self, wait: RealWait) -> None:
        with suppress(ValueError):  # It was given up.
            self.open.remove(wait)
        self._holding = []

    def on_helper_started(self) -> None:
        """Begin the time limit anew, since a program may await many tools one after another."""
        self._timer = None

    def hold(self, *, is_idle: bool) -> None:
        """Let real time pass if no task has run, and give up on waits that seem to have no end."""
        time.sleep(REAL_POLL_S if is_idle else 0)
        self._timer = self._timer or IdleTimer()
        if self._timer.has_reached(IDLE_WAIT_MAX_S):
            self._timer = None
            for wait in self._holding:
                wait.give_up()

    def report_standstill(self, now: Instant) -> None:
        """Log the line at which a program has long held time. The waiting caller calls this."""
        if now != self._standing_at:
            self._standing_at = now
            self._warn_at = time.perf_counter() + STANDSTILL_S
        elif time.perf_counter() >= self._warn_at and (line := self._busy_line()):
            self._warn_at = time.perf_counter() + 6 * STANDSTILL_S
            _log.warning(
                "%s: simulated time stands still while this program computes or blocks. If it "
                "waits for time to pass, press Ctrl-C and let it sleep instead.",
                line,
            )
        self.last_step = None

    def _busy_line(self) -> str:
        thread = self.active_thread
        running = user_line(frames_of(thread)) if thread else ""
        waiting = running or next((wait.line() for wait in self._holding), "")
        # A task that only yields is seldom seen running, since trio frees the GIL between steps.
        last_step = self.last_step
        return waiting or (last_step() if last_step else "")


def _cpu_time_of_others() -> float:
    ended = os.times()
    total_s = time.process_time() - time.thread_time() + ended.children_user + ended.children_system
    for child in psutil.Process().children(recursive=True):
        with suppress(psutil.Error):
            total_s += sum(child.cpu_times()[:4])
    return total_s
