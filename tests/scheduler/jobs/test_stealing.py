"""Tests of work stealing: an idle node asks a busy one, and the coordinator moves the lease."""

import pytest
from msgspec.structs import replace

from meshd.cluster.cluster import Cluster
from meshd.core import LinkReady, StatementAccepted
from meshd.routing.plan_router import PlanRouter
from meshd.scheduler.jobs.coordinator.setback_table import Cause, Setback
from meshd.scheduler.jobs.holder.bidder import REPROPOSE_NS
from meshd.scheduler.jobs.holder.stealing import (
    REQUESTS_MAX,
    STEAL_BACKOFF,
    WorkStealing,
)
from meshd.scheduler.jobs.job_ids import child_id
from meshd.scheduler.placement.node_loads import BEACON_AGE_MAX_NS, LoadTable
from protocols.features import NODE_FEATURES
from protocols.job import Accept, Release, Steal, Yield
from protocols.jobspec import Limits, PlacementSpec
from protocols.record import Beacon, Presence
from protocols.types import MILLISECOND, SECOND, LinkId, NodeId
from tests.scheduler.jobs.coordinator_harness import (
    B,
    C,
    CoordinatorHarness,
    J,
    messages,
    offers,
    reports,
)
from tests.scheduler.jobs.runner_harness import LEADER, make_runner, offer
from tests.scheduler.jobs.runner_harness import messages as runner_messages

T0 = 1_000 * SECOND
"""The time at which each test starts."""

ME = NodeId("me")
"""The node under test."""

NEAR = NodeId("near")
"""The only neighbour of the node under test, 5 ms away."""

pytestmark = pytest.mark.usefixtures("no_probes")


def stealing_with_queue(wait_ns: int, slots: int = 1) -> WorkStealing:
    """Return the work stealing of a node whose neighbour reports a queue wait of `wait_ns`."""
    router = PlanRouter(Cluster(ME))
    router.handle(LinkReady(LinkId(1), NEAR, False, 5 * MILLISECOND), T0)
    for node in (ME, NEAR):
        router.handle(
            StatementAccepted(node, Presence(node, "", (), features=NODE_FEATURES), T0), T0
        )
    loads = LoadTable(ME, router, router.cluster)
    loads.on_beacon(NEAR, Beacon(1, 1, 9, wait_ns, 1.0, ("onnx", "command")), T0)
    return WorkStealing(ME, loads, make_runner(slots))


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


@pytest.mark.parametrize(
    ("slots", "memory_mb", "work_s", "is_proposed"),
    [(2, 100, 4, True), (None, 100, 4, False), (2, 99, 4, False), (2, 100, 3, False)],
)
def test_a_shard_is_proposed_only_to_a_node_with_the_room_and_power_for_it(
    slots: int | None, memory_mb: int, work_s: int, is_proposed: bool
) -> None:
    busy = stealing_with_queue(0, slots=2)
    for shard in range(3):
        wide = replace(offer(shard), limits=Limits(cores=2, reserved_mb=100))
        busy._runner.on_offer(LEADER, wide, T0)
    steal = Steal(("command",), 1.0, slots, memory_mb, work_s * SECOND)
    assert bool(busy.on_steal(NEAR, steal, T0)) == is_proposed


def test_a_request_names_the_slots_that_are_free() -> None:
    idle = stealing_with_queue(SECOND, slots=5)
    idle._runner.on_offer(LEADER, replace(offer(), limits=Limits(cores=2)), T0)
    assert runner_messages(idle.maybe_steal(T0)) == [(NEAR, Steal(("onnx", "command"), 1.0, 3))]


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


def test_a_suspended_node_gets_work_once_it_asks_for_some() -> None:
    harness = CoordinatorHarness()
    harness.submit()
    harness.coordinator.on_message(B, Accept(J, 0, 1), T0)
    harness.loads.suspend(C, T0)
    proposal = Yield(J, 0, 1, C)
    # This request was already on its way when the node was suspended.
    assert harness.coordinator.on_yield(B, proposal, T0 + MILLISECOND) == []
    assert offers(harness.coordinator.on_yield(B, proposal, T0 + SECOND)) == [(C, 0, 2)]


