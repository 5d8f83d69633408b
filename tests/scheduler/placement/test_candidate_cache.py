"""Tests that the candidates cached by `LoadTable` always equal freshly assessed ones."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshd.cluster.cluster import Cluster
from meshd.core import PlanLoaded, StatementAccepted
from meshd.orbits.contacts import plan_from_contacts
from meshd.routing.plan_router import PlanRouter
from meshd.scheduler.placement.candidate_search import FARTHER_MAX, NEAREST_MAX
from meshd.scheduler.placement.candidates import Candidate
from meshd.scheduler.placement.node_loads import LoadTable
from protocols.features import NODE_FEATURES
from protocols.job import Bid
from protocols.record import Beacon, Power, Presence
from protocols.types import MILLISECOND, SECOND, Instant, NodeId
from tests.scheduler.jobs.coordinator_harness import NODES, T0, CoordinatorHarness

KIND = "command"
"""The kind of work that every node in these tests accepts."""

A, *OTHERS = NODES

waits = st.integers(0, 9 * SECOND)
powers = st.none() | st.builds(
    Power, st.just(50), st.just(300), st.integers(T0 - SECOND, T0 + 99 * SECOND)
)
beacons = st.builds(
    lambda slots, busy, wait, power: Beacon(slots, min(busy, slots), 0, wait, 1.0, (KIND,), power),
    st.integers(0, 3),
    st.integers(0, 3),
    waits,
    powers,
)
events = st.one_of(
    st.tuples(st.just("beacon"), beacons, st.integers(0, 30)),
    st.tuples(st.just("idle"), st.none() | beacons),
    st.tuples(st.just("bid"), waits),
    st.tuples(st.just("sent"), st.integers(0, 3), waits),
    st.tuples(st.just("ended"), st.integers(0, 3)),
    st.tuples(st.sampled_from(["suspend", "penalize", "exclude", "nothing"])),
)
steps = st.lists(
    st.tuples(st.sampled_from(OTHERS), events, st.integers(SECOND, 40 * SECOND)), max_size=12
)


def apply_event(loads: LoadTable, node: NodeId, event: tuple[object, ...], now: Instant) -> None:
    match event:
        case ("beacon", Beacon() as beacon, int(age)):
            loads.on_beacon(node, beacon, now - age * SECOND)
        case ("idle", (Beacon() | None) as beacon):
            loads.set_idle_beacon(node, beacon, now)
        case ("bid", int(free_ns)):
            loads.on_bid(node, Bid(1, "ok", (free_ns,), 1.0), now)
        case ("sent", shard, int(estimate_ns)):
            loads.on_sent(node, shard, estimate_ns, now)
        case ("ended", shard):
            loads.on_ended(node, shard)
        case ("suspend",):
            loads.suspend(node, now)
        case ("penalize",):
            loads.penalize(node, now)
        case ("exclude",):
            loads.exclude(node)


@pytest.mark.long
@given(steps)
def test_cached_candidates_equal_those_assessed_anew(
    steps: list[tuple[NodeId, tuple[object, ...], int]],
) -> None:
    loads = CoordinatorHarness().loads
    now = T0
    for node, event, later_ns in steps:
        apply_event(loads, node, event, now)
        now += later_ns
        delays = loads._delays_for(KIND, A, now)
        assessed = [loads.assess(candidate, delays, now) for candidate in NODES]
        expected = [candidate for candidate in assessed if isinstance(candidate, Candidate)]
        assert loads.candidates(KIND, A, now) == expected


@pytest.mark.parametrize(("farther_busy", "considered"), [(0, FARTHER_MAX), (1, NEAREST_MAX)])
def test_farther_nodes_are_considered_where_all_nearer_ones_are_busy(
    farther_busy: int, considered: int
) -> None:
    names = [NodeId(f"n{site:04}") for site in range(FARTHER_MAX + 99)]
    star = [(0, site, T0, T0 + 99 * SECOND) for site in range(1, len(names))]
    plan = plan_from_contacts(
        ("satellite",) * len(names), star, lambda a, b, at: max(a, b) * MILLISECOND
    )
    router = PlanRouter(Cluster(names[0]))
    router.handle(PlanLoaded(plan), T0)
    loads = LoadTable(names[0], router, router.cluster, (KIND,))
    for site, node in enumerate(names):
        router.handle(
            StatementAccepted(node, Presence(node, f"n{site}", (), features=NODE_FEATURES), T0), T0
        )
        busy = 1 if site < NEAREST_MAX else farther_busy
        loads.on_beacon(node, Beacon(1, busy, 0, busy * SECOND, 1.0, (KIND,)), T0)
    assert [candidate.node for candidate in loads.candidates(KIND, names[0], T0)] == names[
        :considered
    ]
