"""Tests of custody transfer: which node holds a packet, for how long, and how loss is reported."""

import msgspec
import pytest

import protocols
from meshd.core import (
    DrainChanged,
    Draining,
    Effect,
    LinkLost,
    LinkReady,
    Note,
    PayloadArrived,
    PayloadLost,
    PayloadOffered,
    PlanLoaded,
    RoutesChanged,
    SendFrame,
)
from meshd.network.forwarding import custody as limits
from meshd.network.forwarding.echo import Echo
from meshd.network.forwarding.loops import LINK_NEWS_NS
from meshd.orbits.contacts import plan_from_contacts
from protocols.bounds import PAYLOAD_BYTES_MAX
from protocols.forward import Accepted, Hop, Packet, Refused, Undelivered
from protocols.types import MILLISECOND, SECOND, LinkId, NodeId, PacketId
from tests.network.forwarding.forwarder_harness import (
    DIAMOND,
    END,
    LINE,
    NODES,
    T0,
    A,
    B,
    C,
    D,
    ForwarderHarness,
    P,
    arrived,
    budget_with,
    light,
    packet,
    to,
)

SENDING_NS = 2
"""Transmission time of the 2-byte test payload at 10 Gb/s, rounded up."""


def test_packet_goes_to_the_next_hop() -> None:
    harness = ForwarderHarness(A, LINE)
    harness.link(B)
    assert harness.offer(C) == [to(B, packet())]


def test_custody_is_released_only_by_the_accepting_hop() -> None:
    harness = ForwarderHarness(A, LINE)
    harness.link(B)
    harness.offer(C)
    assert harness.get(C, Accepted(P, 1)) == [] and harness.held == [P]
    assert harness.get(B, Accepted(P, 2)) == [] and harness.held == [P]
    assert harness.get(B, Accepted(PacketId("q"), 1)) == [] and harness.held == [P]
    assert harness.get(B, Accepted(P, 1)) == [] and harness.held == []


def test_relay_accepts_then_sends_on() -> None:
    harness = ForwarderHarness(B, LINE)
    harness.link(A)
    harness.link(C)
    assert harness.get(A, packet()) == [to(A, Accepted(P, 1)), to(C, packet(hops=(A, B)))]


def test_packet_sent_again_is_accepted_again_and_held_once() -> None:
    harness = ForwarderHarness(B, LINE)
    harness.link(A)
    harness.get(A, packet())
    assert harness.get(A, packet()) == [to(A, Accepted(P, 1))]
    assert harness.held == [P]


def test_packet_is_delivered_once_whatever_path_it_takes() -> None:
    harness = ForwarderHarness(C, LINE)
    harness.link(B)
    harness.link(D)
    first = packet(hops=(A, B))
    again = packet(hops=(A, B))
    other = packet(hops=(A, B, D))
    assert harness.get(B, first) == [to(B, Accepted(P, 2)), arrived(A, A, B, C)]
    assert harness.get(B, again) == [to(B, Accepted(P, 2))]
    assert harness.get(D, other) == [to(D, Accepted(P, 3))]


def test_packet_to_oneself_is_delivered_at_once() -> None:
    assert ForwarderHarness(A, LINE).offer(A) == [arrived(A, A)]


def test_packet_waits_for_next_contact() -> None:
    opens = T0 + 20 * SECOND
    harness = ForwarderHarness(A, [(0, 1, opens, END)])
    assert harness.offer(B) == []
    assert harness.forwarder.next_deadline() == opens
    assert harness.link(B, opens) == [to(B, packet(to=B))]


def test_packet_waits_for_a_late_link() -> None:
    harness = ForwarderHarness(A, LINE)
    assert harness.offer(C) == []
    assert harness.wake() == (T0 + SECOND, [])
    assert harness.link(B, T0 + 2 * SECOND) == [to(B, packet())]


def test_a_lost_link_sends_the_packet_on_another_path() -> None:
    harness = ForwarderHarness(A, DIAMOND)
    harness.link(B)
    harness.link(C)
    assert harness.offer(D) == [to(B, packet(to=D))]
    lost = LinkLost(LinkId(1), B, False, "peer-closed")
    assert harness.hear(lost) == [to(C, packet(to=D))]


def test_a_refused_packet_takes_another_path_and_names_the_dead_link() -> None:
    harness = ForwarderHarness(A, DIAMOND)
    harness.link(B)
    harness.link(C)
    harness.offer(D)
    assert harness.get(C, Refused(P, 1, "store-full")) == []  # the packet was not sent to C
    effects = harness.get(B, Refused(P, 1, "store-full"))
    assert effects == [to(C, packet(to=D, dead=((A, B),)))]


