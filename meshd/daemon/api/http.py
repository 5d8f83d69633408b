"""Parses HTTP requests within size limits, encodes responses, and maps errors to statuses."""

import errno
import math
import traceback
from collections.abc import AsyncIterator, Awaitable, Callable, Generator, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from typing import Any

import msgspec
import trio
from msgspec import inspect
from starlette.background import BackgroundTask
from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response, StreamingResponse
from starlette.types import Receive, Scope, Send

from meshd.daemon.api.json_size import check_json_size
from meshd.host.adapters.terminal import print_status
from protocols.errors import MALFORMED, InputError, MeshError, NotFound, message_parts

BODY_BYTES_MAX = 32 << 20
"""Maximum size of a request body. For comparison, a job of 100,000 shards is 10 to 20 MB of JSON.

Blobs are streamed and have their own limit.
"""

DISCARDED_BYTES_MAX = 1 << 30
"""Maximum amount of a rejected request's body that is read and discarded before responding."""

QUERY_BYTES_MAX = 4_096
"""Maximum length of a request's query string."""

NDJSON = "application/x-ndjson"
"""Media type of a stream with one JSON value per line."""

OCTETS = "application/octet-stream"
"""Media type of raw binary bodies."""

METRICS_TEXT = "text/plain; version=0.0.4; charset=utf-8"
"""Media type of the Prometheus text exposition format."""


_STATUS: dict[str, int] = {
    "no-capability": 401,
    "bad-capability": 401,
    "capability-revoked": 401,
    "capability-refused": 403,
    "foreign-origin": 403,
    "sandboxed": 403,
    "body-too-large": 413,
    "blob-too-large": 413,
    "time-out": 504,
    "watchers-full": 503,
    "book-full": 503,
    "store-full": 503,
    "congested": 503,
    "files-full": 503,
    "store-locked": 503,
    "store-stalled": 503,
    "store-unavailable": 503,
    "disk-full": 503,
    "not-stored": 504,
    "withdrawn": 503,
    "not-durable": 503,
    "no-quorum": 503,
    "outcome-unknown": 504,
}
"""HTTP status for the error codes that do not use the default status of their exception class."""


@dataclass(frozen=True, slots=True)
class Download:
    """A handler's binary response, which is read lazily while it is streamed to the client."""

    size: int
    """Total size in bytes, sent as the Content-Length."""
    chunks: Iterator[bytes]
    """The content, in order."""


class Duplex(Response):
    """A binary response that is streamed while the request body is still being read."""

    def __init__(
        self, run: Callable[[Callable[[bytes], Awaitable[None]]], Awaitable[None]]
    ) -> None:
        """Store `run`, a coroutine function that produces the body by calling its `write`
        argument.
        """
        super().__init__()
        self._run = run

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async def write(data: bytes) -> None:
            await send({"type": "http.response.body", "body": data, "more_body": True})

        headers = [(b"content-type", OCTETS.encode())]
        await send({"type": "http.response.start", "status": 200, "headers": headers})
        with suppress(ClientDisconnect):
            await self._run(write)
        await send({"type": "http.response.body"})


# --- requests -------------------------------------------------------------------------------------


async def cancel_on_disconnect(receive: Receive, scope: trio.CancelScope) -> None:
    """Cancel a scope as soon as the HTTP client disconnects."""
    while (await receive())["type"] != "http.disconnect":
        pass
    scope.cancel()


def parse_query(request: Request, records: dict[str, Any]) -> dict[str, Any]:
    """Parse a request's query string into one or more records.

    Args:
        request: The HTTP request.
        records: The record type of each handler argument, by argument name.

    Returns:
        The parsed records, by argument name.

    Raises:
        InputError: "bad-request" if the query is too long, has a parameter that belongs to no
            record, or has a missing or invalid value.
    """
    query = request.url.query
    if len(query) > QUERY_BYTES_MAX:
        raise InputError("bad-request", f"the query is longer than {QUERY_BYTES_MAX} bytes")
    values = dict(request.query_params)
    fields = {name: _fields(kind) for name, kind in records.items()}
    known = [field.encode_name for each in fields.values() for field in each]
    for name in values:
        if name not in known:
            allowed = ", ".join(known) or "none"
            raise InputError("bad-request", f"unknown parameter {name!r}; allowed: {allowed}")
    arguments = {}
    for name, kind in records.items():
        names = {field.encode_name for field in fields[name]}
        own = {key: value for key, value in values.items() if key in names}
        try:
            record = arguments[name] = msgspec.convert(own, kind, strict=False)
        except msgspec.ValidationError as error:
            raise InputError(
                "bad-request", f"the query {query!r} cannot be read: {error}"
            ) from None
        for field in fields[name]:
            value = getattr(record, field.name)
            if isinstance(value, float) and not math.isfinite(value):
                message = f"{field.encode_name}={value} is not a finite number"
                raise InputError("bad-request", message)
    return arguments


@cache
def _fields(kind: Any) -> tuple[inspect.Field, ...]:
    info = inspect.type_info(kind)
    assert isinstance(info, inspect.StructType | inspect.DataclassType)
    return info.fields


