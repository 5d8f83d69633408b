"""A new guardian is kept while its copy makes progress, and is replaced if it does not."""

import pytest
from msgspec import msgpack

from meshd.core import ServiceWanted
from meshd.scheduler.jobs.guardian import replica
from meshd.scheduler.replication import copy_progress, reconfiguration
from meshd.scheduler.replication.reconfiguration import LOOK_NS
from protocols.jobspec import JobSpec, ShardSpec
from protocols.types import SECOND
from sim.world import World
from sim.world_options import WorldOptions

pytestmark = pytest.mark.long

CATCH_UP_NS = 4 * SECOND
STALL_NS = 8 * SECOND


@pytest.fixture(autouse=True)
def short_waits(monkeypatch):
    monkeypatch.setattr(reconfiguration, "CATCH_UP_NS", CATCH_UP_NS)
    monkeypatch.setattr(replica, "CATCH_UP_NS", CATCH_UP_NS)
    monkeypatch.setattr(replica.ReplicatedJob, "allow_for_copy", lambda *arguments: None)
    monkeypatch.setattr(copy_progress, "COPY_STALL_NS", STALL_NS)


def copying(kind="job", has_flows=False):
    """Return a star whose hub has just invited two learners to a copy of 15 s, and its member."""
    world = World(1, start=1_000 * SECOND, physics=WorldOptions(has_flows=has_flows))
    for name in "abcd":
        world.add(name)
    world.start()
    for name in "bcd":
        world.connect("a", name, rates_bps=(4e6, 4e6))
    world.run_for(6 * SECOND)
    model = world.store("a", bytes(7_500_000))
    spec = JobSpec("large", "onnx", (ShardSpec(),), model=model, estimate_s=100.0)
    node = world.node("a")
    if kind == "job":
        world.submit("a", spec)
    else:
        event = ServiceWanted("large", msgpack.encode(spec), SECOND, 0, guardians=3)
        world.inject(world.host("a"), event)
    world.run_for(SECOND // 100)
    (group,) = (*node.scheduler.replicator.replicas.values(), *node.guarded.view())
    return world, group.raft


@pytest.mark.parametrize("has_flows", [False, True])
@pytest.mark.parametrize("kind", ["job", "service"])
def test_learners_are_kept_until_their_copies_are_complete(kind, has_flows):
    world, leader = copying(kind, has_flows)
    invited = set(leader.others)
    for _ in range(20):
        world.run_for(SECOND)
        assert set(leader.others) == invited
    assert len(leader.hard_state.members) == 3


@pytest.mark.parametrize("kind", ["job", "service"])
def test_a_learner_with_a_full_disk_gets_no_extra_time(kind):
    world, leader = copying(kind)
    full, healthy = leader.others
    world.host_of(full).blobs.full = True
    world.run_for(LOOK_NS)
    assert full not in leader.others and healthy in leader.others


def test_a_learner_whose_copy_stalls_is_replaced():
    world, leader = copying()
    learner = leader.others[0]
    world.run_for(3 * SECOND)
    assert leader.followers[learner].is_copying
    world.host_of(learner).blobs.full = True
    world.run_for(STALL_NS + LOOK_NS)
    assert learner not in leader.others


def test_a_learner_that_dies_while_it_copies_is_replaced_at_the_next_check():
    world, leader = copying()
    learner = leader.others[0]
    world.run_for(LOOK_NS)
    assert leader.followers[learner].is_copying
    world.kill(world.name_of(learner))
    world.run_for(LOOK_NS)
    assert learner not in leader.others
