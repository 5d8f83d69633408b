"""The HTTP endpoint of served models, on loopback, with an API key that allows only inference.

It has the OpenAI-compatible routes, and passes other requests on to users' own servers.
"""

from __future__ import annotations

import re
import secrets
from contextlib import suppress
from typing import TYPE_CHECKING
from urllib.parse import unquote

import msgspec
import trio
from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response

from meshd.apps.serving.models_api import ModelsApi
from meshd.apps.serving.schema import EndpointAnswer, EndpointRequest
from meshd.daemon.access.decision import Principal, current_principal
from meshd.daemon.access.rules import rule_of
from meshd.daemon.api.http import discard, error_response, not_found_response, read_body
from meshd.daemon.api.server import CapabilityGuard, serve_tcp
from meshd.daemon.applications.loader import Application, Applications
from meshd.daemon.context import DaemonContext
from meshd.daemon.saved_files import SavedFile
from protocols.errors import MALFORMED, MeshError, NotFound

if TYPE_CHECKING:
    from starlette.types import ASGIApp, Receive, Scope, Send
    from trio_typing import TaskStatus

FILE = "endpoint.json"
"""Name of the file in the daemon's home that stores the port and API key of the inference
endpoint.
"""

PORT = 7328
"""Default port of the OpenAI-compatible endpoint; a free port is used if it is taken."""

_INFERENCE_PATHS = ("/v1/models", "/v1/embeddings", "/v1/chat/completions", "/v1/completions")
"""Prefixes of the OpenAI-compatible paths, which are all that the endpoint serves itself."""

_METHODS = ("GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS")
"""The methods of the requests that are passed on to a server."""

_SERVER_ROUTES = (
    *((each, "/models/{path:path}") for each in _METHODS),
    ("POST", "/v1/{path:path}"),
)
"""The routes that lead to the server whose name is next in the path, or else in the body."""

_NAMED = re.compile(rb"/models/([^/]*)")
"""Pattern of the start of a path that names a server."""


class _Saved(msgspec.Struct):
    port: int
    key: str


class EndpointApi(Application):
    """The handler that opens a daemon's OpenAI-compatible endpoint.

    The endpoint is off until the daemon's owner opens it. After that, its port and API key persist
    across restarts.
    """

    def __init__(self, context: DaemonContext, applications: Applications) -> None:
        super().__init__(context, applications)
        self._file = SavedFile(context.home / FILE, _Saved, context.restore_failures)
        self._saved: _Saved | None = None
        self._listening: trio.CancelScope | None = None
        self._changing = trio.Lock()

    async def start(self) -> None:
        """Reopen the endpoint at startup if it was open before, and record a failure to do so."""
        try:
            self._saved = self._file.read()
            if self._saved is not None:
                await self._listen(self._saved.port)
        except (OSError, MeshError, *MALFORMED) as error:
            code = "unreadable-file" if self._saved is None else "cannot-listen"
            reason = error.message if isinstance(error, MeshError) else error
            message = f"the endpoint for models in {self._file.path} was not reopened ({reason})"
            advice = "open it again: meshd model endpoint"
            self._file.report(message, advice, code)

    async def open_endpoint(self, request: EndpointRequest) -> EndpointAnswer:
        """Open the endpoint, or change its port or key, and return its base URL and API key.

        Raises:
            MeshError: "cannot-listen" if the requested port cannot be bound.
        """
        async with self._changing:
            saved = self._saved
            port = PORT if saved is None else saved.port
            if request.port is not None and (request.port != port or self._listening is None):
                port = await self._listen(request.port)
            if self._listening is None:
                with suppress(MeshError):
                    await self._listen(port)
            if self._listening is None:
                port = await self._listen(0)
            is_new = saved is None or request.new_key
            key = saved.key if saved and not is_new else f"meshd-{secrets.token_urlsafe(24)}"
            self._saved = _Saved(port, key)
            self._file.write(self._saved)
        return EndpointAnswer(f"http://127.0.0.1:{port}/v1", key)

    async def _listen(self, port: int) -> int:
        """Serve the endpoint on `port`, close the previous listener, and return the bound port."""
        life = trio.CancelScope()
        app = self._app()

        async def serve(*, task_status: TaskStatus[int] = trio.TASK_STATUS_IGNORED) -> None:
            with life:
                await serve_tcp(app, f"127.0.0.1:{port}", "--port", task_status=task_status)

        bound: int = await self._applications.nursery.start(serve)
        if self._listening is not None:
            self._listening.cancel()
        self._listening = life
        return bound

    def _app(self) -> ASGIApp:
        """Build the application, which offers to servers all paths that the API does not have."""
        operations = self._applications.operations
        inference = (each for each in operations if each.path.startswith(_INFERENCE_PATHS))
        routes = [(each.method, each.path) for each in operations]
        own = CapabilityGuard(self._applications.http_app(inference), self._check, routes)
        passing = CapabilityGuard(self._pass_on, self._check_key, _SERVER_ROUTES)

        async def app(scope: Scope, receive: Receive, send: Send) -> None:
            path = scope["path"]
            is_other = scope.get("method") == "POST" and not own.has_path(path)
            is_passed = scope["type"] == "http" and (is_other or path.startswith("/models/"))
            await (passing if is_passed else own)(scope, receive, send)

        return app

    async def _pass_on(self, scope: Scope, receive: Receive, send: Send) -> None:
        request = Request(scope, receive)
        chunks = request.stream()
        with suppress(ClientDisconnect):
            try:
                response = await self._server_response(request, await read_body(chunks))
            except MeshError as error:
                await discard(chunks)
                response = await error_response(request, error)
            await response(scope, receive, send)

    async def _server_response(self, request: Request, body: bytes) -> Response:
        models = self._applications.get(ModelsApi)
        if named := _NAMED.match(request.scope["raw_path"]):
            return models.server_response(unquote(named[1]), body, named[0])
        if passed := models.passed_on(body):
            return passed
        if request.url.path.startswith("/v1/responses"):
            raise NotFound(
                "unknown-path",
                "built-in language models lack OpenAI's Responses API, so make the client use chat "
                "completions, as with provider.chat(NAME) in Vercel's AI SDK",
            )
        return await not_found_response(request, HTTPException(404))

    def _check_key(self, token: str, request: str) -> None:
        if self._saved is None or not secrets.compare_digest(
            token.encode(), self._saved.key.encode()
        ):
            raise MeshError(
                "no-capability",
                "the API key is wrong; to print the right one, run: meshd model endpoint",
            )
        current_principal.set(Principal(frozenset({"infer"})))

    def _check(self, token: str, request: str) -> None:
        self._check_key(token, request)
        if "infer" not in rule_of(request).permissions:
            message = "this key allows only the OpenAI-compatible routes, such as /v1/models"
            raise MeshError("capability-refused", message)
