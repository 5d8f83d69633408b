"""Serves the API to a resident program through a socket that the program has inherited.

A strict sandbox forbids `connect`. The daemon therefore keeps one end of a new socket pair waiting
in the inherited socket (SCM_RIGHTS), and sends the next as soon as that one is used. It accepts no
descriptor from the program, which could keep a copy and make the daemon's reads block.
"""

from __future__ import annotations

import socket
from contextlib import suppress
from typing import TYPE_CHECKING

import trio

from meshd.daemon.api.local_http import serve_connection
from meshd.daemon.api.server import refusing_app
from protocols.errors import MeshError

if TYPE_CHECKING:
    from starlette.types import ASGIApp

PROGRAM_REQUESTS_MAX = 128
"""Maximum number of requests that one resident program may have open at once."""

_RETRY_S = 0.5
"""Delay before a connection is offered again, as when the daemon had no free descriptor."""


async def serve_channel(app: ASGIApp, channel: socket.socket) -> None:
    """Offer connections on the daemon's end of a program's channel, until cancelled."""
    channel.setblocking(False)
    message = f"a resident program may have {PROGRAM_REQUESTS_MAX} requests open; end some first"
    refusal = refusing_app(MeshError("watchers-full", message))
    async with trio.open_nursery() as requests:
        while True:
            stream = await _next_connection(channel)
            if len(requests.child_tasks) < PROGRAM_REQUESTS_MAX:
                requests.start_soon(_serve, app, stream)
            else:
                await _serve(refusal, stream)


async def _next_connection(channel: socket.socket) -> trio.SocketStream:
    """Send the program a new connection, and wait until it writes to it or closes it."""
    while True:
        with suppress(OSError):
            ours, theirs = socket.socketpair()
            with ours:
                with theirs:
                    socket.send_fds(channel, [b"."], [theirs.fileno()])
                await trio.lowlevel.wait_readable(ours.fileno())
                return trio.SocketStream(trio.socket.socket(fileno=ours.detach()))
        await trio.sleep(_RETRY_S)


async def _serve(app: ASGIApp, stream: trio.SocketStream) -> None:
    async with stream:
        await serve_connection(app, stream)
