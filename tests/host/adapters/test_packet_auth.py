"""Checks that two nodes derive a MAC key that no third node shares, without exchanging messages."""

import hashlib
import hmac

import pytest
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from hypothesis import given
from hypothesis import strategies as st
from nacl import bindings as sodium

from meshd.host.adapters.address import node_id_of, public_key_of
from meshd.host.adapters.identity import Identity
from meshd.host.adapters.packet_auth import PairwiseMac
from protocols.forward import MAC_BYTES
from protocols.types import NodeId

seeds = st.binary(min_size=32, max_size=32)


@pytest.mark.long
@given(seeds, seeds, st.binary(max_size=100))
def test_both_ends_compute_the_code_that_libsodium_does(
    seed: bytes, other_seed: bytes, message: bytes
) -> None:
    a = Identity.from_seed(seed)
    b = Identity.from_seed(other_seed)
    code = PairwiseMac(a).authenticate(b.node_id, message)
    assert code == PairwiseMac(b).authenticate(a.node_id, message)
    _, secret = sodium.crypto_sign_seed_keypair(seed)
    secret = sodium.crypto_sign_ed25519_sk_to_curve25519(secret)
    public_key = sodium.crypto_sign_ed25519_pk_to_curve25519(public_key_of(b.node_id))
    shared = sodium.crypto_scalarmult(secret, public_key)
    keys = HKDF(SHA256(), 64, None, b"meshd/packet/1\n").derive(shared)
    tag = sodium.crypto_aead_chacha20poly1305_ietf_encrypt(b"", message, bytes(12), keys[32:])
    assert code == hmac.new(keys[:32], tag, hashlib.sha256).digest()[:MAC_BYTES]


def test_each_pair_of_nodes_has_a_code_of_its_own() -> None:
    a, b, c = (Identity.from_seed(bytes([number]) * 32) for number in range(3))
    codes = {
        PairwiseMac(sender).authenticate(receiver.node_id, b"said")
        for sender, receiver in ((a, b), (a, c), (b, c))
    }
    assert len(codes) == 3


@pytest.mark.parametrize("y", [0, 1, 2**255 - 20, 2**255 - 19, 2**255 - 18])
def test_a_node_id_without_a_valid_key_authenticates_nothing(y: int) -> None:
    """Points of small order give every node the same secret (RFC 7748, 6.1)."""
    node = node_id_of(y.to_bytes(32, "little"))
    pairs = PairwiseMac(Identity.from_seed(bytes(32)))
    assert pairs.authenticate(node, b"said") == b""
    assert pairs.authenticate(NodeId("nobody"), b"said") == b""


def test_the_cache_of_keys_is_bounded() -> None:
    pairs = PairwiseMac(Identity.from_seed(bytes(32)), known_max=2)
    nodes = [Identity.from_seed(bytes([number]) * 32).node_id for number in range(1, 5)]
    first = [pairs.authenticate(node, b"said") for node in nodes]
    assert len(pairs) == 2
    assert [pairs.authenticate(node, b"said") for node in nodes] == first
