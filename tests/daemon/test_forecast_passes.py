"""Real daemons on loopback treat their passes as a forecast."""

from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio

from meshd.core import Note, PayloadArrived, PayloadOffered, TimerFired
from meshd.daemon.daemon import Daemon, DaemonEnvironment
from meshd.daemon.driver import Notification
from meshd.demo.fleet import DaemonFleet, HeldClock, open_working_fleet
from meshd.host.config import Config
from meshd.host.workers.pool import WorkerPool
from protocols.jobspec import JobSpec, ShardSpec
from protocols.types import MINUTE, SECOND, JobId, PacketId
from sim.drivers.daemons.environment import FixedPlan
from sim.scenario.files import scenario_from_mapping
from sim.scenario.topology import build_topology
from tests import patience
from tests.daemon.conftest import until
from tests.daemon.daemon_jobs import can_place_on, completed, submit
from tests.daemon.daemon_peers import peers
from tests.free_ports import free_port

pytestmark = pytest.mark.long

PASS_MINUTES = 6
PERIOD_MINUTES = 13
"""Time from one pass to the next. The tolerance of 3 minutes at each end leaves a gap of one."""


@asynccontextmanager
async def open_sky(
    folder: Path, satellites: tuple[str, ...], speed: float
) -> AsyncIterator[tuple[DaemonFleet, HeldClock]]:
    """Open a fleet with a paused clock, whose satellites all pass `ground` at the same times."""
    contacts = [
        {"between": ["ground", name], "from": f"{begin}m", "to": f"{begin + PASS_MINUTES}m"}
        for name in satellites
        for begin in range(0, 600, PERIOD_MINUTES)
    ]
    texts = dict.fromkeys(("name", "question", "method", "expectation"), "passes")
    keys = {"duration": "10h", "members": ["ground", *satellites], "contacts": contacts}
    scenario = scenario_from_mapping(texts | keys)
    clock = HeldClock(scenario.start, speed)
    plans = FixedPlan(build_topology(scenario, folder).plan)
    shared = DaemonEnvironment(clock, WorkerPool(2), plans)
    async with open_working_fleet(shared, folder / "homes") as fleet:
        yield fleet, clock


async def start(fleet: DaemonFleet, name: str, **settings: Any) -> Daemon:
    return await fleet.start(name, Config(name=name, satellite=name, **settings))


