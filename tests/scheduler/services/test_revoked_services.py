"""A node that learns of its own revocation cancels its services."""

import pytest

from meshd.core import RecordsLoaded
from protocols.certificate import Revocations
from protocols.service import NEVER_S
from protocols.types import SECOND
from sim.scenario.actions import Serve
from sim.scenario.workload import modelled_service_turn
from tests.scheduler.jobs.guarded_jobs import full_mesh
from tests.scheduler.services.service_groups import groups, serve
from tests.sim.operator_statements import ONE, operator_says, serial_of
from tests.sim.operator_steps import start_service
from tests.sim.sample_worlds import cabled


@pytest.mark.parametrize("every_s", [1, NEVER_S])
def test_the_service_of_a_revoked_node_stays_cancelled_with_that_reason(every_s: int) -> None:
    world = cabled("ab", physics=ONE)
    world.run_for(2 * SECOND)
    start_service(
        world, "a", "count", *modelled_service_turn(1, Serve(source="a")), every_s * SECOND
    )
    world.run_for(5 * SECOND)
    origin = world.host("a")
    world.inject(origin, RecordsLoaded((operator_says(world, Revocations((serial_of(origin),))),)))
    world.run_for(2 * SECOND)
    (before,) = world.node("a").services.view()
    assert (before.row.stopped, before.row.reason) == (True, "revoked")
    assert before.row.turn > 0
    world.kill("a")
    world.restart("a")
    world.run_for(5 * SECOND)
    assert [service.row for service in world.node("a").services.view()] == [before.row]


@pytest.mark.long
@pytest.mark.parametrize("every_s", [1, NEVER_S])
def test_the_guardians_of_a_revoked_node_stop_its_service(every_s: int) -> None:
    world = serve(full_mesh(operators=1), every_s=every_s)
    revocation = operator_says(world, Revocations((serial_of(world.host("a")),)))
    world.inject(world.host("b"), RecordsLoaded((revocation,)))
    world.run_for(15 * SECOND)
    assert [groups(world)[name].reason for name in "bc"] == ["revoked", "revoked"]
