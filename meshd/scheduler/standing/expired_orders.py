"""The tombstones of the standing jobs that have expired on a member under an earlier release.

An origin's `collected_through` is a steady time, which means nothing on a new or restored disk. A
member therefore leaves out a file only if its own tombstone agrees that the file was dealt with.
"""

from meshd.core.rows import RowKind, RowPolicy, packed
from meshd.scheduler.standing.duty import Duty
from protocols.files import PublishedFile
from protocols.types import Instant

EXPIRED_ORDERS_ROW = RowKind("expired-orders", packed(dict[str, Instant]), RowPolicy.FACT)
"""The one stored row that holds all tombstones."""


class ExpiredOrders:
    """Remembers the low-water mark of each expired job: no earlier file still awaited a result."""

    def __init__(self) -> None:
        self._marks: dict[str, Instant] = {}

    def restore(self, value: bytes) -> None:
        self._marks = EXPIRED_ORDERS_ROW.decode(value)

    def is_collected(self, duty: Duty, file: PublishedFile) -> bool:
        """Return whether the origin and this node agree that a file needs no further result."""
        through = duty.row.order.collected_through
        is_below_mark = file.published_at < self._marks.get(duty.row_key, 0)
        return is_below_mark and through is not None and file.published_at <= through
