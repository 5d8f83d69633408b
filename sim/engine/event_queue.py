"""Priority queues of scheduled calls, ordered by time and then by insertion order.

Simulations use `CalendarQueue`. A push or pop on one large heap costs about log2(n) cache misses,
which makes a plain heap twice as slow with 100,000 nodes.
"""

from collections.abc import Callable, Iterator
from heapq import heappop, heappush
from typing import Any, Protocol, TypeAlias

from protocols.types import Instant

Callback: TypeAlias = Callable[..., None]

ScheduledCall: TypeAlias = tuple[Instant, int, Callback, tuple[Any, ...]]
"""A queue entry: (time, sequence number, callback, arguments).

Sequence numbers are unique, so sorting entries never compares the callbacks.
"""

BUCKET_BITS = 20
"""Base-2 logarithm of the width of a calendar bucket: 2^20 ns, about a millisecond.

That is shorter than the light time of a link in orbit, so the arrival of a frame falls into a later
bucket and costs only an append. With 100,000 nodes a bucket holds a few hundred entries, which fit
in the CPU cache while they are sorted. Widths from 2^18 to 2^22 ns perform within 10% of each
other.
"""


class EventQueue(Protocol):
    """A priority queue that yields scheduled calls by time, and first in, first out on ties."""

    def push(self, at: Instant, action: Callback, arguments: tuple[Any, ...]) -> None:
        """Schedule a call at `at`, which must not be earlier than the entry popped last."""
        ...

    def pop_until(self, until: Instant) -> Iterator[ScheduledCall]:
        """Remove and yield, in order, all entries due at or before `until`.

        Entries that are pushed during the iteration are included.
        """
        ...

    def __len__(self) -> int: ...


class CalendarQueue:
    """A calendar queue, which files entries in time buckets of equal width ("days").

    A bucket is sorted once, when it becomes the current one. Entries pushed into it after that go
    to a small heap. Empty buckets are not stored, so an idle hour is skipped in one step.
    """

    __slots__ = ("_buckets", "_days", "_late", "_open", "_ready", "_sequence")

    def __init__(self) -> None:
        self._buckets: dict[int, list[ScheduledCall]] = {}
        self._days: list[int] = []
        """A min-heap of the numbers of the future buckets that have entries."""
        self._open = -1
        """The number of the current bucket, or -1 before the first pop."""
        self._ready: list[ScheduledCall] = []
        """The entries of the current bucket in reverse order, so that `pop` takes the earliest."""
        self._late: list[ScheduledCall] = []
        """A min-heap of the entries pushed into the current bucket after it was sorted."""
        self._sequence = 0

    def push(self, at: Instant, action: Callback, arguments: tuple[Any, ...]) -> None:
        self._sequence = sequence = self._sequence + 1
        day = at >> BUCKET_BITS
        bucket = self._buckets.get(day)
        if bucket is not None:
            bucket.append((at, sequence, action, arguments))
        elif day <= self._open:
            heappush(self._late, (at, sequence, action, arguments))
        else:
            self._buckets[day] = [(at, sequence, action, arguments)]
            heappush(self._days, day)

    def pop_until(self, until: Instant) -> Iterator[ScheduledCall]:
        late = self._late
        days = self._days
        buckets = self._buckets
        while True:
            ready = self._ready
            while ready or late:
                if late and not (ready and ready[-1] < late[0]):
                    if late[0][0] > until:
                        return
                    yield heappop(late)
                elif ready[-1][0] > until:
                    return
                else:
                    yield ready.pop()
            if not days or days[0] << BUCKET_BITS > until:
                return
            self._open = heappop(days)
            self._ready = buckets.pop(self._open)
            self._ready.sort(reverse=True)

    def __len__(self) -> int:
        waiting = sum(len(bucket) for bucket in self._buckets.values())
        return waiting + len(self._ready) + len(self._late)
