"""Fixtures that run real daemons in the test process, each on loopback TCP with its own home."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest
import trio

from meshd.core import StandingLinkRequested
from meshd.daemon.daemon import Daemon, DaemonEnvironment
from meshd.demo.fleet import DaemonFleet, open_fleet
from meshd.host.config import Config
from tests import patience


@dataclass
class DaemonGroup:
    """A helper that starts, kills and links the daemons of one test."""

    fleet: DaemonFleet

    @property
    def folder(self) -> Path:
        return self.fleet.folder

    @property
    def shared(self) -> DaemonEnvironment:
        return self.fleet.shared

    async def up(self, name: str, config: Config | None = None) -> Daemon:
        """Start a daemon. A name that was used before reuses that daemon's home."""
        return await self.fleet.start(name, config or Config(name=name))

    async def kill(self, name: str) -> None:
        """Kill a daemon without a graceful shutdown, and wait until its home is unlocked."""
        self.fleet.kill(name)
        with patience.fail_after(10):
            await self.fleet.wait_ended(name)

    def join(self, a: Daemon, b: Daemon) -> None:
        """Ask `a` to open a standing link to `b`, without waiting for the link."""
        a.driver.post(StandingLinkRequested(b.identity.node_id, b.addresses[0]))


async def until(condition: Callable[[], bool], within_s: float = 20.0) -> None:
    """Poll until the condition is true, and fail the test on timeout."""
    with patience.fail_after(within_s):
        while not condition():  # noqa: ASYNC110 - a view has no event to wait for
            await trio.sleep(0.02)


@asynccontextmanager
async def open_daemons(config: Config, folder: Path) -> AsyncIterator[DaemonFleet]:
    """Open an empty fleet of daemons, with homes in `folder` and the clock set by `config`."""
    shared = DaemonEnvironment.for_config(config)
    async with trio.open_nursery() as nursery, open_fleet(shared, folder) as fleet:
        await nursery.start(shared.pool.run)
        yield fleet
        nursery.cancel_scope.cancel()


@pytest.fixture
async def group(tmp_path: Path) -> AsyncIterator[DaemonGroup]:
    async with open_daemons(Config(), tmp_path) as fleet:
        yield DaemonGroup(fleet)
