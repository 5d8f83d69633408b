"""Tests the main demo end to end: 72 daemons on real sockets, a route, and a killed satellite."""

from pathlib import Path

import pytest
import trio

from meshd.cli.demo import broken_promises, summary
from meshd.core import FrameReceived, LinkUp, PlanLoaded, Started
from meshd.demo.constellation import Demo, DemoFacts, run_demo
from meshd.host.adapters.identity import SignatureCache
from meshd.node.recording import events_of, read
from sim.replay import replay_recording

pytestmark = pytest.mark.long


def test_the_demo_keeps_its_promises_and_replays(tmp_path: Path) -> None:
    """The demo meets its claims, and the recordings of all 72 daemons replay identically.

    Both are checked in one run, because the demo is slow.
    """
    lines: list[str] = []
    results: list[DemoFacts] = []
    demo = Demo(lines.append, record=tmp_path)
    trio.run(run_demo, demo, results.append)
    (facts,) = results
    assert broken_promises(facts) == []
    assert (facts.daemons, facts.daemons_alive) == (72, 71)
    assert facts.links.up == facts.links.planned > 100
    assert facts.route.measured_rtt_ms >= facts.route.predicted_rtt_ms > 113  # Great-circle bound.
    assert facts.route.path[0] == "London" and facts.route.path[-1] == "Sydney"
    assert facts.job.completed == facts.job.shards == 24
    assert facts.job.replaced >= 1
    assert facts.job.killed not in ("", "London", "Sydney")
    assert facts.job.accuracy > 0.95
    assert facts.job.placed is not None and facts.job.placed.candidates > 1
    assert facts.job.cost.receipts == 24
    assert any("killed" in line for line in lines)
    assert "placement    shard" in summary(facts) and "24, signed by" in summary(facts)
    assert not demo.folder.exists()
    verifier = SignatureCache()
    replays = [
        replay_recording(path.read_bytes(), verifier.verify) for path in sorted(tmp_path.iterdir())
    ]
    assert len(replays) == 72
    assert [replay.difference for replay in replays if not replay.same] == []
    assert {replay.ended for replay in replays} == {"stopped"}
    for path, replay in zip(sorted(tmp_path.iterdir()), replays, strict=True):
        kinds = [type(event) for _, event, _ in events_of(read(path.read_bytes()))]
        assert replay.events == len(kinds)
        assert {Started, PlanLoaded, LinkUp, FrameReceived} <= set(kinds)
    assert sum(replay.effects for replay in replays) > 5_000  # Low, to allow for a busy computer.
