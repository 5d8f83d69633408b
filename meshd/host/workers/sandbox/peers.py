"""Finds out whether the client of a Unix socket is a worker or one of a worker's descendants."""

import os
import socket
import struct
from collections.abc import Collection

import psutil
import trio

ANCESTORS_MAX = 1024
"""Maximum number of ancestors that are examined. A client with more counts as a descendant."""

_CREDENTIALS = struct.Struct("iII")
"""The pid, uid and gid that Linux reports for SO_PEERCRED."""

_SOL_LOCAL = 0
"""The level of the options of a Unix socket on macOS (sys/un.h)."""

_LOCAL_PEERPID = 2
"""The option that reports the pid of a Unix socket's peer on macOS (sys/un.h)."""


def descends_from(connection: trio.socket.SocketType, workers: Collection[int]) -> bool:
    """Return whether the process that made a connection is among `workers` or descends from one.

    A worker on Linux adopts its command's orphans, so forking twice does not hide a descendant. A
    client that has already exited counts as one, since it may have left the connection to a child.
    """
    if not workers:
        return False
    try:
        pid = _peer_pid(connection)
        return pid is not None and _has_ancestor(pid, workers)
    except OSError, psutil.Error:
        return True


def _peer_pid(connection: trio.socket.SocketType) -> int | None:
    """Return the client's pid, or None for an administrator or a process outside our container."""
    if not hasattr(socket, "SO_PEERCRED"):
        return connection.getsockopt(_SOL_LOCAL, _LOCAL_PEERPID)
    option = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
    pid, user, _ = _CREDENTIALS.unpack(option)
    is_hidden = user != os.geteuid() and not os.access(f"/proc/{pid}/stat", os.R_OK)
    return None if not pid or is_hidden else int(pid)


def _has_ancestor(client: int, workers: Collection[int]) -> bool:
    line = [client]
    for _ in range(ANCESTORS_MAX):
        if line[-1] in workers:
            return True
        if line[-1] <= 1:
            return False
        try:
            line.append(psutil.Process(line[-1]).ppid())
        except psutil.Error:
            if len(line) == 1:
                raise
            if psutil.Process(line[-2]).ppid() == line[-1]:
                return False  # the ancestor is another user's, and /proc is mounted with hidepid
            line = [client]  # the ancestor has just exited, and its children have a new parent
    return True
