"""Tests the demo of `make run` in simulated time, with 72 complete daemons and real workers."""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from pathlib import Path

import pytest
import trio

from meshd.cli.demo import broken_promises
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


@pytest.mark.extended
@pytest.mark.long
def test_the_demo_keeps_its_promises_in_simulated_time(tmp_path: Path) -> None:
    run = run_once(1, tmp_path / "one")
    facts = run.facts
    lines = run.lines
    assert broken_promises(facts) == []
    assert (facts.daemons, facts.daemons_alive) == (72, 71)
    assert facts.links.up == facts.links.planned > 100
    assert facts.route.measured_rtt_ms >= facts.route.predicted_rtt_ms > 113  # great-circle bound
    assert facts.route.excess_ms < 0.01
    assert facts.job.completed == facts.job.shards == 24
    assert facts.job.replaced >= 1
    assert facts.job.accuracy > 0.95
    assert facts.job.placed is not None and facts.job.placed.candidates > 1
    assert facts.job.cost.receipts == 24
    assert any("killed" in line for line in lines)
    assert len(run.events) == 72 and sum(map(len, run.events.values())) > 5_000
    again = run_once(1, tmp_path / "again")
    assert (again.facts, again.lines) == (facts, lines)
    # Noise's ephemeral keys differ, but every node's frames, signatures and times are identical.
    assert again.events == run.events
