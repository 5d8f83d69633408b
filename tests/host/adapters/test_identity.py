"""Checks node ids, key files, signatures and the parsing of addresses."""

import subprocess
import sys
from pathlib import Path

import multibase
import pytest
from cryptography.hazmat.primitives.asymmetric.ec import SECP256R1, generate_private_key
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat
from hypothesis import given
from hypothesis import strategies as st
from libp2p.crypto.ed25519 import create_new_key_pair
from libp2p.peer.id import ID

from meshd.host.adapters.address import node_id_of, public_key_of, split_address, validate_address
from meshd.host.adapters.identity import Identity, SignatureCache, load_or_create, verify
from protocols.errors import InputError, MeshError
from protocols.types import NodeId

ALICE = Identity.from_seed(b"a" * 32)
"""The identity that signs the messages in these tests."""

BOB = Identity.from_seed(b"b" * 32)
"""A second identity, which has signed nothing."""


@pytest.mark.long
@given(st.binary(min_size=32, max_size=32))
def test_node_id_against_libp2p(seed: bytes) -> None:
    peer_id = ID.from_pubkey(create_new_key_pair(seed or None).public_key).to_base58()
    assert Identity.from_seed(seed).node_id == peer_id


@given(st.binary(min_size=32, max_size=32))
def test_node_id_contains_its_key(key: bytes) -> None:
    assert public_key_of(node_id_of(key)) == key


@pytest.mark.parametrize("text", ["", "1", "Qm", "12D3KooW", "0OIl", str(ALICE.node_id) + "1", "é"])
def test_a_malformed_node_id_is_refused(text: str) -> None:
    with pytest.raises(InputError, match="12D3KooW") as refused:
        public_key_of(text)
    assert refused.value.code == "bad-node-id"


def test_a_key_is_created_once_and_stays_private(tmp_path: Path) -> None:
    path = tmp_path / "home" / "key.pem"
    first = load_or_create(path)
    assert load_or_create(path).node_id == first.node_id
    assert path.stat().st_mode & 0o777 == 0o600
    assert [entry.name for entry in path.parent.iterdir()] == ["key.pem"]
    assert first.seed().hex() not in repr(first)


