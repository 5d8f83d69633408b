"""Tests of removing a standing link from either end, and of the record of those that fail."""

import pytest

from meshd.cluster.cluster import Cluster
from meshd.core import (
    CloseLink,
    Effect,
    Event,
    FrameReceived,
    LinkDown,
    LinkFailed,
    LinkUp,
    Persist,
    SendFrame,
    StandingLinkRequested,
    Started,
    StatementAccepted,
    TimerFired,
)
from meshd.network.forwarding.bootstrap import Bootstrap
from meshd.network.forwarding.ended_links import ENDED_MAX, LinkFailures, RemovedLinks
from meshd.network.forwarding.neighbours import Neighbours
from meshd.routing.plan_router import PlanRouter
from protocols.features import OLDEST_PEER
from protocols.link import SEED_FEATURE, Instance
from protocols.record import Presence
from protocols.types import LinkId, NodeId
from tests.core.trust.trust_policies import open_trust
from tests.network.forwarding.neighbours_harness import T0, A, B

OTHER = {A: B, B: A}


class Pair:
    """Two nodes with their stores, of which A has connected to B."""

    def __init__(self, features: tuple[str, ...] = (OLDEST_PEER,)) -> None:
        self.features = features
        self.rows: dict[NodeId, dict[str, bytes | None]] = {A: {}, B: {}}
        self.ends: dict[NodeId, Neighbours] = {}
        self.link = LinkId(0)
        self.restart()
        self.connect(A)

    def restart(self) -> None:
        for node, peer in OTHER.items():
            router = PlanRouter(Cluster(node))
            presence = Presence(peer, "", ("/x",), features=self.features)
            router.handle(StatementAccepted(peer, presence, T0), T0)
            self.ends[node] = Neighbours(
                node, node, router, router.cluster, open_trust(node), 0, Instance(node)
            )
            rows = tuple((key, value) for key, value in self.rows[node].items() if value)
            self.run((node, Started(rows)))

    def run(self, *events: tuple[NodeId, Event]) -> None:
        queue = list(events)
        while queue:
            node, event = queue.pop(0)
            for effect in self.ends[node].handle(event, T0):
                match effect:
                    case SendFrame(link, frame):
                        queue.append((OTHER[node], FrameReceived(link, frame)))
                    case CloseLink(link):
                        queue.append((OTHER[node], LinkDown(link, "closed")))
                    case Persist(key, value):
                        self.rows[node][key] = value

    def dial(self, node: NodeId) -> None:
        self.link = LinkId(self.link + 1)
        self.run(*((end, LinkUp(self.link, OTHER[end], end == node)) for end in OTHER))

    def connect(self, node: NodeId) -> None:
        self.run((node, StandingLinkRequested(OTHER[node], "/x")))
        self.dial(node)

    def disconnect(self, node: NodeId) -> None:
        self.run((node, StandingLinkRequested(OTHER[node], "", wanted=False)))

    def is_linked(self) -> bool:
        return all(self.ends[node].ready_link(OTHER[node]) for node in OTHER)

    def is_idle(self) -> bool:
        ends = self.ends.values()
        return not any(end.view() or end.standing_links() or list(end.callers) for end in ends)


@pytest.mark.parametrize("end", [A, B])
def test_either_end_removes_a_link_for_good(end: NodeId) -> None:
    pair = Pair()
    pair.disconnect(end)
    assert pair.is_idle()
    assert not any(each.failed or each.refusals.view() for each in pair.ends.values())
    pair.restart()
    assert pair.is_idle()


@pytest.mark.parametrize("end", [A, B])
def test_a_peer_that_missed_the_removal_learns_of_it_when_it_redials(end: NodeId) -> None:
    pair = Pair()
    pair.restart()
    pair.disconnect(end)
    pair.restart()
    pair.dial(OTHER[end])
    assert pair.is_idle()


@pytest.mark.parametrize("was_missed", [False, True])
@pytest.mark.parametrize("end", [A, B])
def test_either_end_can_make_a_removed_link_anew(end: NodeId, was_missed: bool) -> None:
    pair = Pair()
    if was_missed:
        pair.restart()
    pair.disconnect(B)
    pair.connect(end)
    assert pair.is_linked()
    pair.restart()
    pair.dial(end)
    assert pair.is_linked()


def test_an_earlier_release_gets_no_bye_that_it_would_report_as_a_refusal() -> None:
    pair = Pair(features=())
    pair.disconnect(B)
    assert pair.ends[A].wants_standing_link(B)


@pytest.mark.parametrize("end", [A, B])
def test_a_failed_link_has_its_first_time_and_latest_error_until_it_returns(end: NodeId) -> None:
    pair = Pair()
    pair.run(*((node, LinkDown(pair.link, "silent")) for node in OTHER))
    pair.ends[end].handle(LinkFailed(OTHER[end], "dial-refused", "why"), T0 + 1)
    assert pair.ends[end].failed == {OTHER[end]: (T0, "dial-refused", "why")}
    pair.dial(A)
    pair.run((end, LinkFailed(OTHER[end], "dial-timeout", "late")))
    assert pair.ends[end].failed == {}


def test_the_oldest_of_too_many_ended_links_is_forgotten() -> None:
    removed = RemovedLinks()
    failed = LinkFailures()
    effects: list[Effect] = []
    for number in range(ENDED_MAX + 1):
        effects = removed.add(NodeId(str(number)), number)
        failed.record(NodeId(str(number)), "silent", "", number)
    assert effects[0] == Persist("disconnected/0", None)
    assert ["0" in removed, "0" in failed] == [False, False]
    assert ["1" in removed, "1" in failed] == [True, True]


@pytest.mark.parametrize("addresses", [["/x"], ["/x", "/y"]])
@pytest.mark.parametrize("end", [A, B])
def test_a_lone_node_returns_to_its_seed_as_its_hello_announces(
    end: NodeId, addresses: list[str]
) -> None:
    pair = Pair()
    assert SEED_FEATURE not in pair.ends[B].view()[0].features
    bootstrap = Bootstrap(pair.ends[A], tuple((B, address) for address in addresses))
    bootstrap.handle(Started(()), T0)
    for _ in range(2):
        pair.disconnect(end)
        (request,) = bootstrap.handle(TimerFired(), bootstrap.next_deadline() or T0)
        assert isinstance(request, StandingLinkRequested)
        pair.run((A, request))
        pair.dial(A)
        assert pair.is_linked()
        assert SEED_FEATURE in pair.ends[B].view()[0].features
