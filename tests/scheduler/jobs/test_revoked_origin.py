"""Tests that the jobs of a node end when its certificate is revoked."""

import pytest

from meshd.scheduler.jobs.states import JobStatus
from protocols.jobspec import PlacementSpec
from protocols.types import SECOND
from sim.drivers.heap.mesh_operator import MeshOperator
from sim.scenario.actions import Revoke
from tests.scheduler.jobs.guarded_jobs import full_mesh, spec_of, submit

pytestmark = pytest.mark.long


@pytest.mark.parametrize(("guardians", "witnesses"), [(3, "bc"), (1, "")])
def test_a_job_of_a_revoked_node_is_cancelled_and_its_shard_stops(guardians, witnesses):
    world = full_mesh(operators=1)
    on_b = PlacementSpec(nodes=(world.host("b").id,))
    spec = spec_of(world, "b", estimate_s=100.0, guardians=guardians, placement=on_b)
    job = submit(world, "a", "x", spec)
    other = submit(world, "c", "y", spec_of(world, "c", estimate_s=100.0))
    world.run_for(SECOND)
    assert job in {lease[0] for lease in world.node("b").scheduler.runner.held}
    MeshOperator(world).table[Revoke](Revoke(nodes=("a",)))
    world.run_for(20 * SECOND)
    assert job not in {lease[0] for lease in world.node("b").scheduler.runner.held}
    for name in witnesses:
        row = world.node(name).scheduler.find(job).row
        assert (row.status, row.code) == (JobStatus.CANCELLED, "revoked")
    assert world.node("c").scheduler.find(other).row.status is JobStatus.RUNNING
