"""Limits the number of concurrent long-polling and streaming requests.

Each operation has its own limit. When a client disconnects, its handler is cancelled, so that the
request no longer counts against the limit.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

import trio
from starlette.requests import Request

from meshd.daemon.api.http import error_response
from meshd.host.adapters.processes import raise_file_limit
from protocols.errors import InputError, MeshError

if TYPE_CHECKING:
    from starlette.types import ASGIApp, Message, Receive, Scope, Send

WAIT_MAX_S = 170.0
"""Maximum duration of one long poll; a client that wants to wait longer repeats its request."""

WAITERS_MAX = 2_048
"""Default maximum number of clients that may block on one operation at the same time."""

FOLLOWERS_MAX = 128
"""Maximum number of clients that follow the event log. Every event is written to each of them."""

FILES_SHARE = 8
"""Divisor of the file descriptor limit: one operation's waiting clients may use an eighth of it."""


def check_wait(wait_s: float, wait_max_s: float | None = None) -> None:
    """Raise "bad-request" unless a long poll is within its limit, by default `WAIT_MAX_S`."""
    limit_s = wait_max_s or WAIT_MAX_S
    if not 0 <= wait_s <= limit_s:
        raise InputError("bad-request", f"wait_s must be from 0 to {limit_s:g}")


class Waits(NamedTuple):
    """Describes when an operation's requests block, and how many may do so at the same time."""

    parameter: str = ""
    """The query parameter that makes a request block if it is "yes" or greater than 0.

    If empty, every request blocks.
    """
    places: int = WAITERS_MAX
    """Maximum number of requests that may block at the same time."""

    def applies_to(self, request: Request) -> bool:
        """Return whether this request may block, and so counts against the limit."""
        value = request.query_params.get(self.parameter, "") if self.parameter else "yes"
        return value.strip("0.") not in ("", "no")


class WaitingRoom:
    """ASGI middleware that limits the number of blocked requests of one operation.

    Requests over the limit are rejected with "watchers-full".
    """

    def __init__(self, app: ASGIApp, waits: Waits) -> None:
        self._app = app
        self._waits = waits
        self._places = min(waits.places, raise_file_limit() // FILES_SHARE)
        self._taken = 0

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        request = Request(scope)
        if not self._waits.applies_to(request):
            return await self._app(scope, receive, send)
        if self._taken >= self._places:
            message = f"{self._places:,} requests of this kind are already waiting; close one"
            answer = await error_response(request, MeshError("watchers-full", message))
            return await answer(scope, receive, send)
        self._taken += 1
        try:
            await self._answer_unless_gone(scope, receive, send)
        finally:
            self._taken -= 1

    async def _answer_unless_gone(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Run the handler with an empty request body, and cancel it if the client disconnects."""
        first: list[Message] = [{"type": "http.request"}]

        async def no_body() -> Message:
            if not first:
                await trio.sleep_forever()
            return first.pop()

        ending = trio.Event()

        async def send_whole(message: Message) -> None:
            if message["type"] == "http.response.body" and not message.get("more_body"):
                ending.set()
            await send(message)

        async def watch() -> None:
            while (await receive())["type"] != "http.disconnect":
                pass
            if not ending.is_set():  # a completed response is also reported as a disconnect
                nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(watch)
            await self._app(scope, no_body, send_whole)
            nursery.cancel_scope.cancel()
