"""HTTP/1.1 on the control socket: h11 under an ASGI application, without hypercorn's tasks.

Only the daemon's own user can connect. Ports on TCP are served by hypercorn.
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING
from urllib.parse import unquote

import h11
import trio

if TYPE_CHECKING:
    from starlette.types import ASGIApp, Message, Scope

HEAD_S = 60.0
"""How long a connection may take to send the head of its next request."""

BUFFER_BYTES = 1 << 16
"""The longest head, and what a streamed answer gathers before it waits for its reader."""

LINGER_BYTES = 1 << 20
"""What is read of a body after its answer."""

_BROKEN = (trio.BrokenResourceError, trio.ClosedResourceError)
_MALFORMED = b"HTTP/1.1 400 \r\ncontent-length: 0\r\nconnection: close\r\n\r\n"


async def serve_connection(app: ASGIApp, stream: trio.abc.Stream) -> None:
    """Answer requests until the client or an unfinished exchange ends the connection."""
    http = h11.Connection(h11.SERVER, BUFFER_BYTES)
    with suppress(trio.TooSlowError, *_BROKEN):
        while True:
            try:
                with trio.fail_after(HEAD_S):
                    request = await _next_event(http, stream)
            except h11.RemoteProtocolError:
                return await stream.send_all(_MALFORMED)
            if not isinstance(request, h11.Request):
                return
            async with trio.open_nursery() as nursery:
                await _Exchange(http, stream, request, nursery).run(app)
            if (http.our_state, http.their_state) != (h11.DONE, h11.DONE):
                return
            http.start_next_cycle()


async def _next_event(http: h11.Connection, stream: trio.abc.Stream) -> object:
    while (event := http.next_event()) is h11.NEED_DATA:
        http.receive_data(bytes(await stream.receive_some(4 * BUFFER_BYTES)))
    return event


class _Exchange:
    """One request and its answer. Rows that are ready together leave in one write."""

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
        self._unsent = bytearray()
        self._writing = trio.Lock()
        self._is_flush_due = False

    async def run(self, app: ASGIApp) -> None:
        with suppress(Exception):  # the application has reported it, and answered if it could
            await app(self._scope(), self._receive, self._send)
        if self._http.our_state in (h11.DONE, h11.MUST_CLOSE):
            await self._linger()

    async def _linger(self) -> None:
        """Read a body that its answer has overtaken: closing would break the client's write."""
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
            "query_string": query,
            "headers": list(self._request.headers),
        }

    async def _receive(self) -> Message:
        http = self._http
        with suppress(h11.RemoteProtocolError, *_BROKEN):
            if http.they_are_waiting_for_100_continue:
                self._unsent += http.send(h11.InformationalResponse(status_code=100, headers=[]))
                await self._flush()
            if http.their_state is h11.SEND_BODY:
                event = await _next_event(http, self._stream)
                body = bytes(event.data) if isinstance(event, h11.Data) else b""
                return {"type": "http.request", "body": body, "more_body": bool(body)}
            while len(http.trailing_data[0]) < BUFFER_BYTES and (
                data := await self._stream.receive_some()
            ):
                http.receive_data(bytes(data))  # the next request
        return {"type": "http.disconnect"}

    async def _send(self, message: Message) -> None:
        if message["type"] == "http.response.start":
            head = h11.Response(status_code=message["status"], headers=message["headers"])
            self._unsent += self._http.send(head)
        else:
            if message.get("body") and self._request.method != b"HEAD":
                self._unsent += self._http.send(h11.Data(message["body"]))
            if not message.get("more_body"):
                self._unsent += self._http.send(h11.EndOfMessage())
        if self._http.our_state is not h11.SEND_BODY or len(self._unsent) >= BUFFER_BYTES:
            await self._flush()
        elif not self._is_flush_due:
            self._is_flush_due = True
            self._nursery.start_soon(self._flush)

    async def _flush(self) -> None:
        async with self._writing:
            data = bytes(self._unsent)
            self._unsent = bytearray()
            self._is_flush_due = False
            if data:
                with suppress(*_BROKEN):  # `_receive` reports it
                    await self._stream.send_all(data)
