"""Passes a client's request to an ASGI application in memory, without HTTP's framing.

The client sees what `http.client` would show it, also of a response that is late or cut off.
"""

from __future__ import annotations

import io
import math
from collections.abc import Awaitable, Callable
from contextlib import suppress
from http.client import HTTPConnection, IncompleteRead, RemoteDisconnected
from typing import TYPE_CHECKING, Any, Protocol
from urllib.parse import unquote

import trio

from meshd.client.connection import CHUNK_BYTES
from meshd.daemon.api.hang_ups import hang_up_probe
from protocols.errors import MeshError

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer
    from starlette.types import ASGIApp, Message, Scope


REQUEST_S = 0.001
"""Simulated time that a request takes. Without it, a loop that polls would stop the clock."""

UNREAD_BYTES_MAX = 1 << 18
"""Amount of a response at which its handler waits for the client to read (backpressure)."""


class HandlerLoop(Protocol):
    """The trio run of the handlers, as a blocking client uses it."""

    def wait[T](self, task: Callable[[], Awaitable[T]]) -> T:
        """Block while a trio function runs, and return its result."""

    def start_handler(self, exchange: DirectExchange) -> None:
        """Start a task that calls the exchange's `serve`, or raise a `MeshError`."""

    def call_after(self, delay_s: float, function: Callable[[], object]) -> None:
        """Have trio's thread call a function after a delay, without waiting for it."""


class DirectConnection(HTTPConnection):
    """An `HTTPConnection` for one request, which never opens a socket."""

    def __init__(self, loop: HandlerLoop, timeout_s: float | None) -> None:
        super().__init__("meshd")
        self._loop = loop
        self._timeout_s = timeout_s or math.inf

    def connect(self) -> None:
        """Do nothing, because the request leaves only when its response is awaited."""

    def request(
        self, method: str, url: str, body: Any = None, headers: Any = (), **options: bool
    ) -> None:
        """Collect a whole request, whose body is bytes, an iterable of chunks or None."""
        self.putrequest(method, url, skip_host=True, skip_accept_encoding=True)  # It validates.
        fields = {"host": self.host, **dict(headers)}
        content = io.BytesIO()
        try:
            fields["content-length"] = str(content.write(b"" if body is None else body))
        except TypeError:  # As in `http.client`, whatever is not a buffer consists of chunks.
            content.writelines(body)
        content.seek(0)
        path, _, query = url.partition("?")
        scope = {
            "type": "http",
            "method": method.upper(),
            "path": unquote(path),
            "query_string": query.encode(),
            "headers": [(name.lower().encode(), value.encode()) for name, value in fields.items()],
        }
        self._exchange = DirectExchange(self._loop, scope, content, self._timeout_s)

    def getresponse(self) -> Any:
        """Send the request, and return a stand-in for an `HTTPResponse` once it has a status."""
        try:
            self._loop.wait(self._exchange.begin)
        except BaseException:
            self._exchange.close()
            raise
        return _Response(self._exchange)


