"""Finds a port for a server that must be told its address before it starts."""

import socket
from contextlib import suppress
from random import SystemRandom

PORTS = range(20_000, 32_768)
"""Ports below the ephemeral ones, which any other socket could be given before the server binds."""


def free_port() -> int:
    """Return a TCP port of loopback on which nothing listens."""
    for port in SystemRandom().sample(PORTS, 100):
        with suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return port
    raise OSError("no port is free")
