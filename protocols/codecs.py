"""The msgpack codecs of the wire protocol, one for each channel that carries messages."""

from typing import Any, TypeAlias

import msgspec

from protocols.appended import shortened
from protocols.blob import BlobMessage
from protocols.bounds import PACKET_TAIL_BYTES_MAX, PAYLOAD_BYTES_MAX, ROUTED_HEADER_BYTES_MAX
from protocols.children import ChildMessage
from protocols.client import BlobStreamMessage, JobStreamMessage
from protocols.errors import MALFORMED, BrokenProtocol, ProtocolError
from protocols.files import FileChanges, FileMessage
from protocols.forward import (
    Accepted,
    Backlog,
    ExtendedPacket,
    Packet,
    Parcel,
    Refused,
    RoutedPacket,
    RuleValue,
    Undelivered,
    is_run,
    payload_bytes_max,
)
from protocols.frame import FRAME_BYTES_MAX
from protocols.gossip import Ask, Digest, Have, Listing, Records
from protocols.guard import GuardMessage
from protocols.health import HealthNotice
from protocols.job import JobMessage
from protocols.letter import LetterMessage
from protocols.link import Bye, Heartbeat, Hello, Instance
from protocols.recovery import RecoveryMessage
from protocols.renewal import RenewalMessage
from protocols.resident import ResidentMessage
from protocols.service import ServiceMessage
from protocols.standing import StandingMessage
from protocols.zones import ZoneMessage

LinkMessage: TypeAlias = (
    Hello
    | Instance
    | Heartbeat
    | Bye
    | Packet
    | RoutedPacket
    | Accepted
    | Refused
    | RuleValue
    | Digest
    | Listing
    | Have
    | Ask
    | Records
)
"""Any message that two neighbours exchange directly over their link."""


class Codec[T]:
    """A msgpack encoder and validating decoder for one set of message types.

    Args:
        union: The message type, or a union of message types with distinct tags.
    """

    def __init__(self, union: Any) -> None:
        self._decoder: msgspec.msgpack.Decoder[T] = msgspec.msgpack.Decoder(union)
        self._encoder = msgspec.msgpack.Encoder()
        members = getattr(union, "__args__", (union,))
        self._tags = {member.__struct_config__.tag for member in members}

    def encode(self, message: T) -> bytes:
        """Encode a message as msgpack, omitting optional trailing fields that are None."""
        return self._encoder.encode(shortened(message))

    def decode(self, data: bytes) -> T:
        """Decode one message, and check the types and bounds of its fields.

        Raises:
            BrokenProtocol: "bad-message" if the data is not a msgpack array that starts with a tag.
            ProtocolError: "unknown-message" if the tag is not one of this codec's, or "bad-message"
                if a field is invalid.
        """
        try:
            return self._decoder.decode(data)
        except MALFORMED as error:
            raise self._reason(data, error) from None

    def _reason(self, data: bytes, error: Exception) -> ProtocolError:
        """Work out why `data` could not be decoded, and return the error to raise."""
        try:
            raw = msgspec.msgpack.decode(data)
        except MALFORMED:
            return BrokenProtocol("bad-message", "a frame is not msgpack")
        tag = raw[0] if isinstance(raw, list) and raw else None
        if not isinstance(tag, str):
            message = "the message is not an array that starts with a tag"
            return BrokenProtocol("bad-message", message)
        if tag not in self._tags:
            return ProtocolError(
                "unknown-message", f"no message type has the tag {tag[:32]!r} here"
            )
        return ProtocolError("bad-message", f"a message is malformed: {error}")


class LinkCodec(Codec[LinkMessage]):
    """The codec for link messages, which preserves unknown trailing fields of packets.

    A packet with such fields is decoded as an `ExtendedPacket`. A relay can thus forward the fields
    that a later release has added without understanding them.
    """

    def encode(self, message: LinkMessage) -> bytes:
        if type(message) is Accepted and message.reply is None:  # `shortened` is much slower
            return self._encoder.encode((_ACCEPTED_TAG, message.packet, message.hop))
        if type(message) in (Hello, Bye, Records):
            return super().encode(message)
        if type(message) is not ExtendedPacket:
            return self._encoder.encode(message)
        *known, tail = msgspec.structs.astuple(message)
        return self._encoder.encode((Packet.__struct_config__.tag, *known, *tail))

    def decode(self, data: bytes) -> LinkMessage:
        try:
            message = self._decoder.decode(data)
        except MALFORMED as error:
            if len(data) > FRAME_BYTES_MAX:  # `_reason` could take many times the frame's memory.
                raise _no_run(len(data)) from None
            raise self._reason(data, error) from None
        if len(data) > PAYLOAD_BYTES_MAX:
            _check_size(message, len(data))
        if type(message) is RoutedPacket and (
            len(data) - len(message.payload) > ROUTED_HEADER_BYTES_MAX
        ):
            reason = f"a packet has a header of more than {ROUTED_HEADER_BYTES_MAX} bytes"
            raise ProtocolError("bad-message", reason)
        if data[0] <= _ARRAY_OF_15 or type(message) is not Packet:
            return message
        known = msgspec.structs.astuple(message)
        tail = _items(data)[1 + len(known) :]
        if sum(map(len, tail)) > PACKET_TAIL_BYTES_MAX:
            reason = f"a packet has more than {PACKET_TAIL_BYTES_MAX} bytes of unknown fields"
            raise ProtocolError("bad-message", reason)
        return ExtendedPacket(*known, tail=tuple(item.copy() for item in tail))


