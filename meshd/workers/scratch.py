"""Creates temporary folders that are cleaned up even if their process is killed."""

from __future__ import annotations

import contextlib
import fcntl
import os
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

YOUNG_S = 60.0
"""Minimum age of a scratch folder before it is swept; a newer one may not be locked yet."""


@contextlib.contextmanager
def scratch_folder(name: str, root: Path | None = None) -> Iterator[Path]:
    """Create a private temporary folder, and remove it on exit.

    The folder is locked with `flock`, which the kernel releases when the process dies. Old unlocked
    folders with the same prefix were left by killed processes, and are removed first.

    Args:
        name: The prefix of the folder's name.
        root: The parent folder; by default the system's temporary directory.
    """
    folder = Path(tempfile.mkdtemp(prefix=f"{name}-", dir=root))
    lock = os.open(folder, os.O_RDONLY)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX)
        _sweep(name, folder)
        yield folder
    finally:
        shutil.rmtree(folder, ignore_errors=True)
        os.close(lock)


def _sweep(name: str, ours: Path) -> None:
    """Remove unlocked folders with this prefix that are at least `YOUNG_S` older than `ours`."""
    before = ours.stat().st_mtime - YOUNG_S
    for folder in ours.parent.glob(f"{name}-*"):
        with contextlib.suppress(OSError):  # owned by another user, already removed, or locked
            if folder.is_symlink() or folder.stat().st_mtime > before:
                continue
            lock = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                shutil.rmtree(folder, ignore_errors=True)
            finally:
                os.close(lock)
