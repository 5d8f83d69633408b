"""Checks the vectors, field tables, constants and codes of the protocol page against the code.

The page is docs/reference/protocol.md.
"""

from __future__ import annotations

import ast
import hmac
import re
from collections.abc import Iterator
from functools import cache
from typing import Any

import msgspec
import pytest
from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF
from message_types import WRITTEN_OUT, describe
from msgspec.inspect import DictType, StructType, TupleType, UnionType, VarTupleType, type_info

import protocols
from meshd.base.waits import Backoff
from meshd.core.trust.certificates import seal, verify_certificate
from meshd.core.trust.policy import Operator, TrustPolicy
from meshd.host.adapters.identity import Identity, verify
from meshd.host.adapters.packet_auth import KeyAgreement, PairwiseMac
from meshd.host.adapters.packet_cipher import PairwiseCipher
from protocols import certificate as certificates
from protocols import client, files, join, receipt, record, renewal, serve, standing, stream
from protocols.certificate import Certificate, SignedCertificate, decode_certificate
from protocols.cipher import encrypt_packet
from protocols.codecs import HEALTH, RECOVERY, RESIDENT, SERVICE_CALLS
from protocols.forward import MAC_BYTES, Backlog, Packet, covered, is_authentic
from protocols.frame import FrameDecoder, encode_frame
from protocols.health import HealthNotice
from protocols.link import PROTOCOL, VERSION
from protocols.record import DOMAIN, Statement
from protocols.recovery import RecoveryMessage
from protocols.resident import ResidentMessage
from protocols.service import ServiceMessage
from protocols.tag import mark_of, tag_of
from protocols.types import NodeId
from tests.docs.markdown_tables import constant
from tests.protocols.spec_vectors import ROOT, SPEC, VECTORS, plain

CODECS = (
    *(
        protocols.LINK,
        protocols.JOB,
        protocols.GUARD,
        protocols.BLOB,
        protocols.LETTER,
        protocols.REPORT,
        protocols.PARCEL,
    ),
    *(protocols.JOB_STREAM, protocols.BLOB_STREAM, stream.STREAM, serve.SERVE),
    *(join.JOIN_STREAM, protocols.ZONE, protocols.CHILD, protocols.FILE, protocols.STANDING),
    protocols.RENEWAL,
    HEALTH,
    RECOVERY,
    SERVICE_CALLS,
    RESIDENT,
)
"""The codecs of all channels that the specification describes."""

UNITS = {"ms": 10**6, "s": 10**9}
"""Nanoseconds in each unit of time that the specification's table of constants uses."""


OPERATORS = re.findall(r"signature by the operator:\n\n```hex\n([0-9a-f\n]+)```", SPEC)
"""The operator's signatures on the certificate and revocation vectors, as hex text."""

SIGNATURES = re.compile(r"Its signature:\n\n```hex\n([0-9a-f\n]+)```").findall(SPEC)
"""The signatures on the specification's statement vectors, in order, as hex text."""

KEYS = re.findall(r"\| `([0-9a-f]{64})` \| `(12D3\w+)` \|", SPEC)
"""The specification's two test keys, each as (seed in hex, node id)."""


def data_of(text: str) -> bytes:
    return bytes.fromhex(text.replace("\n", ""))


def kinds() -> dict[str, Any]:
    """Return every message type, keyed by its wire tag."""
    messages = (
        *(
            protocols.JobMessage,
            protocols.GuardMessage,
            protocols.BlobMessage,
            protocols.LetterMessage,
        ),
        *(protocols.JobStreamMessage, protocols.BlobStreamMessage),
        *(
            protocols.ZoneMessage,
            protocols.ChildMessage,
            standing.StandingMessage,
            renewal.RenewalMessage,
            files.FileMessage,
            RecoveryMessage,
            ServiceMessage,
            ResidentMessage,
        ),
        *(stream.StreamMessage, serve.ServeMessage, join.JoinStreamMessage),
    )
    alone = (protocols.Undelivered, Backlog, protocols.Parcel, HealthNotice)
    in_unions = [kind for union in (protocols.LinkMessage, *messages) for kind in union.__args__]
    return {kind.__struct_config__.tag: kind for kind in (*in_unions, *alone)}


