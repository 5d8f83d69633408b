"""Copies files into a private folder and hashes them on the way, for backups and restores."""

import errno
import os
import signal
import sqlite3
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO

from meshd.host.adapters.atomic_file import fsync_path
from meshd.host.adapters.disk_space import BLOBS_RESERVE_BYTES, disk_full, free_bytes
from meshd.host.adapters.store import error_name
from meshd.host.backup.manifest import BackupFile
from protocols.cid import Hasher
from protocols.errors import MeshError

CHUNK_BYTES = 1 << 20
"""Size of the chunks in which a file is copied."""

STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
"""The signals with which a user or a service manager ends a command."""

OnProgress = Callable[[int, int], None]
"""A callback that receives the number of bytes copied, and the number expected so far."""


class FileCopier:
    """Writes owner-only files below one folder, and reports its progress."""

    def __init__(self, folder: Path, on_progress: OnProgress) -> None:
        self.folder = folder
        self._on_progress = on_progress
        self._done = 0
        self._total = 0

    def expect(self, size: int) -> None:
        """Announce that `size` more bytes will be copied.

        Raises:
            MeshError: "disk-full" if they would take the reserve of a daemon on the same disk.
        """
        self._total += size
        needed = size + BLOBS_RESERVE_BYTES
        if (free := free_bytes(self.folder)) < needed:
            message = (
                f"the disk of {self.folder.parent} has {free:,} bytes free, and {needed:,} are "
                "needed; free some space there, or choose another disk"
            )
            raise MeshError("disk-full", message)

    def advance(self, size: int) -> None:
        """Report that `size` more bytes have been copied."""
        self._done += size
        self._on_progress(self._done, max(self._done, self._total))

    def measure(
        self, source: BinaryIO, copy: BinaryIO | None = None, size_max: int = sys.maxsize
    ) -> BackupFile:
        """Read up to `size_max` bytes, write them to any `copy`, and return their size and hash."""
        hasher = Hasher()
        size = 0
        while chunk := source.read(min(CHUNK_BYTES, size_max - size)):
            hasher.update(chunk)
            size += len(chunk)
            if copy is not None:
                copy.write(chunk)
            self.advance(len(chunk))
        return BackupFile(size, hasher.cid())

    def copy(
        self,
        source: BinaryIO,
        name: str,
        *,
        is_executable: bool = False,
        size_max: int = sys.maxsize,
    ) -> BackupFile:
        """Write a file at the relative path `name`. It is durable only after `sync`."""
        for parent in reversed(Path(name).parents[:-1]):
            (self.folder / parent).mkdir(mode=0o700, exist_ok=True)
        flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC
        descriptor = os.open(self.folder / name, flags, 0o700 if is_executable else 0o600)
        with os.fdopen(descriptor, "wb") as copy:
            found = self.measure(source, copy, size_max)
        return BackupFile(found.size, found.cid, is_executable)

    def sync(self) -> None:
        """Flush the folder and everything in it to the disk."""
        for path in (*self.folder.rglob("*"), self.folder):
            if not path.is_symlink():
                fsync_path(path)
            self.advance(0)


@contextmanager
def explaining_errors(action: str, target: Path) -> Iterator[None]:
    """Turn errors of the disk and of SQLite into "disk-full" at `target`, or "copy-failed"."""
    try:
        yield
    except (OSError, sqlite3.Error) as error:
        is_full = getattr(error, "errno", 0) in (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)
        if is_full or error_name(error) in ("SQLITE_FULL", "SQLITE_IOERR_WRITE"):
            raise disk_full(target) from error
        advice = "check the paths, their permissions and both disks, and try again"
        raise MeshError("copy-failed", f"cannot {action}: {error}; {advice}") from error


@contextmanager
def handling_stop_signals(handler: Callable[..., object] | signal.Handlers) -> Iterator[None]:
    """Use `handler` for those of `STOP_SIGNALS` that are not ignored, while the block runs."""
    is_main = threading.current_thread() is threading.main_thread()
    heeded = [each for each in STOP_SIGNALS if is_main and signal.getsignal(each) != signal.SIG_IGN]
    before = {each: signal.signal(each, handler) for each in heeded}
    try:
        yield
    finally:
        for each, earlier in before.items():
            signal.signal(each, earlier)
