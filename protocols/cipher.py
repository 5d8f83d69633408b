"""End-to-end encryption of packet payloads, with an AEAD whose associated data is the header.

An encrypted packet has the same fields as any other, so relays of every release forward it. Its
`payload` holds the ciphertext and its tag, and its `mac` holds the nonce. A nonce is shorter than a
MAC, so a destination that cannot decrypt always rejects the packet instead of delivering it.
"""

from typing import NamedTuple, Protocol

from msgspec.structs import replace

from protocols.forward import MAC_BYTES, Packet, covered_header
from protocols.types import NodeId

KEY_LABEL = b"meshd/payload/1\n"
"""The label with which encryption keys are derived, which separates them from the MAC's keys."""

ENCRYPTION_REQUIRED = "encryption-required"
"""Error code of a payload that would have been plain text, because one end cannot encrypt."""

NONCE_BYTES = MAC_BYTES - 1
"""Length of a packet's random nonce. A `mac` of this length marks the packet as encrypted."""


class Encrypted(NamedTuple):
    """The result of encrypting one payload."""

    nonce: bytes
    ciphertext: bytes
    """The encrypted payload, followed by its authentication tag."""


class Cipher(Protocol):
    """One node's AEAD. Like a `Signer`, it is passed in so that a simulation can replace it.

    The cipher chooses the nonces, because a node's own random numbers repeat with their seed.
    """

    def encrypt(self, destination: NodeId, header: bytes, payload: bytes) -> Encrypted | None:
        """Encrypt a payload for another node, or return None if its id holds no valid key."""
        ...

    def decrypt(
        self, source: NodeId, destination: NodeId, header: bytes, encrypted: Encrypted
    ) -> bytes | None:
        """Decrypt a payload to or from this node, or return None if it is not authentic."""
        ...


def is_encrypted(packet: Packet) -> bool:
    """Return whether a packet claims to have been encrypted by its source."""
    return len(packet.mac) == NONCE_BYTES


def encrypt_packet(packet: Packet, cipher: Cipher) -> Packet | None:
    """Return a packet with its payload encrypted, or None if its destination has no valid key."""
    result = cipher.encrypt(packet.destination, covered_header(packet), packet.payload)
    return None if result is None else replace(packet, payload=result.ciphertext, mac=result.nonce)


def decrypt_packet(packet: Packet, cipher: Cipher) -> Packet | None:
    """Return an encrypted packet with its payload in plain text, or None if it is not authentic."""
    encrypted = Encrypted(packet.mac, packet.payload)
    payload = cipher.decrypt(packet.source, packet.destination, covered_header(packet), encrypted)
    return None if payload is None else replace(packet, payload=payload)
