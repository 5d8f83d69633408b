"""A reverse proxy through which the dashboard reaches a remote daemon with the user's
capability.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Iterator
from contextlib import aclosing, asynccontextmanager
from functools import partial

import trio
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import Response

from meshd.client.connection import Client
from meshd.daemon.api.http import discard
from meshd.daemon.api.routes import control_app
from meshd.dashboard.job_files import job_operations
from meshd.dashboard.relay import Relay
from protocols.errors import MeshError


def proxy_app(client: Client) -> Starlette:
    """Return an app that forwards `/v1` requests through `client` and also accepts job files."""

    async def forward(request: Request) -> Response:
        return Relay(partial(_forwarded, client, request))

    app = control_app(job_operations(client))
    app.add_route("/v1/{rest:path}", forward, ["GET", "POST", "PUT"])
    return app


@asynccontextmanager
async def _forwarded(client: Client, request: Request) -> AsyncIterator[AsyncIterator[bytes]]:
    """Stream a request to the daemon, and provide the chunks of its response."""
    path = b"?".join((request.scope["raw_path"], request.scope["query_string"])).decode()
    body = request.stream()

    async def read_request() -> bytes:
        return await anext(body, b"")

    async def read_response(chunks: Iterator[bytes]) -> AsyncGenerator[bytes]:
        # An event stream may be idle when the browser leaves. The abandoned thread then drops the
        # last reference to `chunks` after its read, which closes the connection.
        read = partial(next, chunks, b"")
        while chunk := await trio.to_thread.run_sync(read, abandon_on_cancel=True):  # type: ignore[call-arg]
            yield chunk

    upload = iter(partial(trio.from_thread.run, read_request), b"")
    has_body = request.method in ("POST", "PUT")
    response = client.response_chunks(request.method, path, upload if has_body else None)
    try:
        await trio.to_thread.run_sync(next, response, b"")
    except MeshError:
        await discard(body)
        raise
    async with aclosing(read_response(response)) as chunks:
        yield chunks


def may_manage(client: Client) -> bool:
    """Return whether the client's capability allows it to change the daemon's state.

    The probe is a POST to a path that supports only GET, so it has no effect. The daemon checks the
    capability first, which means that only a permitted client gets "bad-method".
    """
    try:
        client.post("/v1/id")
    except MeshError as error:
        return error.code == "bad-method"
    return False
