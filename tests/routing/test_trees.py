"""Tests the compiled shortest-path trees and next-hop tables against plain searches."""

from dataclasses import replace
from functools import cache
from heapq import heappop, heappush
from random import Random

import networkx
import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meshd.orbits.contacts import (
    ContactPlan,
    FixedLightTimes,
    build_plan,
    plan_from_contacts,
    policy_for,
)
from meshd.orbits.kernels.graph import FAR, snapshot_at
from meshd.orbits.kernels.light_time import light_between
from meshd.orbits.kernels.next_hops import NOWHERE, UNREACHED, all_next_hops
from meshd.orbits.kernels.shortest_path import RING_MAX, bucket_search, shift_for
from meshd.orbits.sky import WALKER_EPOCH, find_city, sky_from_preset
from meshd.routing import snapshot_route, snapshot_tree
from meshd.routing.graph import graph_at, graph_of
from protocols.types import MILLISECOND, MINUTE, SECOND

CITIES = ("London", "Sydney", "Tokyo", "Nairobi", "Quito", "Honolulu")
"""Ground stations of the test constellations."""

SKIES = ("iridium", "D:550:53:240/12/5", "D:550:53:120/10/3+S:1200:88:96/8/2")
"""The test constellations: a preset, a single shell and two shells."""


@cache
def plan_of(name: str) -> ContactPlan:
    sky = sky_from_preset(name, [find_city(city) for city in CITIES])
    return build_plan(sky, policy_for(sky), WALKER_EPOCH, WALKER_EPOCH + 8 * MINUTE)


def slow_tree(plan: ContactPlan, source: int, at: int) -> dict[int, tuple[int, int, int]]:
    """Return the length, hops and predecessor of each reachable site, by a textbook Dijkstra."""
    labels = {source: (0, 0, source)}
    heap = [(0, 0, source)]
    while heap:
        length, hops, site = heappop(heap)
        if (length, hops) != labels[site][:2] or (plan.kinds[site] == "ground" and site != source):
            continue
        for peer, begin, finish, _ in plan.contacts_of(site):
            if begin <= at < finish:
                label = (length + plan.light_time_ns(site, peer, at), hops + 1, site)
                if peer not in labels or label < labels[peer]:
                    if peer not in labels or label[:2] < labels[peer][:2]:
                        heappush(heap, (*label[:2], peer))
                    labels[peer] = label
    return labels


@st.composite
def plans(draw: st.DrawFn) -> ContactPlan:
    """Generate plans whose link lengths tie or differ a thousandfold. Some links close at 5 ns."""
    n = draw(st.integers(2, 9))
    kinds = draw(st.lists(st.sampled_from(["satellite"] * 3 + ["ground"]), min_size=n, max_size=n))
    pairs = draw(
        st.lists(st.tuples(*2 * [st.integers(0, n - 1)]), min_size=n, max_size=3 * n, unique=True)
    )
    length = st.integers(1, 4) | st.integers(1, 1_000) | st.integers(999, 1_000)
    delays = {(min(p), max(p)): draw(length) for p in pairs if p[0] != p[1]}
    contacts = [(a, b, 0, draw(st.sampled_from([10, 10, 10, 5]))) for a, b in delays]
    return plan_from_contacts(kinds, contacts, FixedLightTimes(0, delays), window=(0, 10))


@pytest.mark.long
@pytest.mark.extended
@settings(max_examples=400)
@given(plans(), st.sampled_from([0, 7]))
def test_trees_against_a_plain_search(plan: ContactPlan, at: int) -> None:
    check_tree(plan, 0, at)


def check_tree(plan: ContactPlan, source: int, at: int) -> None:
    graph = graph_of(plan)
    assert graph is not None
    tree = snapshot_tree(graph, source, at)
    expected = slow_tree(plan, source, at)
    reached = np.flatnonzero(tree.length_ns != FAR).tolist()
    columns = zip(tree.length_ns.tolist(), tree.hops.tolist(), tree.before.tolist(), strict=True)
    labels = list(columns)
    assert {site: labels[site] for site in reached} == expected


@pytest.mark.long
@pytest.mark.parametrize("name", SKIES)
def test_trees_of_a_constellation(name: str) -> None:
    plan = plan_of(name)
    rng = Random(3)
    graph = graph_of(plan)
    light = plan.light_time_ns
    plain = replace(plan, light_time_ns=lambda a, b, at: light(a, b, at), cache={})
    assert graph is not None and graph_of(plain) is None
    for source in rng.sample(range(plan.n_sites), 4):
        at = rng.randrange(plan.start, plan.end)
        check_tree(plan, source, at)
        tree = snapshot_tree(graph, source, at)
        for target in range(plan.n_sites):
            route = snapshot_route(plain, source, target, at)
            assert tree.path(target) == (route.path if route else ())
            assert tree.one_way_ns(target) == (route.one_way_ns if route else None)


def test_trees_against_networkx() -> None:
    plan = plan_of(SKIES[1])
    graph = graph_of(plan)
    assert graph is not None
    flying = plan.snapshot(plan.start).subgraph(plan.names[: -len(CITIES)])
    expected = networkx.single_source_dijkstra_path_length(flying, plan.names[7], weight="delay_ns")
    tree = snapshot_tree(graph, 7, plan.start)
    lengths = {name: tree.one_way_ns(plan.index_of(name)) for name in flying.nodes}
    assert {name: length for name, length in lengths.items() if length is not None} == expected


