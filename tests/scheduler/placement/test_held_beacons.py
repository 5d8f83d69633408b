"""A full node does not repeat its beacon, and no fault lets that mislead others for long.

The nodes a, b and c form a line. Only c has a slot, b submits a shard of 60 s, and a watches.
"""

import pytest

from meshd.core import Publish
from meshd.orbits.contacts import plan_from_contacts
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.placement.load_beacon import BeaconPublisher
from protocols.cid import cid_of
from protocols.record import Beacon
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND
from sim.scenario.actions import Skew, Submit
from sim.scenario.workload import job_files, modelled_job
from sim.world import World
from sim.world_options import WorldOptions

EITHER_ROSTER = pytest.mark.parametrize("roster", ["neighbours", "all"])
IDLE = Beacon(1, 0, 0, 0, 1.0, ("onnx",))
FULL = Beacon(1, 1, 0, MINUTE, 1.0, ("onnx",))


def busy_line(roster: str = "neighbours") -> World:
    rows = [(0, 1, 0, HOUR), (1, 2, 0, HOUR)]
    plan = plan_from_contacts(("satellite",) * 3, rows, MILLISECOND, (0, HOUR), list("abc"))
    world = World(1, plan, physics=WorldOptions(roster=roster))
    for name in "abc":
        world.add(name, name, WorkPolicy(int(name == "c")))
    world.start()
    world.run_for(5 * SECOND)
    submit = Submit(source="b", sink="b", shards=1, estimate_s=60.0)
    inputs, model = job_files(1, submit, 0)
    spec = modelled_job(submit, world.hosts["b"].id, list(map(cid_of, inputs)), cid_of(model))
    world.submit("b", spec, [*inputs, model])
    world.run_for(3 * SECOND)
    return world


def seen_after(world: World, seconds: int) -> tuple[int, float]:
    """Run on, and return c's used slots and the age of its beacon in seconds, as a shows them."""
    world.run_for(seconds * SECOND)
    now = world.hosts["a"].local_time(world.now)
    beacon, issued_at = world.node("a").scheduler.loads.view(now)[world.hosts["c"].id]
    return beacon.running, (now - issued_at) / SECOND


def published(loads: list[Beacon]) -> dict[int, Publish]:
    """Return the beacons of a node that has one of these loads in each second, by second."""
    publisher = BeaconPublisher()
    publisher.set_known(IDLE)
    return {
        second: effect
        for second, load in enumerate(loads)
        for effect in publisher.update(load, HOUR + second * SECOND)
    }


@EITHER_ROSTER
def test_one_beacon_lasts_for_the_whole_run(roster: str) -> None:
    world = busy_line(roster)
    running, age_s = seen_after(world, 50)
    assert running == 1 and age_s > 50
    loads = world.node("a").scheduler.loads
    assert loads.candidates("onnx", world.hosts["a"].id, world.now)[0].wait_ns > 0
    assert seen_after(world, 12)[0] == 0


def test_an_overrun_renews_the_beacon_before_it_is_stale() -> None:
    assert list(published([FULL] * 150)) == [0, 70, 140]


def test_an_early_end_is_published_twice_and_outlives_the_held_beacon() -> None:
    beacons = published([FULL] * 15 + [IDLE] * 100)
    assert list(beacons) == [0, 15, 20]
    assert {at + each.ttl_ns // SECOND for at, each in beacons.items()} == {90}


def test_a_punctual_end_is_published_once() -> None:
    assert list(published([FULL] * 60 + [IDLE] * 60)) == [0, 60]


@pytest.mark.parametrize(("queued", "speed"), [(1, 1.0), (0, 0.5)])
def test_a_queue_or_throttling_is_still_repeated(queued: int, speed: float) -> None:
    assert list(published([Beacon(1, 1, queued, MINUTE, speed, IDLE.kinds)] * 25)) == [0, 10, 20]


@EITHER_ROSTER
def test_a_restarted_node_withdraws_its_beacon(roster: str) -> None:
    world = busy_line(roster)
    world.kill("c")
    host = world.hosts["c"]
    world.node("b").scheduler.loads.penalize(host.id, world.now)  # The shard does not return.
    world.run_for(SECOND)
    world.restart("c")
    assert seen_after(world, 10)[0] == 0


def test_a_dead_node_is_suspected_and_its_beacon_expires() -> None:
    world = busy_line()
    world.kill("c")
    world.run_for(20 * SECOND)
    assert world.hosts["c"].id in world.node("a").cluster.directory.suspects
    assert seen_after(world, 65)[0] == 0


def test_a_node_that_missed_the_end_learns_it_when_its_link_returns() -> None:
    world = busy_line()
    world.run_for(55 * SECOND)
    world.partition(["a"])
    assert seen_after(world, 6)[0] == 1
    world.heal()
    assert seen_after(world, 15)[0] == 0


@EITHER_ROSTER
def test_a_node_that_starts_later_gets_the_beacon_from_its_neighbour(roster: str) -> None:
    world = busy_line(roster)
    world.kill("a")
    world.run_for(35 * SECOND)
    world.restart("a")
    assert seen_after(world, 10)[0] == 1


@pytest.mark.parametrize("node", "ac")
@pytest.mark.parametrize("by", ["20s", "-20s"])
def test_a_wrong_clock_hides_neither_the_run_nor_its_end(node: str, by: str) -> None:
    world = busy_line()
    world.injector.table[Skew](Skew(nodes=(node,), by=by))
    assert seen_after(world, 50)[0] == 1
    assert seen_after(world, 12)[0] == 0
