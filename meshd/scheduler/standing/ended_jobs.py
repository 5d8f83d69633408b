"""The tombstones by which an origin tells a standing job that has ended from one that it has lost.

A job without a tombstone is taken back, so a tombstone that is evicted or lost deletes nothing.
"""

from collections.abc import Iterable

from msgspec import msgpack

from meshd.core import Effect, Persist
from meshd.core.rows import RowKind, RowPolicy, packed
from protocols.bounds import Nanoseconds
from protocols.types import Instant, JobId

ENDED_JOBS_MAX = 1_024
"""Maximum number of tombstones of standing jobs at an origin. The oldest is evicted first."""

ENDED_ROW = RowKind("standing-ended/", packed(tuple[Nanoseconds, bool]), RowPolicy.FACT)
"""The time of a job's end, and whether a user has removed it. Its identity follows the prefix."""


class EndedJobs:
    """The identities of the standing jobs that were removed, or stopped and started anew."""

    def __init__(self) -> None:
        self._ends: dict[str, tuple[Instant, bool]] = {}

    def __contains__(self, job: JobId) -> bool:
        return job in self._ends

    def is_removed(self, job: JobId) -> bool:
        return job in self._ends and self._ends[job][1]

    def restore(self, rows: Iterable[tuple[str, bytes]]) -> None:
        self._ends = dict(ENDED_ROW.read(rows))

    def add(self, job: JobId, now: Instant, *, is_removed: bool) -> list[Effect]:
        """Store a job's tombstone, and evict the oldest if there are too many."""
        effects: list[Effect] = []
        if job not in self._ends and len(self._ends) >= ENDED_JOBS_MAX:
            _, oldest = min((end, name) for name, end in self._ends.items())
            del self._ends[oldest]
            effects.append(Persist(ENDED_ROW.prefix + oldest, None))
        self._ends[job] = (now, is_removed)
        return [*effects, Persist(ENDED_ROW.prefix + job, msgpack.encode(self._ends[job]))]
