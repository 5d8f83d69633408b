"""Serves a table of operations over HTTP, deriving each one's interface from its handler's types.

A handler is an ordinary annotated function or method:

    def explain(self, job: str, request: ExplainRequest) -> PlacementExplanation

A parameter that is named in the path receives that path segment. A parameter of type `bytes` or
`AsyncIterator[bytes]` receives the raw body. Any other parameter is a record, which is parsed from
the JSON body, or from the query string if the operation is a GET, takes a raw body or can block.

A handler returns records (sent as JSON), an asynchronous iterator of records (one per line), text,
a `Download` or a `Response`. It rejects a request by raising `MeshError`. The `openapi` module
generates its document from the same table.
"""

import math
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import nullcontext
from dataclasses import dataclass
from functools import cached_property
from inspect import isawaitable, signature
from typing import Any, TypeAlias

import trio
from starlette.applications import Starlette
from starlette.background import BackgroundTask
from starlette.exceptions import HTTPException
from starlette.middleware import Middleware
from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response
from starlette.routing import Route

from meshd.daemon.api import schema
from meshd.daemon.api.hang_ups import check_client, serving_change
from meshd.daemon.api.http import (
    Duplex,
    discard,
    disconnected_response,
    error_response,
    internal_error_response,
    not_found_response,
    parse_json,
    parse_query,
    read_body,
    response_of,
)
from meshd.daemon.api.waiting import WaitingRoom, Waits
from meshd.host.adapters.disk_space import blob_too_large
from protocols.bounds import BLOB_BYTES_MAX
from protocols.errors import MeshError

Handler: TypeAlias = Callable[..., Any]
Binder: TypeAlias = Callable[[Handler], Handler]

DUPLEX_DISCARD_S = 1.0
"""Maximum time for which the refusal of a full-duplex request waits for the end of its body.

Its client may send no body before it has the response's headers, so both would wait forever.
"""

_BODIES = (bytes, AsyncIterator[bytes])
"""The annotations that mark a handler parameter as the raw request body."""


@dataclass(frozen=True)
class Operation:
    """One endpoint of the API: an HTTP method and path, with the handler that serves it."""

    method: str
    path: str
    """The Starlette route pattern, such as `/v1/jobs/{job}`."""
    summary: str
    """One-line description for the OpenAPI document and the reference page."""
    handler: Handler
    """A function, or an unbound method that `control_app` binds to its instance."""
    status: int = 200
    """HTTP status of a successful JSON response."""
    then: Handler | None = None
    """A callback to run after the response has been sent, or None."""
    waits: Waits | None = None
    """The concurrency limit of a long-polling or streaming operation; None for other operations."""
    starts: Handler | None = None
    """A method with the handler's parameters that describes the work which it starts, or None."""

    @property
    def request(self) -> str:
        """The method and the path template, by which the rules of access know the operation."""
        return f"{self.method} {self.path}"

    @cached_property
    def path_parameters(self) -> list[str]:
        """The names of the parameters in the path, in order."""
        return re.findall(r"{(\w+)", self.path)

    @property
    def name(self) -> str:
        """The OpenAPI `operationId`, such as `get_jobs_job`, which generated clients use."""
        words = [
            word for word in re.split(r"[^a-z]+", self.path) if word not in ("", "v", "int", "path")
        ]
        return "_".join([self.method.lower(), *words])

    @cached_property
    def types(self) -> dict[str, Any]:
        """The types of the handler's required parameters by name, and its return type as "return".

        Parameters with a default value are meant for other callers and are not exposed over HTTP.
        """
        form = signature(self.handler, eval_str=True)
        wanted = [each for each in form.parameters.values() if each.default is each.empty]
        types = {each.name: each.annotation for each in wanted if each.name != "self"}
        return types | {"return": form.return_annotation}

    @cached_property
    def body(self) -> str | None:
        """Name of the handler parameter that receives the raw request body, or None."""
        return next((name for name, kind in self.types.items() if kind in _BODIES), None)

    @cached_property
    def records(self) -> dict[str, Any]:
        """The types of the handler parameters that are parsed from the query or JSON
        body, by name.
        """
        others = {"return", self.body, *self.path_parameters}
        return {name: kind for name, kind in self.types.items() if name not in others}

    @property
    def is_queried(self) -> bool:
        """Whether the records are parsed from the query string, which may contain nothing else."""
        return self.method == "GET" or bool((self.body or self.waits) and self.records)


def control_app(
    operations: Iterable[Operation],
    bind: Binder = lambda handler: handler,
    guard: Callable[[Operation, Binder], Handler] = lambda operation, bind: bind(operation.handler),
) -> Starlette:
    """Build the ASGI application that serves the given operations.

    Args:
        operations: The endpoints to serve.
        bind: Converts each operation's handler into a callable, for example by binding a method to
            its instance.
        guard: Returns an operation's bound handler, behind any checks of the caller.
    """
    return Starlette(
        routes=[
            Route(
                operation.path,
                _endpoint(operation, guard(operation, bind), bind),
                methods=[operation.method],
                middleware=[Middleware(WaitingRoom, operation.waits)] if operation.waits else [],
            )
            for operation in operations
        ],
        exception_handlers={
            MeshError: error_response,
            HTTPException: not_found_response,
            ClientDisconnect: disconnected_response,
            Exception: internal_error_response,
        },
    )


def _endpoint(
    operation: Operation, handler: Handler, bind: Binder
) -> Callable[[Request], Awaitable[Response]]:
    then = None if operation.then is None else bind(operation.then)

    async def endpoint(request: Request) -> Response:
        if int(request.headers.get("content-length", 0)) > BLOB_BYTES_MAX:
            raise blob_too_large(BLOB_BYTES_MAX)
        body = request.stream()
        try:
            with nullcontext() if operation.method == "GET" else serving_change():
                arguments = await _arguments(operation, request, body)
                check_client()
                answer = handler(**arguments)
                if isawaitable(answer):
                    answer = await answer
        except MeshError:
            is_duplex = operation.types["return"] is Duplex
            with trio.move_on_after(DUPLEX_DISCARD_S if is_duplex else math.inf):
                await discard(body)
            raise
        background = None if then is None else BackgroundTask(then)
        return response_of(answer, operation.status, request, background)

    return endpoint


async def _arguments(
    operation: Operation, request: Request, body: AsyncIterator[bytes]
) -> dict[str, Any]:
    """Parse a request's path, query and body into the keyword arguments of its handler."""
    arguments = dict(request.path_params)
    if operation.body is not None:
        whole = operation.types[operation.body] is bytes
        arguments[operation.body] = await read_body(body) if whole else _unless_abandoned(body)
    if operation.is_queried:
        return arguments | parse_query(request, operation.records)
    if operation.body is None:
        data = await read_body(body)
        for name, kind in operation.records.items():
            arguments[name] = parse_json(data, kind)
        if not operation.records:
            parse_json(data, schema.Request)  # rejects a body that has any field
    return arguments


async def _unless_abandoned(body: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    """Yield an upload, and raise "client-gone" at its end if its client has hung up."""
    async for chunk in body:
        yield chunk
    check_client()
