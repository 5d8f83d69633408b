"""Calls from a daemon to a resident worker, which keeps one model loaded; each has one `Reply`.

They travel as delimited msgpack over a socket that is the worker's stdin.
"""

from __future__ import annotations

from typing import Literal, TypeAlias

import msgspec

from protocols.serve import MESSAGE_BYTES_MAX, Sampling

CALL_BYTES_MAX = 4 * MESSAGE_BYTES_MAX


class _Call(msgspec.Struct, frozen=True, array_like=True, tag=True):
    pass


class OpenModel(_Call, frozen=True):
    """The first call."""

    kind: Literal["onnx", "chat", "vocabulary"]
    path: str
    memory_bytes: int
    context: int = 0
    accelerators: tuple[str, ...] = ()


class RunFrames(_Call, frozen=True):
    frames: list[bytes]


class RunStep(_Call, frozen=True):
    """The reply has the rows of the cache from `copy_from` on, or the first of them."""

    session: int
    position: int
    tokens: int
    data: bytes
    sampling: Sampling | None
    copy_from: int | None


class WriteRows(_Call, frozen=True):
    session: int
    position: int
    rows: bytes


class FreeCache(_Call, frozen=True):
    session: int


class EncodeChat(_Call, frozen=True):
    messages: list[dict[str, str]]


class DecodeTokens(_Call, frozen=True):
    tokens: list[int]


Call: TypeAlias = (
    OpenModel | RunFrames | RunStep | WriteRows | FreeCache | EncodeChat | DecodeTokens
)


class Reply(msgspec.Struct, frozen=True, omit_defaults=True):
    """Each call fills the fields that concern it."""

    code: str = ""
    message: str = ""
    compute_ns: int = 0
    data: bytes = b""
    frames: tuple[Reply, ...] = ()
    batches: bool | None = None
    tokens: tuple[int, ...] = ()
    text: str = ""
    texts: tuple[str, ...] = ()
    rows: bytes = b""
    row_count: int = 0


class Vocabulary(msgspec.Struct, frozen=True):
    """The blob by which text becomes tokens."""

    tokenizer: str
    """The text of `tokenizer.json`."""
    template: str
    """Jinja, as the model hub has it."""
    variables: dict[str, str]
    stop_tokens: tuple[int, ...]
    stop_texts: tuple[str, ...] = ()
