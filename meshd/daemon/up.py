"""One daemon as a process of its own: started, logged, watched by systemd, and ended gracefully."""

from __future__ import annotations

import gc
import logging
import os
import signal
import socket
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

import trio
from msgspec import to_builtins

from meshd.adapters.compiler import compile_kernels
from meshd.adapters.log_file import LogFile
from meshd.api.schema import FollowRequest, JsonObject
from meshd.config import Config
from meshd.daemon.daemon import Daemon, DaemonEnvironment
from meshd.routing.warm_up import load_compiled
from protocols.errors import MeshError

if TYPE_CHECKING:
    from trio_typing import TaskStatus

OnStarted = Callable[[JsonObject], None]
Tell = Callable[[str], None]

START_STALL_S = 120
"""How long systemd is to wait for a start after each sign of progress."""

NO_FILES_S = 60.0
"""Between two warnings that no file descriptor is left."""

UNLOGGED = ("packet-arrived", "letter-kept", "letter-settled", "letter-arrived", "plan")
"""Events that are traffic: `meshd events` shows them, `/metrics` counts them."""

NEW_OBJECTS = 20_000
"""After so many more objects the collector looks through the young ones."""

COLLECTIONS = 20
"""Of young objects before older ones are looked through; and of those before all are."""


def run_daemon(home: Path, config: Config, started: OnStarted, tell: Tell) -> None:
    """Live until SIGINT, SIGTERM or `meshd down`. Raises MeshError when it cannot.

    `started` gets the daemon's identity once its control socket answers; `tell` gets lines for
    people. After the first signal a second one kills.
    """

    def report(line: str) -> None:
        tell(f"meshd: {line}")
        notify_systemd(f"EXTEND_TIMEOUT_USEC={START_STALL_S * 1_000_000}")

    compile_kernels(report)  # a daemon without a sky searches its standing links with them, too
    load_compiled(planned=bool(config.constellation or config.catalog))
    logging.getLogger("trio.serve_listeners").addFilter(_NoFilesWarning(tell))
    try:
        trio.run(_main, home, config, started, tell)
    except BaseExceptionGroup as group:
        raise first_error(group) from group


async def _main(home: Path, config: Config, started: OnStarted, tell: Tell) -> None:
    shared = DaemonEnvironment.for_config(config)
    daemon = Daemon(home, config, shared)
    for line in daemon.plan_source.warnings(shared.clock.now()) if daemon.plan_source else ():
        tell(f"meshd: warning: {line}")
    if config.upsets:
        tell("meshd: warning: this daemon is to put out wrong results now and then (--upsets)")
    async with trio.open_nursery() as nursery:
        await nursery.start(_stop_on_signal, daemon, tell)
        await nursery.start(shared.pool.run)
        async with trio.open_nursery() as life:
            await life.start(_live, daemon, life.cancel_scope)
            started(to_builtins(daemon.api.nodes.identity()))
            life.start_soon(_log, daemon)
            freeze_garbage()
            notify_systemd("READY=1")
        nursery.cancel_scope.cancel()


async def _live(
    daemon: Daemon,
    scope: trio.CancelScope,
    *,
    task_status: TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """The daemon's life; tasks that only watch it end with it."""
    await daemon.run(task_status=task_status)
    scope.cancel()


async def _log(daemon: Daemon) -> None:
    """Write down what happens to links and jobs, and what goes wrong, from the start on."""
    file = LogFile(daemon.home, json=daemon.config.log_json)
    async for row in daemon.api.events.read(FollowRequest("yes")):
        if row["event"] not in UNLOGGED:
            file.write(row)


async def _stop_on_signal(
    daemon: Daemon, tell: Tell, *, task_status: TaskStatus[None] = trio.TASK_STATUS_IGNORED
) -> None:
    with trio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
        task_status.started()
        async for number in signals:
            tell(f"{signal.Signals(number).name}: stopping; once more to kill")
            break
    notify_systemd("STOPPING=1")
    daemon.stop()


class _NoFilesWarning(logging.Filter):
    """One line a minute instead of trio's traceback for each try to accept without a descriptor."""

    def __init__(self, tell: Tell) -> None:
        super().__init__()
        self._tell = tell
        self._last_at = -NO_FILES_S

    def filter(self, record: logging.LogRecord) -> bool:
        if record.created >= self._last_at + NO_FILES_S:
            self._last_at = record.created
            advice = "end some clients, or raise the limit (ulimit -n, LimitNOFILE=)"
            self._tell(f"meshd: no file descriptor is left to accept with; {advice} [no-files]")
        return False


def notify_systemd(state: str) -> None:
    """Send a state such as "READY=1" if systemd has started this process (sd_notify)."""
    path = os.environ.get("NOTIFY_SOCKET", "")
    if not path:
        return
    address = "\0" + path[1:] if path.startswith("@") else path
    with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
        sender.sendto(state.encode(), address)


def freeze_garbage() -> None:
    """Call it when what a process needs is loaded and its daemons are up.

    A full collection looks through all that lives, a third of a second where many daemons do, and
    their timers wait: what is there now is not looked through again.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(NEW_OBJECTS, COLLECTIONS, COLLECTIONS)


def first_error(group: BaseExceptionGroup[BaseException]) -> BaseException:
    """The error a person can act on, out of what a tree of tasks raised."""
    refusals, rest = group.split(MeshError)
    error: BaseException = refusals if refusals is not None else rest or group
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error
