"""The archive of ended jobs, which pages their records out of memory and back in on demand.

An archived job keeps its stored rows, and leaves only a stub in memory. Archiving writes nothing,
so neither a crash nor a full disk can interrupt it, and backups and earlier releases find the rows
where they have always been. Whoever needs the full record has it loaded first, and then uses the
scheduler's ordinary queries.
"""

from collections.abc import Iterable
from contextlib import suppress
from itertools import islice
from typing import TypeAlias

from meshd.core import Effect, Note, PayloadArrived, ReadRows, RowsRead
from meshd.scheduler.jobs.attempts import attempt_ids
from meshd.scheduler.jobs.coordinator.action_cache import REUSED_JOBS_MAX
from meshd.scheduler.jobs.coordinator.coordinator import JobCoordinator
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.coordinator.store import earlier_jobs, record_keys, record_writes
from meshd.scheduler.jobs.guardian.replicator import JobReplicator
from meshd.scheduler.jobs.identity import VOID_CODES
from meshd.scheduler.jobs.job_ids import IdKind, parse_id
from meshd.scheduler.jobs.sink.sink import Sink
from meshd.scheduler.jobs.states import (
    INQUIRY_ROW,
    JOB_ROW,
    SHARD_ROW,
    JobRow,
    JobStatus,
    JobView,
    ShardRow,
)
from protocols.errors import UNREADABLE
from protocols.types import JobId, NodeId

RECENT_JOBS_MAX = 1_024
"""Number of ended jobs that stay in memory. The least recently used is archived first."""

ARCHIVED_JOBS_MAX = 100_000
"""Maximum number of archived attempts at jobs.

Beyond it a record is deleted, and "job-forgotten" is logged. The job's results and outputs stay.
"""

ARCHIVED_AT_ONCE = 2
"""Number of jobs that may leave memory for each that enters it, so that a surplus shrinks."""

DEFERRED_MESSAGES_MAX = 1_024
"""Maximum number of messages that wait for records. The senders of further ones retransmit."""

_Rows: TypeAlias = tuple[tuple[str, bytes], ...]


