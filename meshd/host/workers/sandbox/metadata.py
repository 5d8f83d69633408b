"""Changes modes, owners, times and extended attributes on behalf of a command without namespaces.

Landlock does not confine these calls. The worker opens the file that a call names, checks where the
open file is, and changes that same open file, so the command cannot swap it in between.
"""

import errno
import os
from collections.abc import Callable
from typing import NamedTuple

from meshd.host.workers.sandbox.confinement import Confinement
from meshd.host.workers.sandbox.notifications import Notification, location_of, path_of, refusal
from meshd.host.workers.sandbox.syscalls import AT_FDCWD, call

_AT_SYMLINK_NOFOLLOW = 0x100
"""The flag that makes a call change a symbolic link, and not its target (linux/fcntl.h)."""

_AT_EMPTY_PATH = 0x1000
"""The flag with which an empty path names the call's descriptor (linux/fcntl.h)."""

_ATTRIBUTE_BYTES = 65_536
"""The kernel's limit on the value of an extended attribute (xattr(7))."""


def _set_mode(path: bytes, asked: Notification, first: int) -> int:
    return call("chmod", path, asked.integer(first))


def _set_owner(path: bytes, asked: Notification, first: int) -> int:
    return call("chown", path, asked.integer(first), asked.integer(first + 1))


def _set_seconds(path: bytes, asked: Notification, first: int) -> int:
    return call("utime", path, _times(asked, first, 16))


def _set_microseconds(path: bytes, asked: Notification, first: int) -> int:
    return call("utimes", path, _times(asked, first, 32))


def _set_nanoseconds(path: bytes, asked: Notification, first: int) -> int:
    return call("utimensat", AT_FDCWD, path, _times(asked, first, 32), 0)


def _times(asked: Notification, index: int, size: int) -> bytes | None:
    return asked.data(index, size) if asked.arguments[index] else None


def _set_attribute(path: bytes, asked: Notification, first: int) -> int:
    if (size := asked.arguments[first + 2]) > _ATTRIBUTE_BYTES:
        raise refusal(errno.E2BIG)
    value = asked.data(first + 1, size)
    return call("setxattr", path, asked.text(first), value, size, asked.integer(first + 3))


def _remove_attribute(path: bytes, asked: Notification, first: int) -> int:
    return call("removexattr", path, asked.text(first))


class _Signature(NamedTuple):
    """The change that a system call makes, and the arguments that name its file."""

    change: Callable[[bytes, Notification, int], int]
    """Makes the change at a path, given the index of the first argument that describes it."""
    leading: tuple[str, ...]
    """The first arguments: a "descriptor", a "path", or a "link", which is not followed."""
    flags: int | None = None
    """The index of the argument with flags such as AT_SYMLINK_NOFOLLOW, if there is one."""


CHANGES = {
    "chmod": _Signature(_set_mode, ("path",)),
    "fchmod": _Signature(_set_mode, ("descriptor",)),
    "fchmodat": _Signature(_set_mode, ("descriptor", "path")),
    "fchmodat2": _Signature(_set_mode, ("descriptor", "path"), 3),
    "chown": _Signature(_set_owner, ("path",)),
    "lchown": _Signature(_set_owner, ("link",)),
    "fchown": _Signature(_set_owner, ("descriptor",)),
    "fchownat": _Signature(_set_owner, ("descriptor", "path"), 4),
    "utime": _Signature(_set_seconds, ("path",)),
    "utimes": _Signature(_set_microseconds, ("path",)),
    "futimesat": _Signature(_set_microseconds, ("descriptor", "path")),
    "utimensat": _Signature(_set_nanoseconds, ("descriptor", "path"), 3),
    "setxattr": _Signature(_set_attribute, ("path",)),
    "lsetxattr": _Signature(_set_attribute, ("link",)),
    "fsetxattr": _Signature(_set_attribute, ("descriptor",)),
    "removexattr": _Signature(_remove_attribute, ("path",)),
    "lremovexattr": _Signature(_remove_attribute, ("link",)),
    "fremovexattr": _Signature(_remove_attribute, ("descriptor",)),
}
"""The system calls that change a file's metadata, by name."""


def change_metadata(name: str, asked: Notification, confinement: Confinement) -> int:
    """Perform one of `CHANGES`, or raise EPERM if the command may not write to the file."""
    signature = CHANGES[name]
    file = _find(signature, asked)
    location = location_of(file)
    is_deleted = location.endswith(b" (deleted)") and not os.fstat(file).st_nlink
    is_nameless = is_deleted or location.startswith((b"pipe:", b"socket:"))
    if not (is_nameless or confinement.may_change(location)):
        raise refusal(errno.EPERM)
    return signature.change(path_of(file), asked, len(signature.leading))


def _find(signature: _Signature, asked: Notification) -> int:
    """Return a descriptor of the file that a call names."""
    folder = asked.integer(0) if signature.leading[0] == "descriptor" else AT_FDCWD
    flags = 0 if signature.flags is None else asked.integer(signature.flags)
    last = len(signature.leading) - 1
    # The C library implements `futimens` as `utimensat` with a null path.
    if signature.leading[last] == "descriptor" or (folder >= 0 and not asked.arguments[last]):
        return asked.find(b"", folder)
    path = asked.text(last)
    if not (path or flags & _AT_EMPTY_PATH):
        raise refusal(errno.ENOENT)
    follows = signature.leading[last] == "path" and not flags & _AT_SYMLINK_NOFOLLOW
    return asked.find(path, folder, follows=follows)
