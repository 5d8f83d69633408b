"""Tests that a node at the idle load listed in the roster sends no beacons and still gets work."""

import tracemalloc
from random import Random

from meshd.core import Publish
from meshd.core.roster import Roster
from meshd.scheduler.placement.load_beacon import BEACON_GAP_MAX_NS, BeaconPublisher
from meshd.scheduler.placement.load_reports import BID_AGE_MAX_NS
from meshd.scheduler.placement.node_loads import SUSPENDED_NS
from protocols.job import Bid
from protocols.record import Beacon
from protocols.types import HOUR, MILLISECOND, SECOND, NodeId
from tests.scheduler.jobs.coordinator_harness import CoordinatorHarness
from tests.scheduler.jobs.runner_harness import make_runner, offer, run_finished

T0 = 1_000 * SECOND
"""The time at which each test starts."""

A, B, C, D = (NodeId(letter) for letter in "ABCD")
IDLE = Beacon(1, 0, 0, 0, 1.0, ("command",))
"""The load of an idle node with one slot."""

LATER = T0 + HOUR
"""A time at which every beacon from `T0` is stale."""


def harness_with_roster() -> CoordinatorHarness:
    """Return a harness whose roster lists B and C as idle. B, C and D sent beacons at T0."""
    harness = CoordinatorHarness()
    harness.loads.load_roster(Roster("digest", {}, {}, {B: (IDLE, 0), C: (IDLE, 0)}))
    return harness


def candidates(harness: CoordinatorHarness, now: int) -> list[NodeId]:
    return [candidate.node for candidate in harness.loads.candidates("command", A, now)]


def test_a_shared_roster_gives_the_idle_loads_that_a_copy_would() -> None:
    rng = Random(1)
    loads = CoordinatorHarness().loads
    copy = loads.view(LATER)
    listed: dict[NodeId, tuple[Beacon, int]] = {}
    for at in range(500):
        node = rng.choice((A, B, C, D))
        match rng.randrange(4):
            case 0:
                listed = dict.fromkeys(rng.sample((A, B, C, D), 2), (IDLE, at))
                loads.load_roster(Roster("digest", {}, {}, dict(listed)))
                copy |= listed
            case 1:
                loads.set_idle_beacon(node, IDLE, at)
                copy[node] = (IDLE, at)
            case 2:
                loads.set_idle_beacon(node, None, at)
                if node not in listed:
                    copy.pop(node, None)
            case _:
                loads.exclude(node)
                copy.pop(node, None)
        assert loads.view(LATER) == copy
        assert loads.idle_beacon(node) == (IDLE if node in copy else None)


def test_a_node_keeps_no_copy_of_the_idle_loads_in_the_roster() -> None:
    roster = Roster("digest", {}, {}, {NodeId(str(n)): (IDLE, 0) for n in range(10_000)})
    loads = CoordinatorHarness().loads
    tracemalloc.start()
    try:
        loads.load_roster(roster)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 20_000


def test_a_known_idle_load_is_not_published() -> None:
    runner = make_runner()
    (beacon,) = runner.beacon(T0)
    assert isinstance(beacon, Publish)
    runner.beacon_publisher.set_known(beacon.body)  # type: ignore[arg-type]
    assert runner.beacon(T0) == []
    assert runner.next_deadline() is None
    assert runner.beacon(T0 + HOUR) == []


def test_a_changed_load_is_published_and_so_is_the_return_to_idle() -> None:
    runner = make_runner()
    (idle,) = runner.beacon(T0)
    runner.beacon_publisher.set_known(idle.body)  # type: ignore[union-attr, arg-type]
    runner.beacon(T0)
    runner.on_offer(B, offer(), LATER)
    (busy,) = runner.beacon(LATER)
    assert busy.body.running == 1  # type: ignore[union-attr]
    assert runner.beacon(LATER + 10 * SECOND) == [busy]  # repeated every 10 s while busy
    runner.on_finished(run_finished("j/0/1"), LATER + 11 * SECOND)
    assert runner.beacon(LATER + 11 * SECOND) == [idle]
    assert runner.beacon(LATER + 21 * SECOND) == []


