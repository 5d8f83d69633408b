"""Tests of dialling back lost standing links, and of telling a restart from a duplicate key."""

import protocols
from meshd.base.waits import REAL_TIME
from meshd.core import (
    AddressesChanged,
    CloseLink,
    Effect,
    FrameReceived,
    LinkDown,
    LinkFailed,
    LinkLost,
    LinkReady,
    LinkUp,
    OpenLink,
    Persist,
    Started,
)
from meshd.network.forwarding.callers import CALLERS_MAX, Callers
from meshd.network.forwarding.neighbours import Neighbours
from protocols.link import Heartbeat, Instance
from protocols.types import MILLISECOND, SECOND, LinkId, NodeId
from tests.core.trust.trust_policies import open_trust
from tests.network.forwarding.neighbours_harness import FINISH, L1, L2, A, B, NeighboursHarness

NOW = 4 * FINISH
"""A time after the last planned contact, so that only standing links exist."""

ROW = ("caller/A", b"/at/A")
"""The stored (key, value) row that holds the address of caller A."""


def node_b(*rows: tuple[str, bytes]) -> NeighboursHarness:
    b = NeighboursHarness(B)
    b.neighbours = Neighbours(
        B, B, b.router, b.router.cluster, open_trust(B), instance=Instance("b")
    )
    b.neighbours.handle(Started(rows), NOW)
    return b


def receive(b: NeighboursHarness, link: LinkId, message: protocols.LinkMessage) -> list[Effect]:
    return b.neighbours.handle(FrameReceived(link, protocols.LINK.encode(message)), NOW)


def link_up(b: NeighboursHarness, link: LinkId, run: str, dialled: bool = False) -> list[Effect]:
    b.neighbours.handle(LinkUp(link, A, dialled), NOW)
    effects = b.hello(link, NOW, standing=True, answers=0) + receive(b, link, Instance(run))
    return effects + b.hello(link, NOW, standing=True)


def test_a_lost_caller_is_dialled_ever_more_rarely_until_this_node_moves() -> None:
    b = node_b()
    assert Persist(*ROW) in link_up(b, L1, "one")
    b.neighbours.handle(LinkDown(L1, "silent"), NOW)
    for seconds in (3, 9, 21, 45, 93, 153):
        at = NOW + seconds * SECOND
        assert b.wake() == (at, [OpenLink(A, ("/at/A",))])
        assert b.neighbours.handle(LinkFailed(A, "dial-timeout", ""), at) == []
    b.neighbours.handle(AddressesChanged(()), at)
    assert b.wake()[0] == at + 3 * SECOND


def test_a_caller_that_has_disconnected_is_forgotten() -> None:
    b = node_b(ROW)
    at, _ = b.wake()
    b.neighbours.handle(LinkUp(L1, A, True), at)
    assert b.hello(L1, at, answers=0) == [
        CloseLink(L1, "disconnected"),
        LinkLost(None, A, True, "disconnected"),
        Persist(ROW[0], None),
    ]
    b.neighbours.handle(LinkDown(L1, "disconnected"), at)
    assert b.neighbours.next_deadline() is None


def test_the_callers_own_link_stays_when_both_ends_have_dialled() -> None:
    b = node_b(ROW)
    link_up(b, L1, "one", dialled=True)
    ready = LinkReady(L2, A, False, MILLISECOND)
    assert link_up(b, L2, "one")[-2:] == [CloseLink(L1, "disconnected"), ready]


def test_only_a_later_answer_on_the_first_link_proves_a_copy() -> None:
    b = node_b()
    link_up(b, L1, "one")
    link_up(b, L2, "two")
    assert receive(b, L1, Heartbeat(NOW, NOW - 1)) == receive(b, L2, Heartbeat(NOW, NOW)) == []
    assert receive(b, L1, Heartbeat(NOW, NOW))[-1] == CloseLink(L2, "duplicate-key")


def test_the_oldest_of_too_many_callers_is_forgotten() -> None:
    callers = Callers(REAL_TIME)
    effects = [effect for n in range(CALLERS_MAX + 1) for effect in callers.add(NodeId(str(n)))]
    assert effects == [Persist("caller/0", None)]
