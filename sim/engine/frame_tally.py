"""Counts the frames that links carry, and their bytes, by what they are for."""

from typing import Literal, TypeAlias, get_args

import msgspec

from meshd.network.letters.outbox import LETTER_PORT
from protocols.blob import BLOB_PORT
from protocols.forward import Accepted, Packet, Refused, RoutedPacket
from protocols.link import Heartbeat
from protocols.service import SERVICE_CALL_PORT

FrameKind: TypeAlias = Literal["data", "signalling", "ack", "heartbeat"]
"""The purposes by which frames are counted. Each begins the names of two metrics."""

_DATA_PORTS = frozenset((BLOB_PORT, LETTER_PORT, SERVICE_CALL_PORT))
"""The ports whose packets are data even if they travel with the priority of control messages."""

_KINDS: dict[object, FrameKind] = {
    Accepted.__struct_config__.tag: "ack",
    Refused.__struct_config__.tag: "ack",
    Heartbeat.__struct_config__.tag: "heartbeat",
}
"""The kind of each message between neighbours that is not signalling, by its tag."""

_PACKET_TAGS = (Packet.__struct_config__.tag, RoutedPacket.__struct_config__.tag)
"""The tags of the messages that have a port."""


class _Head(msgspec.Struct, array_like=True, gc=False):
    """The first field of any frame."""

    tag: str


class _PacketHead(_Head):
    """The fields of a packet up to its port."""

    id: msgspec.Raw
    source: msgspec.Raw
    destination: msgspec.Raw
    port: str


_decode_head = msgspec.msgpack.Decoder(_Head).decode
_decode_packet_head = msgspec.msgpack.Decoder(_PacketHead).decode


def kind_of(frame: bytes, priority: int) -> FrameKind:
    """Return the purpose of a frame, without decoding its content."""
    if priority:
        return "data"
    try:
        tag = _decode_head(frame).tag
        if tag in _PACKET_TAGS and _decode_packet_head(frame).port in _DATA_PORTS:
            return "data"
    except msgspec.DecodeError, UnicodeDecodeError:  # A faulty node may send anything.
        return "signalling"
    return _KINDS.get(tag, "signalling")


class FrameTally:
    """The frames and bytes that all links have transmitted, including those that were lost."""

    def __init__(self) -> None:
        self._messages = dict.fromkeys(get_args(FrameKind), 0)
        self._bytes = dict.fromkeys(get_args(FrameKind), 0)
        self._omitted: set[FrameKind] = set()
        self._has_flows = False

    def add(self, kind: FrameKind, size_bytes: int, messages: int = 1) -> None:
        """Count one or more frames, which take `size_bytes` on the link in total."""
        self._messages[kind] += messages
        self._bytes[kind] += size_bytes

    def add_flow(self, size_bytes: int) -> None:
        """Count data that has moved as a flow, which has no frames and no acknowledgements."""
        self._bytes["data"] += size_bytes
        self._has_flows = True
        self.omit("ack")

    def omit(self, *kinds: FrameKind) -> None:
        """Report nothing about these kinds, because the run does not send all their frames."""
        self._omitted.update(kinds)

    def counters(self) -> dict[str, int]:
        """Return the totals that are complete, by the names of their metrics."""
        counters = {}
        for kind in (kind for kind in self._bytes if kind not in self._omitted):
            if not (kind == "data" and self._has_flows):
                counters[f"{kind}_messages"] = self._messages[kind]
            counters[f"{kind}_bytes"] = self._bytes[kind]
        return counters
