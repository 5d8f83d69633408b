"""Denies a process the network, with a seccomp filter (seccomp(2)).

Landlock alone leaves UDP and Unix sockets open on most kernels. The filter therefore refuses to
create or connect sockets. It allows connected pairs, which event loops use in place of pipes.
"""

from __future__ import annotations

import ctypes
import errno
import os
import struct
from functools import cache
from typing import NamedTuple

from meshd.workers.sandbox.syscalls import call


class _Architecture(NamedTuple):
    """The numbers by which seccomp knows a CPU architecture and its system calls."""

    audit: int
    socket: int
    socketpair: int
    connect: int
    shared: tuple[int, ...]
    """The calls that reach the user's kernel keyrings, System V IPC objects and message queues."""


_ARCHITECTURES = {
    "x86_64": _Architecture(
        0xC000003E, 41, 53, 42, (248, 249, 250, 29, 30, 31, *range(64, 72), 220, 240, 241)
    ),
    "aarch64": _Architecture(
        0xC00000B7, 198, 199, 203, (217, 218, 219, 180, 181, *range(186, 198))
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
    steps = [_step(_LOAD, 4), _step(_IF_EQUAL, calls.audit, 1, 0), absent]
    steps += [_step(_LOAD, 0), _step(_IF_AT_LEAST, _X32_CALLS, 0, 1), absent]
    steps += [_step(_IF_EQUAL, _IO_URING_SETUP, 0, 1), absent]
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
