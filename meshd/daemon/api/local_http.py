"""A minimal HTTP/1.1 server for the control socket, which runs an ASGI application on h11.

It avoids the overhead of hypercorn's tasks. Only the daemon's own user can connect to this socket;
TCP ports are served by hypercorn.
"""

from __future__ import annotations

import math
import socket
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING
from urllib.parse import unquote

import h11
import trio

from meshd.daemon.api.hang_ups import hang_up_probe, is_closed_by_peer

if TYPE_CHECKING:
    from starlette.types import ASGIApp, Message, Scope

HEAD_S = 60.0
"""Timeout for receiving the headers of a connection's next request, or an unread body."""

BUFFER_BYTES = 1 << 16
"""Maximum size of a request's headers, and of buffered response data before backpressure
applies.
"""

BULK_BYTES = 1 << 20
"""Maximum size of one read of a request's body, and the socket buffer of a large response.

Each turn of the event loop costs about as much CPU time as copying 500 KB does.
"""

LINGER_BYTES = 1 << 20
"""Maximum amount of a request body that is read and discarded after the response was sent."""

_LAST_READ_S = 5.0
"""The final part of `HEAD_S`, which has a timer of its own.

A daemon that was frozen past the timeout thus still reads a request that arrived meanwhile.
"""

_BROKEN = (trio.BrokenResourceError, trio.ClosedResourceError)
"""The exceptions that trio raises when a connection is broken or closed."""

_MALFORMED = b"HTTP/1.1 400 \r\ncontent-length: 0\r\nconnection: close\r\n\r\n"
"""The raw response to a request that is not valid HTTP."""


async def serve_connection(app: ASGIApp, stream: trio.abc.Stream) -> None:
    """Serve requests on one connection until it closes, times out or cannot be kept alive."""
    if isinstance(stream, trio.SocketStream):
        hang_up_probe.set(partial(is_closed_by_peer, stream))
    http = h11.Connection(h11.SERVER, BUFFER_BYTES)
    with suppress(trio.TooSlowError, *_BROKEN):
        while True:
            try:
                request = await _next_request(http, stream)
            except h11.RemoteProtocolError:
                return await stream.send_all(_MALFORMED)
            if not isinstance(request, h11.Request):
                return
            async with trio.open_nursery() as nursery:
                await _Exchange(http, stream, request, nursery).run(app)
            if (http.our_state, http.their_state) != (h11.DONE, h11.DONE):
                return
            http.start_next_cycle()


async def _next_request(http: h11.Connection, stream: trio.abc.Stream) -> object:
    """Return the event that starts the next request, or raise `TooSlowError` after `HEAD_S`."""
    with suppress(trio.TooSlowError), trio.fail_after(HEAD_S - _LAST_READ_S):
        return await _next_event(http, stream)
    with trio.fail_after(_LAST_READ_S):
        return await _next_event(http, stream)


async def _next_event(http: h11.Connection, stream: trio.abc.Stream) -> object:
    size = BULK_BYTES if http.their_state is h11.SEND_BODY else 4 * BUFFER_BYTES
    while (event := http.next_event()) is h11.NEED_DATA:
        http.receive_data(bytes(await stream.receive_some(size)))
    return event


class _Exchange:
    """One request and its response, bridged between h11 and ASGI.

    Response chunks that are ready at the same time are coalesced into one write.
    """

    def __init__(
        self,
        http: h11.Connection,
        stream: trio.abc.Stream,
        request: h11.Request,
        nursery: trio.Nursery,
    ) -> None:
        self._http = http
        self._stream = stream
        self._request = request
        self._nursery = nursery
        self._unsent: list[bytes] = []
        self._unsent_bytes = 0
        self._writing = trio.Lock()
        self._is_flush_due = False
        self._body_bytes_left: float = math.inf

    async def run(self, app: ASGIApp) -> None:
        with suppress(Exception):  # the application has logged it and tried to respond
            await app(self._scope(), self._receive, self._send)
        if self._http.our_state in (h11.DONE, h11.MUST_CLOSE):
            await self._linger()

    async def _linger(self) -> None:
        """Drain the rest of the request body after an early response (a lingering close).

        Closing immediately would make the client's write fail.
        """
        left = LINGER_BYTES
        with trio.move_on_after(HEAD_S), suppress(h11.RemoteProtocolError, *_BROKEN):
            while self._http.their_state is h11.SEND_BODY and left > 0:
                event = await _next_event(self._http, self._stream)
                left -= len(event.data) if isinstance(event, h11.Data) else 0

    def _scope(self) -> Scope:
        path, _, query = self._request.target.partition(b"?")
        return {
            "type": "http",
            "method": self._request.method.decode().upper(),
            "path": unquote(path.decode()),
            "raw_path": path,
            "query_string": query,
            "headers": list(self._request.headers),
        }

    async def _receive(self) -> Message:
        http = self._http
        with suppress(h11.RemoteProtocolError, *_BROKEN):
            if http.they_are_waiting_for_100_continue:
                self._queue(h11.InformationalResponse(status_code=100, headers=[]))
                await self._flush()
            if http.their_state is h11.SEND_BODY:
                event = await _next_event(http, self._stream)
                body = bytes(event.data) if isinstance(event, h11.Data) else b""
                return {"type": "http.request", "body": body, "more_body": bool(body)}
            while len(http.trailing_data[0]) < BUFFER_BYTES and (
                data := await self._stream.receive_some()
            ):
                http.receive_data(bytes(data))  # the start of a pipelined request
        return {"type": "http.disconnect"}

    async def _send(self, message: Message) -> None:
        """Send a part of the response, which ends with the last byte that the client expects.

        The client may then send its next request, and a large one ends this one's handler.
        """
        is_head = self._request.method == b"HEAD"
        if message["type"] == "http.response.start":
            head = h11.Response(status_code=message["status"], headers=message["headers"])
            self._queue(head)
            length = dict(head.headers).get(b"content-length", math.inf)
            self._body_bytes_left = 0 if is_head else float(length)
            if BULK_BYTES < self._body_bytes_left < math.inf:
                self._widen_buffer()
        else:
            if message.get("body") and not is_head:
                self._queue(h11.Data(message["body"]))
                self._body_bytes_left -= len(message["body"])
            if not message.get("more_body"):
                self._body_bytes_left = 0
        if not self._body_bytes_left and self._http.our_state is h11.SEND_BODY:
            self._queue(h11.EndOfMessage())
        if self._http.our_state is not h11.SEND_BODY or self._unsent_bytes >= BUFFER_BYTES:
            await self._flush()
        elif not self._is_flush_due:
            self._is_flush_due = True
            self._nursery.start_soon(self._flush)

    def _queue(self, event: h11.Event) -> None:
        """Encode a part of the response. A large chunk that is written alone is never copied."""
        if data := self._http.send(event):
            self._unsent.append(data)
            self._unsent_bytes += len(data)

    def _widen_buffer(self) -> None:
        if isinstance(self._stream, trio.SocketStream):
            with suppress(OSError):  # The default size is only slower.
                self._stream.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, BULK_BYTES)

    async def _flush(self) -> None:
        async with self._writing:
            data = b"".join(self._unsent)
            self._unsent = []
            self._unsent_bytes = 0
            self._is_flush_due = False
            if data:
                with suppress(*_BROKEN):  # `_receive` reports the disconnect
                    await self._stream.send_all(data)
