"""Tests that a node with many links reviews them once for each burst of changes."""

from collections import Counter

from meshd.cluster.cluster import Cluster
from meshd.core import (
    LinkFailed,
    LinkLost,
    LinkReady,
    OpenLink,
    PlanLoaded,
    Publish,
    StatementAccepted,
    TimerFired,
)
from meshd.network.bursts import BURST_NS, LARGE_TABLE, ReviewThrottle
from meshd.network.forwarding.neighbours import Neighbours
from meshd.network.membership.membership import Membership
from meshd.orbits.contacts import plan_from_contacts
from protocols.record import LinkState, Presence
from protocols.types import MILLISECOND, SECOND, LinkId, NodeId
from tests.core.trust.trust_policies import open_trust
from tests.network.forwarding.neighbours_harness import FINISH, T0, A, ConnectedRouter

PEERS = [NodeId(f"P{number:03}") for number in range(3 * LARGE_TABLE)]


class CountingRouter(ConnectedRouter):
    """A router that reaches every node, and counts the queries that reviews make."""

    def __init__(self) -> None:
        super().__init__(Cluster(A))
        self.calls = Counter()

    def planned_peers(self, now):
        self.calls["links"] += 1
        return super().planned_peers(now)

    def light_time_ns(self, source, destination, at):
        self.calls["light"] += 1
        return MILLISECOND

    def is_reachable(self, node, now, tolerance, *, through_drained=False):
        self.calls["verdicts"] += 1
        return True


class Hub:
    """One machine of a node that has a contact with each of `PEERS`, and learns of all at once."""

    def __init__(self, build) -> None:
        self.router = CountingRouter()
        self.machine = build(self.router)
        self.effects = []
        contacts = [(0, site + 1, T0, FINISH) for site in range(len(PEERS))]
        kinds = ("satellite",) * (len(PEERS) + 1)
        self.tell(PlanLoaded(plan_from_contacts(kinds, contacts, MILLISECOND, (T0, FINISH))), T0)
        sites = enumerate((A, *PEERS))
        self.burst((StatementAccepted(n, Presence(n, f"n{i}", ()), T0) for i, n in sites), T0)

    def tell(self, event, now) -> None:
        if isinstance(event, PlanLoaded | StatementAccepted):
            self.router.handle(event, now)
        for effect in self.machine.handle(event, now):
            self.effects.append(effect)
            if isinstance(effect, Publish):
                self.tell(StatementAccepted(A, effect.body, now), now)

    def burst(self, events, start) -> None:
        """Reset the counts, deliver events a nanosecond apart, and run timers for `BURST_NS`."""
        self.router.calls.clear()
        self.effects.clear()
        for now, event in enumerate(events, start):
            self.tell(event, now)
        end = now + BURST_NS
        while (at := self.machine.next_deadline()) is not None and at <= end:
            assert at > now
            now = at
            self.tell(TimerFired(), now)

    def count(self, kind) -> int:
        return sum(isinstance(effect, kind) for effect in self.effects)


def dialling_hub() -> Hub:
    return Hub(lambda router: Neighbours(A, A, router, router.cluster, open_trust(A)))


def dark_hub() -> Hub:
    hub = Hub(lambda router: Membership(A, router, router.cluster))
    hub.burst((LinkLost(None, peer, False, "silent") for peer in PEERS), T0 + SECOND)
    return hub


def test_peers_that_appear_together_are_dialled_together() -> None:
    hub = dialling_hub()
    assert hub.count(OpenLink) == len(PEERS)
    assert hub.router.calls["links"] <= LARGE_TABLE + 2


def test_failed_dials_share_a_review_and_are_all_retried() -> None:
    hub = dialling_hub()
    hub.burst((LinkFailed(peer, "dial-failed", "") for peer in PEERS), T0 + SECOND)
    assert hub.count(LinkLost) == hub.count(OpenLink) == len(PEERS)
    assert hub.router.calls["links"] == 2


def test_a_review_computes_no_light_time_for_a_peer_in_backoff() -> None:
    hub = dialling_hub()
    hub.burst((LinkFailed(peer, "dial-failed", "") for peer in PEERS), T0 + 3 * BURST_NS)
    assert hub.router.calls["light"] <= len(PEERS)


def test_the_end_of_a_contact_does_not_wait_for_a_burst() -> None:
    hub = dialling_hub()
    for peer in PEERS[:2]:
        hub.tell(LinkFailed(peer, "dial-failed", ""), FINISH - 1)
    assert hub.machine.next_deadline() == FINISH


def test_lost_links_share_a_report() -> None:
    hub = dark_hub()
    assert {hub.machine.verdict(peer) for peer in PEERS} == {"suspect"}
    assert hub.count(Publish) == LARGE_TABLE


def test_link_states_share_a_review_of_the_suspects() -> None:
    hub = dark_hub()
    now = T0 + SECOND + 2 * BURST_NS
    hub.burst((StatementAccepted(peer, LinkState((), ()), now) for peer in PEERS), now)
    assert hub.router.calls["verdicts"] == 2 * len(PEERS)


def test_returning_links_share_a_report() -> None:
    hub = dark_hub()
    links = (LinkReady(LinkId(link), peer, True, 0) for link, peer in enumerate(PEERS))
    hub.burst(links, T0 + SECOND + 3 * BURST_NS)
    assert not any(map(hub.machine.verdict, PEERS))
    assert hub.count(Publish) == 2
    assert hub.router.calls["verdicts"] <= len(PEERS)


def test_neither_a_small_table_nor_a_clock_that_steps_back_defers_a_review() -> None:
    throttle = ReviewThrottle()
    throttle.on_review(T0)
    assert not throttle.defer(LARGE_TABLE - 1, T0)
    assert not throttle.defer(LARGE_TABLE, T0 - 1)
    assert throttle.defer(LARGE_TABLE, T0)
    assert throttle.is_due(T0 - 1)
