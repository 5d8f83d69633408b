"""A test harness for one node's `Neighbours`, with a plan of one contact."""

import protocols
from meshd.cluster.cluster import Cluster
from meshd.core import (
    Effect,
    FrameReceived,
    LinkReady,
    LinkUp,
    PlanLoaded,
    Started,
    StatementAccepted,
    TimerFired,
)
from meshd.network.forwarding.neighbours import Neighbours
from meshd.orbits.contacts import plan_from_contacts
from meshd.routing.plan_router import PlanRouter
from protocols.link import VERSION, Hello
from protocols.record import Presence
from protocols.types import MILLISECOND, SECOND, LinkId, NodeId
from tests.core.trust.trust_policies import open_trust

T0 = 1_000 * SECOND
"""Mission time at which each test starts."""

BEGIN = T0 + 10 * SECOND
"""Start time of the planned contact between A and B."""

FINISH = T0 + 100 * SECOND
"""End time of the planned contact between A and B."""

A = NodeId("A")
B = NodeId("B")
L1 = LinkId(1)
"""Id of the first link that a test opens."""

L2 = LinkId(2)
"""Id of the second link that a test opens."""


class ConnectedRouter(PlanRouter):
    """The router of a mesh in which other routes connect A and B, so that they have no passes."""

    def predicts_gap(self, node, at):
        return False

    def is_intermittent(self, node, now):
        return False


class NeighboursHarness:
    """One node's `Neighbours` state machine, with a plan that has one contact between A and B."""

    def __init__(self, me: NodeId, begin: int = BEGIN, next_begin: int = FINISH) -> None:
        self.me = me
        self.other = B if me == A else A
        self.router = ConnectedRouter(Cluster(me))
        self.neighbours = Neighbours(me, me, self.router, self.router.cluster, open_trust(me))
        contacts = [(0, 1, begin, FINISH)]
        if next_begin > FINISH:
            contacts.append((0, 1, next_begin, 2 * FINISH))
        plan = plan_from_contacts(
            ("satellite", "satellite"), contacts, 5 * MILLISECOND, (T0, 3 * FINISH)
        )
        for site, node in enumerate((A, B)):
            presence = Presence(node, f"n{site}", (f"/at/{node}",))
            self.router.handle(StatementAccepted(node, presence, T0), T0)
        self.router.handle(PlanLoaded(plan), T0)
        self.first = self.neighbours.handle(Started(), T0)
        assert self.neighbours.handle(PlanLoaded(plan), T0) == []

    def hello(self, link: LinkId, now: int, **changes: object) -> list[Effect]:
        fields = {
            "version": VERSION,
            "node": self.other,
            "name": "",
            "sky": "",
            "policy": "",
            "standing": False,
            "sent_at": now,
            "answers": now,
        }
        hello = Hello(**(fields | changes))  # type: ignore[arg-type]
        return self.neighbours.handle(FrameReceived(link, protocols.LINK.encode(hello)), now)

    def ready(self, link: LinkId, now: int) -> None:
        self.neighbours.handle(LinkUp(link, self.other, self.me == A), now)
        assert self.hello(link, now) == [LinkReady(link, self.other, True, 0)]

    def wake(self) -> tuple[int, list[Effect]]:
        at = self.neighbours.next_deadline()
        assert at is not None
        effects = self.neighbours.handle(TimerFired(), at)
        after = self.neighbours.next_deadline()
        assert after is None or after > at, "a node that wants the past spins"
        return at, effects