def test_a_silent_neighbour_gets_the_packet_three_times_and_is_then_avoided() -> None:
    harness = ForwarderHarness(A, DIAMOND)
    harness.link(B)
    harness.link(C)
    harness.offer(D)
    patience = 2 * SECOND + 2 * (10 * MILLISECOND + SENDING_NS)
    assert harness.wake() == (T0 + patience, [to(B, packet(to=D))])
    assert harness.wake()[1] == [to(B, packet(to=D))]
    assert harness.wake()[1] == [to(C, packet(to=D, dead=((A, B),)))]


def test_a_slow_neighbour_gets_more_time() -> None:
    """The timeout must adapt, because retransmissions would slow an overloaded neighbour
    further.
    """
    harness = ForwarderHarness(A, LINE)
    harness.link(B)
    harness.offer(C)
    assert harness.wake()[1] == [to(B, packet())]  # retransmitted before B acknowledges
    harness.get(B, Accepted(P, 1), T0 + 5 * SECOND)
    later = T0 + 6 * SECOND
    harness.offer(C, now=later, id="next")
    light = 2 * (10 * MILLISECOND + SENDING_NS)
    assert harness.wake()[0] == later + light + 2 * (5 * SECOND - light)
    harness.hear(LinkLost(LinkId(1), B, False, "peer-closed"), later)
    harness.hear(LinkReady(LinkId(1), B, True, 0), later)
    assert harness.wake()[0] < later + 5 * SECOND  # a new link resets the delay estimate


def test_one_very_late_answer_delays_a_retransmission_by_half_a_minute_at_most() -> None:
    harness = ForwarderHarness(A, LINE)
    harness.link(B)
    harness.offer(C)
    harness.get(B, Accepted(P, 1), T0 + 25 * SECOND)
    harness.offer(C, lifetime_s=300, now=T0 + 26 * SECOND, id="next")
    assert harness.wake()[0] // SECOND == T0 // SECOND + 26 + 30


def test_a_slow_neighbour_does_not_delay_the_report_that_a_packet_has_expired() -> None:
    harness = ForwarderHarness(A, LINE)
    harness.link(B)
    harness.offer(C)
    harness.get(B, Accepted(P, 1), T0 + 25 * SECOND)
    harness.offer(C, lifetime_s=10, now=T0 + 26 * SECOND, id="next")
    at, (lost,) = harness.wake()
    assert (at, lost.code) == (T0 + 36 * SECOND, "expired")


def test_when_every_path_is_dead_all_are_tried_again() -> None:
    harness = ForwarderHarness(A, LINE)
    harness.link(B)
    harness.offer(C)
    assert harness.get(B, Refused(P, 1, "store-full")) == []
    effects: list[Effect] = []
    while not effects:
        at, effects = harness.wake()
    assert (at, effects) == (T0 + SECOND, [to(B, packet())])


def test_a_dead_path_is_tried_again_long_before_a_later_contact() -> None:
    """A packet must not wait minutes for a later contact when its original path has recovered."""
    harness = ForwarderHarness(A, [*LINE, (0, 2, T0 + 50 * SECOND, END)])
    harness.link(B)
    harness.offer(C)
    assert harness.get(B, Refused(P, 1, "store-full")) == []
    assert harness.wake() == (T0 + 2 * LINK_NEWS_NS, [to(B, packet())])
    again = harness.get(B, packet(hops=(A, B)))  # B sends it back
    assert again == [to(B, Accepted(P, 2))]
    harness.get(B, Accepted(P, 1))
    assert harness.wake()[0] == T0 + 4 * LINK_NEWS_NS  # the delay doubles with each visit


def test_new_routes_move_waiting_packets() -> None:
    harness = ForwarderHarness(A, [(0, 1, T0 + 50 * SECOND, END)])
    harness.offer(B)
    plan = plan_from_contacts(("satellite",) * 4, LINE, light, (T0, END))
    harness.router.handle(PlanLoaded(plan), T0)
    harness.link(B)
    assert harness.hear(RoutesChanged()) == []  # already sent when the link came up
    assert harness.forwarder.view()[0].sent_to == B


def test_expired_packet_is_reported_to_its_source() -> None:
    harness = ForwarderHarness(B, [(0, 1, T0, END)])  # no contact with C
    harness.link(A)
    assert harness.get(A, packet()) == [to(A, Accepted(P, 1))]
    effects: list[Effect] = []
    while not effects:
        at, effects = harness.wake()
    assert at == T0 + 60 * SECOND
    note, report = effects
    assert note == Note("packet-dropped", {"packet": P, "code": "expired", "port": "app"})
    assert isinstance(report, SendFrame)
    sent = protocols.LINK.decode(report.frame)
    assert isinstance(sent, Packet) and (sent.id, sent.destination, sent.port) == (
        "p!",
        A,
        "report",
    )
    undelivered = Undelivered(P, "app", C, "expired")
    assert protocols.REPORT.decode(sent.payload) == undelivered
    source = ForwarderHarness(A, LINE)
    delivery = PayloadArrived(sent.id, B, "report", sent.payload, at, (B, A), (at, at))
    assert source.hear(delivery) == [PayloadLost(P, "app", C, "expired", B)]


