"""Damage to stored content, and the limits that a user sets on how long data is kept."""

from dataclasses import dataclass

from protocols.types import Cid, Duration, Instant

DAMAGED = "blob-damaged"
"""The error code of anything that failed because stored content did not match its hash."""

STORE_FAILED = "store-failed"
"""The code of a write that has failed for a reason other than room, which may or may not pass."""

FREE_BYTES_MIN = 1 << 20
"""Free space below which a disk is full. A full disk needs twice as much to count as sound."""

NO_SPACE = ("store-full", "disk-full")
"""The codes of a write for which the blob store or its disk has no room at present."""

NO_ROOM_FOR_BLOB = (*NO_SPACE, "blob-too-large")
"""The codes with which a store refuses a blob for its size, at present or for good."""


@dataclass(frozen=True, slots=True)
class BlobDamaged:
    """A report that a stored blob did not match its hash or had vanished, and has been deleted.

    The holds on the blob remain, and keep it again if it is stored anew. A driver posts this event
    before it reports any failure that follows from the damage.
    """

    cid: Cid


@dataclass(frozen=True, slots=True)
class Retention:
    """The age and the total size beyond which a node deletes one kind of data, oldest first.

    A limit of 0 means that there is none.
    """

    age_ns: Duration = 0
    size_bytes: int = 0

    def __bool__(self) -> bool:
        return bool(self.age_ns or self.size_bytes)

    def expiry(self, made_at: Instant) -> Instant | None:
        """Return when data that was made at `made_at` becomes too old, or None if it never does."""
        return made_at + self.age_ns if self.age_ns else None

    def is_exceeded(self, oldest_at: Instant, total_bytes: int, now: Instant) -> bool:
        """Return whether the oldest item must be deleted. Both times are on the steady clock."""
        return 0 < self.age_ns <= now - oldest_at or 0 < self.size_bytes < total_bytes


KEEP_ALL = Retention()
"""The retention of a node whose user has set none."""