def test_buckets_grow_with_their_entries() -> None:
    star = [(0, leaf, 0, 9) for leaf in range(1, 400)] + [
        (400, leaf, 0, 9) for leaf in range(1, 400)
    ]
    check_tree(plan_from_contacts(("satellite",) * 401, star, 1_000), 0, 3)


def test_buckets_are_no_wider_than_the_shortest_link_or_fit_the_ring() -> None:
    assert shift_for(1_000, 1_900) == 9
    assert shift_for(1_024, 1_900) == 10
    assert shift_for(1, 1) == 0
    for longest in (100, 10_000, 10**12):
        assert (longest >> shift_for(1, longest)) + 2 <= RING_MAX
        assert (longest >> shift_for(1, longest) - 1) + 2 > RING_MAX


@pytest.mark.long
@settings(max_examples=200)
@given(plans(), st.sampled_from([0, 7]))
def test_tables_against_trees(plan: ContactPlan, at: int) -> None:
    check_table(plan, list(range(plan.n_sites)), at)


@pytest.mark.parametrize("name", SKIES)
def test_tables_of_a_constellation(name: str) -> None:
    plan = plan_of(name)
    cities = [plan.index_of(city) for city in CITIES]
    check_table(plan, [*cities, 3, 50], plan.start + 99 * SECOND)


def check_table(plan: ContactPlan, targets: list[int], at: int) -> None:
    """Check lengths against trees, and that following the next sites adds up to that length."""
    graph = graph_of(plan)
    assert graph is not None
    snapshot = snapshot_at(graph, at)
    table, step = all_next_hops(snapshot, np.array(targets, dtype=np.int32))
    for column, target in enumerate(targets):
        length = bucket_search(snapshot, target).length
        assert table[:, column].tolist() == np.where(length == FAR, UNREACHED, length).tolist()
        for source in range(plan.n_sites):
            site = source
            remaining_ns = int(table[source, column])
            if remaining_ns == UNREACHED:
                assert step[source, column] == NOWHERE
                continue
            while site != target:
                next_site = int(step[site, column])
                remaining_ns -= plan.light_time_ns(site, next_site, at)
                assert remaining_ns == table[next_site, column]
                assert next_site == target or plan.kinds[next_site] == "satellite"
                site = next_site
            assert remaining_ns == 0


@pytest.mark.long
@pytest.mark.parametrize("name", SKIES)
def test_light_time_is_that_of_the_trajectory_to_the_nanosecond(name: str) -> None:
    plan = plan_of(name)
    rng = Random(1)
    graph = graph_of(plan)
    trajectory = plan.trajectory
    assert graph is not None and trajectory is not None
    ready = graph_at(plan, plan.start + MINUTE)
    assert ready is not None and ready.knots.table.size
    instants = [rng.randrange(trajectory.start, trajectory.end) for _ in range(4_000)]
    knots = trajectory.knots().tolist()
    for at in [*instants, *knots, trajectory.end - 1]:
        a, b = rng.sample(range(plan.n_sites), 2)
        light = plan.light_time_ns(a, b, at)
        assert light_between(graph.knots, (a, b), at) == light
        assert light_between(ready.knots, (a, b), at) == light
    for _ in range(1_000):
        a, b = rng.sample(range(plan.n_sites), 2)
        at = ready.knots.begin + rng.randrange(ready.knots.step_ns)
        assert light_between(ready.knots, (a, b), at) == plan.light_time_ns(a, b, at)


@pytest.mark.parametrize("name", SKIES)
def test_arcs_are_the_contacts_of_each_site_in_order(name: str) -> None:
    plan = plan_of(name)
    graph = graph_of(plan)
    assert graph is not None
    columns = (graph.peer, graph.begin, graph.finish, graph.rate_bps)
    for site in range(plan.n_sites):
        arcs = slice(int(graph.first[site]), int(graph.first[site + 1]))
        rows = zip(*(column[arcs].tolist() for column in columns), strict=True)
        assert list(rows) == [tuple(contact) for contact in plan.contacts_of(site)]
        ends = {site, *graph.peer[arcs].tolist()}
        assert {*plan.a[graph.row[arcs]].tolist(), *plan.b[graph.row[arcs]].tolist()} <= ends


def test_a_plan_with_light_times_from_a_python_function_has_no_graph() -> None:
    contacts = [(0, 1, 0, 10)]
    assert graph_of(plan_from_contacts(("satellite",) * 2, contacts, lambda a, b, at: 3)) is None
    graph = graph_of(plan_from_contacts(("satellite",) * 2, contacts, MILLISECOND))
    assert graph is not None and graph.fixed_ns.tolist() == [MILLISECOND] * 2


def test_outside_the_window_no_site_is_reachable() -> None:
    plan = plan_of("iridium")
    graph = graph_of(plan)
    assert graph is not None
    for at in (plan.start - 10 * MINUTE, plan.end, plan.end + 10 * MINUTE):
        tree = snapshot_tree(graph, 5, at)
        assert (tree.path(5), tree.path(6), tree.one_way_ns(6)) == ((5,), (), None)
