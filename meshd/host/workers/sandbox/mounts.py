"""Hides folders and makes others read-only in a private mount namespace, as bubblewrap does.

A hidden folder is covered with an empty, read-only tmpfs. A folder inside it can be shown again
with a bind mount. See mount_namespaces(7) and user_namespaces(7).
"""

from __future__ import annotations

import errno
import fcntl
import os
import socket
import struct
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Literal, NamedTuple, TypeAlias

from meshd.host.workers.sandbox.syscalls import call

Namespace: TypeAlias = Literal["mount", "user"]
"""How a process gets a mount namespace: directly, as root can, or within a new user namespace."""

Access: TypeAlias = Literal["hidden", "read-only", "writable"]
"""The access that a process has to a path and to everything below it."""

_CLONE_NEWNS = 0x20000
"""The `unshare` flag for a new mount namespace (linux/sched.h)."""

_CLONE_NEWUSER = 0x10000000
"""The `unshare` flag for a new user namespace (linux/sched.h)."""

_CLONE_NEWNET = 0x40000000
"""The `unshare` flag for a new network namespace (linux/sched.h)."""

_SIOCSIFFLAGS = 0x8914
"""The `ioctl` request that sets the flags of a network interface (netdevice(7))."""

_LOOPBACK_UP = struct.pack("16sH22x", b"lo", 1)
"""A `struct ifreq` that sets IFF_UP on the loopback interface."""

_BIND = 0x1000 | 0x4000
"""The `mount` flags MS_BIND and MS_REC, which bind a folder with the mounts below it."""

_FOLLOW_HOST = 0x80000 | 0x4000
"""The `mount` flags MS_SLAVE and MS_REC: the host's new mounts appear, and ours stay private."""

_REMOUNT_READ_ONLY = 0x20 | 0x1000 | 0x1
"""The `mount` flags MS_REMOUNT, MS_BIND and MS_RDONLY."""

_LOCKED_FLAGS = 0x2 | 0x4 | 0x8
"""The flags nosuid, nodev and noexec, which a remount in a user namespace must preserve."""

_MOUNT_SETATTR = 442
"""The number of the system call `mount_setattr`, which Linux has had since 5.12."""

_AT_FDCWD = -100
"""The descriptor that stands for the working directory (linux/fcntl.h)."""

_AT_RECURSIVE = 0x8000
"""The flag that applies `mount_setattr` to a whole tree of mounts (linux/fcntl.h)."""

_READ_ONLY = struct.pack("4Q", 1, 0, 0, 0)
"""A `struct mount_attr` that sets MOUNT_ATTR_RDONLY."""


class Mount(NamedTuple):
    """One step in building a process's view of the file system."""

    path: str
    access: Access
    is_folder: bool
    missing: tuple[str, ...]
    """The folders that must first be created in an enclosing tmpfs, outermost first."""


def plan_mounts(rules: Iterable[tuple[str, Access]]) -> list[Mount]:
    """Return the mounts that give each path its access, outermost first.

    The rule for the longest path wins, and among rules for one path the last. Paths must be free of
    symbolic links. Those that do not exist, or that already have their access, need no mount.
    """
    mounts: list[Mount] = []
    for path, access in sorted(dict(rules).items()):
        outer = next((each for each in reversed(mounts) if is_within(path, each.path)), None)
        if (outer and outer.access == access) or not os.access(path, os.F_OK):
            continue
        missing: list[str] = []
        if outer and outer.access == "hidden":
            ends = [at for at, letter in enumerate(f"{path}/") if letter == "/"]
            missing = [path[:end] for end in ends if end > len(outer.path)]
        mounts.append(Mount(path, access, os.access(f"{path}/", os.F_OK), tuple(missing)))
    return [each for each in mounts if each.is_folder or not each.missing]


def is_within(path: str, folder: str) -> bool:
    """Return whether `path` is `folder` or lies below it, judging by their names alone."""
    return path == folder or path.startswith(folder.rstrip("/") + "/")


def enter_namespace(namespace: Namespace, ids: tuple[int, int] | None = None) -> None:
    """Move this single-threaded process to a private mount namespace.

    Args:
        namespace: How the process gets the namespace.
        ids: The uid and gid that it has in a new user namespace. By default it keeps its own.
    """
    if namespace == "mount":
        call("unshare", _CLONE_NEWNS)
    else:
        user = os.geteuid()
        group = os.getegid()
        inner_user, inner_group = ids or (user, group)
        call("unshare", _CLONE_NEWUSER | _CLONE_NEWNS)
        _write("/proc/self/setgroups", b"deny")
        _write("/proc/self/uid_map", b"%d %d 1" % (inner_user, user))
        _write("/proc/self/gid_map", b"%d %d 1" % (inner_group, group))
    call("mount", None, b"/", None, _FOLLOW_HOST, None)


def leave_network() -> None:
    """Move this process to a new network namespace, which has only a loopback interface."""
    call("unshare", _CLONE_NEWNET)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as control:
        fcntl.ioctl(control, _SIOCSIFFLAGS, _LOOPBACK_UP)


def apply_mounts(mounts: Sequence[Mount]) -> None:
    """Perform planned mounts in this process's private namespace.

    The caller must then change its working directory, which still refers to the uncovered folders.
    """
    sources = {each.path: os.open(each.path, os.O_PATH) for each in mounts}
    for path, access, is_folder, missing in mounts:
        target = os.fsencode(path)
        for folder in missing:
            if not os.access(folder, os.F_OK):
                os.mkdir(folder, 0o700)  # noqa: PTH102 - pathlib is slow in a forked child
        if access == "hidden" and is_folder:
            call("mount", b"meshd", target, b"tmpfs", 0, b"mode=700")
        elif access == "hidden":
            call("mount", b"/dev/null", target, None, _BIND, None)
        elif path != "/":
            call("mount", b"/proc/self/fd/%d" % sources[path], target, None, _BIND, None)
    for each in mounts:
        if each.access == "writable":
            _set_writable(each.path)
        elif each.access == "read-only" or each.is_folder:
            _set_read_only(each.path, recursive=each.access == "read-only")
        os.close(sources[each.path])


def bind(source: Path, target: Path, *, is_writable: bool) -> None:
    """Show a file, or a folder with the mounts below it, at the existing path `target`."""
    call("mount", bytes(source), bytes(target), None, _BIND, None)
    if not is_writable:
        _set_read_only(str(target), recursive=True)


def _set_read_only(path: str, *, recursive: bool) -> None:
    try:
        _set_attributes(path, _AT_RECURSIVE if recursive else 0, _READ_ONLY)
    except OSError as error:
        if error.errno != errno.ENOSYS:
            raise
        kept = os.statvfs(path).f_flag & _LOCKED_FLAGS
        call("mount", None, os.fsencode(path), None, _REMOUNT_READ_ONLY | kept, None)


def _set_writable(path: str) -> None:
    """Undo the effect that a read-only tree of mounts has had on a writable folder inside it."""
    if os.statvfs(path).f_flag & os.ST_RDONLY:
        _set_attributes(path, 0, struct.pack("4Q", 0, 1, 0, 0))


def _set_attributes(path: str, flags: int, attributes: bytes) -> None:
    name = os.fsencode(path)
    call("syscall", _MOUNT_SETATTR, _AT_FDCWD, name, flags, attributes, len(attributes))


def _write(path: str, data: bytes) -> None:
    file = os.open(path, os.O_WRONLY)
    try:
        os.write(file, data)
    finally:
        os.close(file)
