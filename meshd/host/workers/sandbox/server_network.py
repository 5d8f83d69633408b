"""Lets the daemon reach a served HTTP server, which itself reaches nothing.

The server's worker sends the daemon unconnected sockets of the server's network, each with the port
to which it must connect. With namespaces, that network is the server's own, and no port of the node
opens. Without them, the server never binds a socket itself: its supervisor replaces its socket with
one that listens on a free port of the node's loopback interface.
"""

import errno
import os
import socket
import sys
import threading
from contextlib import ExitStack, suppress

from meshd.host.workers.sandbox import unix_sockets
from meshd.host.workers.sandbox.confinement import Confinement
from meshd.host.workers.sandbox.notifications import Notification, refusal
from meshd.host.workers.sandbox.syscalls import call

DEFAULT_PORT = 8000
"""The value of `$PORT` for a server that has its own network, and for which no port is given."""

_BACKLOG = 1_024
"""Number of connections that may wait for a server without namespaces."""


class ServerNetwork:
    """The port of one run of a server. Create it before the server starts.

    Args:
        wanted: The port on which the server says that it listens, or 0 if it reads `$PORT`.

    Raises:
        OSError: If the server is not confined at all, and the port that it wants is taken.
    """

    def __init__(self, wanted: int, confinement: Confinement | None, cleanup: ExitStack) -> None:
        self.port = wanted or DEFAULT_PORT
        """The port to which the daemon connects, which the server finds in `$PORT`."""
        self._wanted = wanted
        self._confinement = confinement
        if confinement is not None and confinement.own_network:
            return
        self._listener = cleanup.enter_context(socket.socket())
        self._listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, confinement is None)
        try:
            self._listener.bind(("127.0.0.1", 0 if confinement else wanted))
        except OSError as error:
            advice = "without a sandbox, leave out --http-port, and write {port} in the command"
            raise OSError(error.errno, f"the port {wanted} is not free; {advice}") from None
        self.port = self._listener.getsockname()[1]
        if confinement is None:  # The server binds the port itself.
            self._listener.close()

    def bind(self, asked: Notification) -> int:
        """Perform `bind` for a server without namespaces, whichever address it asks for."""
        assert self._confinement is not None
        address = asked.data(1, 4)
        if int.from_bytes(address[:2], sys.byteorder) not in (socket.AF_INET, socket.AF_INET6):
            return _never_left(unix_sockets.bind(asked, self._confinement))
        if int.from_bytes(address[2:]) not in (self.port, self._wanted or self.port):
            raise refusal(errno.EACCES)
        self._listener.listen(_BACKLOG)
        number = asked.integer(0)
        unix_sockets.give(asked, self._listener, asked.flags_of(number), number)
        return 0

    def connect(self, asked: Notification) -> int:
        """Perform `connect` for a server without namespaces, which reaches only its own folders."""
        assert self._confinement is not None
        return _never_left(unix_sockets.connect(asked, self._confinement))

    def supply(self, pid: int, channel: int) -> None:
        """Begin to send sockets for a server that has started, as fast as the daemon takes them."""
        threading.Thread(target=self._send_sockets, args=(pid, channel), daemon=True).start()

    def _send_sockets(self, pid: int, channel: int) -> None:
        with suppress(OSError), socket.socket(fileno=channel) as daemon:  # One of them has ended.
            daemon.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4_096)  # Only a few wait.
            if self._confinement is not None and self._confinement.own_network:
                call("setns", os.open(f"/proc/{pid}/ns/net", os.O_RDONLY), 0)
            while True:
                with socket.socket() as made:
                    socket.send_fds(daemon, [self.port.to_bytes(2)], [made.fileno()])


def _never_left(result: int | None) -> int:
    """Refuse a call that would be left to the kernel, since a server has sockets of the network."""
    if result is None:
        raise refusal(errno.EACCES)
    return result
