"""Tests that a forwarding table agrees with a search for each target, and has no loops."""

from functools import cache
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshd.cluster.cluster import Cluster
from meshd.core import LinkLost, LinkReady, PlanLoaded, StatementAccepted
from meshd.orbits.contacts import (
    ContactPlan,
    FixedLightTimes,
    build_plan,
    plan_from_contacts,
    policy_for,
)
from meshd.orbits.sky import WALKER_EPOCH, find_city, sky_from_preset
from meshd.routing import Overlay, earliest_arrival
from meshd.routing.plan_router import PlanRouter
from meshd.routing.table import ForwardingEntry, TableRequest
from protocols.record import Presence
from protocols.types import MINUTE, SECOND, Instant, LinkId, NodeId

LAST = 60
"""Latest instant, in ns, at which a contact of a small random plan begins."""

CITIES = ("London", "Sydney", "Tokyo", "Nairobi", "Quito", "Honolulu")
"""Ground stations of the test constellations."""

SKIES = ("iridium", "D:550:53:120/10/3+S:1200:88:96/8/2")
"""The test constellations: a preset, and one of two shells."""


def node_of(vertex: int) -> NodeId:
    return NodeId(f"n{vertex:03}")


def table_at(
    plan: ContactPlan, overlay: Overlay, vertex: int, at: Instant
) -> dict[NodeId, ForwardingEntry]:
    """Return one node's table by destination, assuming that all nodes share plan and overlay."""
    names = {node_of(v): v for v in range(plan.n_sites)}
    table = TableRequest(node_of(vertex), plan, overlay, names).table(at)
    entries = {entry.destination: entry for entry in table.entries}
    assert {node_of(vertex), *entries, *table.unreachable} == names.keys()
    assert not entries.keys() & set(table.unreachable)
    return entries


def walk(plan: ContactPlan, overlay: Overlay, ends: tuple[int, int], at: Instant) -> None:
    """Follow each node's own table hop by hop, and check that the first prediction holds.

    The number of remaining hops must decrease, so no node is visited twice.
    """
    here, target = ends
    entry = table_at(plan, overlay, here, at).get(node_of(target))
    assert (entry is None) == (earliest_arrival(plan, here, at, overlay).arrival(target) is None)
    predicted, hops_left = (entry.arrive, entry.hops + 1) if entry else (at, 0)
    while here != target and entry is not None:
        assert entry.arrive == predicted and entry.hops < hops_left and entry.depart >= at
        next_node = int(entry.node[1:])
        hops_left = entry.hops
        assert next_node not in overlay.absent
        assert (min(here, next_node), max(here, next_node)) not in overlay.dead
        contact = plan.open_contact(here, next_node, entry.depart)
        assert contact is not None
        at = entry.depart + plan.light_time_ns(here, next_node, entry.depart)
        here = next_node
        entry = table_at(plan, overlay, here, at).get(node_of(target))
    assert here == target or predicted == at
    assert at == predicted


@st.composite
def plans_and_overlays(draw: st.DrawFn) -> tuple[ContactPlan, Overlay]:
    """Generate satellites with random contacts and failures, and light times that often tie."""
    n = draw(st.integers(2, 7))
    vertex = st.integers(0, n - 1)
    pairs = st.tuples(vertex, vertex, st.integers(0, LAST), st.integers(1, 25))
    contacts = [
        (a, b, begin, begin + length)
        for a, b, begin, length in draw(st.lists(pairs, min_size=2, max_size=20))
        if a != b
    ]
    still = FixedLightTimes(
        2, {(a, b): 2 + (3 * a + b) % 4 for a in range(n) for b in range(a + 1, n)}
    )
    light = draw(st.sampled_from([still, moving]))
    plan = plan_from_contacts(("satellite",) * n, contacts, light, window=(0, 2 * LAST))
    links = st.tuples(vertex, vertex).map(lambda pair: (min(pair), max(pair)))
    dead = frozenset(draw(st.lists(links, max_size=2)))
    return plan, Overlay(frozenset(draw(st.lists(vertex, max_size=1))), dead)


