"""Finds the process of a local mesh's daemon, and kills, pauses or resumes it with its workers."""

import shlex
import signal
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Literal, TypeAlias

import psutil

from meshd.client.connection import Client
from meshd.host.adapters.home_lock import is_locked
from meshd.host.adapters.processes import is_running
from protocols.errors import MeshError

ProcessState: TypeAlias = Literal["running", "paused", "stopped"]
"""The states of a daemon's process. A killed daemon is `stopped`."""

SETTLE_S = 60.0
"""Maximum time for which a command waits until a change of the mesh has taken effect."""

POLL_S = 0.05
"""Seconds between checks of whether a change has taken effect."""


@dataclass(frozen=True, slots=True)
class LocalDaemon:
    """One member of a local mesh, whose daemon may or may not be running."""

    name: str
    home: Path

    @property
    def client(self) -> Client:
        return Client(self.home)

    def pid(self) -> int | None:
        """Return the id of the daemon's process, or None if it has stopped."""
        try:
            pid = int((self.home / "lock").read_bytes())
        except OSError, ValueError:  # No daemon has ever locked this home.
            return None
        # Without the lock, the id is stale and may belong to an unrelated process by now.
        return pid if is_running(pid) and is_locked(self.home) else None

    def state(self) -> ProcessState:
        with suppress(psutil.NoSuchProcess):
            if pid := self.pid():
                is_paused = psutil.Process(pid).status() == psutil.STATUS_STOPPED
                return "paused" if is_paused else "running"
        return "stopped"

    def obstacle(self) -> str:
        """Return why the daemon answers no requests and what to do, or "" if it is running."""
        state = self.state()
        verb = "resume" if state == "paused" else "start"
        advice = f"{verb} it with: meshd local {verb} {shlex.quote(self.name)}"
        return "" if state == "running" else f"{self.name} is {state}; {advice}"

    def put_in(self, state: ProcessState) -> None:
        """Signal the daemon and all its descendants, and wait until it is in the given state."""
        signals = {"running": signal.SIGCONT, "paused": signal.SIGSTOP, "stopped": signal.SIGKILL}
        with suppress(psutil.NoSuchProcess):
            if pid := self.pid():
                daemon = psutil.Process(pid)
                daemon.suspend()  # It must neither start a worker nor report one's death now.
                for child in daemon.children(recursive=True):
                    with suppress(psutil.Error):  # It has exited, or runs a setuid program.
                        child.send_signal(signals[state])
                daemon.send_signal(signals[state])
        settle(lambda: "" if self._has_reached(state) else f"{self.name} is not {state}")

    def _has_reached(self, state: ProcessState) -> bool:
        # The last thread of a killed process releases the lock after the first has exited.
        return not is_locked(self.home) if state == "stopped" else self.state() == state


def settle(pending: Callable[[], str]) -> None:
    """Call a function until it no longer describes something that is pending.

    Raises:
        MeshError: "time-out" with the last description, after `SETTLE_S`.
    """
    deadline = time.monotonic() + SETTLE_S
    while reason := pending():
        if time.monotonic() >= deadline:
            raise MeshError("time-out", f"{reason} after {SETTLE_S:g} s; see: meshd local logs")
        time.sleep(POLL_S)
