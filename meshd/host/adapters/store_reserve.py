"""Preallocates disk space for the store, so that it can commit and start on a full disk.

The reserve has three parts, because SQLite gives back whatever lies beyond the end of the database
at each checkpoint, and deletes its write-ahead log when it closes:

- The log owns blocks beyond its end. SQLite reuses the log after each checkpoint.
- The database keeps free pages, so that a checkpoint needs no new blocks.
- A ballast file, as in CockroachDB, holds the space for a start, and that of the closed log.
"""

import ctypes
import os
import sqlite3
import sys
from contextlib import suppress
from pathlib import Path

from meshd.host.adapters.disk_space import allocated_bytes, disk_full, growth_bytes
from meshd.host.adapters.lost_store import STORE

LOG_BYTES = 6 << 20
"""Space that the write-ahead log owns. SQLite checkpoints the log when it reaches 4 MB."""

FREE_PAGES_BYTES = 1 << 20
"""Space that the database keeps in free pages. It is renewed when half of it has been used."""

BALLAST_BYTES = 1 << 20
"""Size of the ballast file while the store is open."""

START_BYTES = 256 << 10
"""Space that a daemon takes from the ballast for its log and small files, on a full disk."""

RENEWAL_COMMITS = 32
"""Number of commits after which the reserve is checked again."""

_KEEP_SIZE = 1
"""The flag of fallocate(2) that allocates blocks without changing the size of the file."""


class StoreReserve:
    """The reserve of the database at `path`. A part that cannot be allocated is retried later."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._ballast = _ballast_of(path)

    def on_opened(self) -> None:
        """Pass the space that the ballast has held for the log back to it."""
        with suppress(OSError):
            if self._ballast.stat().st_size > BALLAST_BYTES:
                os.truncate(self._ballast, BALLAST_BYTES)
        self._allocate_log()

    def on_closed(self) -> None:
        """Take the space of the deleted log before another writer does."""
        self._grow_ballast(BALLAST_BYTES + LOG_BYTES)

    def renew(self, connection: sqlite3.Connection) -> bool:
        """Complete the reserve, within a transaction. Return whether that needs a checkpoint."""
        self._allocate_log()
        if growth_bytes(self._path.parent) < 2 * (BALLAST_BYTES + FREE_PAGES_BYTES):
            return False  # The reserve must not be what fills the disk.
        self._grow_ballast(BALLAST_BYTES)
        query = "SELECT freelist_count * page_size FROM pragma_freelist_count, pragma_page_size"
        if connection.execute(query).fetchone()[0] >= FREE_PAGES_BYTES // 2:
            return False
        connection.execute(f"CREATE TABLE reserve AS SELECT zeroblob({FREE_PAGES_BYTES})")
        connection.execute("DROP TABLE reserve")
        return True

    def _allocate_log(self) -> None:
        """Allocate as much of the log as the disk allows, without taking the room for a start."""
        path = Path(f"{self._path}-wal")
        size = min(LOG_BYTES, allocated_bytes(path) + growth_bytes(path.parent) - START_BYTES)
        if sys.platform == "linux" and size > 0:
            with suppress(OSError), path.open("r+b") as log:
                span = (ctypes.c_long(0), ctypes.c_long(size))
                ctypes.CDLL(None).fallocate(log.fileno(), _KEEP_SIZE, *span)

    def _grow_ballast(self, size: int) -> None:
        """Grow the ballast in steps, so that it keeps what it can get."""
        if sys.platform == "linux":
            with suppress(OSError):
                ballast = os.open(self._ballast, os.O_WRONLY | os.O_CREAT, 0o600)
                try:
                    for offset in range(os.fstat(ballast).st_size, size, START_BYTES):
                        os.posix_fallocate(ballast, offset, min(START_BYTES, size - offset))
                finally:
                    os.close(ballast)


def make_room_to_start(home: Path) -> None:
    """Check that a daemon can start in a home, and shrink its ballast if the disk is full.

    Freed blocks first refill the share that ext4 keeps for root, if root has used that. The ballast
    therefore shrinks until the daemon really has room.

    Raises:
        MeshError: "disk-full" if the disk is full, and the whole ballast has not changed that.
    """
    if growth_bytes(home) >= START_BYTES:
        return
    with suppress(OSError), _ballast_of(home / STORE).open("r+b") as ballast:
        for size in range(ballast.seek(0, os.SEEK_END) - START_BYTES, -1, -START_BYTES):
            ballast.truncate(size)
            os.fsync(ballast.fileno())  # A journal frees the blocks only with its next commit.
            if growth_bytes(home) >= START_BYTES:
                return
    raise disk_full(home)


def _ballast_of(store: Path) -> Path:
    return Path(f"{store}-reserve")