@cache
def structs() -> dict[str, Any]:
    """Return all message types and nested structs by name, including those embedded as bytes."""
    waiting = [*kinds().values(), record.Statement, Certificate, receipt.WorkReceipt]
    known: dict[str, Any] = {}
    while waiting:
        kind = waiting.pop()
        if kind.__name__ not in known:
            known[kind.__name__] = kind
            waiting += [part for field in type_info(kind).fields for part in _records(field.type)]
    return known


def _records(kind: Any) -> Iterator[Any]:
    """Yield the struct types that a field's type refers to, also in unions, tuples and maps."""
    match kind:
        case StructType(cls=record_type):
            yield record_type
        case UnionType(types=inner) | TupleType(item_types=inner):
            yield from (each for part in inner for each in _records(part))
        case VarTupleType(item_type=item) | DictType(value_type=item):
            yield from _records(item)


def test_every_message_has_a_vector() -> None:
    assert sorted(kinds()) == sorted(name for name in VECTORS if " " not in name)


@pytest.mark.parametrize("name", VECTORS)
def test_a_vector_is_the_encoding_of_its_json(name: str) -> None:
    content, text = VECTORS[name]
    assert msgspec.msgpack.decode(data_of(text)) == plain(content)
    assert msgspec.msgpack.encode(plain(content)) == data_of(text)


@pytest.mark.parametrize("name", [name for name in VECTORS if " " not in name])
def test_vector_is_decoded_and_encoded(name: str) -> None:
    data = data_of(VECTORS[name][1])
    codecs = [codec for codec in CODECS if name in codec._tags]
    assert codecs
    for codec in codecs:
        message: Any = codec.decode(data)
        assert isinstance(message, kinds()[name])
        assert codec.encode(message) == data


def test_frame_is_decoded_and_encoded() -> None:
    (text,) = re.findall(r"```hex frame\n([0-9a-f\n]+)```", SPEC)
    message = data_of(VECTORS["accepted"][1])
    assert encode_frame(message) == data_of(text)
    assert FrameDecoder().feed(data_of(text)) == [message]


def test_keys_follow_from_their_seeds() -> None:
    assert len(KEYS) == 2
    assert [(Identity.from_seed(bytes.fromhex(seed)).node_id) for seed, _ in KEYS] == [
        node for _, node in KEYS
    ]


def test_statements_are_signed_by_the_first_key() -> None:
    me = Identity.from_seed(bytes.fromhex(KEYS[0][0]))
    statements = [data_of(text) for name, (_, text) in VECTORS.items() if "statement" in name]
    assert len(statements) == len(SIGNATURES) == 7
    assert f"`{DOMAIN.hex()}`" in SPEC
    for data, text in zip(statements, SIGNATURES, strict=True):
        statement = record.read(record.Record(data, data_of(text)))
        assert record.sign(statement, me.sign) == record.Record(data, data_of(text))
        assert isinstance(statement, Statement)
        record.verify(record.Record(data, data_of(text)), statement, verify)
        assert not verify(me.node_id, data, data_of(text))  # The domain prefix is missing.


def test_a_result_comes_with_a_receipt_of_the_first_key() -> None:
    signed = receipt.SignedReceipt(*plain(VECTORS["finished"][0])[9])
    work = receipt.read_receipt(signed)
    assert work.node == KEYS[0][1]
    assert f"`{receipt.DOMAIN.hex()}`" in SPEC
    assert receipt.is_genuine(signed, work, verify)
    assert not verify(work.node, signed.receipt, signed.signature)  # The domain prefix is missing.


def test_a_packet_is_of_the_first_key_to_the_second() -> None:
    packet = protocols.LINK.decode(data_of(VECTORS["packet"][1]))
    head = data_of(VECTORS["what a mac covers"][1])
    assert isinstance(packet, Packet)
    assert covered(packet) == b"meshd/packet/1\n" + head + packet.payload
    ends = [Identity.from_seed(bytes.fromhex(seed)) for seed, _ in KEYS]
    for me in ends:
        assert is_authentic(packet, me.node_id, PairwiseMac(me).authenticate)
    (keys,) = (bytes.fromhex(text) for text in re.findall(r"`([0-9a-f]{128})`", SPEC))
    tag = ChaCha20Poly1305(keys[32:]).encrypt(bytes(12), b"", covered(packet))
    assert hmac.digest(keys[:32], tag, "sha256")[:MAC_BYTES] == packet.mac


