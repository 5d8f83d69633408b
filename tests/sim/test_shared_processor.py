"""Tests the shared processor, and that the nodes on it become slow but do not fail."""

import pytest

from meshd.core import BlobStored
from protocols.cid import cid_of
from protocols.types import MILLISECOND, MINUTE, SECOND
from sim.scenario.actions import ShareCpu
from sim.world import World
from sim.world_options import WorldOptions
from tests.sim.sample_worlds import cabled, submit


def share(world: World, cost: str) -> None:
    world.injector.table[ShareCpu](ShareCpu(nodes=tuple(world.hosts), cost=cost))


def busy_pair() -> World:
    """Return two nodes on one processor, each of which has five events of 10 ms to handle."""
    world = cabled("ab")
    world.run_for(MINUTE)
    share(world, "10ms")
    for name in "ab" * 5:
        world.inject(world.host(name), BlobStored(cid_of(b""), 0))
    world.events = 0
    return world


def test_the_events_of_all_nodes_take_turns() -> None:
    world = busy_pair()
    world.run_for(75 * MILLISECOND)
    assert world.events == 7
    assert [len(host.backlog.waiting) for host in world.hosts.values()] == [3, 0]


def test_a_node_that_crashes_in_its_turn_frees_the_processor() -> None:
    world = busy_pair()
    world.run_for(5 * MILLISECOND)
    world.kill("a")
    world.run_for(60 * MILLISECOND)
    assert world.events == 5


def beating_ring() -> World:
    world = cabled("ab", "bc", "cd", "de", "ea", physics=WorldOptions(heartbeat_ns=SECOND))
    world.run_for(10 * SECOND)
    return world


@pytest.mark.long
def test_a_job_runs_each_shard_once_on_a_processor_that_heartbeats_would_fill() -> None:
    world = beating_ring()
    share(world, "200ms")
    world.run_for(10 * SECOND)
    log = world.recorder.jobs[submit(world, "a", "c", 10, 0.05)]
    world.run_while(lambda: not log.endings, world.now + 5 * MINUTE)
    assert "completed" in log.endings
    assert list(world.shard_runs.values()) == [1] * 10
    assert not world.recorder.notes["node-suspected"]


@pytest.mark.long
def test_a_silent_node_is_noticed_as_quickly_after_an_overload() -> None:
    world = beating_ring()
    share(world, "200ms")
    world.run_for(30 * SECOND)
    assert world.node("a").cluster.local_health.is_overloaded
    world.recover()
    world.run_for(150 * SECOND)
    assert not world.recorder.notes["node-suspected"]
    world.cut_off("b")
    world.run_for(3 * SECOND)
    assert world.node("a").cluster.directory.is_gone(world.host("b").id)
