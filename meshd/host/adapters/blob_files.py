"""Writes and hashes the files that become blobs."""

import os
import sys
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO

from meshd.host.adapters.blob_check import READ_BYTES, SegmentHasher
from protocols.types import Cid

WRITE_BYTES = 2 << 20
"""Amount of a stream that is collected for one call of the thread that hashes and writes it."""

WRITE_CHUNKS_MAX = 256
"""Maximum number of a stream's chunks that are collected for one write, however small they are."""

BATCH_FILES_MAX = 128
"""Maximum number of small files that are stored together."""

SMALL_FILE_BYTES = 64 << 10
"""Maximum size of a file that is stored together with others, for which it is held in memory."""


def hash_file(path: Path) -> tuple[Cid, int, bytes]:
    """Hash a file, sync it, and return its content id, size and checksums. Safe in any thread."""
    hasher = SegmentHasher()
    with path.open("rb") as file:
        while data := file.read(READ_BYTES):
            hasher.update(data)
        os.fsync(file.fileno())
    return hasher.cid(), hasher.size, hasher.checksums


async def write_hashed(path: Path, chunks: AsyncIterator[bytes]) -> tuple[Cid, int, bytes]:
    """Write a stream to a file, sync it, and return what `hash_file` would, without reading it."""
    import trio  # Commands that only read a stopped daemon's store do not load it.

    hasher = SegmentHasher()
    batch: list[bytes] = []
    size = 0

    def write_batch(file: BinaryIO) -> None:
        for data in batch:
            hasher.update(data)
            file.write(data)
        batch.clear()
        file.flush()

    with await trio.to_thread.run_sync(lambda: path.open("wb")) as file:
        async for chunk in chunks:
            batch.append(chunk)
            size += len(chunk)
            if size - hasher.size >= WRITE_BYTES or len(batch) >= WRITE_CHUNKS_MAX:
                await trio.to_thread.run_sync(write_batch, file)
        await trio.to_thread.run_sync(write_batch, file)
        await trio.to_thread.run_sync(os.fsync, file.fileno())
    return hasher.cid(), size, hasher.checksums


def write_parts(path: Path, parts: Iterable[bytes]) -> tuple[Cid, int, bytes]:
    """Do what `write_hashed` does, in the calling thread."""
    hasher = SegmentHasher()
    with path.open("wb") as file:
        for data in parts:
            hasher.update(data)
            file.write(data)
        file.flush()
        os.fsync(file.fileno())
    return hasher.cid(), hasher.size, hasher.checksums


def write_synced(contents: Mapping[Path, bytes]) -> None:
    """Write new files and sync them. All are written first, so that they share the disk's work."""
    for path, data in contents.items():
        with path.open("wb") as file:
            file.write(data)
            file.flush()
            if sys.platform == "linux":
                with suppress(OSError):  # This starts the write-back, and does not wait for it.
                    os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
    for path in contents:
        with path.open("rb", buffering=0) as written:
            os.fsync(written.fileno())


def write_in_place(path: Path, data: bytes) -> None:
    """Write a file in place, without first emptying it under a process that is reading it."""
    file = os.open(path, os.O_WRONLY | os.O_CREAT, 0o600)
    try:
        rest = memoryview(data)
        while rest:
            rest = rest[os.write(file, rest) :]
        if os.fstat(file).st_size > len(data):
            os.ftruncate(file, len(data))
    finally:
        os.close(file)
