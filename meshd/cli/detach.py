"""Implements `meshd up --detach`: forks the daemon and waits until its API responds.

There is no fixed startup timeout. The parent waits for as long as the child makes progress, however
slow the machine is, and shows the child's log messages meanwhile.
"""

import os
import signal
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from meshd.base.watchdog import REPORT_S, Watchdog
from meshd.cli.output import NO_OPERATOR_WARNING, print_error
from meshd.client.connection import Client
from meshd.host.adapters.log_file import LOG
from meshd.host.adapters.processes import processor_seconds
from meshd.host.adapters.terminal import print_status
from protocols.errors import MeshError

STALL_S = 60.0
"""Seconds without CPU use or a new log line after which a starting daemon is given up."""

POLL_S = 0.05
"""Seconds between checks on a starting daemon."""


def fork_daemon(home: Path) -> dict[str, Any] | None:
    """Fork a background process for the daemon, with its output going to the log file.

    Returns:
        None in the child. In the parent, the daemon's identity (`/v1/id`) once it has started.

    Raises:
        MeshError: "bad-home" if the log file cannot be created, or "time-out" if startup stalls.
    """
    child, log = fork_to_log(home)
    if child == 0:
        return None
    try:
        return await_start(Client(home, REPORT_S), child, log)
    except _EarlyExit as error:
        print_error(error, "--json" in sys.argv)
        raise click.exceptions.Exit(max(error.status, 1)) from None
    except KeyboardInterrupt, MeshError:
        _end(child)
        raise


def fork_to_log(home: Path, show: Callable[[str], None] = print_status) -> tuple[int, StartLog]:
    """Fork a child that writes to a home's log. Return its id, or 0 in the child, and the log."""
    try:
        home.mkdir(mode=0o700, parents=True, exist_ok=True)
        output = os.open(home / LOG, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    except OSError as error:
        message = f"cannot use {home} as a home: {error.strerror}; choose another folder"
        raise MeshError("bad-home", message) from None
    log = StartLog(home / LOG, show)
    sys.stdout.flush()
    sys.stderr.flush()
    child = os.fork()
    if child == 0:
        _leave_terminal(output)
    else:
        os.close(output)
    return child, log


class _EarlyExit(MeshError):
    """The error with which a daemon exited during its start, and the status of that exit."""

    def __init__(self, error: MeshError, status: int) -> None:
        super().__init__(error.code, error.message)
        self.status = status


class StartLog:
    """A reader that follows the daemon's log file from its current end, like `tail -f`."""

    def __init__(self, path: Path, show: Callable[[str], None] = print_status) -> None:
        self.show = show
        self.path = path
        self.lines: list[str] = []
        self._offset = path.stat().st_size

    def relay(self) -> bool:
        """Read new log lines, print any progress and warnings, and return whether the log grew."""
        with self.path.open("rb") as file:
            file.seek(self._offset)
            text, newline, _ = file.read().rpartition(b"\n")
        self._offset += len(text + newline)
        lines = text.decode("utf-8", "replace").splitlines()
        self.lines += lines
        for line in lines:
            if (
                line.startswith("meshd: ")
                and not _is_error(line)
                and NO_OPERATOR_WARNING not in line
            ):
                self.show(line)
        return bool(lines)

    def last_error(self) -> MeshError | None:
        """Return the last error among the lines read so far, or None if there is none."""
        errors = list(filter(_is_error, self.lines))
        if not errors:
            return None
        message, _, code = errors[-1].removeprefix("meshd: ").removesuffix("]").rpartition(" [")
        return MeshError(code, message)


def await_start(client: Client, child: int, log: StartLog) -> dict[str, Any]:
    """Wait until the child process answers API requests, and return its identity.

    Raises:
        MeshError: "time-out" if the child makes no progress for `STALL_S`, or the child's own
            error if it exits first.
    """
    watchdog = Watchdog(STALL_S, time.monotonic())
    quiet = True
    while True:
        ended, status = os.waitpid(child, os.WNOHANG)
        try:
            facts: dict[str, Any] = client.get("/v1/id")
        except MeshError:
            facts = {}
        quiet &= not log.relay()
        if ended:
            raise _failure(os.waitstatus_to_exitcode(status), log)
        if facts.get("pid") == child:
            return facts
        used_s = processor_seconds(child)
        now = time.monotonic()
        if watchdog.has_stalled((used_s, len(log.lines)), now):
            message = f"the daemon did nothing for {STALL_S:g} s during startup; see {log.path}"
            raise MeshError("time-out", message)
        if watchdog.is_report_due(now):
            if quiet:
                log.show(f"waiting for the daemon to start: {used_s:g} s of CPU time")
            quiet = True
        time.sleep(POLL_S)


def _leave_terminal(output: int) -> None:
    """Start a new session, redirect stdout and stderr to `output`, and close inherited files."""
    os.setsid()
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    os.dup2(output, 1)
    os.dup2(output, 2)
    # Stop at the highest open descriptor: the descriptor limit is a billion in some containers.
    os.closerange(3, max(int(file.name) for file in Path("/dev/fd").iterdir()) + 1)
    sys.argv = [word for word in sys.argv if word != "--json"]  # Log errors as plain text.


def _end(child: int) -> None:
    """Terminate the child and its process group, which includes its compiler processes."""
    try:
        os.killpg(child, signal.SIGTERM)
    except OSError:  # The child has no process group yet, or has already exited.
        os.kill(child, signal.SIGTERM)


def _is_error(line: str) -> bool:
    """Return whether a log line is an error, in the form "meshd: MESSAGE [CODE]"."""
    return line.startswith("meshd: ") and line.endswith("]") and ": warning: " not in line


def _failure(status: int, log: StartLog) -> _EarlyExit:
    """Return the last error that the daemon logged before it exited."""
    last = f" ({log.lines[-1]})" if log.lines else ""
    message = f"the daemon exited during startup with code {status}{last}; see {log.path}"
    return _EarlyExit(log.last_error() or MeshError("not-started", message), status)
