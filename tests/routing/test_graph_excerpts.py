"""Tests that searches in a long plan read only its near future, and find the same routes."""

from random import Random

import pytest

from meshd.orbits.contacts.plan import ContactPlan, plan_from_contacts
from meshd.orbits.kernels.earliest_arrival import NOBODY, ArrivalQuery
from meshd.routing.earliest_arrival import (
    ArrivalTree,
    earliest_arrival,
    earliest_arrival_at,
    reference_search,
)
from meshd.routing.graph import STEPS_MAX, excerpt_at, graph_of
from meshd.routing.overlay import EMPTY, Overlay
from protocols.types import MILLISECOND, SECOND


def line_plan(count: int) -> ContactPlan:
    """Return a plan of four sites in a line, whose links take turns for 4 s in every 5 s."""
    contacts = [(n % 3, n % 3 + 1, 5 * n * SECOND, (5 * n + 4) * SECOND) for n in range(count)]
    return plan_from_contacts(["satellite"] * 4, contacts, MILLISECOND)


def test_an_excerpt_does_not_grow_with_the_plan():
    plan = line_plan(8_000)
    graph = graph_of(plan)
    assert graph is not None
    excerpts = [excerpt_at(plan, graph, at * SECOND) for at in range(0, 40_000, 333)]
    # It has 256 contacts ahead, a stride of 64 and the one that is open, each with two arcs.
    assert max(excerpt.graph.peer.size for excerpt in excerpts) == 2 * (256 + 64 + 1)
    assert len(plan.cache["graph excerpts"]) == STEPS_MAX


@pytest.mark.long
def test_routes_in_a_long_plan_are_those_of_the_plain_search():
    """Site 6 has one late contact and site 7 one very long one, so some routes leave an excerpt."""
    rng = Random(1)
    contacts = [(0, 6, 900 * SECOND, 901 * SECOND), (1, 7, 0, 800 * SECOND)]
    for second in range(1_000):
        a, b = rng.sample(range(6), 2)
        contacts.append((a, b, second * SECOND, (second + rng.choice([1, 3])) * SECOND))
    plan = plan_from_contacts(["satellite"] * 5 + ["ground"] * 3, contacts, MILLISECOND)
    for _ in range(40):
        source, target = rng.sample(range(8), 2)
        start = rng.randrange(-5 * SECOND, 1_005 * SECOND)
        overlay = rng.choice([EMPTY, Overlay(absent=frozenset({6}))])
        query = ArrivalQuery(source, start, 0, NOBODY)
        expected = ArrivalTree(source, start, 8, *reference_search(plan, overlay, query, 8))
        tree = earliest_arrival(plan, source, start, overlay)
        assert list(map(tree.path, range(8))) == list(map(expected.path, range(8)))
        for search in (earliest_arrival, earliest_arrival_at):
            assert search(plan, source, start, overlay, target).path(target) == expected.path(
                target
            )
