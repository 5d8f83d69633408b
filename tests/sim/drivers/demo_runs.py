"""Runs the demo of `make run` in simulated time, and collects what its daemons recorded."""

from contextlib import closing
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import trio

from meshd.core import RunShard, ShardFinished
from meshd.daemon.daemon import Daemon, DaemonEnvironment
from meshd.daemon.planner import TICK_NS, WINDOW_NS, plan_source_of
from meshd.demo.constellation import EPOCH, Demo, DemoFacts, run_demo
from meshd.host.config import Config
from meshd.host.workers.pool import WorkerPool
from meshd.node.recording import RecordedEvent, read
from meshd.orbits.contacts import build_plan
from meshd.orbits.sky import parse_time
from protocols.types import Duration, Instant
from sim.drivers.clocks import SimClock
from sim.drivers.daemons.environment import SimulatedEnvironment
from sim.drivers.programs.real_shards import RealShards
from sim.engine.modelled_shards import CallAfter, ModelledWorkers, PostEvent
from sim.engine.program_shards import ProgramOrder


class DemoWorkers(ModelledWorkers):
    """Workers whose shards take their estimate, and then return the real model's output."""

    def __init__(
        self, call_after: CallAfter, daemon: Daemon, post: PostEvent, shards: RealShards
    ) -> None:
        super().__init__(call_after, daemon.blobs, post)
        self._daemon = daemon
        self._shards = shards

    def _result(self, shard: RunShard, took_ns: Duration, code: str) -> ShardFinished:
        assert code == "ok"
        blobs = {cid: self._daemon.blobs.get(cid) or b"" for cid in shard.cids}
        result = self._shards.run(ProgramOrder(shard, self._daemon.name, blobs))
        for data in result.blobs.values():
            self.store(data)
        return replace(result.finished, wall_ns=took_ns)


class UnusedPool(WorkerPool):
    """A pool that the demo cannot warm up, since simulated time would not wait for that."""

    async def start_all(self) -> None:
        """Start no worker."""


class DemoEnvironment(SimulatedEnvironment):
    """A simulated environment whose daemons run their shards in `shards`."""

    shards: RealShards

    def workers(self, daemon: Daemon, post: PostEvent) -> DemoWorkers:
        return DemoWorkers(self.call_after, daemon, post, self.shards)


def shared(clock: SimClock, seed: int, shards: RealShards, config: Config) -> DaemonEnvironment:
    """Create a simulated environment for the demo's constellation, with modelled light time."""
    world = plan_source_of(config)
    start = parse_time(EPOCH)
    assert world is not None
    tick = start - start % TICK_NS
    plan = build_plan(world.sky, world.policy, tick, tick + WINDOW_NS)
    environment = DemoEnvironment(seed, clock, start, plan)
    environment.pool = UnusedPool()
    environment.shards = shards
    return environment


@dataclass
class Run:
    """The result of one demo run: its facts, its output lines, and every daemon's
    recorded events.
    """

    facts: DemoFacts
    lines: list[str]
    events: dict[str, list[tuple[Instant, str, bytes]]]


def run_once(seed: int, folder: Path) -> Run:
    lines: list[str] = []
    found: list[DemoFacts] = []
    clock = SimClock(seed)
    with closing(RealShards()) as shards:
        demo = Demo(lines.append, record=folder, share=partial(shared, clock, seed, shards))
        trio.run(run_demo, demo, found.append, clock=clock)
    assert not demo.folder.exists()
    lives = {path.stem: read(path.read_bytes()) for path in folder.glob("*.rec")}
    events = {
        name: [(e.at, e.kind, bytes(e.body)) for e in life if isinstance(e, RecordedEvent)]
        for name, life in lives.items()
    }
    return Run(found[0], lines, events)
