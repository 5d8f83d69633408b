"""The measurement of clock offsets across links, and the expiry of packets under wrong clocks."""

import msgspec
import pytest

import protocols
from meshd.cluster import clocks
from meshd.core import FrameReceived, PayloadArrived, SendFrame
from protocols.forward import Accepted, Hop, Packet, Refused
from protocols.link import Heartbeat
from protocols.types import MILLISECOND, SECOND, LinkId
from tests.network.forwarding.forwarder_harness import (
    LINE,
    T0,
    A,
    B,
    C,
    ForwarderHarness,
    P,
    packet,
)
from tests.network.forwarding.forwarder_harness import to as frame_to

TO_B = LinkId(1)
"""The id that the harness gives to the link to B."""


def receiver() -> ForwarderHarness:
    """Return node C, which measured at `T0` that its clock and B's agree."""
    harness = ForwarderHarness(C, LINE)
    harness.link(B)
    return harness


def answer(harness: ForwarderHarness, asked_at: int, answered_at: int, now: int) -> int:
    """Let B answer a probe, and return how far the node then believes its clock to be ahead."""
    frame = protocols.LINK.encode(Heartbeat(answered_at, asked_at))
    harness.neighbours.handle(FrameReceived(TO_B, frame), now)
    return harness.neighbours.view()[0].ahead_ns


def relayed(b_ahead_s: int) -> Packet:
    """Return A's packet of `T0`, which lives 60 s, as sent by B, whose clock is ahead of A's."""
    at = T0 + b_ahead_s * SECOND
    return msgspec.structs.replace(packet(), hops=(Hop(A, at), Hop(B, at)))


def is_delivered(effects: list) -> bool:
    return any(isinstance(effect, PayloadArrived) for effect in effects)


@pytest.mark.parametrize(("b_ahead_s", "c_ahead_s"), [(0, 0), (60, 40), (0, 60), (30, -60)])
@pytest.mark.parametrize(("age_ms", "is_alive"), [(59_999, True), (60_000, False)])
def test_a_packet_expires_on_time_whatever_the_clocks_on_its_path(
    b_ahead_s: int, c_ahead_s: int, age_ms: int, is_alive: bool
) -> None:
    harness = receiver()
    now = T0 + age_ms * MILLISECOND + c_ahead_s * SECOND
    answer(harness, now, now + (b_ahead_s - c_ahead_s) * SECOND, now)
    assert is_delivered(harness.get(B, relayed(b_ahead_s), now)) == is_alive
    assert harness.router.cluster.clocks.ahead_ns(A) == c_ahead_s * SECOND


def test_a_relay_cannot_extend_a_life_by_much_more_than_the_tolerance() -> None:
    harness = receiver()
    now = T0 + (60 + 65) * SECOND
    answer(harness, now, now, now)
    assert not is_delivered(harness.get(B, relayed(125), now))


def test_a_slow_answer_is_not_taken_for_an_offset() -> None:
    assert answer(receiver(), T0, T0 + 9 * SECOND, T0 + 10 * SECOND) == 0


def test_a_round_trip_that_spans_a_step_does_not_confirm_the_new_date() -> None:
    harness = receiver()
    now = T0 + 3_600 * SECOND
    harness.router.cluster.steady.on_step(3_600 * SECOND, now)
    answer(harness, T0, T0, now)
    assert harness.router.cluster.steady.unconfirmed_ns == 3_600 * SECOND


def test_after_a_step_a_packet_that_looks_expired_is_repeated_and_delivered() -> None:
    harness = receiver()
    now = T0 + 61 * SECOND  # one second has passed, and the clock was set forward by 60 s
    probe = SendFrame(TO_B, protocols.LINK.encode(Heartbeat(now)))
    assert harness.get(B, relayed(0), now) == [probe, frame_to(B, Refused(P, 2, "busy"))]
    assert answer(harness, now, T0 + SECOND, now) == 60 * SECOND
    effects = harness.get(B, relayed(0), now + 200 * MILLISECOND)
    assert effects[0] == frame_to(B, Accepted(P, 2)) and is_delivered(effects)


def test_after_several_steps_a_packet_from_the_far_future_is_repeated_and_delivered() -> None:
    """Outdated offsets on earlier links have added up to 120 s, and B's would add another 30 s."""
    harness = receiver()
    now = T0 + 2 * SECOND
    hops = (Hop(A, T0 + 150 * SECOND), Hop(B, now + 30 * SECOND))
    early = msgspec.structs.replace(packet(), hops=hops)
    probe = SendFrame(TO_B, protocols.LINK.encode(Heartbeat(now)))
    assert harness.get(B, early, now) == [probe, frame_to(B, Refused(P, 2, "busy"))]
    assert answer(harness, now, now + 30 * SECOND, now) == -30 * SECOND
    assert is_delivered(harness.get(B, early, now + 200 * MILLISECOND))


@pytest.mark.parametrize(("ahead_s", "frames"), [(0, 1), (30, 2), (-30, 2)])
def test_the_end_that_only_answers_probes_too_if_a_clock_was_set(ahead_s: int, frames: int) -> None:
    now = T0 + 40 * SECOND
    probe = protocols.LINK.encode(Heartbeat(now - ahead_s * SECOND))
    assert len(receiver().neighbours.handle(FrameReceived(TO_B, probe), now)) == frames


def test_the_least_recent_offset_is_forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(clocks, "OFFSETS_MAX", 2)
    offsets = clocks.ClockOffsets()
    for node in (A, B, A, C):
        offsets.learn(node, SECOND)
    assert [offsets.ahead_ns(node) for node in (A, B, C)] == [SECOND, 0, SECOND]
