"""Finds out which mechanisms of the sandbox work on this machine, by trying them."""

import os
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from functools import cache

from meshd.host.workers.sandbox import landlock, seccomp
from meshd.host.workers.sandbox.confinement import Confinement, confining
from meshd.host.workers.sandbox.image_root import ImageRoot
from meshd.host.workers.sandbox.mounts import Namespace

_PROBE_S = 60.0
"""Timeout of one trial of a confinement."""

_ONLY_LINUX = "meshd has a sandbox only on Linux"
"""The reason that no mechanism works on macOS."""


@dataclass(frozen=True, slots=True)
class KernelSupport:
    """The mechanisms of the sandbox that work for this process."""

    namespace: Namespace | None
    """How a process gets a private mount namespace, or None if it cannot."""
    namespace_obstacle: str = ""
    """The reason that there is no such namespace, or "" if there is."""
    landlock_obstacle: str = ""
    """The reason that Landlock cannot be used, or "" if it can."""

    @property
    def obstacle(self) -> str:
        """The reason that nothing can be confined, or "" if either mechanism works."""
        reasons = (self.namespace_obstacle, self.landlock_obstacle)
        return ", and ".join(dict.fromkeys(reasons)) if all(reasons) else ""


@cache
def kernel_support() -> KernelSupport:
    """Try each mechanism in a short-lived child process, and return what works.

    A kernel's version does not tell: containers and some distributions turn mechanisms off.
    """
    if sys.platform != "linux":
        return KernelSupport(None, _ONLY_LINUX, _ONLY_LINUX)
    no_landlock = _landlock_obstacle()
    # A user namespace would cost root its access to other users' files and to low ports. Without
    # one, only Landlock keeps a job from following /proc/PID/root of another job.
    is_privileged = os.geteuid() == 0 and not no_landlock
    choices: tuple[Namespace, ...] = ("mount", "user") if is_privileged else ("user",)
    for namespace in choices:
        if not (failure := _try(namespace, has_landlock=not no_landlock)):
            return KernelSupport(namespace, "", no_landlock)
    if not no_landlock and landlock.version() < 3:  # It could not stop the truncation of files.
        no_landlock = "Landlock is not enough before Linux 6.2"
    return KernelSupport(None, f"this user may not create namespaces ({failure})", no_landlock)


@cache
def image_obstacle() -> str:
    """Enter an empty container image in a child process, and return why that failed, or ""."""
    if sys.platform != "linux":
        return "container images run only on Linux"

    try:
        with tempfile.TemporaryDirectory(prefix="meshd-probe-") as scratch:
            tree = tempfile.mkdtemp(dir=os.fsencode(scratch))
            folder = tempfile.mkdtemp(dir=os.fsencode(scratch))
            failure = _failure_of(Confinement("off", "user", folder, image=ImageRoot(tree)))
    except OSError as error:
        return f"the temporary folder cannot be used ({error})"
    return failure and f"this user may not mount file systems in a user namespace ({failure})"


def _landlock_obstacle() -> str:
    if landlock.version() < 2:  # Version 1 lets no file move to another folder.
        return "the kernel has no Landlock, it is turned off, or it is older than Linux 5.19"
    if not seccomp.is_supported():
        return f"meshd has no seccomp filter for this Python and kernel on {os.uname().machine}"
    failure = _try(None, has_landlock=True)
    return failure and f"the kernel refuses Landlock or seccomp ({failure})"


def _try(namespace: Namespace | None, *, has_landlock: bool) -> str:
    """Confine a child process as a command under `strict`, and return why that failed, or ""."""
    return _failure_of(
        Confinement(
            "strict",
            namespace,
            b"/proc",
            may_write=False,
            has_landlock=has_landlock,
            own_network=namespace is not None,
        )
    )


def _failure_of(confinement: Confinement) -> str:
    def confine_and_exit() -> None:  # Its root has no program to run.
        confine()
        os._exit(0)

    try:
        with confining(confinement) as confine:
            ended = subprocess.run(
                ["/bin/sh"],
                stdin=subprocess.DEVNULL,
                capture_output=True,
                timeout=_PROBE_S,
                preexec_fn=confine_and_exit,
            )
    except (OSError, subprocess.SubprocessError) as error:
        return str(error)
    reason = os.fsdecode(ended.stderr).strip().removeprefix("the sandbox cannot be set up: ")
    return (reason or f"exit code {ended.returncode}") if ended.returncode else ""
