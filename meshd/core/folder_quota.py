"""Decides when the folder of a resident program has taken too much space.

A daemon's worker and the simulator each measure the folder and its disk, and apply this rule.
"""

import msgspec
from msgspec.structs import replace

from meshd.core.shard_runs import RunShard
from meshd.core.storage import FREE_BYTES_MIN
from protocols.errors import MeshError
from protocols.jobspec import SCRATCH_MB

SCRATCH_BYTES_PER_FILE = 16_384
"""Amount of scratch space for which a program may create one file or folder, as in ext4."""

FILES_MIN = 1_000
"""Number of files and folders that a program may create however small its scratch space is."""

LAST_FREE_BYTES = 2 * FREE_BYTES_MIN
"""Free space that a program must leave on its disk, so that its node does not become sick."""

SPACE_CODES = ("scratch-limit", "disk-full")
"""The codes of a program that has been ended for the space that it takes."""


class FolderUse(msgspec.Struct, frozen=True, array_like=True):
    """A number of files and folders, and their disk space in bytes."""

    files: int = 0
    size: int = 0

    def plus(self, other: FolderUse) -> FolderUse:
        return FolderUse(self.files + other.files, self.size + other.size)

    def beyond(self, other: FolderUse) -> FolderUse:
        """Return the amounts by which this use exceeds another, which are never negative."""
        return FolderUse(max(0, self.files - other.files), max(0, self.size - other.size))


class FolderAccount(msgspec.Struct, frozen=True, array_like=True):
    """The facts about a program's folder that its node keeps from one run to the next."""

    before_trial: FolderUse | None = None
    """The use when an update first started, until that is proven or rolled back."""
    leftover: FolderUse = FolderUse()
    """The use that rolled-back updates have added, which does not count towards the limit."""
    has_filled_disk: bool = False
    """Whether the present version was ended for filling the disk, which has been full since."""

    def at_start(self, use: FolderUse, free_bytes: int, *, is_trial: bool) -> FolderAccount:
        """Return the account for a run that finds this use and this free space.

        Args:
            is_trial: Whether the run is of an update that may still be rolled back.
        """
        before = use if self.before_trial is None else self.before_trial
        leftover = self.leftover if is_trial else self.leftover.plus(use.beyond(before))
        return FolderAccount(
            before_trial=before if is_trial else None,
            leftover=FolderUse(min(leftover.files, use.files), min(leftover.size, use.size)),
            has_filled_disk=self.has_filled_disk and free_bytes < 2 * LAST_FREE_BYTES,
        )

    def after_proof(self) -> FolderAccount:
        """Return the account in which the files of an update that is now proven are its own."""
        return replace(self, before_trial=None)


NEW_ACCOUNT = FolderAccount()
"""The account of a program that has not run yet."""


class FolderQuota:
    """Checks one run of a program against the limit of its folder, and against its disk.

    A run may start with up to twice its limit, so that it can delete files after it was ended for
    them. Its folder must not grow until it is within the limit again.

    A program has filled the disk if less than `LAST_FREE_BYTES` are free, and it has itself taken
    most of the space that has gone since twice as much was last free. So it is not ended for what
    another writer, or an earlier version, has done.
    """

    def __init__(self, shard: RunShard, account: FolderAccount) -> None:
        self._limit = scratch_limit(shard)
        self._account = account
        self._tolerated_share = 2.0
        self._baseline: tuple[int, int] | None = None
        """The program's size and the free space, at the latest check that found room."""

    def check(self, use: FolderUse, free_bytes: int, scratch_bytes: int = 0) -> None:
        """Check a measurement. The first one must precede the start of the process.

        Args:
            free_bytes: The free space on the folder's disk, read before the folder was measured.
            scratch_bytes: The space that the program's temporary files take on the same disk.

        Raises:
            MeshError: "scratch-limit" or "disk-full" if the program must be ended.
        """
        self._check_disk(use.size + scratch_bytes, free_bytes)
        own = use.beyond(self._account.leftover)
        share = max(own.size / self._limit.size, own.files / self._limit.files)
        if share > self._tolerated_share:
            message = (
                f"its folder holds {own.size / (1 << 20):.1f} MB in {own.files} files, and its "
                f"limit is {self._limit.size >> 20} MB and {self._limit.files} files; update it "
                "with a larger --folder-size, or remove it"
            )
            raise MeshError("scratch-limit", message)
        self._tolerated_share = max(1.0, share)

    def _check_disk(self, size: int, free_bytes: int) -> None:
        is_on_probation = self._baseline is None and self._account.has_filled_disk
        if free_bytes >= 2 * LAST_FREE_BYTES or is_on_probation:
            self._baseline = (size, free_bytes)
        elif free_bytes < LAST_FREE_BYTES and self._baseline is not None:
            size_then, free_then = self._baseline
            if 2 * (size - size_then) > max(0, free_then - free_bytes):
                message = (
                    f"it has filled the node's disk, where its files take {size / (1 << 20):.1f} "
                    "MB; update it with a version that deletes files, or remove it"
                )
                raise MeshError("disk-full", message)


def scratch_limit(shard: RunShard) -> FolderUse:
    """Return the limit of a program's scratch space, which is also that of a lasting folder."""
    default = max(SCRATCH_MB << 20, shard.output_bytes_max + shard.memory_bytes)
    size = shard.scratch_bytes_max or default
    return FolderUse(max(FILES_MIN, size // SCRATCH_BYTES_PER_FILE), size)
