"""The process that `meshd up` runs: one daemon with signal handling, a log and systemd support."""

from __future__ import annotations

import gc
import logging
import os
import signal
import socket
import sys
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import trio
from msgspec import to_builtins

from meshd.core import Note
from meshd.daemon.api.schema import FollowRequest, JsonObject
from meshd.daemon.daemon import Daemon, DaemonEnvironment
from meshd.daemon.laboratory import Laboratory
from meshd.daemon.machine_watch import ClockSetBack
from meshd.daemon.planner import isl_policy_of
from meshd.daemon.problems import problems_at_start
from meshd.daemon.restart import Restarter
from meshd.host.adapters.allocator import reuse_freed_memory
from meshd.host.adapters.clock import is_synchronised
from meshd.host.adapters.laboratory_folder import LaboratoryFolder
from meshd.host.adapters.log_file import LogFile
from meshd.host.adapters.lost_store import STORE
from meshd.host.adapters.terminal import working
from meshd.host.adapters.threads import ThreadReserve
from meshd.host.config import Config
from meshd.host.workers.memory_guard import guard_memory
from protocols.errors import MeshError

if TYPE_CHECKING:
    from trio_typing import TaskStatus

OnStarted = Callable[[JsonObject], None]
"""A callback that receives the daemon's identity, as JSON, once the daemon is ready."""

Tell = Callable[[str], None]
"""A callback that shows one line of text to the user."""

START_STALL_S = 120
"""Time by which systemd's start timeout is extended after each progress message."""

CLOCK_WAIT_S = 60
"""Maximum time that `--wait-for-clock` waits for the system clock to be synchronised."""

NO_FILES_S = 60.0
"""Minimum interval between warnings that the process has run out of file descriptors."""

NEW_OBJECTS = 20_000
"""Net number of allocations that triggers a garbage collection of the youngest generation."""

COLLECTIONS = 20
"""Number of garbage collections of one generation that trigger a collection of the next."""


def run_daemon(
    home: Path,
    config: Config,
    started: OnStarted,
    tell: Tell,
    wait_for_clock: bool = False,
    restarter: Restarter | None = None,
) -> None:
    """Run a daemon in this process until SIGINT, SIGTERM, `meshd down` or `meshd restart`.

    The first signal starts a graceful shutdown and a second one kills the process. If the system
    clock is set back by over a minute, the node is restarted from its store.

    Args:
        started: Called with the daemon's identity once its control socket answers.
        tell: Called with each progress message or warning for the user.
        wait_for_clock: Whether to wait for the system clock to be synchronised before starting.
        restarter: Arranges a requested restart, which the caller must then carry out.

    Raises:
        MeshError: If the daemon cannot start or cannot continue.
    """
    tell = partial(_tell_if_possible, tell)

    def report(line: str) -> None:
        tell(f"meshd: {line}")
        notify_systemd(f"EXTEND_TIMEOUT_USEC={START_STALL_S * 1_000_000}")

    with _ending_on_sigterm():
        if config.constellation or config.catalog:
            _load_kernels(config, report)
        if wait_for_clock:
            await_synchronised_clock(report)
    ThreadReserve().install()
    logging.getLogger("trio.serve_listeners").addFilter(_NoFilesWarning(tell))
    _run_until_stopped(partial(_main, home, config, started, tell, restarter), report)


def _run_until_stopped(main: Callable[[Note | None], Awaitable[None]], report: Tell) -> None:
    """Run `main` under trio, and run it again whenever the system clock has been set back."""
    reset: Note | None = None
    while True:
        try:
            return trio.run(main, reset)
        except BaseExceptionGroup as group:
            error = first_error(group)
            if not isinstance(error, ClockSetBack):
                raise error from group
            report(f"the clock was set back by {error.seconds} s: restarting from the store")
            reset = Note("clock-reset", {"seconds": error.seconds})


def _load_kernels(config: Config, report: Tell) -> None:
    """Compile or load the kernels of the configured link policy, and no others."""
    # These imports are deferred, because they load Numba.
    from meshd.host.adapters.compiler import compile_kernels, compile_lattice_kernels
    from meshd.queries.warm_up import load_compiled

    if isl_policy_of(config) == "lattice":
        compile_lattice_kernels(report)
    else:
        compile_kernels(report)
        load_compiled()


def _tell_if_possible(tell: Tell, line: str) -> None:
    with suppress(OSError):  # the log is on a full disk, or the terminal is gone
        tell(line)


@contextmanager
def _ending_on_sigterm() -> Iterator[None]:
    """Make SIGTERM exit the process while trio's event loop is not running.

    A handler is needed because PID 1 in a container ignores signals that have none.
    """
    before = signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, before)


def await_synchronised_clock(report: Tell) -> None:
    """Block until the kernel reports a synchronised clock, for at most `CLOCK_WAIT_S`.

    The daemon has to do this itself because a systemd user unit cannot wait for time-sync.target.
    """
    if is_synchronised():
        return
    report(f"waiting until the clock is synchronised, {CLOCK_WAIT_S} s at most")
    for waited_s in range(1, CLOCK_WAIT_S + 1):
        time.sleep(1)
        if is_synchronised():
            report("the clock is synchronised")
            return
        if waited_s == CLOCK_WAIT_S // 2:
            report(f"waiting for the clock: {CLOCK_WAIT_S - waited_s} s more")
    report("warning: the clock is not synchronised (NTP); starting anyway")