def _check_size(message: LinkMessage, frame_bytes: int) -> None:
    """Hold everything but a run of a blob's pieces to the ordinary limits of frames and payloads.

    Raises:
        BrokenProtocol: "bad-message" if the frame is too large.
        ProtocolError: "bad-message" if only the payload is too large.
    """
    if isinstance(message, Packet) and is_run(message):
        if payload_bytes_max(message) > PAYLOAD_BYTES_MAX:
            frame_bytes -= len(message.payload)
        elif frame_bytes <= FRAME_BYTES_MAX:
            reason = f"a packet has a payload of more than {PAYLOAD_BYTES_MAX} bytes"
            raise ProtocolError("bad-message", reason)
    if frame_bytes > FRAME_BYTES_MAX:
        raise _no_run(frame_bytes)


def _no_run(frame_bytes: int) -> BrokenProtocol:
    reason = f"a frame of {frame_bytes} bytes is not a run; at most {FRAME_BYTES_MAX} are taken"
    return BrokenProtocol("bad-message", reason)


_ACCEPTED_TAG = Accepted.__struct_config__.tag
"""The tag with which an encoded `Accepted` begins."""

_ARRAY_OF_15 = 0x9F
"""The msgpack header byte of a 15-item array, which is a `Packet` with no extra fields.

Longer arrays start with a higher byte, so one comparison detects extra fields.
"""

_items = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode
"""Splits a msgpack array into its items, each left undecoded."""

LINK = LinkCodec(LinkMessage)
"""The codec for the frames on a link between two neighbours."""


class _FileCodec(Codec[FileMessage]):
    """A codec that also omits the optional last field of each file in a list of changes."""

    def encode(self, message: FileMessage) -> bytes:
        if isinstance(message, FileChanges):
            message = msgspec.structs.replace(message, added=tuple(map(shortened, message.added)))
        return super().encode(message)


JOB: Codec[JobMessage] = Codec(JobMessage)
"""The codec for payloads on packet port "job", which place shards and deliver results."""

GUARD: Codec[GuardMessage] = Codec(GuardMessage)
"""The codec for payloads on packet port "guard", which replicate jobs with Raft."""

BLOB: Codec[BlobMessage] = Codec(BlobMessage)
"""The codec for payloads on packet port "blob", which transfer blobs between nodes."""

LETTER: Codec[LetterMessage] = Codec(LetterMessage)
"""The codec for payloads on packet port "letter": letters and their receipts."""

FILE: Codec[FileMessage] = _FileCodec(FileMessage)
"""The codec for payloads on packet port "file.list", which list the files of a node."""

ZONE: Codec[ZoneMessage] = Codec(ZoneMessage)
"""The codec for payloads on packet port "lattice.zone": roll calls and what they find."""

CHILD: Codec[ChildMessage] = Codec(ChildMessage)
"""The codec for payloads on packet port "lattice.child", which start and poll child jobs."""

STANDING: Codec[StandingMessage] = Codec(StandingMessage)
"""The codec for payloads on the packet ports "standing.order" and "standing.outcome"."""

RESIDENT: Codec[ResidentMessage] = Codec(ResidentMessage)
"""The codec for payloads on the packet port "node.resident"."""

HEALTH: Codec[HealthNotice] = Codec(HealthNotice)
"""The codec for payloads on packet port "lattice.health", which report a node's problems."""

RECOVERY: Codec[RecoveryMessage] = Codec(RecoveryMessage)
"""The codec of the messages with which a restored node asks about its jobs."""

SERVICE_CALLS: Codec[ServiceMessage] = Codec(ServiceMessage)
"""The codec for payloads on packet port "service.call", which reach a service's guardians."""

RENEWAL: Codec[RenewalMessage] = Codec(RenewalMessage)
"""The codec for payloads on packet port "node.certificate", which renew certificates."""

REPORT: Codec[Undelivered | Backlog] = Codec(Undelivered | Backlog)
"""The codec for payloads on packet port "report", which report undeliverable packets."""

PARCEL: Codec[Parcel] = Codec(Parcel)
"""The codec for payloads on packet port "parcel", which batch several small payloads."""

JOB_STREAM: Codec[JobStreamMessage] = Codec(JobStreamMessage)
"""The codec for the libp2p stream on which a client submits or queries a job."""

BLOB_STREAM: Codec[BlobStreamMessage] = Codec(BlobStreamMessage)
"""The codec for the libp2p stream on which a client uploads or downloads a blob."""
