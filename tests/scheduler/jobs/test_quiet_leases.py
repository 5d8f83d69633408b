"""Quiet leases save renewals, and delay no failover by more than 2 s."""

from itertools import pairwise

import pytest

from meshd.orbits.contacts import plan_from_contacts
from meshd.scheduler.jobs.coordinator import lease_grants
from protocols.jobspec import JobSpec, Limits, PlacementSpec, ShardSpec
from protocols.types import HOUR, MILLISECOND, SECOND
from sim.scenario.actions.faults import Pause, Resume
from sim.world import World
from sim.world_options import WorldOptions
from tests.scheduler.jobs.ring_worlds import ring

pytestmark = pytest.mark.long

NAMES = tuple(f"s{number}" for number in range(10))
HOME, NEAR, FAR = "s0", "s2", "s5"


def cabled():
    return ring(NAMES)


def planned():
    """Return a ring of satellites that know each other from a roster."""
    contacts = [(*pair, 0, HOUR) for pair in pairwise((*range(len(NAMES)), 0))]
    plan = plan_from_contacts(["satellite"] * len(NAMES), contacts, 5 * MILLISECOND, names=NAMES)
    world = World(1, plan, physics=WorldOptions(roster="all"))
    for name in NAMES:
        world.add(name, name)
    world.start()
    return world


def running(build, holder):
    """Return a world in which `holder` has run a shard of 60 s for 20 s, and the job's log."""
    world = build()
    world.run_for(5 * SECOND)
    spec = JobSpec(
        "name",
        "onnx",
        shards=(ShardSpec(command=("0",)),),
        estimate_s=60,
        deadline_s=600,
        limits=Limits(wall_s=200),
        placement=PlacementSpec(nodes=(world.host(holder).id,)),
    )
    log = world.recorder.jobs[world.submit(HOME, spec)]
    world.run_for(19_900 * MILLISECOND)  # A short lease now has the least time left.
    return world, log


def times_of(log, what):
    return [at for at, report in log.steps if report.what == what]


def neighbours(name):
    return NAMES[NAMES.index(name) - 1], NAMES[NAMES.index(name) + 1]


def restart(world, name, *, wipes=False):
    world.kill(name)
    if wipes:
        world.wipe(name)
    world.start(name)


def pause(world, name):
    world.injector.table[Pause](Pause(nodes=name))


FAULTS = {
    "crashed": lambda world, name: world.kill(name),
    "restarted": restart,
    "wiped": lambda world, name: restart(world, name, wipes=True),
    "paused": pause,
    "partitioned": lambda world, name: world.partition((name, *neighbours(name))),
    "muted": lambda world, name: world.partition((name,), one_way=True),
    "unreachable": lambda world, name: [world.kill(each) for each in neighbours(name)],
}


def failover_ns(build, holder, fault, *, has_new_leader=False):
    world, log = running(build, holder)
    if has_new_leader:
        pause(world, HOME)
        world.run_for(10 * SECOND)
        world.injector.table[Resume](Resume(nodes=HOME))
        world.run_for(10 * SECOND)
        assert times_of(log, "adopted")
    assert not times_of(log, "replaced")
    began = world.now
    FAULTS[fault](world, holder)
    world.run_while(lambda: not times_of(log, "replaced"), began + 40 * SECOND)
    return times_of(log, "replaced")[0] - began


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize(
    ("build", "holder", "has_new_leader"),
    [
        (planned, FAR, False),
        pytest.param(cabled, NEAR, False, marks=pytest.mark.extended),
        pytest.param(cabled, FAR, False, marks=pytest.mark.extended),
        pytest.param(planned, FAR, True, marks=pytest.mark.extended),
    ],
)
def test_failover_takes_at_most_two_seconds_longer(
    build, holder, has_new_leader, fault, monkeypatch
):
    quiet_ns = failover_ns(build, holder, fault, has_new_leader=has_new_leader)
    monkeypatch.setattr(lease_grants, "QUIET_SHARD_NS", HOUR)
    short_ns = failover_ns(build, holder, fault, has_new_leader=has_new_leader)
    assert quiet_ns <= short_ns + 2 * SECOND


@pytest.mark.parametrize("build", [planned, cabled])
def test_a_running_shard_is_renewed_every_ten_seconds(build):
    world, log = running(build, FAR)
    (job,) = world.node(HOME).scheduler.coordinator.store.jobs.values()
    renewals = set()
    for _ in range(35):
        world.run_for(SECOND)
        renewals.add(job.watches[0].renewed_at)
    assert len(renewals) == 5
    assert not times_of(log, "replaced")


@pytest.mark.parametrize(
    ("fault", "name"),
    [("crashed", HOME), ("restarted", HOME), ("paused", HOME), ("crashed", "s4"), ("muted", "s4")],
)
def test_a_quiet_holder_keeps_its_run_when_another_node_fails(fault, name):
    world, log = running(planned, FAR)
    FAULTS[fault](world, name)
    world.run_for(25 * SECOND)
    assert len(times_of(log, "offered")) == 1
    assert not times_of(log, "replaced")
    assert bool(times_of(log, "adopted")) == (name == HOME)


def test_a_quiet_lease_expires_if_a_healthy_node_stops_renewing_it():
    world, log = running(planned, FAR)
    world.node(FAR).scheduler.runner.renewals.due_at = None
    world.run_for(30 * SECOND)
    assert times_of(log, "replaced")


def test_a_deposed_leader_makes_its_quiet_holders_renew_within_the_claim_window():
    world, _ = running(planned, FAR)
    world.run_for(3 * SECOND)
    coordinator = world.node(HOME).scheduler.coordinator
    (job,) = coordinator.store.jobs.values()
    (redirect,) = coordinator.leases.grants.hand_over(job, world.now)
    began = world.now
    world.deliver(world.host(HOME), redirect)
    world.run_for(SECOND)
    assert job.watches[0].renewed_at > began