async def _main(
    home: Path,
    config: Config,
    started: OnStarted,
    tell: Tell,
    restarter: Restarter | None,
    reset: Note | None,
) -> None:
    """Create a daemon and run it until it stops.

    `reset` is the "clock-reset" note to report if this is a restart after the clock was set back,
    and None on the first start.
    """
    laboratory = Laboratory(LaboratoryFolder.of_home(home))
    shared = replace(DaemonEnvironment.for_config(config), standalone=True, laboratory=laboratory)
    with working("meshd: reading the sky"):
        daemon = Daemon(home, config, shared, restarter=restarter)
    daemon.follows_clock_reset = reset is not None
    if (home / STORE).exists() and not (home / "identity.key").exists():
        tell(
            f"meshd: warning: {home / 'identity.key'} is missing: this daemon gets a new id, and "
            "receives nothing sent to the old id. To undo this, stop the daemon and restore the key"
        )
    if config.upsets:
        tell("meshd: warning: this daemon deliberately corrupts some results (--upsets)")
    async with trio.open_nursery() as nursery:
        await nursery.start(_stop_on_signal, daemon, tell)
        await nursery.start(guard_memory, shared.pool.shortages)
        await nursery.start(shared.pool.run)
        async with trio.open_nursery() as life:
            with working("meshd: predicting contacts" if daemon.plan_source else "meshd: starting"):
                await life.start(_live, daemon, life.cancel_scope)
            source = daemon.plan_source
            for line in source.warnings(shared.clock.now()) if source else ():
                tell(f"meshd: warning: {line}")
            for obstacle in daemon.gpus.obstacles:
                tell(f"meshd: warning: {obstacle}; meshd doctor lists the GPUs that are offered")
            for problem in problems_at_start(daemon.context):
                tell(f"meshd: warning: {problem.message}; {problem.advice}")
            if reset is None:
                started(to_builtins(daemon.api.nodes.identity()))
            else:
                daemon.driver.report(reset)
            life.start_soon(write_log, daemon, LogFile(home, json=config.log_json))
            freeze_garbage()
            reuse_freed_memory()
            notify_systemd("READY=1")
        nursery.cancel_scope.cancel()


async def _live(
    daemon: Daemon,
    scope: trio.CancelScope,
    *,
    task_status: TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Run the daemon, then cancel `scope` to end the tasks that only observe it."""
    await daemon.run(task_status=task_status)
    scope.cancel()


async def write_log(daemon: Daemon, file: LogFile) -> None:
    """Write link events, job events and errors to the log file, including those from startup."""
    async for row in daemon.api.events.read(FollowRequest("yes"), for_log=True):
        file.write(row)


async def _stop_on_signal(
    daemon: Daemon, tell: Tell, *, task_status: TaskStatus[None] = trio.TASK_STATUS_IGNORED
) -> None:
    """Stop the daemon gracefully on the first SIGINT or SIGTERM, and leave the next unhandled."""
    with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
        task_status.started()
        async for number in signals:
            tell(f"{signal.Signals(number).name}: stopping; send the signal again to kill")
            break
    notify_systemd("STOPPING=1")
    if daemon.restarter is not None:
        daemon.restarter.cancel()
    daemon.stop()


class _NoFilesWarning(logging.Filter):
    """A log filter that rate-limits trio's errors about running out of file descriptors.

    It replaces the traceback for each failed `accept` with at most one line per minute.
    """

    def __init__(self, tell: Tell) -> None:
        super().__init__()
        self._tell = tell
        self._last_at = -NO_FILES_S

    def filter(self, record: logging.LogRecord) -> bool:
        if record.created >= self._last_at + NO_FILES_S:
            self._last_at = record.created
            advice = "close some clients, or raise the limit (ulimit -n, LimitNOFILE=)"
            self._tell(f"meshd: no file descriptor is left for connections; {advice} [no-files]")
        return False


def notify_systemd(state: str) -> None:
    """Send a state such as "READY=1" to systemd (sd_notify), if systemd started this process."""
    path = os.environ.get("NOTIFY_SOCKET", "")
    if not path:
        return
    address = "\0" + path[1:] if path.startswith("@") else path
    with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
        sender.sendto(state.encode(), address)


def freeze_garbage() -> None:
    """Exclude all existing objects from future garbage collections, to keep pauses short.

    Call this once the process has loaded everything and its daemons are up. A full collection scans
    every live object, which delays timers by a third of a second in a process with many daemons.
    """
    gc.unfreeze()  # let the garbage of an earlier start be collected
    gc.collect()
    gc.freeze()
    gc.set_threshold(NEW_OBJECTS, COLLECTIONS, COLLECTIONS)


def first_error(group: BaseExceptionGroup[BaseException]) -> BaseException:
    """Pick the exception to show to the user from a nested group, preferring a `MeshError`."""
    refusals, rest = group.split(MeshError)
    error: BaseException = refusals if refusals is not None else rest or group
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error