def parse_json[T](data: bytes, kind: type[T]) -> T:
    """Decode a JSON request body as the given type, treating an empty body as `{}`.

    Raises:
        InputError: "bad-request" if the body is malformed or does not match the type, or
            "body-too-large" if it has too many values.
    """
    check_json_size(data)
    try:
        return msgspec.json.decode(data or b"{}", type=kind)
    except MALFORMED as error:
        raise InputError("bad-request", f"the request's body cannot be read: {error}") from None


async def read_body(chunks: AsyncIterator[bytes]) -> bytes:
    """Read a whole request body into memory.

    Raises:
        InputError: "body-too-large" if it exceeds `BODY_BYTES_MAX`.
    """
    data = bytearray()
    async for chunk in chunks:
        data += chunk
        if len(data) > BODY_BYTES_MAX:
            message = f"the request's body is larger than {BODY_BYTES_MAX} bytes"
            raise InputError("body-too-large", message)
    return bytes(data)


async def discard(chunks: AsyncIterator[bytes]) -> None:
    """Read and discard the rest of a request body, up to `DISCARDED_BYTES_MAX`.

    Responding before the request is complete would make hypercorn write twice.
    """
    length = 0
    async for chunk in chunks:
        length += len(chunk)
        if length > DISCARDED_BYTES_MAX:
            return


# --- responses ------------------------------------------------------------------------------------


def response_of(
    answer: Any, status: int, request: Request, background: BackgroundTask | None = None
) -> Response:
    """Convert a handler's return value into an HTTP response.

    A `Download` becomes a binary stream, an asynchronous iterator a stream of JSON values, and a
    string Prometheus text. A `Response` is returned unchanged. Anything else is encoded as JSON;
    `status` and `background` apply only in that case.
    """
    match answer:
        case Response():
            return answer
        case Download():
            return _DownloadResponse(answer)
        case AsyncIterator():
            return _stream(request, answer)
        case str():
            return Response(answer, media_type=METRICS_TEXT)
    body = msgspec.json.encode(answer)
    return Response(body, status, media_type="application/json", background=background)


class _DownloadResponse(StreamingResponse):
    """Streams a download, and frees what its chunks hold even if the client disconnects."""

    def __init__(self, download: Download) -> None:
        headers = {"content-length": str(download.size)}
        super().__init__(_yielding(download.chunks), headers=headers, media_type=OCTETS)
        self._chunks = download.chunks

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        try:
            await super().__call__(scope, receive, send)
        finally:
            if isinstance(self._chunks, Generator):
                self._chunks.close()


async def _yielding(chunks: Iterator[bytes]) -> AsyncIterator[bytes]:
    """Yield the chunks, letting other trio tasks run after each one."""
    for chunk in chunks:
        yield chunk
        await trio.lowlevel.checkpoint()


def _stream(request: Request, rows: AsyncIterator[Any]) -> StreamingResponse:
    """Stream rows as NDJSON, or as server-sent events if the client accepts them."""
    if "text/event-stream" in request.headers.get("accept", ""):
        events = (b"data: " + msgspec.json.encode(row) + b"\n\n" async for row in rows)
        return StreamingResponse(events, media_type="text/event-stream")
    lines = (msgspec.json.encode(row) + b"\n" async for row in rows)
    return StreamingResponse(lines, media_type=NDJSON)


# --- errors ---------------------------------------------------------------------------------------


def _error(status: int, code: str, message: str, **optional: object) -> Response:
    error = {"code": code, "message": message} | {
        key: value for key, value in optional.items() if value
    }
    body = msgspec.json.encode({"error": error})
    return Response(body, status, media_type="application/json")


async def error_response(request: Request, error: Exception) -> Response:
    """Convert a `MeshError` into a JSON error response with a matching HTTP status."""
    assert isinstance(error, MeshError)
    other = 404 if isinstance(error, NotFound) else 400 if isinstance(error, InputError) else 409
    status = _STATUS.get(error.code, other)
    return _error(
        status, error.code, error.message, detail=error.detail, parts=message_parts(error)
    )


async def not_found_response(request: Request, error: Exception) -> Response:
    """Return the JSON error response for an unknown path or an unsupported method."""
    assert isinstance(error, HTTPException)
    where = f"{request.method} {request.url.path}"
    if error.status_code == 405:
        return _error(405, "bad-method", f"{where}: this path does not support that method")
    return _error(error.status_code, "unknown-path", f"{where}: no such path in this API")


async def disconnected_response(request: Request, error: Exception) -> Response:
    """Return the error response for a client that disconnected in the middle of its request."""
    return _error(400, "client-gone", "the client disconnected before its request was complete")


async def internal_error_response(request: Request, error: Exception) -> Response:
    """Log the traceback of an unexpected exception and return a generic 500 response.

    Running out of file descriptors is reported separately, as status 503 with the code "no-files".
    """
    if isinstance(error, OSError) and error.errno in (errno.EMFILE, errno.ENFILE):
        message = (
            "the daemon has no file descriptor left for this: end some of its clients, or raise "
            "its limit (ulimit -n, LimitNOFILE=) and start it again"
        )
        return _error(503, "no-files", message)
    print_status(f"meshd: {request.method} {request.url.path} failed [internal]")
    traceback.print_exception(error)
    message = "the daemon failed to answer; its log says why. Please report it"
    return _error(500, "internal", message)
