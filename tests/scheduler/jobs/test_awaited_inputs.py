"""Tests of how long a job waits for the holder of a published input."""

import pytest

from meshd.core import RecordsLoaded
from meshd.daemon.handlers.job_diagnosis import diagnose_inputs
from meshd.scheduler.jobs.states import JobStatus
from protocols.certificate import Revocations
from protocols.cid import cid_of
from protocols.jobspec import JobSpec, OutputsOf, PlacementSpec, ShardSpec
from protocols.types import MINUTE, SECOND, JobId
from sim.world import World
from tests.network.files.file_worlds import PICTURE, publish, submit_held
from tests.sim.operator_statements import ONE, operator_says, serial_of
from tests.sim.sample_worlds import cabled

pytestmark = pytest.mark.long


def with_picture_on_c(*links: str) -> World:
    world = cabled(*links, physics=ONE)
    world.run_for(3 * SECOND)
    publish(world, "c", "picture", PICTURE)
    world.run_for(SECOND)
    return world


def diagnosis(world: World, job: JobId) -> str:
    return diagnose_inputs(world.job(job), world.node("a").cluster.directory)


@pytest.mark.parametrize(("gathers", "returns"), [(False, False), (True, False), (True, True)])
def test_a_dead_holder_gets_half_of_the_deadline(gathers, returns):
    world = with_picture_on_c("ab", "bc")
    on_c = PlacementSpec(nodes=(world.host("c").id,))
    first = world.submit("a", JobSpec("first", "onnx", (ShardSpec(),), placement=on_c, publish="p"))
    world.run_for(10 * SECOND)
    world.kill("c")
    if gathers:
        source = OutputsOf(first, gathers=True)
        spec = JobSpec("next", "onnx", (ShardSpec(),), outputs_of=source, deadline_s=1_000)
        job = world.submit("a", spec)
    else:
        job = submit_held(world, "a", "c", deadline_s=1_000)
    world.run_for(490 * SECOND)
    assert world.job(job).row.status is JobStatus.RUNNING
    assert "is only on c, which is gone" in diagnosis(world, job)
    assert not gathers or "shard-0000" in diagnosis(world, job)
    if returns:
        world.restart("c")
    world.run_for(3 * MINUTE)
    assert world.job(job).row.ended_at
    assert world.job(job).row.code == ("" if returns else "holder-gone")


def test_a_holder_behind_a_dead_relay_is_awaited_until_the_deadline():
    world = with_picture_on_c("ab", "bc")
    world.kill("b")
    job = submit_held(world, "a", "c", "a", deadline_s=450)
    world.run_for(440 * SECOND)
    assert "could not be fetched from c" in diagnosis(world, job)
    world.run_for(20 * SECOND)
    assert world.job(job).row.code == "deadline"


@pytest.mark.parametrize("size", [100, len(PICTURE)])
def test_a_copy_is_used_while_the_holder_is_behind_a_dead_relay(size):
    world = with_picture_on_c("ab", "bc", "ad")
    publish(world, "d", "picture", PICTURE)
    world.node("a").context.blob_holders.add(cid_of(PICTURE), world.host("d").id)
    world.kill("b")
    world.run_for(20 * SECOND)
    job = submit_held(world, "a", "c", "a", size=size)
    world.run_for(2 * MINUTE)
    assert world.job(job).row.status is JobStatus.COMPLETED


def test_the_revocation_of_a_dead_holder_ends_the_wait():
    world = with_picture_on_c("ab", "bc")
    world.kill("c")
    world.run_for(20 * SECOND)
    job = submit_held(world, "a", "c", deadline_s=86_400)
    world.run_for(10 * SECOND)
    revocation = operator_says(world, Revocations((serial_of(world.host("c")),)), 1)
    world.inject(world.host("a"), RecordsLoaded((revocation,)))
    world.run_for(10 * SECOND)
    assert world.job(job).row.code == "holder-gone"
