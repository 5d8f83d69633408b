"""Measures packet encoding and authentication against JSON and plain Ed25519 signatures."""

from __future__ import annotations

import base64
import json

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
from tests.bench.measure import Row, per_call

AT = parse_time("2026-01-01T12:00:00Z")
"""Timestamp of the sample packets and statements."""


def rows() -> list[Row]:
    return packets() + codes() + ciphers() + signatures()


def packets() -> list[Row]:
    hops = tuple(Hop(NodeId(f"12D3KooW{i:044}"), AT + i) for i in range(6))
    packet = Packet(
        PacketId("p" * 30), hops[0].node, hops[5].node, "app", bytes(1024), AT, AT, 64, hops
    )
    as_json = {
        **{name: getattr(packet, name) for name in ("id", "source", "destination", "port")},
        "payload": base64.b64encode(packet.payload).decode(),
        "hops": [[hop.node, hop.arrived_at] for hop in hops],
        "times": [packet.sent_at, packet.expires_at, packet.hop_limit],
    }
    data = protocols.LINK.encode(packet)
    text = json.dumps(as_json)
    encode = protocols.LINK.encode
    decode = protocols.LINK.decode
    return [
        Row(
            "encode a packet of 1 kB",
            per_call(lambda: encode(packet)),
            "json, base64",
            per_call(
                lambda: json.dumps({**as_json, "p": base64.b64encode(packet.payload).decode()})
            ),
        ),
        Row(
            "decode and validate a packet of 1 kB",
            per_call(lambda: decode(data)),
            "json, base64, no checks",
            per_call(lambda: base64.b64decode(json.loads(text)["payload"])),
        ),
    ]


def codes() -> list[Row]:
    """Time the pairwise MAC of a packet against signing and verifying its payload."""
    sender, receiver = (Identity.from_seed(bytes([number]) * 32) for number in (1, 2))
    ends = PairwiseMac(sender).authenticate, PairwiseMac(receiver).authenticate
    results = []
    for size in (256, CHUNK_BYTES_MAX):
        name = PacketId("p" * 30)
        payload = bytes(size)
        packet = Packet(name, sender.node_id, receiver.node_id, "app", payload, AT, AT, 64)

        def proved(packet: Packet = packet) -> bool:
            return is_authentic(authentic(packet, ends[0]), receiver.node_id, ends[1])

        def signed(payload: bytes = payload) -> bool:
            return verify(sender.node_id, payload, sender.sign(payload))

        assert proved()
        times = per_call(proved), per_call(signed, calls=50)
        label = f"add and verify the MAC of {size:,} B"
        results.append(Row(label, times[0], "Ed25519 sign and verify", times[1]))
    return results


def ciphers() -> list[Row]:
    """Time the encryption of a packet against the MAC that a packet in plain text gets."""
    sender, receiver = (Identity.from_seed(bytes([number]) * 32) for number in (1, 2))
    macs = PairwiseMac(sender).authenticate, PairwiseMac(receiver).authenticate
    ends = PairwiseCipher(sender), PairwiseCipher(receiver)
    results = []
    for size in (256, CHUNK_BYTES_MAX):
        name = PacketId("p" * 30)
        packet = Packet(name, sender.node_id, receiver.node_id, "app", bytes(size), AT, AT, 64)

        def encrypted(packet: Packet = packet) -> bool:
            sealed = encrypt_packet(packet, ends[0])
            return sealed is not None and decrypt_packet(sealed, ends[1]) is not None

        def proved(packet: Packet = packet) -> bool:
            return is_authentic(authentic(packet, macs[0]), receiver.node_id, macs[1])

        assert encrypted()
        label = f"encrypt and decrypt {size:,} B"
        results.append(Row(label, per_call(encrypted), "add and verify the MAC", per_call(proved)))
    return results


def signatures() -> list[Row]:
    me = Identity.from_seed(bytes(range(32)))
    record = sign(Statement(me.node_id, 1, AT, SECOND, Presence("a", "", ())), me.sign)
    message = DOMAIN + record.statement
    verifier = SignatureCache()
    verifier.verify(me.node_id, message, record.signature)
    return [
        Row(
            "verify a cached signature",
            per_call(lambda: verifier.verify(me.node_id, message, record.signature)),
            "Ed25519 verify",
            per_call(lambda: verify(me.node_id, message, record.signature), calls=50),
        )
    ]
