"""IP headers, and the emulator's own ICMP messages (RFC 792 and RFC 4443) and UDP datagrams.

Programs can write any bytes. `bursts_of` accepts them all; the other functions accept every packet
for which it returns addresses.
"""

import struct
from collections.abc import Iterator
from typing import Literal, TypeAlias

from sim.emulator.addresses import GATEWAY_SITE, packed_address

Packet: TypeAlias = bytes | bytearray
"""An IP packet, from the first byte of its header."""

IcmpError: TypeAlias = Literal["no-route", "ttl", "port", "too-big"]
"""The errors that the emulator reports: network unreachable, time exceeded, port unreachable, and
fragmentation needed (RFC 1191) or packet too big (RFC 8201)."""

MTU_BYTES = 1500
"""Size of the largest packet that a link carries."""

PACKET_BYTES_MAX = 65_535
"""Size of the largest packet that a site can send, once a program has raised its device's MTU."""

TTL_MAX = 255
"""The largest TTL or hop limit. It never expires here, because a path can have even more hops."""

_UDP = 17
"""The protocol number of UDP."""

_NAME_SERVER = packed_address(GATEWAY_SITE, 4) + (53).to_bytes(2, "big")
"""The IPv4 address of the name server, followed by its UDP port."""

_ICMP = {4: 1, 6: 58}
"""The protocol number of ICMP for each IP version."""

_ECHO = {4: (8, 0), 6: (128, 129)}
"""The ICMP types of an echo request and its reply for each IP version."""

_ERRORS: dict[int, dict[IcmpError, tuple[int, int]]] = {
    4: {"no-route": (3, 0), "ttl": (11, 0), "port": (3, 3), "too-big": (3, 4)},
    6: {"no-route": (1, 0), "ttl": (3, 0), "port": (1, 4), "too-big": (2, 0)},
}
"""The ICMP type and code of each error for each IP version."""

_ERROR_TYPES = {4: (3, 4, 5, 11, 12), 6: range(128)}
"""The ICMP types that are errors, and so must not cause another, for each IP version."""

_QUOTED_BYTES_MAX = {4: 576 - 28, 6: 1280 - 48}
"""Maximum length of the packet that an error quotes (RFC 1812 4.3.2.3, RFC 4443 2.4)."""

_IPV6_OPTIONS = (0, 43, 60)
"""The IPv6 extension headers that state their length: hop-by-hop, routing and destination."""

_IPV6_FRAGMENT = 44
"""The protocol number of the IPv6 fragment header."""

_DONT_FRAGMENT = 0x4000
"""The flag DF in the IPv4 header's word of flags and fragment offset."""

_MORE_FRAGMENTS = 0x2000
"""The flag MF in that word. The bits below it hold the offset, in units of 8 bytes."""


def bursts_of(packets: list[bytearray]) -> Iterator[tuple[bytes, list[bytearray]]]:
    """Split packets into bursts: consecutive packets with the same addresses and TTL.

    Yields:
        The source address followed by the target address, and the packets. An invalid packet is a
        burst of its own, with empty addresses. A packet that exceeds the MTU is alone too.
    """
    begin = 0
    while begin < len(packets):
        first = packets[begin]
        end = begin + 1
        addresses = b""
        is_ipv4 = len(first) >= 20 and 0x45 <= first[0] <= 0x4F
        if is_ipv4 or (len(first) >= 40 and first[0] >> 4 == 6):
            ttl_at, addresses_at, addresses_end = (8, 12, 20) if is_ipv4 else (7, 8, 40)
            addresses = bytes(first[addresses_at:addresses_end])
            for packet in packets[end:] if len(first) <= MTU_BYTES else ():
                if not (
                    packet.startswith(addresses, addresses_at)
                    and packet[0] == first[0]
                    and packet[ttl_at] == first[ttl_at]
                    and len(packet) <= MTU_BYTES
                ):
                    break
                end += 1
        yield addresses, packets[begin:end]
        begin = end


def is_multicast(address: bytes) -> bool:
    """Return whether a packed address is a multicast or broadcast address."""
    return address[0] >= (224 if len(address) == 4 else 255)


def ttl_of(packet: Packet) -> int:
    """Return the TTL or hop limit."""
    return packet[8] if packet[0] < 0x60 else packet[7]


def lower_ttl(burst: list[bytearray], routers: int) -> None:
    """Lower the TTL of a burst's packets by a number of routers, which must not exceed it."""
    if burst[0][0] >= 0x60:
        for packet in burst:
            packet[7] -= routers
        return
    for packet in burst:
        packet[8] -= routers
        high_byte = packet[10] + routers  # The checksum is updated as in RFC 1624.
        if high_byte < 0xFF:
            packet[10] = high_byte
        else:
            packet[10], packet[11] = divmod(((high_byte << 8) + packet[11]) % 0xFFFF, 256)


def fragments_of(packet: Packet) -> list[bytearray]:
    """Split a packet into fragments that fit the MTU (RFC 791), or return none if no router may."""
    (word,) = struct.unpack_from("!H", packet, 6)
    offset = word % _MORE_FRAGMENTS
    if packet[0] >= 0x60 or word & _DONT_FRAGMENT or 8 * offset + len(packet) > PACKET_BYTES_MAX:
        return []
    header = bytearray(packet[: (packet[0] & 0x0F) * 4])
    step = (MTU_BYTES - len(header)) // 8 * 8
    fragments = []
    for begin in range(len(header), len(packet), step):
        payload = packet[begin : begin + step]
        more = _MORE_FRAGMENTS if begin + step < len(packet) else word & _MORE_FRAGMENTS
        struct.pack_into("!H", header, 2, len(header) + len(payload))
        struct.pack_into("!H", header, 6, more | offset)
        header[10:12] = bytes(2)
        header[10:12] = internet_checksum(header)
        fragments.append(header + payload)
        offset += step // 8
        _blank_uncopied_options(header)
    return fragments


