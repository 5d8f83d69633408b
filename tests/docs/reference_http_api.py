"""Generates the HTTP API page from the OpenAPI document and the docstrings of its records."""

import json
from importlib import import_module
from pkgutil import iter_modules
from typing import Any, TypeAlias

from msgspec.inspect import type_info

from meshd.apps.executor import schema as executor_schema
from meshd.apps.files import schema as file_schema
from meshd.apps.serving import schema as serving_schema
from meshd.apps.tunnels import schema as tunnel_schema
from meshd.daemon.api import schema
from meshd.daemon.api.openapi import document
from meshd.daemon.api.routes import Operation
from meshd.daemon.handlers import regions
from meshd.daemon.operations import OPERATIONS
from meshd.network.files import outputs
from meshd.queries import region_capacity
from meshd.queries.scene import schema as scene_schema
from tests.docs.markdown_tables import anchor, code, field_docs, page, table

Json: TypeAlias = dict[str, Any]

SCHEMA_MODULES = (
    regions,
    region_capacity,
    executor_schema,
    scene_schema,
    serving_schema,
    tunnel_schema,
    file_schema,
    outputs,
    *(import_module(f"{schema.__name__}.{each.name}") for each in iter_modules(schema.__path__)),
)
RECORDS = {name: value for module in SCHEMA_MODULES for name, value in vars(module).items()}
"""The combined namespaces of the schema modules, for looking up a record class by name."""

INTRODUCTION = """\
A daemon serves HTTP on the Unix socket `api.sock` in its home folder, called the control socket.
The `meshd` command uses this API for everything that it does with a daemon.

```
curl --unix-socket ~/.local/share/meshd/api.sock http://meshd/v1/status
```

The socket belongs to the daemon's user, and anyone who can open it has full access. With `meshd up
--api HOST:PORT`, the daemon also serves the API on a loopback TCP port. Each request there must
carry a capability: an access token from `meshd operator admit`, sent as `Authorization: Bearer
...`. The security reference lists [who may make each request](security.md#who-may-ask-for-what).

`GET /v1/openapi.json` returns the API's OpenAPI document. Streaming responses are newline-delimited
JSON, or server-sent events if the client accepts `text/event-stream`. A failed request returns an
[`ApiError`](#apierror) with one of the [error codes](errors.md).

A field's name ends in its unit, such as `_ms` or `_km`. Unless stated otherwise, timestamps are ISO
8601 in UTC, on the mission clock. Later versions may add fields to a response, so clients should
ignore unknown ones. A request with an unknown field is rejected."""
"""The opening text of the HTTP API page."""

PATH_PARAMETERS = {
    "cid": "The blob's content id.",
    "executor": "Id of the executor, from its `opened` report.",
    "worker": "The worker's number, from its `started` report.",
    "job": "The job's id, or an unambiguous prefix of it.",
    "letter": "The letter's id, as returned when it was sent.",
    "model": "Name of the served model.",
    "number": "The letter's number in the mailbox.",
    "node": "Id of the node.",
    "service": "Name or address of the service.",
    "name": "Name of the standing job or resident program.",
    "invitation": "Public id of the invitation, as in the `Join` message.",
}
"""Descriptions of the parameters in URL paths, which belong to no record and have no docstring."""


def render() -> str:
    """Return the HTTP API page as Markdown."""
    described = document(OPERATIONS)
    requests = [
        (f"{each.method} {path}", described["paths"][path][each.method.lower()], _meanings(each))
        for each in OPERATIONS
        for path in [_path(each)]
    ]
    index = table(
        ("request", "what it does"),
        ((f"[`{name}`]({anchor(name)})", operation["summary"]) for name, operation, _ in requests),
    )
    records = sorted(described["components"]["schemas"].items())
    return page(
        "HTTP API",
        "`meshd/daemon/operations.py` and the types of `meshd/daemon/api`",
        INTRODUCTION,
        index,
        "## Requests",
        *(_request(*each) for each in requests),
        "## Records",
        *(_record(*each) for each in records),
    )


