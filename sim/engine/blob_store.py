"""The blob store of a simulated host, which keeps its blobs in memory."""

from __future__ import annotations

from protocols.cid import cid_of
from protocols.errors import MeshError
from protocols.types import Cid
from sim.engine.repeated_bytes import RepeatedBytes, cid_of_compacted, compacted, has_cid, part_of

PARTIALS_MAX = 256
"""Maximum number of partially received blobs in one simulated store."""


class MemoryBlobStore:
    """An in-memory blob store that implements `ports.BlobPort` for simulated hosts.

    By default a released blob is deleted at once, which is stricter than a daemon's store. With
    `keeps_released` set, it stays cached, as it does in a daemon's store that has free space. A
    simulated input file takes almost no memory, whatever its size.
    """

    def __init__(self) -> None:
        self.keeps_released = False
        self._blobs: dict[Cid, bytes | RepeatedBytes] = {}
        self._partials: dict[Cid, PartialMemoryBlob] = {}
        self.full = False
        """Whether the store simulates a full disk, so that `write` refuses all new data."""

    def cids(self) -> tuple[Cid, ...]:
        return tuple(sorted(self._blobs))

    def size(self, cid: Cid) -> int | None:
        blob = self._blobs.get(cid)
        return None if blob is None else len(blob)

    def get(self, cid: Cid) -> bytes | None:
        blob = self._blobs.get(cid)
        return None if blob is None else blob[:]

    def put(self, data: bytes | RepeatedBytes) -> Cid:
        blob = compacted(data)
        cid = cid_of_compacted(blob)
        self._blobs[cid] = blob
        return cid

    has_unflushed = False

    def hold(self, data: bytes) -> Cid:
        cid = cid_of(data)
        if (code := self.write(cid, 0, data, len(data))) != "stored":
            raise MeshError(code, "the blob cannot be kept")
        return cid

    def flush(self) -> None:
        """Do nothing, because blobs on a simulated disk are durable immediately."""

    def resume(self, cid: Cid) -> tuple[int | None, tuple[tuple[int, int], ...]]:
        part = self._partials.get(cid)
        return (None, ()) if part is None else (part.size, part.held)

    def close(self, cid: Cid, *, keep: bool) -> None:
        if not keep:
            self._partials.pop(cid, None)

    def read(self, cid: Cid, offset: int, length: int) -> bytes | None:
        blob = self._blobs.get(cid)
        return None if blob is None else blob[offset : offset + length]

    def piece(self, cid: Cid, offset: int, length: int) -> bytes | RepeatedBytes:
        """Return a range of a blob that is stored here, without expanding repeated data."""
        return part_of(self._blobs[cid], offset, length)

    def write(self, cid: Cid, offset: int, data: bytes | RepeatedBytes, size: int) -> str:
        """Store one piece of a blob whose total length is `size`.

        Returns:
            "partial" if pieces are still missing, "stored" if the blob is complete and verified, or
                one of the error codes "bad-piece", "store-full" and "hash-mismatch".
        """
        if cid in self._blobs:
            return "stored"
        part = self._partials.get(cid)
        if self.full:
            return "store-full"
        if part is None:
            if len(self._partials) >= PARTIALS_MAX:
                return "store-full"
            part = self._partials[cid] = PartialMemoryBlob(size)
        if size != part.size or not part.add(offset, data):
            return "bad-piece"
        if part.missing:
            return "partial"
        del self._partials[cid]
        whole = part.joined()
        if not has_cid(whole, cid):
            return "hash-mismatch"
        self._blobs[cid] = whole
        return "stored"

    def retain(self, cid: Cid) -> int | None:
        return self.size(cid)  # A released blob that is still here is never evicted.

    def release(self, cid: Cid) -> None:
        self._partials.pop(cid, None)
        if not self.keeps_released:
            self._blobs.pop(cid, None)

    def crash(self) -> None:
        """Simulate a power failure by discarding every second piece of each incomplete blob."""
        for part in self._partials.values():
            part.lose_pieces()


class PartialMemoryBlob:
    """A blob of which only some pieces have been received.

    Pieces must not overlap, except for exact duplicates, which are ignored.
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
        if offset in self._pieces and len(self._pieces[offset]) == len(data):
            return True
        self._pieces[offset] = compacted(data)
        self.missing -= len(data)
        return True
