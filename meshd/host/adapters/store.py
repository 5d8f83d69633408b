"""The node's durable key-value store, in SQLite. Rows are on disk when `commit` returns.

The database uses a write-ahead log with synchronous=FULL. With NORMAL, acknowledged jobs were
missing from 88 of 304 simulated crash images of the disk, a loss that kill -9 alone does not
reveal. The store uses group commit: all commits that arrive while a transaction is being written
share the next transaction.

Each row has a CRC-32 of its key and value, because SQLite does not notice a flipped bit in a row.
Earlier releases ignore that column, and a trigger clears it when they change the value. The
tally of `store_tally` covers the set of rows and the order of commits.
"""

import json
import os
import sqlite3
import zlib
from collections.abc import Iterable, Sequence
from contextlib import closing, suppress
from itertools import batched
from pathlib import Path
from typing import NamedTuple

import trio

from meshd.core.ports import SET_ASIDE_ROW, StoreBlocked
from meshd.host.adapters.disk_space import disk_full
from meshd.host.adapters.lost_store import RESTORE_ADVICE, STORE_APPLICATION, USED_MARKER
from meshd.host.adapters.store_reserve import RENEWAL_COMMITS, StoreReserve
from meshd.host.adapters.store_tally import Stamp, add_tally, delete_all_rows, read_stamp
from meshd.host.adapters.threads import run_in_thread
from protocols.errors import MeshError

SCHEMA = 1
"""The version of the database schema, which is stored as SQLite's `user_version`.

A later version must differ from each earlier one in two bits or more, since one counts as damage.
"""

_VARIABLES_MAX = 128
"""Maximum number of bound parameters in one SQL statement."""

CHECKSUM_TRIGGER = """
    CREATE TRIGGER clear_checksum AFTER UPDATE OF key, value ON rows
    WHEN NEW.checksum IS OLD.checksum AND (NEW.value IS NOT OLD.value OR NEW.key IS NOT OLD.key)
    BEGIN UPDATE rows SET checksum = NULL WHERE rowid = NEW.rowid; END
"""
"""The trigger that marks a row as unchecked when a program changes it but not its checksum."""

_PASSING_ERRORS = (
    *("SQLITE_CANTOPEN", "SQLITE_NOMEM", "SQLITE_INTERRUPT", "SQLITE_PROTOCOL", "SQLITE_LOCKED"),
    *("SQLITE_IOERR_NOMEM", "SQLITE_IOERR_READ", "SQLITE_IOERR_FSTAT", "SQLITE_IOERR_ACCESS"),
    *("SQLITE_IOERR_LOCK", "SQLITE_IOERR_RDLOCK", "SQLITE_IOERR_SHMOPEN", "SQLITE_IOERR_SHMMAP"),
)
"""The prefixes of SQLite's errors for a lack of resources or a failed read, which allow a retry."""