class DirectExchange(io.RawIOBase):
    """One request, and the raw body of its response. Closing it hangs up."""

    def __init__(self, loop: HandlerLoop, scope: Scope, body: io.BytesIO, timeout_s: float) -> None:
        self.status = 0
        self.declared_bytes: int | None = None
        """The response's Content-Length, if it has one."""
        self.is_complete = False
        """Whether the handler has sent the end of the response."""
        self._loop = loop
        self._scope = scope
        self._body = body
        self._timeout_s = timeout_s
        self._unread = bytearray()
        self._position = 0
        self._is_on_its_way = False
        """Whether the client waits for a request that has not reached the node yet."""
        self._refusal: MeshError | None = None
        """The error with which no handler could be started."""
        self._is_served = False
        """Whether a handler has been started and has not ended."""
        self._client = trio.lowlevel.ParkingLot()
        self._handler = trio.lowlevel.ParkingLot()

    # --- the client's side ----------------------------------------------------------------------

    async def begin(self) -> None:
        """Send the request, and wait for the status of its response.

        A timer starts the handler, because each step of a program's task costs a context switch.
        """
        self._is_on_its_way = True
        self._loop.call_after(REQUEST_S, self._arrive)
        try:
            await self._wait_until(self._is_answered, REQUEST_S)
        finally:
            self._is_on_its_way = False
        if self._refusal:
            raise self._refusal
        if not self.status:
            raise RemoteDisconnected("Remote end closed connection without response")

    def _arrive(self) -> None:
        if not self._is_on_its_way:  # The caller has been cancelled.
            return
        self._is_on_its_way = False
        if not self.closed:  # The caller may have been interrupted.
            try:
                self._loop.start_handler(self)
                self._is_served = True
            except MeshError as error:
                self._refusal = error
        if not self._is_served:
            self._client.unpark_all()

    def _is_answered(self) -> bool:
        return bool(self.status) or not (self._is_on_its_way or self._is_served)

    def readable(self) -> bool:
        return True

    def tell(self) -> int:
        return self._position

    def readinto(self, buffer: WriteableBuffer) -> int:
        if not self._can_read():
            self._loop.wait(lambda: self._wait_until(self._can_read))
        with memoryview(buffer) as view:
            size = min(len(view), len(self._unread))
            view[:size] = self._unread[:size]
        del self._unread[:size]
        self._position += size
        return size

    def close(self) -> None:
        was_open = not self.closed
        super().close()
        if was_open and self._is_served:
            self._loop.call_after(0, self._handler.unpark_all)

    def _can_read(self) -> bool:
        return bool(self._unread) or self.is_complete or not self._is_served

    async def _wait_until(self, condition: Callable[[], bool], extra_s: float = 0) -> None:
        self._handler.unpark_all()  # The client has read everything, so there is room.
        with trio.move_on_after(self._timeout_s + extra_s):
            while not condition():
                await self._client.park()
            return
        raise TimeoutError

    # --- the handler's side ---------------------------------------------------------------------

    async def serve(self, app: ASGIApp) -> None:
        """Let an application answer. If it fails or is cancelled, the response is cut off."""
        hang_up_probe.set(lambda: self.closed)
        try:
            await trio.lowlevel.checkpoint_if_cancelled()
            with suppress(Exception):  # The application has logged it and tried to respond.
                await app(self._scope, self._receive, self._send)
        finally:
            self._is_served = False
            self._client.unpark_all()

    async def _receive(self) -> Message:
        await trio.lowlevel.checkpoint_if_cancelled()
        if not self._body.closed:
            chunk = self._body.read(CHUNK_BYTES)
            if not chunk:
                self._body.close()
            return {"type": "http.request", "body": chunk, "more_body": bool(chunk)}
        while not self.closed:
            await self._handler.park()
        return {"type": "http.disconnect"}

    async def _send(self, message: Message) -> None:
        await trio.lowlevel.checkpoint_if_cancelled()  # A node that has crashed sends nothing.
        is_head = self._scope["method"] == "HEAD"
        if message["type"] == "http.response.start":
            self.status = message["status"]
            length = 0 if is_head else dict(message["headers"]).get(b"content-length")
            self.declared_bytes = None if length is None else int(length)
        elif not self.closed:
            self._unread += b"" if is_head else message.get("body", b"")
            self.is_complete = not message.get("more_body")
        self._client.unpark_all()
        if message.get("more_body"):
            await trio.lowlevel.checkpoint()
            while len(self._unread) >= UNREAD_BYTES_MAX and not self.closed:
                await self._handler.park()


class _Response(io.BufferedReader):
    """The part of an `HTTPResponse` that the client uses."""

    def __init__(self, exchange: DirectExchange) -> None:
        super().__init__(exchange)
        self._exchange = exchange
        self.status = exchange.status

    @property
    def length(self) -> int | None:
        """The number of declared bytes that have not been read, or None if none were declared."""
        declared = self._exchange.declared_bytes
        return None if declared is None else declared - self.tell()

    def isclosed(self) -> bool:
        """Return whether the response was closed. Its connection is never reused anyway."""
        return self.closed

    def read(self, size: int | None = None, /) -> bytes:
        data = super().read(size)
        if size is None and self.length:
            raise IncompleteRead(data, self.length)
        if size is None or len(data) < size:
            self._check_end(data)
        return data

    def read1(self, size: int = -1, /) -> bytes:
        if not (data := super().read1(size)):
            self._check_end(data)
        return data

    def _check_end(self, data: bytes) -> None:
        """Raise `IncompleteRead` if a response of unknown length has ended by being cut off."""
        if self.length is None and not self._exchange.is_complete:
            raise IncompleteRead(data)
