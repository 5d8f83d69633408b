"""The sink, which fetches the results destined for this node from their holders and stores them."""

from collections.abc import Callable, Container
from itertools import takewhile

import msgspec

from meshd.core import BlobWanted, Effect, Note, OwnerKind, Persist, ReportJob
from meshd.network.blobs.repairs import Repairs
from meshd.network.context import NodeContext
from meshd.scheduler.jobs.attempts import RETRYABLE, attempt_ids, first_id
from meshd.scheduler.jobs.identity import (
    IdentityIndex,
)
from meshd.scheduler.jobs.job_ids import IdKind, parse_id
from meshd.scheduler.jobs.ownership import Ownership
from meshd.scheduler.jobs.states import RESULT_ROW, JobView, Phase, ResultRow
from meshd.scheduler.jobs.timing import FETCH_NS
from meshd.scheduler.placement.messenger import JobMessenger
from protocols.appended import shortened
from protocols.bounds import DEADLINE_S_MAX
from protocols.job import (
    RESULTS_LOST,
    SUPERSEDED,
    URGENT_PRIORITY,
    ResultReady,
    ResultStored,
    ResultUnavailable,
)
from protocols.jobspec import DEFAULT_PRIORITY
from protocols.packet_labels import PacketLabel
from protocols.types import HOUR, SECOND, Cid, Instant, JobId, NodeId

RESULTS_MAX = 1_000_000
"""Maximum number of results that a sink stores or is fetching.

Further results are refused as "sink-full". They wait on their holders until some are removed.
"""

ABANDONED_NS = DEADLINE_S_MAX * SECOND + 24 * HOUR
"""Time after its latest result at which any job has ended, since no deadline is further off."""

NO_LEASE = 0
"""The epoch of a result that this node fetches of its own accord, so that no answer is owed."""