class Store:
    """A `StorePort` backed by one SQLite file. It must be used from a single trio event loop.

    Args:
        keeps_reserve: Whether to preallocate disk space, so that commits succeed on a full disk.
            Such a store also records each commit's stamp in its home, which reveals lost commits.
    """

    def __init__(self, path: Path, *, keeps_reserve: bool = False) -> None:
        self.path = path
        self._reserve = StoreReserve(path) if keeps_reserve else None
        self.transactions = 0
        """Number of transactions committed so far, each of which may combine several commits."""
        self.failure: str | None = None
        """The error message of a commit whose outcome is unknown, or None.

        Once this is set, the store refuses all further commits.
        """
        self.damaged_keys: list[str] = []
        """The keys of the rows that the latest `load` has set aside."""
        self._connection: sqlite3.Connection | None = None
        self._stamp: Stamp | None = None
        self._record: int | None = None
        """The descriptor of the file that records the stamp, once there has been a commit."""
        self._writing = trio.Lock()
        self._next_batch = _Batch()

    def open(self) -> None:
        """Open the database, creating it if necessary. Do nothing if it is already open.

        Raises:
            MeshError: "store-failed" if the file cannot be opened, "store-newer" if a newer meshd
                wrote it, or "bad-home" if it belongs to another program.
        """
        if self._connection is not None:
            return
        try:
            self.path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            os.close(os.open(self.path, os.O_CREAT | os.O_RDWR, 0o600))
            self._connection = _connect(self.path)
            self._stamp = read_stamp(self._connection)
        except (sqlite3.Error, OSError, UnicodeDecodeError) as error:
            raise MeshError(
                "store-failed", f"cannot open {self.path}: {_advised(error)}"
            ) from error
        if self._reserve is not None:
            self._reserve.on_opened()

    def load(self) -> tuple[tuple[str, bytes], ...]:
        """Return all rows as (key, value) pairs, sorted by key.

        A row that does not match its checksum is set aside: its key gets `SET_ASIDE_ROW` in front.

        Raises:
            MeshError: "store-failed" if the database cannot be read, or any error of `open`.
        """
        self.open()
        assert self._connection is not None
        try:
            self.damaged_keys = []
            return _checked_rows(self._connection, self.damaged_keys)
        except (sqlite3.Error, UnicodeDecodeError) as error:
            raise unreadable_store(self.path, error) from error

    async def read(self, keys: tuple[str, ...]) -> dict[str, bytes]:
        """Return the committed rows with these keys. One that fails its checksum is empty.

        Raises:
            StoreBlocked: The read can be retried.
            MeshError: "store-failed" if the database is damaged.
        """
        self.open()
        async with self._writing:
            assert self._connection is not None
            try:
                with trio.CancelScope(shield=True):  # The thread must not outlast the lock.
                    rows = await run_in_thread(_select, self._connection, keys)
            except (sqlite3.Error, MemoryError, UnicodeDecodeError) as error:
                failure = unreadable_store(self.path, error)
                raise self._temporary_failure(error) or failure from error
        return rows

    async def commit(self, rows: list[tuple[str, bytes | None]]) -> None:
        """Write rows atomically, and return once they are on disk.

        Args:
            rows: The (key, value) pairs to write. A value of None deletes the key, and the last row
                for a key wins.

        Raises:
            StoreBlocked: Nothing was written, and the commit can be retried.
            MeshError: "store-failed" if the rows may or may not be on disk. The store then refuses
                all commits, and the caller must restart and recover from `load`.
        """
        self.open()
        batch = self._next_batch
        batch.rows.extend(rows)
        if self._writing.locked():
            await self._writing.acquire()
        else:
            self._writing.acquire_nowait()  # `acquire` would let all other tasks run first
        try:
            if not batch.done:
                self._next_batch = _Batch()
                with trio.CancelScope(shield=True):  # a commit is never interrupted
                    await run_in_thread(self._write, batch)
                batch.done = True
        finally:
            self._writing.release()
        if self.failure is not None:
            raise MeshError("store-failed", self.failure)
        if batch.blocked is not None:
            raise batch.blocked

    def close(self) -> None:
        """Checkpoint the write-ahead log and close the database. `load` and `commit` reopen it."""
        if self._record is not None:
            os.close(self._record)
            self._record = None
        if self._connection is not None:
            self._connection.close()
            self._connection = None
            if self._reserve is not None:
                self._reserve.on_closed()

    def _record_stamp(self, stamp: Stamp) -> None:
        """Record a commit outside the store, before it is confirmed.

        An fsync would double the cost of a commit, and a stale record raises no false alarm.
        """
        with suppress(OSError):
            if self._record is None:
                path = self.path.with_name(USED_MARKER)
                self._record = os.open(path, os.O_WRONLY | os.O_CREAT, 0o600)
            os.pwrite(self._record, stamp.encode(), 0)

    def _write(self, batch: _Batch) -> None:
        if self.failure is not None:
            return
        connection = self._connection
        assert connection is not None, "closed while commits were waiting"
        try:
            connection.execute("BEGIN IMMEDIATE")
            _change(connection, dict(batch.rows))
            is_due = self.transactions % RENEWAL_COMMITS == 0
            has_grown = is_due and self._reserve is not None and self._reserve.renew(connection)
            # A damaged stamp stays as it is, so that the next start finds it.
            if stamp := self._stamp and Stamp(self._stamp.store, self._stamp.number + 1):
                connection.execute("UPDATE tally SET stamp = ?", (stamp.encode(),))
            connection.execute("COMMIT")
            self.transactions += 1
            self._stamp = stamp
            if stamp and self._reserve is not None:
                self._record_stamp(stamp)
            if has_grown:
                with suppress(sqlite3.Error):  # The rows are in the log, whatever happens here.
                    connection.execute("PRAGMA wal_checkpoint(PASSIVE)")
        except (sqlite3.Error, OSError, MemoryError, UnicodeDecodeError) as error:
            batch.blocked = self._temporary_failure(error)
            if batch.blocked is not None:
                with suppress(sqlite3.Error):  # SQLite may have rolled back already
                    connection.execute("ROLLBACK")
                if batch.blocked.code == "disk-full":
                    # SQLite checkpoints only after a success, but that makes the log reusable.
                    with suppress(sqlite3.Error):
                        connection.execute("PRAGMA wal_checkpoint(PASSIVE)")
                return
            # Neither roll back nor retry: after a failed fsync the rows may still be on disk.
            self.failure = (
                f"{self.path} failed while writing ({error}); its last rows may or may not be "
                "there. Check the disk, then start again: the daemon recovers by itself from "
                f"its logs {self.path.name}-wal and {self.path.name}-shm, so keep them"
            )

    def _temporary_failure(self, error: Exception) -> StoreBlocked | None:
        """Return a `StoreBlocked` for a SQLite error that is safe to retry, otherwise None."""
        name = error_name(error)
        if name.startswith("SQLITE_BUSY"):
            message = f"another program holds a lock on {self.path}; let it finish, or end it"
            return StoreBlocked("store-locked", message)
        if name in ("SQLITE_FULL", "SQLITE_IOERR_SHMSIZE"):
            return StoreBlocked("disk-full", disk_full(self.path.parent).message)
        if name == "SQLITE_IOERR_WRITE":  # includes quotas; a write, unlike fsync, can be retried
            message = f"{self.path} cannot be written; check the quota of this user, and the disk"
            return StoreBlocked("disk-full", message)
        if name.startswith(_PASSING_ERRORS):
            advice = "check the daemon's memory, its limit of open files and the disk"
            return StoreBlocked("store-unavailable", f"{self.path} fails with {name}; {advice}")
        return None


