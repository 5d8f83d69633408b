"""Encrypts packet payloads end to end with AES-256-GCM, under keys from static Diffie-Hellman."""

import hmac
import os
from collections import OrderedDict
from collections.abc import Callable

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from meshd.host.adapters.identity import Identity
from meshd.host.adapters.packet_auth import KeyAgreement
from protocols.cipher import KEY_LABEL, NONCE_BYTES, Encrypted
from protocols.types import NodeId

_IV_BYTES = 12
"""Length of the initialisation vector of AES-GCM, which is the start of a packet's nonce."""


class PairwiseCipher:
    """The `Cipher` between this node and any other node.

    Each direction between two nodes has its own key. These keys last as long as the nodes do, and
    AES-GCM allows only 2^32 random nonces for one key (NIST SP 800-38D, section 8.3). Each packet
    is therefore encrypted with a key of its own, which is derived from its 120-bit nonce.

    Args:
        random_bytes: The source of nonces. The operating system's keeps no state that a restart or
            a restored backup could repeat, so only a simulation may replace it.
        known_max: Maximum number of nodes whose keys are cached.
    """

    def __init__(
        self,
        identity: Identity,
        random_bytes: Callable[[int], bytes] = os.urandom,
        known_max: int = 4_096,
    ) -> None:
        self.known_max = known_max
        self._me = identity.node_id
        self._agreement = KeyAgreement(identity)
        self._random_bytes = random_bytes
        self._keys: OrderedDict[NodeId, tuple[bytes, bytes]] = OrderedDict()
        """The key for packets to each node, and the key for packets from it."""

    def __len__(self) -> int:
        return len(self._keys)

    def encrypt(self, destination: NodeId, header: bytes, payload: bytes) -> Encrypted | None:
        """Encrypt a payload for another node, or return None if its id holds no valid key."""
        key = self._key(self._me, destination)
        if key is None:
            return None
        nonce = self._random_bytes(NONCE_BYTES)
        return Encrypted(nonce, _aead(key, nonce).encrypt(nonce[:_IV_BYTES], payload, header))

    def decrypt(
        self, source: NodeId, destination: NodeId, header: bytes, encrypted: Encrypted
    ) -> bytes | None:
        """Decrypt a payload to or from this node, or return None if it is not authentic."""
        key = self._key(source, destination)
        if key is None:
            return None
        nonce, ciphertext = encrypted
        try:
            return _aead(key, nonce).decrypt(nonce[:_IV_BYTES], ciphertext, header)
        except InvalidTag:
            return None

    def _key(self, source: NodeId, destination: NodeId) -> bytes | None:
        """Return the key of one direction, or None if this node cannot derive it."""
        if self._me not in (source, destination):
            return None
        other = destination if source == self._me else source
        keys = self._keys.get(other) or self._derive_keys(other)
        return None if keys is None else keys[source != self._me]

    def _derive_keys(self, other: NodeId) -> tuple[bytes, bytes] | None:
        secret = self._agreement.secret_with(other)
        if secret is None:
            return None
        keys = _direction_key(secret, self._me, other), _direction_key(secret, other, self._me)
        self._keys[other] = keys
        if len(self._keys) > self.known_max:
            self._keys.popitem(last=False)
        return keys


def _direction_key(secret: bytes, source: NodeId, destination: NodeId) -> bytes:
    label = KEY_LABEL + f"{source}\n{destination}".encode()
    return HKDF(SHA256(), 32, salt=None, info=label).derive(secret)


def _aead(key: bytes, nonce: bytes) -> AESGCM:
    """Return the AEAD for the one packet that has this nonce."""
    return AESGCM(hmac.digest(key, nonce, "sha256"))
