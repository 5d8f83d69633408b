"""Churn: daemons end and start under a fast sky; no letter is lost, no memory or task is left."""

import gc
from base64 import b64decode
from collections import Counter
from dataclasses import dataclass, field
from pathlib import Path
from random import Random

import psutil
import trio

from meshd.daemon.api.schema import MailRequest, SendLetterRequest
from meshd.daemon.daemon import Daemon
from meshd.demo.fleet import DaemonFleet
from meshd.host.config import Config
from protocols.errors import MeshError
from tests.daemon.conftest import open_daemons

SATELLITES = tuple(f"iridium-{plane}-{slot}" for plane in (1, 2) for slot in (1, 2, 3))
"""Neighbours along and across planes; the plan links and unlinks them and the city all the time."""

CITY = "Longyearbyen"
"""So far north that each satellite of a polar orbit passes on every orbit. Over a city like London
these six are out of sight for half of a day, and its letters wait so long.
"""
PORT = "soak"
LIFETIME_S = 21_600.0
"""Names of letters are remembered until they expire: 6 minutes at 60 times the speed, so that as
many are forgotten as come before the memory is first measured."""
GROWTH_MAX = 1.05
LINK_TASKS = 10
"""Each end of a link has so many of its own, and links come and go with the sky."""

IDLE_S = 12.0
"""A connection that carries no link is closed after 10 s at most."""

SETTLE_S = 120.0
"""Limit for accepted letters to arrive when all daemons are up again."""


@dataclass
class Churn:
    """The letters and resources of a trial."""

    accepted: dict[str, None] = field(default_factory=dict)
    read: dict[str, None] = field(default_factory=dict)
    left: dict[str, int] = field(default_factory=dict)
    """Additional tasks at the end, by name."""
    sending: dict[str, None] = field(default_factory=dict)
    """In the end still in the outbox of their sender: late, and not lost."""
    ends: int = 0
    tasks: tuple[int, int] = (0, 0)
    megabytes: tuple[float, float] = (0.0, 0.0)
    """Before and after; the tasks are those that no link accounts for."""

    @property
    def lost(self) -> int:
        return len(self.accepted.keys() - self.read.keys() - self.sending.keys())

    def summary(self) -> str:
        """The figures."""
        return (
            f"{len(self.accepted)} letters accepted, {self.lost} lost, "
            f"{len(self.sending)} still sending; {self.ends} daemons ended; "
            f"tasks {self.tasks[0]} -> {self.tasks[1]}, "
            f"memory {self.megabytes[0]:.0f} -> {self.megabytes[1]:.0f} MB"
        )

    def broken(self) -> list[str]:
        """The promises that were not held."""
        faults = [f"{self.lost} accepted letters are lost"] if self.lost else []
        faults += [f"{len(self.sending)} letters are late"] if self.sending else []
        for what, (before, after) in {"tasks": self.tasks, "memory": self.megabytes}.items():
            if after > before * GROWTH_MAX:
                faults.append(f"{what} grew from {before:.0f} to {after:.0f}")
        if self.tasks[1] > self.tasks[0] * GROWTH_MAX:
            most = sorted(self.left.items(), key=lambda item: -item[1])[:12]
            faults.append("more tasks: " + ", ".join(f"{count} {name}" for name, count in most))
        return faults


def churn(seconds: float, speed: float, seed: int, folder: Path) -> Churn:
    """Half of the time to warm up, half of it measured."""
    report = Churn()
    trio.run(_run, seconds, speed, Random(seed), folder, report)
    return report


async def _run(seconds: float, speed: float, rng: Random, folder: Path, report: Churn) -> None:
    async with open_daemons(Config(speed=speed), folder) as fleet:
        for name in (*SATELLITES, CITY):
            await fleet.start(name, _config(name))
        fleet.load_presences()
        await _trouble(fleet, seconds / 2, rng, report)  # caches fill, and stay
        before, tasks = await _measure(fleet, report), _tasks()
        await _trouble(fleet, seconds / 2, rng, report)
        after, report.left = await _measure(fleet, report), dict(_tasks() - tasks)
        report.tasks, report.megabytes = (before[0], after[0]), (before[1], after[1])


