"""Copies a file that a program may be changing, and keeps an SQLite database consistent.

A confined program controls these files, so they are opened without following links, and SQLite
never parses them. A database is instead held still with the advisory locks that one of SQLite's
readers would take, as sqlite.org/lockingv3.html and sqlite.org/walformat.html describe.
"""

import fcntl
import os
import stat
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from typing import BinaryIO

COPY_ATTEMPTS = 3
"""Number of times that a changing file is copied before its last copy is accepted."""

LOCK_ATTEMPTS = 2_000
"""Number of attempts, 1 ms apart, to take a database's lock between two of its commits."""

SQLITE_MAGIC = b"SQLite format 3\0"
"""The first bytes of every SQLite database."""

SHARED_LOCK = (510, 0x40000002)
"""The length and offset of the bytes of a database whose lock keeps commits out of that file."""

CHECKPOINT_LOCK = (1, 123)
"""The length and offset of the byte of a `-shm` file whose lock holds back checkpoints."""

WAL_HEADER_BYTES = 32
"""Size of the header of a write-ahead log, which changes whenever the log starts over."""


def copy_live_file(folder: int, name: str, copy: Callable[[str, BinaryIO], None]) -> bool:
    """Pass a file to `copy`, together with its journal or log if it is an SQLite database.

    Args:
        folder: The descriptor of the file's folder.

    Returns:
        Whether one of the attempts gave a copy as of one instant.
    """
    return any(_copy_once(folder, name, copy) for _ in range(COPY_ATTEMPTS))


def _copy_once(folder: int, name: str, copy: Callable[[str, BinaryIO], None]) -> bool:
    with ExitStack() as held:
        main = held.enter_context(_open(folder, name))
        files = {name: main}
        is_locked = False
        if is_database(main):
            is_locked = _lock(main, *SHARED_LOCK)
            with suppress(FileNotFoundError):
                index = held.enter_context(_open(folder, f"{name}-shm"))
                is_locked &= _lock(index, *CHECKPOINT_LOCK)
        before = {name: _version(main, is_log=False)}
        for other in (f"{name}-wal", f"{name}-journal") if is_database(main) else ():
            with suppress(FileNotFoundError):
                files[other] = held.enter_context(_open(folder, other))
                before[other] = _version(files[other], is_log=is_locked)
        for each, file in files.items():
            copy(each, file)
        return all(
            before[each] == _version(file, is_log=is_locked and file is not main)
            for each, file in files.items()
        )


def is_database(file: BinaryIO) -> bool:
    """Return whether a file is an SQLite database."""
    return os.pread(file.fileno(), len(SQLITE_MAGIC), 0) == SQLITE_MAGIC


def _open(folder: int, name: str) -> BinaryIO:
    flags = os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK
    descriptor = os.open(name, flags, dir_fd=folder)
    if not stat.S_ISREG(os.fstat(descriptor).st_mode):
        os.close(descriptor)
        raise FileNotFoundError(name)
    return os.fdopen(descriptor, "rb")


def _lock(file: BinaryIO, length: int, offset: int) -> bool:
    for _ in range(LOCK_ATTEMPTS):
        with suppress(BlockingIOError, PermissionError):
            fcntl.lockf(file, fcntl.LOCK_SH | fcntl.LOCK_NB, length, offset)
            return True
        time.sleep(0.001)
    return False


def _version(file: BinaryIO, *, is_log: bool) -> object:
    """Return a value that changes if a copy of the file may be torn. A log may grow meanwhile."""
    if is_log:
        return os.pread(file.fileno(), WAL_HEADER_BYTES, 0)
    status = os.fstat(file.fileno())
    return status.st_size, status.st_mtime_ns, status.st_ctime_ns
