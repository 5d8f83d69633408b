"""Tests that a shard which runs for hours needs few renewals and beacons, yet fails over soon."""

import pytest

from meshd.cluster.directory import Directory
from meshd.scheduler.jobs.timing import RESTING_LEASE_NS
from protocols.jobspec import Limits, PlacementSpec
from protocols.types import MINUTE, SECOND
from sim.scenario.actions.faults import Pause
from tests.scheduler.jobs.guarded_jobs import full_mesh, spec_of, submit

pytestmark = pytest.mark.long

FAULTS = {
    "crash": lambda world, name: world.kill(name),
    "restart": lambda world, name: (world.kill(name), world.start(name)),
    "partition": lambda world, name: world.partition([name]),
    "freeze": lambda world, name: world.injector.table[Pause](Pause(nodes=name)),
}


def running(guardians=3):
    """Return a world in which c has run a shard for a during 12 minutes."""
    world = full_mesh()
    times = {"estimate_s": 9_000, "deadline_s": 40_000, "limits": Limits(wall_s=20_000)}
    place = PlacementSpec(nodes=(world.host("c").id,))
    submit(world, "a", "long", spec_of(world, "b", placement=place, guardians=guardians, **times))
    world.run_for(12 * MINUTE)
    return world


def reports(world):
    (log,) = world.recorder.jobs.values()
    return [report.what for _, report in log.steps]


@pytest.mark.parametrize("is_known", [False, True])
def test_beacons_are_rare_and_so_are_renewals_to_a_known_coordinator(is_known, monkeypatch):
    monkeypatch.setattr(Directory, "knows", lambda self, node: is_known)
    world = running(guardians=1)
    runner = world.node("c").scheduler.runner
    assert (runner.renewals.due_at > world.now + 10 * SECOND) == is_known
    assert runner.beacon_publisher.publish_at > world.now + 70 * SECOND


@pytest.mark.parametrize("fault", FAULTS)
def test_a_lost_holder_is_noticed_as_soon_as_with_a_long_lease(fault):
    world = running()
    FAULTS[fault](world, "c")
    world.run_for((22 if fault == "restart" else 5) * SECOND)
    assert "replaced" in reports(world)


@pytest.mark.parametrize("fault", FAULTS)
def test_a_resting_holder_keeps_its_run_when_its_leader_is_lost(fault):
    world = running()
    FAULTS[fault](world, "a")
    world.run_for(20 * SECOND)
    assert "adopted" in reports(world)
    world.run_for(MINUTE)
    assert reports(world).count("offered") == 1


def test_a_resting_lease_expires_only_if_it_is_not_renewed():
    world = running()
    world.run_for(2 * RESTING_LEASE_NS)
    assert "replaced" not in reports(world)
    world.node("c").scheduler.runner.renewals.due_at = None
    world.run_for(RESTING_LEASE_NS + SECOND)
    assert "replaced" in reports(world)
