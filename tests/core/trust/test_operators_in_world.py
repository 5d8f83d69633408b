"""Tests of operators in a simulated mesh: revocations and orbit updates must reach every node."""

import pytest

from meshd.core import BootstrapAddressChanged, ElementsReceived, Publish, RecordsLoaded
from meshd.orbits.sky.element_schedule import ORBIT_TTL_NS, TICK_NS, orbit_of
from meshd.orbits.sky.elements import Elements
from protocols.certificate import Revocations
from protocols.types import MINUTE, SECOND, NodeId
from sim.engine.host import Host
from sim.scenario.actions import Skew, Tell
from sim.world import World
from tests.sim.operator_statements import DAY, ONE, operator_says, serial_of
from tests.sim.sample_worlds import LIGHT, START, WORKER, cabled


def knows(world: World, name: str, other: str) -> bool:
    return world.host(other).id in world.node(name).cluster.directory.members


def said(world: World, name: str) -> set[tuple[NodeId, int]]:
    """Return the (author, sequence number) of each statement of other nodes that a node holds.

    The node's own statements are left out, because their numbers change with each restart.
    """
    mine = world.host(name).id
    return {(s.author, s.sequence) for s in world.node(name).gossip.view() if s.author != mine}


def test_a_mesh_under_an_operator_is_one() -> None:
    world = cabled("ab", "bc", "cd", "da", physics=ONE)
    world.run_for(10 * SECOND)
    assert all(knows(world, a, b) for a in "abcd" for b in "abcd")
    world.send("a", "c")
    world.run_for(5 * SECOND)
    assert world.count_packets()["delivered"] == 1


def test_a_revoked_node_has_no_link_in_the_whole_mesh_a_second_later() -> None:
    world = cabled("ab", "bc", "cd", "de", "ea", physics=ONE)
    world.run_for(10 * SECOND)
    gone = world.host("c")
    record = operator_says(world, Revocations((serial_of(gone),)))
    world.inject(world.host("e"), RecordsLoaded((record,)))
    world.run_for(SECOND)
    for name in "abde":
        assert world.node(name).neighbours.ready_link(gone.id) is None
        assert not knows(world, name, "c")
    world.kill("b")
    world.restart("b")
    world.run_for(20 * SECOND)  # b remembers the revocation while c keeps dialling
    assert world.node("b").neighbours.ready_link(gone.id) is None
    world.send("a", "d")
    world.run_for(10 * SECOND)
    assert world.count_packets()["delivered"] == 1  # routed around the other side of the ring


def test_a_node_excluded_by_distant_nodes_is_admitted_by_them_again() -> None:
    """The clocks of a and b are behind, so they briefly accept a certificate that has expired."""
    world = cabled("ab", "bc", physics=ONE)
    world.injector.table[Skew](Skew(nodes=("a", "b"), by="-5s"))
    world.run_for(10 * SECOND)
    world.injector.table[Tell](Tell(nodes=("c",), lie="expired"))
    world.run_for(5 * SECOND)
    assert not knows(world, "a", "c")
    world.run_for(2 * MINUTE)
    assert knows(world, "a", "c")


def test_a_manoeuvre_is_heard_once_by_every_node() -> None:
    world = cabled("ab", "bc", "cd", "de", physics=ONE)
    heard: list[tuple[str, Elements | str]] = []
    world.run_for(10 * SECOND)
    perform = world.execute

    def spy(host: Host, effects: list[object]) -> None:
        heard.extend((host.name, e.orbit.name) for e in effects if isinstance(e, ElementsReceived))
        perform(host, effects)  # type: ignore[arg-type]

    world.execute = spy  # type: ignore[assignment, method-assign]
    moved = Elements("sat-0-1", 44_713, world.now, 53.0, 1.0, 1e-4, 90.0, 1.0, 15.2)
    at = world.now - world.now % TICK_NS + 2 * TICK_NS
    shown = world.host("a").config.trust.certificate
    world.inject(world.host("a"), Publish(orbit_of(moved, at, shown), ORBIT_TTL_NS))
    world.run_for(2 * SECOND)
    assert heard == [(name, "sat-0-1") for name in "abcde"]


@pytest.mark.long
def test_a_node_that_was_away_for_a_day_catches_up_in_seconds() -> None:
    """The node rejoins through its bootstrap address, because all its gossip state has expired."""
    world = World(3, start=START, physics=ONE)
    for name in "abcdef":
        world.add(name, work=WORKER)
    world.start()
    for a, b in ("ab", "bc", "cd", "de"):
        world.connect(a, b)
    one = world.host("f")
    bootstrap = world.host("a")
    world.medium.add_cable(one.index, bootstrap.index, LIGHT)
    world.inject(one, BootstrapAddressChanged(bootstrap.id, bootstrap.address))
    world.run_for(20 * SECOND)
    assert all(knows(world, "f", other) for other in "abcde")
    world.kill("f")
    moved = Elements("sat-0-1", 44_713, world.now, 53.0, 1.0, 1e-4, 90.0, 1.0, 15.2)
    at = world.now - world.now % TICK_NS + 2 * TICK_NS
    shown = world.host("e").config.trust.certificate
    world.inject(world.host("e"), Publish(orbit_of(moved, at, shown), ORBIT_TTL_NS))
    world.inject(world.host("b"), RecordsLoaded((operator_says(world, Revocations((99,))),)))
    world.run_for(DAY)
    world.restart("f")
    began = world.now
    lacks = {("", 0)}
    while lacks:
        world.run_for(SECOND // 10)
        assert world.now - began < 6 * SECOND
        lacks = {s for s in said(world, "a") if s[0] != one.id} - said(world, "f")
    assert all(knows(world, "f", other) for other in "abcde")
    assert world.node("f").trust.revoked == {world.authorities.ids[0]: (99,)}
