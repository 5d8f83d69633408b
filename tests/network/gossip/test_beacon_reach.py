"""How far a node's own beacons travel, and when a relay passes on those of others."""

from random import Random

import pytest
from msgspec.structs import replace

from meshd.core import LinkReady, MessageReceived, Publish, Started, TimerFired
from meshd.network.gossip.beacon_reach import BEACON_TICK_NS, CORRECTION_NS
from meshd.network.gossip.peer import FLUSH_NS
from meshd.network.gossip.scope import GossipScope
from protocols.gossip import Records
from protocols.record import Beacon, Power, PowerStep, Presence, Statement, sign
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND, LinkId
from sim.engine.identity import modelled_signer
from tests.network.gossip.gossip_harness import LINK, T0, A, B, C, Z, sent
from tests.node.machines import lone_context, new_gossip

IDLE = Beacon(1, 0, 0, 0, 1.0, ("onnx",), Power(15, 333))
BUSY = replace(IDLE, running=1, queued=3, wait_ns=MINUTE)
BRIEF = replace(IDLE, running=1, wait_ns=500 * MILLISECOND)
DRAINED = Beacon(0, 0, 0, 0, 1.0, ())
TO_C = LinkId(2)


def node(*, is_large=True, idle=IDLE):
    """Return node A with links to B and C."""
    scope = GossipScope(has_horizon=lambda: is_large)
    machine = new_gossip(lone_context(A), Random(1), scope=scope)
    machine.handle(Started(()), T0)
    machine.handle(Publish(Presence("a", "", (), idle), HOUR), T0)
    machine.handle(LinkReady(LINK, B, True, 0), T0)
    machine.handle(LinkReady(TO_C, C, True, 0), T0)
    return machine


def frames_to_c(machine, now):
    """Return the number of records and the remaining hops of each frame that is due."""
    frames = [each for link, each in sent(machine.handle(TimerFired(), now)) if link == TO_C]
    return [(len(each.records), each.hops) for each in frames if isinstance(each, Records)]


def reach(machine, beacon, now=T0):
    machine.handle(Publish(beacon, MINUTE), now)
    [(_, hops_left)] = frames_to_c(machine, now + FLUSH_NS)
    return hops_left + 1


def receive(machine, author, beacon, now, hops=3):
    record = sign(Statement(author, 9, T0, MINUTE, beacon), modelled_signer(author))
    machine.handle(MessageReceived(LINK, B, Records((record,), hops)), now)


def test_a_routine_beacon_stops_after_four_hops_only_in_a_large_mesh():
    assert reach(node(), BUSY) == 4
    assert reach(node(is_large=False), BUSY) == 8


def test_a_node_without_an_idle_load_is_heard_for_eight_hops():
    assert reach(node(idle=None), BUSY) == 8


@pytest.mark.parametrize(
    "beacon",
    [
        DRAINED,
        replace(BUSY, power=Power(3, 333)),
        replace(BUSY, speed=0.5),
        replace(IDLE, forecast=(PowerStep(T0 + MINUTE, 1.0, 3, 333, 0),)),
    ],
)
def test_news_of_slots_or_power_and_its_correction_travel_eight_hops(beacon):
    machine = node()
    assert reach(machine, beacon) == 8
    later = T0 + 10 * MINUTE
    hops = [reach(machine, BUSY, later + after) for after in (0, SECOND, CORRECTION_NS)]
    assert hops == [8, 8, 4]


def test_the_beacon_of_a_shutdown_is_corrected_for_eight_hops_after_a_restart():
    machine = node()
    receive(machine, A, DRAINED, T0)
    assert reach(machine, BUSY) == 8


@pytest.mark.parametrize(
    ("beacons", "hops"),
    [
        ({0: BRIEF, 500: IDLE, 1_000: BRIEF, 1_500: IDLE}, [1, 1, 1, 1]),
        ({0: BRIEF, 900: BRIEF, 1_400: IDLE}, [1, 4, 4]),
        ({0: replace(BRIEF, queued=1), 200: BRIEF, 400: IDLE}, [4, 4, 4]),
        ({0: BUSY, 200: IDLE, 400: BRIEF, 900: IDLE, 6_000: BRIEF}, [4, 4, 4, 4, 1]),
        ({0: BRIEF, 200: DRAINED, 400: IDLE}, [1, 8, 8]),
    ],
    ids=["brief", "prolonged", "backlog", "after other work", "drained"],
)
def test_only_the_neighbours_hear_of_a_brief_busy_period(beacons, hops):
    machine = node()
    assert [reach(machine, each, T0 + ms * MILLISECOND) for ms, each in beacons.items()] == hops


def test_a_relay_sends_the_beacons_of_one_tick_in_one_frame():
    machine = node()
    receive(machine, B, BUSY, T0 + 10 * MILLISECOND)
    receive(machine, Z, BUSY, T0 + 300 * MILLISECOND)
    assert frames_to_c(machine, T0 + BEACON_TICK_NS - 1) == []
    assert frames_to_c(machine, T0 + BEACON_TICK_NS) == [(2, 2)]


def test_news_of_a_drain_does_not_wait_for_the_tick():
    machine = node()
    receive(machine, Z, DRAINED, T0)
    assert frames_to_c(machine, T0 + FLUSH_NS) == [(1, 2)]


def test_a_beacon_that_first_came_by_a_detour_still_travels_its_full_distance():
    machine = node()
    receive(machine, Z, BUSY, T0, hops=0)
    receive(machine, Z, BUSY, T0, hops=2)
    assert frames_to_c(machine, T0 + BEACON_TICK_NS) == [(1, 1)]