class _Batch:
    """The rows of all commits that share one transaction, and the outcome of that transaction."""

    def __init__(self) -> None:
        self.rows: list[tuple[str, bytes | None]] = []
        self.done = False
        self.blocked: StoreBlocked | None = None


def write_store(path: Path, rows: dict[str, bytes | None]) -> None:
    """Write rows to a store that nobody has open, creating it if necessary, and leave no log.

    Raises:
        sqlite3.Error: The rows may not be in the database's own file.
    """
    path.touch(mode=0o600)
    with closing(_connect(path)) as connection:
        connection.execute("BEGIN IMMEDIATE")
        _change(connection, rows)
        connection.execute("COMMIT")
        connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")  # Closing would hide a failure.


def _select(connection: sqlite3.Connection, keys: tuple[str, ...]) -> dict[str, bytes]:
    rows: dict[str, bytes] = {}
    query = "SELECT CAST(key AS BLOB), CAST(value AS BLOB), CAST(checksum AS INTEGER) FROM rows"
    for method in ("", "NOT INDEXED"):  # A damaged index may hide a row that the table has.
        if wanted := [key for key in keys if key not in rows]:
            clause = f"{method} WHERE key IN (SELECT value FROM json_each(?))"
            found = connection.execute(f"{query} {clause}", (json.dumps(wanted),)).fetchall()
            for key, value, checksum in found:
                is_sound = value is not None and checksum in (None, _checksum(key, value))
                rows[key.decode(errors="backslashreplace")] = value if is_sound else b""
    return rows


