"""The index of a roster's nodes, after a node has joined that the roster lacks."""

from meshd.orbits.contacts import plan_from_contacts
from meshd.routing.pass_reports import Correction, corrected
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND
from sim.world import World
from sim.world_options import WorldOptions


def test_a_plan_can_be_corrected_after_a_node_outside_the_roster_has_joined():
    contacts = [(0, 1, 0, HOUR), (0, 2, 0, HOUR)]
    plan = plan_from_contacts(["satellite"] * 4, contacts, MILLISECOND)
    world = World(1, plan, physics=WorldOptions(roster="all"))
    world.add("n0", "n0")
    world.add("n1", "n1")
    world.start()
    world.run_for(SECOND)
    late = world.add("n2", "n2")
    world.start("n2")
    world.run_for(MINUTE)
    router = world.node("n0").router
    assert router.cluster.directory.site(late.id) == 2
    missed = Correction(0, 1, 0, HOUR, False)
    assert corrected(plan, (missed,), router.node_index.absent).open_at(MINUTE) == [(0, 2)]
