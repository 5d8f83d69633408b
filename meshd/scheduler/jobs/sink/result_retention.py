"""The deletion of the results of ended jobs by age or by total size, oldest first."""

from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping

import msgspec

from meshd.base.timers import Timers
from meshd.cluster.steady_clock import SteadyClock
from meshd.core import Effect, Note, Persist
from meshd.core.rows import RowKind, RowPolicy, packed
from meshd.core.storage import Retention
from meshd.scheduler.jobs.identity import identities_among
from meshd.scheduler.jobs.job_ids import parse_id
from meshd.scheduler.jobs.sink.sink import Sink
from protocols.types import HOUR, MINUTE, SECOND, Cid, Instant, JobId

EXPIRED_MAX = 1_024
"""Number of jobs for which a node remembers why it has deleted their results."""

NEWEST_NS = 10 * MINUTE
"""Time for which the newest job's results stay even if they alone exceed the size limit."""

REVIEW_MAX_NS = 6 * HOUR
"""Longest interval at which a job with results is checked for its end."""


class ExpiredResults(msgspec.Struct, frozen=True, array_like=True):
    """The stored record of why the results of a job were deleted."""

    at: Instant
    """The steady time of the deletion."""
    limit: str
    """The limit that was exceeded: "age" or "size"."""


EXPIRED_ROW = RowKind("expired/", packed(ExpiredResults), RowPolicy.FACT)
"""The row that says why a job's results were deleted. Its identity follows."""


class _EndedJobs:
    """A set of ended jobs with results, and the total size of those."""

    def __init__(self) -> None:
        self.by_age = Timers[JobId]()
        """The jobs, by the steady time of their latest result."""
        self.total_bytes = 0
        self._bytes: dict[JobId, int] = {}

    def add(self, job: JobId, stored_at: Instant, size_bytes: int) -> None:
        self.by_age.set(job, stored_at)
        self._bytes[job] = size_bytes
        self.total_bytes += size_bytes

    def discard(self, job: JobId) -> None:
        self.by_age.set(job, None)
        self.total_bytes -= self._bytes.pop(job, 0)


class ResultRetention:
    """Applies a user's `Retention` to the results of ordinary jobs at their sink.

    A job's results go together, and are as old as the latest of them. Nothing is deleted while an
    event is handled, only by a timer, so whoever is told that a job has ended finds its results.
    The results of other operators get only the room that those of this node's operator leave.

    Args:
        sizes: A live view of the size of each stored blob.
        on_expired: Returns what else must be deleted with the results of a job.
    """

    def __init__(
        self,
        retention: Retention,
        sink: Sink,
        steady: SteadyClock,
        sizes: Mapping[Cid, int],
        on_expired: Callable[[JobId], list[Effect]],
    ) -> None:
        self._retention = retention
        self.has_limits = bool(retention)
        self._sink = sink
        self._steady = steady
        self._sizes = sizes
        self._on_expired = on_expired
        self._unsettled = Timers[JobId]()
        """The steady time at which each job with results that may be running is checked again."""
        self._own = _EndedJobs()
        self._foreign = _EndedJobs()
        self._expired: OrderedDict[JobId, ExpiredResults] = OrderedDict()
        self._steady_now: Instant = 0
        """The steady time of the latest event, before which no timer is set."""
        if retention:
            sink.on_change = self._on_change

    def reason(self, job: JobId) -> str:
        """Return the limit for which the results of an id or an identity were deleted, or ""."""
        names = (job, *identities_among(job, self._expired))
        return next((self._expired[name].limit for name in names if name in self._expired), "")

    def restore(self, rows: Iterable[tuple[str, bytes]], now: Instant) -> list[Effect]:
        """Load the records, after the sink has. Results without a date count from this start."""
        own = {key: EXPIRED_ROW.decode(v) for key, v in rows if key.startswith(EXPIRED_ROW.prefix)}
        for key in sorted(own, key=lambda key: (own[key].at, key)):
            self._expired[JobId(key.removeprefix(EXPIRED_ROW.prefix))] = own[key]
        if not self.has_limits:
            return []
        for job in self._sink.by_job:
            self._on_change(job)
        return self._sink.date_results(now)

    def before_event(self, now: Instant) -> None:
        """Note the time of an event, before any other method is called for it."""
        self._steady_now = self._steady.read(now)

    def next_deadline(self) -> Instant | None:
        if not self.has_limits:
            return None
        due = map(self._due_at, (self._own, self._foreign))
        times = [at for at in (self._unsettled.next_deadline(), *due) if at is not None]
        return self._steady.mission_time(max(self._steady_now, min(times))) if times else None

    def wake(self, now: Instant) -> list[Effect]:
        if not self.has_limits:
            return []
        steady = self._steady_now
        for job in self._unsettled.pop_due(steady):
            self._review(job, now)
        return [*self._expire_due(self._own, now), *self._expire_due(self._foreign, now)]

    def _expire_due(self, ended: _EndedJobs, now: Instant) -> list[Effect]:
        steady = self._steady_now
        effects: list[Effect] = []
        while (due_at := self._due_at(ended)) is not None and due_at <= steady:
            expiry = self._retention.expiry(ended.by_age.next_deadline() or 0)
            job = ended.by_age.pop()
            ended.discard(job)
            if self._sink.has_ended(job, now):
                effects += self._expire(job, "age" if expiry and expiry <= steady else "size")
            else:  # It has been retried.
                self._review(job, now)
        return effects

    def _due_at(self, ended: _EndedJobs) -> Instant | None:
        """Return the steady time at which the oldest job's results must be deleted, or None."""
        oldest_at = ended.by_age.next_deadline()
        if oldest_at is None:
            return None
        expiry = self._retention.expiry(oldest_at)
        used_bytes = ended.total_bytes + (self._own.total_bytes if ended is self._foreign else 0)
        if not 0 < self._retention.size_bytes < used_bytes:
            return expiry
        due_at = oldest_at + (NEWEST_NS if len(ended.by_age) == 1 else 0)
        return min(due_at, expiry or due_at)

    def _on_change(self, attempt: JobId) -> None:
        """Stop counting a job whose results have changed, and look at it again in a moment."""
        if self._sink.is_managed(attempt):
            return
        job = parse_id(attempt).first
        self._own.discard(job)
        self._foreign.discard(job)
        self._unsettled.set(job, self._steady_now + SECOND)

    def _review(self, job: JobId, now: Instant) -> None:
        """Count the results of a job that has ended, or else check it again with backoff."""
        rows = self._sink.rows_of(job)
        if not rows:
            return
        steady = self._steady_now
        stored_at = max(row.stored_at or 0 for row in rows)
        if self._sink.has_ended(job, now):
            cids = {cid for row in rows for cid in row.cids}
            ended = self._foreign if all(row.is_foreign for row in rows) else self._own
            ended.add(job, stored_at, sum(self._sizes.get(cid, 0) for cid in sorted(cids)))
        else:
            self._unsettled.set(job, steady + min(max(SECOND, steady - stored_at), REVIEW_MAX_NS))

    def _expire(self, job: JobId, limit: str) -> list[Effect]:
        self._expired.pop(job, None)
        row = self._expired[job] = ExpiredResults(self._steady_now, limit)
        effects: list[Effect] = [Persist(EXPIRED_ROW.prefix + job, msgspec.msgpack.encode(row))]
        if len(self._expired) > EXPIRED_MAX:
            effects.append(Persist(EXPIRED_ROW.prefix + self._expired.popitem(last=False)[0], None))
        note = Note("results-expired", {"job": job, "limit": limit})
        return [*effects, *self._sink.forget_attempts(job), *self._on_expired(job), note]