def _change(connection: sqlite3.Connection, rows: dict[str, bytes | None]) -> None:
    """Apply deletions and upserts in few statements, as each one must reacquire Python's GIL."""
    deleted = [key for key, value in rows.items() if value is None]
    for keys in batched(deleted, _VARIABLES_MAX):
        connection.execute(f"DELETE FROM rows WHERE key IN ({','.join('?' * len(keys))})", keys)
    written = [(key, value) for key, value in rows.items() if value is not None]
    checked = [(key, value, _checksum(key.encode(), value)) for key, value in written]
    upsert(connection, "rows", checked, ("value", "checksum"))


def upsert(
    connection: sqlite3.Connection,
    table: str,
    rows: Iterable[Sequence[object]],
    columns: Sequence[str] = ("value",),
) -> None:
    """Insert or update rows that consist of a `key` and the given columns, many per statement."""
    items = [item for row in rows for item in row]
    width = 1 + len(columns)
    step = _VARIABLES_MAX // width * width
    changes = ", ".join(f"{column} = excluded.{column}" for column in columns)
    for values in batched(items, step):
        marks = ",".join([f"({','.join('?' * width)})"] * (len(values) // width))
        connection.execute(
            f"INSERT INTO {table} (key, {', '.join(columns)}) VALUES {marks}"
            f" ON CONFLICT (key) DO UPDATE SET {changes}",
            values,
        )


def _checksum(key: bytes, value: bytes) -> int:
    return zlib.crc32(value, zlib.crc32(b"%d:%b" % (len(key), key)))


class TableScan(NamedTuple):
    """The rows of a store, after each has been compared with its checksum."""

    rows: dict[str, bytes]
    """All rows. The key of a damaged one has `SET_ASIDE_ROW` in front."""
    keys: list[bytes]
    """The keys of all rows as they are stored."""
    unchecked: dict[str, bytes | None]
    """The rows that have no checksum."""
    damaged: list[str]
    """The keys of the rows that do not match their checksums."""


def read_rows(connection: sqlite3.Connection) -> TableScan:
    """Read and verify the rows of a store of any release, without using its index or writing."""
    scan = TableScan({}, [], {}, [])
    scan_rows(connection, scan, "ORDER BY rowid")
    return scan


def scan_rows(
    connection: sqlite3.Connection, scan: TableScan, clause: str, *values: object
) -> None:
    """Verify the rows that an SQL clause selects, and add each to a scan as soon as it is read."""
    column = "checksum" if _has_checksums(connection) else "NULL"
    query = f"SELECT CAST(key AS BLOB), CAST(value AS BLOB), CAST({column} AS INTEGER) FROM rows"
    for stored_key, value, checksum in connection.execute(f"{query} {clause}", values):
        scan.keys.append(stored_key := stored_key or b"")
        key = stored_key.decode(errors="backslashreplace")
        if value is None or checksum not in (None, _checksum(stored_key, value)):
            scan.damaged.append(key)
            key = SET_ASIDE_ROW.prefix + key.removeprefix(SET_ASIDE_ROW.prefix)
        elif checksum is None:
            scan.unchecked[key] = value
        scan.rows[key] = value or b""


def _checked_rows(
    connection: sqlite3.Connection, damaged: list[str]
) -> tuple[tuple[str, bytes], ...]:
    """Read all rows, set the damaged ones aside, and give a checksum to those that have none.

    Args:
        damaged: An empty list, which receives the keys of the damaged rows.
    """
    connection.execute("BEGIN")
    try:
        rows, keys, unchecked, mismatched = read_rows(connection)
        damaged += mismatched
        indexed = connection.execute("SELECT CAST(key AS BLOB) FROM rows ORDER BY key").fetchall()
    finally:
        connection.rollback()
    is_indexed = len(rows) == len(keys) and [key for (key,) in indexed] == sorted(keys)
    is_damaged = bool(damaged) or not is_indexed
    if is_damaged or unchecked:
        _rewrite(connection, dict(rows) if is_damaged else unchecked, is_whole=is_damaged)
    return tuple(sorted(rows.items()))


def _rewrite(
    connection: sqlite3.Connection, rows: dict[str, bytes | None], *, is_whole: bool
) -> None:
    """Write rows again. If they are the whole table, this also rebuilds a damaged index."""
    try:
        connection.execute("BEGIN IMMEDIATE")
        if is_whole:
            delete_all_rows(connection)
        _change(connection, rows)
        connection.execute("COMMIT")
    except sqlite3.OperationalError:  # The disk is full or locked, so the next start does this.
        connection.rollback()


def error_name(error: Exception) -> str:
    """Return the name of SQLite's extended result code for an error, or "" if it has none."""
    if isinstance(error, MemoryError):
        return "SQLITE_NOMEM"
    return str(getattr(error, "sqlite_errorname", ""))


def is_corruption(error: Exception) -> bool:
    """Return whether an error proves that a database is damaged, unlike a lock or a failed read."""
    is_garbled = isinstance(error, UnicodeDecodeError)  # SQLite's message quotes a damaged schema.
    return is_garbled or error_name(error).startswith(("SQLITE_CORRUPT", "SQLITE_NOTADB"))


def unreadable_store(path: Path, error: Exception) -> MeshError:
    """Return the "store-failed" error for a failed read of a store."""
    return MeshError("store-failed", f"cannot read {path}: {_advised(error)}")


def _advised(error: Exception) -> str:
    """Return the text of a database error, with advice if the file is corrupt or locked."""
    if error_name(error).startswith("SQLITE_BUSY"):
        return f"{error}; another program has it open, so let that finish, or end it"
    # The statements are fixed, so only a damaged header or schema makes them invalid.
    is_damaged = is_corruption(error) or error_name(error) == "SQLITE_ERROR"
    return f"{error}; {RESTORE_ADVICE}" if is_damaged else str(error)


def _connect(path: Path) -> sqlite3.Connection:
    # Only one thread at a time uses the connection: first `load`, then the thread that commits.
    connection = sqlite3.connect(path, isolation_level=None, check_same_thread=False, timeout=5.0)
    try:
        schema = _check_schema(path, connection)
        connection.execute("PRAGMA journal_mode = WAL")
        connection.execute("PRAGMA synchronous = FULL")
        connection.execute("PRAGMA fullfsync = ON")  # macOS: fsync alone stops at the drive's cache
        connection.execute("PRAGMA checkpoint_fullfsync = ON")
        if schema < SCHEMA:
            connection.execute("BEGIN IMMEDIATE")
            connection.execute("CREATE TABLE rows (key TEXT PRIMARY KEY, value BLOB NOT NULL)")
            connection.execute(f"PRAGMA application_id = {STORE_APPLICATION}")
            connection.execute(f"PRAGMA user_version = {SCHEMA}")
            connection.execute("COMMIT")
        _add_checksums(connection)
        add_tally(connection)
    except BaseException:
        connection.close()
        raise
    return connection


def _has_checksums(connection: sqlite3.Connection) -> bool:
    columns = connection.execute("PRAGMA table_info(rows)").fetchall()
    return any(name == "checksum" for _, name, *_ in columns)


def _add_checksums(connection: sqlite3.Connection) -> None:
    """Add the column of checksums, but keep the schema's version, which earlier releases know."""
    if not _has_checksums(connection):
        connection.execute("BEGIN IMMEDIATE")
        connection.execute("ALTER TABLE rows ADD COLUMN checksum INTEGER")
        connection.execute(CHECKSUM_TRIGGER)
        connection.execute("COMMIT")


def _check_schema(path: Path, connection: sqlite3.Connection) -> int:
    schema = setting(connection, "user_version")
    application = setting(connection, "application_id")
    tables = connection.execute("SELECT count(*) FROM sqlite_master").fetchone()[0]
    if application != STORE_APPLICATION and (application or tables):
        message = f"{path} is another program's database: choose another home"
        raise MeshError("bad-home", message)
    if schema > SCHEMA:
        message = (
            f"{path} was written by a newer meshd (schema {schema}; this one knows {SCHEMA}): "
            "upgrade meshd, or choose another home"
        )
        raise MeshError("store-newer", message)
    return schema


def setting(connection: sqlite3.Connection, name: str) -> int:
    """Return the number that a pragma of a database holds."""
    return int(connection.execute(f"PRAGMA {name}").fetchone()[0])
