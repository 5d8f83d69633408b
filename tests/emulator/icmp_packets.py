"""Builds ICMP echo requests with correct checksums."""

import struct
from ipaddress import ip_address

from sim.emulator.addresses import ipv4_of, ipv6_of


def word_sum(data: bytes) -> int:
    """Return the ones' complement sum of RFC 1071, which is 0xFFFF if a checksum is right."""
    padded = bytes(data) + bytes(len(data) % 2)
    total = sum(struct.unpack(f"!{len(padded) // 2}H", padded))
    while total > 0xFFFF:
        total = (total & 0xFFFF) + (total >> 16)
    return total


def ping(version, source, target, ttl=64, kind=None, body=b"hello") -> bytes:
    address_of = ipv4_of if version == 4 else ipv6_of
    addresses = b"".join(ip_address(address_of(site)).packed for site in (source, target))
    message = bytearray(struct.pack("!BxHHH", kind or {4: 8, 6: 128}[version], 0, 7, 1) + body)
    pseudo = addresses + struct.pack("!II", len(message), 58) if version == 6 else b""
    message[2:4] = struct.pack("!H", 0xFFFF - word_sum(pseudo + message))
    if version == 6:
        return struct.pack("!B3xHBB", 0x60, len(message), 58, ttl) + addresses + message
    header = bytearray(struct.pack("!BxH4xBBH", 0x45, 20 + len(message), ttl, 1, 0) + addresses)
    header[10:12] = struct.pack("!H", 0xFFFF - word_sum(header))
    return bytes(header + message)
