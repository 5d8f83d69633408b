"""The answers that a guardian or a sink gives to a restored node, or about a predecessor."""

import dataclasses

from msgspec.structs import replace

from meshd.scheduler.jobs.attempts import attempt_ids
from meshd.scheduler.jobs.guardian.replica import ReplicatedJob
from meshd.scheduler.jobs.replicated_rows import end_row, job_to_rows
from meshd.scheduler.jobs.scheduler import Scheduler
from meshd.scheduler.jobs.states import JobStatus
from meshd.scheduler.replication.state import PART_BYTES
from protocols.guard import Members, Row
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
    if replica is None and (rows := _unreplicated_record(scheduler, asker, request)):
        return _page(request, rows, ())
    if replica is None or replica.raft.hard_state.ends_at != request.ends_at:
        return RecordPage(job, request.first, "none")
    raft = replica.raft
    guardians = raft.hard_state.members
    if not scheduler.replicator.knows_ended(job):
        if replica.lapsed:
            return RecordPage(job, request.first, "none")
        return RecordPage(job, request.first, "led" if raft.is_leader else "guarded", guardians)
    return _page(request, raft.rows, guardians)


def _unreplicated_record(
    scheduler: Scheduler, asker: NodeId, request: ReadRecord
) -> dict[str, bytes]:
    """Return the rows of an ended job without guardians that another job may follow, or none."""
    job = scheduler.catalogue.led.get(request.job)
    if job is None or not job.row.spec.publish or job.row.deadline != request.ends_at:
        return {}
    is_open = job.row.status in (JobStatus.RUNNING, JobStatus.UNKNOWN)
    if is_open or not scheduler.catalogue.has_say(asker, job.name):
        return {}
    accepted = dataclasses.replace(job, row=replace(job.row, status=JobStatus.RUNNING))
    return job_to_rows(accepted) | end_row(job.row)


def _page(request: ReadRecord, record: dict[str, bytes], guardians: Members) -> RecordPage:
    rows: list[Row] = []
    size_bytes = 0
    for key in sorted(record)[request.first : request.first + PAGE_ROWS_MAX]:
        size_bytes += len(key) + len(record[key])
        if rows and size_bytes > PART_BYTES:
            break
        rows.append(Row(key, record[key]))
    is_last = request.first + len(rows) >= len(record)
    return RecordPage(request.job, request.first, "ended", guardians, tuple(rows), is_last)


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
    return replica if is_member or scheduler.catalogue.has_say(asker, job) else None