def test_an_encrypted_packet_is_of_the_first_key_to_the_second() -> None:
    packet = protocols.LINK.decode(data_of(VECTORS["packet"][1]))
    assert isinstance(packet, Packet)
    rows = ("key of the direction", "nonce in `mac`", "encrypted `payload`")
    key, nonce, payload = (data_of(re.findall(rf"\| {row} \| `(\w+)`", SPEC)[0]) for row in rows)
    head = b"meshd/packet/1\n" + data_of(VECTORS["what a mac covers"][1])
    aead = AESGCM(hmac.digest(key, nonce, "sha256"))
    assert aead.decrypt(nonce[:12], payload, head) == packet.payload
    source = Identity.from_seed(bytes.fromhex(KEYS[0][0]))
    secret = KeyAgreement(source).secret_with(packet.destination)
    assert secret is not None
    label = f"meshd/payload/1\n{packet.source}\n{packet.destination}".encode()
    assert HKDF(SHA256(), 32, None, label).derive(secret) == key
    encrypted = encrypt_packet(packet, PairwiseCipher(source, lambda size: nonce))
    assert encrypted == msgspec.structs.replace(packet, payload=payload, mac=nonce)


def test_what_an_operator_signs_is_by_the_second_key() -> None:
    operator = Identity.from_seed(bytes.fromhex(KEYS[1][0]))
    sealed, revoked = (
        SignedCertificate(data_of(VECTORS[f"the {name}"][1]), data_of(text))
        for name, text in zip(("certificate", "revocations"), OPERATORS, strict=True)
    )
    certificate = decode_certificate(sealed)
    assert (certificate.node, certificate.operator) == (KEYS[0][1], KEYS[1][1])
    assert seal(certificate, operator.sign) == sealed
    assert f"`{certificates.DOMAIN.hex()}`" in SPEC
    policy = TrustPolicy((Operator(operator.node_id),))
    assert verify_certificate(sealed, NodeId(KEYS[0][1]), policy, verify) == certificate
    record_ = record.Record(revoked.certificate, revoked.signature)
    record.verify(record_, record.read(record_), verify)
    assert plain(VECTORS["hello"][0])[9] == [sealed.certificate, sealed.signature]


def test_record_of_the_vector_is_the_signed_presence() -> None:
    ((statement, signature),) = plain(VECTORS["records"][0])[1]
    assert statement == data_of(VECTORS["statement with presence"][1])
    assert signature == data_of(SIGNATURES[0])


@pytest.mark.parametrize("name", structs())
def test_table_has_the_fields_in_order_with_their_types(name: str) -> None:
    section = re.split(rf"\n### {name}(?: \(tag |\n)", SPEC)[1]
    fields = type_info(structs()[name]).fields
    if not fields:
        assert "It has no fields." in section.partition("\n#")[0]
        return
    table = re.search(r"\n\|---\|---\|---\|\n((?:\|.*\n)+)", section)
    assert table is not None
    rows = re.findall(r"^\| `(\w+)` \| (.+?) \|.*\|$", table[1], re.MULTILINE)

    assert rows == [
        (field.name, WRITTEN_OUT.get(f"{name}.{field.name}") or describe(field.type))
        for field in fields
    ]


def test_every_constant_and_record_in_the_text_is_documented() -> None:
    """Every constant that the page mentions has a row, and every struct has a field table."""
    constants = set(re.findall(r"`([A-Z]+(?:_[A-Z]+)+)`", SPEC))
    assert sorted(constants - {name for name, *_ in CONSTANTS + BACKOFFS}) == []
    records = set(re.findall(r"`((?:[A-Z][a-z]+)+)`", SPEC))
    assert sorted(records - structs().keys()) == []


