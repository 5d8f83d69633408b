"""A test harness for one node's `Forwarder`, with sample topologies and packets."""

from typing import Any

import protocols
from meshd.cluster.cluster import Cluster
from meshd.core import (
    Effect,
    Event,
    FrameReceived,
    LinkLost,
    LinkReady,
    LinkUp,
    MessageReceived,
    PayloadArrived,
    PayloadOffered,
    PlanLoaded,
    SendFrame,
    StatementAccepted,
    TimerFired,
)
from meshd.network.forwarding.encryption import Encryption
from meshd.network.forwarding.forwarder import Forwarder
from meshd.network.forwarding.neighbours import Neighbours
from meshd.orbits.contacts import plan_from_contacts
from meshd.routing.plan_router import PlanRouter
from protocols import LinkMessage
from protocols.forward import Hop, Packet, authentic
from protocols.link import VERSION, Hello
from protocols.priority import Priority
from protocols.record import Presence
from protocols.transfer_budget import DEFAULT_BUDGET, TransferBudget
from protocols.types import MILLISECOND, SECOND, LinkId, NodeId, PacketId
from sim.engine.identity import modelled_authenticator
from tests.core.trust.trust_policies import open_trust

T0 = 1_000 * SECOND
"""Mission time at which each test starts."""

END = T0 + 600 * SECOND
"""Mission time at which the planned contacts end."""

A = NodeId("A")
B = NodeId("B")
C = NodeId("C")
D = NodeId("D")
NODES = (A, B, C, D)
"""The node ids in the order of their site indices."""

P = PacketId("p")
LINE = [(0, 1, T0, END), (1, 2, T0, END), (2, 3, T0, END)]
"""Contacts (site, site, begin, end) that connect the nodes in a line: A - B - C - D."""

DIAMOND = [(0, 1, T0, END), (0, 2, T0, END), (1, 3, T0, END), (2, 3, T0, END)]
"""Contacts (site, site, begin, end) that connect A to D through both B and C."""


def light(a: int, b: int, at: int) -> int:
    """Return the light time between two sites, chosen so that paths via B beat paths via C."""
    return (10 + 5 * (2 in (a, b))) * MILLISECOND


def budget_with(**limits: int) -> TransferBudget:
    """Return the default budget with some of its limits replaced."""
    budget = TransferBudget()
    vars(budget).update(limits)
    return budget


class ForwarderHarness:
    """One node's `Forwarder`, together with the `Router` and `Neighbours` that it depends on."""

    def __init__(
        self,
        me: NodeId,
        contacts: list[tuple[int, int, int, int]],
        rate_bps: float = 10e9,
        budget: TransferBudget = DEFAULT_BUDGET,
    ) -> None:
        rates = [(rate_bps, rate_bps)] * len(contacts)
        plan = plan_from_contacts(("satellite",) * 4, contacts, light, (T0, END), rates_bps=rates)
        self.me = me
        self.router = PlanRouter(Cluster(me))
        self.router.cluster.directory.budgets[me] = budget
        self.neighbours = Neighbours(me, "", self.router, self.router.cluster, open_trust(me))
        encryption = Encryption(self.router, self.router.cluster, modelled_authenticator(me))
        self.forwarder = Forwarder(
            me, self.router, self.router.cluster, self.neighbours, encryption
        )
        self.router.handle(PlanLoaded(plan), T0)
        for site, node in enumerate(NODES):
            self.router.handle(StatementAccepted(node, Presence(node, f"n{site}", ()), T0), T0)

    def link(self, node: NodeId, now: int = T0) -> list[Effect]:
        link = LinkId(NODES.index(node))
        self.neighbours.handle(LinkUp(link, node, True), now)
        hello = protocols.LINK.encode(Hello(VERSION, node, "", "", "", False, now, now))
        effects = self.neighbours.handle(FrameReceived(link, hello), now)
        assert effects == [LinkReady(link, node, True, 0)]
        return self.hear(effects[0], now)  # type: ignore[arg-type]

    def hear(self, event: Event, now: int = T0) -> list[Effect]:
        if isinstance(event, LinkReady | LinkLost):
            self.router.handle(event, now)
        return self.forwarder.handle(event, now)

    def offer(
        self, to: NodeId, lifetime_s: int = 60, now: int = T0, id: str = P, **more: Any
    ) -> list[Effect]:
        lifetime = lifetime_s * SECOND
        return self.hear(PayloadOffered(PacketId(id), to, "app", b"hi", lifetime, **more), now)

    def get(self, sender: NodeId, message: LinkMessage, now: int = T0) -> list[Effect]:
        return self.hear(MessageReceived(LinkId(NODES.index(sender)), sender, message), now)

    def wake(self) -> tuple[int, list[Effect]]:
        at = self.forwarder.next_deadline()
        assert at is not None
        return at, self.hear(TimerFired(), at)

    @property
    def held(self) -> list[PacketId]:
        return [custody.packet.id for custody in self.forwarder.view()]


def packet(
    source: NodeId = A,
    to: NodeId = C,
    hops: tuple[NodeId, ...] = (A,),
    hop_limit: int = 64,
    dead: tuple[tuple[NodeId, NodeId], ...] = (),
    by: NodeId | None = None,
) -> Packet:
    passed = tuple(Hop(node, T0) for node in hops)
    unsigned = Packet(P, source, to, "app", b"hi", T0, T0 + 60 * SECOND, hop_limit, passed, dead)
    return authentic(unsigned, modelled_authenticator(by or source))


def to(node: NodeId, message: LinkMessage) -> SendFrame:
    priority = message.priority if isinstance(message, Packet) else Priority.CONTROL
    return SendFrame(LinkId(NODES.index(node)), protocols.LINK.encode(message), priority)


def arrived(source: NodeId, *hops: NodeId) -> PayloadArrived:
    return PayloadArrived(P, source, "app", b"hi", T0, hops, (T0,) * len(hops))
