"""A submitter learns that a node has lost the state of a standing job."""

import pytest

from sim.scenario.actions import Backup, RestoreBackup
from tests.scheduler.standing.standing_worlds import GROUND, SATELLITE, publish, running, until


@pytest.mark.parametrize("disk", ["kept", "wiped", "restored"])
def test_only_a_lost_disk_is_a_problem_at_the_submitter(disk: str) -> None:
    world = running()
    world.injector.table[Backup](Backup(nodes=SATELLITE))
    publish(world, "images/a")
    if disk == "restored":
        world.injector.table[RestoreBackup](RestoreBackup(nodes=SATELLITE))
    elif disk == "wiped":
        world.wipe(SATELLITE)
    for minute in (110, 205):  # A further restart adds no problem.
        for name in (SATELLITE, GROUND):
            world.kill(name)
            world.restart(name)
        until(world, minute)
        problems = world.node(GROUND).health.problems_of(world.host(GROUND).id, world.now)
        expected = [] if disk == "kept" else [("standing-reset", 1)]
        assert [(each.code, each.count) for each in problems] == expected
