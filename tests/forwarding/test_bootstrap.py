"""Tests that a node without links dials bootstrap nodes and drops them once planned links
are up.
"""

from __future__ import annotations

import msgspec
import pytest

from meshd.core import (
    BootstrapAddressChanged,
    LinkLost,
    LinkReady,
    Note,
    OpenLink,
    Persist,
    StandingLinkRequested,
    Started,
    TimerFired,
)
from meshd.forwarding import seeds as limits
from meshd.forwarding.bootstrap import (
    ANSWER_NS,
    DIALLED_AT_ONCE,
    FORMER_AFTER_NS,
    SEARCH_AFTER_NS,
    STABLE_NS,
    Bootstrap,
)
from meshd.forwarding.neighbours import Neighbours
from meshd.forwarding.seeds import BOOTSTRAP_ROW
from meshd.gossip.saved_statements import SAVED_ROW
from meshd.routing.plan_router import PlanRouter
from protocols.record import Presence, Statement, sign
from protocols.types import HOUR, SECOND, LinkId, NodeId
from sim.engine.identity import modelled_signer
from tests.trust.trust_policies import open_trust

T0 = 1_000 * HOUR
"""Mission time at which each test starts."""

ME = NodeId("me")
"""Id of the node under test."""

A = NodeId("A")
B = NodeId("B")
L1 = LinkId(1)
"""Id of the link that the tests open."""


def new_bootstrap(
    *named: tuple[NodeId, str], rows: tuple[tuple[str, bytes], ...] = ()
) -> Bootstrap:
    bootstrap = Bootstrap(Neighbours(ME, "me", PlanRouter(ME), open_trust(ME)), named)
    assert bootstrap.handle(Started(rows), T0) == []
    return bootstrap


def saved_row(node: NodeId, at: int) -> tuple[str, bytes]:
    """Return the stored row in which an earlier run saved a neighbour's presence."""
    statement = Statement(node, 1, at, 24 * HOUR, Presence(node, "", (f"/at/{node}",)))
    return f"{SAVED_ROW}{node}", msgspec.msgpack.encode(sign(statement, modelled_signer(node)))


def test_without_bootstrap_addresses_no_node_is_dialled() -> None:
    assert new_bootstrap().next_deadline() is None


def test_a_bootstrap_node_is_dialled_while_there_is_no_link() -> None:
    bootstrap = new_bootstrap((A, "/at/A"))
    assert bootstrap.next_deadline() == T0 + SEARCH_AFTER_NS
    assert bootstrap.handle(TimerFired(), T0 + SEARCH_AFTER_NS) == [
        StandingLinkRequested(A, "/at/A", keep=False)
    ]
    bootstrap.handle(LinkReady(L1, A, False, 0), T0 + 3 * SECOND)
    assert bootstrap.next_deadline() is None
    bootstrap.handle(LinkLost(L1, A, False, "silent"), T0 + HOUR)
    assert bootstrap.next_deadline() == T0 + HOUR + SEARCH_AFTER_NS


def test_planned_links_replace_the_bootstrap_link() -> None:
    bootstrap = new_bootstrap((A, "/at/A"))
    bootstrap.handle(TimerFired(), T0 + SEARCH_AFTER_NS)
    bootstrap.handle(LinkReady(L1, A, False, 0), T0 + 3 * SECOND)
    bootstrap.handle(LinkReady(LinkId(2), B, True, 0), T0 + 5 * SECOND)
    assert bootstrap.next_deadline() == (settled := T0 + 5 * SECOND + STABLE_NS)
    assert bootstrap.handle(TimerFired(), settled) == [
        StandingLinkRequested(A, "", wanted=False, keep=False)
    ]


def test_bootstrap_nodes_are_dialled_in_groups() -> None:
    named = [(NodeId(f"n{k}"), f"/{k}") for k in range(DIALLED_AT_ONCE + 1)]
    bootstrap = new_bootstrap(*named)
    first = bootstrap.handle(TimerFired(), T0 + SEARCH_AFTER_NS)
    assert [e.node for e in first] == ["n0", "n1", "n2"]  # type: ignore[union-attr]
    second = bootstrap.handle(TimerFired(), T0 + SEARCH_AFTER_NS + ANSWER_NS)
    wanted = [e.node for e in second if isinstance(e, StandingLinkRequested) and e.wanted]
    assert wanted[0] == "n3"


def test_saved_addresses_are_used_after_their_statements_expired() -> None:
    """An expired address is safe to dial, because the node there must still prove its identity."""
    bootstrap = new_bootstrap(rows=(saved_row(A, T0 - 72 * HOUR),))
    assert bootstrap.next_deadline() == T0 + FORMER_AFTER_NS
    assert bootstrap.handle(TimerFired(), T0 + FORMER_AFTER_NS) == [
        StandingLinkRequested(A, "/at/A", keep=False)
    ]


def test_bootstrap_addresses_survive_a_restart_until_removed() -> None:
    bootstrap = new_bootstrap()
    (row,) = bootstrap.handle(BootstrapAddressChanged(A, "/at/A"), T0)
    assert row == Persist(BOOTSTRAP_ROW + A, b"/at/A")
    assert bootstrap.next_deadline() == T0  # dials immediately, because it has no link
    restarted = new_bootstrap(rows=((row.key, row.value or b""),))
    assert restarted.view() == ((A, "/at/A"),)
    assert restarted.handle(BootstrapAddressChanged(A, "", wanted=False), T0) == [
        Persist(row.key, None)
    ]
    assert restarted.view() == ()


def test_bootstrap_addresses_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "BOOTSTRAP_MAX", 1)
    bootstrap = new_bootstrap()
    bootstrap.handle(BootstrapAddressChanged(A, "/a"), T0)
    assert bootstrap.handle(BootstrapAddressChanged(B, "/b"), T0) == [
        Note("bootstrap-full", {"node": B, "max": 1})
    ]


def test_a_bootstrap_link_is_not_saved_for_a_restart() -> None:
    neighbours = Neighbours(ME, "me", PlanRouter(ME), open_trust(ME))
    neighbours.handle(Started(), T0)
    effects = neighbours.handle(StandingLinkRequested(A, "/at/A", keep=False), T0)
    assert effects == [OpenLink(A, ("/at/A",))]
    assert neighbours.wants_standing_link(A)
    assert neighbours.handle(StandingLinkRequested(A, "", wanted=False, keep=False), T0) == []
