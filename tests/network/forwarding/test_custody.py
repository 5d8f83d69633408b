"""Tests that a relay stores a durable packet before acknowledging it, and later deletes it."""

import msgspec

import protocols
from meshd.core import Effect, Persist, Started
from protocols.forward import Accepted, Hop, Packet
from protocols.types import SECOND
from tests.network.forwarding.forwarder_harness import (
    LINE,
    T0,
    A,
    B,
    C,
    ForwarderHarness,
    P,
    packet,
    to,
)

ROW = "custody/p/2"
"""Key of the row in which the first relay stores the test packet."""


def durable() -> Packet:
    return msgspec.structs.replace(packet(), durable=True)


def stamped(sent: Packet, at: int = T0) -> Packet:
    return msgspec.structs.replace(sent, hops=(*sent.hops, Hop(B, at)))


def relay() -> ForwarderHarness:
    harness = ForwarderHarness(B, LINE)
    harness.link(A)
    harness.link(C)
    return harness


def test_a_durable_packet_is_relayed_at_once_and_accepted_after_its_row() -> None:
    here = stamped(durable())
    row = Persist(ROW, protocols.LINK.encode(here))
    assert relay().get(A, durable()) == [to(C, here), row, to(A, Accepted(P, 1))]


def test_a_copy_of_a_durable_packet_is_accepted_after_its_row() -> None:
    harness = relay()
    harness.get(A, durable())
    row = Persist(ROW, protocols.LINK.encode(stamped(durable())))
    assert harness.get(A, durable()) == [row, to(A, Accepted(P, 1))]


def test_the_row_is_deleted_when_the_next_hop_has_accepted_the_packet() -> None:
    harness = relay()
    harness.get(A, durable())
    assert harness.get(C, Accepted(P, 2)) == [Persist(ROW, None)]
    assert harness.get(A, durable()) == [Persist(ROW, None), to(A, Accepted(P, 1))]
    assert harness.held == []


def test_an_accepted_packet_leaves_no_timer() -> None:
    harness = relay()
    harness.get(A, packet())
    assert harness.forwarder.next_deadline() is not None
    harness.get(C, Accepted(P, 2))
    assert harness.forwarder.next_deadline() is None


def test_the_row_is_deleted_when_the_packet_expires() -> None:
    harness = ForwarderHarness(B, [(0, 1, T0, T0 + 600 * SECOND)])
    harness.link(A)
    assert harness.get(A, durable())[-2:] == [
        Persist(ROW, protocols.LINK.encode(stamped(durable()))),
        to(A, Accepted(P, 1)),
    ]
    effects: list[Effect] = []
    while not effects:
        at, effects = harness.wake()
    assert at == T0 + 60 * SECOND and effects[-1] == Persist(ROW, None)


def test_a_restarted_relay_sends_its_packets_and_knows_their_copies() -> None:
    row = (ROW, protocols.LINK.encode(stamped(durable())))
    harness = ForwarderHarness(B, LINE)
    assert harness.hear(Started((("sequence", b"7"), row))) == []
    assert harness.held == [P]
    assert harness.link(C) == [to(C, stamped(durable()))]
    harness.link(A)
    assert harness.get(A, durable()) == [Persist(*row), to(A, Accepted(P, 1))]
