"""Tests of what guardians, new leaders and retries inherit from a job's coordinator."""

import pytest

from meshd.scheduler.jobs.attempts import next_attempt
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.coordinator.split import can_split
from meshd.scheduler.jobs.replicated_rows import RecordCheck, job_row_from, job_to_rows, shards_of
from meshd.scheduler.jobs.states import JobRow, JobStatus, Phase, ShardRow
from protocols.cid import cid_of
from protocols.jobspec import JobSpec, Limits, ShardSpec
from protocols.types import SECOND
from tests.scheduler.jobs.guarded_jobs import full_mesh, spec_of, status_at, submit

SHARDS = (ShardSpec(command=("0",)), ShardSpec(command=("1",)))


def job_with_backups():
    """Return a job whose first shard was finished by its backup. The second still has two runs."""
    spec = JobSpec("job", "onnx", SHARDS, limits=Limits(reserved_mb=512))
    output = cid_of(b"result")
    rows = [
        ShardRow(Phase.DELIVERED, holder="slow", output=output),
        ShardRow(Phase.HELD, holder="slow"),
        ShardRow(Phase.DELIVERED, holder="fast", output=output, wall_ns=SECOND),
        ShardRow(Phase.HELD, holder="fast"),
    ]
    return ActiveJob.of("job", JobRow(spec, 0, copies=(0, 1), home="a", user="ada"), "a", rows)


def after_takeover(job):
    rows = job_to_rows(job)
    assert RecordCheck().faults({}, rows) == {}
    assert b"reserved_mb" not in rows["job/0"]  # Release 0.4.0 would refuse the job.
    row = job_row_from(rows)
    return row, shards_of(rows, row, 2)


def after_retry(job):
    return next_attempt(job.view(), "a", SECOND)


@pytest.mark.parametrize("inherit", [after_takeover, after_retry])
def test_the_user_and_the_winning_result_are_inherited_but_no_backup(inherit):
    row, shards = inherit(job_with_backups())
    assert (row.user, row.spec.limits.reservation_mb, row.copies) == ("ada", 512, ())
    phases = [(shard.phase, shard.holder) for shard in shards]
    assert phases == [(Phase.DELIVERED, "fast"), (Phase.WAITING, None)]


def test_a_job_that_publishes_is_not_split():
    assert can_split(JobSpec("job", "onnx", SHARDS))
    assert not can_split(JobSpec("job", "onnx", SHARDS, publish="tiles"))


@pytest.mark.long
def test_a_restarted_leader_fetches_a_lost_blob_from_a_guardian():
    world = full_mesh()
    model = world.store("a", b"model" * 10_000)
    job = submit(world, "a", "x", spec_of(world, "b", model=model, estimate_s=8.0))
    world.run_for(3 * SECOND)
    world.kill("a")
    del world.host("a").blobs._blobs[model]
    world.restart("a")
    world.run_for(30 * SECOND)
    assert status_at(world, "a", job) is JobStatus.COMPLETED
