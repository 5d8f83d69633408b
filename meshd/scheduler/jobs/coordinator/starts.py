"""The coordinator's decisions about a job that follows another: what it awaits, and its start."""

from collections.abc import Sequence
from random import Random

from msgspec.structs import replace

from meshd.core import Effect, ReportJob
from meshd.core.following import FollowedOutput
from meshd.scheduler.jobs.attempts import attempt_ids
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.coordinator.lifecycle import JobEvent
from meshd.scheduler.jobs.coordinator.store import JobStore
from meshd.scheduler.jobs.coordinator.verification import rule_of, sample_copies
from meshd.scheduler.jobs.following import (
    NO_OUTPUTS,
    OUTPUTS_CHANGED,
    START_KEY,
    TOO_MANY_OUTPUTS,
    JobStart,
    expand,
    start_rows,
    started,
)
from meshd.scheduler.jobs.guardian.replicator import JobReplicator
from meshd.scheduler.jobs.job_ids import IdKind, parse_id
from meshd.scheduler.jobs.states import Following, JobRow, JobStatus, JobView, Phase, ShardRow
from meshd.scheduler.replication.state import fits_messages
from protocols.bounds import DEADLINE_S_MAX, GUARDIANS_MAX, NANOSECONDS_MAX, SHARDS_MAX
from protocols.types import MINUTE, SECOND, Instant, JobId

NEWS_NS = MINUTE
"""Time beyond its predecessor's deadline for which a job waits to learn how that has ended."""

_LATEST = NANOSECONDS_MAX - 2 * DEADLINE_S_MAX * SECOND
"""Date at which every wait ends, so that the deadlines of a long chain can still be encoded."""


class FollowerStarts:
    """Binds following jobs to their predecessors, and turns their templates into shards."""

    def __init__(self, store: JobStore, replicator: JobReplicator, rng: Random) -> None:
        self._store = store
        self._replicator = replicator
        self._rng = rng

    def bind(self, name: JobId, row: JobRow, now: Instant) -> JobRow | None:
        """Return the row of a new attempt that awaits the latest attempt at its predecessor.

        Returns:
            None if this node does not know the predecessor. A retry that already has its inputs
            then keeps them instead.
        """
        if not row.spec.outputs_of:
            return row
        earlier = row.following
        names = reversed(list(attempt_ids(row.spec.outputs_of.job)))
        first = next((job for each in names if (job := self._find(each)) is not None), None)
        if first is None and earlier and earlier.files:
            return replace(row, following=replace(earlier, wait_ns=0, early_ns=0))
        if first is None or parse_id(name).kind is not IdKind.USER:
            return None
        attempt = first.name if isinstance(first, ActiveJob) else first.job
        due_at = first.deadline if isinstance(first, ActiveJob) else first.row.due_at
        is_open = first.row.status in (JobStatus.RUNNING, JobStatus.UNKNOWN)
        guardians = self._replicator.possible_leaders(attempt) or self._replicator.members_of(
            attempt
        )
        nodes = dict.fromkeys(filter(None, (first.row.home, *guardians)))
        following = Following(
            attempt=attempt,
            ends_at=first.row.deadline,
            nodes=tuple(nodes)[:GUARDIANS_MAX],
            wait_ns=NEWS_NS + (max(0, min(due_at, _LATEST) - now) if is_open else 0),
            template=earlier.template if earlier else row.spec.shards,
            template_names=earlier.template_names if earlier else row.input_names or (),
            files=earlier.files if earlier else (),
        )
        return replace(row, following=following)

    def _find(self, name: JobId) -> ActiveJob | JobView | None:
        return self._store.jobs.get(name) or self._replicator.find(name)

    def undecided(self, name: JobId) -> ActiveJob | None:
        """Return a waiting job, unless its start or end was proposed, even before a restart."""
        job = self._store.followers.get(name)
        replica = self._replicator.replicas.get(name)
        is_proposed = replica is not None and START_KEY in replica.raft.pending_rows
        return job if job and job.running and not is_proposed else None

    def decide(
        self, job: ActiveJob, outputs: Sequence[FollowedOutput], now: Instant
    ) -> dict[str, bytes] | str:
        """Return the rows that start a waiting job, or the code with which it fails."""
        spec = job.row.spec
        if not outputs:
            return NO_OUTPUTS
        start = expand(job.row, outputs)
        if start is None or len(start.shards) * rule_of(spec.verify).copies > SHARDS_MAX:
            return TOO_MANY_OUTPUTS
        if not _has_had_inputs(job):
            start = replace(start, copies=sample_copies(spec.verify, len(start.shards), self._rng))
        elif _would_mix(job, start):
            return OUTPUTS_CHANGED
        else:
            start = replace(start, copies=job.row.copies)
        rows = start_rows(start, max(0, job.deadline - now - round(spec.deadline_s * SECOND)))
        replica = self._replicator.replicas.get(job.name)
        is_too_large = replica is not None and not fits_messages(replica.raft.rows | rows)
        return TOO_MANY_OUTPUTS if is_too_large else rows

    def apply(self, waiting: ActiveJob, rows: dict[str, bytes], now: Instant) -> list[Effect]:
        """Replace a waiting job in the store by the one that its committed start describes."""
        store = self._store
        row = started(waiting.row, rows)
        runs = len(row.spec.shards) + len(row.copies)
        fresh = ShardRow(epoch=max(each.epoch for each in waiting.shards))  # It has the Raft term.
        shards = waiting.shards[:runs] if _has_had_inputs(waiting) else []
        shards += [fresh] * (runs - len(shards))
        is_ending = not waiting.running
        effects = store.drop(waiting)
        job = store.add(waiting.name, row, shards)
        job.log.lost_in = waiting.log.lost_in if _has_had_inputs(waiting) else None
        job.on_sized(waiting.copied_bytes)
        job.place_by(now)
        effects.append(store.keep_job(job))
        effects += [store.keep_shard(job, i) for i, each in enumerate(shards) if each != ShardRow()]
        if is_ending:
            store.begin_ending(job, JobEvent.STOPPED)
        elif not self._replicator.is_replicated(job.name):
            effects += self._replicator.replicate(job, now, accepted=True)
        return [*effects, ReportJob(job.name, "started")]


def _has_had_inputs(job: ActiveJob) -> bool:
    """Return whether a waiting job is the retry of an attempt that had started."""
    return bool(job.row.following and job.row.following.files)


def _would_mix(job: ActiveJob, start: JobStart) -> bool:
    """Return whether a retry gets other files than before, or keeps the work on a changed one."""
    assert job.row.following
    if start.files != job.row.following.files:
        return True
    changed: set[int] = set()
    for index, (old, new) in enumerate(zip(job.row.spec.shards, start.shards, strict=True)):
        is_same = (old.input, old.more_inputs) == (new.input, new.more_inputs)
        if not is_same or changed.intersection(new.takes):
            changed.add(index)
    return any(job.shards[i].phase is not Phase.WAITING or job.shards[i].output for i in changed)
