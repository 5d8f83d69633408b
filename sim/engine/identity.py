"""Identities of simulated nodes: keys, signatures, and the operators that certify them.

All follow from the seed and a name. Signatures are real ones (Ed25519, about 100 us each) or
modelled by a keyed hash (1 us), which anybody could forge and the simulator's nodes do not.
"""

from __future__ import annotations

import hashlib
from functools import lru_cache
from typing import Literal, TypeAlias

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from meshd.adapters.address import node_id_of
from meshd.adapters.identity import Identity, SignatureCache
from meshd.adapters.packet_auth import PairwiseMac
from meshd.trust.certificates import seal
from meshd.trust.policy import Operator, TrustPolicy
from protocols.certificate import ELEMENTS, Certificate, SignedCertificate
from protocols.forward import MAC_BYTES, Authenticator
from protocols.record import Signer, Verifier
from protocols.types import Instant, NodeId

SignatureScheme: TypeAlias = Literal["modelled", "ed25519"]

NO_EXPIRY: Instant = 1 << 61


def key_seed(seed: int, name: str) -> bytes:
    """The 32 secret bytes of a node's Ed25519 key."""
    return hashlib.blake2b(f"{seed}/{name}".encode(), digest_size=32).digest()


def node_id(seed: int, name: str) -> NodeId:
    """The peer id of that key under every driver, as dial roles and ties depend on it."""
    key = Ed25519PrivateKey.from_private_bytes(key_seed(seed, name))
    return node_id_of(key.public_key().public_bytes_raw())


def signer_of(scheme: SignatureScheme, seed: int, name: str, node: NodeId) -> Signer:
    """Signs as the node of this name."""
    if scheme == "modelled":
        return modelled_signer(node)
    return Identity.from_seed(key_seed(seed, name)).sign


def authenticator_of(scheme: SignatureScheme, seed: int, name: str, node: NodeId) -> Authenticator:
    """Authenticates the packets of the node of this name."""
    if scheme == "modelled":
        return modelled_authenticator(node)
    return PairwiseMac(Identity.from_seed(key_seed(seed, name))).authenticate


def verifier_of(scheme: SignatureScheme) -> Verifier:
    """Verifies what `signer_of` signs; one serves all nodes."""
    return modelled_verifier() if scheme == "modelled" else SignatureCache().verify


class CertificateAuthorities:
    """Operators that trust each other and certify the nodes in turn. Without any: an open mesh.

    The operator number 2 flies the satellites `sat-2-*`, whichever others are in the sky.
    """

    def __init__(self, seed: int, scheme: SignatureScheme, count: int) -> None:
        self._seed = seed
        self._scheme = scheme
        self.ids = tuple(node_id(seed, f"operator-{number}") for number in range(count))

    def trust_policy(self, index: int, node: NodeId, site: str) -> TrustPolicy:
        if not self.ids:
            return TrustPolicy()
        operators = tuple(
            Operator(operator, f"operator-{number}", (f"sat-{number}-*",))
            for number, operator in enumerate(self.ids)
        )
        return TrustPolicy(operators, (), self.certify(index, node, site))

    def certify(
        self, index: int, node: NodeId, site: str, ends: Instant = NO_EXPIRY
    ) -> SignedCertificate:
        """A certificate by the operator whose turn this index is."""
        number = index % len(self.ids)
        operator = self.ids[number]
        plain = Certificate(node, operator, (ELEMENTS,), site, 0, ends, index + 1)
        return seal(plain, signer_of(self._scheme, self._seed, f"operator-{number}", operator))


def modelled_signer(author: NodeId) -> Signer:
    def sign(message: bytes) -> bytes:
        return _keyed_hash(author, message)

    return sign


def modelled_verifier() -> Verifier:
    def is_genuine(author: NodeId, message: bytes, signature: bytes) -> bool:
        return _keyed_hash(author, message) == signature

    return is_genuine


def modelled_authenticator(me: NodeId) -> Authenticator:
    def authenticate(node: NodeId, message: bytes) -> bytes:
        pair = f"{min(me, node)}{max(me, node)}".encode()
        return hashlib.blake2b(pair + message, digest_size=MAC_BYTES).digest()

    return authenticate


@lru_cache(1 << 14)
def _keyed_hash(author: NodeId, message: bytes) -> bytes:
    return hashlib.blake2b(message, key=author.encode()[:64], digest_size=32).digest()
