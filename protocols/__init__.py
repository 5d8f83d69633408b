"""The messages on the wire. Start with this table; docs/reference/protocol.md has the details.

| where                      | messages                                                        |
|----------------------------|-----------------------------------------------------------------|
| stream `/meshd/link/1.0.0` | Hello, Instance, Heartbeat, Bye, Packet, Accepted, Refused,     |
|                            | Digest, Listing, Have, Ask, Records                             |
| packet port "job"          | Probe, Bid, Offer, InputsReady, Accept, Decline, Renew,         |
|                            | Steal, Yield, NotLeader, Adopt, LogOutput, CheckpointSaved,     |
|                            | Finished, Release, ResultReady, ResultStored, ResultUnavailable |
| packet port "blob"         | Want, Chunk, Missing                                            |
| packet port "guard"        | AppendRows, AppendReply, RequestVote, VoteReply, MemberRemoved, |
|                            | CheckpointAvailable                                             |
| packet port "letter"       | Letter, Receipt                                                 |
| packet port "report"       | Undelivered                                                     |
| packet port "parcel"       | Parcel: payloads of several ports                               |
| packet port "ping"         | any payload, returned unchanged on port "pong"                  |
| stream `/meshd/job/1.0.0`  | Permit, Submit, Status, Result; State, Outputs, Failure         |
| stream `/meshd/blob/1.0.0` | Permit, Get, Chunk, Kept, Failure                               |

Everything is msgpack: a message is an array whose first item is its tag. Decoders check types and
bounds, and raise a ProtocolError with a code.
"""

from __future__ import annotations

from typing import Any, Generic, TypeAlias, TypeVar

import msgspec

from protocols.blob import BlobMessage
from protocols.client import BlobStreamMessage, JobStreamMessage
from protocols.errors import MALFORMED, ProtocolError
from protocols.forward import Accepted, Packet, Parcel, Refused, Undelivered
from protocols.gossip import Ask, Digest, Have, Listing, Records
from protocols.guard import GuardMessage
from protocols.job import JobMessage
from protocols.letter import LetterMessage
from protocols.link import Bye, Heartbeat, Hello, Instance

LinkMessage: TypeAlias = (
    Hello
    | Instance
    | Heartbeat
    | Bye
    | Packet
    | Accepted
    | Refused
    | Digest
    | Listing
    | Have
    | Ask
    | Records
)

T = TypeVar("T")


class Codec(Generic[T]):
    """Encodes and decodes one union of messages."""

    def __init__(self, union: Any) -> None:
        self._decoder: msgspec.msgpack.Decoder[T] = msgspec.msgpack.Decoder(union)
        self._encoder = msgspec.msgpack.Encoder()
        members = getattr(union, "__args__", (union,))
        self._tags = {member.__struct_config__.tag for member in members}

    def encode(self, message: T) -> bytes:
        return self._encoder.encode(message)

    def decode(self, data: bytes) -> T:
        """Raises ProtocolError: "bad-message" or "unknown-message"."""
        try:
            return self._decoder.decode(data)
        except MALFORMED as error:
            raise self._reason(data, error) from None

    def _reason(self, data: bytes, error: Exception) -> ProtocolError:
        try:
            raw = msgspec.msgpack.decode(data)
        except MALFORMED:
            return ProtocolError("bad-message", "a frame is not msgpack")
        tag = raw[0] if isinstance(raw, list) and raw else None
        if isinstance(tag, str) and tag not in self._tags:
            return ProtocolError("unknown-message", f"no message is called {tag[:32]!r} here")
        return ProtocolError("bad-message", f"a message is malformed: {error}")


LINK: Codec[LinkMessage] = Codec(LinkMessage)
JOB: Codec[JobMessage] = Codec(JobMessage)
GUARD: Codec[GuardMessage] = Codec(GuardMessage)
BLOB: Codec[BlobMessage] = Codec(BlobMessage)
LETTER: Codec[LetterMessage] = Codec(LetterMessage)
REPORT: Codec[Undelivered] = Codec(Undelivered)
PARCEL: Codec[Parcel] = Codec(Parcel)
JOB_STREAM: Codec[JobStreamMessage] = Codec(JobStreamMessage)
BLOB_STREAM: Codec[BlobStreamMessage] = Codec(BlobStreamMessage)
