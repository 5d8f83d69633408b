"""Copies files, by a reflink where the file system has them, as XFS and Btrfs do.

A reflink shares disk blocks until one side writes to them, so a program that changes its copy
cannot change the original. It does not share the page cache: its reader gets the disk's bytes,
whereas the original may have been verified in memory. Each reflink is therefore compared with its
original. `copy_file_range` is not used, because it makes reflinks without saying so, and is no
cheaper than reading and writing otherwise.
"""

import fcntl
import os
import shutil
import struct
import sys
from typing import BinaryIO

COPY_BYTES = 1 << 20
"""Size of the chunks in which files are copied and compared. A smaller file gets no reflink."""

_FICLONERANGE = 0x4020940D
"""The request of Linux that makes a reflink (ioctl_ficlonerange(2))."""


def append_file(source: BinaryIO, target: BinaryIO) -> None:
    """Append all of a newly opened file to `target`, which must be open for reading too."""
    if not append_reflink(source, target):
        shutil.copyfileobj(source, target, COPY_BYTES)


def append_reflink(source: BinaryIO, target: BinaryIO) -> bool:
    """Append a file as `append_file` does, but only by a reflink, and return whether that worked.

    Otherwise both files are left as they were.
    """
    size = source.seek(0, os.SEEK_END)
    source.seek(0)
    if size < COPY_BYTES or sys.platform != "linux":
        return False
    target.flush()
    start = target.tell()
    try:
        fcntl.ioctl(target, _FICLONERANGE, struct.pack("qQQQ", source.fileno(), 0, size, start))
        if _are_equal(source.fileno(), target.fileno(), start, size):
            target.seek(start + size)
            return True
    except OSError:  # Any real fault of the disk also fails the copy, which then reports it.
        pass
    if os.fstat(target.fileno()).st_size > start:
        target.truncate(start)
    return False


def _are_equal(source: int, target: int, start: int, size: int) -> bool:
    """Return whether `target` has the first `size` bytes of `source` at the offset `start`."""
    return all(
        os.pread(source, COPY_BYTES, offset) == os.pread(target, COPY_BYTES, start + offset)
        for offset in range(0, size, COPY_BYTES)
    )
