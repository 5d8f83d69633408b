"""Builds gossip machines and signed statements, and exchanges frames between machines."""

from random import Random

import protocols
from meshd.core import Effect, LinkReady, MessageReceived, SendFrame, Started, TimerFired
from meshd.network.gossip.gossip import Gossip
from protocols.gossip import Records
from protocols.record import Presence, Record, Statement, sign
from protocols.types import HOUR, MILLISECOND, SECOND, LinkId, NodeId
from sim.engine.identity import modelled_signer
from tests.node.machines import lone_context, new_gossip

T0 = 1_000 * SECOND
"""Mission time at which each test starts."""

A = NodeId("A")
B = NodeId("B")
C = NodeId("C")
LINK = LinkId(1)
"""Id of the link between the two nodes under test."""


def gossip(me: NodeId, rows: tuple[tuple[str, bytes], ...] = ()) -> Gossip:
    machine = new_gossip(lone_context(me), Random(me))
    machine.handle(Started(rows), T0)
    return machine


def presence(text: str = "") -> Presence:
    return Presence(text, "", ())


def record(author: NodeId, sequence: int, text: str = "", at: int = T0, ttl: int = HOUR) -> Record:
    return sign(Statement(author, sequence, at, ttl, presence(text)), modelled_signer(author))


def give(machine: Gossip, *records: Record, sender: NodeId = B, now: int = T0) -> list[Effect]:
    return machine.handle(MessageReceived(LINK, sender, Records(records)), now)


def known(machine: Gossip) -> dict[NodeId, int]:
    return {statement.author: statement.sequence for statement in machine.view()}


def settle(
    left: Gossip, right: Gossip, now: int, rounds: int = 100, traffic: list[int] | None = None
) -> int:
    """Link two nodes, and exchange their frames and fire their timers until both are quiet."""
    names = {id(m): m._me for m in (left, right)}
    effects = {
        id(m): m.handle(LinkReady(LINK, peer._me, True, 0), now)
        for m, peer in ((left, right), (right, left))
    }
    frames = 0
    for _ in range(rounds):
        sent = [
            (right if m is left else left, names[id(m)], e.frame)
            for m in (left, right)
            for e in effects[id(m)]
            if isinstance(e, SendFrame)
        ]
        frames += len(sent)
        if traffic is not None:
            traffic += [len(frame) for _, _, frame in sent]
        effects = {id(left): [], id(right): []}
        for to, source, frame in sent:
            message = protocols.LINK.decode(frame)
            effects[id(to)] += to.handle(MessageReceived(LINK, source, message), now)
        now += 100 * MILLISECOND
        for m in (left, right):
            due = [p.due_at for p in m._peers.values() if p.due_at is not None]
            if due and min(due) <= now:
                effects[id(m)] += m.handle(TimerFired(), now)
        if not sent and not any(effects.values()):
            return frames
    raise AssertionError("they never stop talking")


def sent(effects: list[Effect]) -> list[tuple[LinkId, object]]:
    """Return the messages that the effects send, each with its link."""
    frames = [effect for effect in effects if isinstance(effect, SendFrame)]
    return [(frame.link, protocols.LINK.decode(frame.frame)) for frame in frames]


Z = NodeId("Z")
