"""Keeps connections to daemons open between requests (HTTP keep-alive).

All clients of a process share one pool, so a client can be copied or pickled, and needs no closing.
"""

import atexit
import os
import socket
import time
from collections.abc import Hashable
from functools import cache
from typing import NamedTuple

IDLE_CONNECTIONS_MAX = 32
"""Maximum number of idle connections that one process keeps. The oldest is closed first."""

REUSE_S = 4.0
"""Time from the start of a request for which its connection may be used for another.

A daemon closes an idle connection after 5 s on a TCP port, and after 60 s on its control socket.
"""


class ConnectionPool:
    """The idle sockets of a process, each of which is given to one request at a time.

    A thread owns a socket once it has removed it from the dictionary, which is atomic. There is no
    lock, because a forked child or a signal handler could find one held.
    """

    def __init__(self) -> None:
        self._idle: dict[socket.socket, PoolTicket] = {}
        self._generation = 0

    def ticket(self, address: Hashable) -> PoolTicket:
        """Return the ticket of a request to the daemon at `address` that begins now."""
        return PoolTicket(address, os.getpid(), self._generation, time.monotonic())

    def take(self, ticket: PoolTicket) -> socket.socket | None:
        """Remove and return the latest usable socket to a ticket's daemon, if there is one."""
        for channel, earlier in reversed(self._idle.copy().items()):
            if not self._is_valid(earlier):
                self._discard(channel)
            elif earlier.address == ticket.address and self._idle.pop(channel, None) is not None:
                if _is_open_and_silent(channel):
                    return channel
                channel.close()
        return None

    def keep(self, ticket: PoolTicket, channel: socket.socket) -> None:
        """Take over a socket whose response has been read to its end."""
        if not self._is_valid(ticket):
            channel.close()
            return
        self._idle[channel] = ticket
        for oldest in list(self._idle.copy())[:-IDLE_CONNECTIONS_MAX]:
            self._discard(oldest)

    def clear(self) -> None:
        """Close the idle sockets now, and those that are in use when their requests end."""
        self._generation += 1
        for channel in self._idle.copy():
            self._discard(channel)

    def _is_valid(self, ticket: PoolTicket) -> bool:
        is_ours = ticket.pid == os.getpid() and ticket.generation == self._generation
        return is_ours and 0 <= time.monotonic() - ticket.began_s < REUSE_S

    def _discard(self, channel: socket.socket) -> None:
        if self._idle.pop(channel, None):
            channel.close()


class PoolTicket(NamedTuple):
    """The facts about a request that decide whether a later one may use its socket."""

    address: Hashable
    """Identifies the daemon."""
    pid: int
    """The process that made the request. A fork in C code runs none of Python's handlers."""
    generation: int
    """Number of times that the pool had been cleared when the request began."""
    began_s: float
    """The monotonic time at which the request began."""


@cache
def process_pool() -> ConnectionPool:
    """Return the pool of this process, which is cleared at its exit and on both sides of a fork.

    A child's copy of a socket would keep the daemon from seeing that the parent has hung up.
    """
    pool = ConnectionPool()
    os.register_at_fork(after_in_parent=pool.clear, after_in_child=pool.clear)
    atexit.register(pool.clear)
    return pool


def _is_open_and_silent(channel: socket.socket) -> bool:
    """Return whether neither side has shut a socket down, and nothing waits to be read from it."""
    try:
        channel.setblocking(False)
        channel.recv(1, socket.MSG_PEEK)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False
