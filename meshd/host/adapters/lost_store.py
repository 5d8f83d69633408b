"""Detects that a daemon's database has been lost, and moves an old one aside on request."""

from __future__ import annotations

import itertools
import os
import shlex
from contextlib import closing, suppress
from pathlib import Path
from typing import TYPE_CHECKING

from meshd.host.adapters.atomic_file import unwritable_error
from meshd.host.adapters.store_tally import has_tally, parse_stamp, read_stamp
from protocols.errors import MeshError

if TYPE_CHECKING:
    import sqlite3

STORE = "store.db"
"""The name of the SQLite database in a daemon's home folder."""

STORE_APPLICATION = 0x6D657368
"""The SQLite `application_id` that marks a database as meshd's. It is "mesh" in ASCII."""

BACKUP_APPLICATION = 0x6D62616B
"""The `application_id` of the store's copy in a backup, "mbak", which every release refuses."""

BACKUP_MANIFEST = "meshd-backup.json"
"""Name of the file that lists the content of a backup, and marks its folder as one."""

RESTORE_MARKER = "restore-unfinished"
"""Name of the file that is in a home while a restore exchanges its files."""

USED_MARKER = "store-used"
"""Name of the file that records that the store has had rows, and the stamp of its latest commit.

A store without any rows has then lost some, and so has one with an earlier stamp.
"""

RESTORE_ADVICE = (
    f"its logs {STORE}-wal and {STORE}-shm are part of it, so never copy it without them or leave "
    "them beside another copy. Restore a backup (meshd restore FOLDER --force), put back a whole "
    "copy (meshd up --restored), or start without its letters, jobs and saved links: "
    "meshd up --new-store"
)
"""The advice that ends every error message about a lost or corrupt database."""

_EMPTY = "empty, though this home has been used"
"""The description of a store that has lost all of its rows."""


def check_not_backup(home: Path) -> None:
    """Raise "bad-home" if a folder that is to be used as a home is a backup."""
    if os.access(home / BACKUP_MANIFEST, os.F_OK):
        command = f"meshd restore {shlex.quote(str(home))} --home NEW_FOLDER"
        message = f"{home} is a backup, not a home; run: {command}"
        raise MeshError("bad-home", message)


def check_is_home(home: Path) -> None:
    """Raise "bad-home" if a folder is a backup, or a restore into it has not finished."""
    check_not_backup(home)
    if os.access(home / RESTORE_MARKER, os.F_OK):
        message = f"a restore into {home} did not finish; repeat it: meshd restore FOLDER --force"
        raise MeshError("bad-home", message)


def has_been_used(home: Path) -> bool:
    """Return whether a daemon has used a home. Every release creates `blobs` after the database."""
    return (home / "blobs").is_dir()


def check_store_exists(home: Path, *, may_be_older: bool = False) -> None:
    """Check that a home folder that has been used before still has its database.

    Args:
        may_be_older: Whether the user has declared a rollback.

    Raises:
        MeshError: "store-lost" if the database is missing, empty, an older copy without its log or
            a file out of a backup, or an error of `check_is_home`. A damaged one is not lost.
    """
    check_is_home(home)
    if has_been_used(home) and (loss := _describe_loss(home, may_be_older=may_be_older)):
        raise MeshError("store-lost", f"{home / STORE} is {loss}; {RESTORE_ADVICE}")


def open_for_reading(path: Path) -> closing[sqlite3.Connection]:
    """Open a store, whether or not its daemon runs, so that neither it nor its log changes."""
    import sqlite3  # Every command imports this module, and few need SQLite.

    # A read-only connection never applies a log to the file, but would leave a new log behind.
    mode = "ro" if log_of(path).exists() else "rw"
    return closing(sqlite3.connect(f"{path.absolute().as_uri()}?mode={mode}", uri=True))


def log_of(path: Path) -> Path:
    """Return the path of a database's write-ahead log."""
    return Path(f"{path.resolve()}-wal")


def _describe_loss(home: Path, *, may_be_older: bool) -> str:
    """Return what is wrong with the store of a used home, or "" if it is not known to be lost."""
    import sqlite3

    path = home / STORE
    if not path.exists():
        return "missing, though this home has had one"
    if not path.stat().st_size:  # SQLite would delete the log of such a file.
        return _EMPTY
    has_log = log_of(path).exists()
    record = b"" if may_be_older else read_record(home)
    with (
        suppress(sqlite3.Error, UnicodeDecodeError),  # `find_damage` reports any other fault.
        open_for_reading(path) as store,
    ):
        if store.execute("PRAGMA application_id").fetchone()[0] == BACKUP_APPLICATION:
            return "a file out of a backup, which only meshd restore can put back"
        # A crash always leaves the log, so only a person puts a sound but older file here alone.
        if not has_log and (rollback := describe_rollback(home, store, record)):
            return rollback if store.execute("PRAGMA quick_check(1)").fetchone()[0] == "ok" else ""
    return ""


def describe_rollback(home: Path, store: sqlite3.Connection, record: bytes) -> str:
    """Return how a store falls short of what its home has recorded, or "" if it does not."""
    table = "rows" if (home / USED_MARKER).exists() else "sqlite_master"
    for name in ("sqlite_master", table) if has_been_used(home) else ():
        if not store.execute(f"SELECT 1 FROM {name} LIMIT 1").fetchall():
            return _EMPTY
    older = "an older copy, which lacks the latest changes of this home"
    if (recorded := parse_stamp(record)) is None:
        generation = store.execute("PRAGMA schema_version").fetchone()[0]
        return older if generation < _recorded_generation(record) else ""
    if (stamp := read_stamp(store)) is None:
        return "" if has_tally(store) else older  # `find_damage` reports a damaged stamp.
    if stamp.store != recorded.store:
        return older
    lost = recorded.number - stamp.number
    return f"an older copy, which lacks the last {lost:,} of its commits" if lost > 0 else ""


def read_record(home: Path) -> bytes:
    """Return a home's record of its store's latest commit, which is empty if there is none."""
    with suppress(OSError):
        return (home / USED_MARKER).read_bytes()
    return b""


def _recorded_generation(record: bytes) -> int:
    """Return the `schema_version` that release 0.11.0 records twice instead of a stamp, or 0."""
    with suppress(ValueError):
        first, second = map(int, record.split())
        return first if first == second else 0
    return 0


def mark_store_used(home: Path) -> None:
    """Record that rows have been committed to the store. If that fails, the next start does it."""
    with suppress(OSError):
        (home / USED_MARKER).touch(mode=0o600, exist_ok=False)


def set_store_aside(home: Path) -> Path | None:
    """Rename the database to an unused `store.db.old-N`, so that a new one can be created.

    The caller must hold the lock on the home folder.

    Returns:
        The new path, or None if there was no database.

    Raises:
        MeshError: "unwritable-file" if the files cannot be renamed.
    """
    names = (f"{STORE}.old-{number}" for number in itertools.count(1))
    name = next(name for name in names if not any(home.glob(f"{name}*")))
    try:
        (home / USED_MARKER).unlink(missing_ok=True)
        for ending in ("-wal", "-shm", ""):
            with suppress(FileNotFoundError):
                (home / f"{STORE}{ending}").rename(home / f"{name}{ending}")
    except OSError as error:
        raise unwritable_error(home / name, error) from None
    return home / name if (home / name).exists() else None
