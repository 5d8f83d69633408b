"""Keeps a daemon from beginning a change whose client has hung up.

A request can lie in a socket's buffer for as long as its daemon is frozen. Its caller may by then
have repeated it at another daemon. Each server therefore sets a probe for its connection, and code
that has waited calls `check_client` just before it begins a change.
"""

import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar

import trio

from meshd.core.requests import abandoned_error

hang_up_probe: ContextVar[Callable[[], bool] | None] = ContextVar("hang_up_probe", default=None)
"""The function that returns whether the client of the current connection has hung up."""

_changing_task: ContextVar[trio.lowlevel.Task | None] = ContextVar("changing_task", default=None)
"""The task that runs a change's handler. Tasks that it starts may outlive the client."""


def is_closed_by_peer(stream: trio.SocketStream) -> bool:
    """Return whether a socket's peer can no longer receive, which makes an empty write fail.

    A half-close does not count. In TCP an orderly close looks the same, so only a reset counts.
    """
    descriptor = stream.socket.fileno()
    if descriptor < 0:
        return True
    # Unlike trio's socket, this one lets no other task run between the check and the change.
    borrowed = socket.socket(stream.socket.family, socket.SOCK_STREAM, 0, descriptor)
    try:
        borrowed.send(b"")
    except OSError as error:
        return isinstance(error, ConnectionError)
    finally:
        borrowed.detach()
    return False


@contextmanager
def serving_change() -> Iterator[None]:
    """Apply `check_client` to the current task during the block."""
    previous = _changing_task.set(trio.lowlevel.current_task())
    try:
        yield
    finally:
        _changing_task.reset(previous)


def may_be_abandoned() -> bool:
    """Return whether the current task serves a change for a client that can hang up."""
    return hang_up_probe.get() is not None and _changing_task.get() is trio.lowlevel.current_task()


def is_abandoned() -> bool:
    """Return whether the current task serves a change for a client that has hung up."""
    has_hung_up = hang_up_probe.get()
    return has_hung_up is not None and may_be_abandoned() and has_hung_up()


def check_client() -> None:
    """Raise "client-gone" if the current task serves a change for a client that has hung up."""
    if is_abandoned():
        raise abandoned_error()
