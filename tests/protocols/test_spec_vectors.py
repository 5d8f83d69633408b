"""Checks the frozen test vectors, and the claims of the protocol's two pages, against the code.

The pages are docs/reference/protocol.md and the generated protocol-messages.md beside it.
"""

import ast
import hmac
import re
from functools import cache
from typing import Any

import msgspec
import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

import protocols
from meshd.core.trust.certificates import seal, verify_certificate
from meshd.core.trust.policy import Operator, TrustPolicy
from meshd.host.adapters.identity import Identity, verify
from meshd.host.adapters.packet_auth import KeyAgreement, PairwiseMac
from meshd.host.adapters.packet_cipher import PairwiseCipher
from protocols import certificate as certificates
from protocols import (
    client,
    forward,
    join,
    receipt,
    record,
)
from protocols.certificate import SignedCertificate, decode_certificate
from protocols.cipher import encrypt_packet
from protocols.forward import MAC_BYTES, Packet, covered, is_authentic
from protocols.frame import FrameDecoder, encode_frame
from protocols.link import PROTOCOL, VERSION
from protocols.record import DOMAIN, Statement
from protocols.tag import mark_of, tag_of
from protocols.types import NodeId
from tests.docs import reference_protocol
from tests.docs.error_codes_wire import WIRE_CODES
from tests.docs.markdown_tables import ROOT
from tests.docs.protocol_constants import constants
from tests.protocols.message_types import codecs, kinds, structs
from tests.protocols.spec_vectors import DERIVED, KEYS, VECTORS, plain

SPEC = (ROOT / "docs" / "reference" / "protocol.md").read_text(encoding="utf-8")
"""The Markdown text of the hand-written specification."""


def test_every_message_has_a_vector() -> None:
    assert sorted(kinds()) == sorted(name for name in VECTORS if " " not in name)


@pytest.mark.parametrize("name", VECTORS)
def test_a_vector_is_the_encoding_of_its_json(name: str) -> None:
    vector = VECTORS[name]
    assert msgspec.msgpack.decode(vector.data) == plain(vector.value)
    assert msgspec.msgpack.encode(plain(vector.value)) == vector.data


@pytest.mark.parametrize("name", [name for name in VECTORS if " " not in name])
def test_vector_is_decoded_and_encoded(name: str) -> None:
    data = VECTORS[name].data
    channels = [codec for codec in codecs() if name in codec._tags]
    assert channels
    for codec in channels:
        message: Any = codec.decode(data)
        assert isinstance(message, kinds()[name])
        assert codec.encode(message) == data


def test_frame_is_decoded_and_encoded() -> None:
    frame = bytes.fromhex(DERIVED.frame)
    message = VECTORS["accepted"].data
    assert encode_frame(message) == frame
    assert FrameDecoder().feed(frame) == [message]
    assert DERIVED.frame in SPEC


def test_keys_follow_from_their_seeds() -> None:
    assert len(KEYS) == 2
    for key in KEYS:
        assert Identity.from_seed(bytes.fromhex(key.seed)).node_id == key.node


def test_statements_are_signed_by_the_first_key() -> None:
    me = Identity.from_seed(bytes.fromhex(KEYS[0].seed))
    statements = [vector for name, vector in VECTORS.items() if "statement" in name]
    assert len(statements) >= 7
    for vector in statements:
        signed = record.Record(vector.data, bytes.fromhex(vector.signature))
        statement = record.read(signed)
        assert record.sign(statement, me.sign) == signed
        assert isinstance(statement, Statement)
        record.verify(signed, statement, verify)
        assert not verify(me.node_id, vector.data, signed.signature)  # The prefix is missing.


def test_a_result_comes_with_a_receipt_of_the_first_key() -> None:
    signed = receipt.SignedReceipt(*plain(VECTORS["finished"].value)[9])
    work = receipt.read_receipt(signed)
    assert work.node == KEYS[0].node
    assert receipt.is_genuine(signed, work, verify)
    assert not verify(work.node, signed.receipt, signed.signature)  # The domain prefix is missing.


