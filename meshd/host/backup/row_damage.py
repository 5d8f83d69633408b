"""Finds the damaged rows of a store or of its snapshot, and discards them on request.

A row counts as damaged if a daemon has set it aside, or would at its next start: because it does
not match its checksum, or cannot be decoded. The manifest does not list such rows.
"""

import sqlite3
from contextlib import closing
from pathlib import Path

import trio

from meshd.core.ports import SET_ASIDE_ROW
from meshd.host.adapters.home_lock import HomeLock
from meshd.host.adapters.lost_store import STORE, check_store_exists
from meshd.host.adapters.store import Store, read_rows
from meshd.host.adapters.store_damage import check_undamaged
from meshd.node.row_checks import CheckedRows
from meshd.node.stored_rows import check_rows
from protocols.errors import MeshError

DISCARD_ADVICE = "stop the daemon and start it once with `meshd up --discard-damaged-rows`"
"""How an operator accepts the loss of damaged rows, so that the home counts as sound again."""


def check_store(path: Path) -> CheckedRows:
    """Verify the rows of a database that nobody is writing to, and leave it unchanged.

    Raises:
        sqlite3.Error: The database cannot be read. A damaged schema may also cause a
            `UnicodeDecodeError`.
    """
    path = path.resolve()
    # Without "immutable", SQLite would leave a new log behind. With it, it ignores an existing one.
    mode = "mode=ro" if Path(f"{path}-wal").exists() else "mode=ro&immutable=1"
    with closing(sqlite3.connect(f"{path.as_uri()}?{mode}", uri=True)) as database:
        return check_rows(tuple(read_rows(database).rows.items()))


def discard_damaged_rows(home: Path) -> tuple[str, ...]:
    """Delete the damaged rows of a stopped daemon's store, and return their keys.

    Raises:
        MeshError: If the home has no usable store, more than rows are damaged, or a daemon runs.
    """
    check_store_exists(home)
    if not (home / STORE).exists():
        raise MeshError("bad-home", f"no daemon has run in {home}; name its home with --home")
    with HomeLock(home), closing(Store(home / STORE)) as store:
        check_undamaged(home)
        checked = check_rows(store.load())
        sound = {key for key, _ in checked.usable}  # A key may have been written again since.
        keys = [SET_ASIDE_ROW.prefix + key for key in checked.set_aside]
        keys += [key for key in checked.set_aside if key not in sound]
        deletions: list[tuple[str, bytes | None]] = [(key, None) for key in keys]
        trio.run(store.commit, deletions)
    return checked.set_aside
