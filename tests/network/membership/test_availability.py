"""Tests of how a node judges the absence of another."""

import pytest
from msgspec import msgpack

from meshd.core import RetiredSite, RetirementsChanged, ServiceWanted
from meshd.routing.availability import Availability, Reachability
from protocols.jobspec import JobSpec, PlacementSpec, ShardSpec
from protocols.outage import PlannedOutage
from protocols.types import MINUTE, SECOND
from sim.world import World
from tests.sim.operator_steps import announce_outage
from tests.sim.sample_worlds import START, cabled, planned

pytestmark = pytest.mark.long


def seen(world: World, by: str, name: str) -> Availability:
    return world.node(by).context.absences.availability(world.host(name).id, world.now)


def test_a_dead_relay_and_the_node_behind_it_are_out_of_reach_until_it_restarts():
    world = cabled("ab", "bc")
    world.run_for(5 * SECOND)
    killed_at = world.now
    world.kill("b")
    world.run_for(MINUTE)
    assert seen(world, "a", "b").state is Reachability.OUT_OF_REACH
    assert killed_at <= seen(world, "a", "b").missed_since < killed_at + 30 * SECOND
    assert seen(world, "a", "c") == Availability(Reachability.OUT_OF_REACH)
    assert not world.node("a").context.absences.is_presumed_lost(world.host("c").id, world.now)
    world.restart("b")
    world.run_for(MINUTE)
    assert {seen(world, "a", name).state for name in "abc"} == {Reachability.IN_REACH}
    assert seen(world, "a", "b").missed_since is None


def test_a_satellite_is_expected_at_its_next_pass_and_lost_once_it_is_retired():
    world = planned((0, 1, 0, 10), (0, 1, 500, 600))
    world.run_for(30 * SECOND)
    assert seen(world, "n0", "n1").state is Reachability.EXPECTED
    assert (seen(world, "n0", "n1").expected_at - START) // SECOND == 500
    world.inject(world.host("n0"), RetirementsChanged((RetiredSite("n1", world.now, None),)))
    world.run_for(SECOND)
    assert seen(world, "n0", "n1").state is Reachability.LOST


def test_a_node_in_a_planned_outage_is_expected_after_it():
    world = cabled("ab")
    world.run_for(5 * SECOND)
    outage = PlannedOutage(world.now + 10 * SECOND, world.now + 10 * MINUTE)
    announce_outage(world, "b", outage)
    world.run_for(MINUTE)
    assert seen(world, "a", "b").state is Reachability.EXPECTED
    assert outage.finish <= seen(world, "a", "b").expected_at < outage.finish + MINUTE


@pytest.mark.parametrize(("leaving", "staying"), [(1, 2), (2, 1)])
def test_a_service_without_a_region_does_not_wait_for_a_pass(leaving, staying):
    world = planned((0, leaving, 0, 10), (0, leaving, 200, 900), (0, staying, 0, 1_000))
    world.run_for(20 * SECOND)
    placement = PlacementSpec(nodes=(world.host("n1").id, world.host("n2").id))
    turn = JobSpec("count", "onnx", (ShardSpec(),), placement=placement)
    world.inject(world.host("n0"), ServiceWanted("count", msgpack.encode(turn), SECOND, 3))
    world.run_for(20 * SECOND)
    assert world.node("n0").services.view()[0].row.turn == 3