def test_packet_past_its_hop_limit_is_given_up() -> None:
    harness = ForwarderHarness(B, LINE)
    harness.link(A)
    harness.link(C)
    accepted, note, report = harness.get(A, packet(hop_limit=0))
    assert accepted == to(A, Accepted(P, 1))
    assert note == Note("packet-dropped", {"packet": P, "code": "hop-limit", "port": "app"})
    assert isinstance(report, SendFrame) and report.link == LinkId(0)
    assert harness.held == ["p!"]


def test_lost_report_is_not_reported() -> None:
    harness = ForwarderHarness(B, LINE)
    harness.link(A)
    lost = Packet(P, A, C, "report", b"", T0, T0 + SECOND, 0, (Hop(A, T0),))
    _, *rest = harness.get(A, lost)
    assert rest == [Note("packet-dropped", {"packet": P, "code": "hop-limit", "port": "report"})]


def test_malformed_report_is_noted() -> None:
    delivery = PayloadArrived(P, B, "report", b"\xc1", T0, (B, A), (T0, T0))
    (note,) = ForwarderHarness(A, LINE).hear(delivery)
    assert isinstance(note, Note) and note.code == "bad-message"


def test_full_store_refuses() -> None:
    harness = ForwarderHarness(
        B, [(0, 1, T0, END), (1, 2, T0 + 50 * SECOND, END)], budget=budget_with(custody_packets=3)
    )
    harness.link(A)
    assert [harness.offer(C, id=f"q{i}") for i in range(3)] == [[], [], []]
    assert harness.offer(C) == [PayloadLost(P, "app", C, "store-full", B)]
    assert harness.get(A, packet()) == [to(A, Refused(P, 1, "store-full"))]
    assert harness.get(A, packet(to=B)) == [to(A, Accepted(P, 1)), arrived(A, A, B)]


def test_full_store_counts_bytes() -> None:
    harness = ForwarderHarness(A, LINE, budget=budget_with(custody_bytes=5))
    assert (harness.offer(C, id="q1"), harness.offer(C, id="q2")) == ([], [])
    assert harness.offer(C) == [PayloadLost(P, "app", C, "store-full", A)]


def test_flight_to_a_neighbour_is_bounded() -> None:
    harness = ForwarderHarness(A, LINE, rate_bps=2_400)
    harness.link(B)
    sent = [len(harness.offer(C, id=f"q{i}")) for i in range(4)]
    assert sent == [1, 1, 0, 0]  # two frames of 272 bytes fill the 600 that take 2 s
    (third,) = harness.get(B, Accepted(PacketId("q0"), 1))
    assert isinstance(third, SendFrame)
    assert harness.held == ["q1", "q2", "q3"]


def test_a_returned_packet_does_not_take_the_same_path_again() -> None:
    harness = ForwarderHarness(A, DIAMOND)
    harness.link(B)
    harness.link(C)
    back = packet(source=C, to=D, hops=(C, A, B))
    effects = harness.get(B, back)
    onward = packet(source=C, to=D, hops=(C, A, B, A), dead=((A, B),))
    assert effects == [to(B, Accepted(P, 3)), to(C, onward)]


def test_a_packet_that_circles_waits_once_until_all_nodes_know_the_same() -> None:
    harness = ForwarderHarness(A, DIAMOND)
    harness.link(B)
    harness.link(C)
    x, y, z = (NodeId(letter) for letter in "XYZ")
    hops = (C, A, x, A, y, A, B)
    assert harness.get(B, packet(source=C, to=D, hops=hops)) == [to(B, Accepted(P, 7))]
    assert harness.hear(RoutesChanged(), T0 + SECOND) == []
    onward = packet(source=C, to=D, hops=(*hops, A))
    assert harness.wake() == (T0 + LINK_NEWS_NS, [to(B, onward)])
    for others in ((C, A, B, x, y, z, y, x, B), (C, A, x, A, y, A, z, A, B)):
        effects = harness.get(B, packet(source=C, to=D, hops=others))
        assert len(effects) == 2, "the way back from a dead end, and a later return, do not wait"
        harness = ForwarderHarness(A, DIAMOND)
        harness.link(B)
        harness.link(C)


