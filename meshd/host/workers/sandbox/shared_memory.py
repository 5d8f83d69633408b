"""Gives a command without namespaces POSIX shared memory and named semaphores of its own.

The C library keeps both as files in /dev/shm, where Landlock cannot tell a command's from others'.
Landlock therefore denies that folder, and the worker answers the library's calls with anonymous
files (memfd_create(2)), which vanish with the run.

Calls on any other path are left to the kernel. That grants nothing: Landlock checks them as usual.
"""

import errno
import os
import re
import resource
from contextlib import suppress

from meshd.host.workers.sandbox.confinement import Confinement
from meshd.host.workers.sandbox.mounts import FILE_BYTES, is_within
from meshd.host.workers.sandbox.notifications import Notification, path_of, refusal
from meshd.host.workers.sandbox.syscalls import call

OBJECTS_MAX = 2048
"""Maximum number of a run's named objects, each of which takes a descriptor of its worker."""

_OBJECT = re.compile(rb"/dev/shm/[^/]+")
"""Pattern of the path of a named object."""


class SharedMemory:
    """The named objects of one run. A method returns a call's result, or None for the kernel's.

    Each takes the indices of the arguments that are paths.
    """

    def __init__(self, confinement: Confinement) -> None:
        self._shares = (*confinement.read_only, *confinement.writable, confinement.folder)
        self._files: dict[bytes, int] = {}

    def open(self, asked: Notification, index: int) -> int | None:
        """Open or create an object."""
        if not (path := self._path(asked, index)):
            return None
        flags = asked.integer(index + 1)
        if flags & os.O_CREAT and (flags & os.O_EXCL or path not in self._files):
            self._check_new(path)
            self._files[path] = call("memfd_create", b"shm", 1)  # MFD_CLOEXEC
        kept = flags & (os.O_ACCMODE | os.O_TRUNC | os.O_APPEND)
        file = os.open(path_of(self._file(path)), kept)
        try:
            return asked.give(file, flags)
        finally:
            os.close(file)

    def link(self, asked: Notification, old: int, new: int) -> int | None:
        """Give an object a second name, which is how `sem_open` publishes a semaphore."""
        if not ((source := self._path(asked, old)) and (target := self._path(asked, new))):
            return None
        self._check_new(target)
        self._files[target] = os.dup(self._file(source))
        return 0

    def unlink(self, asked: Notification, index: int) -> int | None:
        """Remove a name."""
        if not (path := self._path(asked, index)):
            return None
        file = self._file(path)
        del self._files[path]
        os.close(file)
        return 0

    def used_bytes(self) -> int:
        """Return the memory that the named objects take. Any thread may call this."""
        sizes = {}
        for file in list(self._files.values()):
            with suppress(OSError):  # It has just been removed.
                status = os.fstat(file)
                sizes[status.st_ino] = 512 * status.st_blocks + FILE_BYTES
        return sum(sizes.values())

    def close(self) -> None:
        """Remove all objects."""
        while self._files:
            os.close(self._files.popitem()[1])

    def _path(self, asked: Notification, index: int) -> bytes | None:
        """Return an argument if it is the path of an object, and not that of a share."""
        with suppress(OSError):  # The kernel reports a bad pointer itself.
            if _OBJECT.fullmatch(path := asked.text(index)):
                return None if any(is_within(path, each) for each in self._shares) else path
        return None

    def _file(self, path: bytes) -> int:
        if path not in self._files:
            raise refusal(errno.ENOENT)
        return self._files[path]

    def _check_new(self, path: bytes) -> None:
        """Raise OSError unless a name can be added, and make room for its descriptor."""
        if path in self._files:
            raise refusal(errno.EEXIST)
        hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
        if len(self._files) >= min(OBJECTS_MAX, hard // 2):
            raise refusal(errno.ENOSPC)
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
