"""The loopback HTTP server that serves the dashboard and guards its API with bearer tokens.

The token reaches the page in the URL fragment, which browsers do not send to servers, and the page
then sends it in a header. Cookies are avoided because a browser would send them to every port of
this machine.
"""

from __future__ import annotations

import secrets
import socket
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, NamedTuple

import trio
from starlette.requests import Request
from starlette.responses import HTMLResponse, JSONResponse

from meshd.daemon.access.decision import Principal, current_principal
from meshd.daemon.api.http import discard, error_response
from meshd.daemon.api.schema import DashboardAnswer
from meshd.daemon.api.server import bearer_of, is_local_origin, listen_at, serve_listener
from meshd.dashboard.page import content_policy, page_html
from protocols.errors import MeshError

if TYPE_CHECKING:
    from starlette.types import ASGIApp, Receive, Scope, Send

PORT = 7327
"""Default port of the dashboard; a free port is used if it is taken.

A fixed default lets a dashboard link work unchanged on a colleague's machine.
"""


class PageTokens(NamedTuple):
    """The two tokens of a dashboard: one that can only read, and one that also allows changes."""

    read: str
    manage: str


class PageServer:
    """An ASGI app that serves the dashboard page and passes authorised requests on to an API.

    Args:
        tokens: The tokens of the server that this one succeeds. By default it makes new ones.
    """

    def __init__(self, api: ASGIApp, tokens: PageTokens | None = None) -> None:
        self._api = api
        self.tokens = tokens or PageTokens(secrets.token_urlsafe(24), secrets.token_urlsafe(24))
        self._tickets: deque[tuple[str, str]] = deque(maxlen=16)
        """Single-use tickets, each paired with the token that it can be exchanged for.

        The browser is launched with a ticket because other users can read its command line.
        """
        self.listeners: dict[int, socket.socket] = {}
        """The listening sockets, by port."""

    async def open(
        self, nursery: trio.Nursery, port: int | None, read_only: bool
    ) -> DashboardAnswer:
        """Start listening if necessary, and return dashboard URLs with a token and with a ticket.

        Args:
            nursery: The nursery in which the HTTP server runs.
            port: The port to listen on. None reuses the open port, or else tries `PORT` and then
                any free port.
            read_only: Whether the URLs grant only read access.

        Raises:
            MeshError: "cannot-listen" if the requested port cannot be bound.
        """
        if not self.listeners or (port and port not in self.listeners):
            try:
                listener = listen_at(f"127.0.0.1:{PORT if port is None else port}", "--port")
            except MeshError:
                if port is not None:
                    raise
                listener = listen_at("127.0.0.1:0", "--port")
            await self.serve(nursery, listener)
        ticket = secrets.token_urlsafe(24)
        token = self.tokens.read if read_only else self.tokens.manage
        self._tickets.append((ticket, token))
        address = f"http://127.0.0.1:{port or next(iter(self.listeners))}/#token="
        return DashboardAnswer(address + token, address + ticket)

    async def serve(self, nursery: trio.Nursery, listener: socket.socket) -> None:
        """Answer on a listening socket until the nursery is cancelled, which closes the socket."""
        await nursery.start(serve_listener, self, listener)
        self.listeners[listener.getsockname()[1]] = listener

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
        """Check a request's origin and token, and return the ASGI app that should answer it."""
        path = request.scope["path"]
        if not is_local_origin(request):
            raise MeshError(
                "foreign-origin",
                "the dashboard only accepts requests from its own page on localhost",
            )
        if (request.method, path) == ("GET", "/"):
            policy = f"{content_policy()}; connect-src 'self'; frame-ancestors 'none'"
            return HTMLResponse(page_html(), headers={"content-security-policy": policy})
        token = self._token(bearer_of(request))
        may_act = token == self.tokens.manage
        if request.method != "GET" and not may_act:
            raise MeshError("capability-refused", "this dashboard was opened read-only")
        if (request.method, path) == ("GET", "/session"):
            session = {"token": token, "read_token": self.tokens.read, "may_act": may_act}
            return JSONResponse(session, headers={"cache-control": "no-store"})
        rights = ("read", "manage") if may_act else ("read",)
        current_principal.set(Principal(frozenset(rights), is_owners_page=may_act))
        return self._api

    def _token(self, shown: str) -> str:
        """Return the token that a presented token or ticket stands for, using up the ticket."""
        for known, token in (*((each, each) for each in self.tokens), *self._tickets):
            if secrets.compare_digest(known.encode(), shown.encode()):
                if known != token:
                    self._tickets.remove((known, token))
                return token
        message = "this page has no valid token: open it with `meshd dashboard` or `meshsim view`"
        raise MeshError("no-capability", message)


def serve_page(
    api: ASGIApp, port: int | None, read_only: bool, ready: Callable[[DashboardAnswer], None]
) -> None:
    """Serve the dashboard for `api` in this process until Ctrl-C.

    `ready` is called with the dashboard's URLs once the server is listening.

    Raises:
        MeshError: "cannot-listen" if the requested port cannot be bound.
    """

    async def serve() -> None:
        async with trio.open_nursery() as nursery:
            ready(await PageServer(api).open(nursery, port, read_only))

    try:
        trio.run(serve)
    except BaseExceptionGroup as group:
        if group.subgroup(KeyboardInterrupt) is None:
            raise group.exceptions[0] from None
