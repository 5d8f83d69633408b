"""Tests that only silence during a contact causes suspicion, and that a new presence refutes it."""

import pytest

from meshd.base.waits import Pace
from meshd.cluster.cluster import Cluster
from meshd.core import (
    Effect,
    Event,
    Leaving,
    LinkLost,
    LinkReady,
    Note,
    PlanLoaded,
    Publish,
    Started,
    StatementAccepted,
    TimerFired,
    VerdictChanged,
)
from meshd.network.membership.membership import (
    MISSED_NS,
    REFUTED_NS,
    RETURN_NS,
    SUSPICION_BACKOFF,
    Membership,
)
from meshd.orbits.contacts import plan_from_contacts
from meshd.routing.plan_router import PlanRouter
from protocols.bounds import SUSPICIONS_MAX
from protocols.record import LinkState, Presence, StandingLink, Suspicion, SuspicionReport
from protocols.tag import tag_of
from protocols.types import MILLISECOND, SECOND, Instant, LinkId, NodeId

T0 = 1_000 * SECOND
"""Mission time at which each test starts."""

A = NodeId("A")
B = NodeId("B")
C = NodeId("C")
D = NodeId("D")
SQUARE = [(0, 1), (1, 2), (2, 3), (0, 3)]
"""The links of the ring A - B - C - D - A, as pairs of site indices."""


class MembershipHarness:
    """One node's `Membership` and `Router`, with a ring of four contacts that last ten minutes."""

    def __init__(self, me: NodeId = A, edges: list[tuple[int, int]] = SQUARE) -> None:
        self.me = me
        self.router = PlanRouter(Cluster(me))
        self.membership = Membership(me, self.router, self.router.cluster)
        kinds = ("satellite",) * 4
        contacts = [(a, b, T0, T0 + 600 * SECOND) for a, b in edges]
        span = (T0, T0 + 3_600 * SECOND)
        plan = plan_from_contacts(kinds, contacts, 5 * MILLISECOND, span)
        for site, node in enumerate((A, B, C, D)):
            self.tell(StatementAccepted(node, Presence(node, f"n{site}", ()), T0))
        self.tell(PlanLoaded(plan))

    def tell(self, event: Event, now: Instant = T0) -> list[Effect]:
        """Pass an event to the router and then to membership, feeding effects back as a
        node does.
        """
        self.router.handle(event, now)
        all_effects: list[Effect] = []
        for effect in self.membership.handle(event, now):
            all_effects.append(effect)
            if isinstance(effect, VerdictChanged):
                self.router.handle(effect, now)
            if isinstance(effect, Publish):
                all_effects += self.tell(StatementAccepted(self.me, effect.body, now), now)
        return all_effects

    def suspected_by(self, author: NodeId, node: NodeId, epoch: int = T0, now: int = T0) -> None:
        """Deliver statements in which `author` reports its link to `node` as down and
        suspects it.
        """
        self.tell(StatementAccepted(author, LinkState((), (tag_of(node),)), now), now)
        self.tell(StatementAccepted(author, suspicion_of(node, epoch), now), now)


def suspicion_of(node: NodeId, epoch: int = T0) -> SuspicionReport:
    return SuspicionReport((Suspicion(tag_of(node), epoch),))


def published(effects: list[Effect]) -> list[object]:
    return [effect.body for effect in effects if isinstance(effect, Publish)]


def test_silence_during_a_contact_is_suspected_and_published_at_once() -> None:
    harness = MembershipHarness()
    effects = harness.tell(LinkLost(LinkId(1), B, False, "silent"))
    assert published(effects) == [suspicion_of(B)]
    assert harness.membership.verdict(B) == "suspect", "C may hear it"
    assert B in harness.router.cluster.directory.suspects


def test_the_end_of_a_contact_is_no_evidence() -> None:
    harness = MembershipHarness()
    assert harness.tell(LinkLost(LinkId(1), B, True, "contact-ended")) == []
    assert harness.membership.next_deadline() is None


