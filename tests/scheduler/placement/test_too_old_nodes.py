"""Tests that a node whose release is too old gets no work of any kind until it is upgraded."""

from dataclasses import replace

import msgspec
import pytest

from meshd.cluster.conditions import NodeCondition
from meshd.scheduler.placement.constraints import PlacementConstraints
from protocols.features import NODE_FEATURES, OLDEST_PEER
from protocols.jobspec import PlacementSpec, ShardSpec
from protocols.types import MINUTE, SECOND
from tests.scheduler.jobs.guarded_jobs import full_mesh, guardians_at, spec_of, submit
from tests.scheduler.standing import standing_worlds
from tests.scheduler.zones import zone_worlds

TOO_OLD = NodeCondition.TOO_OLD.sentence
OLD_FEATURES = tuple(each for each in NODE_FEATURES if each != OLDEST_PEER)


def restart_with(world, name, features):
    world.kill(name)
    world.host(name).config = replace(world.host(name).config, features=features)
    world.restart(name)
    world.run_for(6 * SECOND)


def mesh_with_old_node():
    world = full_mesh("abcd")
    restart_with(world, "b", OLD_FEATURES)
    return world


def test_an_idle_old_node_gets_no_shard_steals_none_and_guards_no_job():
    world = mesh_with_old_node()
    shards = tuple(ShardSpec(command=(f"word{number}",)) for number in range(24))
    spec = msgspec.structs.replace(spec_of(world, "a", estimate_s=2.0, guardians=5), shards=shards)
    job = submit(world, "a", "job", spec)
    world.run_for(3 * SECOND)
    assert guardians_at(world, "a", job) == ["a", "c", "d"]
    world.run_for(30 * SECOND)
    assert world.job(job).row.status == "completed"
    assert {world.name_of(each.row.holder) for each in world.job(job).shards} == set("acd")
    assert not world.node("b").scheduler.replicator.replicas


def test_a_job_for_an_old_node_waits_for_its_upgrade_and_says_so():
    world = mesh_with_old_node()
    old = world.host("b").id
    spec = spec_of(world, "a", estimate_s=1.0, placement=PlacementSpec(nodes=(old,)))
    job = submit(world, "a", "job", spec)
    world.run_for(10 * SECOND)
    assert world.job(job).shards[0].row.holder is None
    router = world.node("a").router
    loads = world.node("a").scheduler.loads
    assert loads.assess(old, loads._delays_for(spec.kind, old, world.now), world.now) == TOO_OLD
    assert PlacementConstraints(router.cluster).permanent_reasons(spec, [old]) == {old: TOO_OLD}
    restart_with(world, "b", NODE_FEATURES)
    world.run_for(20 * SECOND)
    assert world.job(job).row.status == "completed"


def test_a_node_whose_presence_is_unknown_is_not_too_old():
    world = full_mesh("ab")
    constraints = PlacementConstraints(world.node("a").cluster)
    assert constraints.permanent_reasons(spec_of(world, "a"), ["unknown"]) == {}


def test_an_old_node_keeps_no_second_copy():
    world = mesh_with_old_node()
    holders = world.node("a").publications._possible_holders(world.now)
    assert sorted(map(world.name_of, holders)) == ["c", "d"]


def test_an_old_node_gets_the_order_of_a_standing_job_only_after_its_upgrade():
    world = standing_worlds.passes()
    restart_with(world, standing_worlds.SATELLITE, OLD_FEATURES)
    world.run_for(11 * MINUTE)
    standing_worlds.start(world)
    world.run_for(MINUTE)
    assert not world.node(standing_worlds.SATELLITE).standing_member._duties
    restart_with(world, standing_worlds.SATELLITE, NODE_FEATURES)
    world.run_for(MINUTE)
    assert world.node(standing_worlds.SATELLITE).standing_member._duties


@pytest.mark.long
def test_an_old_node_hosts_no_child_job():
    world, names = zone_worlds.mesh(zone_worlds.ONE_RING)
    restart_with(world, names[1], OLD_FEATURES)
    scheduler = world.node(names[0]).scheduler
    zone_worlds.submit(world, names[0], names[0])
    zone_worlds.run_until(world, lambda: scheduler.coordinator.store.jobs)
    job, *_ = scheduler.coordinator.store.jobs.values()
    can_host = scheduler.coordinator._splitter._can_host
    assert (can_host(job, 1), can_host(job, 2)) == (False, True)
