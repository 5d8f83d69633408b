"""Measures packet encoding and authentication against the bare libraries for that work."""

import hmac
import os

import msgspec
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

import protocols
from meshd.host.adapters.identity import Identity, SignatureCache, verify
from meshd.host.adapters.packet_auth import PairwiseMac
from meshd.host.adapters.packet_cipher import PairwiseCipher
from meshd.orbits.sky import parse_time
from protocols.bounds import CHUNK_BYTES_MAX
from protocols.cipher import decrypt_packet, encrypt_packet
from protocols.forward import Hop, Packet, authentic, is_authentic
from protocols.record import DOMAIN, Presence, Statement, sign
from protocols.types import SECOND, NodeId, PacketId
from tests.bench.measure import Row, compare, median_s

AT = parse_time("2026-01-01T12:00:00Z")
"""Timestamp of the sample packets and statements."""


CALLS = 100
"""Number of calls that are timed together."""

KEY = bytes(32)
"""The key of the baselines, which do not have to look it up."""


def rows() -> list[Row]:
    sizes = 256, CHUNK_BYTES_MAX
    protections = [row for measure in (codes, ciphers) for size in sizes for row in measure(size)]
    return packets() + protections + signatures()


def packets() -> list[Row]:
    """Time the codec of a link against msgpack for the same fields, without a schema."""
    hops = tuple(Hop(NodeId(f"12D3KooW{i:044}"), AT + i) for i in range(6))
    packet = Packet(
        PacketId("p" * 30), hops[0].node, hops[5].node, "app", bytes(1024), AT, AT, 64, hops
    )
    data = protocols.LINK.encode(packet)
    encode = msgspec.msgpack.Encoder().encode
    decode = msgspec.msgpack.Decoder().decode
    fields = decode(data)
    return [
        *compare(
            "encode a packet of 1 kB",
            lambda: protocols.LINK.encode(packet),
            {"msgspec, plain lists": lambda: encode(fields)},
            CALLS,
        ),
        *compare(
            "decode and validate a packet of 1 kB",
            lambda: protocols.LINK.decode(data),
            {"msgspec, no checks": lambda: decode(data)},
            CALLS,
        ),
    ]


def _packet_and_ends(size: int) -> tuple[Packet, Identity, Identity]:
    """Return a packet with `size` bytes of payload, its sender and its receiver."""
    sender, receiver = (Identity.from_seed(bytes([number]) * 32) for number in (1, 2))
    ends = sender.node_id, receiver.node_id
    return Packet(PacketId("p" * 30), *ends, "app", bytes(size), AT, AT, 64), sender, receiver


def codes(size: int) -> list[Row]:
    """Time the pairwise MAC of a packet against the standard library's HMAC of its payload."""
    packet, sender, receiver = _packet_and_ends(size)
    ends = PairwiseMac(sender).authenticate, PairwiseMac(receiver).authenticate

    def proved() -> bool:
        return is_authentic(authentic(packet, ends[0]), receiver.node_id, ends[1])

    def bare() -> bool:
        code = hmac.digest(KEY, packet.payload, "sha256")
        return hmac.compare_digest(code, hmac.digest(KEY, packet.payload, "sha256"))

    assert proved()
    return compare(f"add and verify the MAC of {size:,} B", proved, {"HMAC-SHA-256": bare}, CALLS)


def ciphers(size: int) -> list[Row]:
    """Time the encryption of a packet against AES-GCM of its payload under one fixed key."""
    packet, sender, receiver = _packet_and_ends(size)
    ends = PairwiseCipher(sender), PairwiseCipher(receiver)
    cipher = AESGCM(KEY)

    def encrypted() -> bool:
        sealed = encrypt_packet(packet, ends[0])
        return sealed is not None and decrypt_packet(sealed, ends[1]) is not None

    def bare() -> bytes:
        nonce = os.urandom(12)
        return cipher.decrypt(nonce, cipher.encrypt(nonce, packet.payload, None), None)

    assert encrypted()
    return compare(f"encrypt and decrypt {size:,} B", encrypted, {"AES-256-GCM": bare}, CALLS)


def signatures() -> list[Row]:
    """Time the verification of a gossip statement that is new, and of one that was seen before."""
    me = Identity.from_seed(bytes(range(32)))
    record = sign(Statement(me.node_id, 1, AT, SECOND, Presence("a", "", ())), me.sign)
    signed = me.node_id, DOMAIN + record.statement, record.signature
    cache = SignatureCache()
    cached_s = median_s(lambda: [cache.verify(*signed) for _ in range(CALLS)]) / CALLS
    return [
        Row("verify a new Ed25519 signature", median_s(lambda: verify(*signed))),
        Row("verify a cached signature", cached_s),
    ]
