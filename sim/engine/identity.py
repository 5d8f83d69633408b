"""Keys, signatures and operator certificates for simulated nodes.

Every key is derived from the run's seed and a name. Signatures are either real (Ed25519, about 100
us each) or modelled by a keyed hash (about 1 us). Modelled signatures are trivial to forge, which
is harmless because simulated nodes do not try.
"""

import hashlib
from collections.abc import Iterable
from functools import cache, lru_cache
from typing import Literal, TypeAlias

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from msgspec.structs import replace

from meshd.core.renewals import RenewalWanted
from meshd.core.trust.certificates import renewed, seal
from meshd.core.trust.operator_keys import OperatorKeys
from meshd.core.trust.policy import Operator, TrustPolicy
from meshd.host.adapters.address import node_id_of
from meshd.host.adapters.identity import Identity, SignatureCache
from meshd.host.adapters.packet_auth import PairwiseMac
from meshd.host.adapters.packet_cipher import PairwiseCipher
from protocols.certificate import ELEMENTS, Certificate, SignedCertificate, decode_certificate
from protocols.cipher import NONCE_BYTES, Cipher, Encrypted
from protocols.forward import MAC_BYTES, Authenticator
from protocols.record import Record, Signer, Verifier
from protocols.types import MINUTE, Duration, Instant, NodeId
from sim.engine.random_streams import random_stream

SignatureScheme: TypeAlias = Literal["modelled", "ed25519"]

NO_EXPIRY: Instant = 1 << 61
"""An expiry time so far in the future that no simulation reaches it."""

BACKDATE_NS = 5 * MINUTE
"""Time by which a renewal is backdated, as `meshd operator renew` does for clock skew."""

REISSUE_STEP = 1 << 24
"""Difference between the serial numbers of a node's certificates. It exceeds any host index."""


def key_seed(seed: int, name: str) -> bytes:
    """Derive the 32-byte Ed25519 private key of the named node from the run's seed."""
    return hashlib.blake2b(f"{seed}/{name}".encode(), digest_size=32).digest()


def node_id(seed: int, name: str) -> NodeId:
    """Return the libp2p peer id of the named node.

    The order of ids is the same under every driver, because it decides which end of a link dials
    and how ties are broken.
    """
    return node_id_from(key_seed(seed, name))


def node_id_from(key: bytes) -> NodeId:
    """Return the libp2p peer id of a 32-byte Ed25519 private key."""
    return node_id_of(Ed25519PrivateKey.from_private_bytes(key).public_key().public_bytes_raw())


def signer_of(scheme: SignatureScheme, seed: int, name: str, node: NodeId) -> Signer:
    """Return a function that signs messages as the named node."""
    if scheme == "modelled":
        return modelled_signer(node)
    return Identity.from_seed(key_seed(seed, name)).sign


def authenticator_of(scheme: SignatureScheme, seed: int, name: str, node: NodeId) -> Authenticator:
    """Return a function that computes the MACs of the named node's packets."""
    if scheme == "modelled":
        return modelled_authenticator(node)
    return PairwiseMac(Identity.from_seed(key_seed(seed, name))).authenticate


def cipher_of(scheme: SignatureScheme, seed: int, name: str, node: NodeId) -> Cipher:
    """Return the cipher of the named node's packets, whose nonces are the same in every run."""
    if scheme == "modelled":
        return ModelledCipher(node)
    nonces = random_stream(seed, name, "nonces")
    return PairwiseCipher(Identity.from_seed(key_seed(seed, name)), nonces.randbytes)


def verifier_of(scheme: SignatureScheme) -> Verifier:
    """Return a function that verifies signatures of this scheme; all nodes can share it."""
    return modelled_verifier() if scheme == "modelled" else SignatureCache().verify


