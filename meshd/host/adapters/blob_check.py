"""Verifies the file of a stored blob while reading it.

Whenever the SHA-256 hash that names a blob is computed, the running CRC-32 at each segment boundary
is kept in memory. Any later range is checked against those, several times faster. CRC-32 detects
every error of one bit, and misses other damage with a probability of 2^-32.
"""

from __future__ import annotations

import os
import zlib
from array import array
from collections.abc import Iterator
from pathlib import Path

from meshd.core.blob_ledger import SEGMENT_BYTES, BlobEntry
from protocols.cid import Hasher
from protocols.types import Cid

READ_BYTES = 8 * SEGMENT_BYTES
"""Number of bytes that are read at a time when a file is hashed."""


class SegmentHasher(Hasher):
    """Computes a blob's content id together with the checksums of its segments."""

    def __init__(self) -> None:
        super().__init__()
        self.size = 0
        """Number of bytes supplied so far."""
        self._running = array("I", [0])

    @property
    def checksums(self) -> bytes:
        """The CRC-32 of all bytes before each segment, and lastly that of all bytes."""
        return self._running.tobytes()

    def update(self, data: bytes | bytearray | memoryview) -> None:
        super().update(data)
        rest = memoryview(data)
        while rest:
            if not self.size % SEGMENT_BYTES:
                self._running.append(self._running[-1])
            part = rest[: SEGMENT_BYTES - self.size % SEGMENT_BYTES]
            self._running[-1] = zlib.crc32(part, self._running[-1])
            self.size += len(part)
            rest = rest[len(part) :]


def read_checked(
    path: Path, cid: Cid, entry: BlobEntry, checked: tuple[int, int], wanted: tuple[int, int]
) -> bytes | None:
    """Verify a range of a blob's file, and return a part of it, or None if it is damaged.

    Args:
        entry: The blob's entry, which gets its checksums if it has none.
        checked: The byte range to verify, from `BlobEntry.range_to_verify`.
        wanted: The byte range to return, which lies within `checked`.

    Raises:
        OSError: The file cannot be read.
    """
    low, high = checked
    checksums = entry.checksums  # Another reader may set them at any moment.
    running = array("I", checksums or bytes(4))
    hasher = SegmentHasher() if checksums is None else None
    crc = running[_boundary(low)]
    end = low
    parts = []
    file = os.open(path, os.O_RDONLY)
    try:
        for offset, data in _blocks(file, low, high, entry.size):
            end += len(data)
            if hasher is None:
                crc = zlib.crc32(data, crc)
            else:
                hasher.update(data)
            parts.append(data[max(0, wanted[0] - offset) : max(0, wanted[1] - offset)])
    finally:
        os.close(file)
    if end != high or not (hasher.cid() == cid if hasher else crc == running[_boundary(high)]):
        return None
    if hasher is not None:
        entry.checksums = hasher.checksums
    return b"".join(parts)


def hash_file(path: Path) -> tuple[Cid, int, bytes]:
    """Hash a file, sync it, and return its content id, size and checksums. Safe in any thread."""
    hasher = SegmentHasher()
    with path.open("rb") as file:
        while data := file.read(READ_BYTES):
            hasher.update(data)
        os.fsync(file.fileno())
    return hasher.cid(), hasher.size, hasher.checksums


def _blocks(file: int, low: int, high: int, size: int) -> Iterator[tuple[int, bytes]]:
    """Yield a range in blocks, with the byte after the blob's end if the file has grown."""
    for offset in range(low, max(high, low + 1), READ_BYTES):
        end = min(offset + READ_BYTES, high)
        data = os.pread(file, end - offset + (end == size), offset)
        while len(data) < end - offset:  # A network file system may return less than it has.
            if not (more := os.pread(file, end - offset - len(data), offset + len(data))):
                break
            data += more
        yield offset, data


def _boundary(offset: int) -> int:
    """Return the index of a segment's start, or of the blob's end, among the checksums."""
    return -(-offset // SEGMENT_BYTES)