def test_a_packet_is_of_the_first_key_to_the_second() -> None:
    packet = protocols.LINK.decode(VECTORS["packet"].data)
    head = VECTORS["what a mac covers"].data
    assert isinstance(packet, Packet)
    assert covered(packet) == b"meshd/packet/1\n" + head + packet.payload
    ends = [Identity.from_seed(bytes.fromhex(key.seed)) for key in KEYS]
    for me in ends:
        assert is_authentic(packet, me.node_id, PairwiseMac(me).authenticate)
    keys = bytes.fromhex(DERIVED.mac_keys)
    tag = ChaCha20Poly1305(keys[32:]).encrypt(bytes(12), b"", covered(packet))
    assert hmac.digest(keys[:32], tag, "sha256")[:MAC_BYTES] == packet.mac


def test_an_encrypted_packet_is_of_the_first_key_to_the_second() -> None:
    packet = protocols.LINK.decode(VECTORS["packet"].data)
    assert isinstance(packet, Packet)
    texts = (DERIVED.direction_key, DERIVED.nonce, DERIVED.ciphertext)
    key, nonce, payload = map(bytes.fromhex, texts)
    head = b"meshd/packet/1\n" + VECTORS["what a mac covers"].data
    aead = AESGCM(hmac.digest(key, nonce, "sha256"))
    assert aead.decrypt(nonce[:12], payload, head) == packet.payload
    source = Identity.from_seed(bytes.fromhex(KEYS[0].seed))
    secret = KeyAgreement(source).secret_with(packet.destination)
    assert secret is not None
    label = f"meshd/payload/1\n{packet.source}\n{packet.destination}".encode()
    assert HKDF(SHA256(), 32, None, label).derive(secret) == key
    encrypted = encrypt_packet(packet, PairwiseCipher(source, lambda size: nonce))
    assert encrypted == msgspec.structs.replace(packet, payload=payload, mac=nonce)


def test_what_an_operator_signs_is_by_the_second_key() -> None:
    operator = Identity.from_seed(bytes.fromhex(KEYS[1].seed))
    sealed, revoked = (
        SignedCertificate(vector.data, bytes.fromhex(vector.signature))
        for vector in (VECTORS["the certificate"], VECTORS["the revocations"])
    )
    certificate = decode_certificate(sealed)
    assert (certificate.node, certificate.operator) == (KEYS[0].node, KEYS[1].node)
    assert seal(certificate, operator.sign) == sealed
    policy = TrustPolicy((Operator(operator.node_id),))
    assert verify_certificate(sealed, NodeId(KEYS[0].node), policy, verify) == certificate
    record_ = record.Record(revoked.certificate, revoked.signature)
    record.verify(record_, record.read(record_), verify)
    assert plain(VECTORS["hello"].value)[9] == [sealed.certificate, sealed.signature]


def test_record_of_the_vector_is_the_signed_presence() -> None:
    ((statement, signature),) = plain(VECTORS["records"].value)[1]
    assert statement == VECTORS["statement with presence"].data
    assert signature == bytes.fromhex(VECTORS["statement with presence"].signature)


@pytest.mark.parametrize(
    "prefix", [forward.DOMAIN, DOMAIN, certificates.DOMAIN, receipt.DOMAIN, receipt.BATCH_DOMAIN]
)
def test_the_page_gives_each_prefix_of_signed_bytes(prefix: bytes) -> None:
    assert f"`{prefix.decode().rstrip()}\\n`" in SPEC


def test_every_struct_and_field_is_described() -> None:
    assert reference_protocol.undescribed() == []


def test_every_constant_and_struct_that_the_pages_name_is_documented() -> None:
    generated = reference_protocol.render()
    without_value = re.findall(r"`([A-Z]+(?:_[A-Z]+)+)`(?! \()", SPEC + generated)
    assert sorted(set(without_value) - {each.name for each in constants()}) == []
    records = set(re.findall(r"`((?:[A-Z][a-z]+)+)`", SPEC))
    assert sorted(records - structs().keys()) == []


