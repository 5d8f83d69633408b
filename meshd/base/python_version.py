"""The version and platform of the running Python, which decide what code and wheels it can load."""

import os
import sys
from annotationlib import Format
from collections.abc import Callable
from contextlib import suppress
from inspect import Signature, signature

_UV_GLIBCS = (17, 28, *range(31, 41))
"""The minor versions of glibc 2 for which uv has a manylinux platform."""


def python_version() -> str:
    """Return the minor version of this process's Python, such as "3.12"."""
    return f"{sys.version_info.major}.{sys.version_info.minor}"


def signature_of(function: Callable[..., object]) -> Signature:
    """Return the signature of a user's function, whose annotations may have undefined names.

    Python allows those, such as names under `TYPE_CHECKING`, but `inspect` evaluates them.
    """
    return signature(function, annotation_format=Format.FORWARDREF)


def python_platform() -> str:
    """Return this machine's platform for wheels, such as "x86_64-manylinux_2_36"."""
    machine = os.uname().machine.lower().replace("arm64", "aarch64")
    if os.uname().sysname == "Darwin":
        return f"{machine}-apple-darwin"
    with suppress(ValueError, OSError, IndexError):  # Only glibc reports a version.
        glibc = int((os.confstr("CS_GNU_LIBC_VERSION") or "").split(".")[1])
        if machine not in ("x86_64", "aarch64"):
            return f"{machine}-unknown-linux"
        return f"{machine}-manylinux_2_{max(each for each in _UV_GLIBCS if each <= glibc)}"
    return f"{machine}-unknown-linux-musl"
