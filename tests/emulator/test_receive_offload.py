"""Checks which TCP segments are joined into one write, and the headers of the result."""

import struct

import pytest

from sim.emulator.offload import JOIN_PACKETS_MIN, NO_OFFLOAD, device_writes
from tests.emulator.icmp_packets import ping, word_sum

pytestmark = pytest.mark.parametrize(("version", "tcp_at"), [(4, 20), (6, 40)])


def flow(version: int, count: int, sequence: int = 5) -> list[bytearray]:
    """Return consecutive segments with 12 bytes of options and 1,400 bytes of data."""
    segments = []
    for number in range(count):
        ip = struct.pack("!BxHHHBBH8s", 0x45, 1452, number, 0x4000, 9, 6, number, b"from--to")
        if version == 6:
            ip = struct.pack("!B3xHBB32s", 0x60, 1432, 6, 9, b"from--to" * 4)
        at = (sequence + 1400 * number) % 2**32
        tcp = struct.pack("!HHIIBBHH14x", 1, 2, at, 7, 0x80, 0x10, 500, number)
        segments.append(bytearray(ip + tcp + bytes([number]) * 1400))
    return segments


def counts(packets: list[bytearray]) -> list[int]:
    return [count for _, count in device_writes(packets)]


def test_a_dense_flow_is_joined_up_to_the_largest_packet(version: int, tcp_at: int) -> None:
    segments = flow(version, 64)
    assert counts(segments) == [46, 18]
    packet = next(device_writes(segments))[0][len(NO_OFFLOAD) :]
    assert packet[tcp_at + 32 :] == b"".join(each[-1400:] for each in segments[:46])
    addresses = packet[12:20] if version == 4 else packet[8:40]
    pseudo_header = addresses + struct.pack("!HH", 6, len(packet) - tcp_at)
    assert packet[tcp_at + 16 : tcp_at + 18] == word_sum(pseudo_header).to_bytes(2)
    assert version == 6 or word_sum(packet[:20]) == 0xFFFF


def test_a_difference_in_the_headers_is_never_hidden(version: int, tcp_at: int) -> None:
    ignored = {tcp_at + 16, tcp_at + 17, *((4, 5, 10, 11) if version == 4 else ())}
    for at in range(tcp_at + 32):
        segments = flow(version, 20)
        segments[5][at] ^= 1
        assert counts(segments) == ([20] if at in ignored else [5, 1, 14])


def test_a_loss_or_a_wrap_of_the_sequence_ends_a_write(version: int, tcp_at: int) -> None:
    segments = flow(version, 20, sequence=-15 * 1400)
    del segments[5]
    assert counts(segments) == [5, 9, 5]


def test_sparse_truncated_and_other_packets_are_unchanged(version: int, tcp_at: int) -> None:
    for packets in (
        flow(version, JOIN_PACKETS_MIN - 1),
        [each[:size] for size, each in enumerate(flow(version, 99))],
        [ping(version, 0, 1, body=bytes(99))] * 20,
    ):
        assert list(device_writes(packets)) == [(NO_OFFLOAD + each, 1) for each in packets]
