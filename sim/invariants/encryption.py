"""The invariant of end-to-end encryption: no relay can read what a node sends."""

import protocols
from protocols.cipher import decrypt_packet, is_encrypted
from protocols.features import can_decrypt
from protocols.forward import Packet
from sim.engine.host import Host
from sim.invariants.invariant import Invariant, Step, require
from sim.invariants.tags import PACKET_TAGS

PUBLIC_PORTS = ("report", "lattice.zone")
"""The ports whose payloads the manual allows in plain text: loss reports and zones' loads."""

TELLING_BYTES = 8
"""Length from which a plain text is too long to occur in its ciphertext by chance."""


class PayloadSecrecy(Invariant):
    """Checks that a node which can encrypt sends no private payload that a relay could read."""

    triggers = PACKET_TAGS

    def after_event(self, host: Host, step: Step) -> None:
        if host.cipher is None or not can_decrypt(host.config.features):
            return
        for _, packet in step.sent:
            if isinstance(packet, Packet) and len(packet.hops) == 1:
                self._check_sent(host, packet)

    def _check_sent(self, host: Host, packet: Packet) -> None:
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