def test_tags_and_marks_are_as_documented() -> None:
    tag = tag_of(NodeId(KEYS[0][1]), "presence")
    statements = [data_of(VECTORS[f"statement with {kind}"][1]) for kind in ("links", "presence")]
    marks = [mark_of(statement) for statement in statements]
    assert f"tag is {tag} and the mark {marks[1]}" in " ".join(SPEC.split())
    digest, listing = (plain(VECTORS[name][0]) for name in ("digest", "listing"))
    assert [mark for _, _, mark in listing[3]] == marks
    assert digest[1] == [[0, 0, len(marks), sum(marks) % (1 << 63)]]


def test_holdings_name_a_manifest_by_the_mark_of_its_versions() -> None:
    author, _, issued_at, _, (_, versions, _) = VECTORS["statement with sky"][0]
    held = VECTORS["statement with sky-held"][0][4][1]
    assert held == [[tag_of(author), issued_at, mark_of(msgspec.msgpack.encode(versions))]]


def test_a_join_is_authenticated_as_documented() -> None:
    _, invitation, node, site, proof = plain(VECTORS["join"][0])
    secret = bytes(range(32))
    assert invitation == hmac.digest(secret, b"meshd/invitation/1\n", "sha256")[:16].hex()
    message = b"meshd/join/1\n" + msgspec.msgpack.encode([node, site])
    assert proof == hmac.digest(secret, message, "sha256")
    assert join.join_request(secret, node, site) == join.Join(invitation, node, site, proof)


def test_protocol_id_and_version() -> None:
    assert f"`{PROTOCOL}`" in SPEC and f"Version {VERSION}." in SPEC
    assert f"| `version` | int | {VERSION} |" in SPEC
    assert f"| `{client.JOB_PROTOCOL}` | `Submit` | `State` |" in SPEC
    assert f"| `{client.BLOB_PROTOCOL}` | `Get` | `Chunk`" in SPEC


CONSTANTS = re.findall(r"^\| `([A-Z_]+)` \| ([\d,]+)(?: (ms|s))? \|.*\| `([\w.]+)` \|$", SPEC, re.M)
"""The rows of the specification's tables of constants, as (name, value, unit, package)."""


@pytest.mark.parametrize(("name", "value", "unit", "package"), CONSTANTS)
def test_constant_is_as_in_the_code(name: str, value: str, unit: str, package: str) -> None:
    number = int(value.replace(",", "")) * UNITS.get(unit, 1)
    assert constant(f"{package}:{name}") == number


BACKOFFS = re.findall(r"^\| `([A-Z_]+)` \| (\d+ m?s to \d+ s) \|.*\| `([\w.]+)` \|$", SPEC, re.M)
"""The rows of the specification's table of timers that give a range, as (name, range, package)."""


@pytest.mark.parametrize(("name", "delays", "package"), BACKOFFS)
def test_backoff_is_as_in_the_code(name: str, delays: str, package: str) -> None:
    first, unit, _, limit, _ = delays.split()
    expected = Backoff(int(first) * UNITS[unit], int(limit) * UNITS["s"])
    assert constant(f"{package}:{name}") == expected


def codes_in_use() -> set[str]:
    """Scan the source for the error codes that are sent to peers or used to close links."""
    calls = {"ProtocolError": 0, "_give_up": 1, "Refused": 2, "_unfetched": 2, "_fail": 1}
    calls |= {"MeshError": 0, "InputError": 0, "NotFound": 0, "Failure": 0}
    codes: set[str] = set()
    packages = [
        "protocols",
        *(f"meshd/{x}" for x in ("forwarding", "gossip", "blobs", "letters", "jobs", "trust")),
    ]
    paths = [path for package in packages for path in (ROOT / package).glob("*.py")]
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
    explained = set(re.findall(r"^\| `([a-z-]+)` \| .+ \| .+ \|$", SPEC, re.M))
    assert len(codes_in_use()) > 20
    # A libp2p client never gets these codes: it gives full ids and cannot cancel or retry jobs.
    for_owners = {"ambiguous-job", "not-running", "not-leading", "not-retryable", "no-receipts"}
    for_owners.add("bad-bound")  # It arises only where a token is issued or narrowed.
    for_owners.add("bad-request")  # It refuses the metrics of a heartbeat, in the control API.
    assert sorted(codes_in_use() - explained - for_owners) == []