def test_two_processes_that_start_at_once_get_one_key(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "key.pem"
    winner = load_or_create(path)
    # Simulate a process that checked for the file before the other process created it.
    monkeypatch.setattr(Path, "exists", lambda self: False)
    assert load_or_create(path).node_id == winner.node_id


@pytest.mark.parametrize("mode", [0o644, 0o640, 0o620, 0o602])
def test_a_key_open_to_others_is_refused(tmp_path: Path, mode: int) -> None:
    path = tmp_path / "key.pem"
    load_or_create(path)
    path.chmod(mode)
    with pytest.raises(MeshError, match="chmod 600") as refused:
        load_or_create(path)
    assert refused.value.code == "key-permissions"


def test_a_corrupt_key_is_refused_and_left_alone(tmp_path: Path) -> None:
    other = generate_private_key(SECP256R1()).private_bytes(
        Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()
    )
    path = tmp_path / "key.pem"
    for content in (b"", b"garbage", b"-----BEGIN PRIVATE KEY-----\n", other):
        path.write_bytes(content)
        path.chmod(0o600)
        with pytest.raises(MeshError) as refused:
            load_or_create(path)
        assert refused.value.code == "key-corrupt"
        assert path.read_bytes() == content


def test_signatures() -> None:
    signature = ALICE.sign(b"message")
    assert verify(ALICE.node_id, b"message", signature)
    assert not verify(BOB.node_id, b"message", signature)
    assert not verify(ALICE.node_id, b"massage", signature)
    assert not verify(ALICE.node_id, b"message", signature[:-1])
    assert not verify(NodeId("nobody"), b"message", signature)


def test_signature_against_libp2p() -> None:
    key = create_new_key_pair(b"a" * 32)
    assert verify(ALICE.node_id, b"message", key.private_key.sign(b"message"))
    assert key.public_key.verify(b"message", ALICE.sign(b"message"))


def test_the_signature_cache_is_bounded_and_holds_valid_signatures_only() -> None:
    verifier = SignatureCache(known_max=3)
    signed = [(bytes([i]), ALICE.sign(bytes([i]))) for i in range(5)]
    for _ in range(2):
        for message, signature in signed:
            assert verifier.verify(ALICE.node_id, message, signature)
            assert not verifier.verify(BOB.node_id, message, signature)
            assert not verifier.verify(ALICE.node_id, message + b"x", signature)
            assert not verifier.verify(ALICE.node_id, message, signature + b"x")
    assert len(verifier) == 3


def test_the_signature_cache_verifies_once(monkeypatch: pytest.MonkeyPatch) -> None:
    calls: list[NodeId] = []

    def counting_verify(node: NodeId, message: bytes, signature: bytes) -> bool:
        calls.append(node)
        return verify(node, message, signature)

    monkeypatch.setattr("meshd.host.adapters.identity.verify", counting_verify)
    verifier = SignatureCache()
    signature = ALICE.sign(b"message")
    assert all(verifier.verify(ALICE.node_id, b"message", signature) for _ in range(72))
    assert calls == [ALICE.node_id]


def test_valid_addresses_are_normalized() -> None:
    node = ALICE.node_id
    for address in (
        "/ip4/127.0.0.1/tcp/4001",
        "/ip6/::1/tcp/0",
        "/dns4/gs1.example/tcp/65535",
        "/dns4/gs1.example./tcp/1",
        "/dns/localhost/tcp/1",
    ):
        assert validate_address(f" {address}/p2p/{node}\n") == (node, f"{address}/p2p/{node}")
        assert split_address(address) == (None, address)


@pytest.mark.parametrize("base", ["base16", "base32", "base36", "base58btc", "base64url"])
@pytest.mark.parametrize("protocol", ["p2p", "ipfs"])
def test_a_node_id_may_be_a_cid_in_any_usual_base(base: str, protocol: str) -> None:
    peer = ID.from_pubkey(create_new_key_pair(b"a" * 32).public_key)
    cid = multibase.encode(base, b"\x01\x72" + peer.to_bytes()).decode()
    where = "/ip4/127.0.0.1/tcp/1"
    assert validate_address(f"{where}/{protocol}/{cid}") == (str(peer), f"{where}/p2p/{peer}")
    with pytest.raises(InputError, match="is not the id"):
        validate_address(f"{where}/{protocol}/{cid[:-2]}")


@pytest.mark.parametrize(
    "text", ["[fe80::1%en0]:1", "/ip6/fe80::1%en0/tcp/1", "/ip6zone/en0/ip6/fe80::1/tcp/1/"]
)
def test_an_ipv6_zone_is_kept(text: str) -> None:
    assert split_address(text) == (None, "/ip6zone/en0/ip6/fe80::1/tcp/1")


@pytest.mark.parametrize(
    ("text", "code", "message"),
    [
        ("", "bad-address", "an address is"),
        ("localhost", "bad-address", "an address is"),
        ("10.7.0.1:4001", "address-without-id", "/ip4/10.7.0.1/tcp/4001/p2p/"),
        ("/ip4/127.0.0.1", "bad-address", "an address is"),
        ("/ip4/300.0.0.1/tcp/1", "bad-address", "'300.0.0.1' is not an ip4 address"),
        ("/ip6/127.0.0.1/tcp/1", "bad-address", "'127.0.0.1' is not an ip6 address"),
        ("/dns4/x../tcp/1", "bad-address", "not a DNS name"),
        ("/dns4/-x/tcp/1", "bad-address", "not a DNS name"),
        ("/unix/x/tcp/1", "bad-address", "uses /unix, which is not supported"),
        ("/ip5/x/tcp/1", "bad-address", "begins with 'ip5'"),
        ("/dnsaddr/example.org", "bad-address", "uses /dnsaddr, which is not supported"),
        ("/ip6zone/eth0/ip4/127.0.0.1/tcp/1", "bad-address", "is not an address"),
        ("/ip4/127.0.0.1/udp/1/quic-v1", "bad-address", "/udp/quic-v1, which is not supported"),
        ("/ip4/127.0.0.1/tpc/1", "bad-address", "the transport is 'tpc'"),
        ("/ip4/127.0.0.1/tcp/65536", "bad-address", "'65536' is not a port"),
        ("/ip4/127.0.0.1/tcp/-1", "bad-address", "'-1' is not a port"),
        ("/ip4/127.0.0.1/tcp/1/ws", "bad-address", "uses /ws, which is not supported"),
        ("/ip4/127.0.0.1/tcp/1/peer/x", "bad-address", "after the port only"),
        ("/ip4/127.0.0.1/tcp/1/p2p/QmNope", "bad-address", "'QmNope' is not the id"),
        ("/ip4/127.0.0.1/tcp/1", "address-without-id", "add /p2p/ID"),
    ],
)
def test_invalid_addresses_are_refused(text: str, code: str, message: str) -> None:
    with pytest.raises(InputError, match="Example: /ip4/") as refused:
        validate_address(text)
    assert refused.value.code == code
    assert message in refused.value.message


@pytest.mark.long
def test_the_cli_can_name_nodes_without_libp2p() -> None:
    code = (
        "import sys, meshd.host.adapters.address, meshd.host.adapters.identity\n"
        "import meshd.host.adapters.clock\n"
        "sys.exit(any(m.split('.')[0] in ('libp2p', 'trio', 'multiaddr') for m in sys.modules))"
    )
    assert subprocess.run([sys.executable, "-c", code], check=False).returncode == 0
