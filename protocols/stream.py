"""The messages of TCP-like byte streams between two daemons (port "stream").

A stream carries reliable, ordered bytes in both directions, and unreliable datagrams alongside.
"""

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
    "http" carries one request to a served server, as `protocols.servers` describes.

    The holder of a piped shard opens a "worker" stream to the job's coordinator when the program
    starts. The coordinator resets it with "unknown-executor" unless an executor is waiting for that
    lease, and resets it later to release the worker. The holder ends its direction when the program
    exits. The stream carries frames: a kind in one byte, a length in eight bytes (big-endian) and a
    payload. The holder passes all frames to the program unchanged. After a frame of kind 3, whose
    payload is a CID, it adds a frame of kind 4 with that blob, or of kind 5 with the reason why it
    could not fetch the blob from the coordinator. The other kinds concern only the caller and the
    program that it sent.

    For a tunnel, the receiver checks that it exposes the host and port to the sender, connects to
    them, and writes one zero byte to the stream as confirmation. After that byte, a "tcp" stream
    carries the bytes of the connection, and a "udp" stream carries one `Datagram` for each UDP
    datagram.
    """

    service: Literal["tcp", "udp", "serve", "worker", "http"]
    """The service: "tcp" or "udp" for a tunnel, "serve" for model serving, "worker" for the pipe
    of a piped shard, or "http" for a request to a served server.
    """
    host: Annotated[str, Meta(max_length=255)] = ""
    """The host to which the receiver connects a tunnel, "JOB/SHARD/EPOCH" for a piped shard, or the
    `id` of a served server.
    """
    port: Annotated[int, Meta(ge=0, le=65_535)] = 0
    """The port to which the receiver connects a tunnel."""


class Segment(LastFieldOptional, frozen=True, array_like=True, tag="segment"):
    """A piece of a stream's data, with an acknowledgement and window for the opposite direction.

    A segment with no data and no `fin` is a pure acknowledgement. Unacknowledged segments are
    retransmitted with the same offset and data.
    """

    stream: Number
    """The stream's id."""
    offset: Number
    """Position of the first byte of `data` in the sender's direction of the stream."""
    data: Annotated[bytes, Meta(max_length=SEGMENT_BYTES_MAX)]
    """The bytes of this segment."""
    fin: bool
    """Whether the sender has no more data to send. As in TCP, a FIN counts as one byte."""
    ack: Number
    """Cumulative acknowledgement: the number of bytes that the sender has received in order."""
    limit: Number
    """Flow control: the offset up to which the other end may send.

    The initial limit is 4,194,304.
    """
    target: Target | None = None
    """The service to connect to, which the opener includes until the peer replies; else None."""
    ticket: Number | None = None
    """The receiver's ticket, which accompanies `target`."""


class Datagram(LastFieldOptional, frozen=True, array_like=True, tag="datagram"):
    """An unreliable message within a stream, which is neither retransmitted nor put in order."""

    stream: Number
    """The stream's id."""
    data: Annotated[bytes, Meta(max_length=DATAGRAM_BYTES_MAX)]
    """The content of the datagram."""
    target: Target | None = None
    """The service to connect to, which the opener includes until the peer replies; else None."""
    ticket: Number | None = None
    """The receiver's ticket, which accompanies `target`, as in `Segment`."""


class Retry(msgspec.Struct, frozen=True, array_like=True, tag="retry-stream"):
    """A receiver's reply to an opening message whose ticket is not valid, with one that is.

    The opener ignores it unless `refused` is the stream's present ticket. If that is 0, or if the
    stream is younger than `memory_ns` by at least 1%, the opener sends everything again with the
    new ticket. Otherwise the stream may have been accepted before, and the opener aborts it.
    """

    stream: Number
    """The stream's id."""
    refused: Number
    """The ticket of the message that this one answers."""
    ticket: Number
    """The ticket for this stream and for later ones."""
    memory_ns: Nanoseconds
    """Real time, until now, for which the receiver remembers every stream that it has accepted."""


class Reset(msgspec.Struct, frozen=True, array_like=True, tag="reset"):
    """A message that aborts a stream in both directions, or refuses to open it.

    It is never answered.
    """

    stream: Number
    """The stream's id."""
    code: Code
    """The reason: "not-exposed", "target-unreachable", "streams-full", "stream-closed" or
    "time-out".
    """
    message: Text
    """A human-readable explanation."""


StreamMessage: TypeAlias = Segment | Datagram | Retry | Reset
"""Any message on packet port "stream"."""

STREAM: Codec[StreamMessage] = Codec(StreamMessage)
"""The codec for payloads on packet port "stream"."""
