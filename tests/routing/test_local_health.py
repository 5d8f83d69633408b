"""Tests that an overloaded node lengthens its timeouts, and that a healthy node does not."""

from __future__ import annotations

import pytest

from meshd.core import TimerFired
from meshd.routing.local_health import HOPS, PROMPT_NS, TURNS, WAKES, LocalHealth
from protocols.types import HOUR, MILLISECOND, SECOND
from tests.scheduler.jobs.coordinator_harness import CoordinatorHarness
from tests.scheduler.jobs.ring_worlds import ring

pytestmark = pytest.mark.usefixtures("no_probes")


def test_a_node_measures_how_late_its_timers_fire() -> None:
    node = ring().node("a")
    assert node.router.local_health.slack_ns == 0
    due = node.next_deadline()
    assert due is not None
    node.handle(TimerFired(), due + 80 * MILLISECOND)
    assert node.router.local_health.slack_ns == TURNS * 80 * MILLISECOND // WAKES


def test_late_answers_of_neighbours_count_though_timers_are_in_time() -> None:
    health = LocalHealth()
    health.on_late_answer(PROMPT_NS)
    assert health.slack_ns == 0
    health.on_late_answer(PROMPT_NS + 2 * SECOND)
    assert health.slack_ns == HOPS * 2 * SECOND // WAKES


def test_offers_last_longer_on_an_overloaded_node() -> None:
    usual = CoordinatorHarness()
    busy = CoordinatorHarness()
    busy.router.local_health.on_late_timer(80 * MILLISECOND)
    ends = [harness.submit() and harness.coordinator.next_deadline() for harness in (usual, busy)]
    assert ends[1] - ends[0] == 2 * busy.router.local_health.slack_ns > 0


def test_a_suspended_computer_recovers_soon() -> None:
    health = LocalHealth()
    health.on_late_timer(HOUR)
    assert health.slack_ns == TURNS * SECOND // WAKES
    for _ in range(60):
        health.on_late_timer(0)
    assert health.slack_ns < MILLISECOND
