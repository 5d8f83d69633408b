"""Checks free disk space, so that a daemon refuses new work shortly before its disk is full."""

import os
import sys
from contextlib import suppress
from pathlib import Path

from meshd.base.units import BLOCK_BYTES
from protocols.bounds import BLOB_BYTES_MAX
from protocols.errors import InputError, MeshError

ROWS_RESERVE_BYTES = 1 << 20
"""Free space that new letters and jobs must leave, so that accepted ones can still complete."""

BLOBS_RESERVE_BYTES = 6 << 20
"""Free space that blobs must leave, for the store's rows, and for a log that has no reserve."""

BLOBS_SHARE_BYTES_MIN = 2 << 30
"""Lower bound on the default capacity of the blob store."""

INODES_RESERVE = 32
"""Number of free inodes below which a disk takes no new files. One run needs several."""

_SPECULATION_MAX = 4
"""Multiple of a file's size up to which XFS may allocate blocks in case the file grows."""

_BLOCK_BYTES_MAX = 1 << 16
"""Largest block size that is believed. ZFS and NFS report more, but store small files in less."""


def free_bytes(folder: Path) -> int:
    """Return the space for new files on a folder's file system, which is 0 without inodes."""
    with suppress(OSError):
        disk = os.statvfs(folder)
        if disk.f_files and disk.f_favail < INODES_RESERVE:  # Btrfs has no limit, and reports 0.
            return 0
    return growth_bytes(folder)


def growth_bytes(folder: Path) -> int:
    """Return the space by which existing files can grow, or `sys.maxsize` if it is unknown."""
    try:
        disk = os.statvfs(folder)
    except OSError:
        return sys.maxsize
    return disk.f_bavail * disk.f_frsize if disk.f_blocks else sys.maxsize


def block_bytes(folder: Path) -> int:
    """Return the unit in which a folder's file system allocates space, but at least 4 KiB."""
    with suppress(OSError):
        if BLOCK_BYTES < (size := os.statvfs(folder).f_frsize) <= _BLOCK_BYTES_MAX:
            return size
    return BLOCK_BYTES


def allocated_bytes(path: Path | str) -> int:
    """Return the disk space of one file or folder without its content, or 0 if it is not there."""
    try:
        return os.lstat(path).st_blocks * 512
    except OSError:
        return 0


def used_bytes(status: os.stat_result) -> int:
    """Return the disk space that a file's writer has asked for.

    Blocks beyond the file's end do not count, as XFS takes them back when it needs them, unless
    there are so many that the writer must have reserved them with fallocate(2).
    """
    allocated = status.st_blocks * 512
    needed = -(-status.st_size // BLOCK_BYTES) * BLOCK_BYTES
    return min(allocated, needed) if allocated <= _SPECULATION_MAX * needed else allocated


def blobs_share_bytes(folder: Path) -> int:
    """Return the default capacity of a blob store: half the space that would be free without it.

    The result is at least `BLOBS_SHARE_BYTES_MIN`.
    """
    held = 0
    with suppress(OSError):  # the blob store reports an unusable folder itself
        held = sum(map(allocated_bytes, (*folder.glob("*"), *folder.glob("partial/*"))))
    return max(BLOBS_SHARE_BYTES_MIN, (growth_bytes(folder.parent) + held) // 2)


def check_space(folder: Path, size: int = 0) -> None:
    """Check that `size` more bytes of rows fit on a folder's disk, in addition to the reserve.

    Raises:
        MeshError: "disk-full" if they do not fit.
    """
    if growth_bytes(folder) < size + ROWS_RESERVE_BYTES:
        raise disk_full(folder)


def disk_full(folder: Path) -> MeshError:
    """Return the "disk-full" error for the disk that holds `folder`."""
    return MeshError("disk-full", f"the disk of {folder} is full; free some space there")


def blob_too_large(size_max: int) -> InputError:
    """Return the error for a blob larger than `size_max`, with advice that suits that limit."""
    advice = (
        "`meshd blob put` can cut it into parts"
        if size_max == BLOB_BYTES_MAX
        else "raise --blobs-max-mb"
    )
    return InputError("blob-too-large", f"the blob is larger than {size_max} bytes; {advice}")
