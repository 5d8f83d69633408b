"""Tests that A* to one target gives exactly the result of the full search, including ties."""

from functools import cache
from importlib import import_module
from random import Random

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
from meshd.orbits.kernels.earliest_arrival import ArrivalQuery
from meshd.orbits.kernels.graph import FAR
from meshd.orbits.sky import WALKER_EPOCH, find_city, sky_from_preset
from meshd.routing import Overlay, earliest_arrival
from meshd.routing.earliest_arrival import arrival_bounds_at, earliest_arrival_at, search_to
from protocols.types import MILLISECOND, MINUTE, SECOND

limits = import_module("meshd.routing.earliest_arrival")  # a function shadows this module
CITIES = ("London", "Sydney", "Tokyo", "Nairobi", "Quito", "Honolulu")
"""Ground stations of the test constellations."""

SKIES = ("iridium", "D:550:53:240/12/5", "D:550:53:120/10/3+S:1200:88:96/8/2")
"""The test constellations: a preset, a single shell and two shells."""

WINDOW = 8 * MINUTE
"""Length of the contact plans under test."""


@cache
def plan_of(name: str) -> ContactPlan:
    sky = sky_from_preset(name, [find_city(city) for city in CITIES])
    return build_plan(sky, policy_for(sky), WALKER_EPOCH, WALKER_EPOCH + WINDOW)


@st.composite
def queries(draw: st.DrawFn) -> tuple[ContactPlan, int, int, int, Overlay]:
    """Generate a plan, two of its sites, an instant, and an overlay with random failures."""
    plan = plan_of(draw(st.sampled_from(SKIES)))
    site = st.integers(0, plan.n_sites - 1) | st.integers(plan.n_sites - 6, plan.n_sites - 1)
    at = plan.start + draw(st.integers(0, WINDOW - SECOND))
    rng = Random(draw(st.integers(0, 1_000)))
    rows = rng.sample(
        range(plan.n_contacts), draw(st.sampled_from([0, 0, 5, plan.n_contacts // 3]))
    )
    dead = frozenset((int(plan.a[row]), int(plan.b[row])) for row in rows)
    absent = frozenset(draw(st.lists(site, max_size=4)))
    return plan, draw(site), draw(site), at, Overlay(absent, dead)


@pytest.mark.long
@settings(max_examples=400)
@given(queries())
def test_the_search_for_one_target_equals_the_whole_tree(
    query: tuple[ContactPlan, int, int, int, Overlay],
) -> None:
    plan, source, target, at, overlay = query
    tree = earliest_arrival(plan, source, at, overlay)
    single = earliest_arrival_at(plan, source, at, overlay, target)
    assert single.arrival(target) == tree.arrival(target)
    assert single.hops(target) == tree.hops(target)
    assert single.path(target) == tree.path(target)
    assert single.first_hop(target) == tree.first_hop(target)


def test_ties_are_decided_as_in_the_whole_tree() -> None:
    """Light times in whole milliseconds fill a grid of satellites with ties."""
    sky = plan_of("D:550:53:240/12/5")
    columns = (sky.a, sky.b, sky.begin, sky.finish)
    contacts = list(zip(*(column.tolist() for column in columns), strict=True))
    light = {(a, b): light_time_in_ms_steps(sky, a, b) for a, b, _, _ in contacts}
    plan = plan_from_contacts(sky.kinds, contacts, FixedLightTimes(0, light))
    ties = 0
    for seed in range(150):
        source, target = Random(seed).sample(range(plan.n_sites), 2)
        tree = earliest_arrival(plan, source, plan.start + seed * SECOND, Overlay())
        single = earliest_arrival_at(plan, source, plan.start + seed * SECOND, Overlay(), target)
        assert single.path(target) == tree.path(target)
        ties += len({tree.arrival(v) for v in tree.reached()}) < len(tree.reached())
    assert ties == 150


def light_time_in_ms_steps(plan: ContactPlan, a: int, b: int) -> int:
    """Return a pair's light time at the start of the plan, raised to the next whole millisecond."""
    return (plan.light_time_ns(a, b, plan.start) // MILLISECOND + 1) * MILLISECOND


@pytest.mark.parametrize("name", SKIES)
def test_lower_bounds_of_light_times_hold_within_a_tick(name: str) -> None:
    plan = plan_of(name)
    for start in range(plan.start, plan.end - 30 * SECOND, 50 * SECOND):
        view = arrival_bounds_at(plan, start + SECOND)
        assert view is not None
        for site in range(0, plan.n_sites, 7):
            for arc in range(int(view.graph.first[site]), int(view.graph.first[site + 1])):
                peer = int(view.graph.peer[arc])
                least = int(view.least.length_ns[arc])
                instants = range(view.start, view.end, SECOND)
                light = [plan.light_time_ns(site, peer, at) for at in instants]
                assert least < min(light)
                # A looser bound would not guide the search.
                assert least > 0.9 * min(light) - MILLISECOND // 2


@pytest.mark.parametrize("name", SKIES)
def test_a_view_has_the_contacts_that_are_open_during_its_tick(name: str) -> None:
    plan = plan_of(name)
    view = arrival_bounds_at(plan, plan.start + 3 * MINUTE)
    assert view is not None
    for site in range(plan.n_sites):
        arcs = slice(int(view.graph.first[site]), int(view.graph.first[site + 1]))
        columns = (view.graph.peer, view.graph.begin, view.graph.finish, view.graph.rate_bps)
        rows = zip(*(column[arcs].tolist() for column in columns), strict=True)
        expected = [
            c for c in plan.contacts_of(site) if c.begin < view.end and view.start < c.finish
        ]
        assert list(rows) == [tuple(contact) for contact in expected]


def test_a_search_settles_few_sites_besides_its_path() -> None:
    plan = plan_of("D:550:53:240/12/5")
    view = arrival_bounds_at(plan, plan.start)
    assert view is not None
    settled = []
    for seed in range(40):
        source, target = Random(seed).sample(range(240), 2)
        tree = search_to(view, Overlay(), ArrivalQuery(source, plan.start + SECOND, 0, target))
        assert tree is not None
        settled.append(len(tree.reached()) / (len(tree.path(target)) + 1))
    assert np.median(settled) < 6


def test_views_and_their_targets_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "TARGETS_MAX", 3)
    monkeypatch.setattr(limits, "BOUNDS_MAX", 4)
    sky = sky_from_preset("iridium", [])
    plan = build_plan(sky, policy_for(sky), WALKER_EPOCH, WALKER_EPOCH + 2 * MINUTE)
    for tick in range(6):
        view = arrival_bounds_at(plan, plan.start + tick * limits.TICK_NS)
        assert view is not None
        for target in range(10):
            assert view.lower_bounds(target)[target] == 0
        assert len(view._targets) == 3
        now = arrival_bounds_at(plan, plan.start)
    assert len(plan.cache["arrival bounds"]) == 4
    assert now is arrival_bounds_at(plan, plan.start)  # recently used bounds stay cached


def test_unreachable_sites_have_infinite_bounds() -> None:
    plan = plan_of("iridium")
    view = arrival_bounds_at(plan, plan.start)
    assert view is not None
    quito = plan.index_of("Quito")
    degrees = np.diff(view.graph.first)
    isolated = [site for site in range(plan.n_sites) if degrees[site] == 0]
    assert all(view.lower_bounds(quito)[site] == FAR for site in isolated if site != quito)
