"""Tests that packets announce upcoming transfers and measure the queues along their path."""

from itertools import pairwise

import msgspec

import protocols
from meshd.core import Effect, PayloadArrived, SendFrame
from meshd.routing.link_load import AHEAD_MAX_NS
from protocols.forward import Packet, TransferHint
from protocols.types import SECOND, NodeId
from tests.network.forwarding.forwarder_harness import LINE, T0, A, B, C, D, ForwarderHarness

GIGABYTE = 10**9
"""Number of bytes in a decimal gigabyte."""

GIGABYTE_NS = 8 * SECOND // 10
"""Time to transmit one gigabyte at the test plan's link rate of 10 Gb/s."""


def sent(effects: list[Effect]) -> Packet:
    """Return the packet that is sent by one of the given effects."""
    frames = [protocols.LINK.decode(e.frame) for e in effects if isinstance(e, SendFrame)]
    return next(frame for frame in frames if isinstance(frame, Packet))


def chain() -> tuple[ForwarderHarness, ForwarderHarness, ForwarderHarness]:
    """Return harnesses for the nodes A, B and C, linked in a line."""
    harnesses = ForwarderHarness(A, LINE), ForwarderHarness(B, LINE), ForwarderHarness(C, LINE)
    for harness, node in zip(harnesses, (B, C, D), strict=True):
        harness.link(node)
    return harnesses


def measured_queue_ns(
    harnesses: tuple[ForwarderHarness, ...], to: NodeId, size_bytes: int | None, name: str
) -> int:
    """Send a packet from the first node to the last, and return the longest queue that it met."""
    packet = sent(harnesses[0].offer(to, id=name, haul_bytes=size_bytes))
    for previous, harness in pairwise(harnesses):
        effects = harness.get(previous.me, packet)
        arrived = [effect for effect in effects if isinstance(effect, PayloadArrived)]
        if arrived:
            return arrived[0].behind_ns
        packet = sent(effects)
    raise AssertionError("it has not arrived")


def test_a_query_measures_the_fullest_link_and_adds_no_load() -> None:
    a, b, c = chain()
    assert measured_queue_ns((a, b, c), C, 0, "1") == 0
    measured_queue_ns((b, c), C, 2 * GIGABYTE, "2")  # another transfer, on the second link only
    assert (
        measured_queue_ns((a, b, c), C, 0, "3")
        == measured_queue_ns((a, b, c), C, 0, "4")
        == 2 * GIGABYTE_NS
    )
    assert measured_queue_ns((a, b), B, 0, "5") == 0


def test_an_announced_transfer_counts_once_on_every_link() -> None:
    a, b, c = chain()
    measured_queue_ns((a, b, c), C, GIGABYTE, "1")
    assert a.router.link_load.queue_ns(B, T0) == b.router.link_load.queue_ns(C, T0) == GIGABYTE_NS
    _, repeated = a.wake()  # unacknowledged, so it is retransmitted
    assert sent(repeated).id == "1"
    assert a.router.link_load.queue_ns(B, T0) == GIGABYTE_NS
    assert a.router.link_load.queue_ns(B, T0 + GIGABYTE_NS // 4) == GIGABYTE_NS * 3 // 4


def test_a_packet_without_a_hint_measures_nothing() -> None:
    harnesses = chain()
    measured_queue_ns(harnesses, C, GIGABYTE, "1")
    assert measured_queue_ns(harnesses, C, None, "2") == 0


def test_a_false_hint_keeps_a_link_busy_for_some_minutes_at_most() -> None:
    a, b, _ = chain()
    false_hint = msgspec.structs.replace(
        sent(a.offer(C, haul_bytes=0)), haul=TransferHint(1 << 50, 1 << 62)
    )
    b.get(A, false_hint)
    assert b.router.link_load.queue_ns(C, T0) == AHEAD_MAX_NS