class Gate:
    """TCP proxies in front of all daemons, which carry connections only while the gate is open."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery = nursery
        self._connections: set[trio.CancelScope] | None = None

    async def settings(self) -> dict[str, tuple[str]]:
        """Start a proxy, and return the settings of a daemon that is reached only through it."""
        (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
        port = free_port()
        self._nursery.start_soon(trio.serve_listeners, partial(self._carry, port), [listener])
        public = listener.socket.getsockname()[1]
        return {"listen": (f"127.0.0.1:{port}",), "announce": (f"127.0.0.1:{public}",)}

    def open(self) -> None:
        self._connections = set()

    def close(self) -> None:
        for scope in self._connections or ():
            scope.cancel()
        self._connections = None

    async def _carry(self, port: int, caller: trio.SocketStream) -> None:
        if self._connections is None:
            return
        with trio.CancelScope() as scope, suppress(OSError):
            self._connections.add(scope)
            async with await trio.open_tcp_stream("127.0.0.1", port) as callee:  # noqa: SIM117
                async with trio.open_nursery() as pumps:
                    pumps.start_soon(self._pump, caller, callee, scope.cancel)
                    pumps.start_soon(self._pump, callee, caller, scope.cancel)

    @staticmethod
    async def _pump(source: trio.abc.Stream, to: trio.abc.Stream, end: Callable[[], None]) -> None:
        with suppress(trio.BrokenResourceError):
            async for data in source:
                await to.send_all(data)
        end()


def count_notes(fleet: DaemonFleet) -> Counter[str]:
    """Return a counter of the notes that any of the daemons makes from now on."""
    notes: Counter[str] = Counter()

    def count(notification: Notification) -> None:
        if isinstance(notification, Note):
            notes[notification.code] += 1

    for daemon in fleet.daemons.values():
        daemon.driver.on_notification = count
    return notes


@pytest.mark.extended
async def test_a_job_crosses_passes_that_open_late_and_break(tmp_path: Path) -> None:
    """Each pass opens a minute late and breaks for a minute. A minute takes one real second.

    Both shards go up in the first pass. One ends in the gap, and one in the second pass's break.
    """
    script = 'cd "$0"; echo $1 >> runs; until [ -e end-$1 ]; do sleep 0.1; done; echo $1'
    shards = tuple(ShardSpec(command=("sh", "-c", script, str(tmp_path), n)) for n in "01")
    spec = JobSpec(name="j", kind="command", shards=shards, estimate_s=300.0, deadline_s=30_000.0)
    runs = tmp_path / "runs"
    runs.touch()
    async with open_sky(tmp_path, ("s1", "s2"), speed=60) as (fleet, clock):

        async def sleep_until(minute: int) -> None:
            """Wait for the next time that is `minute` minutes after the start of a pass."""
            wait_ns = (clock.epoch + minute * MINUTE - clock.now()) % (PERIOD_MINUTES * MINUTE)
            await trio.sleep(wait_ns / SECOND / clock.speed)

        async def open_gate() -> None:
            gate.open()
            await until(lambda: peers(ground) == 2)

        async def close_gate() -> None:
            gate.close()
            await until(lambda: not any(map(peers, fleet.daemons.values())))

        gate = Gate(fleet.nursery)
        ground = await start(fleet, "ground", slots=0, **await gate.settings())
        s1 = await start(fleet, "s1", allow_command=True, **await gate.settings())
        s2 = await start(fleet, "s2", allow_command=True, **await gate.settings())
        notes = count_notes(fleet)
        fleet.load_presences()
        await fleet.release()

        await sleep_until(1)
        await open_gate()
        await until(lambda: can_place_on(ground, s1) and can_place_on(ground, s2))
        submit(ground, "j", spec)
        await until(lambda: len(runs.read_text().split()) == 2)
        await close_gate()
        await trio.sleep(1)
        await open_gate()
        await sleep_until(PASS_MINUTES)
        await close_gate()
        (tmp_path / "end-0").touch()

        await sleep_until(1)
        await open_gate()
        await until(lambda: JobId("j") in ground.node.scheduler.sink.view())
        await close_gate()
        (tmp_path / "end-1").touch()
        await trio.sleep(1)
        await open_gate()
        await until(lambda: completed(ground, "j"))

        assert len(ground.node.scheduler.sink.view()[JobId("j")]) == 2
        assert sorted(runs.read_text().split()) == ["0", "1"]
        assert notes["link-failed"] > 0
        assert (notes["node-suspected"], notes["node-gone"]) == (0, 0)


@pytest.mark.parametrize(
    ("settings", "tolerance_s"), [({}, 180), ({"pass_tolerance": "0s"}, 0)], ids=["default", "0s"]
)
async def test_a_link_on_loopback_outlasts_its_pass_by_the_tolerance(
    tmp_path: Path, settings: dict[str, str], tolerance_s: int
) -> None:
    """The clock stays paused, and the test sets it. Its speed only stretches the timeouts."""
    async with open_sky(tmp_path, ("s1",), speed=10_000) as (fleet, clock):
        begin = clock.epoch + PERIOD_MINUTES * MINUTE
        finish = begin + PASS_MINUTES * MINUTE

        async def set_clock(at: int) -> None:
            clock.epoch = at
            for daemon in fleet.daemons.values():
                await daemon.driver.submit(TimerFired())

        await set_clock(begin - (tolerance_s + 1) * SECOND)
        ground = await start(fleet, "ground", **settings)
        s1 = await start(fleet, "s1", **settings)
        fleet.load_presences()
        await trio.sleep(0.3)
        assert not ground.links.peers()
        await set_clock(begin - tolerance_s * SECOND)
        await until(lambda: peers(ground) == peers(s1) == 1)
        await cross(ground, s1)
        await set_clock(begin)
        await set_clock(finish - SECOND)
        if tolerance_s:
            await set_clock(finish)
            await set_clock(finish + (tolerance_s - 1) * SECOND)
        await cross(ground, s1)
        await set_clock(finish + tolerance_s * SECOND)
        await until(lambda: not ground.links.peers() and not s1.links.peers())


async def cross(source: Daemon, destination: Daemon) -> None:
    """Once the source's routes use the link, send a packet that cannot wait for a later pass."""
    node = destination.identity.node_id
    now = source.shared.clock.now()
    router = source.node.router
    await until(lambda: bool((plan := router.corrected_plan) and plan.open_contact(0, 1, now)))

    def is_app(notification: Notification) -> bool:
        return isinstance(notification, PayloadArrived) and notification.port == "app"

    with destination.driver.subscribe(is_app) as subscription, patience.fail_after(10):
        source.driver.post(PayloadOffered(PacketId(f"p{now}"), node, "app", b"hi", SECOND // 2))
        await subscription.next()
