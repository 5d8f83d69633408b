"""Detects that a daemon's database has been lost, and moves an old one aside on request."""

from __future__ import annotations

import itertools
import os
from contextlib import closing, suppress
from pathlib import Path

from meshd.host.adapters.atomic_file import unwritable_error
from protocols.errors import MeshError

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
"""Name of the file that records that the store has had rows, so that one without any is lost."""

RESTORE_ADVICE = (
    f"its logs {STORE}-wal and {STORE}-shm are part of it, so never copy it without them or leave "
    "them beside another copy. Restore a backup (meshd restore FOLDER --force), put back a whole "
    "copy (meshd up --restored), or start without its letters and jobs: meshd up --new-store"
)
"""The advice that ends every error message about a lost or corrupt database."""


def check_not_backup(home: Path) -> None:
    """Raise "bad-home" if a folder that is to be used as a home is a backup."""
    if os.access(home / BACKUP_MANIFEST, os.F_OK):
        message = f"{home} is a backup, not a home; run: meshd restore {home} --home NEW_FOLDER"
        raise MeshError("bad-home", message)


def check_is_home(home: Path) -> None:
    """Raise "bad-home" if a folder is a backup, or a restore into it has not finished."""
    check_not_backup(home)
    if os.access(home / RESTORE_MARKER, os.F_OK):
        message = f"a restore into {home} did not finish; repeat it: meshd restore FOLDER --force"
        raise MeshError("bad-home", message)


def check_store_exists(home: Path) -> None:
    """Check that a home folder that has been used before still has its database.

    Every release creates the `blobs` folder after the database, so that folder proves earlier use.

    Raises:
        MeshError: "store-lost" if the database is missing, empty or a file out of a backup, or an
            error of `check_is_home`.
    """
    check_is_home(home)
    if (home / "blobs").is_dir() and (loss := _describe_loss(home)):
        raise MeshError("store-lost", f"{home / STORE} is {loss}; {RESTORE_ADVICE}")


def _describe_loss(home: Path) -> str:
    """Return what is wrong with the store of a used home, or "" if it is not known to be lost."""
    import sqlite3  # Every command imports this module, and few need SQLite.

    path = home / STORE
    if not path.exists():
        return "missing, though this home has had one"
    empty = "empty, though this home has been used"
    if not path.stat().st_size:  # SQLite would delete the log of such a file.
        return empty
    # A read-only connection never applies a log to the file, but would leave a new log behind.
    mode = "ro" if Path(f"{path.resolve()}-wal").exists() else "rw"
    with (
        suppress(sqlite3.Error, UnicodeDecodeError),  # Opening the store reports any other fault.
        closing(sqlite3.connect(f"{path.absolute().as_uri()}?mode={mode}", uri=True)) as store,
    ):
        if store.execute("PRAGMA application_id").fetchone()[0] == BACKUP_APPLICATION:
            return "a file out of a backup, which only meshd restore can put back"
        table = "rows" if (home / USED_MARKER).exists() else "sqlite_master"
        for name in ("sqlite_master", table):
            if not store.execute(f"SELECT 1 FROM {name} LIMIT 1").fetchall():
                return empty
    return ""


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
