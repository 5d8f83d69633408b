"""Tests of route query options, and of the plan that remains after nodes or links have failed."""

import pytest

from meshd.orbits.contacts import ContactPlan, plan_from_contacts
from meshd.queries.plan_predictor import PlanPredictor
from meshd.queries.query import RouteQuery
from meshd.routing import snapshot_route
from meshd.routing.overlay import EMPTY, Overlay, without_failures
from protocols.errors import InputError
from protocols.types import SECOND


@pytest.fixture
def diamond() -> ContactPlan:
    """Provide a plan with two paths from 0 to 3, via 1 or 2. Sites 0 and 2 have two contacts."""
    contacts = [(0, 1, 0, 90), (1, 3, 0, 90), (0, 2, 0, 40), (0, 2, 50, 90), (2, 3, 0, 90)]
    rows = [(a, b, begin * SECOND, finish * SECOND) for a, b, begin, finish in contacts]
    return plan_from_contacts(("satellite",) * 4, rows, light_time_ns=1_000)


def path(plan: ContactPlan, at: int) -> tuple[int, ...] | None:
    route = snapshot_route(plan, 0, 3, at * SECOND)
    return route.path if route else None


def test_without_failures_the_plan_is_unchanged(diamond: ContactPlan) -> None:
    unchanged = without_failures(diamond, EMPTY, 0)
    assert unchanged.cache is not diamond.cache
    for column in ("a", "b", "begin", "finish", "rate_bps"):
        assert getattr(unchanged, column).tolist() == getattr(diamond, column).tolist()


def test_a_site_without_a_daemon_does_not_relay(diamond: ContactPlan) -> None:
    assert path(without_failures(diamond, Overlay(absent=frozenset({1})), 0), 0) == (0, 2, 3)
    isolated = without_failures(diamond, Overlay(absent=frozenset({1, 2, 77})), 0)
    assert path(isolated, 0) is None
    assert "crosses a node or link that is down" in PlanPredictor(isolated).why_no_route((0, 3), 0)


def test_a_failed_link_is_avoided_until_its_contact_ends(diamond: ContactPlan) -> None:
    overlay = Overlay(absent=frozenset({1}), dead=frozenset({(0, 2)}))
    remaining = without_failures(diamond, overlay, 10 * SECOND)
    assert (path(remaining, 10), path(remaining, 60)) == (None, (0, 2, 3))


def test_a_failed_link_is_distinguished_from_one_that_was_never_predicted(
    diamond: ContactPlan,
) -> None:
    chain = [(0, 1, 0, 90), (1, 2, 0, 90), (0, 2, 0, 90)]
    plan = plan_from_contacts(("satellite",) * 3, chain, lambda a, b, at: 1_000 + 10 * (a + b))
    remaining = without_failures(plan, Overlay(dead=frozenset({(0, 2)})), 5)
    explanation = (
        PlanPredictor(remaining)
        .route((0, 2), (5, remaining.end), RouteQuery(explain=True))
        .answer["explain"]
    )
    assert [cut["why_not"] for cut in explanation["shortcuts"]] == [
        "predicted, but a node is away or the link is down"
    ]


def test_a_query_without_options_is_simple() -> None:
    assert RouteQuery().is_simple and RouteQuery(at="+3h").is_simple
    for query in (
        RouteQuery(timeline="1h"),
        RouteQuery(k=2),
        RouteQuery(by="hops"),
        RouteQuery(explain=True),
    ):
        assert not query.is_simple


@pytest.mark.parametrize(
    "query",
    [
        RouteQuery(step="1s"),
        RouteQuery(timeline="1h", k=2),
        RouteQuery(disjoint="planes"),
    ],
)
def test_contradictory_queries_are_refused(query: RouteQuery) -> None:
    with pytest.raises(InputError) as refused:
        query.check()
    assert refused.value.code == "usage"
