"""Tests of queues, windows and shares of the store, against figures worked out by hand."""

from collections import Counter
from random import Random

import pytest
from msgspec.structs import replace

import protocols
from meshd.base.waits import REAL_TIME
from meshd.core import LinkLost, PayloadLost, PayloadOffered, SendFrame, StatementAccepted
from meshd.network.forwarding.fair_queue import FairQueue, Flow
from meshd.network.forwarding.lanes import LinkLanes
from protocols.features import DRAINED, OLDEST_PEER
from protocols.forward import Accepted, Backlog, FlowKind, Hop, Packet, Refused, Undelivered
from protocols.priority import Priority
from protocols.record import Presence
from protocols.types import MILLISECOND, SECOND, LinkId, NodeId, PacketId
from tests.network.forwarding.forwarder_harness import (
    DIAMOND,
    LINE,
    NODES,
    T0,
    A,
    B,
    C,
    D,
    ForwarderHarness,
)

FRAME = 12_500
"""Size of a test packet with its header. It takes 100 ms at 1 Mb/s."""

PAYLOAD = bytes(FRAME - 270)


def linked(me, contacts=LINE, rate_bps=1e6):
    harness = ForwarderHarness(me, contacts, rate_bps)
    for a, b, *_ in contacts:
        if me in (NODES[a], NODES[b]):
            harness.link(NODES[a] if NODES[b] == me else NODES[b])
    return harness


def offer(harness, name, to, lifetime_s=60.0, now=T0, payload=PAYLOAD, port="app", **more):
    lifetime_ns = round(lifetime_s * SECOND)
    return harness.hear(PayloadOffered(PacketId(name), to, port, payload, lifetime_ns, **more), now)


def relayed(name, source=A, lifetime_s=60, payload=PAYLOAD, **more):
    hops = (Hop(A, T0),)
    expires_at = T0 + lifetime_s * SECOND
    return Packet(PacketId(name), source, C, "app", payload, T0, expires_at, 64, hops, **more)


def sent(effects, kind=Packet):
    messages = (protocols.LINK.decode(e.frame) for e in effects if isinstance(e, SendFrame))
    return [message for message in messages if isinstance(message, kind)]


def losses(effects):
    return [(effect.packet, effect.code) for effect in effects if isinstance(effect, PayloadLost)]


def advertise(harness, node, *features, at=T0 + 1):
    presence = replace(Presence(node, f"n{NODES.index(node)}", ()), features=features)
    for effect in harness.router.handle(StatementAccepted(node, presence, at), at):
        return harness.hear(effect, at)
    return []


# --- fair queueing --------------------------------------------------------------------------------


