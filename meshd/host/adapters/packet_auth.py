"""Authenticates packets end to end with a MAC whose key comes from static Diffie-Hellman.

A node id contains the node's public key, so any two nodes derive a shared key without a handshake.
"""

import hashlib
import hmac
from collections import OrderedDict
from typing import NamedTuple

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from cryptography.hazmat.primitives.ciphers.aead import ChaCha20Poly1305
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from meshd.host.adapters.address import public_key_of
from meshd.host.adapters.identity import Identity
from protocols.errors import InputError
from protocols.forward import DOMAIN, MAC_BYTES
from protocols.types import NodeId

_P = 2**255 - 19
"""The prime modulus of Curve25519 (RFC 7748, section 4.1)."""


_NONCE = bytes(12)
"""The fixed Poly1305 nonce. Reusing it is safe because `PairwiseMac` never reveals the tags."""


class _PairKey(NamedTuple):
    """The two symmetric keys that this node shares with one other node."""

    mac: bytes
    """The key for HMAC-SHA-256, which turns the Poly1305 tag into the MAC that is sent."""
    tag: ChaCha20Poly1305
    """The keyed cipher that computes the Poly1305 tag of a message."""


class KeyAgreement:
    """The X25519 exchange between this node's Ed25519 key and the key in another node's id."""

    def __init__(self, identity: Identity) -> None:
        # The secret scalar of an Ed25519 key is the first half of this hash (RFC 8032, 5.1.5).
        secret = hashlib.sha512(identity.seed()).digest()[:32]
        self._secret = X25519PrivateKey.from_private_bytes(secret)

    def secret_with(self, node: NodeId) -> bytes | None:
        """Return the secret that is shared with a node, or None if its id holds no valid key."""
        try:
            return self._secret.exchange(X25519PublicKey.from_public_bytes(_montgomery(node)))
        except InputError, ValueError:  # no key in the id, or a point of small order
            return None


class PairwiseMac:
    """A calculator of message authentication codes (MACs) between this node and any other node.

    The shared key of two nodes comes from an X25519 exchange between their converted Ed25519 keys.
    This takes about 80 microseconds, and up to `known_max` keys are cached.

    A message is first hashed with Poly1305, which is ten times as fast as SHA-256, and the MAC is
    the HMAC-SHA-256 of that tag. This is a universal hash followed by a pseudorandom function
    (Carter and Wegman, 1981). It needs no nonce, because the Poly1305 tag stays secret.
    """

    def __init__(self, identity: Identity, known_max: int = 4_096) -> None:
        self.known_max = known_max
        self._agreement = KeyAgreement(identity)
        self._keys: OrderedDict[NodeId, _PairKey] = OrderedDict()

    def __len__(self) -> int:
        return len(self._keys)

    def authenticate(self, node: NodeId, message: bytes) -> bytes:
        """Return the MAC of a message to or from `node`, or b"" if its id holds no valid key."""
        key = self._keys.get(node)
        if key is None:
            key = self._derive_key(node)
        if key is None:
            return b""
        return hmac.digest(key.mac, key.tag.encrypt(_NONCE, b"", message), "sha256")[:MAC_BYTES]

    def _derive_key(self, node: NodeId) -> _PairKey | None:
        shared = self._agreement.secret_with(node)
        if shared is None:
            return None
        derived = HKDF(SHA256(), 64, salt=None, info=DOMAIN).derive(shared)
        key = self._keys[node] = _PairKey(derived[:32], ChaCha20Poly1305(derived[32:]))
        if len(self._keys) > self.known_max:
            self._keys.popitem(last=False)
        return key


def _montgomery(node: NodeId) -> bytes:
    """Convert the Ed25519 key in a node id to X25519, by u = (1 + y) / (1 - y) (RFC 7748, 4.1)."""
    y = int.from_bytes(public_key_of(node), "little") & (2**255 - 1)
    return ((1 + y) * pow(1 - y, -1, _P) % _P).to_bytes(32, "little")
