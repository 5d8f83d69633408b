"""Makes small blobs durable in SQLite, with one sync per batch instead of two per blob.

Each small blob is also written to its own file, for workers and release 0.1.0 to read. Those files
are not synced, and are restored from the database after a power failure.
"""

from __future__ import annotations

import os
import sqlite3
import weakref
from collections.abc import Iterable, Iterator, Mapping
from functools import cached_property
from pathlib import Path

from meshd.host.adapters.store import upsert
from protocols.types import Cid


class SmallBlobs:
    """A SQLite table of small blobs, created when the first blob is stored.

    This class is not thread-safe. Its methods report database errors as `OSError`.
    """

    def __init__(self, path: Path) -> None:
        self._path = path

    @cached_property
    def _database(self) -> sqlite3.Connection:
        os.close(os.open(self._path, os.O_CREAT | os.O_RDWR, 0o600))
        database = sqlite3.connect(self._path, check_same_thread=False)
        weakref.finalize(self, database.close)
        database.executescript(
            "PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL; PRAGMA fullfsync = ON;"
            "CREATE TABLE IF NOT EXISTS blobs (key TEXT PRIMARY KEY, value BLOB NOT NULL)"
        )
        return database

    def close(self) -> None:
        """Close the database, which removes its write-ahead log. The next use reopens it."""
        if (database := vars(self).pop("_database", None)) is not None:
            database.close()

    def load(self) -> Iterator[bytes]:
        """Yield the content of every blob in the table."""
        try:
            if self._path.exists():
                yield from (data for (data,) in self._database.execute("SELECT value FROM blobs"))
        except sqlite3.Error as error:
            advice = "delete it; the blobs are intact without it, unless power was lost"
            raise OSError(0, f"{self._path.name}: {error}; {advice}") from error

    def commit(self, added: Mapping[Cid, bytes], dropped: Iterable[Cid]) -> None:
        """Delete the `dropped` blobs and insert the `added` ones in one durable transaction."""
        try:
            with self._database as database:
                database.executemany("DELETE FROM blobs WHERE key = ?", zip(dropped))
                upsert(database, "blobs", added.items())
        except sqlite3.Error as error:
            raise OSError(0, str(error)) from error
