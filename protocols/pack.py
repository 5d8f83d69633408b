"""Packs: the compressed differences in which blobs cross a slow route (port "blob").

A `Want` with `PackTerms` lets the source answer with `Packed`, the first piece of a *pack*. That is
a blob too, and the requester fetches the rest of it as usual. A source that makes no pack ignores
the terms, as release 0.11.0 does.

A pack is a sequence of `PackSegment` in MessagePack, each after its length as four big-endian
bytes. Each segment but the last stands for 2 MiB of the blob. It may refer to *bases*, which are
blobs that both nodes have.
"""

from hashlib import blake2b
from typing import Annotated

import msgspec
from msgspec import Meta

from protocols.bounds import BLOB_BYTES_MAX, Cid_, Count
from protocols.types import Cid, NodeId

PACKED_BPS_MAX = 100_000_000
"""Rate up to which a route is slow enough for packs."""

BASE_BYTES_MIN = 16_384
"""Size of the smallest blob that serves as a base."""

BASES_MAX = 16
"""Maximum number of bases that a request offers, and that a pack uses."""

TAG_BYTES = 6
"""Length of the tag by which a request names a base."""

SEGMENT_BYTES = 2 << 20
"""Amount of a blob that one segment of its pack stands for."""

RANGES_MAX = 32
"""Maximum number of ranges of bases that one segment refers to."""

PREFIX_BYTES_MAX = 3 * SEGMENT_BYTES
"""Maximum total length of those ranges."""

LENGTH_BYTES = 4
"""Size of the length that precedes each segment."""

_Size = Annotated[int, Meta(ge=0, le=BLOB_BYTES_MAX)]
_Tag = Annotated[bytes, Meta(min_length=TAG_BYTES, max_length=TAG_BYTES)]


class PackTerms(msgspec.Struct, frozen=True, array_like=True):
    """The facts that a source needs to make a pack for a requester."""

    rate_bps: Annotated[int, Meta(ge=1, le=PACKED_BPS_MAX)]
    """The rate of the route, which decides how much CPU time a smaller pack is worth."""
    tags: Annotated[tuple[_Tag, ...], Meta(max_length=BASES_MAX)] = ()
    """The `base_tag` of each blob that the requester offers as a base, the best first."""
    sized_from: Count | None = None
    """The size from which the source answers `Sized`, or None if the offer is final."""


class Sized(msgspec.Struct, frozen=True, array_like=True, tag="sized"):
    """The reply that tells the size of a large blob, so that the requester offers better bases."""

    cid: Cid_
    """CID of the blob."""
    size: _Size
    """Size of the blob in bytes."""


class Packing(msgspec.Struct, frozen=True, array_like=True):
    """The blob that a pack stands for."""

    cid: Cid_
    """CID of the blob."""
    size: _Size
    """Size of the blob in bytes."""
    bases: Annotated[tuple[Cid_, ...], Meta(max_length=BASES_MAX)]
    """The offered bases that the pack uses. Their CIDs prove that the source may read them."""


class BaseRange(msgspec.Struct, frozen=True, array_like=True, order=True):
    """A range of bytes of a base."""

    base: Annotated[int, Meta(ge=0, lt=BASES_MAX)]
    """The index of the base in `Packing.bases`."""
    offset: _Size
    """Position of the first byte."""
    length: _Size
    """Number of bytes."""


class PackSegment(msgspec.Struct, frozen=True, array_like=True):
    """The part of a pack that stands for the next `SEGMENT_BYTES` of its blob."""

    ranges: Annotated[tuple[BaseRange, ...], Meta(max_length=RANGES_MAX)]
    """The ranges whose bytes, joined in this order, are the prefix."""
    frame: bytes
    """A Zstandard frame that was compressed with that prefix, or nothing if it is the content."""


def base_tag(requester: NodeId, base: Cid) -> bytes:
    """Return the name under which a node offers a base.

    A CID grants access to its blob. A tag does not, and is of no use to any other requester.
    """
    return blake2b(f"{requester} {base}".encode(), digest_size=TAG_BYTES).digest()