class JobArchive:
    """Decides which ended jobs are in memory, which are only on disk, and which are forgotten."""

    def __init__(
        self, me: NodeId, coordinator: JobCoordinator, replicator: JobReplicator, sink: Sink
    ) -> None:
        self._me = me
        self._coordinator = coordinator
        self._replicator = replicator
        self._sink = sink
        self._store = coordinator.store
        self.stubs = coordinator.store.stubs
        self._reading: set[JobId] = set()
        self._wanted: set[JobId] = set()
        """The attempts that must stay in memory until the present reads have ended."""
        self._deferred: list[PayloadArrived] = []
        replicator.on_evicting = self._keep_replica

    def restore(self, rows: _Rows) -> _Rows:
        """Archive all but the latest ended jobs at a start, and return the rows of the others."""
        needed = {job for job, _ in INQUIRY_ROW.read(rows)}
        ended: list[tuple[bool, int, JobId]] = []
        for name, row in JOB_ROW.read(rows):
            if row.status is JobStatus.RUNNING:
                needed.update(earlier_jobs(row))
            elif _can_be_archived(JobId(name), row):
                # `OutputDisposal` must see the retries that may have superseded outputs.
                ended.append((bool(row.retry_of and row.spec.publish), row.ended_at, JobId(name)))
        # Decoding twice is cheaper than having all records in memory at once.
        values = dict(rows)
        for _, _, name in sorted(ended)[:-RECENT_JOBS_MAX]:
            if parse_id(name).first not in needed:
                self.stubs.add(name, JOB_ROW.decode(values[JOB_ROW.prefix + name]))
                for key in self.keys_of(name):
                    values.pop(key, None)
        return tuple(values.items())

    def keys_of(self, name: JobId) -> tuple[str, ...]:
        """Return the keys of an archived attempt's rows, from which `stored_view` rebuilds it."""
        return record_keys(name, self.stubs.by_name[name].rows)

    # --- paging in ------------------------------------------------------------------------------

    def lacks(self, jobs: Iterable[JobId]) -> bool:
        """Return whether any record that a request about these ids needs is only on disk."""
        archived = self.stubs.by_name
        return bool(archived) and any(name in archived for name in self._needed_for(jobs))

    def is_at_hand(self, jobs: Iterable[JobId]) -> bool:
        """Return whether those records are in memory, and are not about to be archived."""
        ages = map(self._store.age_of, self._needed_for(jobs))
        return all(age is not None and age <= RECENT_JOBS_MAX // 2 for age in ages)

    def load(self, jobs: Iterable[JobId]) -> list[Effect]:
        """Read those records, and mark the ones in memory as recently used.

        A record can refer to further jobs, so the caller repeats this while `lacks` holds.
        """
        effects: list[Effect] = []
        names = self._needed_for(jobs)
        for name in names:
            if name not in self.stubs.by_name:
                self._store.touch(name)
            elif name not in self._reading:
                self._reading.add(name)
                effects.append(ReadRows(self.keys_of(name)))
        if self._reading:
            self._wanted.update(names)
        return effects

    def is_loading(self, jobs: Iterable[JobId]) -> bool:
        """Return whether any of those records is being read."""
        return bool(self._reading) and not self._reading.isdisjoint(self._needed_for(jobs))

    def defer(self, message: PayloadArrived, jobs: tuple[JobId, ...]) -> list[Effect]:
        """Load the jobs that another node's message names, and then deliver it a second time."""
        if len(self._deferred) >= DEFERRED_MESSAGES_MAX:
            return []
        self._deferred.append(message)
        return self.load(jobs)

    def on_rows(self, read: RowsRead) -> list[Effect]:
        """Bring a record back into memory, and release the messages that have waited for it."""
        name = JobId(read.rows[0][0].removeprefix(JOB_ROW.prefix))
        self._reading.discard(name)
        effects: list[Effect] = []
        if name in self.stubs.by_name:  # It may have been forgotten meanwhile.
            self.stubs.pop(name)
            if view := stored_view(name, read, self._me):
                job = self._store.add(name, view.row, list(view.rows))
                job.log.lost_in = "archive"
                self._touch_attempts(name)
            else:  # The next start sets its rows aside.
                effects.append(Note("job-forgotten", {"job": name, "reason": "damaged"}))
        return effects if self._reading else [*self._release(), *effects]

    def _release(self) -> list[Effect]:
        """Return the deferred messages once all reads have ended, and make room for the records."""
        effects = [*self._deferred, *self.make_room()]
        self._deferred.clear()
        self._wanted.clear()
        return effects

    def _needed_for(self, jobs: Iterable[JobId]) -> dict[JobId, None]:
        """Return the attempts at some jobs, and at those on which the incomplete ones build."""
        store = self._store
        indexes = (store.identities, self.stubs.identities)
        names: dict[JobId, None] = {}
        ids = [parse_id(job).first for job in jobs]
        for depth in range(REUSED_JOBS_MAX + 1):
            firsts = (*ids, *(first for job in ids for index in indexes for first in index.of(job)))
            ids = []
            for name in (name for first in firsts for name in attempt_ids(first)):
                job = store.jobs.get(name)
                if name in names or not (job or name in self.stubs.by_name):
                    continue
                names[name] = None
                if job and (depth == 0 or job.row.status is not JobStatus.COMPLETED):
                    ids += earlier_jobs(job.row)
            if not ids:
                break
        return names

    # --- paging out -----------------------------------------------------------------------------

    def make_room(self) -> list[Effect]:
        """Archive or forget the least recently used ended jobs, after others have been added."""
        store = self._store
        surplus = min(store.ended_count + 1 - RECENT_JOBS_MAX, ARCHIVED_AT_ONCE * store.arrivals)
        store.arrivals = 0
        effects: list[Effect] = []
        for job in list(islice(store.least_used(), surplus)) if surplus > 0 else ():
            if job.name in self._wanted or parse_id(job.name).first in store.needed:
                self._touch_attempts(job.name)
            elif _can_be_archived(job.name, job.row) and not self._is_spent(job):
                self._coordinator.broker.forget(job.name, len(job.shards))
                store.unload(job)
                effects += self._add_stub(job.name, job.row)
            else:
                effects += self._coordinator.forget(job.name)
        return effects

    def on_results_expired(self, job: JobId) -> list[Effect]:
        """Forget the archived attempts at a job without results, unless it publishes outputs."""
        stubs = self.stubs.by_name
        names = [name for name in attempt_ids(job) if name in stubs and not stubs[name].publishes]
        return [effect for name in names for effect in self._store.drop_archived(name)]

    def _touch_attempts(self, name: JobId) -> None:
        """Mark all attempts at a job as used in their order, so that the latest leaves last."""
        for attempt in attempt_ids(parse_id(name).first):
            if attempt in self._store.jobs:
                self._store.touch(attempt)

    def _is_spent(self, job: ActiveJob) -> bool:
        """Return whether all that a job has made were results here, which have been deleted."""
        if job.row.spec.publish or job.sink != self._me or not job.stored:
            return False
        names = attempt_ids(job.row.retry_of or job.name)
        return not any(name in self._sink.by_job for name in names)

    def _add_stub(self, name: JobId, row: JobRow) -> list[Effect]:
        self.stubs.add(name, row)
        if len(self.stubs.by_name) <= ARCHIVED_JOBS_MAX:
            return []
        oldest = self.stubs.least_needed()
        note = Note("job-forgotten", {"job": oldest, "reason": "archive-full"})
        return [*self._store.drop_archived(oldest), note]

    def _keep_replica(self, name: JobId) -> list[Effect]:
        """Archive a job of this node that another has ended, as its replica is being evicted."""
        is_kept = name in self._store.jobs or name in self.stubs.by_name
        if is_kept or self._replicator.replicas[name].home not in (None, self._me):
            return []
        view = self._replicator.find(name)
        if view is None or view.row.home != self._me or not _can_be_archived(name, view.row):
            return []
        return [*record_writes(view), *self._add_stub(name, view.row)]


def stored_view(name: JobId, read: RowsRead, me: NodeId) -> JobView | None:
    """Rebuild an attempt from the rows of `JobArchive.keys_of`; None if they are damaged."""
    head, *others = (value for _, value in read.rows)
    with suppress(*UNREADABLE):
        row = JOB_ROW.decode(head or b"")
        shards = tuple(ShardRow() if value is None else SHARD_ROW.decode(value) for value in others)
        return JobView(name, row, row.current_sink(me), shards)
    return None


def _can_be_archived(name: JobId, row: JobRow) -> bool:
    """Return whether an attempt is at a user's own job, was accepted, and has ended."""
    is_open = row.status is JobStatus.RUNNING or row.is_restored
    is_users = parse_id(name).kind is IdKind.USER and not row.spec.piped
    return is_users and not is_open and row.code not in VOID_CODES