@pytest.mark.parametrize("seed", range(5))
def test_backlogged_flows_get_equal_bytes_and_keep_their_order(seed):
    """Golestani's bound: two flows differ by at most the sum of their largest packets."""
    rng, queue, sizes = Random(seed), FairQueue(), {}
    for source, largest in ((A, 100), (B, 1_000), (C, 5_000)):
        for number in range(2_000):
            sizes[source, number] = rng.randint(largest // 2, largest)
            queue.add(Flow(source, FlowKind.DATAGRAM), (source, number), sizes[source, number])
    served, counts = Counter(), Counter()
    while served[A] < 100_000:
        source, number = key = queue.head()
        queue.remove(Flow(source, FlowKind.DATAGRAM), key, is_served=True)
        assert number == counts[source]
        counts[source] += 1
        served[source] += sizes[key]
        assert abs(served[A] - served[B]) <= 1_100 and abs(served[A] - served[C]) <= 5_100


def test_a_detour_gets_one_part_in_129_of_a_link_that_a_shortest_path_fills():
    queue, flows = FairQueue(), {A: Flow(A, FlowKind.DATAGRAM), B: Flow(B, FlowKind.DETOUR)}
    for number in range(400):
        for source, flow in flows.items():
            queue.add(flow, (source, number), 100)
    served = Counter()
    for _ in range(387):
        key = queue.head()
        queue.remove(flows[key[0]], key, is_served=True)
        served[key[0]] += 1
    assert served == {A: 384, B: 3}


# --- windows --------------------------------------------------------------------------------------


@pytest.mark.long
@pytest.mark.parametrize("priority", Priority)
@pytest.mark.parametrize(
    ("rate_bps", "count"), [(1e6, 2), (100e6, 140), (1e9, 1_342), (100e9, 1_342)]
)
def test_a_window_holds_two_round_trips_and_an_allowance(rate_bps, count, priority):
    """That is 140 ms here, but at least 32 KiB and at most 16 MiB."""
    harness = linked(A, rate_bps=rate_bps)
    offers = (offer(harness, f"p{n}", B, priority=priority) for n in range(count + 2))
    assert sum(len(sent(effects)) for effects in offers) == pytest.approx(count, abs=1)


def run_link(rate_bps, round_trip_ns, count):
    """Keep the lane of an unplanned link full for `count` packets, and return it."""
    link = LinkLanes(REAL_TIME)
    link.set_plan((0.0, 0.0), round_trip_ns // 2, 0)
    lane = link.lanes[Priority.INTERACTIVE]
    lane.queue.add(Flow(A, FlowKind.DATAGRAM), (PacketId("waiting"), 1), FRAME)
    now, free_at, flight = 0, 0, []
    for _ in range(count):
        while not lane.is_full(FRAME):
            free_at = max(free_at, now) + round(FRAME * 8 * SECOND / rate_bps)
            flight.append((now, lane.flight_bytes, free_at + round_trip_ns))
            lane.flight_count += 1
            lane.flight_bytes += FRAME
        sent_at, ahead_bytes, now = flight.pop(0)
        lane.flight_count -= 1
        lane.flight_bytes -= FRAME
        lane.on_answer(sent_at, ahead_bytes, FRAME, now)
    return lane


@pytest.mark.parametrize("rate_bps", [2e6, 20e6, 300e6])
@pytest.mark.parametrize("round_trip_ms", [1, 100])
def test_the_rate_of_an_unplanned_link_is_measured(rate_bps, round_trip_ms):
    lane = run_link(rate_bps, round_trip_ms * MILLISECOND, 5_000)
    assert 8 * SECOND / lane.byte_ns == pytest.approx(rate_bps, rel=0.05)
    assert lane.window_bytes == pytest.approx(
        max(32_768, rate_bps / 8 * (2 * round_trip_ms + 100) / 1_000), rel=0.05
    )


def test_a_packet_that_was_half_sent_does_not_make_its_link_seem_faster():
    """The second packet follows after 50 ms, so its answer takes 50 + 100 + 10 ms at 1 Mb/s."""
    link = LinkLanes(REAL_TIME)
    link.set_plan((8_000.0, 8_000.0), 5 * MILLISECOND, 0)
    lane = link.lanes[Priority.INTERACTIVE]
    lane.queue.add(Flow(A, FlowKind.DATAGRAM), (PacketId("waiting"), 1), FRAME)
    lane.on_answer(50 * MILLISECOND, FRAME, FRAME, 210 * MILLISECOND)
    assert lane.byte_ns == 8_000


def test_a_stall_is_forgotten_once_its_packets_are_acknowledged():
    harness = linked(A, rate_bps=100e6)
    for name in "pqr":
        offer(harness, name, B)
    later = T0 + SECOND
    for name in "pqr":
        harness.get(B, Accepted(PacketId(name), 1), later)
    assert len(sent(e for n in range(100) for e in offer(harness, f"p{n}", B, 1, later))) == 100


# --- packets that cannot arrive in time -----------------------------------------------------------


def test_a_datagram_is_refused_if_the_queue_would_make_it_late():
    """A packet has 892 ms of slack, and may wait 803 ms. The tenth would wait 880 ms."""
    harness = linked(A)
    effects = [e for n in range(11) for e in offer(harness, f"p{n}", B, lifetime_s=1)]
    assert losses(effects) == [("p9", "congested"), ("p10", "congested")]


def test_a_durable_packet_waits_where_a_datagram_is_refused():
    harness = linked(A)
    effects = [e for n in range(30) for e in offer(harness, f"p{n}", B, 1, durable=True)]
    assert not losses(effects) and len(harness.held) == 30


def test_a_packet_whose_turn_comes_too_late_is_not_sent():
    harness = linked(A)
    for number in range(3):
        offer(harness, f"p{number}", B, lifetime_s=1)
    effects = harness.get(B, Accepted(PacketId("p0"), 1), T0 + 950 * MILLISECOND)
    assert (sent(effects), losses(effects)) == ([], [("p2", "congested")])


def test_a_relay_accepts_a_datagram_that_it_drops_and_tells_the_source():
    harness = linked(B)
    for number in range(9):
        harness.get(A, relayed(f"p{number}", lifetime_s=1))
    effects = harness.get(A, relayed("late", lifetime_s=1))
    (report,) = sent(effects)
    assert sent(effects, Accepted) == [Accepted(PacketId("late"), 1)]
    assert protocols.REPORT.decode(report.payload) == Undelivered("late", "app", C, "congested")


def test_a_light_source_passes_the_queue_of_a_heavy_one():
    harness = linked(B)
    for number in range(100):
        offer(harness, f"p{number}", C)
    assert not sent(harness.get(A, relayed("light", lifetime_s=1)))
    answers = (
        harness.get(C, Accepted(PacketId(f"p{n}"), 1), T0 + (120 + 100 * n) * MILLISECOND)
        for n in range(2)
    )
    assert "light" in [packet.id for effects in answers for packet in sent(effects)]


def test_queued_packets_take_another_path_in_order_when_their_link_is_lost():
    harness = linked(A, DIAMOND)
    for number in range(5):
        offer(harness, f"p{number}", D)
    effects = harness.hear(LinkLost(LinkId(1), B, False, "silent"))
    for number in range(3):
        effects += harness.get(C, Accepted(PacketId(f"p{number}"), 1), T0 + SECOND // 8)
    assert [packet.id for packet in sent(effects)] == [f"p{number}" for number in range(5)]


# --- shares of the store --------------------------------------------------------------------------


@pytest.mark.long
@pytest.mark.parametrize("payload", [b"", bytes(100_000)], ids=["entries", "bytes"])
def test_a_full_lane_leaves_room_for_other_sources_classes_and_neighbours(payload):
    """One source gets two thirds of the 3,584 entries or 56 MiB that are not reserved."""
    harness = linked(B)
    count = 0
    while not losses(offer(harness, f"p{count}", C, 500, payload=payload)):
        count += 1
    assert count == pytest.approx(2 / 3 * (587 if payload else 3_584), rel=0.02)
    assert losses(offer(harness, "more", C, 500, payload=payload)) == [("more", "congested")]
    harness.get(A, relayed("other source", payload=payload))
    assert "other source" in harness.held
    assert not losses(offer(harness, "letter", C, 1, payload=payload, durable=True))
    assert sent(offer(harness, "other neighbour", A, payload=payload))
    assert sent(offer(harness, "other class", C, payload=bytes(5_000), priority=Priority.BULK))


@pytest.mark.long
def test_control_packets_have_an_eighth_of_the_store_to_themselves():
    harness = ForwarderHarness(B, LINE)
    harness.link(A)
    for number in range(4_000):
        harness.get(A, relayed(f"p{number}", NodeId(f"source {number}"), payload=b""))
    assert len(harness.held) == 3_584
    effects = harness.get(A, relayed("durable", payload=b"", durable=True))
    assert sent(effects, Refused) == [Refused(PacketId("durable"), 1, "busy")]
    assert sent(offer(harness, "control", A, priority=Priority.CONTROL))


# --- other paths ----------------------------------------------------------------------------------


def first_hops(harness, count, interval_ms, **more):
    """Offer packets for D, acknowledge none, and return the neighbour that each is bound for."""
    for number in range(count):
        offer(harness, f"p{number:02}", D, now=T0 + number * interval_ms * MILLISECOND, **more)
    return "".join(each.sent_to or each.queued_for for each in harness.forwarder.view())


def test_a_burst_keeps_to_the_shortest_path():
    assert first_hops(linked(A, DIAMOND), 20, 1) == "B" * 20


def test_a_queue_that_persists_sends_datagrams_on_a_detour():
    """The third packet finds the window full at 100 ms, and the seventh at 300 ms still does."""
    assert first_hops(linked(A, DIAMOND), 11, 50) == "BBBBBBBBCCC"


@pytest.mark.parametrize("more", [{"port": "stream"}, {"durable": True}], ids=str)
def test_streams_and_durable_packets_keep_to_one_path(more):
    assert first_hops(linked(A, DIAMOND), 20, 50, **more) == "B" * 20


@pytest.mark.parametrize(("features", "count"), [((OLDEST_PEER,), 4), ((), 0)])
def test_a_relay_tells_only_a_source_that_understands_it_of_its_queue(features, count):
    """The queue counts as persistent from the seventh packet, and three packets exceed 32 KiB."""
    harness = linked(B)
    advertise(harness, A, *features)
    reports = []
    for number in range(20):
        now = T0 + number * 50 * MILLISECOND
        effects = harness.get(A, relayed(f"p{number}"), now)
        reports += [packet for packet in sent(effects) if packet.port == "report"]
        for report in reports:
            harness.get(A, Accepted(report.id, 1), now + 20 * MILLISECOND)
    notices = [protocols.REPORT.decode(report.payload) for report in reports]
    assert len(notices) == count
    first = Backlog(C, Priority.INTERACTIVE, FlowKind.DATAGRAM, 7 * 12_560 * 8_000, 8 * MILLISECOND)
    assert notices[:1] == [first][:count]


def notified(contacts, wait_ms):
    """Return a source that has heard from B that its next link takes 100 ms for each packet."""
    harness = linked(A, contacts, 1e9)
    peer = NODES[contacts[-2][1]]
    notice = Backlog(
        peer, Priority.INTERACTIVE, FlowKind.DATAGRAM, wait_ms * MILLISECOND, 8 * MILLISECOND
    )
    harness.forwarder.full_links.on_notice(B, notice, T0)
    return harness


def test_a_notice_diverts_datagrams_until_the_far_queue_has_drained():
    """The first packet starts the search for a detour, and adds 100 ms to the far queue."""
    harness = notified(DIAMOND, 200)
    assert harness.forwarder.full_links.view(T0) == [(B, D, Priority.INTERACTIVE, SECOND // 5)]
    assert first_hops(harness, 5, 90) == "BCCCB"
    assert not harness.forwarder.full_links.view(T0 + 2 * SECOND)


def test_a_source_holds_datagrams_back_and_sends_them_at_the_rate_of_a_far_link():
    """The far queue has room from 200 ms on. A packet is held for half of its lifetime at most."""
    harness = notified(LINE, 500)
    effects = [e for n in range(14) for e in offer(harness, f"p{n}", D, lifetime_s=2.4)]
    assert not effects
    times_ms = {}
    while harness.held:
        now, woken = harness.wake()
        effects += woken
        for packet in sent(woken):
            times_ms[packet.id] = (now - T0) // MILLISECOND
            harness.get(B, Accepted(packet.id, 1), now)
    assert times_ms == {f"p{n}": 200 + 100 * n for n in range(10)}
    assert losses(effects) == [(f"p{n}", "congested") for n in range(10, 14)]


# --- drained relays -------------------------------------------------------------------------------


def test_packets_wait_for_a_drained_relay_without_asking_it_again():
    harness = linked(A)
    assert sent(offer(harness, "p", C, 500))
    advertise(harness, B, DRAINED)
    assert not harness.get(B, Refused(PacketId("p"), 1, "draining"))
    assert not offer(harness, "q", C, 500)
    assert sent(offer(harness, "for the relay", B))
    harness.get(B, Accepted(PacketId("for the relay"), 1))
    wakes = [harness.wake() for _ in range(3)]
    assert wakes[-1][0] > T0 + 60 * SECOND and not any(effects for _, effects in wakes)
    assert [packet.id for packet in sent(advertise(harness, B, at=wakes[-1][0]))] == ["p", "q"]
