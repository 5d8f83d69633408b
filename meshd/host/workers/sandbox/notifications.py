"""Receives the system calls that a seccomp filter has suspended, and answers them.

See seccomp_unotify(2). The caller's other threads can change its memory and its descriptors at any
time. Each argument is therefore copied once, and the answer rests on the copy alone.
"""

import ctypes
import errno
import fcntl
import os
import re
import struct
from contextlib import ExitStack, suppress

from meshd.host.workers.sandbox.syscalls import AT_FDCWD, call

_RECEIVE = 0xC0502100
"""The `ioctl` request SECCOMP_IOCTL_NOTIF_RECV (linux/seccomp.h)."""

_SEND = 0xC0182101
"""The `ioctl` request SECCOMP_IOCTL_NOTIF_SEND."""

_IS_VALID = 0x40082102
"""The `ioctl` request SECCOMP_IOCTL_NOTIF_ID_VALID."""

_ADD_DESCRIPTOR = 0x40182103
"""The `ioctl` request SECCOMP_IOCTL_NOTIF_ADDFD."""

_NOTIFICATION = struct.Struct("QI4xi12x6Q")
"""The id, the thread, the call's number and its arguments in a `struct seccomp_notif`."""

_OPENAT2 = 437
"""The number of the system call `openat2`."""

_NO_MAGIC_LINKS = 2
"""The `openat2` flag that refuses links such as /proc/PID/root, which lead to other processes."""

_PATH_BYTES = 4096
"""The kernel's PATH_MAX, which includes the final null byte."""

_OWN_DESCRIPTOR = re.compile(rb"/(?:dev|proc/self|proc/thread-self)/fd/(\d+)(?:/+|\Z)")
"""Pattern of the start of a path that names one of the caller's descriptors."""


class Notification:
    """The next suspended system call of a listener. Its methods raise OSError as the call would."""

    def __init__(self, listener: int) -> None:
        data = bytearray(_NOTIFICATION.size)
        fcntl.ioctl(listener, _RECEIVE, data)
        self._listener = listener
        self._id, self._thread, number, *arguments = _NOTIFICATION.unpack(data)
        self._cleanup = ExitStack()
        self.number: int = number
        self.arguments: list[int] = arguments

    def integer(self, index: int) -> int:
        """Return an argument of the C type `int`."""
        return ctypes.c_int(self.arguments[index]).value

    def data(self, index: int, size: int) -> bytes:
        """Return a copy of the `size` bytes to which an argument points."""
        if len(data := self._read(index, size)) < size:
            raise refusal(errno.EFAULT)
        return data

    def text(self, index: int) -> bytes:
        """Return a copy of the C string to which an argument points."""
        text, end, _ = self._read(index, _PATH_BYTES).partition(b"\0")
        if not end:
            raise refusal(errno.ENAMETOOLONG if text else errno.EFAULT)
        return text

    def find(self, path: bytes, folder: int = AT_FDCWD, *, follows: bool = True) -> int:
        """Resolve a path as the caller would, and return an O_PATH descriptor of its file.

        Args:
            folder: The caller's descriptor at which a relative path starts. An empty path names it.
            follows: Whether a symbolic link at the end of the path is followed.
        """
        if own := _OWN_DESCRIPTOR.match(path):
            folder = int(own[1])
            path = path[own.end() :]
        start = AT_FDCWD
        if not path.startswith(b"/"):
            start = self._open("cwd" if folder == AT_FDCWD else f"fd/{folder}", os.O_PATH)
        if not path:
            return start
        flags = os.O_PATH | os.O_CLOEXEC | (0 if follows else os.O_NOFOLLOW)
        how = struct.pack("3Q", flags, 0, _NO_MAGIC_LINKS)
        return self._kept(call("syscall", _OPENAT2, start, path, how, len(how)))

    def flags_of(self, descriptor: int) -> int:
        """Return the flags, such as O_NONBLOCK and O_CLOEXEC, of a descriptor of the caller."""
        facts = os.read(self._open(f"fdinfo/{descriptor}", os.O_RDONLY), _PATH_BYTES)
        return int(facts.partition(b"flags:")[2].split()[0], 8)

    def give(self, file: int, flags: int, replaced: int | None = None) -> int:
        """Give the caller a copy of a descriptor, and return its number there.

        Args:
            flags: Flags of which O_CLOEXEC is applied to the copy.
            replaced: The number that the copy must have, as in `dup2`.
        """
        fields = (replaced is not None, file, replaced or 0, flags & os.O_CLOEXEC)
        request = bytearray(struct.pack("Q4I", self._id, *fields))
        return int(fcntl.ioctl(self._listener, _ADD_DESCRIPTOR, request))

    def answer(self, result: int | None, error: int = 0) -> None:
        """End the call with a result or an error number. With None, the kernel performs it."""
        response = struct.pack("QqiI", self._id, result or 0, -error, result is None)
        with suppress(FileNotFoundError):  # The caller has been killed.
            fcntl.ioctl(self._listener, _SEND, response)

    def close(self) -> None:
        """Close the descriptors that the methods have opened so far."""
        self._cleanup.close()

    def _read(self, index: int, size: int) -> bytes:
        memory = self._open("mem", os.O_RDONLY)
        with suppress(OSError, OverflowError):  # Nothing is mapped there.
            return os.pread(memory, size, self.arguments[index])
        return b""

    def _open(self, name: str, flags: int) -> int:
        """Open an entry of the caller in /proc, and check that its id has not been reused."""
        try:
            file = self._kept(os.open(f"/proc/{self._thread}/{name}", flags))
        except FileNotFoundError:
            raise refusal(errno.EBADF) from None
        fcntl.ioctl(self._listener, _IS_VALID, struct.pack("Q", self._id))
        return file

    def _kept(self, file: int) -> int:
        self._cleanup.callback(os.close, file)
        return file


def refusal(number: int) -> OSError:
    """Return the exception that fails a suspended call with an error number."""
    return OSError(number, os.strerror(number))


def path_of(file: int) -> bytes:
    """Return a path that leads to this process's open file, even if that is a symbolic link."""
    return b"/proc/self/fd/%d" % file


def location_of(file: int) -> bytes:
    """Return the present path of this process's open file, free of symbolic links."""
    return os.readlink(path_of(file))  # noqa: PTH115 - pathlib takes no bytes
