"""Finds out whether this machine can run the emulator, by trying it, and says what to do if not."""

import errno
import os
import subprocess
import sys
from functools import cache

from meshd.base.child_python import python_command
from protocols.errors import InputError
from sim.emulator.addresses import packed_address
from sim.emulator.namespaces import become_init, leave_host
from sim.emulator.sites import TUN_PATH, open_site

_NOT_LINUX = (
    "the emulator needs Linux's network namespaces and TUN devices; run it in a Linux virtual "
    "machine, such as Lima, Multipass or WSL 2"
)
"""The refusal on macOS and other systems."""

_IN_A_CONTAINER = "start a Docker container with --privileged"
"""The remedy that opens everything that the emulator needs inside a container."""


def require_support() -> None:
    """Raise `InputError` "no-emulation" if this machine or user cannot run the emulator."""
    if reason := missing_support():
        raise InputError("no-emulation", reason)


@cache
def missing_support() -> str | None:
    """Return what the emulator lacks here and how to get it, or None if it can run.

    A child process tries each step, because containers and security modules turn off what the
    kernel's version promises.
    """
    if sys.platform != "linux":
        return _NOT_LINUX
    command = python_command("-m", __name__)
    trial = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False)
    return os.fsdecode(trial.stdout + trial.stderr).strip() if trial.returncode else None


def explain(error: OSError) -> str:
    """Return the cause of an error in preparing the namespaces, and what to do about it."""
    cause = f"{error.filename or 'ioctl'}: {error.strerror}"
    if error.errno in (errno.EMFILE, errno.ENFILE):
        return f"too many sites ({cause}); raise the limit of open files, `ulimit -Hn`"
    if error.filename == TUN_PATH:
        remedy = "sudo modprobe tun"
        if error.errno == errno.EACCES:
            remedy = f"sudo chmod 666 {TUN_PATH}"
        return f"cannot open {TUN_PATH} ({error.strerror}); run `{remedy}`, or {_IN_A_CONTAINER}"
    if error.errno == errno.ENOSPC:
        return (
            f"this user may create no more namespaces ({cause}); raise user.max_user_namespaces "
            "and user.max_net_namespaces with `sudo sysctl`"
        )
    if error.errno in (errno.EPERM, errno.EACCES, errno.EINVAL):
        return (
            f"this user may not set up namespaces ({cause}); run the command as root, allow user "
            "namespaces (on Ubuntu: `sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0`; "
            f"on Debian: `sudo sysctl kernel.unprivileged_userns_clone=1`), or {_IN_A_CONTAINER}"
        )
    return f"the emulator's namespaces failed ({cause})"


def _try_namespaces() -> None:
    """Set up one site in this process, and exit with the explanation if that fails."""
    try:
        leave_host()
        open_site(packed_address(0, 4), packed_address(0, 16))
        if child := os.fork():
            sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
        become_init("")
    except OSError as error:
        sys.exit(explain(error))


if __name__ == "__main__":
    _try_namespaces()