def test_tags_and_marks_are_as_documented() -> None:
    tag = tag_of(NodeId(KEYS[0].node), "presence")
    statements = [VECTORS[f"statement with {kind}"].data for kind in ("links", "presence")]
    marks = [mark_of(statement) for statement in statements]
    assert (tag, marks[1]) == (DERIVED.presence_tag, DERIVED.presence_mark)
    digest, listing = (plain(VECTORS[name].value) for name in ("digest", "listing"))
    assert [mark for _, _, mark in listing[3]] == marks
    assert digest[1] == [[0, 0, len(marks), sum(marks) % (1 << 63)]]


def test_holdings_name_a_manifest_by_the_mark_of_its_versions() -> None:
    author, _, issued_at, _, (_, versions, _) = VECTORS["statement with sky"].value
    held = VECTORS["statement with sky-held"].value[4][1]
    assert held == [[tag_of(author), issued_at, mark_of(msgspec.msgpack.encode(versions))]]


def test_a_join_is_authenticated_as_documented() -> None:
    _, invitation, node, site, proof = plain(VECTORS["join"].value)
    secret = bytes(range(32))
    assert invitation == hmac.digest(secret, b"meshd/invitation/1\n", "sha256")[:16].hex()
    message = b"meshd/join/1\n" + msgspec.msgpack.encode([node, site])
    assert proof == hmac.digest(secret, message, "sha256")
    assert join.join_request(secret, node, site) == join.Join(invitation, node, site, proof)


def test_protocol_id_and_version() -> None:
    assert f"`{PROTOCOL}`" in SPEC and f"Version {VERSION}." in SPEC
    assert VECTORS["hello"].value[1] == VERSION
    assert f"| `{client.JOB_PROTOCOL}` | `Submit` | `State` |" in SPEC
    assert f"| `{client.BLOB_PROTOCOL}` | `Get` | `Chunk`" in SPEC


@cache
def codes_in_use() -> set[str]:
    """Scan the source for the error codes that are sent to peers or used to close links."""
    calls = {"ProtocolError": 0, "_give_up": 1, "Refused": 2, "_unfetched": 2, "_fail": 1}
    calls |= {"MeshError": 0, "InputError": 0, "NotFound": 0, "Failure": 0}
    codes: set[str] = set()
    packages = [
        "protocols",
        *(f"meshd/network/{name}" for name in ("forwarding", "gossip", "blobs", "letters")),
        "meshd/scheduler/jobs",
        "meshd/core/trust",
    ]
    assert all((ROOT / package).is_dir() for package in packages)
    paths = [path for package in packages for path in (ROOT / package).rglob("*.py")]
    answers = (
        "host/adapters/libp2p/client_requests.py",
        "daemon/api/auth.py",
        "daemon/handlers/clients.py",
        "daemon/handlers/job_results.py",
        "node/requests/job_cancellation.py",
        "node/requests/job_retry.py",
        "node/requests/job_submission.py",
        "daemon/handlers/jobs.py",
        "daemon/node_names.py",
    )
    for path in (*paths, *(ROOT / "meshd" / name for name in answers)):
        for node in ast.walk(ast.parse(path.read_text(encoding="utf-8"))):
            values: list[ast.expr] = []
            if isinstance(node, ast.Call):
                called = node.func.attr if isinstance(node.func, ast.Attribute) else ""
                called = node.func.id if isinstance(node.func, ast.Name) else called
                at = calls.get(called)
                values = [] if at is None else node.args[at : at + 1]
            elif isinstance(node, ast.FunctionDef) and node.name == "_refusal":
                values = [e for e in ast.walk(node) if isinstance(e, ast.Constant)]
            codes |= {v.value for v in values if isinstance(v, ast.Constant) and _is_code(v.value)}
    return codes


def _is_code(value: object) -> bool:
    return isinstance(value, str) and re.fullmatch(r"[a-z]+(-[a-z]+)+", value) is not None


def test_every_code_is_explained() -> None:
    assert len(codes_in_use()) > 20
    # A libp2p client never gets these codes: it gives full ids and cannot cancel or retry jobs.
    for_owners = {"ambiguous-job", "not-running", "not-leading", "not-retryable", "no-receipts"}
    for_owners.add("bad-bound")  # It arises only where a token is issued or narrowed.
    for_owners.add("bad-request")  # It refuses the metrics of a heartbeat, in the control API.
    assert sorted(codes_in_use() - WIRE_CODES.keys() - for_owners) == []
