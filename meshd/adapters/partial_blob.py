"""An unfinished blob on disk, with a journal of its bytes, so that a fetch resumes after a restart.

The bytes are in `<cid>`. The journal `<cid>.held` has the size of the blob, then an entry for each
run of bytes written: offset, length, CRC-32. Neither is synced before the end. After a crash of the
process both are complete; after a loss of power, runs that do not match their entry are dropped.
"""

from __future__ import annotations

import os
import struct
import zlib
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from protocols import cid as cids
from protocols.types import Cid

HELD = ".held"
"""The suffix of the journal's file name."""

_SIZE = struct.Struct("<Q")
_ENTRY = struct.Struct("<QII")
_READ_BYTES = 1 << 20

_CATCH_UP_BYTES = 8 << 20
"""Hashed at once of bytes that came out of order."""

_SYNC_EVERY_BYTES = 64 << 20
"""So that the last sync of a large blob does not block the disk for all others."""


class PartialBlob:
    """The bytes held of one blob, hashed as far as they are contiguous. Not thread-safe."""

    def __init__(self, path: Path, size: int) -> None:
        self.path = path
        self.size = size
        self.open = True
        """Whether it is being fetched; otherwise it may be dropped when room is needed."""
        self._held: list[tuple[int, int]] = []
        """Half-open, sorted, disjoint intervals of bytes on disk."""
        self._hasher = cids.Hasher()
        self._hashed = 0
        self._unsynced = 0
        self._file = self._journal = -1

    @classmethod
    def begin(cls, path: Path, size: int) -> PartialBlob:
        """Create the files of a new one."""
        partial = cls(path, size)
        partial._open_files(os.O_CREAT | os.O_TRUNC)
        os.write(partial._journal, _SIZE.pack(size))
        return partial

    @classmethod
    def find(cls, path: Path) -> PartialBlob | None:
        """One left by an earlier run, without its bytes: `resume` reads them for the next fetch."""
        with path.with_name(path.name + HELD).open("rb") as journal:
            head = journal.read(_SIZE.size)
        if len(head) < _SIZE.size:
            return None
        partial = cls(path, _SIZE.unpack(head)[0])
        partial.open = False
        return partial

    @classmethod
    def resume(cls, path: Path) -> PartialBlob | None:
        """Open one left by an earlier fetch and check each run; None if there is none."""
        try:
            journal = path.with_name(path.name + HELD).read_bytes()
        except OSError:
            return None
        if len(journal) < _SIZE.size:
            return None
        partial = cls(path, _SIZE.unpack_from(journal)[0])
        try:
            partial._open_files(0)
        except OSError:
            return None
        for offset, data in partial._intact_runs(journal):
            partial._add_run(offset, data)
        if not partial.missing(0, partial.size):
            low, high = partial._held.pop()  # a write completes a blob: fetch the end again
            if high - low > _READ_BYTES:
                partial._held.append((low, high - _READ_BYTES))
            partial._hasher = cids.Hasher()
            partial._hashed = 0
        return partial

    def _intact_runs(self, journal: bytes) -> Iterator[tuple[int, bytes]]:
        end = len(journal) - (len(journal) - _SIZE.size) % _ENTRY.size
        for offset, length, crc in _ENTRY.iter_unpack(journal[_SIZE.size : end]):
            data = os.pread(self._file, length, offset) if offset + length <= self.size else b""
            if len(data) == length and zlib.crc32(data) == crc:
                yield offset, data

    def _open_files(self, flags: int) -> None:
        self._file = os.open(self.path, os.O_RDWR | flags, 0o600)
        journal = self.path.with_name(self.path.name + HELD)
        self._journal = os.open(journal, os.O_WRONLY | os.O_APPEND | flags, 0o600)

    @property
    def held(self) -> tuple[tuple[int, int], ...]:
        return tuple(self._held)

    def missing(self, start: int, end: int) -> list[tuple[int, int]]:
        """The gaps in [start, end)."""
        gaps = []
        for low, high in self._held:
            if high <= start:
                continue
            if low >= end:
                break
            if low > start:
                gaps.append((start, low))
            start = high
        if start < end:
            gaps.append((start, end))
        return gaps

    def write(self, offset: int, data: bytes) -> None:
        """Write only into the gaps that this piece covers: hashed bytes must not change."""
        entries = b""
        for low, high in self.missing(offset, offset + len(data)):
            run = memoryview(data)[low - offset : high - offset]
            _write_all(self._file, run, low)
            entries += _ENTRY.pack(low, high - low, zlib.crc32(run))
            self._add_run(low, run)
            self._unsynced += high - low
        if entries:
            os.write(self._journal, entries)
        if self._unsynced >= _SYNC_EVERY_BYTES:
            os.fsync(self._file)
            self._unsynced = 0

    def finish(self) -> Cid:
        """Sync the file and return the cid of its bytes."""
        while self._hashed < self.size:
            self._catch_up(self.size)
        os.fsync(self._file)
        return self._hasher.cid()

    def close(self) -> None:
        """Close the files; `resume` opens them again."""
        self.open = False
        for descriptor in (self._file, self._journal):
            if descriptor >= 0:
                os.close(descriptor)
        self._file = self._journal = -1

    def drop_journal(self) -> None:
        self.path.with_name(self.path.name + HELD).unlink(missing_ok=True)

    def drop(self) -> None:
        self.close()
        with suppress(OSError):  # a disk that has turned read-only; the next start cleans up
            self.path.unlink(missing_ok=True)
            self.drop_journal()

    def _add_run(self, low: int, run: bytes | memoryview) -> None:
        """A run is on disk: hash it if it is the next, and then those that it makes contiguous."""
        if low == self._hashed:
            self._hasher.update(run)
            self._hashed += len(run)
        self._merge_interval(low, low + len(run))
        first_end = self._held[0][1] if self._held[0][0] == 0 else 0
        if first_end > self._hashed:
            self._catch_up(min(first_end, self._hashed + _CATCH_UP_BYTES))

    def _catch_up(self, end: int) -> None:
        while self._hashed < end:
            data = os.pread(self._file, min(_READ_BYTES, end - self._hashed), self._hashed)
            if not data:
                raise OSError("the file of a blob on its way is shorter than it was")
            self._hasher.update(data)
            self._hashed += len(data)

    def _merge_interval(self, low: int, high: int) -> None:
        joined: list[tuple[int, int]] = []
        for start, end in sorted([*self._held, (low, high)]):
            if joined and joined[-1][1] >= start:
                joined[-1] = (joined[-1][0], max(end, joined[-1][1]))
            else:
                joined.append((start, end))
        self._held = joined


def _write_all(descriptor: int, data: memoryview, offset: int) -> None:
    while data:
        count = os.pwrite(descriptor, data, offset)
        data = data[count:]
        offset = offset + count
