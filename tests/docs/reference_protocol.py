"""Generates the page of the protocol's messages, features, error codes, constants and test vectors.

The descriptions are the docstrings of the modules, structs and fields in `protocols`. The vectors
are copied from `tests/protocols/vectors.json`, and are never computed.
"""

import importlib
import inspect
import json
import re
import textwrap
from annotationlib import Format
from collections.abc import Iterator
from enum import Enum
from typing import Any

import msgspec
from msgspec.inspect import Field

from tests.docs.error_codes_wire import WIRE_CODES
from tests.docs.markdown_tables import anchor, code, field_docs, page, table
from tests.docs.protocol_constants import assignment_docs, constants, features, value_text
from tests.protocols.message_types import WRITTEN_OUT, describe, fields_of, kinds, structs
from tests.protocols.spec_vectors import DERIVED, KEYS, VECTORS, Vector

SECTIONS = {
    "link": "Links",
    "certificate": "Certificates",
    "forward": "Packets",
    "gossip": "Gossip",
    "record": "Statements",
    "sky": "Versions of the sky",
    "outage": "Planned outages",
    "health": "Health reports",
    "jobspec": "Job specifications",
    "job": "Jobs",
    "delays": "Delays of shards",
    "receipt": "Work receipts",
    "gpus": "Use of GPUs",
    "sketch": "Sketches",
    "runs": "Reports of runs",
    "removal": "Cancellation and removal",
    "guard": "Guardians",
    "blob": "Blobs",
    "pack": "Packs",
    "letter": "Letters",
    "client": "Requests of clients",
    "join": "Invitations",
    "renewal": "Renewal of certificates",
    "succession": "Succession of keys",
    "stream": "Streams",
    "serve": "Served models",
    "servers": "Served servers",
    "zones": "Zones",
    "children": "Child jobs",
    "files": "Published files",
    "standing": "Standing jobs",
    "service": "Calls to services",
    "resident": "Resident programs",
    "recovery": "Recovery after a restore",
}
"""The title of the section for each module of `protocols` that defines messages, in page order."""

DESCRIBED_BY_TYPE = {("job", "Job_"), ("shard", "ShardIndex"), ("epoch", "Epoch")}
"""The fields, as (name, type), that need no docstring because that of their type describes them."""

INTRODUCTION = """\
This page lists every message of the wire protocol with its fields and a test vector, followed by
the [features](#features), [error codes](#error-codes) and [constants](#constants).
[Protocol](protocol.md) explains how messages are encoded, signed and exchanged.

In the tables, "str of 1 to 64" is a string of 1 to 64 characters, "bin" is a byte string with its
length in bytes, and "nil" is msgpack's null. All ranges are inclusive. A field with a default may
be left out of a map, or off the end of an array. A key whose default is "absent" must be left out
unless it is used.

A test vector shows a value as JSON, with byte strings written as {"hex": ...}, and then its msgpack
encoding in hexadecimal, without a length prefix. `tests/protocols/vectors.json` has all vectors in
one file. They use [two keys](#keys-and-signed-vectors)."""
"""The opening text of the page."""

OTHER_CODES = """\
`Finished` can also carry the error codes of workers, such as "wall-limit", "memory-limit",
"fuel-limit" and "crashed". `OutputsCopied` can carry the code of a failed fetch, or one with which
the node would decline the maker's work. On a client's stream, errors of decoding and framing are
returned as a `Failure`."""
"""The text below the table of error codes."""


def render() -> str:
    """Return the page as Markdown."""
    modules = {kind.__module__.removeprefix("protocols.") for kind in structs().values()}
    assert modules == SECTIONS.keys(), "each module with messages needs a title in SECTIONS"
    return page(
        "Protocol messages",
        "the docstrings in `protocols` and `tests/docs/reference_protocol.py`",
        INTRODUCTION,
        *(part for name, title in SECTIONS.items() for part in _section(name, title)),
        *_features(),
        "## Error codes",
        'The column "where" gives the message that carries the code, or the step that produces it.',
        table(("code", "where", "meaning"), ((code(n), *row) for n, row in WIRE_CODES.items())),
        OTHER_CODES,
        *_constants(),
        *_signed_vectors(),
    )


def undescribed() -> list[str]:
    """Return the names of the structs and fields that have no description in the source."""
    missing = [name for name, kind in structs().items() if not kind.__doc__]
    for name, kind in structs().items():
        missing += [f"{name}.{each}" for each in kind.__struct_fields__ if not _meaning(kind, each)]
    return missing


def _section(name: str, title: str) -> Iterator[str]:
    """Yield the section of one module, with its structs in the order of the source."""
    module = importlib.import_module(f"protocols.{name}")
    yield f"## {title}"
    yield _prose(inspect.getdoc(module) or "", module.__name__)
    for kind in vars(module).values():
        if any(kind is each for each in structs().values()) and kind.__module__ == module.__name__:
            yield from _struct(kind)


