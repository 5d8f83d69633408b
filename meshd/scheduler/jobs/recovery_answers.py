"""The answers that a guardian or a sink gives to a restored node about that node's jobs."""

from __future__ import annotations

from meshd.scheduler.jobs.attempts import attempt_ids
from meshd.scheduler.jobs.guardian.replica import ReplicatedJob
from meshd.scheduler.jobs.scheduler import Scheduler
from meshd.scheduler.replication.state import PART_BYTES
from protocols.guard import Row
from protocols.recovery import (
    PAGE_ROWS_MAX,
    FindJobs,
    FoundAttempt,
    JobsFound,
    ReadRecord,
    RecordPage,
)
from protocols.types import JobId, NodeId


def find_jobs(scheduler: Scheduler, asker: NodeId, question: FindJobs) -> JobsFound:
    """Return the latest attempts at some jobs of which this node has a record or a result."""
    found = (_latest_attempt(scheduler, asker, job) for job in question.jobs)
    return JobsFound(question.jobs, tuple(filter(None, found)))


def read_record(scheduler: Scheduler, asker: NodeId, request: ReadRecord) -> RecordPage:
    """Return the state of an attempt, with a page of its rows if its end is committed."""
    job = request.job
    replica = _replica_for(scheduler, asker, job)
    if replica is None or replica.raft.hard_state.ends_at != request.ends_at:
        return RecordPage(job, request.first, "none")
    raft = replica.raft
    guardians = raft.hard_state.members
    if not scheduler.replicator.knows_ended(job):
        if replica.lapsed:
            return RecordPage(job, request.first, "none")
        return RecordPage(job, request.first, "led" if raft.is_leader else "guarded", guardians)
    rows: list[Row] = []
    size_bytes = 0
    for key in sorted(raft.rows)[request.first : request.first + PAGE_ROWS_MAX]:
        size_bytes += len(key) + len(raft.rows[key])
        if rows and size_bytes > PART_BYTES:
            break
        rows.append(Row(key, raft.rows[key]))
    is_last = request.first + len(rows) >= len(raft.rows)
    return RecordPage(job, request.first, "ended", guardians, tuple(rows), is_last)


def _latest_attempt(scheduler: Scheduler, asker: NodeId, job: JobId) -> FoundAttempt | None:
    for attempt in reversed(list(attempt_ids(job))):
        if replica := _replica_for(scheduler, asker, attempt):
            return FoundAttempt(job, attempt, replica.raft.hard_state.ends_at)
        if any(row.scheduler == asker for row in scheduler.sink.by_job.get(attempt, {}).values()):
            return FoundAttempt(job, attempt, 0)
    return None


def _replica_for(scheduler: Scheduler, asker: NodeId, job: JobId) -> ReplicatedJob | None:
    """Return this node's replica of a job, if the asker guards it or is of the job's operator."""
    replica = scheduler.replicator.replicas.get(job)
    if replica is None or not replica.has_job:
        return None
    is_member = asker == replica.home or asker in replica.raft.others
    return replica if is_member or scheduler.has_say(asker, job) else None
