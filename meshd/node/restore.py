"""The declared restore, which makes an old copy of a node's store safe to start from.

Nothing on a disk reveals that it is a backup, so its operator has to say so, as with etcd's restore
command. `ROW_POLICIES` records what that does with each kind of row.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import Enum, auto

from meshd.core import Persist
from meshd.network.gossip.sky_manifests import FIRST_MANIFEST_ROW
from meshd.network.letters.mailbox import StoredLetter
from meshd.network.letters.restored import after_restore
from meshd.node.stored_rows import check_rows
from meshd.scheduler.jobs.restored_rows import RESTORED_ROW, restore_jobs
from protocols.types import Instant, JobId, NodeId


class RowPolicy(Enum):
    """The treatment of one kind of row in a declared restore, and the reason why it is safe."""

    DATA = auto()
    """The row is kept, because it is the data or a setting that the backup is meant to save."""
    FACT = auto()
    """The row is kept, because it records something that later events cannot undo."""
    SOFT_STATE = auto()
    """The row is kept, and other nodes or new measurements correct it, as after a long absence."""
    REPEATED = auto()
    """The row is kept and its work is done again, which the receiver deduplicates."""
    REWRITTEN = auto()
    """The row may be changed or deleted, because its old value could break a promise."""


ROW_POLICIES: dict[RowPolicy, tuple[str, ...]] = {
    RowPolicy.DATA: (
        *("file/", "original/", "other-holder/", "foreign-file/", "blob/", "set-aside/"),
        "removed-output/",
        *("standing-job/", "standing-result/", "standing-order/"),
        *("standing/", "bootstrap/", "bootstrap-older/", "own-certificate"),
    ),
    RowPolicy.FACT: (
        *("usage/", "expired/", "departed/", "remover/", "joined/", "expired-orders"),
        "revoked/",
    ),
    RowPolicy.SOFT_STATE: (
        *("sequence", "kept/", "sky/", "site/", "caller/", "steady-clock", "craft", "vacated/"),
        *("listed/", "listing/", "listing-excluded/", "problems", "health/", "standing-member/"),
    ),
    RowPolicy.REPEATED: (
        *("custody/", "renewal/", "removal/", "output-removal/", "publication/"),
        *("standing-task/", "standing-processed/"),
    ),
    RowPolicy.REWRITTEN: (
        *("guard/", "job/", "shard/", "result/", "service/", "restored-job/"),
        *("letter/", "letter-count", "mail/", "mail-early/", "mail-taken/", "mail-stream/"),
        *("mail-epochs/", "letter-epoch", "letter-count-restored", "first-manifest", "restored"),
    ),
}
"""The keys and key prefixes of all kinds of row, by what a declared restore does with them."""


@dataclass(frozen=True, slots=True)
class Restoration:
    """The outcome of declaring that a store has been restored."""

    changes: dict[str, bytes | None]
    """The rows to write in one commit before the node starts. None deletes a row."""
    letters: list[StoredLetter]
    """The letters that may be read again."""
    jobs: list[JobId]
    """The node's unfinished jobs, which are "unknown" until a guardian reports on them."""


def declare_restored(rows: Mapping[str, bytes], now: Instant, me: NodeId) -> Restoration:
    """Return what must change in the store of a stopped node that has gone back in time.

    Declaring it twice is harmless. Unreadable rows are quarantined, as they are at a start.

    Args:
        rows: All rows of the store.
        now: The mission time of the restore.
        me: The id of the node.
    """
    checked = check_rows(tuple(rows.items()))
    usable = dict(checked.usable)
    quarantine = {each.key: each.value for each in checked.effects if isinstance(each, Persist)}
    letter_changes, letters = after_restore(usable)
    job_changes, jobs = restore_jobs(usable, now, me)
    # Gossip takes back any manifest of the sky that the node has signed before this time.
    dates = dict.fromkeys((RESTORED_ROW, FIRST_MANIFEST_ROW), str(max(1, now)).encode())
    return Restoration({**quarantine, **letter_changes, **job_changes, **dates}, letters, jobs)
