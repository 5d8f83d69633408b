"""Reference counting for stored blobs. A reference is called a pin."""

from __future__ import annotations

from collections.abc import Mapping

from meshd.core import Effect, Note, Persist, ReleaseBlob, Started
from protocols.types import SECOND, Cid, Instant

KEPT_MAX = 1_024
"""Maximum number of blobs that users may pin permanently with `meshd blob keep`."""

IDLE_NS = 600 * SECOND
"""Grace period after which a blob that nothing has pinned is released for eviction.

It starts when the blob is stored or the daemon restarts.
"""

KEPT_ROW = "blob/"
"""Key prefix of the stored rows that mark the blobs that a user has pinned."""


class PinSet:
    """The reference (pin) counts of all fully stored blobs. Removing the last pin
    releases a blob.
    """

    def __init__(self) -> None:
        self._pins: dict[Cid, int] = {}
        """The pin count of every fully stored blob."""
        self._user_pins: dict[Cid, None] = {}
        """Blobs that a user has asked to keep. Each gets one pin as soon as it is fully stored."""
        self._idle_until: dict[Cid, Instant] = {}
        """The time at which each blob that has not been pinned yet will be released."""
        self.sizes: dict[Cid, int] = {}
        """The size of each stored blob, unless it dates from before a restart."""
        self._byte_hops: dict[Cid, int] = {}
        """The transfer cost of each fetched blob, kept until it is charged to a result's
        receipt.
        """

    def __contains__(self, cid: Cid) -> bool:
        return cid in self._pins

    @property
    def idle(self) -> int:
        """The number of stored blobs that nothing has pinned yet."""
        return len(self._idle_until)

    @property
    def counts(self) -> Mapping[Cid, int]:
        """A map from every fully stored blob to its pin count."""
        return self._pins

    @property
    def kept_count(self) -> int:
        return len(self._user_pins)

    def kept(self) -> tuple[Cid, ...]:
        """Return the sorted CIDs of the blobs that a user has asked to keep."""
        return tuple(sorted(self._user_pins))

    def take_byte_hops(self, cid: Cid) -> int:
        """Return and clear the cost of fetching a blob, in bytes times links crossed; 0 if none."""
        return self._byte_hops.pop(cid, 0)

    def restore(self, started: Started, now: Instant) -> None:
        rows = [key for key, _ in started.rows if key.startswith(KEPT_ROW)]
        self._user_pins = {Cid(key[len(KEPT_ROW) :]): None for key in rows}
        self._pins = {cid: int(cid in self._user_pins) for cid in started.blobs}
        self._idle_until = {cid: now + IDLE_NS for cid, wants in self._pins.items() if not wants}

    def put(self, cid: Cid, wants: int, now: Instant) -> None:
        """Record that a blob is fully stored, and add `wants` pins to it.

        A blob that is left with no pins is released after `IDLE_NS`.
        """
        fresh = cid not in self._pins and cid in self._user_pins
        self._pins[cid] = self._pins.get(cid, 0) + fresh + wants
        self._idle_until.pop(cid, None)
        if not self._pins[cid]:
            self._idle_until[cid] = now + IDLE_NS

    def record_byte_hops(self, cid: Cid, byte_hops: int) -> None:
        self._byte_hops[cid] = byte_hops

    def unpin(self, cid: Cid) -> list[Effect]:
        """Remove one pin from a blob, and release the blob if none remain."""
        if cid not in self._pins:  # the blob is not fully stored yet
            return []
        self._pins[cid] -= 1
        return [] if self._pins[cid] > 0 else self._release(cid)

    def forget_lost(self, cid: Cid) -> None:
        """Drop all pins of a blob that has vanished from the store, so that it can be fetched."""
        self._pins.pop(cid, None)
        self.sizes.pop(cid, None)
        self._idle_until.pop(cid, None)

    def keep(self, cid: Cid, now: Instant) -> list[Effect]:
        """Pin a blob persistently on behalf of a user, even if the blob is not stored here yet."""
        if cid in self._user_pins:
            return []
        if len(self._user_pins) >= KEPT_MAX:
            return [Note("kept-full", {"cid": cid, "max": KEPT_MAX})]
        if cid in self._pins:
            self.put(cid, 1, now)
        self._user_pins[cid] = None
        return [Persist(KEPT_ROW + cid, b"")]

    def stop_keeping(self, cid: Cid) -> list[Effect]:
        if cid not in self._user_pins:
            return []
        del self._user_pins[cid]
        return [Persist(KEPT_ROW + cid, None), *self.unpin(cid)]

    def next_deadline(self) -> Instant | None:
        return min(self._idle_until.values(), default=None)

    def wake(self, now: Instant) -> list[Effect]:
        """Release the blobs whose grace period has ended without anything pinning them."""
        late = [cid for cid, until in self._idle_until.items() if until <= now]
        return [effect for cid in late for effect in self._release(cid)]

    def _release(self, cid: Cid) -> list[Effect]:
        del self._pins[cid]
        self.sizes.pop(cid, None)
        self._idle_until.pop(cid, None)
        self._byte_hops.pop(cid, None)
        return [ReleaseBlob(cid)]
