"""Tests that a dead link is detected in two heartbeat intervals and a round trip, but a lossy one
is kept.
"""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshd.cluster.local_health import NEAR, PROMPT_NS, WAKES, LocalHealth
from meshd.network.forwarding.failure_detector import (
    HEARTBEAT_NS,
    HEARTBEATS,
    FailureDetector,
    HandshakeResult,
)
from protocols.types import MILLISECOND, SECOND, Duration, Instant, LinkId
from tests.routing.late_timers import overload

T0 = 1_000 * SECOND
"""Mission time at which each test starts."""

L1 = LinkId(1)
"""Id of the first monitored link."""

L2 = LinkId(2)
"""Id of the second monitored link."""

DIALLED = HandshakeResult(dialled=True, delay_ns=5 * MILLISECOND)
"""Handshake result at the end that dialled a link with a 5 ms delay."""

ACCEPTED = HandshakeResult(dialled=False, delay_ns=5 * MILLISECOND)
"""Handshake result at the end that accepted a link with a 5 ms delay."""


def until_silent(detector: FailureDetector, late_ns: Duration = 0) -> tuple[list[Instant], Instant]:
    """Poll the detector `late_ns` after each of its deadlines until it declares a link dead.

    Returns:
        The times of the heartbeats, and the time at which the link was declared dead.
    """
    heartbeats = []
    while True:
        at = detector.next_deadline()
        assert at is not None
        ask, silent = detector.poll(at + late_ns)
        heartbeats += [at + late_ns] * len(ask)
        if silent:
            return heartbeats, at + late_ns


