"""Finds damage to the structure or the log of a store, and reads what is left of its rows.

A row that only fails its own checksum is no such damage, because `Store.load` names it.
"""

import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

from meshd.core.ports import SET_ASIDE_ROW
from meshd.host.adapters.lost_store import (
    STORE,
    STORE_APPLICATION,
    describe_rollback,
    log_of,
    open_for_reading,
    read_record,
)
from meshd.host.adapters.store import (
    CHECKSUM_TRIGGER,
    SCHEMA,
    TableScan,
    error_name,
    is_corruption,
    read_rows,
    scan_rows,
    setting,
    unreadable_store,
)
from meshd.host.adapters.store_tally import (
    TALLY_SCHEMA,
    has_tally,
    latest_in_log,
    matches_tally,
    read_stamp,
)
from protocols.errors import MeshError

DAMAGE_ADVICE = (
    f"start the daemon again, which keeps what it can read of that file and of {STORE}-wal, or "
    "restore a backup (meshd restore FOLDER --force)"
)
"""The advice for a store in which `find_damage` has found something."""

_WRITE_VERSION_AT = 18
"""Offset of the byte in a database's header that makes it read-only if it is above 2."""

_PAGE_COUNT_AT = 28
"""Offset of the four bytes in a database's header that hold its size, or 0 for that of its file."""


def check_undamaged(home: Path) -> None:
    """Raise "store-failed" if a home's store is damaged, before writing to it hides that."""
    if damage := find_damage(home):
        raise MeshError("store-failed", f"{home / STORE} is damaged: {damage}; {DAMAGE_ADVICE}")


def find_damage(home: Path) -> str:
    """Return what is wrong with a home's store, or "". Its daemon may be running.

    Raises:
        MeshError: "store-failed" after an error that says nothing about the store's content.
    """
    path = home / STORE
    if not path.exists() or not path.stat().st_size:
        return ""
    try:
        # These are read first, so that a running daemon's store can only be ahead of them.
        record = read_record(home)
        log = b""
        with suppress(FileNotFoundError):
            log = log_of(path).read_bytes()
        with path.open("rb") as file:
            header = file.read(100)
        if header.startswith(b"SQLite") and header[_WRITE_VERSION_AT:][:1] > b"\2":
            return "its header forbids writing"
        with open_for_reading(path) as store:
            store.execute("BEGIN")
            return _find_in_snapshot(home, store, record, log)
    except (sqlite3.Error, UnicodeDecodeError, OSError) as error:
        if not _is_damage(error):
            raise unreadable_store(path, error) from error
        return str(error)


def _find_in_snapshot(home: Path, store: sqlite3.Connection, record: bytes, log: bytes) -> str:
    application = setting(store, "application_id")
    schema = setting(store, "user_version")
    wrong_bits = (application ^ STORE_APPLICATION).bit_count() + (schema ^ SCHEMA).bit_count()
    if wrong_bits == 1:
        return "a bit of its header has flipped"
    if wrong_bits and (application or schema):
        return ""  # It is another program's or a later release's, which opening it reports.
    if rollback := describe_rollback(home, store, record):
        return f"the store is {rollback}"
    if not schema:
        return ""
    # A key that fails its checksum is named later, although the index disagrees with it too.
    check = "quick_check" if read_rows(store).damaged else "integrity_check"
    (verdict,) = store.execute(f"PRAGMA {check}(1)").fetchone()
    if verdict != "ok":
        return str(verdict).splitlines()[-1]
    if not has_tally(store):
        return ""
    texts = {text for (text,) in store.execute("SELECT sql FROM sqlite_master")}
    if not texts >= {CHECKSUM_TRIGGER.strip(), *TALLY_SCHEMA}:
        return "its schema has changed"
    if (stamp := read_stamp(store)) is None or not matches_tally(store):
        return "its rows do not match their tally"
    # A power cut may leave the record behind. It can tear only the last commit in the log.
    lost = latest_in_log(log, stamp.store) - 1 - stamp.number
    return f"its log has lost at least {lost:,} of its commits" if lost > 0 else ""


class Remains(NamedTuple):
    """The rows that can still be read from a damaged store."""

    rows: dict[str, bytes]
    disputed: list[str]
    """The keys on which the table and its index disagree."""


def salvage_rows(path: Path, empty: Path) -> Remains:
    """Return what can be read from a damaged store, which stays unchanged.

    A key that only the index has is set aside with an empty value. A row that only the table has
    may have been deleted, so it is set aside too, unless the tally vouches for the table.

    Args:
        empty: A closed store without rows. If the damaged one cannot be opened, a copy of it beside
            this one gets its first page, which has the header and the schema.

    Raises:
        sqlite3.Error: A read has failed for another reason than damage.
        OSError: The copy cannot be made.
    """
    if (remains := _read_remains(path)).rows:
        return remains
    copy = Path(f"{empty}-grafted")
    try:
        shutil.copy(path, copy)
        with suppress(FileNotFoundError):
            shutil.copy(log_of(path), log_of(copy))
        with open_for_reading(empty) as store:
            page_bytes = setting(store, "page_size")
        with copy.open("r+b") as file:
            file.write(empty.read_bytes()[:page_bytes])
            file.seek(_PAGE_COUNT_AT)
            file.write(bytes(4))
        return _read_remains(copy)
    finally:
        for each in copy.parent.glob(f"{copy.name}*"):
            each.unlink()


def _read_remains(path: Path) -> Remains:
    scan = TableScan({}, [], {}, [])
    indexed: list[bytes] = []
    is_table_whole = False
    is_index_whole = False
    with _until_damage(), open_for_reading(path) as store:
        with _until_damage():
            scan_rows(store, scan, "ORDER BY rowid")
            is_table_whole = matches_tally(store)
        seen = set(scan.keys)
        query = "SELECT CAST(key AS BLOB), rowid FROM rows ORDER BY key"
        with _until_damage():
            for key, rowid in store.execute(query):
                indexed.append(key or b"")
                if key not in seen and not is_table_whole:  # The scan may have ended before it.
                    with _until_damage():
                        scan_rows(store, scan, "WHERE rowid = ?", rowid)
            is_index_whole = True
    differing = set(indexed) ^ set(scan.keys) if is_index_whole else set()
    disputed = sorted(key.decode(errors="backslashreplace") for key in differing)
    for key in () if is_table_whole else disputed:
        aside = SET_ASIDE_ROW.prefix + key.removeprefix(SET_ASIDE_ROW.prefix)
        scan.rows.setdefault(aside, scan.rows.pop(key, b""))
    return Remains(scan.rows, disputed)


@contextmanager
def _until_damage() -> Iterator[None]:
    """End the block at the first error that damage has caused."""
    try:
        yield
    except (sqlite3.Error, UnicodeDecodeError) as error:
        if not _is_damage(error):
            raise


def _is_damage(error: Exception) -> bool:
    # The statements are fixed, so only damage makes them invalid, or their results undecodable.
    names = ("", "SQLITE_ERROR", "SQLITE_TOOBIG")
    return is_corruption(error) or (isinstance(error, sqlite3.Error) and error_name(error) in names)
