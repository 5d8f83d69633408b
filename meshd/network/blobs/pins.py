"""The stored blobs that are pinned, which means that the store may not evict them."""

from collections import OrderedDict, deque
from collections.abc import Container, Iterator, Mapping, Set
from dataclasses import dataclass

from meshd.cluster.steady_clock import SteadyClock
from meshd.core import Effect, Note, OpenBlob, OwnerKind, Persist, ReleaseBlob, Started
from meshd.core.blob_ledger import footprint
from meshd.core.rows import RowKind, RowPolicy
from meshd.core.storage import DAMAGED
from meshd.network.blobs.holds import WORK_KINDS, Holds
from protocols.cid import cid_of
from protocols.types import HOUR, SECOND, Cid, Instant, NodeId

KEPT_MAX = 100_000
"""Maximum number of blobs that users may pin with `meshd blob put` and `meshd blob keep`."""

IDLE_NS = 600 * SECOND
"""Grace period after which a blob that nothing has held is released for eviction.

It starts when the blob is stored or the daemon restarts.
"""

STATES_CACHED_MAX = 4
"""Number of a service's released states that stay cached, for its next turn and late readers."""

CACHED_SERVICES_MAX = 256
"""Number of services whose released states stay cached. The least recently active goes first."""

RECENT_CONTENTS = 16
"""Number of the latest small outputs and pushed blobs whose content stays in memory."""

KEPT_ROW = RowKind("blob/", bytes, RowPolicy.DATA)
"""The stored rows that mark the blobs that a user has pinned."""