def moving(a: int, b: int, at: int) -> int:
    """Return a light time that varies by pair and instant, but keeps links FIFO."""
    return 2 + (a + b) % 5 + (at // 3) % 2


@pytest.mark.long
@pytest.mark.extended
@settings(max_examples=400)
@given(plans_and_overlays(), st.integers(0, 20))
def test_next_hops_reach_every_target_at_the_predicted_instant(
    plan_and_overlay: tuple[ContactPlan, Overlay], start: int
) -> None:
    plan, overlay = plan_and_overlay
    for source in range(plan.n_sites):
        if source not in overlay.absent:
            for target in sorted(set(range(plan.n_sites)) - {source}):
                walk(plan, overlay, (source, target), start)


def test_a_hop_back_to_a_settled_bucket_is_not_overlooked() -> None:
    """Site 2 is reached at 60 over one link, but at 59 over four, the last of which is short."""
    light = FixedLightTimes(3, {(0, 2): 4, (0, 6): 4, (1, 3): 4, (2, 4): 4})
    contacts = [(0, 6, 4, 5), (1, 6, 13, 14), (2, 3, 32, 57), (2, 4, 36, 61), (1, 3, 52, 53)]
    contacts.append((0, 2, 56, 57))
    plan = plan_from_contacts(("satellite",) * 7, contacts, light, window=(0, 2 * LAST))
    assert earliest_arrival(plan, 0, 0).arrival(4) == 63
    walk(plan, Overlay(frozenset(), frozenset()), (0, 4), 0)


@cache
def plan_of(name: str) -> ContactPlan:
    sky = sky_from_preset(name, [find_city(city) for city in CITIES])
    return build_plan(sky, policy_for(sky), WALKER_EPOCH, WALKER_EPOCH + 4 * MINUTE)


@pytest.mark.long
@pytest.mark.parametrize("name", SKIES)
def test_next_hops_in_a_constellation_reach_the_target_at_the_predicted_instant(name: str) -> None:
    plan = plan_of(name)
    rng = Random(2)
    for _ in range(12):
        at = plan.start + rng.randrange(2 * MINUTE)
        rows = rng.sample(range(plan.n_contacts), 20)
        dead = frozenset((int(plan.a[row]), int(plan.b[row])) for row in rows)
        source, target = rng.sample(range(plan.n_sites), 2)
        walk(
            plan,
            Overlay(frozenset(rng.sample(range(60), 2)) - {source}, dead),
            (source, target),
            at,
        )


@pytest.mark.parametrize("name", SKIES)
def test_a_table_agrees_with_the_tree(name: str) -> None:
    plan = plan_of(name)
    at = WALKER_EPOCH + 7 * SECOND
    source = plan.index_of("Nairobi")
    tree = earliest_arrival(plan, source, at)
    entries = table_at(plan, Overlay(), source, at)
    for vertex in range(plan.n_sites):
        hop = tree.first_hop(vertex)
        entry = entries.get(node_of(vertex))
        assert (hop is None) == (entry is None)
        if hop is not None and entry is not None:
            assert (entry.node, entry.depart) == (node_of(hop.node), hop.depart)
            assert (entry.arrive, entry.hops) == (tree.arrival(vertex), tree.hops(vertex))


def test_a_table_avoids_a_lost_link_at_once() -> None:
    """The route from A to C moves from B to the longer path via D when the link to B fails."""
    nodes = [NodeId(name) for name in "ABCD"]
    now = SECOND
    light = FixedLightTimes(0, {(0, 1): 5, (1, 2): 5, (0, 3): 8, (2, 3): 8})
    contacts = [(a, b, 0, MINUTE) for a, b in ((0, 1), (1, 2), (0, 3), (2, 3))]
    router = PlanRouter(Cluster(nodes[0]))
    router.handle(PlanLoaded(plan_from_contacts(("satellite",) * 4, contacts, light)), 0)
    for site, node in enumerate(nodes):
        router.handle(StatementAccepted(node, Presence(node, f"n{site}", ()), 0), 0)
    before = router.table_request()
    assert before.same_as(router.table_request())
    assert before.table(now).entries[1] == ForwardingEntry(nodes[2], nodes[1], now, now + 10, 2)
    router.handle(LinkReady(LinkId(1), nodes[1], True, 5), now)
    router.handle(LinkLost(LinkId(1), nodes[1], False, "lost"), now)
    after = router.table_request()
    assert not after.same_as(before)
    assert after.table(now).entries[1] == ForwardingEntry(nodes[2], nodes[3], now, now + 16, 2)
