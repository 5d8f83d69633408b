"""Denies or suspends the system calls that Landlock cannot confine, with a filter (seccomp(2)).

Landlock alone leaves UDP and Unix sockets open on most kernels, and the metadata of all files.
Without namespaces, the filter therefore refuses those calls, or suspends them for `supervisor.py`.
It allows connected pairs of sockets, which event loops use as pipes.

Landlock does not check file system notifications either, whose events carry the names of files.
A filter cannot read a path, so inotify and fanotify are then absent for all folders. dnotify needs
no rule, because it takes an open folder, which Landlock does check.
"""

import ctypes
import errno
import os
import socket
import struct
from collections.abc import Iterable
from functools import cache
from typing import Literal, NamedTuple, TypeAlias

from meshd.host.workers.sandbox.syscalls import AT_FDCWD, call

Sockets: TypeAlias = Literal["none", "drivers", "listening", "internet", "private", "all"]
"""The sockets that a process may create. The last two are for commands with namespaces.

With "listening", it may create TCP sockets, but only its supervisor can bind or connect them.
"""

_FAMILIES: dict[Sockets, tuple[int, ...]] = {
    "none": (),
    "drivers": (1,),  # CUDA does not start without a Unix socket, but need not connect it.
    "listening": (),
    "internet": (2, 10, 16),
    "private": (1, 2, 10, 16),  # A network namespace does not contain others, such as AF_VSOCK.
}
"""The allowed families, out of AF_UNIX (1), AF_INET (2), AF_INET6 (10) and AF_NETLINK (16)."""


class _Architecture(NamedTuple):
    """The numbers by which seccomp knows a CPU architecture and its system calls."""

    audit: int
    numbers: dict[str, int]
    """The calls that have rules of their own, by name."""
    metadata: dict[str, int]
    """The calls that change a file's mode, owner, times or extended attributes, by name."""
    keyrings: tuple[int, ...]
    """The calls that reach the user's kernel keyrings."""
    shared: tuple[int, ...]
    """The calls that reach System V IPC objects and message queues."""
    watches: tuple[int, ...]
    """The calls that create instances and watches of inotify and fanotify."""


