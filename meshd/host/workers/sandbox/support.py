"""Finds out which levels of the sandbox this machine can enforce, by trying them."""

from __future__ import annotations

import os
import subprocess
import sys
from dataclasses import dataclass
from functools import cache, partial

from meshd.host.workers.sandbox import landlock, seccomp
from meshd.host.workers.sandbox.confinement import Confinement, confine_self
from meshd.host.workers.sandbox.mounts import Namespace
from meshd.host.workers.sandbox.syscalls import load_functions

_PROBE_S = 60.0
"""Timeout of one trial of a confinement."""

_ONLY_LINUX = "meshd has a sandbox only on Linux"
"""The reason that no level can be enforced on macOS."""


@dataclass(frozen=True, slots=True)
class KernelSupport:
    """The mechanisms of the sandbox that work for this process."""

    namespace: Namespace | None
    """How a process gets a private mount namespace, or None if it cannot."""
    basic_obstacle: str = ""
    """The reason that `basic` cannot be enforced, or "" if it can."""
    strict_obstacle: str = ""
    """The reason that `strict` cannot be enforced, or "" if it can."""


@cache
def kernel_support() -> KernelSupport:
    """Try each mechanism in a short-lived child process, and return what works.

    A kernel's version does not tell: containers and some distributions turn mechanisms off.
    """
    if sys.platform != "linux":
        return KernelSupport(None, _ONLY_LINUX, _ONLY_LINUX)
    load_functions()
    # A user namespace would cost root its access to other users' files and to low ports.
    is_privileged = os.geteuid() == 0 and landlock.version() >= 2
    choices: tuple[Namespace, ...] = ("mount", "user") if is_privileged else ("user",)
    for namespace in choices:
        failure = _try(Confinement(False, namespace, b"/", hidden=(b"/dev",), may_write=False))
        if not failure:
            return KernelSupport(namespace, "", _strict_obstacle(namespace))
    obstacle = f"this user may not create a mount namespace ({failure})"
    return KernelSupport(None, obstacle, _strict_obstacle(None))


def _strict_obstacle(namespace: Namespace | None) -> str:
    if not landlock.version():
        return "the kernel has no Landlock, or it is turned off"
    if not seccomp.is_supported():
        return f"meshd has no seccomp filter for this Python on {os.uname().machine}"
    if namespace is None and landlock.version() < 3:  # it could not stop the truncation of files
        return "before Linux 6.2, Landlock needs a mount namespace, which this user may not create"
    failure = _try(Confinement(True, namespace, b"/", may_write=False))
    return failure and f"the kernel refuses Landlock or seccomp ({failure})"


def _try(confinement: Confinement) -> str:
    """Run an empty shell script under a confinement, and return why that failed, or ""."""
    try:
        ended = subprocess.run(
            ["/bin/sh", "-c", ":"],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=_PROBE_S,
            preexec_fn=partial(confine_self, confinement),
        )
    except (OSError, subprocess.SubprocessError) as error:
        return str(error)
    reason = os.fsdecode(ended.stderr).strip().removeprefix("the sandbox cannot be set up: ")
    return (reason or f"exit code {ended.returncode}") if ended.returncode else ""
