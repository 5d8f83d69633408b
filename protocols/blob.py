"""Messages with which one node fetches a blob from another, chunk by chunk (port "blob")."""

from __future__ import annotations

from typing import Annotated, TypeAlias

import msgspec
from msgspec import Meta

from protocols.appended import LastFieldOptional
from protocols.bounds import (
    BLOB_BYTES_MAX,
    CHUNK_BYTES_MAX,
    DEAD_LINKS_MAX,
    WANT_BYTES_MAX,
    Cid_,
    Node_,
)

Offset: TypeAlias = Annotated[int, Meta(ge=0, le=BLOB_BYTES_MAX)]
"""A position or size within a blob, in bytes."""


class Want(LastFieldOptional, frozen=True, tag="want"):
    """A request for `length` bytes of a blob, starting at `offset`.

    The source replies with one `Chunk` for every `CHUNK_BYTES_MAX` bytes of the range, stopping at
    the end of the blob, or with `Missing` if it does not have the blob.
    """

    cid: Cid_
    offset: Offset
    length: Annotated[int, Meta(gt=0, le=WANT_BYTES_MAX)]
    avoid: Annotated[tuple[tuple[Node_, Node_], ...], Meta(max_length=DEAD_LINKS_MAX)] | None = None
    """Links that the reply packets should avoid, as (from, to) pairs; None for the best path.

    The requester uses this to spread a large transfer over several paths.
    """


class Chunk(msgspec.Struct, frozen=True, array_like=True, tag="chunk"):
    """A contiguous piece of a blob's content, which starts at byte `offset` of the blob."""

    cid: Cid_
    offset: Offset
    size: Offset
    """Size of the whole blob in bytes, not of this chunk."""
    data: Annotated[bytes, Meta(max_length=CHUNK_BYTES_MAX)]


class Missing(msgspec.Struct, frozen=True, array_like=True, tag="missing"):
    """The reply to a `Want` from a node that does not have the requested blob."""

    cid: Cid_


BlobMessage: TypeAlias = Want | Chunk | Missing
"""Any message on packet port "blob"."""
