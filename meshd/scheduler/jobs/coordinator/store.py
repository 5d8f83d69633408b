"""The table of jobs that this node coordinates, held in memory and persisted as rows."""

from collections import Counter
from collections.abc import Iterator, Mapping
from functools import partial
from itertools import chain

import msgspec

from meshd.base.timers import Timers
from meshd.cluster.steady_clock import SteadyClock
from meshd.core import Effect, Persist
from meshd.scheduler.jobs.coordinator.claims import AbsentHolder
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.coordinator.lifecycle import JobEvent
from meshd.scheduler.jobs.coordinator.stubs import JobStubs
from meshd.scheduler.jobs.identity import IdentityIndex
from meshd.scheduler.jobs.states import (
    JOB_ROW,
    SHARD_ROW,
    JobRow,
    JobView,
    Phase,
    ShardRow,
    encode_job_row,
)
from protocols.appended import shortened
from protocols.types import Duration, Instant, JobId, NodeId


class JobStore:
    """Holds the jobs that this node coordinates, and builds the effects that persist them.

    There is one stored row per job and one per shard. A change is durable only once the `Persist`
    effect returned for it has been written.
    """

    def __init__(self, me: NodeId, steady: SteadyClock | None = None) -> None:
        self._me = me
        self.steady = steady or SteadyClock()
        self.jobs: dict[JobId, ActiveJob] = {}
        self.running: dict[JobId, ActiveJob] = {}
        """The jobs for which `ActiveJob.running` holds."""
        self.workers: dict[JobId, ActiveJob] = {}
        """The jobs of executors' workers that have not ended."""
        self.followers: dict[JobId, ActiveJob] = {}
        """The jobs that have not ended, and wait for the outputs of another job."""
        self.service_turns: set[JobId] = set()
        """The jobs that are turns of services. A turn that leaves its node has failed."""
        self._begun: dict[JobId, ActiveJob] = {}
        self._ended: tuple[dict[JobId, int], dict[JobId, int]] = ({}, {})
        """The ended jobs of executors' workers and all others, in the order of their last use."""
        self._uses = 0
        """Number of times that a job has ended or been asked for, which dates those uses."""
        self.arrivals = 0
        """Number of jobs that were added since the archive has last made room."""
        self.needed: Counter[JobId] = Counter()
        """Number of unfinished jobs that reuse, follow or retry each job, by its identity."""
        self.stubs = JobStubs()
        """The ended jobs whose records are only on disk (see `archive`)."""
        self.identities = IdentityIndex()
        self._timers: Timers[JobId] = Timers()
        self._stirred: dict[JobId, None] = {}
        """The jobs whose entries in `_timers` may be out of date."""
        self._failed: dict[JobId, None] = {}
        """The running jobs that cannot complete, and that the next timer ends."""

    def add(
        self,
        name: JobId,
        row: JobRow,
        shards: list[ShardRow] | None = None,
        strict_ns: Duration = 0,
    ) -> ActiveJob:
        """Register a job and return it. Without `shards`, all of its shards start out waiting."""
        fresh = [ShardRow()] * (len(row.spec.shards) + len(row.copies))
        stir = partial(self._stirred.__setitem__, name, None)
        job = ActiveJob.of(
            name, row, self._me, fresh if shards is None else shards, strict_ns, stir
        )
        self.jobs[name] = job
        self.identities.add(name)
        job.on_clock_jump(self.steady.ahead_ns - (row.ahead_ns or 0))
        self.arrivals += 1
        if job.has_ended:
            self.touch(name)
        else:
            self.running[name] = job
            for earlier in earlier_jobs(row):
                self.needed[earlier] += 1
            if row.spec.piped:
                self.workers[name] = job
            if row.awaits_outputs:
                self.followers[name] = job
        return job

    def begin_ending(self, job: ActiveJob, cause: JobEvent) -> None:
        """Stop a job's timers and offers, because its end is about to be proposed."""
        job.apply(cause)
        del self.running[job.name]

    def end(self, job: ActiveJob, row: JobRow) -> Persist:
        """Mark a job as ended with its final `row`, and return the effect that persists the row."""
        self._stop(job)
        job.on_closed(row)
        self.touch(job.name)
        return self.keep_job(job)

    def drop(self, job: ActiveJob) -> list[Effect]:
        """Remove a job from memory, and return the effects that delete its stored rows."""
        self.unload(job)
        return [Persist(key, None) for key in record_keys(job.name, len(job.shards))]

    def drop_archived(self, name: JobId) -> list[Effect]:
        """Remove an archived job's stub, and return the effects that delete its stored rows."""
        return [Persist(key, None) for key in record_keys(name, self.stubs.pop(name).rows)]

    def unload(self, job: ActiveJob) -> None:
        """Remove a job from memory, and leave its stored rows alone."""
        if not job.has_ended:
            self._stop(job)
        job.apply(JobEvent.DROPPED)
        del self.jobs[job.name]
        self.identities.discard(job.name)
        self._ended_like(job).pop(job.name, None)

    def _stop(self, job: ActiveJob) -> None:
        self.running.pop(job.name, None)
        self.workers.pop(job.name, None)
        self.followers.pop(job.name, None)
        for earlier in earlier_jobs(job.row):
            self.needed[earlier] -= 1
            if not self.needed[earlier]:
                del self.needed[earlier]

    def restore(self, rows: tuple[tuple[str, bytes], ...]) -> list[ActiveJob]:
        """Rebuild all jobs from the stored rows after a restart, and return them.

        A shard that was in progress goes back to waiting and keeps its epoch. A finished shard
        whose output feeds other shards keeps its holder: either that node still has the output, or
        its lease will expire.
        """
        known = {key: SHARD_ROW.decode(v) for key, v in rows if key.startswith(SHARD_ROW.prefix)}
        for key, value in rows:
            if not key.startswith(JOB_ROW.prefix):
                continue
            name = JobId(key[len(JOB_ROW.prefix) :])
            row = JOB_ROW.decode(value)
            producers = {index for shard in row.spec.shards for index in shard.takes}
            runs = (*range(len(row.spec.shards)), *row.copies)
            stored = [known.get(shard_key(name, number), ShardRow()) for number in range(len(runs))]
            shards = [
                _restored(stored[number], run in producers) for number, run in enumerate(runs)
            ]
            job = self.add(name, row, shards)
            job.log.lost_in = "restart"
            for number in job.waiting:
                if holder := stored[number].holder:
                    job.claims.hold_back(number, AbsentHolder(holder))
        for job in sorted(self.jobs.values(), key=lambda job: (job.row.ended_at, job.name)):
            self.touch(job.name)
        self.arrivals = 0
        return list(self.jobs.values())

    def _ended_like(self, job: ActiveJob) -> dict[JobId, int]:
        workers, others = self._ended
        if job.row.is_restored:  # It waits for its guardians or a retry, and is never evicted.
            return {}
        return workers if job.row.spec.piped else others

    @property
    def ended_count(self) -> int:
        """Number of ended jobs that may leave memory."""
        return sum(map(len, self._ended))

    def least_used(self) -> Iterator[ActiveJob]:
        """Yield the ended jobs in the order in which they should leave memory.

        The jobs of executors' workers go before all others: they are many, and have no results.
        """
        return (self.jobs[name] for name in chain(*self._ended))

    def touch(self, name: JobId) -> None:
        """Make a job in memory the most recently used one, if it has ended."""
        job = self.jobs[name]
        if job.has_ended:
            ended = self._ended_like(job)
            ended.pop(name, None)
            self._uses += 1
            ended[name] = self._uses

    def age_of(self, name: JobId) -> int | None:
        """Return the number of uses of ended jobs since this one's; None if it is not in memory."""
        job = self.jobs.get(name)
        return None if job is None else self._uses - self._ended_like(job).get(name, self._uses)

    def next_deadline(self) -> Instant | None:
        if self._stirred:
            self._update_timers()
        return self._timers.next_deadline()

    def take_due(self, now: Instant) -> list[ActiveJob]:
        """Return the running jobs that have failed, or have a timer that is due."""
        self._update_timers()
        names = self._failed | dict.fromkeys(self._timers.pop_due(now))
        self._failed = {}
        self._stirred |= names
        return [self.running[name] for name in names if name in self.running]

    def begun(self) -> Mapping[JobId, ActiveJob]:
        """Return the running jobs of which some row has a node, or has been delivered."""
        self._update_timers()
        return self._begun

    def _update_timers(self) -> None:
        for name in self._stirred:
            job = self.running.get(name)
            self._timers.set(name, job.next_deadline() if job else None)
            if job is not None and job.count[Phase.WAITING] < len(job.shards):
                self._begun[name] = job
            else:
                self._begun.pop(name, None)
            if job is not None and job.failure_code:
                self._failed[name] = None
        self._stirred.clear()

    def keep_job(self, job: ActiveJob) -> Persist:
        """Return the effect that persists a job's current job row."""
        return Persist(JOB_ROW.prefix + job.name, encode_job_row(job.row))

    def keep_shard(self, job: ActiveJob, shard: int) -> Persist:
        """Return the effect that persists the current row of one shard."""
        data = msgspec.msgpack.encode(shortened(job.shards[shard]))
        return Persist(shard_key(job.name, shard), data)


