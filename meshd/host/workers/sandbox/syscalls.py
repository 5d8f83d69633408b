"""Calls the Linux functions of the sandbox that Python does not wrap."""

import ctypes
import os
import struct
from functools import cache
from typing import Any

AT_FDCWD = -100
"""The descriptor that stands for the working directory (linux/fcntl.h)."""

_PR_CAP_AMBIENT = 47
"""The `prctl` option that changes the capabilities which survive `execve` (linux/prctl.h)."""

_PR_SET_NO_NEW_PRIVS = 38
"""The `prctl` option that stops `execve` from granting privileges (linux/prctl.h)."""

_PR_CAPBSET_DROP = 24
"""The `prctl` option that removes a capability from the bounding set (linux/prctl.h)."""

_CAPABILITY_HEADER = struct.pack("Ii", 0x20080522, 0)
"""The header that selects 64-bit capability sets of the calling thread (linux/capability.h)."""

_CAPABILITY_SETS = struct.Struct("6I")
"""The low halves of the effective, permitted and inheritable sets, then their high halves."""


@cache
def _function(name: str) -> Any:
    return ctypes.CDLL(None, use_errno=True)[name]


def call(name: str, *arguments: int | bytes | ctypes.Array[ctypes.c_char] | None) -> int:
    """Call a function of the C library, passing integers as `long`, and return its result.

    Raises:
        OSError: If the function fails. The error's `filename` is the name of the function.
    """
    words = [ctypes.c_long(each) if isinstance(each, int) else each for each in arguments]
    result: int = _function(name)(*words)
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number), name)
    return result


def load_functions() -> None:
    """Look up the C functions now, so that a forked child does not need the loader's lock."""
    for_mounts = ("unshare", "mount", "umount2", "pivot_root")
    for name in ("syscall", "prctl", "capget", "capset", *for_mounts):
        _function(name)


def holds(capabilities: int) -> bool:
    """Return whether this thread has all capabilities of a bit mask that is below 2**32."""
    held = ctypes.create_string_buffer(_CAPABILITY_SETS.size)
    call("capget", _CAPABILITY_HEADER, held)
    return bool(_CAPABILITY_SETS.unpack(held)[0] & capabilities == capabilities)


def withhold_from_programs(capability: int) -> None:
    """Keep the programs that this thread starts from getting the capability with this bit."""
    call("prctl", _PR_CAPBSET_DROP, capability.bit_length() - 1, 0, 0, 0)


def pass_to_programs(capability: int) -> None:
    """Let the programs that this thread starts have the capability with this bit, and no other."""
    call("prctl", _PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
    call("capset", _CAPABILITY_HEADER, _CAPABILITY_SETS.pack(*[capability] * 3, 0, 0, 0))
    call("prctl", _PR_CAP_AMBIENT, 2, capability.bit_length() - 1, 0, 0)  # PR_CAP_AMBIENT_RAISE


def drop_privileges(kept: int) -> None:
    """Drop all capabilities outside the bit mask `kept`, so that no program can regain them."""
    call("prctl", _PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
    held = ctypes.create_string_buffer(_CAPABILITY_SETS.size)
    call("capget", _CAPABILITY_HEADER, held)
    masks = (kept, kept, 0, kept >> 32, kept >> 32, 0)
    sets = [half & mask for half, mask in zip(_CAPABILITY_SETS.unpack(held), masks, strict=True)]
    call("capset", _CAPABILITY_HEADER, _CAPABILITY_SETS.pack(*sets))
