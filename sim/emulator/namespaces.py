"""Creates the namespaces that separate an emulation from its host.

A user namespace grants the right to configure networks without root. A PID namespace makes the
kernel kill every program, even one that has become a daemon, when the supervisor ends. A mount
namespace replaces the resolver's files. See namespaces(7).
"""

import os
import re
import signal
import struct
from contextlib import suppress
from pathlib import Path

from meshd.host.workers.sandbox.mounts import enter_namespace
from meshd.host.workers.sandbox.syscalls import call
from sim.emulator.addresses import GATEWAY_SITE, ipv4_of

NETWORK = 0x40000000
"""The `unshare` flag for a new network namespace (linux/sched.h)."""

_HOST_NAME = 0x04000000
"""The `unshare` flag for a new UTS namespace, which has a host name of its own."""

_USER = 0x10000000
"""The `unshare` flag for a new user namespace."""

_PID = 0x20000000
"""The `unshare` flag for a new PID namespace, which only the caller's children enter."""

_BIND = 0x1000 | 0x4000
"""The `mount` flags MS_BIND and MS_REC, which bind a path with the mounts below it."""

_PROC_FLAGS = 0x2 | 0x4 | 0x8
"""The `mount` flags nosuid, nodev and noexec, which /proc and /sys usually have."""

_PR_SET_PDEATHSIG = 1
"""The `prctl` option that sends a process a signal when its parent ends (linux/prctl.h)."""

_AMBIENT_RAISE = (47, 2)
"""The `prctl` arguments that let a capability survive `execve` (linux/prctl.h)."""

_NETWORK_CAPABILITIES = (10, 12, 13)
"""CAP_NET_BIND_SERVICE, CAP_NET_ADMIN and CAP_NET_RAW, for low ports, any congestion control
algorithm and raw sockets. They apply only to the emulator's network namespaces."""

_RESOLVER_FOLDERS = ("/var/run/nscd", "/run/systemd/resolve")
"""Folders with the sockets through which the C library would ask the host's daemons for names."""


def leave_host() -> None:
    """Move this single-threaded process to new user and network namespaces, keeping its uid.

    Its next child becomes process 1 of a new PID namespace.

    Raises:
        OSError: If the kernel refuses.
    """
    if os.geteuid() == 0:
        _enter_as_root()
    else:
        enter_namespace("user")
    call("unshare", NETWORK | _PID)


def _enter_as_root() -> None:
    """Enter a user namespace that maps every user, so that root keeps its access to all files.

    Only a process outside the namespace may write such a map. If user namespaces are turned off,
    root does without one.
    """
    entered, announce = os.pipe()
    if not (mapper := os.fork()):
        os.close(announce)
        try:
            for name in ("uid_map", "gid_map") if os.read(entered, 1) else ():
                ranges = map(str.split, Path("/proc/self", name).read_text("ascii").splitlines())
                identity = "".join(f"{first} {first} {count}\n" for first, _, count in ranges)
                Path(f"/proc/{os.getppid()}", name).write_text(identity, "ascii")
        finally:
            os._exit(0)
    with suppress(OSError):
        call("unshare", _USER)
        os.write(announce, b"1")
    os.close(announce)
    os.close(entered)
    os.waitpid(mapper, 0)


def become_init(hosts: str) -> None:
    """Prepare process 1 of the PID namespace: tie it to its parent, and mount its own files.

    Args:
        hosts: The content of /etc/hosts inside the emulation.
    """
    call("prctl", _PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
    enter_namespace("mount")
    _replace_resolver_files(hosts)
    call("mount", b"proc", b"/proc", b"proc", _PROC_FLAGS, None)


def _replace_resolver_files(hosts: str) -> None:
    """Make programs resolve names through /etc/hosts and the emulator's name server.

    /etc becomes a tmpfs with our files, and with the host's other entries bound into it. A mount on
    each of the host's own files would not do: a file may be missing, and Linux removes the mount
    when the host replaces the file. An overlay cannot be made without root if /etc has mounts.
    """
    switch = ""
    with suppress(OSError):
        switch = Path("/etc/nsswitch.conf").read_text("latin-1")
    contents = {
        "hosts": hosts,
        "host.conf": "multi on\n",
        "resolv.conf": f"nameserver {ipv4_of(GATEWAY_SITE)}\n",
        "nsswitch.conf": re.sub(r"(?m)^\s*hosts\s*:.*", "", switch) + "\nhosts: files dns\n",
        "gai.conf": "precedence ::ffff:0:0/96 100\n",  # Many servers listen only on IPv4.
    }
    covered = os.open("/etc", os.O_PATH)
    for folder in ("/etc", *filter(os.path.isdir, _RESOLVER_FOLDERS)):
        call("mount", b"meshsim", folder.encode(), b"tmpfs", 0, b"mode=755")
    for entry in Path(f"/proc/self/fd/{covered}").iterdir():
        if entry.name not in contents:
            with suppress(FileNotFoundError):  # The host has removed it meanwhile.
                _mirror(entry, Path("/etc", entry.name))
    os.close(covered)
    for name, content in contents.items():
        file = Path("/etc", name)
        file.write_text(content, "latin-1")
        file.chmod(0o644)


def _mirror(source: Path, target: Path) -> None:
    """Make a file, a folder or a symbolic link appear at a path that does not exist yet."""
    if source.is_symlink():
        target.symlink_to(source.readlink())
        return
    if source.is_dir():
        target.mkdir()
    else:
        target.touch()
    call("mount", bytes(source), bytes(target), None, _BIND, None)


def enter_site(network: int, name: str) -> None:
    """Move a program that is about to start to a site's network namespace, and set its host name.

    The program keeps the caller's uid, because some servers refuse to run as root.
    """
    call("setns", network, NETWORK)
    call("unshare", _HOST_NAME)
    call("sethostname", name.encode(), len(name))
    with suppress(OSError):  # A container may forbid it, and few programs look there.
        _mount_sysfs()
    if os.geteuid() != 0:
        kept = sum(1 << each for each in _NETWORK_CAPABILITIES)
        call("capset", struct.pack("Ii", 0x20080522, 0), struct.pack("6I", *[kept] * 3, 0, 0, 0))
        for capability in _NETWORK_CAPABILITIES:
            call("prctl", *_AMBIENT_RAISE, capability, 0, 0)


def _mount_sysfs() -> None:
    """Make /sys list the site's interfaces instead of the host's, keeping its cgroups visible."""
    enter_namespace("mount")
    groups = os.open("/sys/fs/cgroup", os.O_PATH)
    call("mount", b"sysfs", b"/sys", b"sysfs", _PROC_FLAGS, None)
    call("mount", b"/proc/self/fd/%d" % groups, b"/sys/fs/cgroup", None, _BIND, None)
