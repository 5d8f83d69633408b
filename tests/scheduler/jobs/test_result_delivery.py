"""Tests of how the coordinator announces a result to the sink, and when it retransmits."""

import pytest

from meshd.core import PayloadLost, PayloadOffered
from meshd.scheduler.jobs.states import Phase
from meshd.scheduler.placement.node_loads import LoadTable
from protocols.job import ResultReady, ResultStored, ResultUnavailable
from protocols.types import SECOND
from tests.scheduler.jobs.coordinator_harness import (
    OTHER,
    OUT,
    T0,
    A,
    B,
    C,
    CoordinatorHarness,
    J,
    finished,
    messages,
    offers,
    reports,
)

pytestmark = pytest.mark.usefixtures("no_probes")


def test_a_result_stored_in_an_earlier_epoch_is_the_result() -> None:
    harness = CoordinatorHarness()
    harness.submit()
    harness.coordinator.on_message(B, finished(), T0)
    harness.coordinator.on_message(A, ResultStored(J, 0, 1, OTHER), T0)
    assert (harness.row().phase, harness.row().output) == (Phase.DELIVERED, OTHER)


def test_a_shard_whose_result_cannot_be_fetched_runs_again() -> None:
    harness = CoordinatorHarness()
    harness.submit()
    harness.coordinator.on_message(B, finished(), T0)
    effects = harness.coordinator.on_message(A, ResultUnavailable(J, 0, 1, "fetch-timeout"), T0)
    assert reports(effects)[0] == ("replaced", 0, "fetch-timeout")
    assert offers(effects) == [(C, 0, 2)]


def test_result_is_announced_again_while_the_holder_renews() -> None:
    harness = CoordinatorHarness()
    harness.submit()
    harness.coordinator.on_message(B, finished(), T0)
    announced_s = []
    for second in range(2, 80, 2):
        effects = harness.coordinator.on_message(B, finished(), T0 + second * SECOND)
        announced_s += [second for _, m in messages(effects) if isinstance(m, ResultReady)]
        if harness.row().phase is not Phase.FINISHED:
            break
    assert announced_s == [20, 40]
    assert second == 60  # then the shard is placed anew
    assert reports(effects)[0] == ("replaced", 0, "undelivered")


def test_unreachable_sink_costs_no_delivery() -> None:
    harness = CoordinatorHarness()
    harness.submit()
    (sent,) = [
        e
        for e in harness.coordinator.on_message(B, finished(), T0)
        if isinstance(e, PayloadOffered)
    ]
    assert harness.coordinator.on_message(B, finished(), T0 + SECOND) == []
    harness.coordinator.on_packet_lost(
        PayloadLost(sent.packet, "job", A, "expired", B), T0 + 2 * SECOND
    )
    effects = harness.coordinator.on_message(B, finished(), T0 + 2 * SECOND)
    assert messages(effects) == [(A, ResultReady(J, 0, 1, 0, "name", 1, OUT, B, kind="command"))]


def test_result_is_announced_again_when_a_gap_ends_early(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The sink's reply may have expired meanwhile, because it had no route that arrived in time."""
    trips = [100 * SECOND]
    monkeypatch.setattr(LoadTable, "trip_ns", lambda *_: trips[0])
    harness = CoordinatorHarness()
    harness.submit()
    ready = [(A, ResultReady(J, 0, 1, 0, "name", 1, OUT, B, kind="command"))]
    assert messages(harness.coordinator.on_message(B, finished(), T0)) == ready
    assert harness.coordinator.on_message(B, finished(), T0 + 21 * SECOND) == []
    trips[0] = SECOND
    assert messages(harness.coordinator.on_message(B, finished(), T0 + 23 * SECOND)) == ready


def test_result_is_not_announced_again_while_the_first_message_waits_for_its_contact(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The predicted delay shrinks every second, but the first announcement is still in flight."""
    now = [T0]
    monkeypatch.setattr(
        LoadTable, "trip_ns", lambda *_: max(0, T0 + 280 * SECOND - now[0]) + SECOND
    )
    harness = CoordinatorHarness()
    announced_s = []
    harness.submit()
    for second in range(500):
        now[0] = T0 + second * SECOND
        announced_s += [
            second for _ in messages(harness.coordinator.on_message(B, finished(), now[0]))
        ]
    assert announced_s == [0]