class Sink:
    """Collects job results on their destination node.

    A result is acknowledged only once it is complete, matches its hash and is on disk. The first
    result stored for a shard is final, so a repeated announcement is idempotent.

    Args:
        has_ended: Returns whether the latest attempt at a job has ended, or None if this node does
            not know the job.

    Attributes:
        on_change: Is called with a job that has got a result, or is losing its last one.
    """

    def __init__(
        self,
        context: NodeContext,
        take_byte_hops: Callable[[Cid], int],
        has_ended: Callable[[JobId], bool | None],
        repairs: Repairs,
        ownership: Ownership,
    ) -> None:
        me = self._me = context.me
        self._ownership = ownership
        self.on_change: Callable[[JobId], None] = lambda job: None
        self._steady = context.cluster.steady
        self._directory = context.cluster.directory
        self._repairs = repairs
        self.holds = context.holds
        self._has_ended = has_ended
        self._lacking: dict[Cid, dict[tuple[JobId, int], None]] = {}
        """The expected results that lack each blob, which is their output or their other files."""
        self._take_byte_hops = take_byte_hops
        self._messenger = JobMessenger(me, PacketLabel.SINK, context.cluster.pace)
        self.rows: dict[tuple[JobId, int], ResultRow] = {}
        self.by_job: dict[JobId, dict[int, ResultRow]] = {}
        self._identities = IdentityIndex()
        self.expected: dict[tuple[JobId, int], tuple[NodeId, ResultReady]] = {}
        """The results being fetched, by (job, shard), each with its coordinator and
        announcement.
        """

    def view(self) -> dict[JobId, dict[int, ResultRow]]:
        """Return all stored results, by job and then by shard."""
        jobs: dict[JobId, dict[int, ResultRow]] = {}
        for (job, shard), row in sorted(self.rows.items()):
            jobs.setdefault(job, {})[shard] = row
        return jobs

    def results_of(self, job: JobId) -> dict[int, ResultRow]:
        """Return the results of all attempts at a job by shard. A later attempt's result wins."""
        attempts = (self.by_job.get(name, {}) for name in attempt_ids(job))
        return {shard: row for rows in attempts for shard, row in rows.items()}

    def withdrawn_shards(self, view: JobView) -> set[int]:
        """Return the shards whose stored listings name files that are withdrawn.

        That happens if an attempt ends after a listing has arrived, but before that is committed.
        """
        if not view.row.spec.publish:
            return set()
        pending = () if view.row.status in RETRYABLE else self.by_job.get(view.job, ())
        undelivered = (i for i in view.result_shards if view.rows[i].phase is not Phase.DELIVERED)
        return set(undelivered).intersection(self.results_of(first_id(view))).difference(pending)

    def rows_of(self, job: JobId, homes: Container[NodeId] | None = None) -> list[ResultRow]:
        """Return the stored results of all attempts at a job, from these homes or else from any."""
        rows = (row for name in attempt_ids(job) for row in self.by_job.get(name, {}).values())
        return [row for row in rows if homes is None or row.scheduler in homes]

    def is_damaged(self, row: ResultRow) -> bool:
        """Return whether a blob of a result is damaged, and no fetch is replacing it."""
        return any(map(self._repairs.is_beyond_repair, row.cids))

    def damaged_shards(self, job: JobId) -> list[int]:
        """Return the shards of a job whose results are damaged beyond repair, in order."""
        rows = self.results_of(job) if self.holds.lost else {}
        return sorted(shard for shard, row in rows.items() if self.is_damaged(row))

    def is_managed(self, job: JobId) -> bool:
        """Return whether a service, standing job or parent job takes and deletes the results."""
        kind = parse_id(job).kind
        if kind is IdKind.TURN:
            rows = self.by_job.get(job, {}).values()
            return any(row.name == job and row.shards == 1 for row in rows)
        return kind is not IdKind.USER

    def has_ended(self, job: JobId, now: Instant) -> bool:
        """Return whether a job with results here is known to have ended, or must have by now."""
        has_ended = self._has_ended(job)
        if has_ended is not None:
            return has_ended
        rows = self.results_of(job).values()
        stored_at = max((row.stored_at or 0 for row in rows), default=0)
        is_whole = all(len(rows) >= row.shards for row in rows)
        return is_whole or 0 < stored_at <= self._steady.read(now) - ABANDONED_NS

    def origins(self, job: JobId) -> dict[JobId, NodeId]:
        """Return the origin of each job with the id `job` that has results here, by identity."""
        names = (job, *self._identities.of(job))
        rows = {name: next(iter(self._first_results(name).values()), None) for name in names}
        return {name: row.scheduler for name, row in rows.items() if row is not None}

    def _first_results(self, job: JobId) -> dict[int, ResultRow]:
        """Return the results of the first attempt at a job that has any."""
        return next((self.by_job[name] for name in attempt_ids(job) if name in self.by_job), {})

    def result(self, job: JobId, shard: int) -> Cid | None:
        """Return the CID of a shard's stored result, or None if this sink does not have it."""
        row = self.rows.get((job, shard))
        return row.output if row else None

    def restore(self, rows: tuple[tuple[str, bytes], ...]) -> None:
        """Reload the stored results after a restart."""
        for key, value in rows:
            if key.startswith(RESULT_ROW.prefix):
                job, shard = key[len(RESULT_ROW.prefix) :].rsplit("/", 1)
                self._add(JobId(job), int(shard), RESULT_ROW.decode(value))

    def _damaged(self) -> list[tuple[JobId, int]]:
        keys = {key for cid in self.holds.lost for key in self.holds.keys(OwnerKind.RESULT, cid)}
        return sorted(key for key in keys if self.is_damaged(self.rows[key]))

    def date_results(self, now: Instant) -> list[Effect]:
        """Give the present time to one result of each job whose results have none."""
        effects: list[Effect] = []
        for job, rows in self.by_job.items():
            if all(row.stored_at is None for row in rows.values()):
                shard, row = next(iter(rows.items()))
                dated = msgspec.structs.replace(row, stored_at=self._steady.read(now))
                effects.append(self._keep(job, shard, dated))
        return effects

    def on_ready(self, scheduler: NodeId, ready: ResultReady, now: Instant) -> list[Effect]:
        """Fetch a result that a coordinator has announced, or acknowledge it if already stored."""
        key = (ready.job, ready.result)
        home = ready.home or scheduler
        row = self.rows.get(key)
        if ready.confirmed and self._count_results(ready.job) < ready.confirmed:
            return [self._unavailable(scheduler, ready, RESULTS_LOST, now)]
        if row is not None and row.scheduler == home and self.is_damaged(row):
            return [*self._delete(key), *self.on_ready(scheduler, ready, now)]
        if row is not None and row.scheduler == home:
            # A rerun may have produced different bytes, but the first result stored is final.
            # Its row may still wait for the disk, so the answer follows another write of it.
            return [self._keep(*key, row), self._stored(scheduler, ready, row, now)]
        if row is not None:
            return [self._unavailable(scheduler, ready, "already-settled", now)]
        if len(self.rows) + len(self.expected) >= RESULTS_MAX:
            return [self._unavailable(scheduler, ready, "sink-full", now)]
        before = self.expected.get(key)
        if before is not None and _is_older(ready, before[1]):
            return []
        if before is not None:
            self._stop_expecting(key)
        self.expected[key] = (scheduler, ready)
        cids = _cids(ready)
        for cid in cids:
            self._lacking.setdefault(cid, {})[key] = None
        priority = DEFAULT_PRIORITY if ready.priority is None else ready.priority
        kind = OwnerKind.ARRIVING_RESULT
        self.holds.declare(kind, key, cids)
        # A store's first small blob creates a database, which takes about a dozen fsyncs.
        wait_ns = FETCH_NS + 3 * self._directory.commit_delay_ns(ready.holder)
        tenant = self._ownership.tenant_of(ready.user, home, scheduler, ready.holder)
        return [
            BlobWanted(cid, ready.holder, wait_ns, priority, owner=kind, tenant=tenant)
            for cid in cids
        ]

    def _is_foreign(self, scheduler: NodeId, ready: ResultReady) -> bool:
        """Return whether a result is another operator's. Its leader stands for an unknown home."""
        leaders = self._ownership.owner(scheduler)
        return self._ownership.is_stranger(self._me, ready.home or scheduler, leaders)

    def _count_results(self, job: JobId) -> int:
        """Return the number of sound results of an attempt at a job, and of the other attempts."""
        parsed = parse_id(job)
        names = [*attempt_ids(parsed.first)] if parsed.attempt else [job]
        damaged = sum(key[0] in names for key in self._damaged()) if self.holds.lost else 0
        return sum(len(self.by_job.get(name, ())) for name in names) - damaged

    def forget(self, job: JobId) -> list[Effect]:
        """Delete all results of a job, and cancel the fetches of those that have not arrived."""
        keys = [(job, shard) for shard in self.by_job.get(job, ())]
        effects = [effect for key in keys for effect in self._delete(key)]
        for key in [key for key in self.expected if key[0] == job]:
            self._stop_expecting(key)
        return effects

    def forget_attempts(self, job: JobId, homes: Container[NodeId] | None = None) -> list[Effect]:
        """Do as `forget` does for all attempts at a job.

        Args:
            homes: The nodes whose jobs are meant, or None for all. Jobs that different nodes have
                accepted can share an id that has no tag.
        """
        names = dict.fromkeys(attempt_ids(job))
        keys = [
            (name, shard)
            for name in names
            for shard, row in self.by_job.get(name, {}).items()
            if homes is None or row.scheduler in homes
        ]
        effects = [effect for key in keys for effect in self._delete(key)]
        for key in [key for key in self.expected if key[0] in names]:
            scheduler, ready = self.expected[key]
            if homes is None or (ready.home or scheduler) in homes:
                self._stop_expecting(key)
        return effects

    def forget_damaged(self, job: JobId) -> list[Effect]:
        """Delete the damaged results of all attempts at a job, since they are being made again."""
        names = set(attempt_ids(job))
        keys = [key for key in self._damaged() if key[0] in names]
        return [effect for key in keys for effect in self._delete(key)]

    def _delete(self, key: tuple[JobId, int]) -> list[Effect]:
        job, shard = key
        if len(self.by_job[job]) == 1:
            self.on_change(job)
            del self.by_job[job]
            self._identities.discard(job)
        else:
            del self.by_job[job][shard]
        del self.rows[key]
        self.holds.release(OwnerKind.RESULT, key)
        return [Persist(f"{RESULT_ROW.prefix}{job}/{shard}", None)]

    def _stop_expecting(self, key: tuple[JobId, int]) -> tuple[NodeId, ResultReady]:
        """Remove an expected result, and return its coordinator and announcement."""
        scheduler, ready = self.expected.pop(key)
        self.holds.release(OwnerKind.ARRIVING_RESULT, key)
        for cid in _cids(ready):
            self._lacking.get(cid, {}).pop(key, None)
            if not self._lacking.get(cid):
                self._lacking.pop(cid, None)
        return scheduler, ready

    def on_blob_stored(self, cid: Cid, now: Instant) -> list[Effect]:
        """Persist and acknowledge every announced result that the newly stored blob completes."""
        effects: list[Effect] = []
        for key in self._lacking.pop(cid, ()):
            if any(key in self._lacking.get(other, ()) for other in _cids(self.expected[key][1])):
                continue
            scheduler, ready = self._stop_expecting(key)
            home = ready.home or scheduler
            if ready.is_listing and self._has_later_result(*key, home):
                effects.append(self._unavailable(scheduler, ready, SUPERSEDED, now))
                continue
            hops = sum(map(self._take_byte_hops, _cids(ready)))
            row = ResultRow(
                ready.output, ready.name, ready.shards, home, hops, ready.kind, ready.out_files
            )
            if ready.priority == URGENT_PRIORITY:
                row = msgspec.structs.replace(row, urgent=True)
            if ready.is_listing:
                row = msgspec.structs.replace(row, maker=ready.holder)
            if self._is_foreign(scheduler, ready):
                row = msgspec.structs.replace(row, is_foreign=True)
            row = msgspec.structs.replace(row, stored_at=self._steady.read(now), user=ready.user)
            effects.append(self._keep(*key, row))
            self.on_change(ready.job)
            effects.append(ReportJob(ready.job, "stored", ready.result, ready.holder))
            if ready.epoch != NO_LEASE:
                effects.append(self._stored(scheduler, ready, row, now))
        return effects

    def _has_later_result(self, job: JobId, shard: int, home: NodeId) -> bool:
        """Return whether a retry has delivered a shard, whose files no other run may replace.

        Two attempts run at once if a user has retried a job whose state was unknown.
        """
        names = reversed([*attempt_ids(parse_id(job).first)])
        later = (self.rows.get((name, shard)) for name in takewhile(job.__ne__, names))
        return any(row is not None and row.scheduler == home for row in later)

    def on_blob_failed(self, cid: Cid, code: str, now: Instant) -> list[Effect]:
        """Report every announced result that lacks this blob as unavailable."""
        effects: list[Effect] = []
        for key in self._lacking.pop(cid, ()):
            scheduler, ready = self._stop_expecting(key)
            effects.append(Note("result-unfetched", {"job": ready.job, "code": code}))
            if ready.epoch != NO_LEASE:
                effects.append(self._unavailable(scheduler, ready, code, now))
        return effects

    def _keep(self, job: JobId, shard: int, row: ResultRow) -> Persist:
        self._add(job, shard, row)
        return Persist(f"{RESULT_ROW.prefix}{job}/{shard}", msgspec.msgpack.encode(shortened(row)))

    def _add(self, job: JobId, shard: int, row: ResultRow) -> None:
        self.rows[job, shard] = self.by_job.setdefault(job, {})[shard] = row
        self.holds.declare(OwnerKind.RESULT, (job, shard), row.cids)
        if row.name == job and (parsed := parse_id(job)).kind is IdKind.TURN:
            self.holds.mark_states(parsed.stem, row.cids)
        self._identities.add(job)

    def _stored(
        self, scheduler: NodeId, ready: ResultReady, row: ResultRow, now: Instant
    ) -> Effect:
        stored = ResultStored(
            ready.job, ready.shard, ready.epoch, row.output, row.byte_hops, row.maker
        )
        return self._messenger.send(scheduler, stored, now)

    def _unavailable(
        self, scheduler: NodeId, ready: ResultReady, code: str, now: Instant
    ) -> Effect:
        unavailable = ResultUnavailable(ready.job, ready.shard, ready.epoch, code)
        return self._messenger.send(scheduler, unavailable, now)


def _cids(ready: ResultReady) -> tuple[Cid, ...]:
    """Return the blobs that make up a result: its output, and the archive of any other files."""
    return (ready.output, *(ready.out_files or ()))


def _is_older(ready: ResultReady, before: ResultReady) -> bool:
    """Return whether `ready` repeats `before`, or is for an earlier epoch of the same row."""
    return ready.shard == before.shard and ready.epoch <= before.epoch
