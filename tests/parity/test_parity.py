"""One scenario under two drivers, pure nodes on a heap and whole daemons: they decide alike.

`MESHD_PARITY_SEEDS=500` compares more seeds than the 14 of every run; `make long` has 50.
"""

import os
from pathlib import Path

import pytest

from meshd.base.mesh_tables import Cable
from meshd.scheduler.jobs.coordinator.waits import PLACEMENT_BACKOFF
from protocols.types import MICROSECOND, MILLISECOND, SECOND, Duration
from sim.drivers.daemons import simulated_time
from sim.drivers.heap import discrete_event
from sim.drivers.mesh import Mesh
from sim.engine.links import DIAL_TIMEOUT_NS, HANDSHAKE_LIGHT_TIMES
from sim.outcomes.parity import compare_outcomes
from sim.scenario.actions import Action, Send, Submit
from sim.scenario.schema import Scenario
from sim.scenario.topology import build_topology
from tests.parity.scenes import scene
from tests.parity.two_drivers import both, largest_gap_ns

pytestmark = pytest.mark.long

MORE = int(os.environ.get("MESHD_PARITY_SEEDS", "0"))
SEEDS = range(MORE) if MORE else (*range(12), 34, 48)
"""34 and 48 have taught a bound each."""

PACKETS_APART_NS = 100 * MICROSECOND
"""Noise and yamux add some 50 bytes to a frame, and a hello that is late by them delays what waits
for a new link; 33 us was the most in 150 seeds."""

RETURN_NS = 300 * MILLISECOND
"""A daemon that was killed lets go of its home in 0.2 s; a dial that falls into them takes its
whole time-out."""

ROUND_NS = 60 * MILLISECOND
"""A result that comes as a round of the guardians begins is settled by it, or by the next. A round
is the way to them and back: 52 ms in seed 34.
"""

JOBS_APART_NS = 200 * MILLISECOND
"""A daemon that was killed has its blobs read from disk, and dials a little later."""


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.extended
def test_heap_and_full_drivers_decide_alike(seed: int) -> None:
    scenario = scene(seed)
    outcomes = both(scenario, seed)
    found = compare_outcomes(*outcomes)
    assert found.differences == []
    assert found.decisions > 40
    deaths = seed % 3 == 0
    allowed = DIAL_TIMEOUT_NS + RETURN_NS if deaths else PACKETS_APART_NS
    assert largest_gap_ns(found.packets_ns) <= allowed
    steps = [step.what for job in outcomes[0].jobs for step in job.steps]
    # Who found no candidate looks again each second: a link that comes up within a microsecond of
    # such a look (seed 48) is seen by it, or by the next.
    look = PLACEMENT_BACKOFF.first_ns if "starved" in steps else 0
    assert largest_gap_ns(found.jobs_ns) <= (JOBS_APART_NS + look if deaths else ROUND_NS)


CITIES = ("London", "Sydney", "New York")


def _work() -> tuple[Action, ...]:
    pairs = (("London", "Sydney"), ("Sydney", "New York"), ("New York", "London"))
    sends = tuple(Send(source=a, destination=b, at="6s") for a, b in pairs)
    job = Submit(source="London", sink="Sydney", shards=8, estimate_s=0.51, at="8.3s")
    return (*sends, job)


@pytest.mark.extended
def test_they_decide_alike_over_69_sites_of_a_real_sky() -> None:
    scenario = Scenario(
        name="iridium",
        question="Do two drivers decide alike?",
        method="Run both.",
        expectation="Yes.",
        constellation="iridium",
        stations=CITIES,
        epoch="2026-01-01T00:58:00Z",
        duration="12s",
        timeline=_work(),
    )
    one, other = both(scenario, 7)
    found = compare_outcomes(one, other)
    assert found.differences == []
    assert all(len(packet.path) > 2 for packet in one.packets)
    assert one.jobs[0].status == "completed"
    assert largest_gap_ns(found.packets_ns) < MICROSECOND
    assert largest_gap_ns(found.jobs_ns) < MILLISECOND


LIGHT_MS = 50


def _links_up(driver: object) -> dict[str, Duration]:
    """After what time each end of one cable has its link."""
    scenario = Scenario(
        name="handshake",
        question="When is a link up?",
        method="Dial.",
        expectation="After 16 light times.",
        members=("a", "b"),
        cables=(Cable(("a", "b"), f"{LIGHT_MS}ms"),),
        duration="2s",
    )
    setting = build_topology(scenario, Path())

    async def body(mesh: Mesh) -> dict[str, Duration]:
        await mesh.run_until(scenario.end)
        if isinstance(mesh, discrete_event.NodeMesh):
            nodes = {name: mesh.world.node(name) for name in mesh.names}
        else:
            assert isinstance(mesh, simulated_time.SimulatedMesh)
            nodes = {name: daemon.node for name, daemon in mesh.fleet.daemons.items()}
        views = {name: node.neighbours.view()[0] for name, node in nodes.items()}
        return {name: view.opened_at - scenario.start for name, view in views.items()}

    return driver.run_mesh(scenario, setting, 1, body)  # type: ignore[attr-defined, no-any-return]


def test_the_heaps_handshake_takes_what_libp2ps_does() -> None:
    """TCP, Noise, yamux and the stream, each message over the light time: 15 and 16 of them."""
    light = LIGHT_MS * MILLISECOND
    modelled, measured = _links_up(discrete_event), _links_up(simulated_time)
    assert modelled == {
        "b": HANDSHAKE_LIGHT_TIMES * light,
        "a": (HANDSHAKE_LIGHT_TIMES + 1) * light,
    }
    for name, at in modelled.items():
        assert 0 <= measured[name] - at < 5 * MICROSECOND
    assert SECOND > measured["a"] > 10 * light
