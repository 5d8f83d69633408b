"""A disk workload like a daemon's: concurrent row commits, blob writes and atomic file updates.

Run it as `python workload.py HOME SYNCHRONOUS` with the recorder library preloaded. A line is
appended to the file `acknowledged` after each write has been confirmed as durable, never before.
"""

import os
import random
import sys
from pathlib import Path

import trio

from meshd.host.adapters.atomic_file import write_atomically
from meshd.host.adapters.blob_store import BlobStore, name_file
from meshd.host.adapters.store import Store
from protocols.types import Cid

WRITERS = 3
"""Number of tasks that commit rows concurrently."""

COMMITS = 24
"""Number of commits that each writer makes."""

ROWS_KEPT = 15
"""Number of recent rows that each writer keeps. Each later commit deletes the oldest row."""
VERSIONS = 12
"""Number of times that the atomically written file is replaced."""

BLOBS_BYTES_MAX = 430_000
"""Capacity of the blob store, which is too small for all blobs so that eviction occurs."""


def value_of(writer: int, n: int) -> bytes:
    """Return the value of a writer's n-th row. Some values are larger than a database page."""
    size = 30_000 if n % 10 == 7 else 700 + 13 * n
    return random.Random(writer * 1000 + n).randbytes(size)


def version_of(n: int) -> bytes:
    """Return the n-th version of the content of the atomically written file."""
    return b"%d\n" % n * (400 + 100 * n)


def blob_of(n: int) -> bytes:
    return random.Random(-1 - n).randbytes(3_000 + 977 * n)


async def _commit(store: Store, writer: int, promise: int) -> None:
    for n in range(COMMITS):
        key = f"{writer}/{n:03}"
        rows: list[tuple[str, bytes | None]] = [(key, value_of(writer, n))]
        if n >= ROWS_KEPT:
            rows.append((f"{writer}/{n - ROWS_KEPT:03}", None))
        await store.commit(rows)
        os.write(promise, f"row {key}\n".encode())


def _put(blobs: BlobStore, n: int) -> str:
    data = blob_of(n)
    if n % 2:
        return str(blobs.put(data))
    path = blobs.fresh_path()
    path.write_bytes(data)
    cid, size = name_file(path)
    blobs.adopt(path, cid, size)
    return str(cid)


async def _keep_blobs(blobs: BlobStore, promise: int) -> None:
    for n in range(24):
        cid = _put(blobs, n)
        os.write(promise, f"blob {n} {cid}\n".encode())
        if n % 3 == 0:
            os.write(promise, f"drop {n} {cid}\n".encode())
            blobs.release(Cid(cid))
        await trio.lowlevel.checkpoint()


async def _write_whole(home: Path, promise: int) -> None:
    for n in range(VERSIONS):
        write_atomically(home / "book", version_of(n))
        os.write(promise, f"file {n}\n".encode())
        await trio.lowlevel.checkpoint()


async def _keep_small_blobs(blobs: BlobStore, promise: int) -> None:
    for turn in range(3):
        names = {n: blobs.hold(b"%d" % n) for n in (2 * turn, 2 * turn + 1)}
        blobs.flush()
        for n, cid in names.items():
            os.write(promise, f"small {n} {cid}\n".encode())
        await trio.lowlevel.checkpoint()


async def main(home: Path, synchronous: str) -> None:
    promise = os.open(home / "acknowledged", os.O_CREAT | os.O_WRONLY | os.O_APPEND, 0o600)
    store = Store(home / "store.db")
    store.load()
    assert store._connection is not None
    store._connection.execute(f"PRAGMA synchronous = {synchronous}")
    store._connection.execute("PRAGMA wal_autocheckpoint = 40")  # checkpoint often
    blobs = BlobStore(home / "blobs", bytes_max=BLOBS_BYTES_MAX)
    async with trio.open_nursery() as nursery:
        for writer in range(WRITERS):
            nursery.start_soon(_commit, store, writer, promise)
        nursery.start_soon(_keep_blobs, blobs, promise)
        nursery.start_soon(_keep_small_blobs, blobs, promise)
        nursery.start_soon(_write_whole, home, promise)


if __name__ == "__main__":
    trio.run(main, Path(sys.argv[1]), sys.argv[2])