def _struct(kind: Any) -> Iterator[str]:
    """Yield the description, the field table and the test vector of one struct."""
    config = kind.__struct_config__
    yield f"### {kind.__name__}"
    yield _prose(inspect.cleandoc(kind.__doc__ or ""), kind.__module__)
    if not config.array_like:
        unknown = "rejected" if config.forbid_unknown_fields else "ignored"
        yield f"It is encoded as a map, and unknown keys are {unknown}."
    elif config.tag:
        yield f"Its tag is `{config.tag}`."
    rows = [_row(kind, field) for field in fields_of(kind)]
    yield table(("field", "type", "default", "meaning"), rows) if rows else "It has no fields."
    if kinds().get(config.tag) is kind:
        yield from _vector(VECTORS[config.tag])


def _row(kind: Any, field: Field) -> tuple[str, str, str, str]:
    type_text = WRITTEN_OUT.get(f"{kind.__name__}.{field.name}") or describe(field.type)
    linked = re.sub(r"`(\w+)`", lambda found: f"[{found[0]}]({anchor(found[1])})", type_text)
    meaning = _prose(_meaning(kind, field.name), kind.__module__)
    return code(field.encode_name), linked, _default(field), meaning


def _meaning(kind: Any, field: str) -> str:
    """Return the docstring of a field, or the summary of its type where that is enough."""
    if field in field_docs(kind):
        return field_docs(kind)[field]
    written = inspect.get_annotations(kind, format=Format.STRING).get(field)
    if (field, written) in DESCRIBED_BY_TYPE:
        return assignment_docs("protocols.bounds")[str(written)].partition("\n\n")[0]
    return ""


def _default(field: Field) -> str:
    """Describe the value that a decoder assumes for a missing field."""
    if field.required:
        return ""
    has_factory = field.default_factory is not msgspec.NODEFAULT
    match value := field.default_factory() if has_factory else field.default:
        case msgspec.UNSET | msgspec.NODEFAULT:
            return "absent"
        case None:
            return "nil"
        case msgspec.Struct() if value == type(value)():
            return "all defaults"
        case b"" | () | {} if not value:
            return "empty"
    return json.dumps(value.value if isinstance(value, Enum) else value)


def _prose(text: str, module: str) -> str:
    """Reword a docstring for readers outside Python, with nil and the values of constants."""
    names = vars(importlib.import_module("protocols.bounds"))
    names = names | vars(importlib.import_module(module))

    def with_value(found: re.Match[str]) -> str:
        value = value_text(found[1], names.get(found[1]))
        return f"{found[0]} ({value})" if value else found[0]

    text = re.sub(r"`([A-Z][A-Z0-9_]+)`", with_value, text)
    text = re.sub(r"(^|(?<=\. ))None\b", "Nil", text)
    return re.sub(r"\bNone\b", "nil", text)


def _vector(vector: Vector) -> Iterator[str]:
    yield f"```json\n{json.dumps(vector.value)}\n```"
    yield _hex_block(vector.hex)
    if vector.signature:
        yield "Its signature is:"
        yield _hex_block(vector.signature)


def _hex_block(text: str) -> str:
    return f"```hex\n{textwrap.fill(text, 96)}\n```"


def _features() -> Iterator[str]:
    yield "## Features"
    yield (
        "A node lists features in its `Hello` and its `Presence`, as "
        "[Protocol](protocol.md#compatibility) explains. A name that ends in a dot is a prefix."
    )
    rows = ((code(each.value), _prose(each.meaning, each.module)) for each in features())
    yield table(("feature", "meaning"), rows)
    listed = importlib.import_module("protocols.features").NODE_FEATURES
    yield f"Every presence of this release lists {', '.join(map(code, listed))}."


def _constants() -> Iterator[str]:
    yield "## Constants"
    yield (
        "These are the values that meshd uses. Its timers are not mandatory, but nodes whose "
        "timers differ widely will falsely declare each other dead. A range is a backoff, which "
        "doubles from the first delay to the second."
    )
    rows = (
        (
            code(each.name),
            value_text(each.name, each.value) or "",
            _prose(each.meaning.partition("\n\n")[0], each.module),
            code(each.module),
        )
        for each in constants()
    )
    yield table(("constant", "value", "meaning", "module"), rows)


def _signed_vectors() -> Iterator[str]:
    yield "## Keys and signed vectors"
    yield (
        "The vectors use two Ed25519 keys, which are given by their seeds (RFC 8032). The first "
        "signs the statements and receipts. The second is the operator, which signs the "
        'certificate and the revocations. The secret of the vector "join" is the bytes 0 to 31.'
    )
    yield table(("seed", "node id"), ((code(key.seed), code(key.node)) for key in KEYS))
    yield (
        "The vector of [`Packet`](#packet) goes from the first key to the second. These values "
        "follow from it and from the vectors below:"
    )
    rows = {
        "The two keys of the packet's `mac`, concatenated": DERIVED.mac_keys,
        "The key of the direction, if the packet is encrypted instead": DERIVED.direction_key,
        "The nonce in the encrypted packet's `mac`": DERIVED.nonce,
        "The encrypted `payload`": DERIVED.ciphertext,
        "The tag of the statement with a presence, in decimal": str(DERIVED.presence_tag),
        "The mark of that statement, in decimal": str(DERIVED.presence_mark),
    }
    yield table(("item", "value"), ((item, code(value)) for item, value in rows.items()))
    for name, vector in VECTORS.items():
        if name not in kinds():
            yield f"### Vector: {name}"
            yield from _vector(vector)
