"""An HTTP response that relays a stream of bytes without holding it in memory."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING

import trio
from starlette.responses import Response

from meshd.daemon.api.http import OCTETS, cancel_on_disconnect
from meshd.host.adapters.terminal import print_status
from protocols.errors import MeshError

if TYPE_CHECKING:
    from starlette.types import Receive, Scope, Send


class Relay(Response):
    """A binary response whose source is read only as fast as the client takes it (backpressure).

    A `MeshError` while the source is opened becomes an ordinary error response. After a later one,
    the connection is closed without the final HTTP chunk, so that the client cannot mistake a part
    of the body for all of it.

    Args:
        source: Returns a context manager that provides the chunks of the body.
    """

    def __init__(
        self, source: Callable[[], AbstractAsyncContextManager[AsyncIterator[bytes]]]
    ) -> None:
        super().__init__()
        self._source = source

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async with self._source() as chunks, trio.open_nursery() as nursery:
            nursery.start_soon(cancel_on_disconnect, receive, nursery.cancel_scope)
            headers = [(b"content-type", OCTETS.encode())]
            await send({"type": "http.response.start", "status": 200, "headers": headers})
            try:
                async for chunk in chunks:
                    await send({"type": "http.response.body", "body": chunk, "more_body": True})
            except MeshError as error:
                print_status(f"meshd: a download was interrupted: {error.message} [{error.code}]")
            else:
                await send({"type": "http.response.body"})
            nursery.cancel_scope.cancel()
