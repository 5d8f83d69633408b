"""Gives a process a root that has only the listed paths, in a mount namespace, as bubblewrap does.

The root is a tmpfs, on which the machine's folders appear as bind mounts. A hidden folder inside
one of those is covered with an empty tmpfs. See mount_namespaces(7) and user_namespaces(7).
"""

import errno
import fcntl
import os
import socket
import stat
import struct
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import Literal, NamedTuple, TypeAlias

from meshd.host.workers.sandbox.syscalls import AT_FDCWD, call

Namespace: TypeAlias = Literal["mount", "user"]
"""How a process gets a mount namespace: directly, as root can, or within a new user namespace."""

Access: TypeAlias = Literal["hidden", "private", "read-only", "writable"]
"""The access that a process has to a path and to everything below it.

A private folder is empty and writable, and uses the space of the process's root.
"""

DEVICES = tuple(f"/dev/{name}" for name in ("null", "zero", "full", "random", "urandom"))
"""The devices that every process may use."""

TERMINAL = "/dev/tty"
"""The device for a process's controlling terminal. A command has none unless it creates one."""

DEVICE_LINKS = {
    "/dev/fd": "/proc/self/fd",
    "/dev/stdin": "/proc/self/fd/0",
    "/dev/stdout": "/proc/self/fd/1",
    "/dev/stderr": "/proc/self/fd/2",
    "/dev/ptmx": "pts/ptmx",
}
"""The symbolic links in /dev that the OCI runtime specification requires, and their targets."""

FILE_BYTES = 1_024
"""The kernel's memory for one file of a tmpfs, apart from its content."""

_SIOCSIFFLAGS = 0x8914
"""The `ioctl` request that sets the flags of a network interface (netdevice(7))."""

_LOOPBACK_UP = struct.pack("16sH22x", b"lo", 1)
"""A `struct ifreq` that sets IFF_UP on the loopback interface."""

_BIND = 0x1000 | 0x4000
"""The `mount` flags MS_BIND and MS_REC, which bind a folder with the mounts below it."""

_FOLLOW_HOST = 0x80000 | 0x4000
"""The `mount` flags MS_SLAVE and MS_REC: the host's new mounts appear, and ours stay private."""

_REMOUNT = 0x20 | 0x1000
"""The `mount` flags MS_REMOUNT and MS_BIND."""

_LOCKED_FLAGS = 0x2 | 0x4 | 0x8
"""The flags nosuid, nodev and noexec, which a remount in a user namespace must preserve."""

_MOUNT_SETATTR = 442
"""The number of the system call `mount_setattr`, which Linux has had since 5.12."""

_AT_RECURSIVE = 0x8000
"""The flag that applies `mount_setattr` to a whole tree of mounts (linux/fcntl.h)."""

_READ_ONLY = 0x1
"""The flag of `mount` and `mount_setattr` that forbids changes."""

_NO_DEVICES = 0x4
"""The flag of `mount` and `mount_setattr` that makes opening a device fail with EACCES."""


class Mount(NamedTuple):
    """One step in building a process's view of the file system."""

    path: str
    access: Access
    is_folder: bool
    missing: tuple[str, ...] = ()
    """The paths that must first be created, outermost first and ending with `path`."""
    link: str = ""
    """The target if the step only creates a symbolic link at `path`, or else ""."""


def plan_mounts(
    rules: Iterable[tuple[str, Access]], links: Iterable[tuple[str, str]] = ()
) -> list[Mount]:
    """Return the steps that give each path its access in an empty root, outermost first.

    The rule for the longest path wins, and among rules for one path the last. Paths must be free of
    symbolic links. Those that do not exist, or that already have their access, need no mount.

    Args:
        links: The symbolic links that the root must have, each with its target.
    """
    mounts: dict[str, Mount] = {}
    created: set[str] = set()
    targets = dict(links)
    accesses: dict[str, Access] = dict.fromkeys(targets, "read-only")
    for path, access in sorted((accesses | dict(rules)).items()):
        parent = path
        while parent and parent not in mounts:
            parent = parent.rpartition("/")[0]
        outer = mounts.get(parent or "/", _ROOT)
        is_absent = outer.access in ("hidden", "private")
        is_needless = access == "hidden" if is_absent else access == outer.access or path in targets
        if is_needless:
            continue
        is_folder = access == "private" or os.access(f"{path}/", os.F_OK)
        if not (is_folder or path in targets or os.access(path, os.F_OK)):
            continue
        steps = _steps_between(outer.path, path)
        if outer.access == "writable":  # A mount point cannot be renamed, which would uncover it.
            mounts |= {step: Mount(step, "writable", True) for step in steps[:-1]}
        missing = tuple(step for step in steps if is_absent and step not in created)
        created.update(missing)
        mounts[path] = Mount(path, access, is_folder, missing, targets.get(path, ""))
    return list(mounts.values())


@lru_cache
def _steps_between(folder: str, path: str) -> list[str]:
    """Return the paths that lead from below a folder to a path in it, outermost first."""
    ends = [at for at, letter in enumerate(f"{path}/") if letter == "/"]
    return [path[:end] for end in ends if end > len(folder)]


_ROOT = Mount("/", "hidden", True)
"""The empty root on which every plan builds."""


def is_within[T: (str, bytes)](path: T, folder: T) -> bool:
    """Return whether `path` is `folder` or lies below it, judging by their names alone."""
    slash = "/" if isinstance(folder, str) else b"/"
    return path == folder or path.startswith(folder.rstrip(slash) + slash)


