"""The declared restore, which makes an old copy of a node's store safe to start from.

Nothing on a disk reveals that it is a backup, so its operator has to say so, as with etcd's restore
command. Each kind of row declares, as its `RowPolicy`, what that does with it.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from meshd.core import Persist
from meshd.core.folder_owner import FolderOwner
from meshd.core.rows import RowPolicy, prefix_of
from meshd.network.gossip.sky_manifests import FIRST_MANIFEST_ROW
from meshd.network.letters.mailbox import StoredLetter
from meshd.network.letters.restored import after_restore
from meshd.node.stored_rows import check_rows, row_kinds
from meshd.scheduler.recovery.restored_rows import RESTORED_ROW, restore_jobs
from meshd.scheduler.residents.copy_rows import reattach_folders
from protocols.types import Instant, JobId, NodeId


@dataclass(frozen=True, slots=True)
class Restoration:
    """The outcome of declaring that a store has been restored."""

    changes: dict[str, bytes | None]
    """The rows to write in one commit before the node starts. None deletes a row."""
    letters: list[StoredLetter]
    """The letters that may be read again."""
    jobs: list[JobId]
    """The node's unfinished jobs, which are "unknown" until a guardian reports on them."""


def declare_restored(
    rows: Mapping[str, bytes], now: Instant, me: NodeId, folders: Iterable[FolderOwner] = ()
) -> Restoration:
    """Return what must change in the store of a stopped node that has gone back in time.

    Declaring it twice is harmless. Unreadable rows are quarantined, as they are at a start.

    Args:
        rows: All rows of the store.
        now: The mission time of the restore.
        me: The id of the node.
        folders: The owners of the resident programs' folders that the node has.
    """
    checked = check_rows(tuple(rows.items()))
    usable = dict(checked.usable)
    quarantine = {each.key: each.value for each in checked.effects if isinstance(each, Persist)}
    letter_changes, letters = after_restore(usable)
    job_changes, jobs = restore_jobs(usable, now, me)
    # Gossip takes back any manifest of the sky that the node has signed before this time.
    dates = dict.fromkeys(
        (RESTORED_ROW.prefix, FIRST_MANIFEST_ROW.prefix), str(max(1, now)).encode()
    )
    changes = {**letter_changes, **job_changes, **reattach_folders(usable, folders), **dates}
    assert all(row_kinds()[prefix_of(key)].policy is RowPolicy.REWRITTEN for key in changes)
    return Restoration(quarantine | changes, letters, jobs)
