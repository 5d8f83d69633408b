"""Tests the demo of `make run` in simulated time, with 72 complete daemons and real workers."""

from pathlib import Path

import pytest

from meshd.cli.demo import broken_promises
from tests.sim.drivers.demo_runs import run_once

pytestmark = pytest.mark.long


@pytest.mark.extended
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
