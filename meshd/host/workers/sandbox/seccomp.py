"""Denies a process sockets, keyrings and file watches, with a seccomp filter (seccomp(2)).

Landlock alone leaves UDP and Unix sockets open on most kernels. Without namespaces, the filter
therefore refuses to create them. It allows connected pairs, which event loops use as pipes.

Landlock does not check file system notifications either, whose events carry the names of files.
A filter cannot read a path, so inotify and fanotify are then absent for all folders. dnotify needs
no rule, because it takes an open folder, which Landlock does check.
"""

from __future__ import annotations

import ctypes
import errno
import os
import struct
from functools import cache
from typing import Literal, NamedTuple, TypeAlias

from meshd.host.workers.sandbox.syscalls import call

Sockets: TypeAlias = Literal["none", "drivers", "internet", "private", "all"]
"""The sockets that a process may create. The last two are for commands with namespaces."""

_FAMILIES: dict[Sockets, tuple[int, ...]] = {
    "none": (),
    "drivers": (1,),  # CUDA does not start without a Unix socket, but need not connect it.
    "internet": (2, 10, 16),
    "private": (1, 2, 10, 16),  # A network namespace does not contain others, such as AF_VSOCK.
}
"""The allowed families, out of AF_UNIX (1), AF_INET (2), AF_INET6 (10) and AF_NETLINK (16)."""


class _Architecture(NamedTuple):
    """The numbers by which seccomp knows a CPU architecture and its system calls."""

    audit: int
    socket: int
    socketpair: int
    connect: int
    keyrings: tuple[int, ...]
    """The calls that reach the user's kernel keyrings."""
    shared: tuple[int, ...]
    """The calls that reach System V IPC objects and message queues."""
    watches: tuple[int, ...]
    """The calls that create instances and watches of inotify and fanotify."""


_ARCHITECTURES = {
    "x86_64": _Architecture(
        audit=0xC000003E,
        socket=41,
        socketpair=53,
        connect=42,
        keyrings=(248, 249, 250),
        shared=(29, 30, 31, *range(64, 72), 220, 240, 241),
        watches=(253, 254, 294, 300, 301),
    ),
    "aarch64": _Architecture(
        audit=0xC00000B7,
        socket=198,
        socketpair=199,
        connect=203,
        keyrings=(217, 218, 219),
        shared=(180, 181, *range(186, 198)),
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


@cache
def is_supported() -> bool:
    """Return whether there is a filter for this machine's CPU, and its kernel takes filters."""
    if os.uname().machine not in _ARCHITECTURES or struct.calcsize("P") != 8:
        return False
    try:
        call("prctl", _PR_SET_SECCOMP, 2, None, 0, 0)
    except OSError as error:
        return error.errno == errno.EFAULT  # The kernel has got as far as reading the filter.
    return False


class NetworkFilter:
    """A compiled seccomp filter, which a parent can build and its forked child can enforce."""

    def __init__(self, code: bytes) -> None:
        self._code = ctypes.create_string_buffer(code, len(code))
        self._program = struct.pack("HP", len(code) // 8, ctypes.addressof(self._code))

    def enforce(self) -> None:
        """Filter the calling thread and all its future threads and children, for good."""
        call("prctl", _PR_SET_SECCOMP, 2, self._program, 0, 0)


@cache
def network_filter(sockets: Sockets) -> NetworkFilter:
    """Return the filter for this machine."""
    calls = _ARCHITECTURES[os.uname().machine]
    is_isolated = sockets in ("private", "all")
    denied = [*calls.keyrings, *(() if is_isolated else calls.shared)]
    denied += [calls.connect] if sockets in ("none", "drivers") else []
    refuse = _step(_RETURN, _FAIL | errno.EACCES)
    absent = _step(_RETURN, _FAIL | errno.ENOSYS)  # This makes programs use their fallback.
    allow = _step(_RETURN, _ALLOW)
    steps = [_step(_LOAD, 4), _step(_IF_EQUAL, calls.audit, 1, 0), _step(_RETURN, _KILL)]
    steps += [_step(_LOAD, 0), _step(_IF_AT_LEAST, _X32_CALLS, 0, 1), absent]
    for number in (_IO_URING_SETUP, *(() if is_isolated else calls.watches)):
        steps += [_step(_IF_EQUAL, number, 0, 1), absent]
    for number in denied:
        steps += [_step(_IF_EQUAL, number, 0, 1), refuse]
    if sockets != "all":
        families = _FAMILIES[sockets]
        steps += [_step(_IF_EQUAL, calls.socket, 0, 2 * len(families) + 2), _step(_LOAD, 16)]
        steps += [step for each in families for step in (_step(_IF_EQUAL, each, 0, 1), allow)]
        steps.append(refuse)
    if not is_isolated:
        # Only AF_UNIX with SOCK_STREAM (1) or SOCK_SEQPACKET (5): a datagram can go to any address.
        steps += [_step(_IF_EQUAL, calls.socketpair, 1, 0), allow]
        steps += [_step(_LOAD, 16), _step(_IF_EQUAL, 1, 1, 0), refuse]
        steps += [_step(_LOAD, 24), _step(_AND, 0b1011), _step(_IF_EQUAL, 1, 1, 0), refuse]
    return NetworkFilter(b"".join([*steps, allow]))


def _step(instruction: int, constant: int, skip_if_true: int = 0, skip_if_false: int = 0) -> bytes:
    """Encode one BPF instruction as a `struct sock_filter`."""
    return struct.pack("HBBI", instruction, skip_if_true, skip_if_false, constant)
