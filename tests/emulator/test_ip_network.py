"""The emulated IP network and its packet loop, tested without devices."""

import os
import shutil
import socket
import struct
import subprocess
import time
from itertools import pairwise
from pathlib import Path
from random import Random

import pytest

from protocols.types import MILLISECOND, MINUTE, SECOND
from sim.emulator import network as network_module
from sim.emulator.addresses import GATEWAY_SITE, ipv4_of, ipv6_of, site_of
from sim.emulator.loop import PacketLoop
from sim.emulator.measurements import Lateness, LatenessHistogram, LoopTotals, PathChange
from sim.emulator.network import PAIR_IDLE_NS, IpNetwork, LoopSettings
from sim.emulator.offload import NO_OFFLOAD
from sim.emulator.packets import lower_ttl
from sim.emulator.schedule import ANY_SITE, Hop, Route
from tests.emulator.icmp_packets import ping, word_sum

VERSIONS = pytest.mark.parametrize("version", [4, 6])
"""Runs a test for IPv4 and for IPv6."""


def parse(packet) -> tuple[int | None, int, int, int]:
    """Check an ICMP packet's checksums, and return its sender, TTL, type and code."""
    packet = bytes(packet)
    if packet[0] == 0x45:
        assert word_sum(packet[:20]) == word_sum(packet[20:]) == 0xFFFF
        return site_of(packet[12:16]), packet[8], packet[20], packet[21]
    assert word_sum(packet[8:40] + struct.pack("!II", len(packet) - 40, 58) + packet[40:]) == 0xFFFF
    return site_of(packet[8:24]), packet[7], packet[40], packet[41]


def route(*sites, begin=0, finish=60 * MINUTE, delay_ns=MILLISECOND) -> Route:
    """Return a route with an endpoint's own link at each end, on which transmission is instant."""
    hops = [Hop(link, link[1], delay_ns, 1e15) for link in pairwise(sites)]
    first = Hop((sites[0], ANY_SITE), sites[0], 0, 1e15)
    last = Hop((ANY_SITE, sites[-1]), sites[-1], 0, 1e15)
    return Route(sites[0], sites[-1], begin, finish, (first, *hops, last))


