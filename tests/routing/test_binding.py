"""Tests that nodes with the same roster share its node index, and that it equals a full rebuild."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meshd.cluster.cluster import Cluster
from meshd.cluster.node_index import NodeIndex, index_nodes, index_roster
from meshd.core import (
    LinkLost,
    LinkReady,
    PlanLoaded,
    RosterLoaded,
    RoutesChanged,
    StatementAccepted,
)
from meshd.core.roster import Member, Roster
from meshd.orbits.contacts import plan_from_contacts
from meshd.routing.plan_router import PlanRouter
from protocols.record import LinkState, Presence, StandingLink
from protocols.tag import tag_of
from protocols.types import SECOND, LinkId, NodeId

PLAN = plan_from_contacts(("satellite",) * 6, [(0, 1, 0, SECOND)], 1_000)
"""A contact plan with six sites for the nodes to claim."""

MEMBERS = st.dictionaries(
    st.sampled_from("ABCDEFGH"),
    st.tuples(st.sampled_from(["", "elsewhere", *PLAN.names]), st.integers(0, 3)),
)
"""Strategy for a set of members: each node's claimed site and the time of the claim."""


def members(statements: dict[str, tuple[str, int]]) -> dict[NodeId, Member]:
    return {
        NodeId(name): Member(NodeId(name), Presence(name, site, ()), at)
        for name, (site, at) in sorted(statements.items())
    }


def roster(statements: dict[NodeId, Member]) -> Roster:
    return Roster("digest", {}, statements, {})


def sites(binding: NodeIndex) -> dict[int, NodeId]:
    return {v: name for v, name in binding.node.items() if v < PLAN.n_sites}


@pytest.mark.long
@given(MEMBERS, MEMBERS, st.lists(st.sampled_from("AXYZ")))
def test_an_index_over_a_roster_equals_an_index_of_all_members(
    listed: dict[str, tuple[str, int]], received: dict[str, tuple[str, int]], named: list[str]
) -> None:
    others = [NodeId(name) for name in named]
    base = members(listed)
    own = members(received)
    bound = index_roster(roster(base), PLAN, own.values(), others)
    plain = index_nodes(PLAN, {**base, **own}.values(), others)
    assert sites(bound) == sites(plain) and bound.absent == plain.absent
    assert sorted(bound.vertex) == sorted(plain.vertex) == sorted({*base, *own, *others})
    assert {name: bound.node[v] for name, v in bound.vertex.items()} == {n: n for n in bound.vertex}


def test_two_nodes_with_one_roster_share_its_index() -> None:
    shared = roster(members({name: (f"n{i}", 0) for i, name in enumerate("ABCDEF")}))
    routers = [PlanRouter(Cluster(NodeId(name))) for name in "AB"]
    for router in routers:
        router.handle(StatementAccepted(NodeId("A"), Presence("A", "n0", ()), 5), 5)
        router.handle(PlanLoaded(PLAN), 5)
        router.handle(RosterLoaded(shared), 5)
    assert routers[0].node_index.vertex is routers[1].node_index.vertex
    assert [router.cluster.directory.node_at(3) for router in routers] == ["D", "D"]
    assert routers[0].cluster.directory.members[NodeId("F")].presence.site == "n5"


def test_a_newer_statement_moves_a_node_of_the_roster() -> None:
    router = PlanRouter(Cluster(NodeId("A")))
    router.handle(PlanLoaded(PLAN), 0)
    router.handle(RosterLoaded(roster(members({"A": ("n0", 0), "B": ("n1", 0)}))), 0)
    router.handle(StatementAccepted(NodeId("B"), Presence("B", "n4", ()), 9), 9)
    assert (router.cluster.directory.node_at(4), router.cluster.directory.node_at(1)) == ("B", None)


STATEMENTS = st.tuples(
    st.sampled_from("ABCDEFGH"), st.sampled_from(["", "elsewhere", *PLAN.names]), st.integers(0, 3)
)
"""Strategy for one presence statement, as (node, claimed site, time)."""


@pytest.mark.long
@given(st.lists(STATEMENTS), MEMBERS, st.lists(STATEMENTS))
def test_the_index_after_every_statement_equals_one_built_anew(
    before: list[tuple[str, str, int]],
    listed: dict[str, tuple[str, int]],
    after: list[tuple[str, str, int]],
) -> None:
    router = PlanRouter(Cluster(NodeId("Z")))
    router.handle(PlanLoaded(PLAN), 0)

    def receive(statements: list[tuple[str, str, int]]) -> None:
        for name, site, at in statements:
            router.handle(StatementAccepted(NodeId(name), Presence(name, site, ()), at), at)
            check_index()

    def check_index() -> None:
        plain = sites(index_nodes(PLAN, router.cluster.directory.members.values(), ()))
        assert {v: router.cluster.directory.node_at(v) for v in range(PLAN.n_sites)} == {
            v: plain.get(v) for v in range(PLAN.n_sites)
        }
        assert {v: router.cluster.directory.site(node) for v, node in plain.items()} == {
            v: v for v in plain
        }

    receive(before)
    router.handle(RosterLoaded(roster(members(listed))), 0)
    check_index()
    receive(after)


@pytest.mark.parametrize(
    "event",
    [LinkLost(None, NodeId("C"), True, "dial-timeout"), LinkReady(LinkId(1), NodeId("C"), True, 0)],
)
def test_a_reported_link_is_routed_once_an_own_link_reveals_its_far_end(
    event: LinkLost | LinkReady,
) -> None:
    router = PlanRouter(Cluster(NodeId("A")))
    state = LinkState((StandingLink(tag_of(event.node), 5),), ())
    router.handle(StatementAccepted(NodeId("B"), Presence("B", "", ()), 0), 0)
    router.handle(StatementAccepted(NodeId("B"), state, 0), 0)
    assert event.node not in router.node_index.vertex
    effects = router.handle(event, 0)
    vertex = router.node_index.vertex
    assert router.overlay.standing == {vertex[NodeId("B")]: ((vertex[event.node], 5),)}
    assert (effects, router.handle(event, 0)) == ([RoutesChanged()], [])