def test_beacons_keep_their_minimum_interval_after_silence() -> None:
    runner = make_runner()
    (idle,) = runner.beacon(T0)
    runner.beacon_publisher.set_known(idle.body)  # type: ignore[union-attr, arg-type]
    assert runner.beacon(T0 + 50 * MILLISECOND) == []
    runner.on_offer(B, offer(), T0 + 100 * MILLISECOND)
    assert runner.beacon(T0 + 100 * MILLISECOND) == []
    assert runner.next_deadline() == T0 + 200 * MILLISECOND
    assert len(runner.beacon(T0 + 200 * MILLISECOND)) == 1


def test_no_beacon_outlives_the_next() -> None:
    """A node that missed the newer beacon would otherwise spread the older one again."""
    runner = make_runner()
    (slow,) = runner.beacon(T0, BEACON_GAP_MAX_NS)
    runner.on_offer(B, offer(), T0 + SECOND)
    (soon,) = runner.beacon(T0 + SECOND)
    assert isinstance(slow, Publish) and isinstance(soon, Publish)
    assert T0 + slow.ttl_ns < T0 + SECOND + soon.ttl_ns


def test_a_node_with_a_known_idle_load_is_a_candidate_without_a_beacon() -> None:
    assert candidates(harness_with_roster(), T0) == [B, C, D]
    assert candidates(harness_with_roster(), LATER) == [B, C]


def test_a_node_with_a_known_idle_load_that_did_not_answer_is_tried_again() -> None:
    harness = harness_with_roster()
    harness.loads.suspend(B, LATER)
    harness.loads.suspend(D, T0)
    assert candidates(harness, LATER + SUSPENDED_NS - 1) == [C]
    assert candidates(harness, LATER + SUSPENDED_NS) == [B, C]


def test_sent_work_counts_until_the_node_would_have_sent_a_beacon() -> None:
    harness = harness_with_roster()
    harness.loads.on_sent(B, 0, 7 * SECOND, LATER)
    waits = [
        {
            candidate.node: candidate.wait_ns
            for candidate in harness.loads.candidates("command", A, at)
        }
        for at in (LATER, LATER + 26 * SECOND)
    ]
    assert waits == [{B: 7 * SECOND, C: 0}, {B: 0, C: 0}]


def test_a_bid_counts_until_the_next_beacon_or_its_maximum_age() -> None:
    harness = harness_with_roster()

    def waits(now: int) -> dict[NodeId, int]:
        ranked = harness.loads.candidates("command", A, now)
        return {candidate.node: candidate.wait_ns for candidate in ranked}

    busy = Bid(1, "ok", (3 * SECOND,), 1.0)
    harness.loads.on_bid(B, busy, T0 + SECOND)
    harness.loads.on_bid(D, busy, T0 + SECOND)
    harness.loads.on_bid(NodeId("nobody"), busy, T0 + SECOND)
    assert waits(T0 + SECOND) == {B: 3 * SECOND, C: 0, D: 3 * SECOND}
    harness.loads.on_beacon(D, IDLE, T0 + 2 * SECOND)
    assert waits(T0 + 2 * SECOND) == {B: 3 * SECOND, C: 0, D: 0}
    assert waits(T0 + SECOND + BID_AGE_MAX_NS) == {B: 0, C: 0, D: 0}


def published_queues(publisher: BeaconPublisher, loads: list[Beacon]) -> list[int]:
    """Report one load every 250 ms, and return the queue lengths that were published."""
    times = range(T0, T0 + 10 * SECOND, 250 * MILLISECOND)
    pairs = zip(loads, times, strict=False)
    return [each.body.queued for load, at in pairs for each in publisher.update(load, at)]


def test_a_queue_is_published_whenever_it_has_shrunk_by_a_quarter() -> None:
    loads = [Beacon(1, 1, n, n * SECOND, 1.0, ("command",)) for n in range(32, -1, -1)]
    assert published_queues(BeaconPublisher(), loads) == [32, 24, 18, 13, 9, 6, 4, 3, 2, 1, 0]


def test_a_longer_queue_and_another_wait_or_speed_are_published_at_once() -> None:
    loads = [
        Beacon(1, 1, 32, 32 * SECOND, 1.0, ("command",)),
        Beacon(1, 1, 33, 33 * SECOND, 1.0, ("command",)),
        Beacon(1, 1, 32, 64 * SECOND, 1.0, ("command",)),
        Beacon(1, 1, 31, 62 * SECOND, 0.5, ("command",)),
    ]
    assert published_queues(BeaconPublisher(), loads) == [32, 33, 32, 31]
