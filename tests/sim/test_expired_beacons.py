"""Tests that the invariants accept a node's return to the roster when a statement expires."""

import msgspec

import protocols
from meshd.core import FrameReceived
from meshd.orbits.contacts import plan_from_contacts
from protocols.gossip import Records
from protocols.record import Beacon, Statement, sign
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND
from sim.world import World
from sim.world_options import WorldOptions


def test_a_beacon_that_expires_in_flight_leaves_the_rosters_idle_load() -> None:
    rows = [(0, 1, 0, HOUR)]
    plan = plan_from_contacts(("satellite",) * 2, rows, MILLISECOND, (0, HOUR), ["a", "b"])
    world = World(1, plan, physics=WorldOptions(roster="all"))
    author = world.add("a", "a")
    reader = world.add("b", "b")
    world.start()
    world.run_for(SECOND)
    busy = Beacon(1, 1, 0, SECOND, 1.0, ("onnx",))
    record = sign(Statement(author.id, 9, world.now, 30 * SECOND, busy), author.sign)
    (link,) = reader.links
    for is_fresh in (True, False):
        world.deliver(reader, FrameReceived(link, protocols.LINK.encode(Records((record,), 0))))
        assert any(each.body == busy for each in world.node("b").gossip.view()) == is_fresh
        world.run_for(MINUTE)


def test_a_presence_that_expires_leaves_the_rosters() -> None:
    rows = [(0, 1, 0, HOUR)]
    plan = plan_from_contacts(("satellite",) * 2, rows, MILLISECOND, (0, HOUR), ["a", "b"])
    world = World(1, plan, physics=WorldOptions(roster="all"))
    author = world.add("a", "a")
    reader = world.add("b", "b")
    world.start()
    world.run_for(SECOND)
    known = world.node("b").cluster.directory.members[author.id].presence
    renamed = msgspec.structs.replace(known, name="renamed")
    record = sign(Statement(author.id, 9, world.now, 30 * SECOND, renamed), author.sign)
    (link,) = reader.links
    for is_fresh in (True, False):
        world.deliver(reader, FrameReceived(link, protocols.LINK.encode(Records((record,), 0))))
        assert any(each.body == renamed for each in world.node("b").gossip.view()) == is_fresh
        world.run_for(10 * MINUTE)
