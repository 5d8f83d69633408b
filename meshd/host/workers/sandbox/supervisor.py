"""Performs the system calls of a command without namespaces that Landlock cannot confine.

The command's seccomp filter suspends them, and a thread of its worker answers. That thread never
checks an argument and then lets the command's own call through, because the command could change
the argument in between. It leaves a call to the kernel only if that is safe with any arguments.
"""

import errno
import os
import select
import socket
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial

from meshd.host.workers.sandbox import seccomp, unix_sockets
from meshd.host.workers.sandbox.confinement import OWN_FILES, Confinement
from meshd.host.workers.sandbox.metadata import CHANGES, change_metadata
from meshd.host.workers.sandbox.notifications import Notification
from meshd.host.workers.sandbox.server_network import ServerNetwork
from meshd.host.workers.sandbox.shared_memory import SharedMemory
from meshd.host.workers.sandbox.syscalls import drop_privileges

_TRACE = 1 << 19
"""The capability SYS_PTRACE, with which root reads the memory of any process."""

_RETRY_MS = 5
"""Longest delay before a `connect` is retried whose server has too many pending connections."""

_THREAD = ThreadPoolExecutor(1, "supervisor")
"""The thread that serves one run after another. It starts with the first."""


class CallSupervisor:
    """Answers the suspended calls of one run. Create it before the command starts."""

    def __init__(self, confinement: Confinement, server: ServerNetwork | None = None) -> None:
        # The command's first process sends the listener of its filter on `channel`.
        self._inbox, self.channel = socket.socketpair()
        self._listeners: list[int] = []
        self._serving: Future[None] | None = None
        self.memory = SharedMemory(confinement)
        self._handlers: dict[str, Callable[[Notification], int | None]] = {
            **{name: partial(change_metadata, name, confinement=confinement) for name in CHANGES},
            "open": partial(self.memory.open, index=0),
            "openat": partial(self.memory.open, index=1),
            "link": partial(self.memory.link, old=0, new=1),
            "linkat": partial(self.memory.link, old=1, new=3),
            "unlink": partial(self.memory.unlink, index=0),
            "unlinkat": partial(self.memory.unlink, index=1),
            "socket": partial(unix_sockets.create, confinement=confinement),
            "bind": partial(unix_sockets.bind, confinement=confinement),
            "connect": partial(unix_sockets.connect, confinement=confinement),
        }
        if server is not None:
            self._handlers |= {"bind": server.bind, "connect": server.connect}

    def receive_listeners(self) -> list[int]:
        """Return the listener of the command that has just started, in a list, or an empty list.

        It is readable while a call awaits `start`.
        """
        if select.select([self._inbox], [], [], 0)[0]:
            self._listeners = socket.recv_fds(self._inbox, 1, 1)[1]
        return self._listeners

    def start(self) -> None:
        """Begin to answer the listener that has been received, or raise RuntimeError."""
        for listener in self._listeners:
            self._serving = _THREAD.submit(self._listen, listener)

    def close(self) -> None:
        """Stop answering, and free the run's shared memory. Any later call fails with ENOSYS."""
        self.channel.close()
        try:
            if self._serving is not None:
                self._serving.result()
        finally:
            while self._listeners:
                os.close(self._listeners.pop())
            self._inbox.close()
            self.memory.close()

    def _listen(self, listener: int) -> None:
        """Answer calls until the command has ended or `channel` is closed."""
        drop_privileges(OWN_FILES | _TRACE)  # This thread may do what a command with mounts may.
        if self.channel.fileno() < 0:  # The thread could not start in time for this run.
            return
        poll = select.poll()
        poll.register(listener, select.POLLIN)
        poll.register(self._inbox, select.POLLIN)
        waiting: list[Notification] = []
        has_call = [(listener, select.POLLIN)]
        while (ready := poll.poll(_RETRY_MS if waiting else None)) in ([], has_call):
            if ready:
                with suppress(FileNotFoundError, InterruptedError):  # A signal has ended the call.
                    waiting.append(Notification(listener))
            waiting = [asked for asked in waiting if not self._answer(asked)]

    def _answer(self, asked: Notification) -> bool:
        """Answer a call and return True, or return False if it must be retried."""
        with closing(asked):
            try:
                asked.answer(self._handlers[seccomp.call_names()[asked.number]](asked))
            except unix_sockets.BacklogFull:
                return False
            except OSError as error:
                asked.answer(0, error.errno or errno.EINVAL)
            except RuntimeError:  # The kernel has refused a thread.
                asked.answer(0, errno.ENOMEM)
        return True
