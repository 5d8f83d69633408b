"""Carries the revocations that a home knows over into the store that replaces its own."""

import sqlite3
from contextlib import closing
from pathlib import Path

import trio

from meshd.host.adapters.lost_store import STORE
from meshd.host.adapters.store import Store
from meshd.host.backup.home_files import REPLACED
from meshd.host.backup.row_damage import check_store
from meshd.node.merged_revocations import merge_revocations


def keep_revocations(home: Path, staging: Path) -> str:
    """Add the revocations in all stores of a stopped home to the store in `staging`.

    That includes the stores which `--new-store` or an earlier restore has moved aside, because that
    restore may have been interrupted.

    Returns:
        The reason why some revocations may be lost, or "" if every store was read whole.
    """
    earlier = [*home.glob(f"{REPLACED}*/{STORE}"), *home.glob(f"{STORE}.old-*[0-9]")]
    known: list[tuple[str, bytes]] = []
    doubts = []
    for path in (home / STORE, *sorted(earlier)):
        try:
            checked = check_store(path)
        except sqlite3.Error, OSError, UnicodeDecodeError:
            doubts.append(f"{path} was missing or unreadable")
            continue
        known += merge_revocations(checked.usable).items()
        if checked.set_aside:  # The damage may be in the key, so any row may have been one.
            doubts.append(f"{path} had damaged rows")
        elif not checked.usable:
            doubts.append(f"{path} was empty")
    merged = merge_revocations([*check_store(staging / STORE).usable, *known])
    rows: list[tuple[str, bytes | None]] = list(merged.items())
    with closing(Store(staging / STORE)) as store:
        trio.run(store.commit, rows)
    return doubts[0] if doubts else ""
