"""Tests that a lattice repairs the loss of an update, although digests leave it out."""

from random import Random

import pytest

from meshd.core import LinkReady, MessageReceived, Started, TimerFired
from meshd.network.gossip.reannouncements import ROUNDS
from meshd.network.gossip.scope import GossipScope
from protocols.gossip import Have, Records
from protocols.record import Presence
from protocols.types import HOUR, MINUTE, SECOND
from tests.network.gossip.gossip_harness import LINK, T0, A, B, C, known, record, sent
from tests.node.machines import lone_context, new_gossip
from tests.sim.lattice_worlds import mesh


def linked(me, peer, *, is_transit=True):
    """Return the gossip of a node in a lattice that has one neighbour and C's first presence."""
    scope = GossipScope((Presence,), 4, is_transit=is_transit)
    machine = new_gossip(lone_context(me), Random(me), scope=scope)
    machine.handle(Started(), T0)
    machine.handle(LinkReady(LINK, peer, True, 0), T0)
    machine.handle(MessageReceived(LINK, C, Records((record(C, 1),), 3)), T0)
    return machine


def announcements_until(machine, finish):
    messages = []
    while (at := machine.next_deadline()) < finish:
        messages += [message for _, message in sent(machine.handle(TimerFired(), at))]
    return [message for message in messages if isinstance(message, Have)]


def announcements_of_update(machine, at=T0 + MINUTE, text="", hops=3):
    assert announcements_until(machine, at) == []
    machine.handle(MessageReceived(LINK, C, Records((record(C, 2, text, at),), hops)), at)
    return announcements_until(machine, at + 2 * MINUTE)


def test_a_neighbour_that_missed_a_refutation_requests_it_with_the_same_hop_limit():
    relay = linked(A, B)
    neighbour = linked(B, A)
    announcements = announcements_of_update(relay)
    assert len(announcements) == ROUNDS
    now = T0 + 3 * MINUTE
    ((_, ask),) = sent(neighbour.handle(MessageReceived(LINK, A, announcements[0]), now))
    ((_, records),) = sent(relay.handle(MessageReceived(LINK, B, ask), now))
    neighbour.handle(MessageReceived(LINK, A, records), now)
    assert (known(neighbour), records.hops) == ({C: 2}, 2)
    assert neighbour.handle(MessageReceived(LINK, A, announcements[1]), now) == []


@pytest.mark.parametrize(("text", "count"), [("", 0), ("changed", ROUNDS)])
def test_a_renewal_is_announced_only_if_it_changes_the_statement(text, count):
    assert len(announcements_of_update(linked(A, B), T0 + HOUR // 2, text)) == count


def test_an_update_is_not_announced_beyond_its_hop_limit_or_by_a_station():
    assert announcements_of_update(linked(A, B), hops=0) == []
    assert announcements_of_update(linked(A, B, is_transit=False)) == []


@pytest.mark.long
@pytest.mark.extended
def test_a_node_that_missed_the_return_of_another_clears_it_within_a_round(monkeypatch):
    world = mesh(["s-1-1", "s-1-2", "s-1-3"])
    returning = world.host("s-1-1").id
    far = world.node("s-1-3")
    world.kill("s-1-1")
    world.run_for(5 * SECOND)
    with monkeypatch.context() as patch:
        patch.setattr(far.gossip, "_accept", lambda *arguments, **keywords: [])
        world.restart("s-1-1")
        world.run_for(12 * SECOND)
    assert world.node("s-1-2").membership.verdict(returning) is None
    assert far.membership.verdict(returning) == "suspect"
    world.run_for(13 * SECOND)
    assert far.membership.verdict(returning) is None
    assert not far.router.is_reported_down(returning)
