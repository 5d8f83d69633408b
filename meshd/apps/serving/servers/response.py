"""Answer an HTTP request at this daemon with the answer of a user's server."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

from starlette.responses import Response

from meshd.apps.serving.openai_protocol import error_response
from meshd.apps.serving.servers.relay import ServerCall, ServerRelay
from meshd.daemon.api.http import cancel_on_disconnect
from meshd.daemon.tasks import task_group
from protocols.errors import MeshError

if TYPE_CHECKING:
    from starlette.types import Receive, Scope, Send

_HOP_BY_HOP = (
    *(b"connection", b"keep-alive", b"te", b"trailer", b"transfer-encoding", b"upgrade"),
    *(b"proxy-authenticate", b"proxy-authorization", b"proxy-connection"),
)
"""The headers that concern only one connection (RFC 9110, section 7.6.1)."""

_NOT_FOR_SERVERS = (b"authorization", b"content-length", b"expect", b"x-forwarded-prefix")
"""The further headers that a server does not get from a client. The first holds meshd's key."""


class ServerResponse(Response):
    """An ASGI response that passes its request on, and ends it if the client disconnects.

    An answer that is cut is left unfinished, so the client's connection breaks.

    Args:
        name: The name of the served model.
        body: The body of the request.
        prefix: The start of the request's path, which the server does not get.
    """

    def __init__(self, relay: ServerRelay, name: str, body: bytes, prefix: bytes = b"") -> None:
        super().__init__()
        self._relay = relay
        self._name = name
        self._request_body = body
        self._prefix = prefix

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        has_begun = is_complete = False
        try:
            async with task_group() as tasks:
                tasks.start_soon(cancel_on_disconnect, receive, tasks.cancel_scope)
                async with self._relay.request(self._name, self._call(scope)) as exchange:
                    assert exchange.response is not None
                    has_begun = True
                    status = exchange.response.status_code
                    headers = _passed(exchange.response.headers, (b"date",))
                    await send(
                        {"type": "http.response.start", "status": status, "headers": headers}
                    )
                    async for data in exchange.body():
                        await send({"type": "http.response.body", "body": data, "more_body": True})
                    is_complete = True
                tasks.cancel_scope.cancel()
        except MeshError as error:
            if not has_begun:
                await error_response(error)(scope, receive, send)
        if is_complete:
            await send({"type": "http.response.body"})

    def _call(self, scope: Scope) -> ServerCall:
        path = scope["raw_path"].removeprefix(self._prefix) or b"/"
        target = b"?".join(filter(None, (path, scope["query_string"])))
        headers = _passed(scope["headers"], _NOT_FOR_SERVERS)
        headers += [(b"x-forwarded-prefix", self._prefix)] if self._prefix else []
        return ServerCall(scope["method"], target, headers, self._request_body)


def _passed(
    headers: Iterable[tuple[bytes, bytes]], dropped: Iterable[bytes]
) -> list[tuple[bytes, bytes]]:
    """Return the headers that a proxy passes on, except for some further ones."""
    named = (value.lower().split(b",") for name, value in headers if name == b"connection")
    own = {*_HOP_BY_HOP, *dropped, *(name.strip() for names in named for name in names)}
    return [(name, value) for name, value in headers if name not in own]