_ARCHITECTURES = {
    "x86_64": _Architecture(
        audit=0xC000003E,
        numbers={
            **{"socket": 41, "socketpair": 53, "connect": 42, "bind": 49, "ioctl": 16},
            **{"open": 2, "openat": 257, "link": 86, "linkat": 265, "unlink": 87, "unlinkat": 263},
            **{"seccomp": 317, "listen": 50, "sendto": 44, "sendmsg": 46, "sendmmsg": 307},
        },
        metadata={
            **{"chmod": 90, "fchmod": 91, "fchmodat": 268, "fchmodat2": 452},
            **{"chown": 92, "fchown": 93, "lchown": 94, "fchownat": 260},
            **{"utime": 132, "utimes": 235, "futimesat": 261, "utimensat": 280},
            **{"setxattr": 188, "lsetxattr": 189, "fsetxattr": 190},
            **{"removexattr": 197, "lremovexattr": 198, "fremovexattr": 199},
        },
        keyrings=(248, 249, 250),
        shared=(29, 30, 31, *range(64, 72), 220, 240, 241),
        watches=(253, 254, 294, 300, 301),
    ),
    "aarch64": _Architecture(
        audit=0xC00000B7,
        numbers={
            **{"socket": 198, "socketpair": 199, "connect": 203, "bind": 200, "ioctl": 29},
            **{"openat": 56, "linkat": 37, "unlinkat": 35, "seccomp": 277},
            **{"listen": 201, "sendto": 206, "sendmsg": 211, "sendmmsg": 269},
        },
        metadata={
            **{"fchmod": 52, "fchmodat": 53, "fchmodat2": 452},
            **{"fchown": 55, "fchownat": 54, "utimensat": 88},
            **{"setxattr": 5, "lsetxattr": 6, "fsetxattr": 7},
            **{"removexattr": 14, "lremovexattr": 15, "fremovexattr": 16},
        },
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

_NEW_CALLS = 463
"""The lowest number of the calls that are newer than Linux 6.12, and absent without namespaces.

They include `setxattrat`, `removexattrat` and `file_setattr`, and later ones may change files too.
"""

_ATTRIBUTE_REQUESTS = (
    *(0x40086602, 0x401C5820),  # FS_IOC_SETFLAGS, FS_IOC_FSSETXATTR
    *(0x40087602, 0x40086604),  # FS_IOC_SETVERSION, EXT4_IOC_SETVERSION
    *(0x40806685, 0x800C6613),  # FS_IOC_ENABLE_VERITY, FS_IOC_SET_ENCRYPTION_POLICY
    *(0x4008941A, 0x40047211),  # BTRFS_IOC_SUBVOL_SETFLAGS, FAT_IOCTL_SET_ATTRIBUTES
)
"""The `ioctl` requests that change a file's attributes through a descriptor that only reads."""

_FAST_OPEN = 0x20000000
"""The flag MSG_FASTOPEN, with which a message opens a TCP connection."""

_NEW_LISTENER = 1 << 3
"""The flag with which `seccomp` returns the descriptor that receives suspended calls."""

_WAIT_KILLABLE = 1 << 5
"""The flag with which no signal handler interrupts a call once its listener has received it."""

_LOAD = 0x20
"""The BPF instruction that loads a word of `struct seccomp_data` (linux/bpf_common.h)."""

_AND = 0x54
"""The BPF instruction that masks the loaded word with a constant."""

_IF_EQUAL = 0x15
"""The BPF instruction that branches on whether the loaded word equals a constant."""

_IF_AT_LEAST = 0x35
"""The BPF instruction that branches on whether the loaded word is at least a constant."""

_IF_ANY_BIT = 0x45
"""The BPF instruction that branches on whether the loaded word has any bit of a constant."""

_RETURN = 0x06
"""The BPF instruction that ends the filter with a verdict."""

_ALLOW = 0x7FFF0000
"""The verdict that lets a system call proceed (linux/seccomp.h)."""

_SUSPEND = 0x7FC00000
"""The verdict that suspends a system call until the filter's listener has answered it."""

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


@cache
def call_names() -> dict[int, str]:
    """Return the names of the calls that a filter may suspend, by their numbers on this machine."""
    calls = _ARCHITECTURES[os.uname().machine]
    return {number: name for name, number in (calls.numbers | calls.metadata).items()}


class CallFilter:
    """A compiled seccomp filter, which a parent can build and its forked child can enforce."""

    def __init__(self, code: bytes) -> None:
        self._code = ctypes.create_string_buffer(code, len(code))
        self._program = struct.pack("HP", len(code) // 8, ctypes.addressof(self._code))
        self._seccomp = _ARCHITECTURES[os.uname().machine].numbers["seccomp"]

    def enforce(self) -> None:
        """Filter the calling thread and all its future threads and children, for good."""
        call("prctl", _PR_SET_SECCOMP, 2, self._program, 0, 0)

    def enforce_supervised(self, channel: socket.socket, fallback: CallFilter) -> None:
        """Enforce the filter, and send its listener to the supervisor at the end of `channel`.

        A process can have only one listener. If its container has one, `fallback` is enforced.
        """
        flags = _NEW_LISTENER | _WAIT_KILLABLE
        try:
            listener = call("syscall", self._seccomp, 1, flags, self._program)
        except OSError:
            fallback.enforce()
        else:
            channel.sendmsg(
                [b"\0"], [(socket.SOL_SOCKET, socket.SCM_RIGHTS, struct.pack("i", listener))]
            )


@cache
def call_filter(sockets: Sockets, *, has_mounts: bool, is_supervised: bool = False) -> CallFilter:
    """Return the filter for this machine.

    Args:
        has_mounts: Whether read-only mounts protect the metadata of the files of others.
        is_supervised: Whether calls are suspended for a supervisor, where others would be refused.
    """
    calls = _ARCHITECTURES[os.uname().machine]
    numbers = calls.numbers
    is_isolated = sockets in ("private", "all")
    refuse = _step(_RETURN, _FAIL | errno.EACCES)
    absent = _step(_RETURN, _FAIL | errno.ENOSYS)  # This makes programs use their fallback.
    allow = _step(_RETURN, _ALLOW)
    steps = [_step(_LOAD, 4), _step(_IF_EQUAL, calls.audit, 1, 0), _step(_RETURN, _KILL)]
    steps += [_step(_LOAD, 0), _step(_IF_AT_LEAST, _X32_CALLS if has_mounts else _NEW_CALLS, 0, 1)]
    steps.append(absent)
    steps += _if_among([_IO_URING_SETUP, *(() if is_isolated else calls.watches)], absent)
    steps += _if_among([*calls.keyrings, *(() if is_isolated else calls.shared)], refuse)
    if is_supervised:
        steps += _suspensions(calls)
        steps += _listening_only(numbers) if sockets == "listening" else []
    elif sockets in ("none", "drivers", "listening"):
        steps += _if_among([numbers["connect"]], refuse)
    if not has_mounts:
        forbid = _step(_RETURN, _FAIL | errno.EPERM)
        steps += [] if is_supervised else _if_among(calls.metadata.values(), forbid)
        requests = _if_among(_ATTRIBUTE_REQUESTS, _step(_RETURN, _FAIL | errno.EOPNOTSUPP))
        steps += _if_among([numbers["ioctl"]], _argument(1), *requests, allow)
    if sockets != "all":
        families = _if_among(_FAMILIES[sockets], allow)
        families += _if_among([socket.AF_UNIX] * is_supervised, _step(_RETURN, _SUSPEND))
        if sockets == "listening" and is_supervised:
            streams = [_argument(1), _step(_AND, 0b1111), _step(_IF_EQUAL, 1, 1, 0), refuse]
            tcp = [_argument(2), *_if_among([0, socket.IPPROTO_TCP], allow), refuse]
            families += _if_among([2, 10], *streams, *tcp)
        steps += _if_among([numbers["socket"]], _argument(0), *families, refuse)
    if not is_isolated:
        # Only AF_UNIX with SOCK_STREAM (1) or SOCK_SEQPACKET (5): a datagram can go to any address.
        steps += [_step(_IF_EQUAL, numbers["socketpair"], 1, 0), allow]
        steps += [_argument(0), _step(_IF_EQUAL, 1, 1, 0), refuse]
        steps += [_argument(1), _step(_AND, 0b1011), _step(_IF_EQUAL, 1, 1, 0), refuse]
    return CallFilter(b"".join([*steps, allow]))


def _suspensions(calls: _Architecture) -> list[bytes]:
    """Return the steps that suspend calls for a supervisor, apart from `socket`."""

    def named(*names: str) -> list[int]:
        return [calls.numbers[name] for name in names if name in calls.numbers]

    suspend = _step(_RETURN, _SUSPEND)
    allow = _step(_RETURN, _ALLOW)
    steps = _if_among(
        [*calls.metadata.values(), *named("bind", "connect", "link", "unlink")], suspend
    )
    # Only these arguments can come from `shm_open` and `sem_open`, so few other calls are delayed.
    if_absolute = [_argument(0), _step(_IF_EQUAL, AT_FDCWD & 0xFFFFFFFF, 1, 0), allow]
    by_flags = [_step(_IF_ANY_BIT, os.O_DIRECTORY | os.O_PATH, 2, 0)]
    by_flags += [_step(_IF_ANY_BIT, os.O_NOFOLLOW | os.O_EXCL, 0, 1), suspend, allow]
    steps += _if_among(named("linkat", "unlinkat"), *if_absolute, suspend)
    steps += _if_among(named("open"), _argument(1), *by_flags)
    steps += _if_among(named("openat"), *if_absolute, _argument(2), *by_flags)
    # A process that has outlived its supervisor must not answer its own calls.
    own_listener = [_step(_IF_ANY_BIT, _NEW_LISTENER, 0, 1), _step(_RETURN, _FAIL | errno.EBUSY)]
    return steps + _if_among(named("seccomp"), _argument(1), *own_listener, allow)


def _listening_only(numbers: dict[str, int]) -> list[bytes]:
    """Return the steps that close the ways to a port which need neither `bind` nor `connect`.

    `listen` would bind a socket to any free port. It succeeds without effect, because the sockets
    of the supervisor listen already. A message with MSG_FASTOPEN would connect its socket.
    """
    steps = _if_among([numbers["listen"]], _step(_RETURN, _FAIL))
    unsupported = _step(_RETURN, _FAIL | errno.EOPNOTSUPP)
    unless_fast = _step(_IF_ANY_BIT, _FAST_OPEN, 0, 1), unsupported, _step(_RETURN, _ALLOW)
    for name, flags in (("sendto", 3), ("sendmsg", 2), ("sendmmsg", 3)):
        steps += _if_among([numbers[name]], _argument(flags), *unless_fast)
    return steps


def _if_among(constants: Iterable[int], *body: bytes) -> list[bytes]:
    """Return steps that run `body`, which ends with a verdict, if the loaded word is a constant."""
    tests: list[bytes] = []
    for later, constant in enumerate(constants):
        tests.insert(0, _step(_IF_EQUAL, constant, later, 0 if later else len(body)))
    return [*tests, *body] if tests else []


def _argument(index: int) -> bytes:
    """Return the step that loads the low half of an argument of the call."""
    return _step(_LOAD, 16 + 8 * index)


def _step(instruction: int, constant: int, skip_if_true: int = 0, skip_if_false: int = 0) -> bytes:
    """Encode one BPF instruction as a `struct sock_filter`."""
    return struct.pack("HBBI", instruction, skip_if_true, skip_if_false, constant)
