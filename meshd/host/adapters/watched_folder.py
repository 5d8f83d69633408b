"""Lists a folder that programs write files into, and reads a file only if it is complete."""

import ctypes
import fcntl
import os
import signal
import stat
import sys
from collections.abc import Generator, Iterable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from meshd.host.adapters.atomic_file import fsync_path
from protocols.cid import Hasher
from protocols.errors import InputError, MeshError
from protocols.types import Cid

BEING_WRITTEN = "being-written"
"""The code of a file that has changed lately, or that a program has open for writing."""

READ_BYTES = 1 << 20
"""Size of the chunks in which a file is read."""

DELEGATING_TYPES = frozenset((0x6969, 0x517B, 0xFF534D42, 0xFE534D42))
"""The `statfs` types of NFS and SMB, which refuse a lease unless their server has granted one."""


class FileVersion(NamedTuple):
    """The attributes by which a change to a file is noticed."""

    size: int
    modified_ns: int
    changed_ns: int
    """The ctime, which changes even if a writer restores the time of modification."""
    inode: int

    @classmethod
    def of(cls, status: os.stat_result) -> FileVersion:
        return cls(status.st_size, status.st_mtime_ns, status.st_ctime_ns, status.st_ino)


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
    try:
        if not entry.is_file(follow_symlinks=False):
            return _unreadable("it is a link, a pipe or a device, not a regular file")
        return FileVersion.of(entry.stat(follow_symlinks=False))
    except FileNotFoundError:
        return None
    except OSError as error:
        return _unreadable(error.strerror)


def current_version(path: Path) -> FileVersion:
    """Return the version that a file has now, or raise InputError "unreadable-file"."""
    try:
        return FileVersion.of(path.lstat())
    except OSError as error:
        raise _unreadable(error.strerror) from None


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


def read_leading(files: Iterable[tuple[Path, FileVersion]]) -> list[bytes]:
    """Return the contents of small files, up to the first for which `read_complete` fails."""
    contents = []
    with suppress(MeshError):
        for path, version in files:
            contents.append(b"".join(read_complete(path, version)))
    return contents


def hash_complete(path: Path, version: FileVersion) -> Cid:
    """Return the content id of one version of a file. This fails as `read_complete` does."""
    hasher = Hasher()
    for chunk in read_complete(path, version):
        hasher.update(chunk)
    return hasher.cid()


def check_deletable(path: Path) -> None:
    """Raise MeshError "unwritable-file" if the folder of a file may not be changed."""
    if not os.access(path.parent, os.W_OK):
        raise _undeletable("its folder is not writable")


def delete_version(path: Path, version: FileVersion) -> None:
    """Delete one version of a file, so that it does not come back after a loss of power.

    Raises:
        MeshError: "being-written" if the file has changed or is absent, as it is while its disk is
            not mounted; or "unwritable-file" if it cannot be deleted.
    """
    _unlink_version(path, version)
    _sync_folder(path.parent)


def delete_versions(files: Iterable[tuple[Path, FileVersion]]) -> set[Path]:
    """Delete files as `delete_version` does, with one sync per folder, and return those deleted."""
    deleted = set()
    for path, version in files:
        with suppress(MeshError):
            _unlink_version(path, version)
            deleted.add(path)
    for folder in sorted({path.parent for path in deleted}):
        _sync_folder(folder)
    return deleted


def _unlink_version(path: Path, version: FileVersion) -> None:
    try:
        if FileVersion.of(path.lstat()) != version:
            raise MeshError(BEING_WRITTEN, "it changed after it was read")
        path.unlink()
    except FileNotFoundError:
        raise MeshError(BEING_WRITTEN, "it has just been renamed or deleted") from None
    except OSError as error:
        raise _undeletable(error.strerror) from None


def _sync_folder(folder: Path) -> None:
    with suppress(OSError):  # Some file systems cannot sync a folder.
        fsync_path(folder)


def _check_complete(file: int, version: FileVersion) -> None:
    if _has_writer(file):
        raise MeshError(BEING_WRITTEN, "a program has it open for writing")
    if FileVersion.of(os.fstat(file)) != version:
        raise MeshError(BEING_WRITTEN, "it changed while it was read")


def _has_writer(file: int) -> bool:
    """Return whether some process is known to have a file open for writing.

    Linux refuses a read lease on such a file. It cannot tell for another user's file, or on a file
    system without leases. On NFS and SMB a refusal proves nothing, so `/proc` is searched.
    """
    if sys.platform != "linux":
        return False
    try:
        # A writer that opens the file during the lease causes a signal, by default a fatal one.
        fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_RDLCK)
        fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_UNLCK)
    except BlockingIOError:
        return _file_system_type(file) not in DELEGATING_TYPES or _has_local_writer(file)
    except OSError:
        return False
    return False


def _file_system_type(file: int) -> int:
    """Return the `f_type` of an open file's file system, which `os.fstatvfs` leaves out."""
    status = (ctypes.c_ulong * 32)()  # A `struct statfs` is shorter, and starts with the type.
    ctypes.CDLL(None).fstatfs(file, status)
    return int(status[0]) & 0xFFFF_FFFF


def _has_local_writer(file: int) -> bool:
    """Return whether a process that this user may inspect has a file open for writing."""
    own = Path(f"/proc/self/fd/{file}")
    if not own.is_symlink():
        return False
    path = own.readlink()
    for process in filter(lambda each: each.name.isdigit(), Path("/proc").iterdir()):
        with suppress(OSError):
            for link in (process / "fd").iterdir():
                with suppress(OSError):  # The mode of the link is that in which the file is open.
                    if link.lstat().st_mode & stat.S_IWUSR and link.readlink() == path:
                        return True
    return False


def _undeletable(reason: str | None) -> MeshError:
    return MeshError("unwritable-file", f"it is published, but cannot be deleted: {reason}")


def _unreadable(reason: str | None) -> InputError:
    return InputError("unreadable-file", f"it cannot be read: {reason}")
