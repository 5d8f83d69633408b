"""Makes small blobs durable in SQLite, with one sync per batch instead of two per blob.

Each small blob is also written to its own file, for workers to read. Those files are not synced,
and are restored from the database after a power failure or when they are damaged.
"""

import errno
import os
import sqlite3
import weakref
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from functools import cached_property
from pathlib import Path

from meshd.host.adapters.atomic_file import fsync_path
from meshd.host.adapters.disk_space import allocated_bytes
from meshd.host.adapters.store import error_name, is_corruption, upsert
from protocols.types import Cid

_PAGE_BYTES = 4_096
"""Size of a page of the database, which is SQLite's default."""

_LOG_SHARE = 1 / 32
"""Share of the store's limit at which the write-ahead log is checkpointed and truncated."""

_LOG_PAGES = (8, 1_000)
"""The least and the greatest number of pages at which the write-ahead log is checkpointed."""

_SCHEMA = (
    "PRAGMA auto_vacuum = FULL;"  # Free pages go back to the file system.
    "PRAGMA journal_mode = WAL;"
    "CREATE TABLE IF NOT EXISTS blobs (key TEXT PRIMARY KEY, value BLOB NOT NULL);"
)
"""The statements that set up the database, and change nothing if it is set up already."""


class CorruptDatabase(OSError):
    """The database of small blobs is damaged beyond use, and can only be discarded."""


class SmallBlobs:
    """A SQLite table of small blobs, created when the first blob is stored.

    This class is not thread-safe. Its methods report database errors as `OSError`.

    Args:
        store_bytes: The limit of the blob store, to which the write-ahead log is scaled.
    """

    def __init__(self, path: Path, store_bytes: int) -> None:
        self._path = path
        self._files = [Path(f"{path}{ending}") for ending in ("-wal", "-shm", "")]
        least, most = _LOG_PAGES
        self._log_pages = max(least, min(most, int(store_bytes * _LOG_SHARE) // _PAGE_BYTES))

    @cached_property
    def _database(self) -> sqlite3.Connection:
        os.close(os.open(self._path, os.O_CREAT | os.O_RDWR, 0o600))
        if not self._path.stat().st_size:
            self._create()
        database = sqlite3.connect(self._path, check_same_thread=False)
        try:
            database.executescript(
                f"PRAGMA synchronous = FULL; PRAGMA fullfsync = ON; {_SCHEMA}"
                f"PRAGMA wal_autocheckpoint = {self._log_pages};"
                f"PRAGMA journal_size_limit = {(self._log_pages + 8) * _PAGE_BYTES};"
            )
        except BaseException:
            database.close()
            raise
        weakref.finalize(self, database.close)
        return database

    def _create(self) -> None:
        """Make the empty database durable with a single flush, since commits wait for that.

        A crash may leave it corrupt, but it then holds nothing and is discarded.
        """
        with closing(sqlite3.connect(self._path)) as database:
            database.executescript(f"PRAGMA synchronous = OFF; {_SCHEMA}")
        fsync_path(self._path)

    @property
    def disk_bytes(self) -> int:
        """The disk space of the database with its log and its free pages."""
        return sum(map(allocated_bytes, self._files))

    def close(self) -> None:
        """Close the database, which removes its write-ahead log. The next use reopens it."""
        if (database := vars(self).pop("_database", None)) is not None:
            database.close()

    def discard(self) -> None:
        """Delete the database. The next commit creates an empty one."""
        self.close()
        for path in self._files:
            path.unlink(missing_ok=True)

    def load(self) -> Iterator[tuple[str, bytes]]:
        """Yield the name and the content of every blob in the table. Either may be damaged."""
        if not self._path.exists():
            return
        with self._reporting() as database:
            query = "SELECT CAST(key AS BLOB), CAST(value AS BLOB) FROM blobs"
            for key, data in database.execute(query):
                yield (key or b"").decode(errors="replace"), data or b""
            if not database.execute("PRAGMA auto_vacuum").fetchone()[0]:
                # The file of an earlier release must be rewritten once, which needs free space.
                with suppress(sqlite3.OperationalError):
                    database.executescript("VACUUM; PRAGMA wal_checkpoint(TRUNCATE)")

    def get(self, cid: Cid) -> bytes | None:
        """Return the unverified content of a blob, or None if the table does not yield it."""
        with suppress(CorruptDatabase), self._reporting() as database:
            query = "SELECT CAST(value AS BLOB) FROM blobs WHERE key = ?"
            rows = database.execute(query, (cid,)).fetchall()
            return rows[0][0] if rows else None
        return None

    def commit(self, added: Mapping[Cid, bytes], dropped: Iterable[str]) -> None:
        """Delete the `dropped` blobs and insert the `added` ones in one durable transaction."""
        with self._reporting() as database, database:
            database.executemany("DELETE FROM blobs WHERE key = ?", zip(dropped))
            upsert(database, "blobs", added.items())

    @contextmanager
    def _reporting(self) -> Iterator[sqlite3.Connection]:
        """Yield the connection, and turn its errors into an `OSError` that tells their kind."""
        try:
            yield self._database
        except (sqlite3.Error, MemoryError, UnicodeDecodeError) as error:
            text = f"{self._path.name}: {error}"
            # The statements are fixed, so only a damaged header or schema makes them invalid.
            if is_corruption(error) or error_name(error) == "SQLITE_ERROR":
                raise CorruptDatabase(errno.EILSEQ, text) from error
            if error_name(error).startswith("SQLITE_BUSY"):
                advice = "another program has it open; let that finish, or end it"
                raise OSError(errno.EBUSY, f"{text}; {advice}") from error
            is_full = error_name(error) in ("SQLITE_FULL", "SQLITE_IOERR_WRITE")
            raise OSError(errno.ENOSPC if is_full else errno.EIO, text) from error
