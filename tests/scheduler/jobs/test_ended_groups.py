"""What the guardians of a job send after the job has ended."""

from meshd.core import PayloadArrived
from meshd.scheduler.jobs.guardian.replicator import GUARD_PORT
from meshd.scheduler.jobs.states import JobStatus
from protocols.types import SECOND
from tests.scheduler.jobs.guarded_jobs import full_mesh, spec_of, status_at, submit


def test_a_lost_guardian_does_not_keep_heartbeats_going_to_the_others(monkeypatch):
    world = full_mesh()
    job = submit(world, "a", "x", spec_of(world, "b", estimate_s=3.0))
    world.run_for(SECOND)
    world.destroy("c")
    world.run_for(20 * SECOND)
    assert status_at(world, "b", job) is JobStatus.COMPLETED
    received = []
    replicator = world.node("b").scheduler.replicator
    handle = replicator.on_message

    def watch(arrived: PayloadArrived, now):
        received.append(arrived.port)
        return handle(arrived, now)

    monkeypatch.setattr(replicator, "on_message", watch)
    world.run_for(10 * SECOND)
    assert GUARD_PORT not in received