def _config(name: str) -> Config:
    sky = {"constellation": "iridium", "stations": (CITY,)}
    place = {"city": name} if name == CITY else {"satellite": name}
    return Config(name=name, slots=0, **sky, **place)  # type: ignore[arg-type]


async def _trouble(fleet: DaemonFleet, seconds: float, rng: Random, report: Churn) -> None:
    """Letters cross while daemons are killed or stopped and come back."""
    with trio.move_on_after(seconds):
        async with trio.open_nursery() as nursery:
            for name in (*SATELLITES, CITY):
                nursery.start_soon(_write, fleet, name, Random(rng.random()), report)
                nursery.start_soon(_read, fleet, name, report)
            while True:
                await trio.sleep(rng.uniform(1.0, 4.0))
                name = rng.choice(sorted(fleet.daemons))
                await _end_and_start(fleet, name, rng, report)


async def _end_and_start(fleet: DaemonFleet, name: str, rng: Random, report: Churn) -> None:
    with trio.CancelScope(shield=True):  # every daemon is up when this returns
        daemon = fleet.daemons[name]
        if rng.random() < 0.5:
            fleet.kill(name)
        else:
            daemon.stop()
            while name in fleet.daemons:  # noqa: ASYNC110 - a fleet has no event for it
                await trio.sleep(0.05)
        await fleet.wait_ended(name)
        report.ends += 1
        await trio.sleep(rng.uniform(0.0, 1.0))
        await fleet.restart(name, daemon)


async def _write(fleet: DaemonFleet, name: str, rng: Random, report: Churn) -> None:
    for number in range(1 << 40):
        await trio.sleep(rng.uniform(0.1, 0.5))
        daemon, to = fleet.daemons.get(name), rng.choice((*SATELLITES, CITY))
        if daemon is None or to == name:
            continue
        body = f"{name}/{report.ends}/{number}/{rng.random()}"
        with trio.move_on_after(5.0):
            try:
                await daemon.api.letters.send(
                    SendLetterRequest(to, PORT, lifetime_s=LIFETIME_S), body.encode()
                )
            except MeshError:
                continue
            report.accepted[body] = None


async def _read(fleet: DaemonFleet, name: str, report: Churn) -> None:
    while True:
        await trio.sleep(0.1)
        daemon = fleet.daemons.get(name)
        if daemon is not None:
            await _take(daemon, report)


async def _take(daemon: Daemon, report: Churn) -> None:
    for row in await daemon.api.letters.receive(MailRequest(PORT, 64)):
        report.read[b64decode(row.body).decode()] = None
        await daemon.api.letters.take(row.number)


def _tasks() -> Counter[str]:
    """The living tasks, by name."""
    root = trio.lowlevel.current_root_task()
    counts: Counter[str] = Counter()
    waiting = [root] if root is not None else []
    while waiting:
        task = waiting.pop()
        counts[task.name.rpartition(".")[2]] += 1
        waiting += [child for nursery in task.child_nurseries for child in nursery.child_tasks]
    return counts


async def _measure(fleet: DaemonFleet, report: Churn) -> tuple[int, float]:
    """Tasks and megabytes, once all that was accepted is there and nothing is left over."""
    report.sending = {}
    with trio.move_on_after(SETTLE_S):
        while report.lost:
            for daemon in list(fleet.daemons.values()):
                await _take(daemon, report)
            await trio.sleep(0.2)
    for daemon in fleet.daemons.values():
        bodies = [sending.posted.letter.body for sending in daemon.node.letters.outbox.view()]
        report.sending |= {body.decode(): None for body in bodies}
    report.sending = {body: None for body in report.sending if body not in report.read}
    await trio.sleep(IDLE_S)
    gc.collect()
    links = sum(len(daemon.api.nodes.peers()) for daemon in fleet.daemons.values())
    tasks = trio.lowlevel.current_statistics().tasks_living - links * LINK_TASKS
    return tasks, psutil.Process().memory_info().rss / 1e6