UNTIL_USED = b"until-used"
"""The value of such a row if the pin ends once work holds the blob. Other rows are empty."""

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
    """The completely stored blobs. Each stays pinned while it is held, or for a grace period.

    Attributes:
        holds: The owners of the blobs.
        size_bytes: The disk space of the stored blobs whose sizes are known.
        damaged_count: The number of blobs that were found damaged since the node started.
    """

    def __init__(self, steady: SteadyClock | None = None) -> None:
        self._steady = steady or SteadyClock()
        self._pins: dict[Cid, None] = {}
        self.holds = Holds(self._pins)
        self._idle_until: OrderedDict[Cid, Instant] = OrderedDict()
        """The steady time at which each blob without an owner will be released, earliest first."""
        self._evictable: dict[Cid, None] = {}
        """The blobs that had been released before the start, until the first timer after it."""
        self._cached_states: dict[str, list[Cid]] = {}
        """The released states of each service. Both services and states are oldest first."""
        self._started_at: Instant = 0
        self._sizes: dict[Cid, int] = {}
        self.size_bytes = 0
        self._provenance: dict[Cid, _Provenance] = {}
        self.damaged_count = 0
        self.recent: deque[tuple[Cid, bytes]] = deque(maxlen=RECENT_CONTENTS)
        """The latest small blobs that events have carried, each under the CID claimed for it."""

    def __contains__(self, cid: object) -> bool:
        return cid in self._pins

    def __iter__(self) -> Iterator[Cid]:
        return iter(self._pins)

    @property
    def idle(self) -> int:
        """The number of stored blobs that nothing has held yet."""
        return len(self._idle_until)

    @property
    def sizes(self) -> Mapping[Cid, int]:
        """The size of each stored blob, if it is known."""
        return self._sizes

    def recent_content(self, cid: Cid) -> bytes | None:
        """Return the verified content of a small blob that has just arrived, or else None."""
        claimed = (data for name, data in self.recent if name == cid)
        return next((data for data in claimed if cid_of(data) == cid), None)

    def set_size(self, cid: Cid, size: int) -> None:
        """Record the size of a stored blob. A size of 0 stands for an unknown one."""
        if size:
            if cid in self._sizes:
                self._forget_size(cid)
            self._sizes[cid] = size
            self.size_bytes += footprint(size)

    def _forget_size(self, cid: Cid) -> None:
        if size := self._sizes.pop(cid, 0):
            self.size_bytes -= footprint(size)

    @property
    def lost(self) -> Set[Cid]:
        """The held blobs that have been damaged or have vanished, and are not repaired."""
        return self.holds.lost

    @property
    def kept_count(self) -> int:
        return len(self.holds.of_kind(OwnerKind.KEPT))

    def is_kept(self, cid: Cid) -> bool:
        """Return whether a user has asked to keep a blob."""
        return cid in self.holds.of_kind(OwnerKind.KEPT)

    def take_byte_hops(self, cid: Cid) -> int:
        """Return and clear the cost of fetching a blob, in bytes times links crossed; 0 if none."""
        if cid not in self._provenance:
            return 0
        known = self._provenance[cid]
        byte_hops = known.byte_hops
        known.byte_hops = 0
        return byte_hops

    def restore(self, started: Started, now: Instant) -> None:
        for name, value in KEPT_ROW.read(started.rows):
            self.holds.declare(OwnerKind.KEPT, name, [Cid(name)])
            if value == UNTIL_USED:
                self.holds.unused.add(Cid(name))
        self._pins.update(dict.fromkeys(started.blobs))
        idle = (cid for cid in self._pins if cid not in self.holds)
        self._idle_until = OrderedDict.fromkeys(idle, self._steady.read(now) + IDLE_NS)
        self._evictable = dict.fromkeys(started.released or ())
        self._started_at = now
        for cid, size in zip(started.blobs, started.blob_sizes or (), strict=False):
            self.set_size(cid, size)

    def put(self, cid: Cid, now: Instant) -> None:
        """Record that a blob is stored. Unless it gets an owner, it is released after `IDLE_NS`."""
        self._pins[cid] = None
        self.holds.lost.discard(cid)
        self._idle_until.pop(cid, None)
        if cid not in self.holds.owners:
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

    def settle(self, cid: Cid) -> list[Effect]:
        """End the grace period of a blob whose owners have changed, and release it if unheld."""
        if cid in self.holds.owners:
            self._idle_until.pop(cid, None)
            is_used = cid in self.holds.unused and WORK_KINDS.intersection(self.holds.owners[cid])
            return self.keep(cid, is_kept=False) if is_used else []
        effects = self._cache_state(cid) if cid in self.holds.states else []
        if cid in self._pins or cid in self.holds.lost:
            self._forget(cid)
            return [ReleaseBlob(cid), *effects]
        return effects

    def discard(self, cid: Cid) -> list[Effect]:
        """Delete a blob or its pieces at once, unless something holds it."""
        if cid in self.holds:
            return []
        self._forget(cid)
        return [ReleaseBlob(cid), ReleaseBlob(cid, evicts=True)]

    def _cache_state(self, cid: Cid) -> list[Effect]:
        """Record the release of a service's state, and evict the states that it supersedes."""
        cached = self._cached_states
        service = self.holds.states.pop(cid)
        states = [*(each for each in cached.pop(service, ()) if each != cid), cid]
        cached[service] = states[-STATES_CACHED_MAX:]
        stale = states[:-STATES_CACHED_MAX]
        if len(cached) > CACHED_SERVICES_MAX:
            stale += cached.pop(next(iter(cached)))
        return self._evict_unused(stale)

    def evict_states(self, service: str, spared: Container[Cid]) -> list[Effect]:
        """Evict a service's cached states, because later ones that are no blobs supersede them."""
        states = self._cached_states.get(service, [])
        stale = [each for each in states if each not in spared]
        states[:] = [each for each in states if each in spared]
        return self._evict_unused(stale)

    def _evict_unused(self, stale: list[Cid]) -> list[Effect]:
        unused = (each for each in stale if each not in self._pins and each not in self.holds)
        return [ReleaseBlob(each, evicts=True) for each in unused]

    def on_damaged(self, cid: Cid) -> list[Effect]:
        """Record that the store has deleted a damaged blob, and report that once."""
        if cid in self.holds.lost:
            return []
        self.damaged_count += 1
        note = Note(DAMAGED, {"cid": cid})
        if cid not in self._pins:
            return [note]
        del self._pins[cid]
        self.holds.lost.add(cid)
        self._forget_size(cid)
        self._provenance.setdefault(cid, _Provenance()).was_damaged = True
        return [note, *self.settle(cid)]

    def was_damaged(self, cid: Cid) -> bool:
        """Return whether a held blob has been damaged, even if it has been repaired since."""
        return cid in self._provenance and self._provenance[cid].was_damaged

    def begin_repair(self, cid: Cid, now: Instant) -> bool:
        """Return whether a damaged blob is still needed and was not repaired a short time ago."""
        if cid not in self.holds.lost:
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

    def keep(self, cid: Cid, *, is_kept: bool, until_used: bool = False) -> list[Effect]:
        """Begin or end a user's persistent hold on a blob, which need not be stored here yet.

        Args:
            until_used: Whether a new hold ends once work takes the blob. It shortens no other.
        """
        unused = self.holds.unused
        was_kept = self.is_kept(cid)
        if is_kept == was_kept and (until_used or cid not in unused):
            return []
        if not was_kept and self.kept_count >= KEPT_MAX:
            return [Note("kept-full", {"cid": cid, "max": KEPT_MAX})]
        self.holds.declare(OwnerKind.KEPT, cid, [cid] if is_kept else [])
        if is_kept and until_used:
            unused.add(cid)
            return [Persist(KEPT_ROW.prefix + cid, UNTIL_USED)]
        unused.discard(cid)
        return [Persist(KEPT_ROW.prefix + cid, b"" if is_kept else None)]

    def next_deadline(self) -> Instant | None:
        if self._evictable:
            return self._started_at
        for cid in self._idle_until:
            return self._steady.mission_time(self._idle_until[cid])
        return None

    def wake(self, now: Instant) -> list[Effect]:
        """Release the blobs whose grace period has ended without anything holding them."""
        effects = self._settle_evictable()
        while (due := self.next_deadline()) is not None and due <= now:
            effects += self.settle(next(iter(self._idle_until)))
        return effects

    def _settle_evictable(self) -> list[Effect]:
        """Make the store protect the released blobs that restored rows hold, and forget the rest.

        The store evicts a released blob without notice, so the node must not count on it.
        """
        effects: list[Effect] = []
        for cid in self._evictable:
            if cid in self._pins and cid in self.holds:
                effects.append(OpenBlob(cid))
            elif cid in self._pins:
                self._forget(cid)
        self._evictable.clear()
        return effects

    def _forget(self, cid: Cid) -> None:
        self._forget_size(cid)
        self.holds.lost.discard(cid)
        for table in (self._pins, self._idle_until, self._provenance):
            table.pop(cid, None)
