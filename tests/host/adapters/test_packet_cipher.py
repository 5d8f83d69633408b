"""Tests of the cipher of real daemons. The protocol page's vector fixes its exact construction."""

import random

import pytest

from meshd.host.adapters.address import node_id_of
from meshd.host.adapters.identity import Identity
from meshd.host.adapters.packet_cipher import PairwiseCipher
from protocols.cipher import Encrypted
from protocols.types import NodeId

A, B, C = (Identity.from_seed(bytes([number]) * 32) for number in range(3))
HEADER = b"header"
SECRET = b"attack at dawn"


def from_a_to_b() -> Encrypted:
    encrypted = PairwiseCipher(A).encrypt(B.node_id, HEADER, SECRET)
    assert encrypted is not None and SECRET not in encrypted.ciphertext
    return encrypted


def test_only_the_two_ends_can_decrypt() -> None:
    encrypted = from_a_to_b()
    read = [PairwiseCipher(me).decrypt(A.node_id, B.node_id, HEADER, encrypted) for me in (A, B, C)]
    assert read == [SECRET, SECRET, None]
    assert PairwiseCipher(C).decrypt(A.node_id, C.node_id, HEADER, encrypted) is None


def test_each_direction_has_its_own_key() -> None:
    assert PairwiseCipher(A).decrypt(B.node_id, A.node_id, HEADER, from_a_to_b()) is None


def test_no_changed_byte_goes_unnoticed() -> None:
    whole = b"".join((HEADER, *from_a_to_b()))
    cipher = PairwiseCipher(B)
    for at in range(len(whole)):
        changed = whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1 :]
        encrypted = Encrypted(changed[6:21], changed[21:])
        assert cipher.decrypt(A.node_id, B.node_id, changed[:6], encrypted) is None
    assert cipher.decrypt(A.node_id, B.node_id, HEADER, Encrypted(whole[6:21], b"")) is None


def test_a_restart_with_the_same_key_seed_and_packet_repeats_no_nonce(
    request: pytest.FixtureRequest,
) -> None:
    state = random.getstate()
    request.addfinalizer(lambda: random.setstate(state))
    results = []
    for _ in range(50):
        random.seed(1)
        results.append(from_a_to_b())
    assert len({each.nonce for each in results}) == len({each.ciphertext for each in results}) == 50


@pytest.mark.parametrize("node", ["@12", "x", node_id_of(bytes(32)), node_id_of(b"\1" + bytes(31))])
def test_an_id_without_a_usable_key_gets_nothing(node: NodeId) -> None:
    cipher = PairwiseCipher(B)
    assert cipher.encrypt(node, HEADER, SECRET) is None
    assert cipher.decrypt(node, B.node_id, HEADER, from_a_to_b()) is None


def test_the_cache_of_keys_is_bounded() -> None:
    cipher = PairwiseCipher(B, known_max=1)
    for other in (A, C):
        cipher.encrypt(other.node_id, HEADER, SECRET)
    assert len(cipher) == 1
    assert cipher.decrypt(A.node_id, B.node_id, HEADER, from_a_to_b()) == SECRET
