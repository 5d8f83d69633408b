"""Tests that a node without links dials bootstrap nodes and drops them once planned links
are up.
"""

import msgspec
import pytest

from meshd.cluster.cluster import Cluster
from meshd.core import (
    BootstrapAddressChanged,
    LinkLost,
    LinkReady,
    Note,
    OpenLink,
    Persist,
    StandingLinkRequested,
    Started,
    StatementAccepted,
    TimerFired,
)
from meshd.network.forwarding import planned_gaps
from meshd.network.forwarding import seeds as limits
from meshd.network.forwarding.bootstrap import (
    ANSWER_NS,
    DIALLED_AT_ONCE,
    FORMER_AFTER_NS,
    SEARCH_AFTER_NS,
    STABLE_NS,
    Bootstrap,
)
from meshd.network.forwarding.neighbours import Neighbours
from meshd.network.forwarding.seeds import BOOTSTRAP_ROW, OLDER_ROW, SEED_ADDRESSES_MAX
from meshd.network.gossip.saved_statements import SAVED_ROW
from meshd.routing.plan_router import PlanRouter
from protocols.record import Presence, Statement, sign
from protocols.types import HOUR, SECOND, LinkId, NodeId
from sim.engine.identity import modelled_signer
from tests.core.trust.trust_policies import open_trust
from tests.routing.new_routers import router_and_cluster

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
    bootstrap = Bootstrap(Neighbours(ME, "me", *router_and_cluster(ME), open_trust(ME)), named)
    assert bootstrap.handle(Started(rows), T0) == []
    return bootstrap


def saved_row(node: NodeId, at: int) -> tuple[str, bytes]:
    """Return the stored row in which an earlier run saved a neighbour's presence."""
    statement = Statement(node, 1, at, 24 * HOUR, Presence(node, "", (f"/at/{node}",)))
    return f"{SAVED_ROW.prefix}{node}", msgspec.msgpack.encode(
        sign(statement, modelled_signer(node))
    )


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
    assert row == Persist(BOOTSTRAP_ROW.prefix + A, b"/at/A")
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
    neighbours = Neighbours(ME, "me", *router_and_cluster(ME), open_trust(ME))
    neighbours.handle(Started(), T0)
    effects = neighbours.handle(StandingLinkRequested(A, "/at/A", keep=False), T0)
    assert effects == [OpenLink(A, ("/at/A",))]
    assert neighbours.wants_standing_link(A)
    assert neighbours.handle(StandingLinkRequested(A, "", wanted=False, keep=False), T0) == []


def dial(bootstrap: Bootstrap) -> list[tuple[str, ...]]:
    """Fire the next timer, and return the addresses of each dial that it causes."""
    now = bootstrap.next_deadline()
    assert now is not None
    requests = bootstrap.handle(TimerFired(), now)
    effects = [
        effect
        for request in requests
        if isinstance(request, StandingLinkRequested)
        for effect in bootstrap._neighbours.handle(request, now)
    ]
    return [effect.addresses for effect in effects if isinstance(effect, OpenLink)]


def rows_after(bootstrap: Bootstrap, *events: BootstrapAddressChanged) -> dict[str, bytes]:
    effects = [effect for event in events for effect in bootstrap.handle(event, T0)]
    rows = {effect.key: effect.value for effect in effects if isinstance(effect, Persist)}
    return {key: value for key, value in rows.items() if value is not None}


def test_one_dial_tries_the_stored_and_the_configured_addresses_of_a_seed() -> None:
    added = (BootstrapAddressChanged(A, address) for address in ("/old", "/new"))
    rows = rows_after(new_bootstrap(), *added)
    assert rows[BOOTSTRAP_ROW.prefix + A] == b"/new"  # Release 0.3.0 reads this row as one address.
    restarted = new_bootstrap((A, "/ip4"), (A, "/ip6"), rows=tuple(sorted(rows.items())))
    assert dial(restarted) == [("/new", "/old", "/ip4", "/ip6")]


def test_each_of_many_addresses_comes_first_in_turn() -> None:
    addresses = [f"/{number}" for number in range(9)]
    bootstrap = new_bootstrap(*((A, address) for address in addresses))
    firsts = []
    for _ in addresses:
        dial(bootstrap)
        firsts.append(bootstrap._neighbours.standing_links()[A][0])
    assert firsts == addresses


