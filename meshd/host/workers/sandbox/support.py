"""Finds out which levels of the sandbox this machine can enforce, by trying them."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache, partial

from meshd.host.workers.sandbox import landlock, seccomp
from meshd.host.workers.sandbox.confinement import Confinement, confine_self, confining
from meshd.host.workers.sandbox.image_root import ImageRoot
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


@cache
def image_obstacle() -> str:
    """Enter an empty container image in a child process, and return why that failed, or ""."""
    if sys.platform != "linux":
        return "container images run only on Linux"

    def enter_and_exit() -> None:  # The image has no program to run.
        confine()
        os._exit(0)

    try:
        with tempfile.TemporaryDirectory(prefix="meshd-probe-") as scratch:
            tree = tempfile.mkdtemp(dir=os.fsencode(scratch))
            folder = tempfile.mkdtemp(dir=os.fsencode(scratch))
            with confining(Confinement(False, "user", folder, image=ImageRoot(tree))) as confine:
                failure = _failure_of(enter_and_exit)
    except OSError as error:
        return f"the temporary folder cannot be used ({error})"
    return failure and f"this user may not mount file systems in a user namespace ({failure})"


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
    return _failure_of(partial(confine_self, confinement))


def _failure_of(confine: Callable[[], None]) -> str:
    try:
        ended = subprocess.run(
            ["/bin/sh", "-c", ":"],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=_PROBE_S,
            preexec_fn=confine,
        )
    except (OSError, subprocess.SubprocessError) as error:
        return str(error)
    reason = os.fsdecode(ended.stderr).strip().removeprefix("the sandbox cannot be set up: ")
    return (reason or f"exit code {ended.returncode}") if ended.returncode else ""
