"""The tally of a store, which reveals lost rows and lost commits that SQLite does not notice.

The tally is one row with the number of the store's rows, the sum of their checksums, and the stamp
of the latest commit. Triggers keep the first two, so they stay right under an earlier release. A
daemon also records each stamp outside the store, because SQLite takes a damaged frame of its log
for a torn write, and drops every commit from there on.
"""

from __future__ import annotations

import os
import zlib
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    import sqlite3

STAMP_BYTES = 20
"""Size of an encoded stamp. The record of release 0.11.0 is longer, and so replaces one whole."""

TALLY_SCHEMA = (
    "CREATE TABLE tally (stamp BLOB, count INTEGER, sum INTEGER)",
    "CREATE TRIGGER tally_insert AFTER INSERT ON rows BEGIN UPDATE tally"
    " SET count = count + 1, sum = sum + ifnull(NEW.checksum, 0); END",
    "CREATE TRIGGER tally_update AFTER UPDATE ON rows BEGIN UPDATE tally"
    " SET sum = sum + ifnull(NEW.checksum, 0) - ifnull(OLD.checksum, 0); END",
    "CREATE TRIGGER tally_delete AFTER DELETE ON rows BEGIN UPDATE tally"
    " SET count = count - 1, sum = sum - ifnull(OLD.checksum, 0); END",
)
"""The statements that create the tally. A store that has another text for one is damaged."""

_TOTALS = "count(*), ifnull(sum(checksum), 0) FROM rows NOT INDEXED"
"""The end of a query for what the tally should hold."""


class Stamp(NamedTuple):
    """The identity of one commit."""

    store: bytes
    """Eight random bytes that identify the store, and that no row's content can imitate."""
    number: int
    """The sequence number of the commit."""

    def encode(self) -> bytes:
        """Return the stamp followed by its CRC-32."""
        content = self.store + self.number.to_bytes(8)
        return content + zlib.crc32(content).to_bytes(4)


def parse_stamp(data: bytes) -> Stamp | None:
    """Return the stamp at the start of some bytes, or None if it is absent, torn or damaged."""
    stamp = Stamp(data[:8], int.from_bytes(data[8:16]))
    return stamp if stamp.encode() == data[:STAMP_BYTES] else None


def has_tally(connection: sqlite3.Connection) -> bool:
    """Return whether a store has a tally, which it lacks if only earlier releases have used it."""
    query = "SELECT 1 FROM sqlite_master WHERE name GLOB 'tally*'"
    return bool(connection.execute(query).fetchall())


def add_tally(connection: sqlite3.Connection) -> None:
    """Give a store a tally of its present rows, unless it has one."""
    if not has_tally(connection):
        connection.execute("BEGIN IMMEDIATE")
        for statement in TALLY_SCHEMA:
            connection.execute(statement)
        stamp = Stamp(os.urandom(8), 0)
        connection.execute(f"INSERT INTO tally SELECT ?, {_TOTALS}", (stamp.encode(),))
        connection.execute("COMMIT")


def delete_all_rows(connection: sqlite3.Connection) -> None:
    """Empty a store within a transaction, even if its index is damaged, and keep its tally true."""
    count, total = connection.execute(f"SELECT {_TOTALS}").fetchone()
    connection.execute("UPDATE tally SET count = count - ?, sum = sum - ?", (count, total))
    connection.execute("DROP TRIGGER tally_delete")  # SQLite would look up each row in the index.
    connection.execute("DELETE FROM rows")
    connection.execute(TALLY_SCHEMA[-1])


def read_stamp(connection: sqlite3.Connection) -> Stamp | None:
    """Return the stamp of a store's latest commit, or None if it has none or that is damaged."""
    query = "SELECT CAST(stamp AS BLOB) FROM tally"
    rows = connection.execute(query).fetchall() if has_tally(connection) else []
    return parse_stamp(rows[0][0] or b"") if len(rows) == 1 else None


def matches_tally(connection: sqlite3.Connection) -> bool:
    """Return whether a store has exactly the rows that its tally has counted."""
    query = f"SELECT (SELECT count, sum FROM tally) IS (SELECT {_TOTALS})"
    return bool(connection.execute(query).fetchone()[0])


def latest_in_log(log: bytes, store: bytes) -> int:
    """Return the highest number of a store's commits that were begun in its write-ahead log."""
    starts = log.split(store)[1:]
    stamps = (parse_stamp(store + rest[:STAMP_BYTES]) for rest in starts)
    return max((stamp.number for stamp in stamps if stamp), default=0)