@pytest.mark.parametrize(
    ("hello", "first_ns"), [(DIALLED, HEARTBEAT_NS), (ACCEPTED, HEARTBEAT_NS * 5 // 4)]
)
def test_a_silent_link_gets_five_heartbeats_and_is_given_up(
    hello: HandshakeResult, first_ns: Duration
) -> None:
    detector = FailureDetector(HEARTBEAT_NS, LocalHealth())
    detector.begin(L1, T0, hello)
    heartbeats, gave_up = until_silent(detector)
    assert len(heartbeats) == HEARTBEATS
    assert heartbeats[0] == T0 + first_ns
    assert gave_up == T0 + 2 * HEARTBEAT_NS + 2 * hello.delay_ns


def test_any_frame_is_a_sign_of_life() -> None:
    detector = FailureDetector(HEARTBEAT_NS, LocalHealth())
    detector.begin(L1, T0, DIALLED)
    for tenth in range(1, 200):
        now = T0 + tenth * HEARTBEAT_NS // 10
        detector.on_frame(L1, now)
        assert detector.poll(now) == ([], [])
    _, gave_up = until_silent(detector)
    assert gave_up == now + 2 * HEARTBEAT_NS + 2 * DIALLED.delay_ns


def test_only_the_silent_link_of_two_is_given_up() -> None:
    detector = FailureDetector(HEARTBEAT_NS, LocalHealth())
    for link in (L1, L2):
        detector.begin(link, T0, DIALLED)
    detector.on_frame(L2, T0 + HEARTBEAT_NS)
    now = detector.next_deadline()
    assert now is not None
    while now < T0 + 2 * HEARTBEAT_NS + 2 * DIALLED.delay_ns:
        assert L2 not in detector.poll(now)[1]
        detector.on_frame(L2, now)
        now = detector.next_deadline()
        assert now is not None
    assert detector.poll(now)[1] == [L1]


def test_an_answer_measures_the_delay() -> None:
    detector = FailureDetector(HEARTBEAT_NS, LocalHealth())
    detector.begin(L1, T0, DIALLED)
    assert detector.delay_ns(L1) is None
    for trip_ms in (14, 9, 30):
        detector.on_heartbeat_reply(L1, T0, T0 + trip_ms * MILLISECOND)
    assert detector.delay_ns(L1) == 4_500_000
    detector.end(L1)
    assert detector.delay_ns(L1) is None and detector.next_deadline() is None


@pytest.mark.long
@pytest.mark.extended
@given(st.integers(0, 10**9), st.floats(0, 0.01), st.integers(1, 200))
def test_two_ends_keep_a_link_that_loses_frames(seed: int, loss: float, light_ms: int) -> None:
    """Both ends keep an otherwise idle link for ten minutes under seeded random frame loss.

    The loss rate is at most 1%, which `HEARTBEATS` is sized for. At 5%, one link in 300 would fail.
    """
    rng = Random(seed)
    light = light_ms * MILLISECOND
    ends = (
        FailureDetector(HEARTBEAT_NS, LocalHealth()),
        FailureDetector(HEARTBEAT_NS, LocalHealth()),
    )
    for dialled, detector in zip((True, False), ends, strict=True):
        detector.begin(L1, T0, HandshakeResult(dialled, light))
    coming: list[tuple[Instant, int, bool]] = []
    now = T0
    while now < T0 + 600 * SECOND:
        deadlines = [at for detector in ends if (at := detector.next_deadline()) is not None]
        now = min([*deadlines, *(at for at, _, _ in coming)])
        arrived = [item for item in coming if item[0] <= now]
        coming = [item for item in coming if item[0] > now]
        for _, to, asks in arrived:
            ends[to].on_frame(L1, now)
            if asks and rng.random() >= loss:
                coming.append((now + light, 1 - to, False))
        for number, detector in enumerate(ends):
            ask, silent = detector.poll(now)
            assert not silent
            coming += [(now + light, 1 - number, True) for _ in ask if rng.random() >= loss]


def test_a_suspended_node_does_not_count_its_pause_as_silence() -> None:
    detector = FailureDetector(HEARTBEAT_NS, LocalHealth())
    detector.begin(L1, T0, DIALLED)
    at = detector.next_deadline()
    assert at is not None
    away = 10 * SECOND
    assert detector.poll(at + away) == ([L1], []), "its ten seconds were nobody's silence"
    _, gave_up = until_silent(detector)
    assert gave_up > at + away + 2 * HEARTBEAT_NS, "and it is patient for a while"


def test_a_slow_node_gives_up_later() -> None:
    slow = FailureDetector(HEARTBEAT_NS, LocalHealth())
    quick = FailureDetector(HEARTBEAT_NS, LocalHealth())
    for detector in (slow, quick):
        detector.begin(L1, T0, DIALLED)
    assert until_silent(slow, 300 * MILLISECOND)[1] > until_silent(quick)[1] + SECOND


def test_a_slow_contact_gets_time_for_the_queue_before_an_answer() -> None:
    detector = FailureDetector(HEARTBEAT_NS, LocalHealth())
    detector.begin(L1, T0, DIALLED._replace(queue_ns=3 * SECOND))
    assert until_silent(detector)[1] == T0 + 5 * SECOND + 2 * DIALLED.delay_ns


def test_without_heartbeats_no_link_is_watched() -> None:
    detector = FailureDetector(0, LocalHealth())
    detector.begin(L1, T0, DIALLED)
    assert detector.next_deadline() is None


def test_a_node_that_gets_late_answers_waits_longer() -> None:
    health = LocalHealth()
    health.on_late_answer(PROMPT_NS + 4 * SECOND)
    detector = FailureDetector(HEARTBEAT_NS, health)
    detector.begin(L1, T0, DIALLED)
    _, gave_up = until_silent(detector)
    assert gave_up == T0 + 2 * HEARTBEAT_NS + 2 * DIALLED.delay_ns + NEAR * 4 * SECOND // WAKES


def test_a_shorter_delay_counts_at_once_and_a_longer_one_when_it_lasts() -> None:
    detector = FailureDetector(HEARTBEAT_NS, LocalHealth())
    detector.begin(L1, T0, DIALLED)
    changes = []
    for _ in range(8):
        detector.on_heartbeat_reply(L1, T0, T0 + 20 * MILLISECOND)
        changes.append([detector.changed_delay_ns(L1, ms * MILLISECOND) for ms in (21, 11, 5)])
    ten = 10 * MILLISECOND
    assert changes == [[ten, None, None]] * 7 + [[ten, None, ten]]


def test_an_overloaded_node_sends_heartbeats_later_and_waits_longer() -> None:
    detector = FailureDetector(HEARTBEAT_NS, overload(LocalHealth(), 4, T0))
    detector.begin(L1, T0, DIALLED)
    heartbeats, dead_at = until_silent(detector)
    assert (heartbeats[0], dead_at) == (T0 + 4 * SECOND, T0 + 8 * SECOND + 10 * MILLISECOND)


def test_the_end_of_an_overload_shortens_only_the_next_silence() -> None:
    health = overload(LocalHealth(), 4, T0 - 60 * SECOND)
    detector = FailureDetector(HEARTBEAT_NS, health)
    detector.begin(L1, T0, DIALLED)
    assert detector.poll(T0 + SECOND) == ([], [])
    health.on_timer(T0 + 4 * SECOND, T0 + 4 * SECOND)
    assert detector.poll(T0 + 4 * SECOND) == ([L1], [])
    assert detector.next_deadline() == T0 + 4_802 * MILLISECOND
    detector.on_frame(L1, T0 + 4 * SECOND)
    assert until_silent(detector)[1] == T0 + 6 * SECOND + 10 * MILLISECOND


@pytest.mark.parametrize(("is_rough", "count"), [(True, 4), (False, 0)])
def test_only_a_rough_delay_is_sampled_on_a_busy_link(is_rough: bool, count: int) -> None:
    """The samples wait in a queue here, which must not be reported as the link's delay."""
    detector = FailureDetector(HEARTBEAT_NS, LocalHealth())
    detector.begin(L1, T0, DIALLED._replace(is_rough=is_rough))
    sent = 0
    for now in range(T0, T0 + 30 * SECOND, SECOND // 10):
        detector.on_frame(L1, now)
        for link in detector.poll(now)[0]:
            sent += 1
            detector.on_heartbeat_reply(link, now, now + 90 * MILLISECOND)
    assert sent == count
    assert detector.changed_delay_ns(L1, DIALLED.delay_ns) is None
