"""Lets `multiprocessing` work in a sandbox that denies sockets."""

from __future__ import annotations


def fork_if_sockets_are_denied() -> None:
    """Make `fork` the default start method if `forkserver` is, and could not create its socket."""
    import multiprocessing
    import socket

    try:
        socket.socket(socket.AF_UNIX).close()
    except PermissionError:
        # Unlike `set_start_method`, this leaves the program free to choose another method.
        context = multiprocessing.context._default_context
        vars(context)["_default_context"] = multiprocessing.context.ForkContext()
