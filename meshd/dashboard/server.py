"""Serves the page on loopback, and lets those with its token through to an API.

The token travels behind `#`, which no request carries, and then in a header. There is no cookie:
a browser would send it to every port of this machine.
"""

from __future__ import annotations

import secrets
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING

import trio
from starlette.requests import Request
from starlette.responses import HTMLResponse, JSONResponse

from meshd.api.http import discard, error_response
from meshd.api.schema import DashboardAnswer
from meshd.api.server import bearer_of, is_local_origin, serve_tcp
from meshd.dashboard.page import content_policy, page_html
from protocols.errors import MeshError

if TYPE_CHECKING:
    from starlette.types import ASGIApp, Receive, Scope, Send

PORT = 7327
"""Tried first, so that a link works on a colleague's machine as it is."""


class PageServer:
    """One token to look, and one to act. Both end with it."""

    def __init__(self, api: ASGIApp) -> None:
        self._api = api
        self._read = secrets.token_urlsafe(24)
        self._manage = secrets.token_urlsafe(24)
        self._tickets: deque[tuple[str, str]] = deque(maxlen=16)
        """Exchanged once for a token: other users can read the command line of a browser."""
        self._ports: list[int] = []

    async def open(
        self, nursery: trio.Nursery, port: int | None, read_only: bool
    ) -> DashboardAnswer:
        """Listen, unless it does. Raises MeshError "cannot-listen"."""
        if not self._ports or (port and port not in self._ports):
            try:
                await self._listen(nursery, PORT if port is None else port)
            except MeshError:
                if port is not None:
                    raise
                await self._listen(nursery, 0)
        ticket = secrets.token_urlsafe(24)
        token = self._read if read_only else self._manage
        self._tickets.append((ticket, token))
        address = f"http://127.0.0.1:{port or self._ports[0]}/#token="
        return DashboardAnswer(address + token, address + ticket)

    async def _listen(self, nursery: trio.Nursery, port: int) -> None:
        self._ports.append(await nursery.start(serve_tcp, self, f"127.0.0.1:{port}", "--port"))

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "websocket":
            return await send({"type": "websocket.close"})
        app = self._api
        if scope["type"] == "http":
            request = Request(scope, receive)
            try:
                app = self._answer(request)
            except MeshError as error:
                await discard(request.stream())
                app = await error_response(request, error)
        await app(scope, receive, send)

    def _answer(self, request: Request) -> ASGIApp:
        path = request.scope["path"]
        if not is_local_origin(request):
            raise MeshError(
                "foreign-origin", "the dashboard answers its own page on localhost alone"
            )
        if (request.method, path) == ("GET", "/"):
            policy = f"{content_policy()}; connect-src 'self'; frame-ancestors 'none'"
            return HTMLResponse(page_html(), headers={"content-security-policy": policy})
        token = self._token(bearer_of(request))
        if request.method != "GET" and token != self._manage:
            raise MeshError("capability-refused", "this page may look, and change nothing")
        if (request.method, path) == ("GET", "/session"):
            session = {"token": token, "may_act": token == self._manage}
            return JSONResponse(session, headers={"cache-control": "no-store"})
        return self._api

    def _token(self, shown: str) -> str:
        for known, token in ((self._read,) * 2, (self._manage,) * 2, *self._tickets):
            if secrets.compare_digest(known.encode(), shown.encode()):
                if known != token:
                    self._tickets.remove((known, token))
                return token
        message = "this page has no valid token: `meshd dashboard` or `meshsim view` opens it"
        raise MeshError("no-capability", message)


def serve_page(
    api: ASGIApp, port: int | None, read_only: bool, ready: Callable[[DashboardAnswer], None]
) -> None:
    """In this process, until Ctrl-C. Raises MeshError "cannot-listen"."""

    async def serve() -> None:
        async with trio.open_nursery() as nursery:
            ready(await PageServer(api).open(nursery, port, read_only))

    try:
        trio.run(serve)
    except BaseExceptionGroup as group:
        if group.subgroup(KeyboardInterrupt) is None:
            raise group.exceptions[0] from None