def test_a_link_that_ended_has_two_seconds_to_come_back() -> None:
    harness = MembershipHarness()
    assert harness.tell(LinkLost(LinkId(1), B, False, "peer-closed")) == []
    assert harness.membership.next_deadline() == T0 + MISSED_NS
    harness.tell(LinkReady(LinkId(2), B, True, 0), T0 + SECOND)
    assert harness.membership.next_deadline() is None
    harness.tell(LinkLost(LinkId(2), B, False, "peer-closed"), T0 + 2 * SECOND)
    assert published(harness.tell(TimerFired(), T0 + 2 * SECOND + MISSED_NS)) == [suspicion_of(B)]


def test_a_neighbour_has_real_seconds_to_dial_again_under_a_fast_clock() -> None:
    running = MembershipHarness()
    running.router.cluster.pace = Pace(60)
    running.tell(LinkLost(LinkId(1), B, False, "peer-closed"))
    assert running.membership.next_deadline() == T0 + 60 * MISSED_NS
    restarted = MembershipHarness()
    restarted.router.cluster.pace = Pace(60)
    restarted.membership.handle(Started(), T0)
    restarted.tell(StatementAccepted(A, LinkState((StandingLink(tag_of(B), 5),), ()), T0 - SECOND))
    assert restarted.membership.next_deadline() == T0 + 60 * RETURN_NS


def test_a_node_that_no_neighbour_hears_is_gone_and_routes_avoid_it() -> None:
    harness = MembershipHarness()
    harness.tell(LinkLost(LinkId(1), B, False, "silent"))
    assert harness.router.next_hop(B, T0) is not None
    effects = []
    harness.router.handle(StatementAccepted(C, LinkState((), (tag_of(B),)), T0), T0)
    effects = harness.tell(StatementAccepted(C, suspicion_of(B), T0))
    assert harness.membership.verdict(B) == "gone"
    assert VerdictChanged(B, "gone") in effects
    assert Note("node-gone", {"node": B}) in effects
    assert harness.router.next_hop(B, T0) is None
    route = harness.router.predict(A, C, T0)
    assert route is not None and route.path == (A, D, C)


def test_a_node_that_is_gone_stays_gone_when_its_contacts_end() -> None:
    harness = MembershipHarness(D)
    harness.suspected_by(A, B)
    harness.suspected_by(C, B)
    after = T0 + 700 * SECOND
    for author in (A, C):
        harness.tell(StatementAccepted(author, LinkState((), ()), after), after)
    harness.tell(TimerFired(), after)
    assert harness.membership.verdict(B) == "gone"


def test_a_new_epoch_refutes_every_suspicion() -> None:
    harness = MembershipHarness(D)
    harness.suspected_by(A, B)
    harness.suspected_by(C, B)
    effects = harness.tell(StatementAccepted(B, Presence(B, "n1", ()), T0 + SECOND), T0 + SECOND)
    assert VerdictChanged(B, "alive") in effects
    assert B not in harness.router.cluster.directory.suspects


def test_the_last_verdict_is_reported_last() -> None:
    """This node withdraws a suspicion that only followed C's as soon as C withdraws its own."""
    harness = MembershipHarness()
    harness.tell(LinkLost(LinkId(1), B, False, "peer-closed"))
    harness.suspected_by(C, B)
    assert harness.membership.verdict(B) == "gone"
    harness.tell(StatementAccepted(C, SuspicionReport(()), T0 + SECOND), T0 + SECOND)
    assert harness.membership.verdict(B) is None
    assert B not in harness.router.cluster.directory.suspects


def test_a_suspected_node_publishes_its_presence_again_at_limited_intervals() -> None:
    harness = MembershipHarness(B)
    now = T0 + SECOND
    effects = harness.tell(StatementAccepted(A, suspicion_of(B), now), now)
    (publish,) = [effect for effect in effects if isinstance(effect, Publish)]
    assert publish.body == Presence(B, "n1", ()) and publish.anew
    assert published(harness.tell(StatementAccepted(A, suspicion_of(B), now), now + 1)) == [], (
        "that epoch is over"
    )
    assert (
        published(harness.tell(StatementAccepted(C, suspicion_of(B, now), now + 2), now + 2)) == []
    )
    assert harness.membership.next_deadline() == now + REFUTED_NS
    assert published(harness.tell(TimerFired(), now + REFUTED_NS)) == [publish.body]


