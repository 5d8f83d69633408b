"""Reference counting for stored blobs. A reference is called a pin."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Mapping
from dataclasses import dataclass

from meshd.core import Effect, Note, OpenBlob, Persist, ReleaseBlob, Started
from meshd.core.blob_ledger import footprint
from meshd.core.storage import DAMAGED
from meshd.routing.steady_clock import SteadyClock
from protocols.types import HOUR, SECOND, Cid, Instant, NodeId

KEPT_MAX = 1_024
"""Maximum number of blobs that users may pin permanently with `meshd blob keep`."""

IDLE_NS = 600 * SECOND
"""Grace period after which a blob that nothing has pinned is released for eviction.

It starts when the blob is stored or the daemon restarts.
"""

KEPT_ROW = "blob/"
"""Key prefix of the stored rows that mark the blobs that a user has pinned."""

REPAIR_AGAIN_NS = HOUR
"""Minimum time between two unrequested repairs of a blob, for a disk may damage every copy."""


@dataclass(slots=True)
class _Provenance:
    """The known origin of a stored or damaged blob."""

    source: NodeId | None = None
    """The node from which the blob was last fetched."""
    byte_hops: int = 0
    """The transfer cost of the fetch, kept until it is charged to a result's receipt."""
    was_damaged: bool = False
    repaired_at: Instant | None = None
    """The steady time at which the latest repair began."""


