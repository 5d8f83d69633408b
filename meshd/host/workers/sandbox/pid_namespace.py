"""Hides the machine's other processes from commands, with a PID namespace (pid_namespaces(7)).

A worker runs one command at a time, so its commands take turns in one namespace, and no run pays
for a new one. It is replaced as soon as a command leaves a process behind.

Its init process is `cat`, reading a pipe from the worker. When the worker dies, `cat` ends, and the
kernel kills all other processes of the namespace. A command is not init itself, because init
ignores the signals for which it has no handler.
"""

import errno
import os
import select
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

from meshd.host.workers.sandbox.confinement import SET_CAPABILITIES, Confinement
from meshd.host.workers.sandbox.mounts import enter_own_mounts
from meshd.host.workers.sandbox.syscalls import call, load_functions, pass_to_programs

_PROC_FLAGS = 0x2 | 0x4 | 0x8
"""The `mount` flags nosuid, nodev and noexec."""

_REFUSALS = (errno.EPERM, errno.EACCES, errno.EINVAL, errno.ENOSPC, errno.ENOENT)
"""The errors with which a machine shows that it cannot provide such a namespace."""

_FIRST_PID_MAX = 30_000
"""Bound on a namespace's first pid, which is random because programs take their pid for unique."""


class PidNamespaces:
    """Provides the namespace of each command that one worker starts."""

    def __init__(self) -> None:
        self.current: PidNamespace | None = None
        """The namespace of the latest command, or None if it has the machine's."""
        self._is_refused = False

    def prepare(self, confinement: Confinement | None) -> PidNamespace | None:
        """Return the namespace for the next command, or None if it cannot have one.

        Raises:
            OSError: If the machine is short of tasks, memory or descriptors.
        """
        is_wanted = confinement and confinement.namespace and confinement.level != "off"
        if self.current and not (is_wanted and self.current.is_usable()):
            self.current.close()
            self.current = None
        if is_wanted and not (self.current or self._is_refused):
            try:
                self.current = PidNamespace()
            except OSError as error:
                if error.errno not in _REFUSALS:
                    raise
                self._is_refused = True
        return self.current


class PidNamespace:
    """A PID namespace, with a mount namespace that is the worker's but for its /proc.

    Raises:
        OSError: If the kernel refuses, as it does if a container has covered parts of /proc.
    """

    def __init__(self) -> None:
        with ExitStack() as cleanup:
            self._mount_changes = select.poll()
            self._mount_changes.register(_open("/proc/self/mounts", cleanup), select.POLLPRI)
            with ThreadPoolExecutor(1) as thread:
                self._init = cleanup.enter_context(thread.submit(_start_init).result())
            cleanup.callback(self._init.kill)
            self.init_pid = self._init.pid
            self._pids, self._mounts, self._root, self._proc = (
                _open(f"/proc/{self.init_pid}/{name}", cleanup)
                for name in ("ns/pid", "ns/mnt", "root", "root/proc")
            )
            self._cleanup = cleanup.pop_all()

    def is_usable(self) -> bool:
        """Return whether init is alive, and nothing has been mounted or unmounted since."""
        return self._init.poll() is None and not self._mount_changes.poll(0)

    def is_empty(self) -> bool:
        """Return whether init is the only process in the namespace."""
        # One listing could miss a process that forks and exits just as the pids wrap around.
        names = os.listdir(self._proc) + os.listdir(self._proc)  # noqa: PTH208
        return {*filter(str.isdigit, names)} <= {"1"}

    def join(self) -> None:
        """Make this thread start its children in the namespace. It cannot leave again."""
        call("unshare", os.CLONE_FS)
        call("setns", self._pids, 0)
        call("setns", self._mounts, 0)
        os.fchdir(self._root)  # `setns` has left any `chroot` in which the daemon runs.
        os.chroot(".")

    def close(self) -> None:
        """Kill all processes of the namespace. The worker must have reaped its command."""
        self._cleanup.close()


def _start_init() -> subprocess.Popen[bytes]:
    def prepare() -> None:
        enter_own_mounts()
        call("mount", b"meshd", b"/proc", b"proc", _PROC_FLAGS, None)
        with suppress(OSError), open("/proc/sys/kernel/ns_last_pid", "wb", 0) as file:  # noqa: PTH123
            file.write(b"%d" % (int.from_bytes(os.urandom(4)) % _FIRST_PID_MAX))
        signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # The kernel then reaps the orphans.
        pass_to_programs(SET_CAPABILITIES)  # Commands lack it, and so cannot trace init.

    load_functions()
    call("unshare", os.CLONE_NEWPID)
    try:
        return subprocess.Popen(
            ["cat"],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            preexec_fn=prepare,
        )
    except subprocess.SubprocessError as error:
        raise OSError(errno.EPERM, "the kernel refuses a new /proc") from error


def _open(path: str, cleanup: ExitStack) -> int:
    file = os.open(path, os.O_RDONLY)
    cleanup.callback(os.close, file)
    return file