def undescribed() -> list[str]:
    """Return the fields and parameters of the API that have no description."""
    described = document(OPERATIONS)
    missing = [
        f"{name}.{field}"
        for name in described["components"]["schemas"]
        for field, meaning in _field_meanings(RECORDS[name]).items()
        if not meaning
    ]
    for operation in OPERATIONS:
        meanings = _meanings(operation)
        parameters = described["paths"][_path(operation)][operation.method.lower()]["parameters"]
        missing += [
            f"{operation.method} {_path(operation)}: {each['name']}"
            for each in parameters
            if not meanings.get(each["name"])
        ]
    return missing


def _path(operation: Operation) -> str:
    """Return an operation's path as OpenAPI writes it, without Starlette's type converters."""
    return operation.path.replace(":int", "").replace(":path", "")


def _meanings(operation: Operation) -> dict[str, str]:
    """Return the descriptions of an operation's path and query parameters, by name."""
    meanings = {name: text for name, text in PATH_PARAMETERS.items() if name in operation.types}
    for record in operation.records.values():
        meanings |= _field_meanings(record)
    return meanings


def _field_meanings(record: type) -> dict[str, str]:
    """Return the docstring of each field of a record, or "" if it has none, by JSON key."""
    return {
        field.encode_name: field_docs(record).get(field.name, "")
        for field in type_info(record).fields  # type: ignore[attr-defined]
    }


def _request(name: str, operation: Json, meanings: dict[str, str]) -> str:
    parts = [f"### {name}", f"{operation['summary']}."]
    if parameters := operation["parameters"]:
        rows = (
            (
                code(each["name"]),
                _kind(each["schema"]),
                "required" if each["required"] else _default(each["schema"]),
                meanings.get(each["name"], ""),
            )
            for each in parameters
        )
        parts.append(table(("parameter", "type", "default", "meaning"), rows))
    facts = []
    if body := operation.get("requestBody"):
        facts.append(f"Body: {_content(body['content'])}")
    for status, response in operation["responses"].items():
        if status != "default":
            facts.append(f"Response: {status}, {_content(response['content'])}")
    parts.append("  \n".join(facts))
    return "\n\n".join(parts)


def _content(content: Json) -> str:
    """Describe the content of a request or response body, by its record type or media type."""
    ((media, described),) = content.items()
    if media == "application/json":
        return _kind(described["schema"])
    if media == "application/x-ndjson":
        return f"lines of JSON, each {_kind(described['schema'])}"
    return code(media)


def _record(name: str, record: Json) -> str:
    """Return the page's section for one record, which is encoded as a JSON object or array."""
    docs = _field_meanings(RECORDS[name])
    forms = record.get("properties") or dict(zip(docs, record.get("prefixItems", ()), strict=True))
    parts = [f"### {name}"]
    if about := record.get("description"):
        parts.append(" ".join(about.split()))
    required = record.get("required", ())
    rows = [
        (
            code(field),
            _kind(form),
            "" if field in required else _default(form),
            docs[field],
        )
        for field, form in forms.items()
    ]
    if rows:
        parts.append(table(("field", "type", "default", "meaning"), rows))
    return "\n\n".join(parts)


def _default(kind: Json) -> str:
    value = kind.get("default")
    if value is None:
        return ""
    return "empty" if value in ("", [], {}) else code(json.dumps(value))


def _kind(kind: Json) -> str:
    """Describe a JSON schema in words, linking to any record that it refers to."""
    if reference := kind.get("$ref"):
        name = reference.rsplit("/", 1)[1]
        return f"[`{name}`]({anchor(name)})"
    if choices := kind.get("anyOf"):
        return " or ".join(_kind(each) for each in choices)
    if values := kind.get("enum"):
        return " or ".join(code(str(value)) for value in values)
    if kind.get("type") == "array":
        items = kind.get("items") or {}
        inner = _kind(items) if items else "values"
        return f"array of {inner}"
    return str(kind.get("type", "any"))
