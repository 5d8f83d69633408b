"""`meshd up --detach`: the process forks, and the parent waits until the child's API answers.

It waits as long as the child works, however slow the machine is, and shows what the child logs.
"""

from __future__ import annotations

import os
import signal
import sys
import time
from pathlib import Path
from typing import Any

import typer

from meshd.adapters.log_file import LOG
from meshd.adapters.processes import processor_seconds
from meshd.adapters.terminal import print_status
from meshd.cli.output import OPEN_WARNING, print_error
from meshd.client.connection import Client
from meshd.watchdog import REPORT_S, Watchdog
from protocols.errors import MeshError

STALL_S = 60.0
"""A start is given up after so long without processor time and without a line in the log."""

POLL_S = 0.05


def fork_daemon(home: Path) -> dict[str, Any] | None:
    """None in the child, which logs to a file; in the parent the child's identity."""
    try:
        home.mkdir(mode=0o700, parents=True, exist_ok=True)
        output = os.open(home / LOG, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
    except OSError as error:
        message = f"cannot use {home} as a home: {error.strerror}; choose another folder"
        raise MeshError("bad-home", message) from None
    log = StartLog(home / LOG)
    sys.stdout.flush()
    sys.stderr.flush()
    child = os.fork()
    if child == 0:
        _leave_terminal(output)
        return None
    os.close(output)
    try:
        return await_start(Client(home, REPORT_S), child, log)
    except (KeyboardInterrupt, MeshError):
        _end(child)
        raise


class StartLog:
    """The lines that are added to a log from now on."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.lines: list[str] = []
        self._offset = path.stat().st_size

    def relay(self) -> bool:
        """Read new lines and print those of progress and warnings; whether there were any."""
        with self.path.open("rb") as file:
            file.seek(self._offset)
            text, newline, _ = file.read().rpartition(b"\n")
        self._offset += len(text + newline)
        lines = text.decode("utf-8", "replace").splitlines()
        self.lines += lines
        for line in lines:
            if line.startswith("meshd: ") and not _is_error(line) and OPEN_WARNING not in line:
                print_status(line)
        return bool(lines)


def await_start(client: Client, child: int, log: StartLog) -> dict[str, Any]:
    """The identity of a child that is up. Raises MeshError "time-out", or exits as the child."""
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
            raise typer.Exit(_report_failure(os.waitstatus_to_exitcode(status), log))
        if facts.get("pid") == child:
            return facts
        used_s = processor_seconds(child)
        now = time.monotonic()
        if watchdog.has_stalled((used_s, len(log.lines)), now):
            message = f"the daemon did nothing for {STALL_S:g} s of its start; see {log.path}"
            raise MeshError("time-out", message)
        if watchdog.is_report_due(now):
            if quiet:
                print_status(f"waiting for the daemon to start: {used_s:g} s of processor time")
            quiet = True
        time.sleep(POLL_S)


def _leave_terminal(output: int) -> None:
    """Start a session, write to `output` alone, and close every file of the parent."""
    os.setsid()
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    os.dup2(output, 1)
    os.dup2(output, 2)
    # Not up to the limit, which is a billion in some containers.
    os.closerange(3, max(int(file.name) for file in Path("/dev/fd").iterdir()) + 1)
    sys.argv = [word for word in sys.argv if word != "--json"]  # errors in the log are text


def _end(child: int) -> None:
    """With the processes that compile for it."""
    try:
        os.killpg(child, signal.SIGTERM)
    except OSError:  # it has no session yet, or has ended
        os.kill(child, signal.SIGTERM)


def _is_error(line: str) -> bool:
    return line.startswith("meshd: ") and line.endswith("]") and ": warning: " not in line


def _report_failure(status: int, log: StartLog) -> int:
    """Print the error that the daemon logged before it ended; returns the exit code."""
    errors = list(filter(_is_error, log.lines))
    if errors:
        message, _, code = errors[-1].removeprefix("meshd: ").removesuffix("]").rpartition(" [")
    else:
        last = f" ({log.lines[-1]})" if log.lines else ""
        message = f"the daemon ended at its start with exit code {status}{last}; see {log.path}"
        code = "not-started"
    print_error(MeshError(code, message), "--json" in sys.argv)
    return status if status > 0 else 1
