"""The timeline actions whose effects last: lost nodes and disks, and the requests of users."""

from pathlib import Path
from typing import Any

import pytest

from meshd.scheduler.jobs.job_ids import untagged
from sim.drivers.heap import discrete_event
from sim.drivers.heap.discrete_event import NodeMesh
from sim.drivers.mesh import Mesh
from sim.drivers.scripts.scenario_runner import ScenarioRunner
from sim.outcomes.outcome import Outcome
from sim.scenario.driver_support import check_supported
from sim.scenario.errors import ScenarioError
from sim.scenario.files import scenario_from_mapping
from sim.scenario.schema import Scenario
from sim.scenario.topology import build_topology
from sim.world import World

JOB = {"at": "3s", "do": "submit", "from": "a", "to": "a", "shards": 2, "estimate_s": 2.0}
"""A job at node a that takes two seconds."""


def ring(*timeline: dict[str, Any], **fields: Any) -> Scenario:
    """Return a scenario of 20 s in a ring of the nodes a to d, in which each dials the next."""
    return scenario_from_mapping(
        {
            **dict.fromkeys(("name", "question", "method", "expectation"), "ring"),
            "duration": "20s",
            "members": list("abcd"),
            "cables": [{"between": list(pair)} for pair in ("ab", "bc", "cd", "da")],
            "timeline": list(timeline),
            **fields,
        }
    )


def run(scenario: Scenario) -> tuple[World, Outcome]:
    topology = build_topology(scenario, Path())

    async def body(mesh: Mesh) -> tuple[World, Outcome]:
        assert isinstance(mesh, NodeMesh)
        return mesh.world, await ScenarioRunner(scenario, topology, mesh).run_to_end()

    return discrete_event.run_mesh(scenario, topology, 1, body)


def peers(world: World, name: str) -> set[str]:
    return {world.name_of(each.node) for each in world.node(name).neighbours.view() if each.ready}


def test_nothing_starts_a_destroyed_node() -> None:
    world, _ = run(
        ring(
            {"at": "2s", "do": "kill", "nodes": "b", "for": "3s"},
            {"at": "3s", "do": "destroy", "nodes": "b"},
            {"at": "8s", "do": "recover"},
        )
    )
    assert world.host("b").node is None and not world.host("b").rows


def test_a_wiped_node_has_its_key_and_links_but_no_results() -> None:
    wipe = {"at": "10s", "do": "wipe", "nodes": "a"}
    world, outcome = run(ring(JOB | {"guardians": 1}, wipe, duration="40s"))
    assert world.recorder.jobs[next(iter(world.recorder.jobs))].reports["completed"] == 1
    assert world.job(outcome.jobs[0].job) is None
    assert not world.host("a").blobs.cids()
    assert peers(world, "a") == {"b", "d"}


def test_a_late_joiner_dials_its_cables() -> None:
    world, _ = run(ring({"at": "5s", "do": "start", "nodes": "b"}, node={"asleep": "b"}))
    assert "c" in peers(world, "b")


@pytest.mark.long
def test_a_drained_node_gets_no_shard_until_it_is_undrained() -> None:
    wide = JOB | {"shards": 4}
    drain = {"at": "1s", "do": "drain", "nodes": "b", "for": "9s"}
    _, outcome = run(ring(drain, wide, wide | {"at": "13s"}))
    holders = [{shard.holder for shard in job.shards} for job in outcome.jobs]
    assert "b" not in holders[0] and "b" in holders[1]


@pytest.mark.long
def test_a_cancelled_job_is_completed_by_its_retry() -> None:
    cancel = {"at": "4s", "do": "cancel"}
    _, outcome = run(ring(JOB | {"id": "x"}, cancel, {"at": "8s", "do": "retry", "job": "x"}))
    assert [(untagged(job.job), job.status) for job in outcome.jobs] == [
        ("x", "cancelled"),
        ("x~2", "completed"),
    ]


@pytest.mark.long
@pytest.mark.parametrize(("at", "results"), [("4s", 2), ("15s", 0)])
def test_only_an_ended_job_is_removed_and_it_keeps_its_outcome(at: str, results: int) -> None:
    world, outcome = run(ring(JOB | {"to": "c"}, {"at": at, "do": "remove"}))
    assert len(world.node("c").scheduler.sink.rows) == results
    assert outcome.jobs[0].status == "completed"


def test_a_request_about_an_unknown_job_is_refused() -> None:
    with pytest.raises(ScenarioError, match="no job with the id or name 'jbo'"):
        run(ring(JOB, {"at": "4s", "do": "cancel", "job": "jbo"}))


def test_jobs_with_one_id_at_two_nodes_have_their_own_outcomes() -> None:
    first = JOB | {"id": "x", "guardians": 1}
    cut = {"at": "1s", "do": "partition", "nodes": ["a", "b"]}
    _, outcome = run(ring(cut, first, first | {"from": "c", "to": "c", "name": "other"}))
    assert [(untagged(job.job), job.name, job.status) for job in outcome.jobs] == [
        ("x", "job", "completed"),
        ("x", "other", "completed"),
    ]


@pytest.mark.long
def test_a_varying_job_has_other_outputs_than_a_repeatable_one() -> None:
    settled = {"at": "19s", "do": "settled"}
    world, _ = run(ring(JOB | {"varying": True, "stages": 2}, settled))
    equivalents = world.recorder.equivalents
    assert len(equivalents) == 4 and equivalents.keys().isdisjoint(equivalents.values())


def test_a_revoked_node_loses_its_links() -> None:
    world, _ = run(ring({"at": "5s", "do": "revoke", "nodes": "a"}, node={"operators": 2}))
    assert peers(world, "b") == {"c"} and peers(world, "d") == {"c"}


def test_an_open_mesh_cannot_revoke() -> None:
    with pytest.raises(ScenarioError, match=r"node\.operators"):
        run(ring({"at": "1s", "do": "revoke", "nodes": "a"}))


def test_drivers_of_daemons_refuse_a_job_with_varying_outputs() -> None:
    job = {key: value for key, value in JOB.items() if key != "do"}
    with pytest.raises(ScenarioError, match="`reuse` and `varying`"):
        check_supported(ring(jobs=[job | {"varying": True}]), "full")
