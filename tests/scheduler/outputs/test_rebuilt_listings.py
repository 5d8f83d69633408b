"""A following job whose predecessor's sink has lost the listings, under the simulator."""

import pytest

from meshd.core import FileRemoved
from protocols.types import MINUTE, SECOND
from sim.scenario.actions import Submit
from sim.world import submit_job
from tests.network.files.file_worlds import own
from tests.sim.sample_worlds import cabled


@pytest.mark.long
@pytest.mark.parametrize(
    ("removed", "end"), [(0, ("completed", "")), (1, ("failed", "listing-lost"))]
)
def test_a_follower_starts_only_if_every_listing_can_be_rebuilt(removed, end):
    world = cabled("ab", "ac", "bc")
    world.run_for(5 * SECOND)
    keys = {"source": "a", "estimate_s": 1.0}
    submit_job(world, Submit(sink="c", name="first", on=("b",), shards=2, publish="p", **keys))
    world.run_for(10 * SECOND)
    for name in sorted(own(world, "b"))[:removed]:
        world.inject(world.host("b"), FileRemoved(name))
    world.wipe("c")
    world.restart("c")
    world.run_for(10 * SECOND)
    follower = submit_job(world, Submit(sink="a", outputs_of="first", **keys))
    world.run_for(MINUTE)
    row = world.job(follower).row
    assert (row.status.value, row.code) == end


@pytest.mark.long
def test_a_follower_waits_for_the_list_of_a_maker_that_is_cut_off():
    world = cabled("ab", "ac", "bc")
    world.run_for(5 * SECOND)
    keys = {"source": "a", "estimate_s": 1.0, "guardians": 1}
    submit_job(world, Submit(sink="c", name="first", on=("b",), shards=2, publish="p", **keys))
    world.run_for(10 * SECOND)
    world.cut_off(["b"])
    world.wipe("c")
    world.kill("a")
    for name in "ac":
        world.restart(name)
    world.run_for(10 * SECOND)
    follower = submit_job(world, Submit(sink="a", outputs_of="first", **keys))
    world.run_for(MINUTE)
    world.heal()
    world.run_for(2 * MINUTE)
    row = world.job(follower).row
    assert (row.status.value, row.code) == ("completed", "")
