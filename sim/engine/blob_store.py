"""The blob store of a simulated host, which keeps its blobs in memory."""

from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from pathlib import Path

from meshd.core.base_index import BaseIndex
from meshd.core.blob_ledger import BlobLedger
from protocols.cid import check_upload, cid_of
from protocols.errors import MeshError
from protocols.types import Cid
from sim.engine.repeated_bytes import RepeatedBytes, cid_of_compacted, compacted, has_cid, part_of


class NoRoomError(MeshError):
    """The error of a store whose capacity does not allow a blob."""


class MemoryBlobStore:
    """An in-memory blob store that implements `BlobPort` and `HandlerBlobPort` for simulated hosts.

    A `BlobLedger` decides on the limit, on eviction and on verification, as it does in a daemon.
    Without a capacity, a released blob is deleted at once, which is stricter than a daemon's store,
    unless `keeps_released` is set. A simulated input file takes almost no memory, whatever its
    size.

    Args:
        bytes_max: The capacity in bytes of disk space, or 0 for no limit.
    """

    has_unflushed = False

    def __init__(self, bytes_max: int = 0) -> None:
        self.ledger = BlobLedger(bytes_max)
        self.bases = BaseIndex(self.ledger.entries)
        self.keeps_released = False
        self.full = False
        """Whether the store simulates a full disk, so that `write` refuses all new data."""
        self.on_damage: Callable[[Cid], None] = lambda cid: None
        """A callback that gets each blob that was found to be damaged and has been deleted."""
        self.on_evicted: Callable[[Cid], None] = lambda cid: None
        """A callback that gets each complete blob just before it is evicted."""
        self._blobs: dict[Cid, bytes | RepeatedBytes] = {}
        self._partials: dict[Cid, PartialMemoryBlob] = {}
        self._flips: dict[Cid, set[int]] = {}
        """The flipped bits of each blob whose damage has not been found yet."""
        self._bad_copies: set[Cid] = set()

    @property
    def bytes_max(self) -> int:
        """The capacity in bytes of disk space, or 0 for no limit."""
        return self.ledger.bytes_max

    @bytes_max.setter
    def bytes_max(self, bytes_max: int) -> None:
        self.ledger.bytes_max = bytes_max

    @property
    def bytes_used(self) -> int:
        """The disk space that the blobs would take, including cached and incomplete ones."""
        return self.ledger.bytes_used

    @property
    def flipped(self) -> Mapping[Cid, set[int]]:
        """The stored blobs whose damage has not been found yet, with their flipped bits."""
        return self._flips

    def emptied(self) -> MemoryBlobStore:
        """Return an empty store with the same settings, as after the replacement of the disk."""
        store = MemoryBlobStore(self.bytes_max)
        store.keeps_released = self.keeps_released
        store.on_damage = self.on_damage
        store.on_evicted = self.on_evicted
        return store

    def pinned_contents(self) -> list[bytes | RepeatedBytes]:
        """Return the true contents of the blobs that a backup must keep."""
        return [self._blobs[cid] for cid in self.cids() if self.is_pinned(cid)]

    def replace_contents(self, contents: list[bytes | RepeatedBytes]) -> None:
        """Delete everything, and store the blobs of a backup."""
        for cid in list(self._partials):
            self._drop_partial(cid)
        for cid in self.cids():
            self._delete(cid)
        for content in contents:
            self.put(content)

    def cids(self) -> tuple[Cid, ...]:
        return tuple(sorted(self._blobs))

    def size(self, cid: Cid) -> int | None:
        blob = self._blobs.get(cid)
        return None if blob is None else len(blob)

    def has(self, cid: Cid) -> bool:
        return cid in self._blobs

    def is_modelled(self, cid: Cid) -> bool:
        """Return whether a blob repeats a short pattern, as the files of a scenario do."""
        return isinstance(self._blobs.get(cid), RepeatedBytes)

    def view(self) -> tuple[tuple[Cid, int, bool], ...]:
        """Return (cid, size, pinned) for every complete blob, sorted."""
        return tuple((cid, len(self._blobs[cid]), self.is_pinned(cid)) for cid in self.cids())

    @contextmanager
    def using(self, *names: Cid) -> Iterator[tuple[Path, ...]]:
        """Protect blobs from eviction. Their paths are bare content ids, for a modelled worker."""
        self.ledger.begin_use(names)
        try:
            yield tuple(map(Path, names))
        finally:
            self.ledger.end_use(names)

    def is_pinned(self, cid: Cid) -> bool:
        """Return whether a blob is stored and has not been released."""
        return cid in self._blobs and not self.ledger.entries[cid].is_released

    def peek(self, cid: Cid) -> bytes | None:
        """Return the true content of a stored blob, for an observer that must change nothing."""
        blob = self._blobs.get(cid)
        return None if blob is None else blob[:]

    def get(self, cid: Cid) -> bytes | None:
        """Return the verified content of a blob, or None if it is missing or damaged."""
        return self.read(cid, 0, self.size(cid) or 0)

    def put(self, data: bytes | RepeatedBytes, *, has_copy: bool = False) -> Cid:
        """Store a complete blob and return its content id. This repairs a damaged blob.

        Raises:
            NoRoomError: "store-full" or "blob-too-large" if the capacity does not allow it.
        """
        blob = compacted(data)
        cid = cid_of_compacted(blob)
        self._drop_partial(cid)
        if cid in self._blobs:
            # A daemon rewrites the second copy only when `hold` finds that the file differs.
            if self._flips.pop(cid, None) and has_copy:
                self._bad_copies.discard(cid)
            self.retain(cid)
            return cid
        self._make_room(self.ledger.space_for(len(blob), has_copy=has_copy), len(blob))
        self._blobs[cid] = blob
        self.ledger.add(cid, len(blob), has_copy=has_copy)
        return cid

    def put_batch(self, contents: Sequence[bytes]) -> list[Cid]:
        """Store several small blobs or none, and return their content ids."""
        self.prepare({cid_of(data): len(data) for data in contents})
        return list(map(self.put, contents))

    async def receive(
        self, chunks: AsyncIterator[bytes], expected: Cid | None = None
    ) -> tuple[Cid, int]:
        """Store a stream as a blob, unless the stream raises. Return its content id and size."""
        return self.put_stream([chunk async for chunk in chunks], expected)

    def put_stream(self, parts: Iterable[bytes], expected: Cid | None = None) -> tuple[Cid, int]:
        """Store a blob from its parts, unless they raise. Return its content id and size."""
        data = b"".join(parts)
        if expected is not None:
            check_upload(cid_of(data), expected)
        self._check_disk(len(data))
        return self.put(data), len(data)

    def prepare(self, sizes: Mapping[Cid, int]) -> list[Cid]:
        """Make room for a set of blobs, pin those that are intact, and return the rest."""
        here = [cid for cid in sizes if self.verify(cid)]
        missing = [cid for cid in sizes if not self.has(cid)]
        if new := [sizes[cid] for cid in missing if cid not in self._partials]:
            self._check_disk(sum(new))
            with self.using(*here):
                self._make_room(sum(map(self.ledger.space_for, new)), sum(new))
        for cid in here:
            self.retain(cid)
        return missing

    def make_room(self, size: int) -> None:
        """Evict cached blobs until a blob of `size` bytes fits, or raise `MeshError`."""
        self._check_disk(size)
        self._make_room(self.ledger.space_for(size), size)

    def _make_room(self, space: int, size: int) -> None:
        if code := self._evict(*self.ledger.room_for(space)):
            used = f"{self.ledger.bytes_pinned:,} of its {self.bytes_max:,} bytes are in use"
            raise NoRoomError(code, f"the store cannot keep a blob of {size:,} bytes: {used}")

    def _check_disk(self, size: int) -> None:
        if self.full:
            message = f"the store cannot keep a blob of {size:,} bytes: a fault has filled its disk"
            raise MeshError("store-full", message)

    def hold(self, data: bytes) -> Cid:
        if self.full and cid_of(data) not in self._blobs:
            raise MeshError("store-full", "the blob cannot be kept")
        return self.put(data, has_copy=True)

    def flush(self) -> None:
        """Do nothing, because blobs on a simulated disk are durable immediately."""

    def resume(self, cid: Cid) -> tuple[int | None, tuple[tuple[int, int], ...]]:
        part = self._partials.get(cid)
        if part is None:
            return None, ()
        self.ledger.add_partial(cid, part.size)
        return part.size, part.held

    def close(self, cid: Cid, *, keep: bool) -> None:
        if keep:
            self.ledger.pause_partial(cid)
        else:
            self._drop_partial(cid)

    def read(self, cid: Cid, offset: int, length: int, *, whole: bool = True) -> bytes | None:
        """Return a verified range of a blob, or None if the blob is missing or damaged."""
        if not self._verify_range(cid, offset, length, whole):
            return None
        data = self._blobs[cid][offset : offset + length]
        if cid not in self._flips:
            return data
        changed = bytearray(data)
        for bit in self._flips[cid]:
            if 0 <= bit // 8 - offset < len(data):
                changed[bit // 8 - offset] ^= 1 << bit % 8
        return bytes(changed)

    def piece(self, cid: Cid, offset: int, length: int) -> bytes | RepeatedBytes:
        """Return a range of a blob that `verify` has accepted, without expanding repeated data."""
        return part_of(self._blobs[cid], offset, length)

    def verify(self, cid: Cid) -> bool:
        """Return whether a blob is stored and intact. A damaged one is deleted and reported."""
        return self._verify_range(cid, 0, self.size(cid) or 0)

    def is_lost(self, cid: Cid) -> bool:
        """Return whether a blob is missing because of recent damage."""
        return self.ledger.is_lost(cid)

    def write(self, cid: Cid, offset: int, data: bytes | RepeatedBytes, size: int) -> str:
        """Store one piece of a blob whose total length is `size`.

        Returns:
            "partial" if pieces are still missing, "stored" if the blob is complete and verified, or
                one of the codes "bad-piece", "store-full", "blob-too-large" and "hash-mismatch".
        """
        if self._verify_range(cid, max(0, min(offset, self.size(cid) or 0)), len(data)):
            self.retain(cid)
            return "stored"
        part = self._partials.get(cid)
        if self.full:
            return "store-full"
        if part is None:
            if code := self._evict(*self.ledger.room_for_partial(size)):
                return code
            part = self._partials[cid] = PartialMemoryBlob(size)
        self.ledger.add_partial(cid, part.size)
        if size != part.size or not part.add(offset, data):
            return "bad-piece"
        if part.missing:
            return "partial"
        self._drop_partial(cid)
        whole = part.joined()
        if not has_cid(whole, cid):
            return "hash-mismatch"
        self._blobs[cid] = whole
        self.ledger.add(cid, size)
        return "stored"

    def retain(self, cid: Cid) -> int | None:
        self.ledger.set_released(cid, is_released=False)
        return self.size(cid)

    def sparing_unreported(self) -> AbstractContextManager[None]:
        """Spare nothing, because a simulated host has no thread that could overtake a release."""
        return nullcontext()

    def until_posted(self) -> AbstractContextManager[None]:
        """Protect nothing, because the node stands still while a handler's thread runs."""
        return nullcontext()

    def release(self, cid: Cid) -> None:
        self._drop_partial(cid)
        if self.keeps_released or self.bytes_max:
            self.ledger.set_released(cid, is_released=True)
        else:
            self._delete(cid)

    def evict(self, cid: Cid) -> None:
        if not self.is_pinned(cid):
            self._delete(cid)

    def flip(self, cid: Cid, bit: int, *, spares_copy: bool = False) -> bool:
        """Flip one bit of a stored blob, and return whether there was one to flip.

        Args:
            bit: The number of the bit, modulo the number of bits in the blob.
            spares_copy: Whether the second copy of a small blob stays intact, so that the store can
                repair the blob.
        """
        size = self.size(cid)
        if not size:
            return False
        self._flips.setdefault(cid, set()).add(bit % (8 * size))
        if not spares_copy:
            self._bad_copies.add(cid)
        return True

    def crash(self) -> None:
        """Simulate a power failure by discarding every second piece of each incomplete blob."""
        for cid, part in self._partials.items():
            part.lose_pieces()
            self.ledger.pause_partial(cid)
        for entry in self.ledger.entries.values():
            entry.checksums = None

    def _verify_range(self, cid: Cid, offset: int, length: int, whole: bool = True) -> bool:
        entry = self.ledger.touch(cid)
        if entry is None or cid not in self._blobs:
            return False
        low, high = entry.range_to_verify(offset, length, whole)
        if any(low <= bit // 8 < high for bit in self._flips.get(cid, ())):
            if not entry.has_copy or cid in self._bad_copies:
                self._delete(cid)
                self.ledger.record_loss(cid)
                self.on_damage(cid)
                return False
            del self._flips[cid]
            self.ledger.repaired_count += 1
        entry.checksums = b""
        return True

    def _evict(self, code: str, victims: list[Cid]) -> str:
        for cid in victims:
            if cid in self._blobs:
                self.on_evicted(cid)
            self._drop_partial(cid)
            self._delete(cid)
        return code

    def _delete(self, cid: Cid) -> None:
        self._blobs.pop(cid, None)
        self._flips.pop(cid, None)
        self._bad_copies.discard(cid)
        self.ledger.remove(cid)

    def _drop_partial(self, cid: Cid) -> None:
        if self._partials.pop(cid, None) is not None:
            self.ledger.remove_partial(cid)


class PartialMemoryBlob:
    """A blob of which only some pieces have been received.

    Pieces may overlap only if they begin at the same offset. The earlier bytes then stay.
    """

    def __init__(self, size: int) -> None:
        self.size = size
        self.missing = size
        self._pieces: dict[int, bytes | RepeatedBytes] = {}

    @property
    def held(self) -> tuple[tuple[int, int], ...]:
        """The (start, end) byte ranges received so far, in ascending order."""
        return tuple((low, low + len(self._pieces[low])) for low in sorted(self._pieces))

    def joined(self) -> bytes | RepeatedBytes:
        """Return the whole blob in its compact form, once no piece is missing."""
        pieces = sorted(self._pieces.items())
        if isinstance(first := self._pieces.get(0), RepeatedBytes):
            whole = RepeatedBytes(first.pattern, self.size)
            lows, highs = zip(*self.held, strict=True)
            is_tiled = lows[1:] == highs[:-1]
            if is_tiled and all(data == part_of(whole, low, len(data)) for low, data in pieces):
                return whole
        return compacted(b"".join(data[:] for _, data in pieces))

    def lose_pieces(self) -> None:
        for offset in sorted(self._pieces)[1::2]:
            self.missing += len(self._pieces.pop(offset))

    def add(self, offset: int, data: bytes | RepeatedBytes) -> bool:
        """Store a piece. Return False if it is out of bounds, or empty in a non-empty blob."""
        if not 0 <= offset <= offset + len(data) <= self.size or (self.size and not data):
            return False
        if offset in self._pieces:
            known = len(self._pieces[offset])
            return len(data) <= known or self.add(offset + known, part_of(data, known, len(data)))
        self._pieces[offset] = compacted(data)
        self.missing -= len(data)
        return True
