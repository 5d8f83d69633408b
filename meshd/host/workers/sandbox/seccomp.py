"""Denies a process the network and file watches, with a seccomp filter (seccomp(2)).

Landlock alone leaves UDP and Unix sockets open on most kernels. The filter therefore refuses to
create or connect sockets. It allows connected pairs, which event loops use in place of pipes.

Landlock does not check file system notifications either, whose events carry the names of files.
A filter cannot read a path, so inotify and fanotify are absent for all folders. dnotify needs no
rule, because it takes an open folder, which Landlock does check.
"""

from __future__ import annotations

import ctypes
import errno
import os
import struct
from functools import cache
from typing import NamedTuple

from meshd.host.workers.sandbox.syscalls import call


class _Architecture(NamedTuple):
    """The numbers by which seccomp knows a CPU architecture and its system calls."""

    audit: int
    socket: int
    socketpair: int
    connect: int
    shared: tuple[int, ...]
    """The calls that reach the user's kernel keyrings, System V IPC objects and message queues."""
    watches: tuple[int, ...]
    """The calls that create instances and watches of inotify and fanotify."""


_ARCHITECTURES = {
    "x86_64": _Architecture(
        audit=0xC000003E,
        socket=41,
        socketpair=53,
        connect=42,
        shared=(248, 249, 250, 29, 30, 31, *range(64, 72), 220, 240, 241),
        watches=(253, 254, 294, 300, 301),
    ),
    "aarch64": _Architecture(
        audit=0xC00000B7,
        socket=198,
        socketpair=199,
        connect=203,
        shared=(217, 218, 219, 180, 181, *range(186, 198)),
        watches=(26, 27, 262, 263),
    ),
}
"""The supported architectures, keyed by the machine name that `uname` reports."""

_IO_URING_SETUP = 425
"""The number of `io_uring_setup`. A ring could create sockets without the call `socket`."""

_X32_CALLS = 0x40000000
"""The lowest number of a system call of the x32 interface, which would bypass the filter."""

_LOAD = 0x20
"""The BPF instruction that loads a word of `struct seccomp_data` (linux/bpf_common.h)."""

_AND = 0x54
"""The BPF instruction that masks the loaded word with a constant."""

_IF_EQUAL = 0x15
"""The BPF instruction that branches on whether the loaded word equals a constant."""

_IF_AT_LEAST = 0x35
"""The BPF instruction that branches on whether the loaded word is at least a constant."""

_RETURN = 0x06
"""The BPF instruction that ends the filter with a verdict."""

_ALLOW = 0x7FFF0000
"""The verdict that lets a system call proceed (linux/seccomp.h)."""

_FAIL = 0x00050000
"""The verdict that fails a system call with the error number in its low bits."""

_KILL = 0x80000000
"""The verdict that ends the process with SIGSYS, for a call of another architecture.

A 32-bit program numbers its calls differently, so none can be allowed. If they only failed, even
`exit` would return, and the program would crash with a misleading SIGSEGV.
"""

_PR_SET_SECCOMP = 22
"""The `prctl` option that installs a seccomp filter (linux/prctl.h)."""


def is_supported() -> bool:
    """Return whether there is a filter for this machine's CPU architecture."""
    return os.uname().machine in _ARCHITECTURES and struct.calcsize("P") == 8


class NetworkFilter:
    """A compiled seccomp filter, which a parent can build and its forked child can enforce."""

    def __init__(self, code: bytes) -> None:
        self._code = ctypes.create_string_buffer(code, len(code))
        self._program = struct.pack("HP", len(code) // 8, ctypes.addressof(self._code))

    def enforce(self) -> None:
        """Filter the calling thread and all its future threads and children, for good."""
        call("prctl", _PR_SET_SECCOMP, 2, self._program, 0, 0)


@cache
def network_filter(*, for_drivers: bool) -> NetworkFilter:
    """Return the filter for this machine.

    Args:
        for_drivers: Allow the creation of Unix sockets, without which CUDA does not start. They
            still cannot be connected to anything.
    """
    calls = _ARCHITECTURES[os.uname().machine]
    denied = [calls.connect, *calls.shared, *([] if for_drivers else [calls.socket])]
    refuse = _step(_RETURN, _FAIL | errno.EACCES)
    absent = _step(_RETURN, _FAIL | errno.ENOSYS)
    allow = _step(_RETURN, _ALLOW)
    steps = [_step(_LOAD, 4), _step(_IF_EQUAL, calls.audit, 1, 0), _step(_RETURN, _KILL)]
    steps += [_step(_LOAD, 0), _step(_IF_AT_LEAST, _X32_CALLS, 0, 1), absent]
    for number in (_IO_URING_SETUP, *calls.watches):  # ENOSYS makes programs use their fallback.
        steps += [_step(_IF_EQUAL, number, 0, 1), absent]
    for number in denied:
        steps += [_step(_IF_EQUAL, number, 0, 1), refuse]
    steps += [_step(_IF_EQUAL, calls.socket, 2, 0), _step(_IF_EQUAL, calls.socketpair, 1, 0), allow]
    # Only AF_UNIX (1) with SOCK_STREAM (1) or SOCK_SEQPACKET (5): a datagram can go to any address.
    steps += [_step(_LOAD, 16), _step(_IF_EQUAL, 1, 1, 0), refuse]
    steps += [_step(_LOAD, 24), _step(_AND, 0b1011), _step(_IF_EQUAL, 1, 1, 0), refuse, allow]
    return NetworkFilter(b"".join(steps))


def _step(instruction: int, constant: int, skip_if_true: int = 0, skip_if_false: int = 0) -> bytes:
    """Encode one BPF instruction as a `struct sock_filter`."""
    return struct.pack("HBBI", instruction, skip_if_true, skip_if_false, constant)
