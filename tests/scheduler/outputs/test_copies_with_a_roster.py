"""The repair of second copies among nodes whose presences never differ from their roster."""

import pytest

from meshd.orbits.contacts import plan_from_contacts
from protocols.features import FILES
from protocols.types import HOUR, MINUTE, SECOND
from sim.scenario.actions import Submit
from sim.world import World, submit_job
from sim.world_options import WorldOptions
from tests.network.files.file_worlds import own
from tests.sim.sample_worlds import LIGHT, START, WORKER


@pytest.mark.long
def test_either_holder_gets_its_copy_back_after_losing_its_disk_between_passes():
    begins = [START + number * 90 * MINUTE for number in range(10)]
    rows = [(0, 1, begin, begin + MINUTE) for begin in begins]
    plan = plan_from_contacts(["satellite", "ground"], rows, LIGHT, (START, START + 15 * HOUR))
    world = World(1, plan, physics=WorldOptions(roster="all"))
    world.features += (FILES,)
    for name, site in zip("ab", plan.names, strict=True):
        world.add(name, site, WORKER)
    world.start()
    world.run_for(5 * SECOND)
    keys = {"on": "a", "publish": "p", "publish_copies": 2, "guardians": 1}
    submit_job(world, Submit(source="b", sink="b", shards=1, **keys))
    world.run_for(2 * HOUR)
    (output,) = own(world, "a")
    for name in "ab":
        world.wipe(name)
        world.restart(name)
        world.run_for(MINUTE)
        assert not own(world, name)
        world.run_for(3 * HOUR)
        assert list(own(world, name)) == [output]
