"""Lists a folder that programs write files into, and reads a file only if it is complete."""

from __future__ import annotations

import fcntl
import os
import signal
import sys
from collections.abc import Generator
from pathlib import Path
from typing import NamedTuple

from protocols.errors import InputError, MeshError

BEING_WRITTEN = "being-written"
"""The code of a file that has changed lately, or that a program has open for writing."""

READ_BYTES = 1 << 20
"""Size of the chunks in which a file is read."""


class FileVersion(NamedTuple):
    """The attributes by which a change to a file is noticed."""

    size: int
    modified_ns: int

    @classmethod
    def of(cls, status: os.stat_result) -> FileVersion:
        return cls(status.st_size, status.st_mtime_ns)


def scan_folder(folder: Path) -> dict[str, FileVersion | MeshError]:
    """Return every entry under a folder by its relative path, without following links.

    A regular file has its version. Anything else, and a folder that cannot be listed, has the error
    that says why it cannot be read. The path of the folder itself is ".".
    """
    entries: dict[str, FileVersion | MeshError] = {}
    prefixes = [""]
    while prefixes:
        prefix = prefixes.pop()
        try:
            with os.scandir(folder / prefix) as listing:
                for entry in listing:
                    if entry.is_dir(follow_symlinks=False):
                        prefixes.append(f"{prefix}{entry.name}/")
                    elif (version := _version_of(entry)) is not None:
                        entries[prefix + entry.name] = version
        except OSError as error:
            entries[prefix.rstrip("/") or "."] = _unreadable(error.strerror)
    return entries


def _version_of(entry: os.DirEntry[str]) -> FileVersion | MeshError | None:
    if not entry.is_file(follow_symlinks=False):
        return _unreadable("it is a link, a pipe or a device, not a regular file")
    try:
        return FileVersion.of(entry.stat(follow_symlinks=False))
    except FileNotFoundError:
        return None


def read_complete(path: Path, version: FileVersion) -> Generator[bytes]:
    """Yield the content of one version of a file.

    Raises:
        MeshError: "being-written", before the first chunk or after the last, if the file has
            changed or is open for writing; or "unreadable-file".
    """
    try:
        with os.fdopen(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:
            _check_complete(file.fileno(), version)
            while chunk := file.read(READ_BYTES):
                yield chunk
            _check_complete(file.fileno(), version)
    except FileNotFoundError:
        raise MeshError(BEING_WRITTEN, "it has just been renamed or deleted") from None
    except OSError as error:
        raise _unreadable(error.strerror) from None


def delete_version(path: Path, version: FileVersion) -> None:
    """Delete a file, unless it has changed since it had this version.

    Raises:
        MeshError: "unwritable-file" if it cannot be deleted.
    """
    try:
        if FileVersion.of(path.lstat()) == version:
            path.unlink()
    except FileNotFoundError:
        return
    except OSError as error:
        message = f"it is published, but cannot be deleted: {error.strerror}"
        raise MeshError("unwritable-file", message) from None


def _check_complete(file: int, version: FileVersion) -> None:
    if _has_writer(file):
        raise MeshError(BEING_WRITTEN, "a program has it open for writing")
    if FileVersion.of(os.fstat(file)) != version:
        raise MeshError(BEING_WRITTEN, "it changed while it was read")


def _has_writer(file: int) -> bool:
    """Return whether some process is known to have a file open for writing.

    Linux refuses a read lease on such a file. It cannot tell for another user's file, or on a file
    system without leases.
    """
    if sys.platform != "linux":
        return False
    try:
        # A writer that opens the file during the lease causes a signal, by default a fatal one.
        fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_RDLCK)
        fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_UNLCK)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False


def _unreadable(reason: str | None) -> InputError:
    return InputError("unreadable-file", f"it cannot be read: {reason}")
