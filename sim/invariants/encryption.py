"""The invariant of end-to-end encryption: no relay can read what two encrypting nodes exchange."""

from __future__ import annotations

from contextlib import suppress

import msgspec

import protocols
from meshd.core import Started
from meshd.core.roster import decode_entry
from protocols.cipher import decrypt_packet, is_encrypted
from protocols.errors import ProtocolError
from protocols.features import V4, can_decrypt
from protocols.forward import Packet
from protocols.gossip import Records
from protocols.record import Presence, Record
from protocols.types import NodeId
from sim.engine.host import Host
from sim.invariants.invariant import Invariant, Step, require
from sim.invariants.tags import PACKET_TAGS, RECORDS_TAG

PUBLIC_PORTS = ("report", "lattice.zone")
"""The ports whose payloads the manual allows in plain text: loss reports and zones' loads."""

TELLING_BYTES = 8
"""Length from which a plain text is too long to occur in its ciphertext by chance."""

_ENCODED_FEATURE = msgspec.msgpack.encode(V4)
"""The bytes that occur in the presence of every node that decrypts."""


class PayloadSecrecy(Invariant):
    """Checks that a node which can encrypt sends no private payload that a relay could read.

    The only exception is a destination that has at some time signed a presence without encryption.
    """

    triggers = (Started, RECORDS_TAG, *PACKET_TAGS)

    def __post_init__(self) -> None:
        self._unencrypted: set[NodeId] = set()
        """The nodes that have not always advertised encryption."""

    def after_event(self, host: Host, step: Step) -> None:
        if host.cipher is None or not can_decrypt(host.config.features):
            self._unencrypted.add(host.id)
            return
        if isinstance(step.message, Records):
            for record in step.message.records:
                self._note_presence(record)
        for _, packet in step.sent:
            if isinstance(packet, Packet) and len(packet.hops) == 1:
                self._check_sent(host, packet)

    def _note_presence(self, record: Record) -> None:
        """Exempt the author of a presence without encryption, which a faulty node may sign."""
        if _ENCODED_FEATURE not in record.statement and b"presence" in record.statement:
            with suppress(ProtocolError):
                statement = decode_entry(record).statement
                if isinstance(statement.body, Presence):
                    self._unencrypted.add(statement.author)

    def _check_sent(self, host: Host, packet: Packet) -> None:
        if packet.destination in self._unencrypted:
            return
        plain = plain_text_of(packet, host)
        is_readable = not is_encrypted(packet) or (
            len(plain) >= TELLING_BYTES and plain in packet.payload
        )
        require(
            not is_readable or _is_public(packet.port, plain),
            "no relay sees a private payload in plain text",
            host.name,
            packet.id,
            packet.port,
        )


def plain_text_of(packet: Packet, end: Host) -> bytes:
    """Return the payload of a genuine packet as its source or destination, `end`, can read it."""
    if not is_encrypted(packet):
        return packet.payload
    opened = None if end.cipher is None else decrypt_packet(packet, end.cipher)
    require(opened is not None, "both ends of a packet can decrypt it", end.name, packet.id)
    assert opened is not None
    return opened.payload


def _is_public(port: str, payload: bytes) -> bool:
    if port == "parcel":
        parts = protocols.PARCEL.decode(payload).parts
        return all(_is_public(part.port, part.payload) for part in parts)
    return port in PUBLIC_PORTS or not payload