class PinSet:
    """The reference (pin) counts of all fully stored blobs. Removing the last pin
    releases a blob.

    The references to a damaged blob stay counted, and pin it again if it is stored anew.

    Attributes:
        size_bytes: The disk space of the stored blobs whose sizes are known.
        damaged_count: The number of blobs that were found damaged since the node started.
    """

    def __init__(self, steady: SteadyClock | None = None) -> None:
        self._steady = steady or SteadyClock()
        self._pins: dict[Cid, int] = {}
        """The pin count of every fully stored blob."""
        self._user_pins: dict[Cid, None] = {}
        """Blobs that a user has asked to keep. Each gets one pin as soon as it is fully stored."""
        self._idle_until: OrderedDict[Cid, Instant] = OrderedDict()
        """The steady time at which each blob without pins will be released, in ascending order."""
        self._evictable: dict[Cid, None] = {}
        """The blobs that had been released before the start, until the first timer after it."""
        self._started_at: Instant = 0
        self._sizes: dict[Cid, int] = {}
        self.size_bytes = 0
        self._provenance: dict[Cid, _Provenance] = {}
        self._lost: dict[Cid, int] = {}
        """The pin count of each damaged blob that is still referenced, without the user's pin."""
        self.damaged_count = 0

    def __contains__(self, cid: object) -> bool:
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
    def sizes(self) -> Mapping[Cid, int]:
        """The size of each stored blob, if it is known."""
        return self._sizes

    def set_size(self, cid: Cid, size: int) -> None:
        """Record the size of a stored blob. A size of 0 stands for an unknown one."""
        if size:
            self._forget_size(cid)
            self._sizes[cid] = size
            self.size_bytes += footprint(size)

    def _forget_size(self, cid: Cid) -> None:
        if size := self._sizes.pop(cid, 0):
            self.size_bytes -= footprint(size)

    @property
    def lost(self) -> Mapping[Cid, int]:
        """The damaged blobs that are referenced and not repaired, with their references.

        The count of a blob that only a user keeps is 0.
        """
        return self._lost

    @property
    def kept_count(self) -> int:
        return len(self._user_pins)

    def kept(self) -> tuple[Cid, ...]:
        """Return the sorted CIDs of the blobs that a user has asked to keep."""
        return tuple(sorted(self._user_pins))

    def take_byte_hops(self, cid: Cid) -> int:
        """Return and clear the cost of fetching a blob, in bytes times links crossed; 0 if none."""
        known = self._provenance.get(cid) or _Provenance()
        byte_hops = known.byte_hops
        known.byte_hops = 0
        return byte_hops

    def restore(self, started: Started, now: Instant) -> None:
        rows = [key for key, _ in started.rows if key.startswith(KEPT_ROW)]
        self._user_pins = {Cid(key[len(KEPT_ROW) :]): None for key in rows}
        self._pins = {cid: int(cid in self._user_pins) for cid in started.blobs}
        idle = (cid for cid, wants in self._pins.items() if not wants)
        self._idle_until = OrderedDict.fromkeys(idle, self._steady.read(now) + IDLE_NS)
        self._evictable = dict.fromkeys(started.released or ())
        self._started_at = now
        for cid, size in zip(started.blobs, started.blob_sizes or (), strict=False):
            self.set_size(cid, size)

    def put(self, cid: Cid, wants: int, now: Instant) -> None:
        """Record that a blob is fully stored, and add `wants` pins to it.

        A blob that is left with no pins is released after `IDLE_NS`.
        """
        fresh = cid not in self._pins and cid in self._user_pins
        self._pins[cid] = self._pins.get(cid, 0) + fresh + wants + self._lost.pop(cid, 0)
        self._idle_until.pop(cid, None)
        if not self._pins[cid]:
            self._evictable.pop(cid, None)  # It has been stored anew.
            self._begin_idling(cid, self._steady.read(now) + IDLE_NS)

    def _begin_idling(self, cid: Cid, until: Instant) -> None:
        if until < next(reversed(self._idle_until.values()), until):  # The clock was set back.
            self._idle_until = OrderedDict.fromkeys(self._idle_until, until)
        self._idle_until[cid] = until

    def record_fetch(self, cid: Cid, source: NodeId, byte_hops: int) -> None:
        """Record the node from which a stored blob came, and the cost of the transfer."""
        known = self._provenance.setdefault(cid, _Provenance())
        known.source = source
        known.byte_hops = byte_hops

    def unpin(self, cid: Cid) -> list[Effect]:
        """Remove one pin from a blob, and release the blob if none remain."""
        if cid in self._lost:
            self._lost[cid] = max(0, self._lost[cid] - 1)
            return self._release_if_forgotten(cid)
        if cid not in self._pins:  # the blob is not fully stored yet
            return []
        self._pins[cid] -= 1
        return [] if self._pins[cid] > 0 else self._release(cid)

    def on_damaged(self, cid: Cid) -> list[Effect]:
        """Record that the store has deleted a damaged blob, and report that once."""
        if cid in self._lost:
            return []
        self.damaged_count += 1
        note = Note(DAMAGED, {"cid": cid})
        if cid not in self._pins:
            return [note]
        self._lost[cid] = self._pins.pop(cid) - (cid in self._user_pins)
        self._forget_size(cid)
        self._provenance.setdefault(cid, _Provenance()).was_damaged = True
        return [note, *self._release_if_forgotten(cid)]

    def add_lost(self, cid: Cid) -> None:
        """Count a stored row's reference to a blob that was lost before the node started."""
        self._lost[cid] = self._lost.get(cid, 0) + 1

    def was_damaged(self, cid: Cid) -> bool:
        """Return whether a referenced blob has been damaged, even if it has been repaired since."""
        return cid in self._provenance and self._provenance[cid].was_damaged

    def begin_repair(self, cid: Cid, now: Instant) -> bool:
        """Return whether a damaged blob is still needed and was not repaired a short time ago."""
        if cid not in self._lost:
            return False
        known = self._provenance.setdefault(cid, _Provenance())
        steady = self._steady.read(now)
        if known.repaired_at is not None and abs(steady - known.repaired_at) < REPAIR_AGAIN_NS:
            return False
        known.repaired_at = steady
        return True

    def source_of(self, cid: Cid) -> NodeId | None:
        """Return the node from which a blob was fetched in this run, if any."""
        return self._provenance[cid].source if cid in self._provenance else None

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
        released = self._release_if_forgotten(cid) if cid in self._lost else self.unpin(cid)
        return [Persist(KEPT_ROW + cid, None), *released]

    def next_deadline(self) -> Instant | None:
        if self._evictable:
            return self._started_at
        until = next(iter(self._idle_until.values()), None)
        return None if until is None else self._steady.mission_time(until)

    def wake(self, now: Instant) -> list[Effect]:
        """Release the blobs whose grace period has ended without anything pinning them."""
        effects = self._settle_evictable()
        while (due := self.next_deadline()) is not None and due <= now:
            effects += self._release(next(iter(self._idle_until)))
        return effects

    def _settle_evictable(self) -> list[Effect]:
        """Make the store protect the released blobs that restored rows pin, and forget the others.

        The store evicts a released blob without notice, so the node must not count on it.
        """
        effects: list[Effect] = []
        for cid in self._evictable:
            if self._pins.get(cid):
                effects.append(OpenBlob(cid))
            elif cid in self._pins:
                self._forget(cid)
        self._evictable.clear()
        return effects

    def _release_if_forgotten(self, cid: Cid) -> list[Effect]:
        return [] if self._lost[cid] or cid in self._user_pins else self._release(cid)

    def _release(self, cid: Cid) -> list[Effect]:
        self._forget(cid)
        return [ReleaseBlob(cid)]

    def _forget(self, cid: Cid) -> None:
        self._forget_size(cid)
        for table in (self._pins, self._lost, self._idle_until, self._provenance):
            table.pop(cid, None)
