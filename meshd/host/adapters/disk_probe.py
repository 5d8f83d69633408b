"""Probes a disk with the smallest write that has to reach it."""

import os
from contextlib import suppress
from pathlib import Path

from meshd.host.adapters.atomic_file import fsync_path
from meshd.host.adapters.disk_space import free_bytes


def probe_disk(folder: Path) -> int:
    """Make a new modification time of a folder durable, and return the free space on its disk.

    This needs no free space, and blocks for as long as the disk hangs. Errors are left for the next
    commit to find, which can tell what they mean.
    """
    with suppress(OSError):
        os.utime(folder)
        fsync_path(folder)
    return free_bytes(folder)
