"""Tests that batched shards share signatures and get one result each, even if a node dies."""

from pathlib import Path

import pytest

from meshd.base.mesh_tables import Cable
from meshd.scheduler.jobs.states import JobStatus
from protocols.receipt import BATCH_SHARDS_MAX
from sim.drivers.heap import discrete_event
from sim.drivers.scripts.scenario_runner import ScenarioRunner
from sim.scenario.actions import Kill, Submit
from sim.scenario.schema import Scenario
from sim.scenario.topology import build_topology

pytestmark = pytest.mark.long

SHARDS = 600
"""Number of tiny shards in the test job, enough for many batches."""


@pytest.mark.extended
@pytest.mark.parametrize(("victim", "at"), [("b", "5.41s"), ("b", "5.43s"), ("a", "5.9s")])
def test_a_batch_that_is_half_done_gives_each_shard_one_result(victim: str, at: str) -> None:
    job = Submit(
        source="a",
        sink="c",
        at="5s",
        shards=SHARDS,
        estimate_s=0.005,
        model_bytes=999,
        input_bytes=0,
    )
    scenario = Scenario(
        name="bundles",
        method="One of three nodes dies.",
        expectation="Yes.",
        question="Has each shard one result?",
        duration="60s",
        members=("a", "b", "c"),
        cables=tuple(Cable((x, y), "1ms") for x, y in ("ab", "bc", "ac")),
        jobs=(job,),
        timeline=(Kill(nodes=(victim,), at=at),),
    )
    topology = build_topology(scenario, Path())

    async def body(mesh) -> None:
        await ScenarioRunner(scenario, topology, mesh).run_to_end()  # with all invariants
        scheduler = mesh.world.hosts["c"].node.scheduler
        ((name, results),) = scheduler.sink.view().items()
        view = scheduler.find(name)
        assert (view.row.status, list(results)) == (JobStatus.COMPLETED, [*range(SHARDS)])
        assert [row.output for row in view.rows] == [row.output for row in results.values()]
        assert len({row.receipt.signature for row in view.rows}) < SHARDS / 4
        again = sum(row.epoch > 1 for row in view.rows)
        assert 0 < again <= (2 * BATCH_SHARDS_MAX if victim == "b" else SHARDS - 1)

    discrete_event.run_mesh(scenario, topology, 1, body)