class Bench:
    """A network of 1,000 sites, of which 0 and 1 have devices, and the requests that it makes."""

    def __init__(self, *routes: Route) -> None:
        self.wanted = []
        self.network = IpNetwork(
            LoopSettings(sites=1000),
            lambda *pair: self.wanted.append(pair),
            lambda *pair: self.wanted.remove(pair),
        )
        self.network.hosts |= {0, 1}
        self.network.add_routes(routes, 0)

    def send(self, packet: bytes, now: int = 0):
        self.network.send(0, [bytearray(packet)], now)
        return self.drain()

    def drain(self):
        deliveries = []
        while (deadline := self.network.next_deadline()) is not None:
            deliveries += self.network.advance(deadline)
        return [(at // MILLISECOND, site, packet) for at, site, packet in deliveries]

    def answers(self, packet: bytes, now: int = 0):
        return [(at_ms, site, *parse(packet)) for at_ms, site, packet in self.send(packet, now)]


@pytest.mark.parametrize("site", [0, 255, 65_535, 1_200_000, GATEWAY_SITE])
def test_addresses_lead_back_to_their_site(site):
    assert site_of(ipv4_of(site)) == site_of(ipv6_of(site)) == site


@pytest.mark.parametrize("address", ["10.0.0.0", "10.255.255.255", "11.0.0.1", "::1", "x", b""])
def test_other_addresses_belong_to_no_site(address):
    assert site_of(address) is None


@VERSIONS
def test_ttl_expires_at_each_satellite_in_turn(version):
    bench = Bench(route(0, 7, 8, 1))
    exceeded, request = {4: (11, 8), 6: (3, 128)}[version]
    assert [bench.answers(ping(version, 0, 1, ttl), ttl * SECOND) for ttl in (1, 2, 3)] == [
        [(1002, 0, 7, 255, exceeded, 0)],
        [(2004, 0, 8, 255, exceeded, 0)],
        [(3003, 1, 0, 1, request, 0)],
    ]
    assert bench.network.links.drops == {"ttl": 2}


@VERSIONS
def test_only_the_largest_ttl_crosses_more_than_255_hops(version):
    bench = Bench(route(0, *range(10, 400), 1))
    assert bench.answers(ping(version, 0, 1, 255))[0][1:4] == (1, 0, 1)
    assert bench.answers(ping(version, 0, 1, 64), SECOND)[0][1:3] == (0, 73)


@VERSIONS
def test_site_without_a_device_answers_over_its_own_route(version):
    bench = Bench(route(0, 7, 5), route(5, 8, 9, 0))
    assert bench.answers(ping(version, 0, 5)) == [(5, 0, 5, 253, {4: 0, 6: 129}[version], 0)]
    other = ping(version, 0, 5, kind=200)
    assert bench.answers(other, SECOND)[0][4:] == {4: (3, 3), 6: (1, 4)}[version]


@VERSIONS
@pytest.mark.parametrize("target", [1, 1000])
def test_packet_without_a_path_gets_an_error_that_quotes_it_but_an_error_gets_none(version, target):
    bench = Bench(Route(0, 1, 0, MINUTE, ()))
    unreachable = {4: 3, 6: 1}[version]
    packet = ping(version, 0, target)
    [(_, site, error)] = bench.send(packet)
    assert (site, *parse(error)) == (0, GATEWAY_SITE, 255, unreachable, 0)
    assert error.endswith(packet)
    assert bench.send(ping(version, 0, target, kind=unreachable)) == []
    assert bench.network.links.drops == {"no-route": 2}


@VERSIONS
def test_packets_that_are_read_together_fare_as_if_each_were_read_alone(version):
    rng = Random(1)
    packets = [
        ping(version, 0, rng.choice((1, 1, 1, 2000)), rng.choice((1, 9, 9, 9)), body=bytes(size))
        for size in rng.choices((0, 0, 1400, 1500), k=200)
    ]
    packets[50:50] = [packets[49][:19], b"", packets[49]]
    together = Bench(route(0, 7, 1))
    together.network.send(0, [bytearray(packet) for packet in packets], 0)
    alone = Bench(route(0, 7, 1))
    for packet in packets:
        alone.network.send(0, [bytearray(packet)], 0)
    assert together.drain() == alone.drain()
    assert together.network.links.drops == alone.network.links.drops


def with_ipv4_header(packet: bytes, flags_and_offset: int, options: bytes = b"") -> bytes:
    header = bytearray(packet[:20] + options)
    header[0] += len(options) // 4
    header[2:8] = struct.pack("!3H", len(packet) + len(options), 77, flags_and_offset)
    header[10:12] = bytes(2)
    header[10:12] = struct.pack("!H", 0xFFFF - word_sum(header))
    return bytes(header + packet[20:])


@pytest.mark.parametrize(("version", "header_bytes", "error"), [(4, 20, (3, 4)), (6, 40, (2, 0))])
def test_packet_one_byte_above_the_mtu_gets_an_error_with_the_mtu(version, header_bytes, error):
    bench = Bench(route(0, 7, 1))
    fits, large = (ping(version, 0, 1, body=bytes(n - header_bytes - 8)) for n in (1500, 1501))
    if version == 4:
        fits, large = (with_ipv4_header(packet, 0x4000) for packet in (fits, large))
    [(_, site, message)] = bench.send(large)
    assert (site, *parse(message)) == (0, GATEWAY_SITE, 255, *error)
    assert message[header_bytes + 4 :].startswith(struct.pack("!I", 1500) + large[:100])
    assert [(site, len(packet)) for _, site, packet in bench.send(fits)] == [(1, 1500)]
    assert bench.network.links.drops == {"too-big": 1}


@pytest.mark.parametrize(
    ("word", "words"), [(0, [0x2000, 0x2000 + 184, 368]), (0x2009, [0x2009, 0x20C1, 0x2179])]
)
def test_ipv4_packet_or_fragment_that_may_be_fragmented_arrives_in_fragments(word, words):
    router_alert, timestamp = b"\x94\4\0\0", b"\x44\4\5\0"
    whole = ping(4, 0, 1, body=Random(1).randbytes(2992))
    sent = with_ipv4_header(whole, word, router_alert + timestamp)
    fragments = [bytes(packet) for _, _, packet in Bench(route(0, 7, 1)).send(sent)]
    assert [struct.unpack_from("!3H", each, 2) for each in fragments] == [
        (size, 77, word) for size, word in zip((1500, 1500, 84), words, strict=True)
    ]
    assert [word_sum(each[:28]) for each in fragments] == [0xFFFF] * 3
    assert [each[20:28] for each in fragments] == [sent[20:28], *[router_alert + b"\1" * 4] * 2]
    assert b"".join(each[28:] for each in fragments) == whole[20:]


def test_header_checksum_stays_right_for_any_number_of_routers():
    for routers in range(255):
        packet = bytearray(ping(4, 0, routers * 40_507, 255))
        lower_ttl([packet], routers)
        assert parse(packet)[1] == 255 - routers


def test_site_cannot_send_with_the_address_of_another():
    bench = Bench(route(1, 7, 5))
    bench.network.send(1, [bytearray(ping(4, 1, 5))], 0)
    bench.send(ping(4, 1, 5))
    assert bench.network.links.drops == {"invalid": 1}


@pytest.mark.long
def test_no_bytes_raise_an_exception():
    rng = Random(1)
    bench = Bench(route(0, 7, 1), route(0, 7, 5), route(5, 7, 0), Route(0, 2, 0, MINUTE, ()))
    for now in range(0, 5000 * 5 * MILLISECOND, 5 * MILLISECOND):
        body = rng.randbytes(rng.choice((0, 30, 1452, 1500)))
        packet = bytearray(ping(rng.choice((4, 6)), 0, rng.choice((1, 2, 5, 2000)), body=body))
        for _ in range(rng.randrange(4)):
            position = rng.choice((0, 6, 7, 8, 9, rng.randrange(min(len(packet), 50))))
            packet[position] = rng.choice((0, 1, 43, 44, 58, 0x4F, 0x60, rng.randrange(256)))
        bench.send(bytes(packet[: rng.choice((None, rng.randrange(60)))]), now)
    assert set(bench.network.links.drops) == {"invalid", "no-route", "ttl", "too-big"}


def test_first_packet_waits_for_its_route_and_later_ones_count_an_outdated_route():
    bench = Bench()
    assert bench.send(ping(4, 0, 1)) == []
    assert bench.wanted == [(0, 1), (1, 0)]
    bench.network.add_routes([route(0, 7, 1, finish=SECOND)], 30 * MILLISECOND)
    assert [at_ms for at_ms, _, _ in bench.drain()] == [32]
    assert (bench.network.held_max_ns, bench.network.late_routes) == (30 * MILLISECOND, 0)
    assert len(bench.send(ping(4, 0, 1), SECOND)) == bench.network.late_routes == 1


def test_samples_hold_throughput_round_trip_and_path_changes():
    later = [route(0, 7, 1, begin=SECOND), route(0, 8, 9, 1, begin=2 * SECOND)]
    bench = Bench(route(0, 7, 1), *later, route(1, 7, 0))
    bench.send(ping(4, 0, 1), 2 * SECOND)
    [flow], changes = bench.network.sample(3 * SECOND)
    assert (flow.packets, flow.size_bytes, flow.rtt_ns) == (1, 33, 5 * MILLISECOND)
    assert changes[2:] == [PathChange(2 * SECOND, 0, 1, (0, 8, 9, 1), 3 * MILLISECOND)]
    assert bench.network.sample(4 * SECOND) == ([], [])


def test_idle_pair_is_forgotten_but_not_while_a_packet_is_under_way():
    bench = Bench(route(0, 1, delay_ns=10 * MINUTE))
    bench.network.send(0, [bytearray(ping(4, 0, 1))], 0)
    bench.network.sample(5 * MINUTE)
    bench.drain()
    assert len(bench.network.sample(10 * MINUTE)[0]) == 1
    bench.network.sample(10 * MINUTE + PAIR_IDLE_NS)
    assert bench.wanted == []
    assert bench.send(ping(4, 0, 1), 20 * MINUTE) == []
    assert bench.wanted == [(0, 1), (1, 0)]


@pytest.mark.parametrize(("limit", "dropped"), [("PAIRS_MAX", 3), ("HELD_PACKETS_MAX", 1)])
def test_full_table_drops_packets_and_fails_the_verdict(monkeypatch, limit, dropped):
    monkeypatch.setattr(network_module, limit, 4)
    bench = Bench()
    for target in range(1, 6):
        bench.send(ping(4, 0, target))
    assert bench.network.links.drops == {"overload": dropped}
    assert not LoopTotals(drops=dict(bench.network.links.drops)).kept_up


@pytest.mark.parametrize(
    ("late_ms", "packets", "kept_up"),
    [(4, 500, True), (50, 5, True), (6, 20, False), (101, 1, False)],
)
def test_verdict_bounds_the_99th_percentile_and_the_maximum(late_ms, packets, kept_up):
    histogram = LatenessHistogram()
    histogram.add(60_000, 1000)
    histogram.add(late_ms * MILLISECOND, packets)
    late = histogram.summary()
    assert late == Lateness(60_000, late.p99_ns, late_ms * MILLISECOND)
    assert LoopTotals(written_late=late).kept_up == LoopTotals(read_late=late).kept_up == kept_up


def run_loop(pcap: Path, statistics: Path, meanwhile=lambda: None) -> LoopTotals:
    """Ping site 5 through a loop whose device is a socket, and call `meanwhile` from the loop."""
    loop = PacketLoop(LoopSettings(10), time.monotonic_ns(), *[lambda *arguments: None] * 3)
    device, program = socket.socketpair(socket.AF_UNIX, socket.SOCK_DGRAM)
    statistics.write_text("\n\n sky: 0 0 0 0 0 0 0 0 0 0 0 2 0 0 0 0\n")
    with device, program, statistics.open() as file:
        device.setblocking(False)
        loop.attach(0, device.fileno(), file.fileno(), pcap)
        loop.add_routes([route(0, 7, 5), route(5, 7, 0)])
        loop.watch(program.fileno(), loop.stop)
        sent = (NO_OFFLOAD + b"junk", NO_OFFLOAD + ping(6, 0, 5))
        loop.call_at(0, lambda: (*map(program.send, sent), meanwhile()))
        loop.run()
        assert parse(program.recv(2000)[len(NO_OFFLOAD) :]) == (5, 254, 129, 0)
        return loop.close()


@pytest.mark.linux
def test_loop_reports_a_stall_and_the_drops_of_the_kernel(tmp_path):
    def stall():
        (tmp_path / "dev").write_text("\n\n sky: 0 0 0 0 0 0 0 0 0 0 0 9 0 0 0 0\n")
        time.sleep(0.02)

    totals = run_loop(Path(os.devnull), tmp_path / "dev", stall)
    assert (totals.packets, totals.drops, totals.device_drops) == (2, {"invalid": 1}, 7)
    assert totals.read_late.max_ns >= 20 * MILLISECOND
    assert not totals.kept_up


@pytest.mark.linux
def test_capture_that_cannot_be_written_is_reported_and_packets_still_move(tmp_path):
    totals = run_loop(tmp_path / "dev" / "a.pcap", tmp_path / "dev")
    assert "a.pcap is incomplete" in totals.problems()[-1]


@pytest.mark.linux
@pytest.mark.skipif(not shutil.which("tcpdump"), reason="tcpdump is not installed")
def test_tcpdump_reads_the_capture(tmp_path):
    run_loop(tmp_path / "a.pcap", tmp_path / "dev")
    with (tmp_path / "a.pcap").open() as capture:
        text = subprocess.check_output(["tcpdump", "-vnr", "-"], stdin=capture, text=True)
    assert "fd00:5a7::6 > fd00:5a7::1: [icmp6 sum ok] ICMP6, echo reply" in text
