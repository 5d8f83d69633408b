"""Sink failover when no node is left that could report the sink as missing."""

import pytest

from meshd.scheduler.jobs.states import JobStatus
from protocols.types import MINUTE, SECOND
from tests.scheduler.jobs.guarded_jobs import spec_of, status_at
from tests.sim.sample_worlds import cabled


@pytest.mark.parametrize("returns", [False, True])
def test_a_sink_whose_only_neighbour_has_lost_its_disk_is_replaced_unless_it_returns(returns):
    world = cabled("ab", "sb")
    world.run_for(6 * SECOND)
    job = world.submit("a", spec_of(world, "s", estimate_s=5.0, guardians=1))
    world.run_for(SECOND)
    world.kill("s")
    world.wipe("b")
    world.restart("b")
    world.run_for(90 * SECOND)
    if returns:
        world.restart("s")
    world.run_for(MINUTE + 30 * SECOND)
    assert status_at(world, "a", job) is JobStatus.COMPLETED
    assert world.name_of(world.job(job).sink) == ("s" if returns else "a")
