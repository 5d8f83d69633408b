"""Denies a process every file that it was not granted, with Linux's Landlock (landlock(7)).

A process under any Landlock ruleset also cannot trace processes outside it, or follow their links
in /proc, such as /proc/PID/root and /proc/PID/fd.
"""

import os
import stat
import struct
import sys
import weakref
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import cache, lru_cache
from pathlib import Path

from meshd.host.workers.sandbox.syscalls import call

_CREATE_RULESET = 444
"""The number of the system call `landlock_create_ruleset`."""

_ADD_RULE = 445
"""The number of the system call `landlock_add_rule`."""

_RESTRICT_SELF = 446
"""The number of the system call `landlock_restrict_self`."""

LIST = 1 << 3
"""The right to list a folder. This and the other rights are from linux/landlock.h."""

_MAKE_DEVICE = 1 << 6 | 1 << 11
"""The rights to create character and block devices."""

_FILE_RIGHTS = 0b111 | 1 << 14 | 1 << 15
"""The rights that apply to a file: execute, write, read, truncate and control a device."""

READ = 0b1101
"""The rights to execute and read files, and to list folders."""

WRITE = (1 << 16) - 1 & ~_MAKE_DEVICE
"""All rights except the creation of devices."""

_RIGHTS_BY_VERSION = {1: 13, 2: 14, 3: 15, 4: 15}
"""The number of file system rights in early versions of Landlock. Later ones have at least 16."""

_SCOPES = 0b11
"""The scopes, new in version 6, that keep signals and abstract Unix sockets within the sandbox."""


@cache
def version() -> int:
    """Return the version of the kernel's Landlock interface, or 0 if it has none."""
    if sys.platform == "linux":
        with suppress(OSError):
            return call("syscall", _CREATE_RULESET, None, 0, 1)
    return 0


class Ruleset:
    """A Landlock ruleset, which a parent can build and its forked child can enforce."""

    def __init__(self, descriptor: int, handled: int) -> None:
        self._descriptor = descriptor
        self._handled = handled
        self.close = weakref.finalize(self, os.close, descriptor)
        """Releases the ruleset. Processes that enforce it stay restricted."""

    @classmethod
    def denying_all(cls) -> Ruleset:
        """Create a ruleset that denies all files, and signals to processes outside the sandbox."""
        rights = (1 << _RIGHTS_BY_VERSION.get(version(), 16)) - 1
        attributes = struct.pack("3Q", rights, 0, _SCOPES if version() >= 6 else 0)
        return cls(call("syscall", _CREATE_RULESET, attributes, len(attributes), 0), rights)

    def grant(self, paths: Iterable[str], rights: int, hidden: Sequence[str] = ()) -> None:
        """Grant rights to each of `paths` that exists, except to the `hidden` paths below it.

        Landlock cannot take a right back, so a folder that contains a hidden path is granted entry
        by entry. Paths that contain hidden ones must be free of symbolic links.
        """
        above = _folders_above(tuple(hidden))
        for path in paths:
            if path in hidden:
                continue
            if path in above:
                self._grant_path(path, LIST)
                with suppress(OSError), os.scandir(path) as entries:
                    inner = [entry.path for entry in entries if not entry.is_symlink()]
                    self.grant(inner, rights, hidden)
            else:
                self._grant_path(path, rights)

    def grant_open(self, file: int, rights: int) -> None:
        """Grant rights to an open file or folder. Pipes and sockets need none, and are skipped."""
        mode = os.fstat(file).st_mode
        if stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode):
            return
        allowed = rights & self._handled & (-1 if stat.S_ISDIR(mode) else _FILE_RIGHTS)
        call("syscall", _ADD_RULE, self._descriptor, 1, struct.pack("=Qi", allowed, file), 0)

    def enforce(self) -> None:
        """Restrict the calling thread and all its future threads and children, for good."""
        call("syscall", _RESTRICT_SELF, self._descriptor, 0)

    def _grant_path(self, path: str, rights: int) -> None:
        try:
            file = os.open(path, os.O_PATH)
        except FileNotFoundError, NotADirectoryError, PermissionError:
            return
        try:
            self.grant_open(file, rights)
        finally:
            os.close(file)


def all_but(hidden: Sequence[str]) -> Ruleset:
    """Return a shared ruleset that denies only `hidden`, to be enforced together with another.

    It has a rule for each entry of the folders above those paths, which is too slow to repeat for
    every command. It is therefore kept until one of these folders or any mount changes.
    """
    changes = []
    for folder in _folders_above(tuple(hidden)):
        with suppress(OSError):
            changes.append(os.lstat(folder).st_ctime_ns)
    return _all_but(tuple(hidden), (Path("/proc/self/mounts").read_bytes(), *changes))


@lru_cache
def _folders_above(paths: tuple[str, ...]) -> frozenset[str]:
    return frozenset(str(folder) for path in paths for folder in Path(path).parents)


@lru_cache(1)
def _all_but(hidden: tuple[str, ...], _version: tuple[object, ...]) -> Ruleset:
    ruleset = Ruleset.denying_all()
    ruleset.grant(["/"], WRITE, hidden)
    return ruleset