def _blank_uncopied_options(header: bytearray) -> None:
    """Overwrite the options that belong only in the first fragment with "no operation" (1)."""
    at = 20
    while at + 1 < len(header) and header[at]:
        end = min(at + (1 if header[at] == 1 else max(header[at + 1], 2)), len(header))
        if header[at] < 0x80:
            header[at:end] = b"\1" * (end - at)
        at = end


def icmp_error(packet: Packet, error: IcmpError, site: int) -> bytes | None:
    """Return the error that `site` sends to a packet's source.

    The result is None if the packet is itself an error, or a fragment other than the first.
    """
    version = packet[0] >> 4
    protocol, offset, is_first = _payload_of(packet)
    is_icmp = protocol == _ICMP[version]
    if (
        not is_first
        or offset >= len(packet)
        or (is_icmp and packet[offset] in _ERROR_TYPES[version])
    ):
        return None
    quoted = packet[: _QUOTED_BYTES_MAX[version]]
    mtu = MTU_BYTES if error == "too-big" else 0
    message = bytearray(struct.pack("!BB4xH", *_ERRORS[version][error], mtu) + quoted)
    if version == 4:
        message[2:4] = internet_checksum(message)
        return _ipv4_answer(packet, site, _ICMP[4], message)
    addresses = packed_address(site, 16) + packet[8:24]
    message[2:4] = internet_checksum(
        addresses + struct.pack("!II", len(message), _ICMP[6]) + message
    )
    return struct.pack("!B3xHBB", 0x60, len(message), _ICMP[6], TTL_MAX) + addresses + message


def echo_reply(packet: Packet) -> bytes | None:
    """Return the reply to an echo request, or None for any other packet.

    A fragmented request is answered fragment by fragment, so nothing has to be reassembled.
    """
    version = packet[0] >> 4
    protocol, offset, is_first = _payload_of(packet)
    request_type, reply_type = _ECHO[version]
    if protocol != _ICMP[version] or offset >= len(packet):
        return None
    reply = bytearray(packet)
    if is_first:
        if len(packet) < offset + 8 or packet[offset] != request_type:
            return None
        (checksum,) = struct.unpack_from("!H", packet, offset + 2)
        checksum = (checksum + ((request_type - reply_type) << 8)) % 0xFFFF or 0xFFFF
        struct.pack_into("!BBH", reply, offset, reply_type, packet[offset + 1], checksum)
    if version == 4:
        reply[8] = TTL_MAX
        reply[10:20] = bytes(2) + packet[16:20] + packet[12:16]
        reply[10:12] = internet_checksum(reply[:offset])
    else:
        reply[7] = TTL_MAX
        reply[8:40] = packet[24:40] + packet[8:24]
    return bytes(reply)


def name_query_in(packet: Packet) -> bytes | None:
    """Return the payload of a UDP datagram to the name server, or None for any other packet."""
    is_query = packet[0] == 0x45 and _payload_of(packet) == (_UDP, 20, True)
    is_query = is_query and packet[16:20] + packet[22:24] == _NAME_SERVER
    return bytes(packet[28:]) if is_query else None


def name_response(query: Packet, payload: bytes) -> bytes:
    """Return the name server's datagram to the sender of a query. IPv4 needs no UDP checksum."""
    header = struct.pack("!2s2sH2x", query[22:24], query[20:22], 8 + len(payload))
    return _ipv4_answer(query, GATEWAY_SITE, _UDP, header + payload)


def _ipv4_answer(packet: Packet, site: int, protocol: int, payload: Packet) -> bytes:
    """Return an IPv4 packet from `site` to the source of another packet."""
    header = bytearray(struct.pack("!BxH4xBB2x", 0x45, 20 + len(payload), TTL_MAX, protocol))
    header += packed_address(site, 4) + packet[12:16]
    header[10:12] = internet_checksum(header)
    return bytes(header + payload)


def _payload_of(packet: Packet) -> tuple[int, int, bool]:
    """Return the payload's protocol and offset, and whether this is its first or only fragment."""
    if packet[0] < 0x60:
        return packet[9], (packet[0] & 0x0F) * 4, not (packet[6] & 0x1F or packet[7])
    protocol = packet[6]
    offset = 40
    is_first = True
    while is_first and protocol in (*_IPV6_OPTIONS, _IPV6_FRAGMENT) and offset + 8 <= len(packet):
        length = 8
        if protocol == _IPV6_FRAGMENT:
            is_first = not (packet[offset + 2] or packet[offset + 3] & 0xF8)
        else:
            length += 8 * packet[offset + 1]
        protocol = packet[offset]
        offset += length
    return protocol, offset, is_first


def internet_checksum(data: Packet) -> bytes:
    """Return the Internet checksum (RFC 1071): the sum of 16-bit words is taken modulo 0xFFFF."""
    number = int.from_bytes(data, "big") << 8 * (len(data) % 2)
    return (-number % 0xFFFF).to_bytes(2, "big")
