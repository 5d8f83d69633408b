"""Runs many daemons in one process, and lets the caller start, kill and restart each of them.

`open_fleet` creates a `DaemonFleet`. The demo, the tests and the simulator all use it.
"""

from __future__ import annotations

import re
import shutil
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING

import trio

from meshd.core import RecordsLoaded
from meshd.daemon.daemon import Daemon, DaemonEnvironment
from meshd.daemon.planner import PlanSource
from meshd.daemon.up import first_error
from meshd.host.adapters.clock import MissionClock
from meshd.host.adapters.libp2p.links import TransportLimits
from meshd.host.config import Config
from protocols.types import SECOND, Instant, NodeId

if TYPE_CHECKING:
    from trio_typing import TaskStatus

OPERATOR = ".operator"
"""Name of the folder, beside the homes, of an operator that lasts only as long as the fleet."""

HANDSHAKES_MAX = 32
"""Maximum number of concurrent handshakes in a fleet that runs a demo (admission control).

The daemons share one thread. On a busy machine, a hundred handshakes at once would all time out,
and so would their retries.
"""

HANDSHAKE_S = 90.0
"""Timeout of such a handshake. On loopback a dead peer refuses at once, so a silent one is slow."""


@dataclass(slots=True)
class _DaemonTask:
    """Handles for cancelling the task that runs one daemon, and for waiting until it has ended."""

    scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    ended: trio.Event = field(default_factory=trio.Event)


@dataclass(slots=True)
class DaemonFleet:
    """A set of named daemons in this process, each with its own home directory under `folder`."""

    shared: DaemonEnvironment
    folder: Path
    nursery: trio.Nursery
    daemons: dict[str, Daemon] = field(default_factory=dict)
    """The daemons that are currently running, by name."""
    started: int = 0
    """Total number of daemons started so far, including restarts and those since killed."""
    _tasks: dict[str, _DaemonTask] = field(default_factory=dict)

    def home(self, name: str) -> Path:
        """Return the home directory of the named daemon."""
        return self.folder / home_name(name)

    async def start(
        self, name: str, config: Config, plan_source: PlanSource | None = None
    ) -> Daemon:
        """Start a daemon, reusing the home of an earlier daemon with the same name if it exists."""
        daemon = Daemon(self.home(name), config, self.shared, plan_source)
        task = self._tasks[name] = _DaemonTask()

        async def run(*, task_status: TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
            try:
                with task.scope:
                    await daemon.run(task_status=task_status)
            finally:
                task.ended.set()
                if self.daemons.get(name) is daemon:
                    del self.daemons[name]

        await self.nursery.start(run)
        self.started += 1
        self.daemons[name] = daemon
        return daemon

    def kill(self, name: str) -> None:
        """Stop a daemon abruptly, as in a crash. Its peers only see its sockets close."""
        del self.daemons[name]
        self._tasks[name].scope.cancel()

    async def wait_ended(self, name: str) -> None:
        """Wait until a killed daemon has finished stopping and has released its home directory."""
        if name in self._tasks and name not in self.daemons:
            await self._tasks[name].ended.wait()

    async def restart(self, name: str, daemon: Daemon) -> Daemon:
        """Start a replacement for the killed `daemon`, with the same configuration and home."""
        await self.wait_ended(name)
        return await self.start(name, daemon.config, daemon.plan_source)

    def remove_homes(self) -> None:
        """Delete all homes, and `folder` if it is then empty. The daemons must have ended."""
        for name in self._tasks:
            shutil.rmtree(self.home(name), ignore_errors=True)
        shutil.rmtree(self.folder / OPERATOR, ignore_errors=True)
        with suppress(OSError):
            self.folder.rmdir()

    def load_presences(self) -> None:
        """Give every daemon the signed presence statements of all the others.

        Like a preloaded roster, this lets the daemons find each other without a bootstrap link.
        """
        roster = tuple(
            record
            for daemon in self.daemons.values()
            for record in daemon.node.gossip.presence(daemon.identity.node_id)
        )
        for daemon in self.daemons.values():
            daemon.driver.post(RecordsLoaded(roster))

    async def release(self) -> None:
        """Start the clock if it is paused, and wake all daemons to reschedule their timers."""
        clock = self.shared.clock
        if not isinstance(clock, HeldClock):
            return
        await clock.start_at(clock.real())
        for daemon in self.daemons.values():
            daemon.driver.wake()
            if daemon.plan_source is not None:
                daemon.plan_source.updates.wake()

    def name_of(self, node: NodeId) -> str:
        """Return the name of the running daemon with this node id, or the id if there is none."""
        names = (n for n, daemon in self.daemons.items() if daemon.identity.node_id == node)
        return next(names, node)


def home_name(name: str) -> str:
    """Return the name of a daemon's home directory, with unsafe characters escaped."""
    return re.sub(r"^\.|[/%\x00]", lambda c: f"%{ord(c[0]):02X}", name.replace(" ", "-"))


@asynccontextmanager
async def open_fleet(
    shared: DaemonEnvironment, folder: Path | None = None, keep: bool = False
) -> AsyncIterator[DaemonFleet]:
    """Create an empty fleet, whose daemons are all stopped when the context exits.

    Args:
        shared: The clock, worker pool and other resources that the daemons share.
        folder: The directory for the daemons' homes. A new temporary directory by default.
        keep: Whether to leave the homes on disk. Otherwise they are deleted on exit, as is `folder`
            if it is then empty.
    """
    fleet: DaemonFleet | None = None
    try:
        async with trio.open_nursery() as nursery:
            homes = folder or Path(tempfile.mkdtemp(prefix="meshd-"))
            fleet = DaemonFleet(shared, homes, nursery)
            yield fleet
            nursery.cancel_scope.cancel()
    finally:
        if fleet is not None and not keep:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(fleet.remove_homes)


@asynccontextmanager
async def open_working_fleet(
    shared: DaemonEnvironment, folder: Path | None = None, keep: bool = False
) -> AsyncIterator[DaemonFleet]:
    """Open a fleet as `open_fleet` does, with an operator of its own, and run its worker pool.

    Raises:
        MeshError: The first error of any of its tasks, instead of an exception group.
    """
    shared.limits = TransportLimits(
        shared_dials=trio.CapacityLimiter(HANDSHAKES_MAX),
        handshake_s=HANDSHAKE_S,
        negotiate_s=HANDSHAKE_S,
    )
    try:
        async with trio.open_nursery() as nursery, open_fleet(shared, folder, keep) as fleet:
            shared.operator = fleet.folder / OPERATOR
            await nursery.start(shared.pool.run)
            yield fleet
            nursery.cancel_scope.cancel()
    except BaseExceptionGroup as group:
        raise first_error(group) from None


class HeldClock(MissionClock):
    """A mission clock that is paused at its epoch until started, then runs at `speed` times real
    time.

    Daemons can thus be started without using up mission time, however slow the machine is.
    """

    def __init__(self, epoch: Instant, speed: float) -> None:
        super().__init__(epoch, speed)
        self._held = True

    async def start_at(self, real: Instant) -> None:
        """Wait until the real time `real`, and start the clock from its epoch at that instant.

        Processes that pass the same instant get synchronised clocks, because they share one UTC
        clock.
        """
        self.anchor_real = real
        await trio.sleep(max(0, real - self.real()) / SECOND)
        while self.real() < real:
            await trio.lowlevel.checkpoint()
        self._held = False

    def now(self) -> Instant:
        return self.epoch if self._held else super().now()

    def real_seconds_until(self, instant: Instant) -> float:
        if self._held and instant > self.epoch:
            return float("inf")
        return super().real_seconds_until(instant)
