"""The policy of end-to-end encryption: which packets are encrypted, and which may be plain text.

A node never sends or accepts a private payload in plain text, whatever another node advertises.
"""

from contextlib import suppress
from enum import Enum, auto

import protocols
from meshd.cluster.cluster import Cluster
from meshd.network.forwarding.batching import PARCEL_PORT
from meshd.network.forwarding.echo import PING_PORT, PONG_PORT
from meshd.routing.router import Router
from protocols.cipher import Cipher, decrypt_packet, encrypt_packet, is_encrypted
from protocols.errors import ProtocolError
from protocols.features import can_decrypt
from protocols.forward import REPORT_PORT, Authenticator, Packet, addressed_site
from protocols.zones import ZONE_PORT


class Protection(Enum):
    """The way in which a source treats the payload of a new packet."""

    ENCRYPTED = auto()
    """The payload is encrypted for a node that is known to decrypt."""
    ENCRYPTED_BLINDLY = auto()
    """The payload is encrypted for a node whose presence is unknown, and should be looked up."""
    PLAIN = auto()
    """The payload is authenticated, but not encrypted."""
    NEEDS_NODE = auto()
    """The payload is for a site address, and waits until the node at that site is known."""
    REFUSED = auto()
    """The payload is not sent, because its destination cannot decrypt."""

    @property
    def encrypts(self) -> bool:
        return self is Protection.ENCRYPTED or self is Protection.ENCRYPTED_BLINDLY


class Encryption:
    """Protects the packets that a node sends, and verifies and decrypts those that it receives.

    Args:
        cipher: The node's cipher. Only a simulated or replayed node may have none.
    """

    def __init__(
        self,
        router: Router,
        cluster: Cluster,
        authenticator: Authenticator,
        cipher: Cipher | None = None,
    ) -> None:
        self._router = router
        self._cluster = cluster
        self._authenticator = authenticator
        self._cipher = cipher

    def choose(self, packet: Packet) -> Protection:
        """Decide how to protect a packet that this node is about to send."""
        member = self._cluster.directory.members.get(packet.destination)
        if self._cipher is None or (member and not can_decrypt(member.presence.features)):
            return Protection.REFUSED if self.refuses(packet) else Protection.PLAIN
        if member is not None:
            return Protection.ENCRYPTED
        if is_public(packet.port, packet.payload):
            return Protection.PLAIN
        site = addressed_site(packet.destination)
        is_site = site is not None and site == self._cluster.directory.site(packet.destination)
        return Protection.NEEDS_NODE if is_site else Protection.ENCRYPTED_BLINDLY

    def seal(self, packet: Packet, protection: Protection) -> Packet | None:
        """Complete and protect a new packet. Return None if its destination has no valid key."""
        packet = self._router.complete_header(packet)
        if not protection.encrypts:
            return self._router.seal(packet, self._authenticator)
        assert self._cipher is not None
        return encrypt_packet(packet, self._cipher)

    def open(self, packet: Packet) -> Packet | None:
        """Return a packet to or from this node in plain text, or None if it is forged."""
        if not is_encrypted(packet) or self._cipher is None:
            return packet if self._router.is_genuine(packet, self._authenticator) else None
        return decrypt_packet(packet, self._cipher)

    def refuses(self, packet: Packet) -> bool:
        """Return whether a packet has a private payload in plain text."""
        return (
            self._cipher is not None
            and not is_encrypted(packet)
            and not is_public(packet.port, packet.payload)
        )


def is_public(port: str, payload: bytes) -> bool:
    """Return whether a payload holds nothing that headers and gossip do not tell relays anyway.

    Such payloads are loss reports, the empty pings and pongs of lookups, and the load reports of a
    lattice's zones. A mesh needs them to find its nodes, so they may always be plain text.
    """
    if port != PARCEL_PORT:
        return _is_public_part(port, payload)
    with suppress(ProtocolError):
        parts = protocols.PARCEL.decode(payload).parts
        return all(_is_public_part(part.port, part.payload) for part in parts)
    return False


def _is_public_part(port: str, payload: bytes) -> bool:
    return port in (REPORT_PORT, ZONE_PORT) or (port in (PING_PORT, PONG_PORT) and not payload)