def enter_namespace(namespace: Namespace, ids: tuple[int, int] | None = None) -> None:
    """Move this thread to private namespaces for mounts and for IPC.

    Args:
        namespace: How it gets them. For "user", it must be the only thread of its process.
        ids: The uid and gid that it has in a new user namespace. By default it keeps its own.
    """
    if namespace == "user":
        enter_user_namespace(ids)
    call("unshare", os.CLONE_NEWIPC)
    enter_own_mounts()


def enter_own_mounts() -> None:
    """Move this thread to a private mount namespace."""
    call("unshare", os.CLONE_NEWNS)
    call("mount", None, b"/", None, _FOLLOW_HOST, None)


def enter_user_namespace(ids: tuple[int, int] | None = None) -> None:
    """Move this single-threaded process to a new user namespace, in which it may mount."""
    user = os.geteuid()
    group = os.getegid()
    inner_user, inner_group = ids or (user, group)
    call("unshare", os.CLONE_NEWUSER)
    _write("/proc/self/setgroups", b"deny")
    _write("/proc/self/uid_map", b"%d %d 1" % (inner_user, user))
    _write("/proc/self/gid_map", b"%d %d 1" % (inner_group, group))


def leave_network() -> None:
    """Move this thread to a new network namespace, which has only a loopback interface."""
    call("unshare", os.CLONE_NEWNET)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as control:
        fcntl.ioctl(control, _SIOCSIFFLAGS, _LOOPBACK_UP)


def enter_root(mounts: Sequence[Mount], size: int) -> None:
    """Build a root of `size` bytes from planned mounts, and make it that of this process.

    The new root is mounted on top of the old one, so no process can reach that through "..". Until
    the `chroot`, absolute paths still name the machine's files, and relative ones the new root's.
    """
    options = b"mode=755,size=%d,nr_inodes=%d" % (size, size // FILE_BYTES)
    call("mount", b"meshd", b"/", b"tmpfs", 0, options)
    os.chdir("/..")
    if os.listdir():  # noqa: PTH208 - pathlib is slow in a forked child
        raise OSError(errno.ENOTSUP, "the kernel does not enter a mount on top of the root")
    apply_mounts(mounts)
    mount_terminals("dev/pts")
    _set_read_only(".", recursive=False)
    os.chroot(".")


def apply_mounts(mounts: Sequence[Mount]) -> None:
    """Perform planned mounts below the working directory, in this process's private namespace."""
    for path, access, is_folder, missing, link in mounts:
        for step in missing[: -1 if link else None]:
            _create(f".{step}", stat.S_IFDIR if is_folder or step != path else stat.S_IFREG)
        source = os.fsencode(path)
        target = b"." + source
        if link:
            with suppress(FileExistsError):  # An image has a file of its own there.
                os.symlink(link, target)  # noqa: PTH211
        elif access == "private":
            os.chmod(target, 0o1777)  # noqa: PTH101
            call("mount", target, target, None, _BIND, None)
        elif access == "hidden" and is_folder:
            call("mount", b"meshd", target, b"tmpfs", 0, b"mode=700")
        else:
            source = b"/dev/null" if access == "hidden" else source
            call("mount", source, target, None, _BIND, None)
            if access != "writable":
                flags = _NO_DEVICES if access == "hidden" else 0  # It must not read as empty.
                _set_read_only(f".{path}", recursive=True, flags=flags)
    for each in mounts:
        if each.access == "hidden" and each.is_folder:
            _set_read_only(f".{each.path}", recursive=False)


def mount_terminals(folder: str) -> None:
    """Mount a private set of pseudoterminals, unless the kernel has none."""
    with suppress(OSError):
        os.mkdir(folder)  # noqa: PTH102
        call("mount", b"meshd", os.fsencode(folder), b"devpts", 0, b"ptmxmode=666")


def _create(path: str, kind: int) -> None:
    """Create a folder or a file as a mount point, and follow no link that an image has there."""
    try:
        if kind == stat.S_IFDIR:
            os.mkdir(path, 0o755)  # noqa: PTH102
        else:
            os.close(os.open(path, os.O_CREAT | os.O_EXCL, 0o644))
    except FileExistsError:
        if stat.S_ISLNK(os.lstat(path).st_mode):
            message = f"the image has a link at {path[1:]}, which --share needs; share another path"
            raise OSError(errno.ELOOP, message) from None


def bind(source: Path, target: Path, *, is_writable: bool) -> None:
    """Show a file, or a folder with the mounts below it, at the existing path `target`."""
    call("mount", bytes(source), bytes(target), None, _BIND, None)
    if not is_writable:
        _set_read_only(str(target), recursive=True)


def _set_read_only(path: str, *, recursive: bool, flags: int = 0) -> None:
    name = os.fsencode(path)
    depth = _AT_RECURSIVE if recursive else 0
    attributes = struct.pack("4Q", _READ_ONLY | flags, 0, 0, 0)
    try:
        call("syscall", _MOUNT_SETATTR, AT_FDCWD, name, depth, attributes, len(attributes))
    except OSError as error:
        if error.errno != errno.ENOSYS:
            raise
        kept = os.statvfs(path).f_flag & _LOCKED_FLAGS
        call("mount", None, name, None, _REMOUNT | _READ_ONLY | flags | kept, None)


def _write(path: str, data: bytes) -> None:
    file = os.open(path, os.O_WRONLY)
    try:
        os.write(file, data)
    finally:
        os.close(file)
