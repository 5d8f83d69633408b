"""Keeps a worker's mount namespace from one command to the next.

Building and destroying a namespace takes about 2 ms, and entering an existing one a tenth of that.
A command has no capability with which it could change the namespace for its successors.
"""

from __future__ import annotations

import os
import select
import socket
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from functools import partial

from meshd.host.workers.sandbox.mounts import Mount, Namespace, apply_mounts, enter_namespace
from meshd.host.workers.sandbox.syscalls import call

_BUILT = b"\0"
"""The message with which the process that builds a namespace reports success."""


class NamespaceCache:
    """Holds the namespace that was built last, and rebuilds it when it is out of date."""

    def __init__(self) -> None:
        self._key: object = None
        self._held = ExitStack()
        self._host_mounts = select.poll()
        self._enter: Callable[[], None] | None = None

    def entrance(self, namespace: Namespace, mounts: Sequence[Mount]) -> Callable[[], None]:
        """Return a function that moves a forked child to a namespace with these mounts.

        The namespace is rebuilt if one of the paths has been replaced, or the host's mounts have
        changed.

        Raises:
            OSError: If the namespace cannot be built.
        """
        files = [os.lstat(each.path) for each in mounts]
        key = (namespace, tuple(mounts), [(file.st_dev, file.st_ino) for file in files])
        if self._enter is None or key != self._key or self._host_mounts.poll(0):
            self._enter = None
            self._held.close()
            self._host_mounts = select.poll()
            self._host_mounts.register(self._hold("/proc/self/mounts"), select.POLLPRI)
            for each in mounts:  # an open file keeps its inode number from being reused
                self._hold(each.path, os.O_PATH)
            self._enter = self._build(namespace, mounts)
            self._key = key
        return self._enter

    def _build(self, namespace: Namespace, mounts: Sequence[Mount]) -> Callable[[], None]:
        """Build the namespace in a short-lived child, and keep it alive with open descriptors."""
        ours, theirs = socket.socketpair()
        with ours, theirs:
            pid = os.fork()
            if not pid:
                ours.close()
                _build_and_wait(namespace, mounts, theirs)
            theirs.close()
            try:
                if (answer := ours.recv(4096)) != _BUILT:
                    raise OSError(f"the sandbox cannot be set up: {os.fsdecode(answer)}")
                kinds = ("user", "mnt") if namespace == "user" else ("mnt",)
                handles = [self._hold(f"/proc/{pid}/ns/{kind}") for kind in kinds]
                return partial(_enter, handles, self._hold(f"/proc/{pid}/root", os.O_PATH))
            finally:
                ours.close()
                os.waitpid(pid, 0)

    def _hold(self, path: str, flags: int = os.O_RDONLY) -> int:
        file = os.open(path, flags)
        self._held.callback(os.close, file)
        return file


def _build_and_wait(namespace: Namespace, mounts: Sequence[Mount], parent: socket.socket) -> None:
    """Build a namespace in this forked child, and exit once the parent has closed the socket."""
    try:
        enter_namespace(namespace)
        apply_mounts(mounts)
        parent.sendall(_BUILT)
        parent.recv(1)
    except OSError as error:
        parent.sendall(os.fsencode(str(error)))
    finally:
        os._exit(0)


def _enter(handles: Sequence[int], root: int) -> None:
    for handle in handles:
        call("setns", handle, 0)
    os.fchdir(root)  # `setns` would otherwise take the child out of a chroot
    os.chroot(".")
