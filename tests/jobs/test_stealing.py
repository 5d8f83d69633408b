"""Tests of work stealing: an idle node asks a busy one, and the coordinator moves the lease."""

from __future__ import annotations

import pytest
from test_coordinator import B, C, CoordinatorHarness, J, messages, offers, reports
from test_shard_runner import LEADER, make_runner, offer
from test_shard_runner import messages as runner_messages

from meshd.core import LinkReady, StatementAccepted
from meshd.jobs.stealing import WorkStealing
from meshd.placement.node_loads import LoadTable
from meshd.routing.plan_router import PlanRouter
from protocols.job import Accept, Release, Steal, Yield
from protocols.jobspec import PlacementSpec
from protocols.record import Beacon, Presence
from protocols.types import MILLISECOND, SECOND, LinkId, NodeId

T0 = 1_000 * SECOND
"""The time at which each test starts."""

ME = NodeId("me")
"""The node under test."""

NEAR = NodeId("near")
"""The only neighbour of the node under test, 5 ms away."""

pytestmark = pytest.mark.usefixtures("no_probes")


def stealing_with_queue(wait_ns: int) -> WorkStealing:
    """Return the work stealing of a node whose neighbour reports a queue wait of `wait_ns`."""
    router = PlanRouter(ME)
    router.handle(LinkReady(LinkId(1), NEAR, False, 5 * MILLISECOND), T0)
    for node in (ME, NEAR):
        router.handle(StatementAccepted(node, Presence(node, "", ()), T0), T0)
    loads = LoadTable(ME, router)
    loads.on_beacon(NEAR, Beacon(1, 1, 9, wait_ns, 1.0, ("onnx", "command")), T0)
    return WorkStealing(ME, loads, make_runner())


def test_an_idle_node_asks_for_work_where_the_queue_outlasts_the_trip() -> None:
    steal = Steal(("onnx", "command"), 1.0)
    assert runner_messages(stealing_with_queue(SECOND).maybe_steal(T0)) == [(NEAR, steal)]
    assert stealing_with_queue(200 * MILLISECOND).maybe_steal(T0) == []
    busy = stealing_with_queue(SECOND)
    busy._runner.on_offer(LEADER, offer(), T0)
    assert busy.maybe_steal(T0) == []


def test_a_busy_node_yields_the_shard_that_waits_longest_through_its_coordinator() -> None:
    busy = stealing_with_queue(0)
    assert busy.on_steal(NEAR, Steal(("command",), 1.0), T0) == []
    for shard in range(3):
        busy._runner.on_offer(LEADER, offer(shard), T0)
    assert busy.on_steal(NEAR, Steal(("wasm",), 1.0), T0) == []
    assert runner_messages(busy.on_steal(NEAR, Steal(("command",), 1.0), T0)) == [
        (LEADER, Yield(offer().job, 2, 1, NEAR))
    ]


def test_a_shard_moves_under_a_later_epoch_and_only_before_it_is_finished() -> None:
    harness = CoordinatorHarness()
    harness.submit()
    assert harness.coordinator.on_yield(B, Yield(J, 0, 1, C), T0) == []  # not accepted yet
    harness.coordinator.on_message(B, Accept(J, 0, 1), T0)
    assert harness.coordinator.on_yield(C, Yield(J, 0, 1, C), T0) == []  # not the holder
    assert harness.coordinator.on_yield(B, Yield(J, 0, 1, NodeId("stranger")), T0) == []
    effects = harness.coordinator.on_yield(B, Yield(J, 0, 1, C), T0)
    assert (B, Release(J, 0, 1, "moved")) in messages(effects)
    assert offers(effects) == [(C, 0, 2)]
    assert reports(effects) == [("replaced", 0, "moved"), ("offered", 0, "")]


def test_a_shard_with_conditions_stays_where_they_were_checked() -> None:
    harness = CoordinatorHarness()
    harness.submit(placement=PlacementSpec(labels=("arctic",)))
    harness.coordinator.on_message(B, Accept(J, 0, 1), T0)
    assert harness.coordinator.on_yield(B, Yield(J, 0, 1, C), T0) == []
