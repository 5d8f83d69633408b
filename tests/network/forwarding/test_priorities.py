"""Tests that bulk packets yield to other priorities and wait when the next hop has no room."""

from __future__ import annotations

import pytest
from msgspec.structs import replace
from test_forwarder import (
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
    packet,
    to,
)

from meshd.core import Effect, PayloadAccepted, SendFrame
from meshd.network.forwarding import custody as limits
from meshd.network.forwarding.forwarder import BUSY_MAX
from protocols.forward import Accepted, Refused
from protocols.priority import Priority
from protocols.types import LinkId, PacketId


def test_bulk_crowds_out_nothing_but_bulk(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "FLIGHT_BYTES_MAX", 5)
    monkeypatch.setattr(limits, "BULK_FLIGHT_BYTES_MAX", 20)  # the window has no room to grow
    harness = ForwarderHarness(A, LINE)
    harness.link(B)
    bulk = [len(harness.offer(C, id=f"q{i}", priority=Priority.BULK)) for i in range(12)]
    assert bulk == [1] * 10 + [0, 0]  # 2 bytes each, and the bulk window is four times as large
    (sent,) = harness.offer(C)
    assert sent == to(B, packet())
    assert harness.get(B, Accepted(P, 1)) == []  # does not free the bulk window
    accepted, next_bulk = harness.get(B, Accepted(PacketId("q0"), 1))
    assert accepted == PayloadAccepted(PacketId("q0"))  # the bulk sender may now offer more
    assert isinstance(next_bulk, SendFrame) and next_bulk.priority is Priority.BULK


@pytest.mark.parametrize(("punctual_ns", "sent"), [(1 << 40, [2, 2, 1, 1]), (-1 << 40, [1] * 4)])
def test_a_full_bulk_window_grows_to_its_limit_while_acknowledgements_are_punctual(
    monkeypatch: pytest.MonkeyPatch, punctual_ns: int, sent: list[int]
) -> None:
    monkeypatch.setattr(limits, "FLIGHT_BYTES_MAX", 5)
    monkeypatch.setattr(limits, "BULK_FLIGHT_BYTES_MAX", 24)
    monkeypatch.setattr(limits, "PUNCTUAL_NS", punctual_ns)
    harness = ForwarderHarness(A, LINE)
    harness.link(B)
    for number in range(20):
        harness.offer(C, id=f"q{number}", priority=Priority.BULK)
    answers = [harness.get(B, Accepted(PacketId(f"q{number}"), 1)) for number in range(4)]
    assert [sum(isinstance(each, SendFrame) for each in effects) for effects in answers] == sent


def test_bulk_fills_half_of_the_store_and_has_to_wait_then(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "HELD_BYTES_MAX", 4)
    harness = ForwarderHarness(B, LINE)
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
