"""Serves the API on the Unix socket in the daemon's home and, optionally, on TCP ports.

Only the daemon's own user can open the Unix socket. The TCP API is for other accounts and programs,
so each request must carry a capability (`Authorization: Bearer ...`) that allows it. Only the
metrics port needs no authentication.
"""

from __future__ import annotations

import re
import socket
import struct
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeAlias, cast

import trio
from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route, compile_path

from meshd.daemon.api.hang_ups import hang_up_probe, is_closed_by_peer
from meshd.daemon.api.http import METRICS_TEXT, discard, error_response, not_found_response
from meshd.daemon.api.local_http import serve_connection
from meshd.daemon.api.socket_path import choose_socket, drop_socket
from protocols.bounds import CAPABILITY_CHARS_MAX
from protocols.errors import InputError, MeshError

if TYPE_CHECKING:
    from hypercorn.typing import ASGIFramework
    from starlette.types import ASGIApp, Message, Receive, Scope, Send
    from trio_typing import TaskStatus

BACKLOG = 4_096
"""Listen backlog of the API's sockets."""

RECHECK_S = 1.0
"""Interval at which the token of a request that streams or waits is checked again."""

_INFERENCE = re.compile(
    r"POST /v1/(chat/completions|completions|embeddings|{path:path})|GET /v1/models(/.*)?"
    r"|\w+ /models/.*"
)
"""Pattern for the method and path template of the routes that lead to served models."""

_LOOPBACK = re.compile(r"(localhost|127\.0\.0\.1|\[::1\])(:\d+)?")
"""Pattern for a loopback Host header. Any port matches, since `ssh -L` may forward another."""

CapabilityCheck: TypeAlias = Callable[[str, str], None]
"""A callback that raises `MeshError` unless a token currently allows a request.

The request is given by its method and path template, or as "" if its path has no such method.
"""


async def serve_control_socket(
    app: Starlette,
    home: Path,
    is_job: Callable[[trio.socket.SocketType], bool] = lambda _: False,
    *,
    task_status: TaskStatus[Path] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serve the API on the home's Unix socket until cancelled.

    The caller must hold the home's lock. `nursery.start` returns the socket's path. Every request
    on a connection for which `is_job` returns True is refused.

    Raises:
        MeshError: "cannot-listen" if the socket cannot be bound, or "bad-runtime-folder" if the
            home's path is too long and no private folder is available instead.
    """
    message = "a job may not control the daemon that runs it, unless that has --sandbox off"
    refusal = refusing_app(MeshError("sandboxed", message))

    async def serve(stream: trio.SocketStream) -> None:
        await serve_connection(refusal if is_job(stream.socket) else app, stream)

    with _listen_in(home) as (path, listener):
        listeners = [trio.SocketListener(trio.socket.from_stdlib_socket(listener))]
        task_status.started(path)
        await trio.serve_listeners(serve, listeners)


def refusing_app(error: MeshError) -> ASGIApp:
    """Return an application that answers every request with an error."""

    async def refuse(scope: Scope, receive: Receive, send: Send) -> None:
        request = Request(scope, receive)
        await discard(request.stream())
        answer = await error_response(request, error)
        await answer(scope, receive, send)

    return refuse


async def serve_tcp(
    app: ASGIApp,
    address: str,
    flag: str,
    *,
    task_status: TaskStatus[int] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serve an ASGI application on a TCP port until cancelled.

    Args:
        app: The application to serve.
        address: The HOST:PORT to listen on.
        flag: The command-line flag that supplied the address, for error messages.
        task_status: Receives the bound port, which `nursery.start` returns.

    Raises:
        InputError: "bad-config" if the address is malformed.
        MeshError: "cannot-listen" if it cannot be bound.
    """
    with listen_at(address, flag) as listener:
        async with trio.open_nursery() as nursery:
            await nursery.start(serve_listener, app, listener)
            task_status.started(listener.getsockname()[1])


def metrics_app(text: Callable[[], str]) -> Starlette:
    """Build an application that serves only `GET /metrics` and ignores any query string."""

    async def answer(request: Request) -> Response:
        return Response(text(), media_type=METRICS_TEXT)

    return Starlette(routes=[Route("/metrics", answer)])


class CapabilityGuard:
    """ASGI middleware that rejects HTTP requests unless their bearer token allows them.

    A request that streams or waits, such as an executor's, ends when its token expires or is
    revoked.

    Args:
        app: The application to protect.
        check: Decides whether a token allows a request.
        routes: The method and path template of every route that exists. Any other path gets
            status 404, since no token would help.
    """

    def __init__(
        self, app: ASGIApp, check: CapabilityCheck, routes: Iterable[tuple[str, str]]
    ) -> None:
        self._app = app
        self._check = check
        self._routes = [(method, path, compile_path(path)[0]) for method, path in routes]

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] != "http":
            return await self._app(scope, receive, send)
        request = Request(scope, receive)
        try:
            check = partial(self._check, bearer_of(request), self._route_of(request))
            check()
        except HTTPException as error:
            answer = await not_found_response(request, error)
        except MeshError as error:
            answer = await error_response(request, error)
        else:
            return await self._serve_while(check, request, send)
        await discard(request.stream())
        await answer(scope, receive, send)

    def has_path(self, path: str) -> bool:
        """Return whether any route has a path, whatever its method."""
        return any(pattern.match(path) for _, _, pattern in self._routes)

    def _route_of(self, request: Request) -> str:
        """Return a request's method and path template, or "" if its path has no such method.

        Raises:
            HTTPException: If no token would help.
            MeshError: "foreign-origin" if a web page may have sent a request for inference.
        """
        routes: dict[str, str] = {}
        for method, path, pattern in self._routes:
            if pattern.match(request.scope["path"]):
                routes.setdefault(method, f"{method} {path}")
        # Elsewhere the token is checked before the method, which dashboards use to probe a token.
        is_inference = any(map(_INFERENCE.fullmatch, routes.values()))
        if not routes or (is_inference and request.method not in routes):
            raise HTTPException(405 if routes else 404)
        if is_inference and not is_local_origin(request):
            message = "address this host as localhost or 127.0.0.1 to use its models"
            raise MeshError("foreign-origin", message + "; cross-origin requests are refused")
        return routes.get(request.method, "")

    async def _serve_while(self, check: Callable[[], None], request: Request, send: Send) -> None:
        """Serve a request for as long as `check` passes, but never interrupt a change."""
        answering = trio.Event()
        refusals: list[MeshError] = []

        async def note_answer(message: Message) -> None:
            answering.set()
            await send(message)

        async def watch() -> None:
            if request.method != "GET":
                await answering.wait()
            try:
                while True:
                    await trio.sleep(RECHECK_S)
                    check()
            except MeshError as error:
                refusals.append(error)
                nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(watch)
            await self._app(request.scope, request.receive, note_answer)
            nursery.cancel_scope.cancel()
        if refusals and not answering.is_set():
            answer = await error_response(request, refusals[0])
            await answer(request.scope, request.receive, send)


