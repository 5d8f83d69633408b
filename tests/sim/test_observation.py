"""An experiment observes the truth and the beliefs of nodes, without changing its run."""

from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from protocols.errors import MeshError
from sim.drivers.heap.discrete_event import NodeMesh, run_mesh
from sim.drivers.scripts.mesh_observer import TABLES
from sim.drivers.scripts.scenario_runner import ScenarioRunner
from sim.experiment import ExperimentMesh
from sim.outcomes.node_state import NodeState, ObservedLink
from sim.outcomes.outcome import Outcome
from sim.scenario.topology import build_topology
from tests.sim.modes.drawn_traffic import scenario_with

CRAFT = {"slots": 1, "craft": "cubesat", "start_charge": 0.9}
PAIR = {
    "duration": "12s",
    "members": ["a", "b"],
    "contacts": [{"between": ["a", "b"], "to": "10s", "rate_bps": 1e7, "back_rate_bps": 1e6}],
    "node": CRAFT,
}
RING = {"duration": "12s", "constellation": "D:8000:55:6/1/0", "node": CRAFT}
LATTICE = RING | {"constellation": "D:8000:55:12/2/0", "link": {"isl": "lattice"}}
LAZY = LATTICE | {
    "constellation": "D:1200:55:400/20/0",
    "stations": ["London"],
    "node": CRAFT | {"whole": "reached"},
}


def run(keys: dict[str, Any], script: Callable[[ExperimentMesh], Awaitable[None]]) -> Outcome:
    scenario = scenario_with({"mode": "full"} | keys)
    topology = build_topology(scenario, Path())

    async def body(mesh: NodeMesh) -> Outcome:
        runner = ScenarioRunner(scenario, topology, mesh)
        await script(ExperimentMesh(runner))
        return await runner.run_to_end()

    return run_mesh(scenario, topology, 1, body, mode=scenario.mode)


def test_the_truth_has_the_work_the_charge_and_the_links_of_a_node() -> None:
    async def script(mesh: ExperimentMesh) -> None:
        await mesh.run_for(2)
        await mesh.submit("a", "a", shards=3, estimate_s=20, guardians=1, on=["a"])
        await mesh.run_for(1.5)
        a, b = (await mesh.states()).values()
        assert (a.running, a.queued + a.unplaced, b.running) == (1, 2, 0)
        assert a.backlog_s == pytest.approx(18.5 + 20 * a.queued, abs=0.1)
        assert 0.89 < a.charge < b.charge < 0.91 and a.temperature_c > b.temperature_c
        assert a.links == (ObservedLink("b", 1e7, 6.5, 0),)
        assert b.links == (ObservedLink("a", 1e6, 6.5, 0),)
        await mesh.send("b", "a", 50_000)
        await mesh.run_for(0.1)
        assert (await mesh.state("b")).links[0].queued_bytes == pytest.approx(50_000, rel=0.01)
        assert await mesh.state("b", seen_by="b") == await mesh.state("b")

    run(PAIR, script)


def test_a_belief_has_only_what_has_reached_the_observer() -> None:
    async def script(mesh: ExperimentMesh) -> None:
        await mesh.run_for(2)
        await mesh.submit("b", "b", shards=1, estimate_s=3, guardians=1, on=["b"])
        await mesh.run_for(2)
        await mesh.cut("a", "b")
        assert not (await mesh.state("a")).links
        assert (await mesh.state("a", seen_by="a")).links
        await mesh.run_for(1.5)
        belief = await mesh.state("b", seen_by="a")
        assert (belief.running, (await mesh.state("b")).running) == (1, 0)
        assert (belief.charge, belief.spare_charge) == (None, 0.15) and belief.age_s > 1.5
        assert belief.links == (ObservedLink("a", 1e6, 4.5),)
        await mesh.kill("b")
        assert (await mesh.state("b")).up is False
        assert await mesh.state("b", seen_by="a") == belief
        assert await mesh.state("a", seen_by="b") == NodeState("a")

    run(PAIR, script)


def test_a_node_knows_neither_of_a_slowed_link_nor_of_its_wrong_clock() -> None:
    async def script(mesh: ExperimentMesh) -> None:
        await mesh.run_for(2)
        await mesh.do("disturb", nodes="a", rate=0.5)
        await mesh.skew("a", by=1)
        (true,) = (await mesh.state("a")).links
        (believed,) = (await mesh.state("a", seen_by="a")).links
        assert (true.rate_bps, true.remaining_s) == (5e6, 8)
        assert (believed.rate_bps, believed.remaining_s) == (1e7, 7)

    run(PAIR, script)


@pytest.mark.long
@pytest.mark.parametrize(
    "keys",
    [
        PAIR | {"mode": "flows"},
        RING,
        *(pytest.param(each, marks=pytest.mark.extended) for each in (LATTICE, LAZY)),
    ],
)
def test_observing_changes_neither_the_trace_nor_the_outcome(keys: dict[str, Any]) -> None:
    async def script(mesh: ExperimentMesh, observes: bool) -> None:
        first = mesh.names[0]
        await mesh.do("submit", source=first, to=first, shards=4, input_bytes=10**6, at=2)
        await mesh.do("skew", nodes=first, by=-1, at=4)
        await mesh.do("kill", nodes=mesh.names[-1], lasting=2, at=6)
        for _ in range(16):
            if observes:
                for observer in (None, *(mesh.names if mesh.now_s > 2 else ())):
                    assert await mesh.states("*-1-1?" if keys is LAZY else "*", seen_by=observer)
                for table in TABLES:
                    await mesh.table(table)
            await mesh.run_for(0.7)

    plain, observed = (run(keys, partial(script, observes=each)) for each in (False, True))
    assert plain.trace_hash and plain.trace_hash == observed.trace_hash
    assert repr(plain) == repr(observed)


@pytest.mark.long
def test_tables_and_metrics_follow_a_run_that_has_not_ended() -> None:
    async def script(mesh: ExperimentMesh) -> None:
        assert (await mesh.table("job_times")).job_s.empty
        await mesh.run_for(2)
        await mesh.submit("a", "a", shards=1, estimate_s=2, guardians=1, on=["a"])
        await mesh.run_for(1)
        metrics = (await mesh.table("metrics")).set_index("metric")
        assert metrics.loc["job_s_p50"].tolist() == [1, True]
        assert (await mesh.table("nodes")).running.tolist() == [1, 0]
        assert (await mesh.table("nodes", seen_by="b")).charge.isna().tolist() == [True, False]
        assert (await mesh.table("links")).rate_bps.tolist() == [1e7, 1e6]
        await mesh.run_for(2)
        assert (await mesh.table("job_times")).ending.tolist() == ["finished"]
        assert (await mesh.metrics())["jobs_completed"] == 1

    run(PAIR, script)


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda mesh: mesh.state("c"), "'c'"),
        (lambda mesh: mesh.state("a", seen_by=""), "''"),
        (lambda mesh: mesh.state(0), "as a name"),
        (lambda mesh: mesh.table("node"), "nodes"),
        (lambda mesh: mesh.table("jobs", seen_by="a"), "only the tables"),
    ],
)
def test_a_wrong_argument_is_refused(call: Any, message: str) -> None:
    with pytest.raises(MeshError, match=message):
        run(PAIR, call)
