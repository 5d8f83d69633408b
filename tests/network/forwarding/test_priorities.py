"""Tests that bulk packets yield to other priorities and wait when the next hop has no room."""

from msgspec.structs import replace

from meshd.core import Effect, PayloadAccepted, SendFrame
from meshd.network.forwarding.forwarder import BUSY_MAX
from protocols.forward import Accepted, Refused
from protocols.priority import Priority
from protocols.types import SECOND, LinkId, PacketId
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
    P,
    budget_with,
    packet,
    to,
)


def test_bulk_crowds_out_nothing_but_bulk() -> None:
    harness = ForwarderHarness(A, LINE, rate_bps=11_200)
    harness.link(B)
    unbatched = {"priority": Priority.BULK, "durable": True}
    bulk = [len(harness.offer(C, id=f"q{i}", **unbatched)) for i in range(12)]
    assert bulk == [1] * 10 + [0, 0]  # frames of 272 bytes, in a window of 2,800
    (sent,) = harness.offer(C)
    assert sent == to(B, packet())
    assert harness.get(B, Accepted(P, 1)) == []  # does not free the bulk window
    accepted, next_bulk = harness.get(B, Accepted(PacketId("q0"), 1), T0 + SECOND // 4)
    assert accepted == PayloadAccepted(PacketId("q0"))  # the bulk sender may now offer more
    assert isinstance(next_bulk, SendFrame) and next_bulk.priority is Priority.BULK


def test_bulk_fills_half_of_the_store_and_has_to_wait_then() -> None:
    harness = ForwarderHarness(B, LINE, budget=budget_with(custody_bytes=4))
    harness.link(A)
    bulk = replace(packet(), priority=Priority.BULK)
    assert harness.get(A, replace(bulk, id=PacketId("q"))) == [to(A, Accepted(PacketId("q"), 1))]
    assert harness.get(A, bulk) == [to(A, Refused(P, 1, "busy"))]
    assert harness.get(A, packet()) == [to(A, Accepted(P, 1))]
    harness.link(C)
    harness.get(C, Accepted(PacketId("q"), 2))
    other = replace(bulk, id=PacketId("r"))
    assert harness.get(A, other)[0] == to(A, Accepted(PacketId("r"), 1))


def test_bulk_waits_for_a_busy_neighbour_and_then_looks_for_another_way() -> None:
    harness = ForwarderHarness(A, DIAMOND)
    harness.link(B)
    harness.link(C)
    (first,) = harness.offer(D, priority=Priority.BULK)
    now = T0
    for _ in range(BUSY_MAX):
        assert harness.get(B, Refused(P, 1, "busy"), now) == []
        sent: list[Effect] = []
        while not sent:
            now, sent = harness.wake()
        assert sent == [first]
    (other,) = harness.get(B, Refused(P, 1, "busy"), now)
    assert isinstance(other, SendFrame) and other.link == LinkId(NODES.index(C))
    assert harness.forwarder.view()[0].packet.dead == ((A, B),)
