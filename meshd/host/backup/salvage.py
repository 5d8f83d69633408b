"""Replaces a damaged store with what can be read of it, so that an unattended node still starts.

The node may have forgotten what it confirmed, so the new store is declared restored. One commit
writes its rows, that declaration and the report of the loss, before the damaged store is moved.
"""

from contextlib import suppress
from pathlib import Path

from meshd.base.names import some_names
from meshd.host.adapters.atomic_file import fsync_path
from meshd.host.adapters.lost_store import STORE, USED_MARKER
from meshd.host.adapters.owner_files import folder_owners
from meshd.host.adapters.store import write_store
from meshd.host.adapters.store_damage import find_damage, salvage_rows
from meshd.host.backup.copying import explaining_errors
from meshd.node.health.own_problems import DAMAGE_ROW
from meshd.node.restore import declare_restored
from protocols.types import Instant, NodeId

DAMAGED = f"{STORE}.old-damaged"
"""Name of the latest damaged store. Keeping no earlier one bounds what a failing disk piles up."""

DRAFT = f"{STORE}-draft"
"""Name of the new store while it is being written."""

SALVAGED = f"{STORE}-salvaged"
"""Name of the new store from when it is complete until it has replaced the damaged one."""


def salvage_if_damaged(home: Path, me: NodeId, now: Instant) -> None:
    """Verify the store of a home whose lock the caller holds, and replace it if it is damaged.

    Raises:
        MeshError: "store-failed", "disk-full" or "copy-failed". The store is then unchanged.
    """
    if not (damage := find_damage(home)):
        return
    draft = home / DRAFT
    with explaining_errors(f"salvage {home / STORE} ({damage})", home):
        _delete(home, DRAFT)
        _delete(home, DAMAGED)
        write_store(draft, {})
        rows, disputed = salvage_rows(home / STORE, draft)
        if disputed:
            damage = f"its table and its index disagree on {some_names(disputed, 3)}"
        owners = [owner for owner in folder_owners(home).values() if owner]
        changes = declare_restored(rows, now, me, owners).changes
        report = damage.encode(errors="backslashreplace")
        write_store(draft, {**rows, **changes, DAMAGE_ROW.prefix: report})
        draft.rename(home / SALVAGED)
        fsync_path(home)
    finish_salvage(home)


def finish_salvage(home: Path) -> None:
    """Put a salvaged store in place, if there is one. A crash may have left that undone."""
    if not (home / SALVAGED).exists():
        return
    with explaining_errors(f"replace {home / STORE}", home):
        for ending in ("-wal", "-shm", ""):
            with suppress(FileNotFoundError):
                (home / f"{STORE}{ending}").rename(home / f"{DAMAGED}{ending}")
        (home / USED_MARKER).unlink(missing_ok=True)
        fsync_path(home)
        (home / SALVAGED).rename(home / STORE)
        fsync_path(home)


def _delete(home: Path, name: str) -> None:
    """Delete a database with its logs."""
    for path in home.glob(f"{name}*"):
        path.unlink()
