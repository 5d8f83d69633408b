"""The messages of TCP-like byte streams between two daemons (port "stream").

A stream carries reliable, ordered bytes in both directions, and unreliable datagrams alongside.
"""

from __future__ import annotations

from typing import Annotated, Literal, TypeAlias

import msgspec
from msgspec import Meta

from protocols import Codec
from protocols.appended import LastFieldOptional
from protocols.bounds import Code, Nanoseconds, Text
from protocols.types import SECOND

SEGMENT_BYTES_MAX = 131_072
"""Maximum number of data bytes in one stream segment (the maximum segment size)."""

DATAGRAM_BYTES_MAX = 65_535
"""Maximum number of data bytes in one datagram of a stream."""

WINDOW_BYTES = 4 << 20
"""A stream's receive window: how far a sender may run ahead of what the receiver has read.

It allows about 160 Mb/s at a round-trip time of 200 ms.
"""

SILENCE_MAX_NS = 120 * SECOND
"""Time without any packet from the peer after which a stream times out.

A stream survives any gap between two contacts that is shorter than this.
"""

NO_TICKET = 0
"""The `ticket` with which an opener that has none asks for one. It is never valid."""

Number: TypeAlias = Annotated[int, Meta(ge=0, le=1 << 62)]
"""A non-negative 62-bit integer, used for stream offsets, ids and counters."""


class Target(msgspec.Struct, frozen=True, array_like=True):
    """The service that a new stream connects to on the receiving node.

    "tcp" and "udp" open a tunnel to `host` and `port`. "serve" connects to model serving.
    "worker" offers the pipe of a piped shard to its coordinator, with "JOB/SHARD/EPOCH" as `host`.
    """

    service: Literal["tcp", "udp", "serve", "worker"]
    host: Annotated[str, Meta(max_length=255)] = ""
    port: Annotated[int, Meta(ge=0, le=65_535)] = 0


class Segment(LastFieldOptional, frozen=True, array_like=True, tag="segment"):
    """A piece of a stream's data, with an acknowledgement and window for the opposite direction."""

    stream: Number
    offset: Number
    """Position of the first byte of `data` in the sender's direction of the stream."""
    data: Annotated[bytes, Meta(max_length=SEGMENT_BYTES_MAX)]
    fin: bool
    """Whether the sender has no more data to send. As in TCP, a FIN counts as one byte."""
    ack: Number
    """Cumulative acknowledgement: the number of bytes that the sender has received in order."""
    limit: Number
    """Flow control limit: the stream offset up to which the other end may send."""
    target: Target | None = None
    """The service to connect to, which the opener includes until the peer replies; else None."""
    ticket: Number | None = None
    """The receiver's ticket, which accompanies `target`. Release 0.3.0 has no such field."""


class Datagram(LastFieldOptional, frozen=True, array_like=True, tag="datagram"):
    """An unreliable message within a stream, which is neither retransmitted nor put in order."""

    stream: Number
    data: Annotated[bytes, Meta(max_length=DATAGRAM_BYTES_MAX)]
    target: Target | None = None
    """The service to connect to, which the opener includes until the peer replies; else None."""
    ticket: Number | None = None
    """The receiver's ticket, which accompanies `target`, as in `Segment`."""


class Retry(msgspec.Struct, frozen=True, array_like=True, tag="retry-stream"):
    """A receiver's reply to an opening message whose ticket is not valid, with one that is."""

    stream: Number
    refused: Number
    """The ticket of the message that this one answers."""
    ticket: Number
    """The ticket for this stream and for later ones."""
    memory_ns: Nanoseconds
    """Real time, until now, for which the receiver remembers every stream that it has accepted."""


class Reset(msgspec.Struct, frozen=True, array_like=True, tag="reset"):
    """A message that aborts a stream in both directions, or refuses to open it."""

    stream: Number
    code: Code
    message: Text


StreamMessage: TypeAlias = Segment | Datagram | Retry | Reset
"""Any message on packet port "stream"."""

STREAM: Codec[StreamMessage] = Codec(StreamMessage)
"""The codec for payloads on packet port "stream"."""