def test_an_address_is_removed_alone_and_a_node_with_all_its_addresses() -> None:
    bootstrap = new_bootstrap((A, "/flag"))
    added = [BootstrapAddressChanged(A, address) for address in ("/1", "/2")]
    rows = rows_after(bootstrap, *added, BootstrapAddressChanged(A, "/2", wanted=False))
    assert rows == {BOOTSTRAP_ROW.prefix + A: b"/1"}
    assert bootstrap.view() == ((A, "/1"), (A, "/flag"))
    assert rows_after(bootstrap, *added, BootstrapAddressChanged(A, "", wanted=False)) == {}
    assert bootstrap.view() == ()


def test_a_further_address_replaces_the_oldest_at_the_limit() -> None:
    bootstrap = new_bootstrap()
    numbers = range(SEED_ADDRESSES_MAX + 1)
    rows_after(bootstrap, *(BootstrapAddressChanged(A, f"/{number}") for number in numbers))
    assert bootstrap.view() == tuple((A, f"/{number}") for number in numbers[:0:-1])


def test_a_full_stored_list_opens_whole_beside_the_settings(monkeypatch) -> None:
    monkeypatch.setattr(limits, "BOOTSTRAP_MAX", 1)
    bootstrap = new_bootstrap((B, "/b"), rows=((BOOTSTRAP_ROW.prefix + A, b"/a"),))
    assert bootstrap.view() == ((A, "/a"), (B, "/b"))


def test_a_seed_that_an_earlier_release_removed_stays_removed() -> None:
    bootstrap = Bootstrap(Neighbours(ME, "me", *router_and_cluster(ME), open_trust(ME)))
    effects = bootstrap.handle(Started(((OLDER_ROW.prefix + A, b"/old"),)), T0)
    assert (effects, bootstrap.view()) == ([Persist(OLDER_ROW.prefix + A, None)], ())


def test_a_link_that_a_user_requests_outlives_the_bootstrap_link() -> None:
    bootstrap = new_bootstrap((A, "/at/A"))
    dial(bootstrap)
    bootstrap._neighbours.handle(StandingLinkRequested(A, "/at/A"), T0 + 3 * SECOND)
    bootstrap.handle(LinkReady(L1, B, True, 0), T0 + 5 * SECOND)
    assert bootstrap.handle(TimerFired(), T0 + 5 * SECOND + STABLE_NS) == []


def joined_row(site: str, sites_max: int, monkeypatch: pytest.MonkeyPatch) -> Persist:
    """Return the row that a node at `site` with the seed A writes when it joins."""
    monkeypatch.setattr(planned_gaps, "SITES_MAX", sites_max)
    router = PlanRouter(Cluster(ME))
    for node, at in ((ME, site), (B, "other")):
        router.handle(StatementAccepted(node, Presence(node, at, ()), T0), T0)
    (row,) = planned_gaps.PlannedGaps(ME, router, router.cluster).join([A], [B], T0)
    assert isinstance(row, Persist)
    return row


@pytest.mark.parametrize(
    ("site", "seed", "has_joined"), [("here", A, True), ("there", A, False), ("here", B, False)]
)
def test_a_new_site_or_seed_makes_a_node_join_anew(monkeypatch, site, seed, has_joined) -> None:
    row = joined_row("here", 2, monkeypatch)
    router = PlanRouter(Cluster(ME))
    router.handle(StatementAccepted(ME, Presence(ME, site, ()), T0), T0)
    gaps = planned_gaps.PlannedGaps(ME, router, router.cluster)
    gaps.restore(((row.key, row.value or b""),), [seed])
    assert gaps.is_gap(T0) == has_joined


def test_too_many_occupied_sites_are_not_listed(monkeypatch: pytest.MonkeyPatch) -> None:
    rows = [joined_row("here", sites_max, monkeypatch).value or b"" for sites_max in (2, 1)]
    records = [msgspec.msgpack.decode(row, type=planned_gaps.JoinRecord) for row in rows]
    assert [record.occupied for record in records] == [{"here", "other"}, None]
