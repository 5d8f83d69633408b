"""The tombstones of the standing jobs that have expired on a member.

An origin's `collected_through` is a steady time, which means nothing on a new or restored disk. A
member therefore leaves out a file only if its own tombstone agrees that the file was dealt with.
"""

from __future__ import annotations

from collections.abc import Iterable

from msgspec import msgpack

from meshd.core import Persist
from meshd.core.rows import RowKind, RowPolicy, packed
from meshd.network.files.names import matches
from meshd.scheduler.standing.duty import Duty
from protocols.files import FIRST_COPY, PublishedFile
from protocols.types import Instant

EXPIRED_ORDERS_ROW = RowKind("expired-orders", packed(dict[str, Instant]), RowPolicy.FACT)
"""The one stored row that holds all tombstones."""

TOMBSTONES_MAX = 256
"""Number of expired standing jobs that a member remembers."""


class ExpiredOrders:
    """Remembers the low-water mark of each expired job: no earlier file still awaited a result."""

    def __init__(self) -> None:
        self._marks: dict[str, Instant] = {}

    def restore(self, value: bytes) -> None:
        self._marks = EXPIRED_ORDERS_ROW.decode(value)

    def add(self, duty: Duty, in_doubt: Iterable[PublishedFile], steady: Instant) -> Persist:
        """Record a job that expires at `steady`. It has not been given the outputs `in_doubt`."""
        pattern = duty.row.order.pattern
        made = (file for file in in_doubt if file.copy == FIRST_COPY)
        pending = (file.published_at for file in made if matches(pattern, file.name))
        self._marks.pop(duty.row_key, None)
        self._marks[duty.row_key] = min([steady, *duty.published.values(), *pending])
        if len(self._marks) > TOMBSTONES_MAX:
            del self._marks[next(iter(self._marks))]
        return Persist(EXPIRED_ORDERS_ROW.prefix, msgpack.encode(self._marks))

    def is_collected(self, duty: Duty, file: PublishedFile) -> bool:
        """Return whether the origin and this node agree that a file needs no further result."""
        through = duty.row.order.collected_through
        is_below_mark = file.published_at < self._marks.get(duty.row_key, 0)
        return is_below_mark and through is not None and file.published_at <= through
