"""What becomes of the suspicions that a node published before it was revoked."""

from protocols.types import SECOND
from sim.drivers.heap.mesh_operator import MeshOperator
from sim.scenario.actions import Cut, Revoke
from sim.world_options import WorldOptions
from tests.sim.sample_worlds import cabled


def test_the_suspicions_of_a_revoked_node_end_with_its_certificate() -> None:
    """Only r has missed a, which never hears of that and so cannot refute it."""
    world = cabled("br", "ra", physics=WorldOptions(operators=1))
    world.run_for(5 * SECOND)
    world.injector.table[Cut](Cut(between=("r", "a")))
    world.run_for(20 * SECOND)
    accused = world.host("a").id
    assert world.node("b").membership.verdict(accused) == "gone"
    MeshOperator(world).table[Revoke](Revoke(nodes="r"))
    world.connect("b", "a")
    world.run_for(10 * SECOND)
    assert world.node("b").membership.verdict(accused) is None
