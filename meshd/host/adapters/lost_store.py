"""Detects that a daemon's database has been lost, and moves an old one aside on request."""

from __future__ import annotations

import itertools
from contextlib import suppress
from pathlib import Path

from meshd.host.adapters.atomic_file import unwritable_error
from protocols.errors import MeshError

STORE = "store.db"
"""The name of the SQLite database in a daemon's home folder."""

RESTORE_ADVICE = (
    "restore it from a backup, or start without its letters and jobs: meshd up --new-store"
)
"""The advice that ends every error message about a lost or corrupt database."""


def check_store_exists(home: Path) -> None:
    """Check that a home folder that has been used before still has its database.

    Every release creates the `blobs` folder after the database, so that folder proves earlier use.

    Raises:
        MeshError: "store-lost" if the database is missing or empty.
    """
    path = home / STORE
    if (home / "blobs").is_dir() and not (path.exists() and path.stat().st_size):
        message = (
            f"{path} is {'empty' if path.exists() else 'missing'}, though this home has had one"
        )
        raise MeshError("store-lost", f"{message}; {RESTORE_ADVICE}")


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
        for ending in ("-wal", "-shm", ""):
            with suppress(FileNotFoundError):
                (home / f"{STORE}{ending}").rename(home / f"{name}{ending}")
    except OSError as error:
        raise unwritable_error(home / name, error) from None
    return home / name if (home / name).exists() else None