def test_the_host_of_a_child_job_replaces_an_unknown_thief_by_an_idle_node() -> None:
    harness = CoordinatorHarness()
    child = child_id(J, 1)
    harness.submit(job=child)
    harness.coordinator.on_message(B, Accept(child, 0, 1), T0)
    effects = harness.coordinator.on_yield(B, Yield(child, 0, 1, NodeId("stranger")), T0)
    assert offers(effects) == [(C, 0, 2)]
    harness.coordinator.on_message(C, Accept(child, 0, 2), T0)
    assert harness.coordinator.on_yield(C, Yield(child, 0, 2, B), T0) == []


def test_a_shard_with_conditions_stays_where_they_were_checked() -> None:
    harness = CoordinatorHarness()
    harness.submit(placement=PlacementSpec(labels=("arctic",)))
    harness.coordinator.on_message(B, Accept(J, 0, 1), T0)
    assert harness.coordinator.on_yield(B, Yield(J, 0, 1, C), T0) == []


def test_a_shard_that_was_spread_stays_where_it_is() -> None:
    harness = CoordinatorHarness()
    harness.submit(placement=PlacementSpec(spread="planes"))
    harness.coordinator.on_message(B, Accept(J, 0, 1), T0)
    assert harness.coordinator.on_yield(B, Yield(J, 0, 1, C), T0) == []


@pytest.mark.parametrize(
    ("cause", "until", "moves"),
    [(Cause.DECLINED, T0, True), (Cause.DECLINED, T0 + 1, False), (Cause.RUN_FAILED, T0, False)],
)
def test_a_shard_moves_to_a_node_that_declined_it_but_not_to_one_that_failed_it(
    cause: Cause, until: int, moves: bool
) -> None:
    harness = CoordinatorHarness()
    harness.submit()
    harness.coordinator.on_message(B, Accept(J, 0, 1), T0)
    (job,) = harness.coordinator.store.jobs.values()
    job.set_back(0, Setback(cause, C, "some-code", until))
    assert bool(harness.coordinator.on_yield(B, Yield(J, 0, 1, C), T0)) == moves


def requests_by_second(stealing: WorkStealing, seconds: int, queued: int = 9) -> dict[int, int]:
    """Return how many requests an idle node sends in each second, beside a queue that stays."""
    counts = {}
    for second in range(seconds):
        now = T0 + second * SECOND
        stealing._loads.on_beacon(NEAR, Beacon(1, 1, queued, 9 * SECOND, 1.0, ("onnx",)), now)
        counts[second] = len(stealing.review(now))
    return {second: count for second, count in counts.items() if count}


def test_requests_to_a_node_that_gives_up_nothing_back_off() -> None:
    seconds = list(requests_by_second(stealing_with_queue(SECOND), 75))
    assert seconds == [1, 3, 6, 11, 20, 37, 54, 71]
    assert seconds[-1] - seconds[-2] == STEAL_BACKOFF.limit_ns // SECOND + 1


def test_only_the_first_search_asks_for_a_shard_for_each_free_slot() -> None:
    assert requests_by_second(stealing_with_queue(SECOND, 4), 4) == {1: 4, 3: 1}
    assert requests_by_second(stealing_with_queue(SECOND, 99), 2) == {1: 9}
    assert requests_by_second(stealing_with_queue(SECOND, 99), 2, 64) == {1: REQUESTS_MAX}


def test_a_drained_node_asks_for_nothing() -> None:
    stealing = stealing_with_queue(SECOND)
    stealing._runner.set_draining(True)
    assert stealing.maybe_steal(T0) == []
    assert (requests_by_second(stealing, 5), stealing.next_deadline()) == ({}, None)


def test_the_search_ends_when_the_beacon_of_a_lost_node_is_stale() -> None:
    stealing = stealing_with_queue(SECOND)
    stealing.review(T0)
    assert stealing.review(T0 + BEACON_AGE_MAX_NS + 1) == []
    assert stealing.next_deadline() is None


def test_a_shard_whose_proposal_was_ignored_is_proposed_again() -> None:
    busy = stealing_with_queue(0)
    for shard in range(2):
        busy._runner.on_offer(LEADER, offer(shard), T0)
    times = (T0, T0 + SECOND, T0 + REPROPOSE_NS)
    assert [len(busy.on_steal(NEAR, Steal(("command",), 1.0), at)) for at in times] == [1, 0, 1]
