"""Verifies the file of a stored blob while reading it.

The first check computes the SHA-256 hash that names the blob. It also records the running CRC-32 at
each segment boundary, against which any later range is checked several times faster. CRC-32 detects
every error of one bit, and misses other damage with a probability of 2^-32.
"""

from __future__ import annotations

import os
import zlib
from array import array
from collections.abc import Iterator
from pathlib import Path

from meshd.core.blob_ledger import SEGMENT_BYTES, LedgerEntry
from protocols.cid import Hasher
from protocols.types import Cid

READ_BYTES = 8 * SEGMENT_BYTES
"""Number of bytes that are read at a time when a file is hashed."""


def read_checked(
    path: Path, cid: Cid, entry: LedgerEntry, checked: tuple[int, int], wanted: tuple[int, int]
) -> bytes | None:
    """Verify a range of a blob's file, and return a part of it, or None if it is damaged.

    Args:
        entry: The blob's entry, which gets its checksums if it has none.
        checked: The byte range to verify, from `LedgerEntry.range_to_verify`.
        wanted: The byte range to return, which lies within `checked`.

    Raises:
        OSError: The file cannot be read.
    """
    low, high = checked
    check = _Check(entry.checksums, low)
    parts = []
    file = os.open(path, os.O_RDONLY)
    try:
        for offset, data in _blocks(file, low, high, entry.size):
            check.update(data)
            parts.append(data[max(0, wanted[0] - offset) : max(0, wanted[1] - offset)])
    finally:
        os.close(file)
    if not check.is_right(cid, high):
        return None
    entry.checksums = check.checksums
    return b"".join(parts)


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


class _Check:
    """A running comparison of data with a blob's checksums, or with its hash if it has none."""

    def __init__(self, checksums: bytes | None, offset: int) -> None:
        self._hasher = Hasher() if checksums is None else None
        self._running = array("I", checksums or bytes(4))
        """The CRC-32 of all bytes before each segment, and lastly of the whole blob."""
        self._crc = self._running[_boundary(offset)]
        self._end = offset

    @property
    def checksums(self) -> bytes:
        return self._running.tobytes()

    def update(self, data: bytes) -> None:
        self._end += len(data)
        if self._hasher is None:
            self._crc = zlib.crc32(data, self._crc)
            return
        self._hasher.update(data)
        for offset in range(0, len(data), SEGMENT_BYTES):
            self._crc = zlib.crc32(memoryview(data)[offset : offset + SEGMENT_BYTES], self._crc)
            self._running.append(self._crc)

    def is_right(self, cid: Cid, end: int) -> bool:
        if self._end != end:
            return False
        if self._hasher is not None:
            return self._hasher.cid() == cid
        return self._crc == self._running[_boundary(end)]


def _boundary(offset: int) -> int:
    """Return the index of a segment's start, or of the blob's end, among the checksums."""
    return -(-offset // SEGMENT_BYTES)
