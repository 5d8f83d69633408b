"""Runs the demo of `make run` in simulated time, and collects what its daemons recorded."""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from pathlib import Path

import trio

from meshd.daemon.daemon import DaemonEnvironment
from meshd.daemon.planner import TICK_NS, WINDOW_NS, plan_source_of
from meshd.demo.constellation import EPOCH, Demo, DemoFacts, run_demo
from meshd.host.config import Config
from meshd.node.recording import RecordedEvent, read
from meshd.orbits.contacts import build_plan
from meshd.orbits.sky import parse_time
from protocols.types import Instant
from sim.drivers.clocks import SimClock
from sim.drivers.environment import EnvironmentOptions, SimulatedEnvironment


def shared(clock: SimClock, seed: int, config: Config) -> DaemonEnvironment:
    """Create a simulated environment for the demo's constellation, with modelled light time."""
    world = plan_source_of(config)
    start = parse_time(EPOCH)
    assert world is not None
    tick = start - start % TICK_NS
    plan = build_plan(world.sky, world.policy, tick, tick + WINDOW_NS)
    return SimulatedEnvironment(seed, clock, start, plan, EnvironmentOptions(real_workers=True))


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
    demo = Demo(lines.append, record=folder, share=partial(shared, clock, seed))
    trio.run(run_demo, demo, found.append, clock=clock)
    assert not demo.folder.exists()
    lives = {path.stem: read(path.read_bytes()) for path in folder.glob("*.rec")}
    events = {
        name: [(e.at, e.kind, bytes(e.body)) for e in life if isinstance(e, RecordedEvent)]
        for name, life in lives.items()
    }
    return Run(found[0], lines, events)
