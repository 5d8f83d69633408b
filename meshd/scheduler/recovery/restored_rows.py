"""Rewrites the stored rows of jobs and services for a declared restore.

A committed end is final, so it is as true in a backup as anywhere. Everything else about a job may
have changed since. The node therefore deletes its Raft state, as if its disk had been wiped, and
keeps each unfinished job of its own as an ended one with the status "unknown". No release runs such
a job. `recovery` then asks the other nodes what has become of it.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from msgspec import msgpack
from msgspec.structs import replace

from meshd.core.rows import RowKind, RowPolicy, decode_time
from meshd.scheduler.jobs.attempts import RETRYABLE
from meshd.scheduler.jobs.coordinator.store import shard_key
from meshd.scheduler.jobs.guardian.replicator import GUARD_ROW
from meshd.scheduler.jobs.identity import is_guarded_turn, service_of
from meshd.scheduler.jobs.job_ids import is_child, is_task
from meshd.scheduler.jobs.replicated_rows import job_row_from, shards_of
from meshd.scheduler.jobs.states import (
    INQUIRY_ROW,
    JOB_ROW,
    RESTORED,
    RESULT_ROW,
    SHARD_ROW,
    JobRow,
    JobStatus,
    Phase,
    ShardRow,
    encode_job_row,
)
from meshd.scheduler.replication.raft import HEAD_KEY
from meshd.scheduler.replication.state import END_KEY, HardState, hard_states
from meshd.scheduler.services.guarded.record import row_key, stored_records
from meshd.scheduler.services.service import SERVICE_ROW
from protocols.appended import shortened
from protocols.types import MILLISECOND, Instant, JobId, NodeId

RESTORED_ROW = RowKind("restored", decode_time, RowPolicy.REWRITTEN)
"""The stored row that holds the time of the node's latest declared restore."""

SKIPPED_TURNS = 100_000
"""Least number of turn ids that a restored service skips. It skips fewer than twice as many."""


Changes = dict[str, bytes | None]
"""The new value of each changed row, or None for a row that is deleted."""


@dataclass(slots=True)
class _StoredJob:
    """The rows that a node has of one job, as its coordinator and as its guardian."""

    keys: list[str] = field(default_factory=list)
    led: JobRow | None = None
    head: HardState = field(default_factory=HardState)
    record: dict[str, bytes] = field(default_factory=dict)

    @property
    def is_committed(self) -> bool:
        return self.head.settled == self.head.held.version > 0

    @property
    def has_final_record(self) -> bool:
        return END_KEY in self.record and self.is_committed


def restore_jobs(
    rows: Mapping[str, bytes], now: Instant, me: NodeId
) -> tuple[Changes, list[JobId]]:
    """Return the changes to the valid rows of a backup, and the jobs that become "unknown"."""
    changes = _restore_services(rows, now) | _restore_service_groups(rows)
    unfinished: list[JobId] = []
    for name, job in sorted(_stored_jobs(rows).items()):
        if job.led and is_task(name):  # It runs on this node alone, and its origin deduplicates.
            continue
        row = job.led or (job_row_from(job.record) if job.record else None)
        has_ended = job.led is not None and job.led.status not in _OPEN
        if not job.has_final_record:
            changes |= {
                key: None for key in job.keys if key.startswith(GUARD_ROW.prefix) or not has_ended
            }
        if row is None or not (job.led or row.home == me):
            continue
        is_open = not (has_ended or job.has_final_record)
        service = service_of(name, row.spec)
        is_turn = service is not None and SERVICE_ROW.prefix + service in rows
        if is_child(name) or is_turn or is_guarded_turn(name, row.spec):
            results = (
                f"{RESULT_ROW.prefix}{name}/{shard}" for shard in range(len(row.spec.shards))
            )
            changes |= {key: None for key in results if is_open and key in rows}
            continue
        if is_open:
            changes |= _unknown_job(name, row, _committed_shards(name, job, row, rows), now)
            unfinished.append(name)
        if is_open or row.status in RETRYABLE:  # It may have been retried since.
            key = INQUIRY_ROW.prefix + (row.retry_of or name)
            earlier = INQUIRY_ROW.decode(rows[key]) if key in rows else ()
            nodes = {*earlier, *job.head.voters, row.spec.sink or me, *row.sinks} - {me}
            changes[key] = msgpack.encode(sorted(nodes))
    return changes, unfinished


def as_unknown(row: JobRow, now: Instant) -> JobRow:
    """Return the row of a job of which a restored node cannot tell what has become."""
    return replace(row, status=JobStatus.UNKNOWN, code=RESTORED, ended_at=now, cancelled_by=None)


_OPEN = (JobStatus.RUNNING, JobStatus.UNKNOWN)
"""The statuses in which no end of a job is known to be committed."""


def _stored_jobs(rows: Mapping[str, bytes]) -> dict[JobId, _StoredJob]:
    jobs: dict[JobId, _StoredJob] = defaultdict(_StoredJob)
    for key, value in rows.items():
        if not key.startswith((JOB_ROW.prefix, SHARD_ROW.prefix, GUARD_ROW.prefix)):
            continue
        name, _, rest = key.partition("/")[2].partition("/")
        job = jobs[JobId(name)]
        job.keys.append(key)
        if key.startswith(JOB_ROW.prefix):
            job.led = JOB_ROW.decode(value)
        elif key.startswith(GUARD_ROW.prefix) and rest == HEAD_KEY:
            job.head = hard_states.decode(value)
        elif key.startswith(GUARD_ROW.prefix):
            job.record[rest] = value
    return jobs


def _committed_shards(
    name: JobId, job: _StoredJob, row: JobRow, rows: Mapping[str, bytes]
) -> list[ShardRow]:
    """Return the rows of a job's shards, or none if their deliveries may be uncommitted."""
    if job.led is None:
        return shards_of(job.record, row, 1) if job.is_committed else []
    keys = (shard_key(name, number) for number in range(len(row.spec.shards) + len(row.copies)))
    return [SHARD_ROW.decode(rows[key]) if key in rows else ShardRow() for key in keys]


def _unknown_job(name: JobId, row: JobRow, shards: Sequence[ShardRow], now: Instant) -> Changes:
    """Return the rows of a job that does not run, and keeps its delivered shards for a retry."""
    changes: Changes = {JOB_ROW.prefix + name: encode_job_row(as_unknown(row, now))}
    for number, shard in enumerate(shards):
        if shard.phase is Phase.DELIVERED:
            changes[shard_key(name, number)] = msgpack.encode(shortened(shard))
    return changes


def _restore_services(rows: Mapping[str, bytes], now: Instant) -> Changes:
    """Let each service go on from its stored state, with turns that have new ids.

    A node may still hold a later turn, and would answer an offer of the same id with that turn's
    state. The number of skipped ids depends on the time, since one backup can be restored twice.
    """
    skipped = SKIPPED_TURNS + now // MILLISECOND % SKIPPED_TURNS
    changes: Changes = {}
    for key, value in rows.items():
        if key.startswith(SERVICE_ROW.prefix):
            row = SERVICE_ROW.decode(value)
            row = replace(row, runs=row.runs + skipped, job=None)
            changes[key] = msgpack.encode(shortened(row))
    return changes


def _restore_service_groups(rows: Mapping[str, bytes]) -> Changes:
    """Delete the Raft state of each running service with guardians, whose leader restores it."""
    changes: Changes = {}
    for group, record in stored_records(rows.items()).items():
        stored = _StoredJob(head=hard_states.decode(record[HEAD_KEY]), record=record)
        if not stored.has_final_record:
            changes |= {row_key(group, key): None for key in record}
    return changes
