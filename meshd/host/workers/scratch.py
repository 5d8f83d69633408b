"""Creates temporary folders that are cleaned up even if their process is killed."""

import contextlib
import fcntl
import os
import shutil
import tempfile
from collections.abc import Iterator
from pathlib import Path

YOUNG_S = 60.0
"""Minimum age of a scratch folder before it is swept; a newer one may not be locked yet."""

MEMORY_ROOT = "/dev/shm"
"""The file system in memory that Linux offers to every user."""

_ATTEMPTS_MAX = 3
"""Maximum number of attempts to create a folder in a parent that other daemons may remove."""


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
        with contextlib.suppress(RecursionError):  # a job has left a very deep tree
            shutil.rmtree(folder, ignore_errors=True)
        os.close(lock)


def jobs_folders() -> list[Path]:
    """Return the folders below which this user's daemons run jobs, starting with this daemon's.

    All daemons share one parent folder, so that the sandbox can hide all their jobs at once.
    """
    folders = map(_jobs_folder, (tempfile.gettempdir(), "/tmp", MEMORY_ROOT))
    return [folder for folder in folders if not folder.is_symlink()]


def _jobs_folder(root: str) -> Path:
    return Path(root, f"meshd-jobs-{os.geteuid()}")


@contextlib.contextmanager
def shared_scratch_folder(name: str) -> Iterator[Path]:
    """Create a `scratch_folder` in the first of `jobs_folders`, which its last user removes.

    If another user has taken that folder's name, the system's temporary directory is used instead.
    """
    with contextlib.ExitStack() as cleanup:
        folder = _enter_shared(cleanup, name, _jobs_folder(tempfile.gettempdir()))
        yield folder or cleanup.enter_context(scratch_folder(name))


@contextlib.contextmanager
def memory_scratch_folder(name: str) -> Iterator[Path | None]:
    """Create a `scratch_folder` in the one of `jobs_folders` that is in memory, or yield None.

    Do this before any job starts, because a sandbox can hide only a folder that exists.
    """
    with contextlib.ExitStack() as cleanup:
        yield _enter_shared(cleanup, name, _jobs_folder(MEMORY_ROOT))


def _enter_shared(cleanup: contextlib.ExitStack, name: str, parent: Path) -> Path | None:
    """Create a `scratch_folder` in a shared parent, or return None if that is not private."""
    for _ in range(_ATTEMPTS_MAX):
        with contextlib.suppress(OSError):  # another daemon has just removed the empty parent
            parent.mkdir(mode=0o700, exist_ok=True)
            status = parent.lstat()
            if status.st_uid != os.geteuid() or status.st_mode & 0o077:
                return None
            cleanup.callback(_remove_if_empty, parent)
            return cleanup.enter_context(scratch_folder(name, parent))
    return None


def _remove_if_empty(folder: Path) -> None:
    with contextlib.suppress(OSError):
        folder.rmdir()


def _sweep(name: str, ours: Path) -> None:
    """Remove unlocked folders with this prefix that are at least `YOUNG_S` older than `ours`."""
    before = ours.stat().st_mtime - YOUNG_S
    for folder in ours.parent.glob(f"{name}-*"):
        # The folder may be another user's, already removed, locked, or too deep to remove.
        with contextlib.suppress(OSError, RecursionError):
            if folder.is_symlink() or folder.stat().st_mtime > before:
                continue
            lock = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
            try:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                shutil.rmtree(folder, ignore_errors=True)
            finally:
                os.close(lock)