def _restored(row: ShardRow, is_consumed: bool) -> ShardRow:
    """Reset a row to waiting, unless it is delivered or has an output for other shards."""
    if row.phase is Phase.DELIVERED or (row.phase is Phase.FINISHED and is_consumed):
        return row
    return msgspec.structs.replace(row, phase=Phase.WAITING, holder=None)


def shard_key(name: JobId, shard: int) -> str:
    """Return the storage key of a shard's row."""
    return f"{SHARD_ROW.prefix}{name}/{shard}"


def record_keys(name: JobId, rows: int) -> tuple[str, ...]:
    """Return the storage key of a job's own row, followed by those of its shards and copies."""
    return (JOB_ROW.prefix + name, *(shard_key(name, number) for number in range(rows)))


def record_writes(view: JobView) -> list[Effect]:
    """Return the effects that persist all rows of a job that is not in the store."""
    shards = (msgspec.msgpack.encode(shortened(row)) for row in view.rows)
    values = (encode_job_row(view.row), *shards)
    return [*map(Persist, record_keys(view.job, len(view.rows)), values)]


def earlier_jobs(row: JobRow) -> list[JobId]:
    """Return the identities of the jobs that an attempt retries, reuses or follows."""
    followed = row.spec.outputs_of.job if row.spec.outputs_of else None
    return [job for job in (row.retry_of, row.spec.reuse, followed) if job]


def persist_first(effects: list[Effect]) -> list[Effect]:
    """Move all `Persist` effects to the front, keeping the order otherwise.

    The rows are then written in one commit, and no message is sent before they are on disk.
    """
    rows: list[Effect] = [effect for effect in effects if type(effect) is Persist]
    return rows + [effect for effect in effects if type(effect) is not Persist] if rows else effects
