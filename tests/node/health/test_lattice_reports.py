"""In a lattice, a report stays in its neighbourhood, but reaches the origins of standing jobs."""

import msgspec
import pytest

from meshd.core import StandingJobWanted
from meshd.network.gossip.scope import NEIGHBOURHOOD_TTL_NS
from protocols.jobspec import JobSpec, ShardSpec
from protocols.types import MINUTE, SECOND
from tests.node.health.reported_problems import find, shown
from tests.sim.lattice_worlds import best_path, mesh

pytestmark = pytest.mark.long


def test_a_far_origin_is_told_of_a_problem_and_of_its_end_and_other_far_nodes_are_not() -> None:
    path = best_path()
    world = mesh(path)
    far = path[-2]
    world.ping("London", far)
    world.run_for(20 * SECOND)
    spec = msgspec.msgpack.encode(JobSpec("filter", "onnx", (ShardSpec(),)))
    world.inject(
        world.host("London"), StandingJobWanted("filter", spec, "*", (world.host(far).id,))
    )
    world.run_for(20 * SECOND)
    find(world, far, "disk-filling")
    world.run_for(5 * SECOND)
    knowing = [name for name in path if shown(world, name, far)]
    assert {"London", "Sydney"} <= set(knowing) and path[1] not in knowing
    find(world, far)
    world.run_for(5 * SECOND)
    assert not any(shown(world, name, far) for name in path)


def test_a_station_keeps_a_report_after_it_has_forgotten_the_satellite() -> None:
    world = mesh(best_path()[:2])
    satellite = best_path()[1]
    find(world, satellite, "disk-filling")
    world.run_for(5 * SECOND)
    world.kill(satellite)
    world.run_for(NEIGHBOURHOOD_TTL_NS + 6 * MINUTE)
    assert world.host(satellite).id not in world.node("London").cluster.directory.members
    assert "disk-filling" in shown(world, "London", satellite)
    assert world.node("London").health.name_of(world.host(satellite).id) == satellite