def test_a_refuted_suspicion_pauses_unless_another_node_has_it() -> None:
    harness = MembershipHarness()
    harness.tell(LinkLost(LinkId(1), B, False, "silent"))
    refuted_at = T0 + SECOND
    effects = harness.tell(StatementAccepted(B, Presence(B, "n1", ()), refuted_at), refuted_at)
    assert published(effects) == [SuspicionReport(())]
    assert harness.membership.next_deadline() == refuted_at + SUSPICION_BACKOFF.first_ns
    effects = harness.tell(
        StatementAccepted(C, suspicion_of(B, refuted_at), refuted_at + 1), refuted_at + 1
    )
    assert published(effects) == [suspicion_of(B, refuted_at)]


def test_a_caller_that_has_closed_its_bootstrap_link_is_suspected_no_more() -> None:
    """Otherwise its seed would suspect a healthy satellite every ten minutes, and in every gap."""
    harness = MembershipHarness()
    harness.tell(LinkLost(LinkId(1), B, False, "peer-closed"))
    assert published(harness.tell(TimerFired(), T0 + 2 * SECOND)) == [suspicion_of(B)]
    dialled_back = LinkLost(None, B, True, "disconnected")
    assert published(harness.tell(dialled_back, T0 + 3 * SECOND)) == [SuspicionReport(())]
    assert harness.membership.verdict(B) is None
    assert not harness.membership.missing


def test_a_refuted_suspicion_does_not_return_after_the_contact() -> None:
    """Otherwise the half of the mesh that has just been cut off would declare the node dead."""
    harness = MembershipHarness()
    lost_at = T0 + 595 * SECOND
    assert published(harness.tell(LinkLost(LinkId(1), B, False, "silent"), lost_at)) == [
        suspicion_of(B)
    ]
    refuted_at = lost_at + SECOND
    assert published(
        harness.tell(StatementAccepted(B, Presence(B, "n1", ()), refuted_at), refuted_at)
    ) == [SuspicionReport(())]
    deadline = harness.membership.next_deadline()
    assert deadline is not None and deadline > T0 + 600 * SECOND
    assert published(harness.tell(TimerFired(), deadline)) == []
    assert harness.membership.next_deadline() is None


