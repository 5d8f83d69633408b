"""Generates an OpenAPI 3.1 document from the type annotations of the API's handlers."""

import re
from collections.abc import AsyncIterator, Iterable, Iterator
from typing import Any, get_args, get_origin

import msgspec
from starlette.responses import Response

from meshd.base.distribution import installed_version
from meshd.daemon.api import schema
from meshd.daemon.api.http import NDJSON, OCTETS, Download, Duplex
from meshd.daemon.api.routes import Operation
from meshd.daemon.api.schema import JsonObject

SCHEMAS = "#/components/schemas/{name}"
"""Template of the `$ref` that points to a record's schema in the OpenAPI document."""


def document(operations: Iterable[Operation]) -> JsonObject:
    """Return the OpenAPI document for the given operations, as a JSON object."""
    operations = tuple(operations)
    types = [schema.ApiError, *(kind for each in operations for kind in _types(each))]
    schemas, components = msgspec.json.schema_components(types, ref_template=SCHEMAS)
    schema_of = {repr(kind): schema for kind, schema in zip(types, schemas, strict=True)}
    paths: dict[str, JsonObject] = {}
    for operation in operations:
        path = re.sub(r":(int|path)", "", operation.path)
        paths.setdefault(path, {})[operation.method.lower()] = _described(operation, schema_of)
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "meshd control API",
            "version": installed_version(),
            "description": "HTTP on the Unix socket in a daemon's home (api.sock). Anyone who "
            "can open the socket has full access. If the daemon also serves the API over TCP "
            "(--api), each request there needs a bearer token (a capability) from an operator, "
            "which grants read access (every GET), full access, or access to one user's own work.",
            "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
        },
        "paths": paths,
        "components": {
            # The round trip turns defaults that are tuples into the arrays of JSON.
            "schemas": msgspec.json.decode(msgspec.json.encode(components)),
            "securitySchemes": {"capability": {"type": "http", "scheme": "bearer"}},
        },
        "security": [{}, {"capability": []}],
    }


def _answer(operation: Operation) -> tuple[str, Any]:
    """Return the media type and the Python type of an operation's response."""
    kind = operation.types["return"]
    if get_origin(kind) is AsyncIterator:
        return NDJSON, get_args(kind)[0]
    if kind in (Download, Duplex):
        return OCTETS, bytes
    if kind is Response:
        return "application/json", JsonObject
    return "text/plain" if kind is str else "application/json", kind


def _body(operation: Operation) -> Any:
    """Return the type of an operation's JSON request body, or None if it takes no JSON body."""
    if operation.method == "GET" or operation.body is not None:
        return None
    return next(iter(operation.records.values()), schema.Request)


def _types(operation: Operation) -> Iterator[Any]:
    yield _answer(operation)[1]
    if (body := _body(operation)) is not None:
        yield body


def _described(operation: Operation, schema_of: dict[str, JsonObject]) -> JsonObject:
    """Return the OpenAPI Operation Object for one operation."""
    media, answer = _answer(operation)
    described: JsonObject = {
        "operationId": operation.name,
        "summary": operation.summary,
        "parameters": list(_parameters(operation)),
        "responses": {
            str(operation.status): {
                "description": operation.summary,
                "content": {media: {"schema": schema_of[repr(answer)]}},
            },
            "default": {
                "description": "An error, with a stable code and a message",
                "content": {"application/json": {"schema": schema_of[repr(schema.ApiError)]}},
            },
        },
    }
    if operation.body is not None:
        described["requestBody"] = {"content": {OCTETS: {}}, "required": True}
    elif (body := _body(operation)) is not None:
        content = {"application/json": {"schema": schema_of[repr(body)]}}
        described["requestBody"] = {"content": content}
    return described


def _parameters(operation: Operation) -> Iterator[JsonObject]:
    for name, kind in re.findall(r"{(\w+)(:int)?(?::path)?}", operation.path):
        form = {"type": "integer" if kind else "string"}
        yield {"name": name, "in": "path", "required": True, "schema": form}
    for kind in operation.records.values() if operation.is_queried else ():
        record = msgspec.json.schema(kind)["$defs"][kind.__name__]
        for name, form in record["properties"].items():
            required = name in record.get("required", ())
            yield {"name": name, "in": "query", "required": required, "schema": form}