class CertificateAuthorities:
    """Simulated operators that trust each other and certify the nodes in round-robin order.

    Operator number N owns the satellites named `sat-N-*`, regardless of which satellites the
    constellation has. With no operators, the mesh is open to any node.

    Args:
        ends: The time at which the nodes' first certificates expire.
    """

    def __init__(
        self, seed: int, scheme: SignatureScheme, count: int, ends: Instant = NO_EXPIRY
    ) -> None:
        self._ends = ends
        self._seed = seed
        self._scheme = scheme
        self.ids = tuple(node_id(seed, f"operator-{number}") for number in range(count))
        self._names = {key: f"operator-{number}" for number, key in enumerate(self.ids)}
        """The name from which each key is derived, including the keys that replace others."""
        self.keys = OperatorKeys()
        """The successions and retirements that the operators have signed."""
        self.latest: dict[NodeId, SignedCertificate] = {}
        """The last certificate that an action has issued for each node."""

    def new_key(self) -> NodeId:
        """Create a key that no operator has used yet, and return its id."""
        name = f"operator-key-{len(self._names)}"
        key = node_id(self._seed, name)
        self._names[key] = name
        return key

    def signer(self, key: NodeId) -> Signer:
        """Return the function that signs with a key of an operator."""
        return signer_of(self._scheme, self._seed, self._names[key], key)

    def present_key(self, key: NodeId) -> NodeId:
        """Return the key with which the operator of some key signs now."""
        return next(each for each in self.keys.of(key) if not self.keys.successors(each))

    def record(self, records: Iterable[Record]) -> None:
        """Add successions or retirements to `keys`."""
        self.keys = self.keys.extended(records, self.ids, verifier_of(self._scheme))

    def trust_policy(self, index: int, node: NodeId, site: str) -> TrustPolicy:
        """Return the trust policy of the host at `index`, including its node's certificate."""
        if not self.ids:
            return TrustPolicy()
        operators = tuple(
            Operator(operator, f"operator-{number}", (f"sat-{number}-*",))
            for number, operator in enumerate(self.ids)
        )
        return TrustPolicy(operators, (), self.certify(index, node, site, self._ends))

    def certify(
        self, index: int, node: NodeId, site: str, ends: Instant = NO_EXPIRY
    ) -> SignedCertificate:
        """Issue a node's certificate, signed by operator number `index % count`."""
        operator = self.ids[index % len(self.ids)]
        return self.seal(Certificate(node, operator, (ELEMENTS,), site, 0, ends, index + 1))

    def renewal(self, policy: TrustPolicy, now: Instant, lifetime_ns: Duration) -> RenewalWanted:
        """Sign a renewal for the node with this policy, and return the event for a station."""
        assert policy.certificate is not None
        first = decode_certificate(policy.certificate)
        begin = max(0, now - BACKDATE_NS)
        return RenewalWanted(self.seal(renewed(first, begin, now + lifetime_ns - begin)))

    def reissue(self, policy: TrustPolicy, now: Instant, lifetime_ns: Duration) -> RenewalWanted:
        """Sign a new certificate for the node with this policy, with its present site and roles."""
        plain = decode_certificate(self.renewal(policy, now, lifetime_ns).certificate)
        issued_at = max(now, (plain.issued_at or 0) + 1)
        serial = plain.serial + REISSUE_STEP
        return RenewalWanted(self.seal(replace(plain, serial=serial, issued_at=issued_at)))

    def seal(self, plain: Certificate) -> SignedCertificate:
        """Sign a certificate with the key that it names."""
        return seal(plain, self.signer(plain.operator))


def modelled_signer(author: NodeId) -> Signer:
    """Return a fast, insecure signer that hashes each message with the author's id as key."""

    def sign(message: bytes) -> bytes:
        return _keyed_hash(author, message)

    return sign


def modelled_verifier() -> Verifier:
    """Return a function that verifies the signatures made by `modelled_signer`."""

    def is_genuine(author: NodeId, message: bytes, signature: bytes) -> bool:
        return _keyed_hash(author, message) == signature

    return is_genuine


def modelled_authenticator(me: NodeId) -> Authenticator:
    """Return a fast, insecure MAC function that hashes a message with both nodes' ids."""

    def authenticate(node: NodeId, message: bytes) -> bytes:
        pair = f"{min(me, node)}{max(me, node)}".encode()
        return hashlib.blake2b(pair + message, digest_size=MAC_BYTES).digest()

    return authenticate


class ModelledCipher:
    """A fast, insecure `Cipher` without state, in which all nodes use one public key.

    A node that encrypts in another's name is still detected, because the associated data includes
    the id of the node that really encrypted.
    """

    def __init__(self, me: NodeId) -> None:
        self._me = me

    def encrypt(self, destination: NodeId, header: bytes, payload: bytes) -> Encrypted:
        nonce = hashlib.blake2b(header, digest_size=NONCE_BYTES).digest()
        return Encrypted(nonce, _shared_aead().encrypt(nonce, payload, header + self._me.encode()))

    def decrypt(
        self, source: NodeId, destination: NodeId, header: bytes, encrypted: Encrypted
    ) -> bytes | None:
        try:
            return _shared_aead().decrypt(*encrypted, header + source.encode())
        except InvalidTag:
            return None


@cache
def _shared_aead() -> AESGCM:
    return AESGCM(bytes(16))


def forget_signatures() -> None:
    """Empty the cache of modelled signatures, which all worlds of this process share."""
    _keyed_hash.cache_clear()


@lru_cache(1 << 14)
def _keyed_hash(author: NodeId, message: bytes) -> bytes:
    return hashlib.blake2b(message, key=author.encode()[:64], digest_size=32).digest()