def test_a_broken_link_is_reported_at_growing_intervals() -> None:
    harness = MembershipHarness()
    harness.tell(LinkLost(LinkId(1), B, False, "silent"))
    now = T0 + SECOND
    waits = []
    for _ in range(4):
        harness.tell(StatementAccepted(B, Presence(B, "n1", ()), now), now)
        at = harness.membership.next_deadline()
        assert at is not None
        waits.append((at - now) // SECOND)
        assert published(harness.tell(TimerFired(), at)) == [suspicion_of(B, now)]
        now = at + 1
    assert waits == [10, 20, 40, 80]


def test_a_node_that_one_neighbour_hears_again_is_not_gone() -> None:
    harness = MembershipHarness(D)
    harness.suspected_by(A, B)
    harness.suspected_by(C, B)
    now = T0 + 5 * SECOND
    harness.tell(StatementAccepted(C, LinkState((), ()), now), now)
    harness.tell(StatementAccepted(C, SuspicionReport(()), now), now)
    assert harness.membership.verdict(B) == "suspect"
    harness.tell(StatementAccepted(A, SuspicionReport(()), now), now)
    assert harness.membership.verdict(B) is None


def test_both_sides_of_a_partition_judge_heal_and_refute() -> None:
    left = MembershipHarness(A, [(0, 1), (1, 2), (2, 3)])
    right = MembershipHarness(D, [(0, 1), (1, 2), (2, 3)])
    left.suspected_by(B, C)
    right.suspected_by(C, B)
    assert (left.membership.verdict(C), right.membership.verdict(B)) == ("gone", "gone")
    assert left.membership.verdict(D) is None, "nobody has looked for it in vain"
    now = T0 + 30 * SECOND
    left.tell(StatementAccepted(C, Presence(C, "n2", ()), now), now)
    right.tell(StatementAccepted(B, Presence(B, "n1", ()), now), now)
    assert left.membership.verdict(C) is right.membership.verdict(B) is None


def test_a_suspicion_survives_a_restart_until_the_node_is_heard() -> None:
    harness = MembershipHarness()
    assert published(harness.tell(StatementAccepted(A, suspicion_of(B), T0))) == [suspicion_of(B)]
    assert published(harness.tell(LinkReady(LinkId(1), B, True, 0))) == [SuspicionReport(())]
    assert published(
        MembershipHarness().tell(StatementAccepted(A, suspicion_of(B, T0 - 1), T0))
    ) == [SuspicionReport(())], "it has spoken"
    linked = MembershipHarness()
    linked.tell(LinkReady(LinkId(1), B, True, 0))
    assert published(linked.tell(StatementAccepted(A, suspicion_of(B), T0))) == [
        SuspicionReport(())
    ]


def test_a_neighbour_from_before_a_restart_has_time_to_dial_again() -> None:
    harness = MembershipHarness()
    before = LinkState((StandingLink(tag_of(B), 5),), ())
    harness.membership.handle(Started(), T0)
    assert harness.tell(StatementAccepted(A, before, T0 - SECOND)) == []
    assert harness.membership.next_deadline() == T0 + RETURN_NS
    assert published(harness.tell(TimerFired(), T0 + RETURN_NS)) == [suspicion_of(B)]
    # The node is no longer linked to this one, but its new statement shows that it is alive.
    later = T0 + RETURN_NS + SECOND
    assert published(harness.tell(StatementAccepted(B, Presence(B, "n1", ()), later), later)) == [
        SuspicionReport(())
    ]
    assert harness.membership.next_deadline() is None


def test_a_forged_link_state_of_our_own_is_not_taken_for_an_earlier_one() -> None:
    harness = MembershipHarness()
    forged = LinkState((StandingLink(tag_of(B), 5),), ())
    harness.membership.handle(Started(), T0)
    assert harness.tell(StatementAccepted(A, forged, T0 + SECOND), T0 + SECOND) == []
    assert harness.membership.next_deadline() is None


@pytest.mark.parametrize("code", ["disconnected"])
def test_a_link_that_this_node_ends_is_no_evidence(code: str) -> None:
    assert MembershipHarness().tell(LinkLost(LinkId(1), B, False, code)) == []


def test_an_unknown_node_is_not_suspected() -> None:
    harness = MembershipHarness()
    assert harness.tell(LinkLost(None, NodeId("X"), False, "dial-timeout")) == []
    assert harness.membership.next_deadline() is None


def test_missing_neighbours_are_bounded() -> None:
    harness = MembershipHarness()
    for number in range(SUSPICIONS_MAX + 10):
        harness.tell(LinkLost(None, NodeId(f"X{number}"), False, "dial-timeout"))
    assert len(harness.membership._missing) == SUSPICIONS_MAX


def test_a_node_that_announces_its_end_has_left_until_it_returns() -> None:
    leaver = MembershipHarness(B)
    other = MembershipHarness()
    assert published(leaver.membership.handle(Leaving(), T0)) == [suspicion_of(B)]
    assert leaver.tell(StatementAccepted(B, suspicion_of(B), T0)) == [], (
        "it does not speak up for itself"
    )
    effects = other.tell(StatementAccepted(B, suspicion_of(B), T0))
    assert effects == [VerdictChanged(B, "gone", has_left=True), Note("node-left", {"node": B})]
    other.tell(LinkLost(LinkId(1), B, False, "peer-closed"))
    assert published(other.tell(TimerFired(), T0 + MISSED_NS)) == [], "nobody misses it"
    assert other.membership.verdict(B) == "left"
    other.tell(LinkLost(LinkId(1), B, False, "peer-closed"))
    deadline = other.membership.next_deadline()
    assert deadline is None or deadline > T0 + MISSED_NS, "who has left is not missed"
    other.tell(StatementAccepted(B, Presence(B, "n1", ()), T0 + SECOND), T0 + SECOND)
    assert other.membership.verdict(B) is None
    restarted = MembershipHarness(B)  # its own last statement before the restart
    assert published(restarted.tell(StatementAccepted(B, suspicion_of(B, T0 - SECOND), T0))) == [
        SuspicionReport(())
    ]