def test_timers_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "TIMERS_MAX", 8)
    harness = ForwarderHarness(A, [(0, 1, T0 + 50 * SECOND, END)])
    harness.offer(B)
    for _ in range(100):
        harness.hear(RoutesChanged())
    assert len(harness.forwarder._custody.timers) <= 8
    assert harness.forwarder.next_deadline() == T0 + 50 * SECOND


@pytest.mark.parametrize(
    ("destination", "lifetime_s", "code"),
    [
        (NodeId("Z"), 60, "unknown-node"),
        (D, 60, "no-route"),
        (C, 10, "expires-before-arrival"),
    ],
)
def test_hopeless_packet_is_refused_at_once(
    destination: NodeId, lifetime_s: int, code: str
) -> None:
    harness = ForwarderHarness(A, [(0, 2, T0 + 30 * SECOND, END)])
    lost = PayloadLost(P, "app", destination, code, A)
    assert harness.offer(destination, lifetime_s) == [lost]


def test_payload_beyond_the_bound_is_refused() -> None:
    offer = PayloadOffered(P, C, "app", bytes(PAYLOAD_BYTES_MAX + 1), SECOND)
    lost = PayloadLost(P, "app", C, "payload-too-large", A)
    assert ForwarderHarness(A, LINE).hear(offer) == [lost]


def test_ping_comes_back_as_pong_under_a_legal_name() -> None:
    ping = PayloadArrived(PacketId("p" * 40), B, "ping", b"x", T0, (B, A), (T0, T0))
    (pong,) = Echo().handle(ping, T0)
    assert isinstance(pong, PayloadOffered)
    assert (pong.destination, pong.port, pong.payload) == (B, "pong", b"x")
    assert len(pong.packet) == 40 and pong.packet.endswith("~")


def test_packet_whose_last_hop_is_not_its_sender_is_refused() -> None:
    harness = ForwarderHarness(B, LINE)
    harness.link(A)
    for hops in ((), (C,)):
        refused = [to(A, Refused(P, len(hops), "bad-hops"))]
        assert harness.get(A, packet(hops=hops)) == refused
    assert harness.held == []


def test_packet_of_an_id_in_custody_does_not_replace_it() -> None:
    harness = ForwarderHarness(B, LINE)
    harness.link(A)
    harness.get(A, packet(hops=(A,)))
    (held,) = harness.forwarder.view()
    harness.forwarder._seen.clear()
    other = msgspec.structs.replace(packet(hops=(A,)), payload=b"other")
    assert harness.get(A, other) == [to(A, Refused(P, 1, "duplicate-id"))]
    assert harness.forwarder.view() == (held,)


def test_a_draining_node_hands_over_its_packets_and_relays_no_more() -> None:
    """A holds a packet for its own contact with D, and C has a contact with D earlier
    than B does.
    """
    later = [(1, 3, T0 + 50 * SECOND, END), (2, 3, T0 + 20 * SECOND, END)]
    harness = ForwarderHarness(
        A, [(0, 1, T0, END), (0, 2, T0, END), (0, 3, T0 + 5 * SECOND, END), *later]
    )
    harness.link(B)
    harness.link(C)
    assert harness.offer(D) == []
    (sent,) = harness.hear(Draining(T0))
    assert isinstance(sent, SendFrame) and sent.link == LinkId(NODES.index(C))
    assert harness.held == [P]
    harness.get(C, Accepted(P, 1))
    assert harness.held == []
    (refusal,) = harness.get(B, packet(B, D, (B,)))
    assert isinstance(refusal, SendFrame)
    assert protocols.LINK.decode(refusal.frame) == Refused(P, 1, "draining")
    assert any(isinstance(e, PayloadArrived) for e in harness.get(B, packet(B, A, (B,))))


def test_a_node_relays_again_after_its_drain_has_ended() -> None:
    harness = ForwarderHarness(A, [(0, 1, T0, END), (0, 3, T0 + 5 * SECOND, END)])
    harness.link(B)
    harness.hear(Draining(T0))
    harness.hear(DrainChanged(drained=False))
    harness.get(B, packet(B, D, (B,)))
    assert harness.held == [P]


@pytest.mark.parametrize(("looped_s", "wait_s"), [(0, 32), (10, 42)])
def test_many_quick_returns_do_not_park_a_packet_for_minutes(looped_s: int, wait_s: int) -> None:
    harness = ForwarderHarness(A, [*LINE, (0, 3, T0 + 400 * SECOND, END)])
    harness.link(B)
    now = T0 + looped_s * SECOND
    harness.get(B, packet(source=C, to=D, hops=(C, *(A, B) * 7)), now)
    assert harness.wake()[0] == now + wait_s * SECOND
    assert [custody.sent_to for custody in harness.forwarder.view()] == [B]
