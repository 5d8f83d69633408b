"""The check of fencing tokens, which rejects messages about leases that are not current."""

from __future__ import annotations

from meshd.scheduler.jobs.coordinator.job import ActiveJob
from protocols.job import (
    JOB_ENDED,
    Leased,
    LogOutput,
    ResultStored,
    ResultUnavailable,
    ShardMessage,
    Yield,
)
from protocols.types import NodeId


def lease_refusal(
    job: ActiveJob | None, source: NodeId, message: ShardMessage | Leased | Yield
) -> str:
    """Return the code with which a message about a shard is rejected, or "" if it is valid.

    This is the fencing check: the message must carry the row's current epoch and come from the node
    entitled to send it, which is the lease holder or the sink. A former holder whose run goes on
    may still send its log.
    """
    if job is None:
        return "unknown-job"
    if job.has_ended:
        return JOB_ENDED
    if message.shard >= len(job.shards):
        return "unknown-shard"
    row = job.shards[message.shard]
    if message.epoch != row.epoch:
        is_former = source in job.claims.former.get(message.shard, ())
        return "" if is_former and isinstance(message, LogOutput) else "stale-epoch"
    is_of_sink = isinstance(message, ResultStored | ResultUnavailable)
    if is_of_sink and job.consumers[job.shard_of(message.shard)]:
        return "unknown-shard"  # An intermediate output goes to other shards, never to the sink.
    return "" if source == (job.sink if is_of_sink else row.holder) else "not-the-holder"
