"""Detects that a daemon's database has been lost, and moves an old one aside on request."""

from __future__ import annotations

import itertools
import os
import shlex
from contextlib import closing, suppress
from pathlib import Path
from typing import TYPE_CHECKING

from meshd.host.adapters.atomic_file import unwritable_error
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
"""Name of the file that records that the store has had rows, and a generation that it has reached.

A store without any rows is then lost, and so is one of an earlier generation.
"""

RESTORE_ADVICE = (
    f"its logs {STORE}-wal and {STORE}-shm are part of it, so never copy it without them or leave "
    "them beside another copy. Restore a backup (meshd restore FOLDER --force), put back a whole "
    "copy (meshd up --restored), or start without its letters and jobs: meshd up --new-store"
)
"""The advice that ends every error message about a lost or corrupt database."""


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
            a file out of a backup, or an error of `check_is_home`.
    """
    check_is_home(home)
    if has_been_used(home) and (loss := _describe_loss(home, may_be_older=may_be_older)):
        raise MeshError("store-lost", f"{home / STORE} is {loss}; {RESTORE_ADVICE}")


def open_for_reading(path: Path) -> closing[sqlite3.Connection]:
    """Open a store, whether or not its daemon runs, so that neither it nor its log changes."""
    import sqlite3  # Every command imports this module, and few need SQLite.

    # A read-only connection never applies a log to the file, but would leave a new log behind.
    mode = "ro" if _has_log(path) else "rw"
    return closing(sqlite3.connect(f"{path.absolute().as_uri()}?mode={mode}", uri=True))


def _has_log(path: Path) -> bool:
    return Path(f"{path.resolve()}-wal").exists()


def _describe_loss(home: Path, *, may_be_older: bool) -> str:
    """Return what is wrong with the store of a used home, or "" if it is not known to be lost."""
    import sqlite3

    path = home / STORE
    if not path.exists():
        return "missing, though this home has had one"
    empty = "empty, though this home has been used"
    if not path.stat().st_size:  # SQLite would delete the log of such a file.
        return empty
    # A crash always leaves the log, so a store is not refused even if its log has lost its end.
    generation_min = 0 if may_be_older or _has_log(path) else _recorded_generation(home)
    with (
        suppress(sqlite3.Error, UnicodeDecodeError),  # Opening the store reports any other fault.
        open_for_reading(path) as store,
    ):
        if store.execute("PRAGMA application_id").fetchone()[0] == BACKUP_APPLICATION:
            return "a file out of a backup, which only meshd restore can put back"
        table = "rows" if (home / USED_MARKER).exists() else "sqlite_master"
        for name in ("sqlite_master", table):
            if not store.execute(f"SELECT 1 FROM {name} LIMIT 1").fetchall():
                return empty
        if store.execute("PRAGMA schema_version").fetchone()[0] < generation_min:
            return "an older copy, which lacks the latest changes of this home"
    return ""


def advance_generation(store: sqlite3.Connection) -> int:
    """Raise a store's generation within a transaction, and return it.

    The generation is SQLite's `schema_version`, which every change of the schema increments. It
    therefore needs neither space nor a table, and earlier releases preserve it.
    """
    store.execute("CREATE VIEW generation AS SELECT 1")
    store.execute("DROP VIEW generation")
    return int(store.execute("PRAGMA schema_version").fetchone()[0])


def record_generation(home: Path, generation: int) -> None:
    """Record a generation that the store has committed, so that an older copy is refused.

    The record needs no fsync, since one that is lost or stale refuses nothing. It holds the number
    twice, so that one that is torn or damaged refuses nothing either.
    """
    with suppress(OSError):
        marker = os.open(home / USED_MARKER, os.O_WRONLY | os.O_CREAT, 0o600)
        try:
            os.write(marker, b"%010d\n" % generation * 2)
        finally:
            os.close(marker)


def _recorded_generation(home: Path) -> int:
    with suppress(OSError, ValueError):
        first, second = map(int, (home / USED_MARKER).read_bytes().split())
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
