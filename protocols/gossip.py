"""The gossip messages with which two neighbours synchronise their signed statements.

New statements spread by lazy push: a node announces them with `Have`, and a neighbour that lacks
them sends `Ask` and receives `Records`. Anti-entropy with `Digest` and `Listing` repairs whatever
was missed.

Messages refer to statements by two hashes (see `protocols.tag`). The tag identifies the author and
kind, and the mark identifies the content. Tags are uniformly distributed, so equal ranges of tags
contain similar numbers of statements. Two nodes whose marks in a range have the same sum (modulo
2^63) hold the same statements in that range.
"""

from collections.abc import Iterator
from itertools import chain, repeat
from typing import Annotated

import msgspec
from msgspec import Meta

from protocols.appended import LastFieldOptional
from protocols.bounds import (
    DIGEST_ENTRIES_MAX,
    DIGEST_SPANS_MAX,
    HOPS_EVERYWHERE,
    RECORDS_MAX,
    Count,
    Name,
)
from protocols.record import Record
from protocols.tag import TAG_BITS, TAG_MAX, Tag


class Held(msgspec.Struct, frozen=True, array_like=True):
    """A reference to one version of a statement: its tag (author and kind) and sequence number."""

    tag: Tag
    """The tag of the statement's author and kind."""
    sequence: Count
    """The sequence number of the newest such statement that the sender holds."""


class Listed(Held, frozen=True, array_like=True):
    """An entry of a `Listing`: a statement's tag and sequence number, plus its content hash."""

    mark: Tag
    """Hash of the statement's bytes, which distinguishes versions with equal sequence numbers."""


class Span(msgspec.Struct, frozen=True, array_like=True):
    """A checksum of the statements that a node holds in one range of tags.

    The range consists of all tags whose first `bits` bits equal those of `low`, like an IP prefix.
    """

    low: Tag
    """The first tag of the range. Its bits after the prefix are 0."""
    bits: Annotated[int, Meta(ge=0, le=TAG_BITS)]
    """Length of the prefix, counted from the most significant of the 63 bits."""
    count: Count
    """Number of statements that the node holds in the range."""
    sum: Tag
    """Sum of the marks (content hashes) of the statements in the range, modulo 2^63."""

    @property
    def high(self) -> int:
        """The last tag in the range, inclusive."""
        return self.low | (TAG_MAX >> self.bits)


class Digest(msgspec.Struct, frozen=True, array_like=True, tag="digest"):
    """An anti-entropy message with checksums of the statements that its sender holds.

    For each span that differs from its own, the receiver replies with a `Listing` or with a digest
    of smaller spans.
    """

    spans: Annotated[tuple[Span, ...], Meta(max_length=DIGEST_SPANS_MAX)]
    """One checksum for each range of tags that is compared."""
    roster: Name = ""
    """Hash of the roster (preloaded statements) that the checksums omit, or "" if they
    omit none.
    """


class Listing(msgspec.Struct, frozen=True, array_like=True, tag="listing"):
    """An anti-entropy message that lists every statement its sender holds in a range of tags.

    The range extends from `low` to `high`, both inclusive.
    """

    low: Tag
    """The first tag of the range, inclusive."""
    high: Tag
    """The last tag of the range, inclusive."""
    held: Annotated[tuple[Listed, ...], Meta(max_length=DIGEST_ENTRIES_MAX)]
    """The statements in the range, sorted by tag."""
    roster: Name = ""
    """Hash of the roster (preloaded statements) that the list omits, or "" if it omits none."""


class Have(msgspec.Struct, frozen=True, array_like=True, tag="have"):
    """An announcement of statements that the sender holds, which the receiver may request."""

    held: Annotated[tuple[Held, ...], Meta(max_length=DIGEST_ENTRIES_MAX)]
    """The announced statements."""


class Ask(msgspec.Struct, frozen=True, array_like=True, tag="ask"):
    """A request for the statements with the given tags, which is answered with `Records`."""

    tags: Annotated[tuple[Tag, ...], Meta(max_length=DIGEST_ENTRIES_MAX)]
    """The tags of the requested statements."""


class Records(LastFieldOptional, frozen=True, tag="records"):
    """A batch of signed statements sent to a neighbour."""

    records: Annotated[tuple[Record, ...], Meta(max_length=RECORDS_MAX)]
    """The signed statements."""
    hops: Annotated[int, Meta(ge=0, le=HOPS_EVERYWHERE)] = HOPS_EVERYWHERE
    """Number of further hops that the load beacons in this batch may travel past the receiver.

    All other statements spread through the whole mesh, and are sent with `HOPS_EVERYWHERE`.
    """
    hop_limits: Annotated[bytes, Meta(max_length=RECORDS_MAX)] | None = None
    """One byte for each record, in order, which replaces `hops` for that record.

    It is sent only if the limits differ, and `hops` is then the highest of them.
    """

    def with_hops(self) -> Iterator[tuple[Record, int]]:
        """Yield each record with the number of further hops that it may travel."""
        return zip(self.records, chain(self.hop_limits or b"", repeat(self.hops)), strict=False)