def is_local_origin(request: Request) -> bool:
    """Return whether a request has a loopback Host header and no foreign Origin header.

    This blocks cross-origin requests from web pages, as well as DNS rebinding.
    """
    host = request.headers.get("host", "")
    own = f"http://{host}"
    return bool(_LOOPBACK.fullmatch(host)) and request.headers.get("origin", own) == own


def bearer_of(request: Request) -> str:
    """Return a request's bearer token, or "" if it is missing or too long."""
    scheme, _, token = request.headers.get("authorization", "").partition(" ")
    token = token.strip()
    return token if scheme.lower() == "bearer" and len(token) <= CAPABILITY_CHARS_MAX else ""


@contextmanager
def _listen_in(home: Path) -> Iterator[tuple[Path, socket.socket]]:
    """Bind the home's control socket, yield its path and listener, and remove it afterwards."""
    path = choose_socket(home)
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as listener:
            try:
                listener.bind(str(path))
                path.chmod(0o600)
                listener.listen(BACKLOG)
            except OSError as error:
                message = f"cannot listen on {path}: {error.strerror}"
                raise MeshError("cannot-listen", message) from error
            listener.setblocking(False)
            yield path, listener
    finally:
        drop_socket(home, path)


def listen_at(address: str, flag: str) -> socket.socket:
    """Return a socket that listens at HOST:PORT. The arguments and errors are `serve_tcp`'s."""
    host, _, port = address.rpartition(":")
    if not host or not port.isdecimal() or int(port) > 65_535:
        message = f"{flag} {address} is not HOST:PORT, such as 127.0.0.1:9469"
        raise InputError("bad-config", message)
    try:
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        where = (host.strip("[]"), int(port))
        listener = socket.create_server(where, family=family, backlog=BACKLOG)
    except OSError as error:
        message = f"cannot listen on {address} for {flag}: {error.strerror or error}"
        raise MeshError("cannot-listen", message) from error
    listener.setblocking(False)
    return listener


async def serve_listener(
    app: ASGIApp,
    listener: socket.socket,
    *,
    task_status: TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Run hypercorn on a listening socket, without logging and without a Server header.

    Connections are accepted here, because hypercorn reports a half-close as a disconnect too. That
    needs its internals, so check this function before you raise its bound in `pyproject.toml`.
    """
    from hypercorn.app_wrappers import ASGIWrapper
    from hypercorn.config import Config
    from hypercorn.trio.tcp_server import TCPServer
    from hypercorn.trio.worker_context import WorkerContext
    from hypercorn.typing import ConnectionState

    config = Config()
    config.errorlog = config.accesslog = None
    config.include_server_header = False
    context = WorkerContext(max_requests=None)

    async def serve(stream: trio.SocketStream) -> None:
        hang_up_probe.set(partial(is_closed_by_peer, stream))
        wrapped = ASGIWrapper(cast("ASGIFramework", partial(_answer_or_close, app, stream)))
        # Hypercorn's annotation names only streams with TLS, but it takes plain ones too.
        await TCPServer(wrapped, config, context, ConnectionState({}), cast("Any", stream)).run()

    listeners = [trio.SocketListener(trio.socket.from_stdlib_socket(listener))]
    task_status.started()
    await trio.serve_listeners(serve, listeners)


async def _answer_or_close(
    app: ASGIApp, stream: trio.SocketStream, scope: Scope, receive: Receive, send: Send
) -> None:
    """Run an app, and close its connection if it leaves a response unfinished.

    Hypercorn keeps that connection open, so the client would wait for the rest for ever. An app
    that writes to a client which has left is cancelled.
    """
    is_unfinished = False

    async def note_progress(message: Message) -> None:
        nonlocal is_unfinished
        try:
            await send(message)
        except OSError:
            serving.cancel()
            await trio.lowlevel.checkpoint()
        is_unfinished = message["type"] == "http.response.start" or message.get("more_body", False)

    try:
        with trio.CancelScope() as serving:
            await app(scope, receive, note_progress)
    finally:
        if is_unfinished and scope["http_version"] == "1.0":
            with suppress(OSError):  # Such a client would take an orderly close for the end.
                stream.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        if is_unfinished:
            await trio.aclose_forcefully(stream)
