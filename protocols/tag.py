"""The 63-bit hashes that gossip uses in place of long node ids and whole statements.

A tag identifies a node, or a node's statements of one kind. A mark identifies the content of one
statement. Both are truncated SHA-256 hashes, so finding a key with a given tag takes about 2^63
attempts.
"""

import hashlib
from functools import lru_cache
from typing import Annotated, TypeAlias

from msgspec import Meta

from protocols.types import NodeId

TAG_BITS = 63
"""Number of bits in a gossip tag or mark, so that it fits in a signed 64-bit integer."""

TAG_MAX = (1 << TAG_BITS) - 1
"""The largest possible gossip tag or mark, which also serves as a 63-bit mask."""

Tag: TypeAlias = Annotated[int, Meta(ge=0, le=TAG_MAX)]
"""A 63-bit hash used in gossip: a tag, a mark, or a sum of marks."""

_REMEMBERED_MAX = 1 << 17
"""Size of the LRU cache of tags, which all nodes in one process share."""


@lru_cache(_REMEMBERED_MAX)
def tag_of(author: NodeId, kind: str = "") -> int:
    """Return the tag of an author's statements of one kind, or of the node itself if `kind` is "".

    The tag is the first 63 bits of the SHA-256 hash of the author, a zero byte and the kind.
    """
    return _first_bits(f"{author}\0{kind}".encode())


def mark_of(statement: bytes) -> int:
    """Return the mark of an encoded statement: a 63-bit hash that identifies its content."""
    return _first_bits(statement)


def _first_bits(data: bytes) -> int:
    """Return the first 63 bits of the SHA-256 hash of `data` as an integer."""
    return int.from_bytes(hashlib.sha256(data).digest()[:8], "big") >> 1
