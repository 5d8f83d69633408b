"""Gives one copy of a resident program the sole use of its folder, and deletes that folder.

A worker ends its program when the daemon dies. If the worker is killed too, processes can remain.
The next run finds them by a mark in their environment, and kills them. They also inherit a lock,
so that one which has dropped the mark delays the next run instead of running beside it.
"""

import fcntl
import os
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import psutil
import trio

from meshd.base.resident_variables import MARK_VARIABLE
from meshd.host.adapters.owner_files import owner_path
from meshd.host.workers.child.run_folder import RunFolder
from protocols.errors import MeshError

LOCK_WAIT_S = 10.0
"""Time for which a run waits for the processes of an earlier run to end."""

_POLL_S = 0.1
"""Interval between two attempts to end those processes and to take the lock."""


def mark_of(folder: Path) -> str:
    """Return the mark of a program's processes. It differs in a copy of the daemon's home."""
    status = folder.stat()
    return f"{folder.name}:{status.st_dev}:{status.st_ino}"


@asynccontextmanager
async def sole_use(folder: Path) -> AsyncIterator[int]:
    """Create a program's folder, and yield its lock once no earlier process is left.

    Raises:
        MeshError: "command-failed" if such a process cannot be found or killed.
        OSError: If the folder cannot be created.
    """
    lock = _open_lock(folder)
    try:
        mark = mark_of(folder)
        deadline = trio.current_time() + LOCK_WAIT_S
        while await trio.to_thread.run_sync(_kill_marked, mark) or not _try_lock(lock):
            if trio.current_time() > deadline:
                message = f"a process of an earlier run still has {_lock_path(folder)} open"
                raise MeshError("command-failed", f"{message}; kill it, or reboot the node")
            await trio.sleep(_POLL_S)
        try:
            yield lock
        finally:
            with trio.CancelScope(shield=True):
                await trio.to_thread.run_sync(_kill_marked, mark)
    finally:
        os.close(lock)


def create_folder(folder: Path) -> None:
    """Create a program's folder unless it exists, or raise OSError."""
    for each in (folder.parent, folder):
        each.mkdir(mode=0o700, exist_ok=True)


def delete_folder(folder: Path) -> None:
    """Delete a program's folder if it exists, or raise OSError. This blocks on the disk."""
    if folder.exists():
        _kill_marked(mark_of(folder))
        folder.chmod(0o700)
        RunFolder(folder).clear()  # This also deletes what the program has made read-only.
        shutil.rmtree(folder)
    _lock_path(folder).unlink(missing_ok=True)
    owner_path(folder).unlink(missing_ok=True)


def _lock_path(folder: Path) -> Path:
    """Return the lock's file. An open folder would lead the program out of its sandbox."""
    return folder.with_name(f"{folder.name}.lock")


def _open_lock(folder: Path) -> int:
    create_folder(folder)
    return os.open(_lock_path(folder), os.O_RDONLY | os.O_CREAT, 0o600)


def _try_lock(lock: int) -> bool:
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _kill_marked(mark: str) -> bool:
    """Kill the processes that have a program's mark, and return whether there were any."""
    has_found = False
    for pid in psutil.pids():
        with suppress(psutil.Error, OSError):  # It has ended, or is another user's.
            process = psutil.Process(pid)
            if process.environ().get(MARK_VARIABLE) == mark:
                process.kill()
                has_found = True
    return has_found
