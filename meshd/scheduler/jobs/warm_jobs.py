"""Names the jobs whose batches share a process, and tells nodes when that process must end."""

from collections.abc import Sequence

from meshd.scheduler.jobs.states import ShardRow
from protocols.job import Release
from protocols.types import JobId, NodeId

WARM_JOB_ENDED = "warm-job-ended"
"""The code of a `Release` that ends the processes which a node keeps for a job's batches."""


def warm_job(job: JobId, coordinator: NodeId) -> str:
    """Return a job's `WarmOwner.job`, which no other coordinator can claim by using the same id."""
    return f"{job}/warm/{coordinator}"


def end_notices(job: JobId, shards: Sequence[ShardRow]) -> dict[NodeId, Release]:
    """Return the notice of a job's end for each node that has run one of its batches.

    Such a node may hold no lease any more, and would otherwise not learn that the job has ended.
    """
    return {
        row.holder: Release(job, shard, row.epoch, WARM_JOB_ENDED)
        for shard, row in enumerate(shards)
        if row.holder is not None
    }
