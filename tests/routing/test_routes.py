"""Tests that queries between events do not change the router, so that replays are deterministic."""

from meshd.cluster.cluster import Cluster
from meshd.core import LinkReady, PlanLoaded, StatementAccepted
from meshd.orbits.contacts import plan_from_contacts
from meshd.routing.plan_router import PlanRouter
from meshd.routing.router import Router
from protocols.record import Presence
from protocols.types import MILLISECOND, MINUTE, SECOND, Instant, LinkId, NodeId

T0 = 1_000 * SECOND
"""Start of the contact plan under test."""

A, B, C = (NodeId(name) for name in "ABC")


def light(a: int, b: int, at: Instant) -> int:
    """Return a light time that grows by 1 us per ms, which exposes a search from another
    instant.
    """
    return 5 * MILLISECOND + (at - T0) // 1_000


def make_router() -> Router:
    """Return the router of A in the chain A - B - C."""
    router = PlanRouter(Cluster(A))
    contacts = [(0, 1, T0, T0 + MINUTE), (1, 2, T0, T0 + MINUTE)]
    router.handle(PlanLoaded(plan_from_contacts(("satellite",) * 3, contacts, light)), T0)
    for site, node in enumerate((A, B, C)):
        router.handle(StatementAccepted(node, Presence(node, f"n{site}", ()), T0), T0)
    return router


def test_a_query_between_events_changes_no_later_answer() -> None:
    queried = make_router()
    untouched = make_router()
    early = T0 + 100 * MILLISECOND
    later = T0 + 900 * MILLISECOND
    delays = queried.peek_delays_from(A, early)
    assert delays == untouched.delays_from(A, early) != untouched.peek_delays_from(A, later)
    untouched = make_router()
    assert queried.next_hop(C, later) == untouched.next_hop(C, later)
    assert queried.delays_from(A, later) == untouched.delays_from(A, later)


def test_the_newest_claim_to_a_site_holds_whatever_was_queried_before() -> None:
    """Two nodes claim n2; the node that repeats its statement gets it."""
    queried = make_router()
    untouched = make_router()
    rival = NodeId("D")
    for router in (queried, untouched):
        router.handle(StatementAccepted(rival, Presence(rival, "n2", ()), T0 + 1), T0 + 1)
    assert queried.cluster.directory.node_at(2) == rival
    repeated = StatementAccepted(C, Presence(C, "n2", ()), T0 + 2)
    assert queried.handle(repeated, T0 + 2) == untouched.handle(repeated, T0 + 2) != []
    assert queried.cluster.directory.node_at(2) == untouched.cluster.directory.node_at(2) == C
    assert queried.handle(repeated, T0 + 3) == untouched.handle(repeated, T0 + 3) == []


def test_delays_list_the_nearest_node_first_and_omit_unreachable_ones() -> None:
    router = make_router()
    lost = NodeId("E")
    twin = NodeId("0")
    router.handle(StatementAccepted(lost, Presence(lost, "", ()), T0), T0)
    router.handle(LinkReady(LinkId(1), twin, False, light(0, 1, T0)), T0)
    delays = router.delays_from(A, T0)
    assert delays.nearest() == [A, twin, B, C] and set(delays) == {A, B, C, twin}
    assert [delays[node] for node in delays.nearest()] == sorted(delays.values())
    assert lost not in delays and delays.get(lost) is None and NodeId("nobody") not in delays
