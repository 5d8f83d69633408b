"""Generic receive offload (GRO): joins consecutive TCP segments into one write to a TUN device.

Each write runs the receiver's TCP stack and may wake its program, which costs more than carrying
the packet does. Network cards join segments for the same reason. Links still carry single packets.
"""

import struct
from collections.abc import Iterator, Sequence
from functools import cache

from sim.emulator.packets import PACKET_BYTES_MAX, Packet, internet_checksum

_VIRTIO_HEADER = struct.Struct("=BBHHHH")
"""The `virtio_net_hdr` that precedes each packet on a device (linux/virtio_net.h).

Its fields are flags, the kind of segments, the size of their headers and of their payloads, the
offset at which the checksummed data begins, and the checksum's offset in that data.
"""

NO_OFFLOAD = bytes(_VIRTIO_HEADER.size)
"""The device header of an ordinary packet."""

JOIN_PACKETS_MIN = 12
"""Number of packets that must be due at a site at once before any are joined.

A punctual loop sees that many from about 300 Mb/s on, so slower flows arrive packet by packet.
"""

_TCP = 6
"""The protocol number of TCP."""

_ACK = 0x10
"""TCP's flag ACK. A segment with any further flag but PSH is never joined."""

_PSH = 0x08
"""TCP's flag PSH."""

_NEEDS_CHECKSUM = 1
"""The device flag for a packet whose checksum covers only the pseudo-header so far."""

_SEGMENT_KINDS = {20: 1, 40: 4}
"""VIRTIO_NET_HDR_GSO_TCPV4 and VIRTIO_NET_HDR_GSO_TCPV6, by the size of the IP header."""


def device_writes(packets: Sequence[Packet]) -> Iterator[tuple[bytes, int]]:
    """Yield the writes that deliver packets in order, each with the number of packets in it."""
    is_dense = len(packets) >= JOIN_PACKETS_MIN
    begin = 0
    while begin < len(packets):
        first = packets[begin]
        offsets = _offsets_in(first) if is_dense else None
        count = _run_length(packets[begin:], *offsets) if offsets else 1
        if offsets and count > 1:
            yield _join(packets[begin : begin + count], *offsets), count
        else:
            yield NO_OFFLOAD + first, 1
        begin += count


def _offsets_in(packet: Packet) -> tuple[int, int] | None:
    """Return where a plain TCP segment's header and data begin, or None for any other packet."""
    if len(packet) <= 60:
        return None
    if packet[0] == 0x45 and packet[9] == _TCP and not (packet[6] & 0x3F or packet[7]):
        tcp_at = 20
        size = packet[2] << 8 | packet[3]
    elif packet[0] >> 4 == 6 and packet[6] == _TCP:
        tcp_at = 40
        size = tcp_at + (packet[4] << 8 | packet[5])
    else:
        return None
    data_at = tcp_at + 4 * (packet[tcp_at + 12] >> 4)
    is_plain = packet[tcp_at + 13] & ~_PSH == _ACK and tcp_at + 20 <= data_at < size == len(packet)
    return (tcp_at, data_at) if is_plain else None


def _run_length(packets: Sequence[Packet], tcp_at: int, data_at: int) -> int:
    """Count the leading segments that are in sequence and have otherwise equal headers."""
    mask = _compared_bits(tcp_at, data_at)
    first = packets[0]
    size = len(first)
    step = size - data_at
    until_wrap = 2**32 - int.from_bytes(first[tcp_at + 4 : tcp_at + 8])
    sequence_step = step << 8 * (data_at - tcp_at - 8)
    expected = int.from_bytes(first[:data_at]) & mask
    count = 1
    for packet in packets[1 : min(PACKET_BYTES_MAX - data_at, until_wrap) // step]:
        expected += sequence_step
        if len(packet) != size or int.from_bytes(packet[:data_at]) & mask != expected:
            break
        count += 1
    return count


@cache
def _compared_bits(tcp_at: int, data_at: int) -> int:
    """Return a mask for the headers, without the checksums, PSH and IPv4's identification."""
    compared = bytearray(b"\xff" * data_at)
    compared[tcp_at + 13] ^= _PSH
    for at in (tcp_at + 16, 4, 10) if tcp_at == 20 else (tcp_at + 16,):
        compared[at : at + 2] = bytes(2)
    return int.from_bytes(compared)


def _join(segments: Sequence[Packet], tcp_at: int, data_at: int) -> bytes:
    """Return one large segment behind a device header, from which the kernel can split it again."""
    headers = bytearray(segments[0][:data_at])
    step = len(segments[0]) - data_at
    size = data_at + step * len(segments)
    if tcp_at == 20:
        headers[2:4] = size.to_bytes(2)
        headers[10:12] = internet_checksum(headers[:10] + headers[12:20])
        addresses = headers[12:20]
    else:
        headers[4:6] = (size - tcp_at).to_bytes(2)
        addresses = headers[8:40]
    headers[tcp_at + 13] |= segments[-1][tcp_at + 13]
    pseudo_header_sum = (int.from_bytes(addresses) + _TCP + size - tcp_at) % 0xFFFF
    headers[tcp_at + 16 : tcp_at + 18] = pseudo_header_sum.to_bytes(2)
    device = _VIRTIO_HEADER.pack(_NEEDS_CHECKSUM, _SEGMENT_KINDS[tcp_at], data_at, step, tcp_at, 16)
    return b"".join([device, headers, *[segment[data_at:] for segment in segments]])
