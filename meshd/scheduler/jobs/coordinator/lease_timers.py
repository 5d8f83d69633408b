"""The timers at which the leases of one job expire, or are reviewed if their expiry is far off."""

import heapq
from collections.abc import Callable, Sequence

from meshd.scheduler.jobs.states import IDLE, ShardRow
from protocols.types import Instant


class LeaseTimers:
    """A min-heap with lazy deletion: a timer counts only until its row is renewed or has no lease.

    Args:
        rows: The job's rows, which the job keeps up to date.
        stir: Reports that the first timer may have changed.
    """

    def __init__(self, rows: Sequence[ShardRow], stir: Callable[[], None]) -> None:
        self._rows = rows
        self._stir = stir
        self._heap: list[tuple[Instant, int]] = []
        self._fires_at: dict[int, Instant] = {}
        self.expires_at: dict[int, Instant] = {}
        """The time at which each row's latest lease expires, unless it is renewed."""

    def set(self, number: int, expires_at: Instant, review_at: Instant) -> None:
        """Replace a row's timer by one that fires at the earlier of the two times."""
        self.expires_at[number] = expires_at
        self._fires_at[number] = min(expires_at, review_at)
        heapq.heappush(self._heap, (self._fires_at[number], number))
        self._stir()

    def pop_due(self, now: Instant) -> list[int]:
        """Clear the timers that are due, and return the sorted numbers of their rows."""
        rows = set()
        self._stir()
        while (at := self.next_deadline()) is not None and at <= now:
            rows.add(heapq.heappop(self._heap)[1])
        return sorted(rows)

    def next_deadline(self) -> Instant | None:
        heap = self._heap
        while heap:
            at, number = heap[0]
            if self._fires_at[number] == at and self._rows[number].phase not in IDLE:
                return at
            heapq.heappop(heap)
        return None
