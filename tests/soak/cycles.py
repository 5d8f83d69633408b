"""Cycles: two daemons link and unlink many times; no task, file or memory is left."""

import gc
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

import psutil
import trio

from meshd.daemon.api.schema import ConnectRequest, NodeRequest
from meshd.daemon.daemon import Daemon
from meshd.demo.fleet import DaemonFleet
from meshd.host.config import Config
from tests.daemon.conftest import open_daemons, until

WARM = 50
"""Cycles before anything is counted: caches fill, and stay."""

SETTLE_S = 12.0
"""A connection that carries no link is closed after 10 s at most."""

GROWTH_MAX = 1.05


class ProcessUsage(NamedTuple):
    """The resources that a process uses."""

    tasks: int
    files: int
    megabytes: float


@dataclass(frozen=True, slots=True)
class Cycles:
    """How often two daemons were linked and unlinked, and the resources before and after."""

    count: int
    before: ProcessUsage
    after: ProcessUsage

    def summary(self) -> str:
        """The figures."""
        pairs = zip(ProcessUsage._fields, self.before, self.after, strict=True)
        changes = ", ".join(f"{name} {before:.0f} -> {after:.0f}" for name, before, after in pairs)
        return f"{self.count} times joined and parted; {changes}"

    def broken(self) -> list[str]:
        """The promises that were not held."""
        pairs = zip(ProcessUsage._fields, self.before, self.after, strict=True)
        return [f"{name} grew" for name, old, new in pairs if new > old * GROWTH_MAX]


def cycles(count: int, folder: Path, warm: int = WARM) -> Cycles:
    """Link two daemons and unlink them, `warm` times and then `count` times more."""
    return trio.run(_run, count, folder, warm)


async def _run(count: int, folder: Path, warm: int) -> Cycles:
    async with open_daemons(Config(), folder) as fleet:
        a = await fleet.start("a", Config(name="a"))
        b = await fleet.start("b", Config(name="b"))
        for _ in range(warm):
            await _join_and_part(a, b)
        before = await _usage(fleet)
        for _ in range(count):
            await _join_and_part(a, b)
        after = await _usage(fleet)
    return Cycles(count, before, after)


async def _join_and_part(a: Daemon, b: Daemon) -> None:
    node = b.identity.node_id
    await a.api.links.connect(ConnectRequest(b.addresses[0]))
    await a.api.links.disconnect(NodeRequest(node))
    near = (a.node.neighbours, node), (b.node.neighbours, a.identity.node_id)
    await until(lambda: not any(here.ready_link(there) for here, there in near))


async def _usage(fleet: DaemonFleet) -> ProcessUsage:
    assert len(fleet.daemons) == 2
    await trio.sleep(SETTLE_S)
    gc.collect()
    process = psutil.Process()
    tasks = trio.lowlevel.current_statistics().tasks_living
    return ProcessUsage(tasks, process.num_fds(), process.memory_info().rss / 1e6)
