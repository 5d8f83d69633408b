"""The jobs that a node leads, in memory and as rows on disk."""

from __future__ import annotations

import msgspec

from meshd.core import Effect, Persist
from meshd.jobs.job import ActiveJob
from meshd.jobs.states import JOB_ROW, SHARD_ROW, JobRow, Phase, ShardRow, job_rows, shard_rows
from protocols.types import Instant, JobId, NodeId

ENDED_MAX = 1_024
"""Ended jobs that can still be asked for; the oldest is forgotten first."""


class JobStore:
    """One row a job, one a shard. A change counts once the `Persist` returned for it is on disk."""

    def __init__(self, me: NodeId) -> None:
        self._me = me
        self.jobs: dict[JobId, ActiveJob] = {}
        self.running: dict[JobId, ActiveJob] = {}

    def add(self, name: JobId, row: JobRow, shards: list[ShardRow] | None = None) -> ActiveJob:
        """A job under its name; its shards wait unless they are given."""
        fresh = [ShardRow()] * (len(row.spec.shards) + len(row.copies))
        job = ActiveJob.of(name, row, self._me, fresh if shards is None else shards)
        self.jobs[name] = job
        if job.running:
            self.running[name] = job
        return job

    def end(self, job: ActiveJob, row: JobRow) -> Persist:
        """The job has ended as this row says."""
        job.row = row
        self.running.pop(job.name, None)
        return self.keep_job(job)

    def drop(self, job: ActiveJob) -> list[Effect]:
        """Forget a job and its rows."""
        del self.jobs[job.name]
        self.running.pop(job.name, None)
        keys = [shard_key(job.name, index) for index in range(len(job.shards))]
        return [Persist(key, None) for key in (JOB_ROW + job.name, *keys)]

    def restore(self, rows: tuple[tuple[str, bytes], ...]) -> list[ActiveJob]:
        """Read the rows back. A shard that was under way waits again, its epoch kept.

        An output that other shards take is still with its holder, or its lease will end.
        """
        known = {key: shard_rows.decode(v) for key, v in rows if key.startswith(SHARD_ROW)}
        for key, value in rows:
            if not key.startswith(JOB_ROW):
                continue
            name = JobId(key[len(JOB_ROW) :])
            row = job_rows.decode(value)
            producers = {index for shard in row.spec.shards for index in shard.takes}
            runs = (*range(len(row.spec.shards)), *row.copies)
            shards = [
                _restored(known.get(shard_key(name, number), ShardRow()), shard in producers)
                for number, shard in enumerate(runs)
            ]
            self.add(name, row, shards)
        return list(self.jobs.values())

    def forget_oldest(self) -> list[Effect]:
        """Make room among the ended jobs."""
        if len(self.jobs) - len(self.running) < ENDED_MAX:
            return []
        ended = (job for job in self.jobs.values() if not job.running)
        return self.drop(min(ended, key=lambda job: (job.row.ended_at, job.name)))

    def next_deadline(self) -> Instant | None:
        return min((job.next_deadline() for job in self.running.values()), default=None)

    def keep_job(self, job: ActiveJob) -> Persist:
        return Persist(JOB_ROW + job.name, msgspec.msgpack.encode(job.row))

    def keep_shard(self, job: ActiveJob, shard: int) -> Persist:
        data = msgspec.msgpack.encode(job.shards[shard])
        return Persist(shard_key(job.name, shard), data)


def _restored(row: ShardRow, is_consumed: bool) -> ShardRow:
    """A row as it holds after a restart: delivered, or finished for other shards, or waiting."""
    if row.phase is Phase.DELIVERED or (row.phase is Phase.FINISHED and is_consumed):
        return row
    return msgspec.structs.replace(row, phase=Phase.WAITING, holder=None)


def shard_key(name: JobId, shard: int) -> str:
    return f"{SHARD_ROW}{name}/{shard}"


def persist_first(effects: list[Effect]) -> list[Effect]:
    """All rows first, in one commit; messages leave once it is on disk."""
    return sorted(effects, key=lambda effect: not isinstance(effect, Persist))
