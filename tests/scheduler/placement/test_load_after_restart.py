"""Tests that a restarted node withdraws the beacon with which it announced its shutdown."""

from meshd.core import Draining
from meshd.orbits.contacts import plan_from_contacts
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from protocols.types import HOUR, MILLISECOND, SECOND
from sim.world import World
from tests.sim.sample_worlds import add_sites


def test_an_idle_node_offers_its_slots_soon_after_a_graceful_restart() -> None:
    rows = [(0, 1, 0, HOUR)]
    plan = plan_from_contacts(("satellite",) * 2, rows, MILLISECOND, (0, HOUR), ["a", "b"])
    world = World(1, plan)
    work = WorkPolicy(slots=4, kinds=("onnx",))
    add_sites(world, work, work)
    world.start()
    world.run_for(5 * SECOND)
    worker = world.host("b")

    def slots_known_at(name: str) -> int:
        return world.node(name).scheduler.loads.view(world.now)[worker.id][0].slots

    world.inject(worker, Draining(world.now))
    world.run_for(SECOND)
    assert slots_known_at("a") == 0
    world.kill("b")
    world.run_for(SECOND)
    world.restart("b")
    world.run_while(lambda: not worker.links, world.now + 15 * SECOND)
    world.run_for(SECOND)
    assert slots_known_at("a") == slots_known_at("b") == 4
