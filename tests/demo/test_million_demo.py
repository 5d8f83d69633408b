"""Tests the demo of a million satellites end to end, with real daemons along one path."""

from itertools import pairwise

import pytest
import trio

from meshd.cli.demo_million import broken_promises, summary
from meshd.daemon.planner import plan_source_of
from meshd.demo.constellation import Demo, held_environment
from meshd.demo.million import CITIES, EPOCH, MillionFacts, run_million_demo
from meshd.host.adapters.clock import parse_instant
from meshd.host.config import Config
from meshd.orbits.lattice import Lattice
from protocols.types import SECOND
from tests.cli.conftest import meshd

pytestmark = pytest.mark.long


@pytest.mark.extended
def test_the_demo_delivers_its_job_over_a_repaired_path() -> None:
    results: list[MillionFacts] = []
    demo = Demo(lambda line: None)
    trio.run(run_million_demo, demo, "spacex-odc", results.append)
    (facts,) = results
    assert broken_promises(facts) == []
    assert facts.satellites == 1_000_258 and facts.job.completed == 24
    assert facts.route.hops == 11 and 125 < facts.route.predicted_rtt_ms < 132
    source = plan_source_of(Config(constellation="spacex-odc", stations=CITIES))
    assert source is not None
    lattice = Lattice.from_sky(source.sky, source.policy)
    start = parse_instant(facts.epoch)
    for a, b in pairwise(map(lattice.index_of, facts.repaired.path)):
        contacts = lattice.contacts_of(min(a, b), start, start + int(facts.seconds + 1) * SECOND)
        assert max(a, b) in [contact.peer for contact in contacts]
    assert f"killed       {facts.job.killed}" in summary(facts)
    assert not demo.folder.exists()


@pytest.mark.parametrize("words", [("kuiper",), ("",), ("spacex-odc", "--region", "London")])
def test_the_demo_refuses_a_constellation_that_it_cannot_show(words: tuple[str, ...]) -> None:
    run = meshd("demo", "--constellation", *words)
    assert run.code == 2 and "spacex-odc" in run.err


def test_the_clock_waits_at_the_time_that_the_demo_announces() -> None:
    config = Demo(lambda line: None).config("spacex-odc", CITIES, EPOCH)
    assert held_environment(config).clock.now() == parse_instant(EPOCH)
