"""Tests of the verdicts on a satellite without lasers, whose passes may fail."""

import pytest

from meshd.orbits.contacts import plan_from_contacts
from protocols.jobspec import JobSpec, PlacementSpec, ShardSpec
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND
from sim.scenario.actions import Cut
from sim.world import World
from tests.network.forwarding.spoiled_passes import verdict, world_with

NAMES = ("sat", "east", "west")
"""One satellite, and two stations that a cable joins."""


def fleet(*passes: tuple[str, int, int], seed: int = 1) -> World:
    """Return a world in which the satellite has passes, given as (station, begin, length)."""
    first = ("east", 0, 30 * SECOND)
    rows = [(0, NAMES.index(name), at, at + length) for name, at, length in (first, *passes)]
    kinds = ("satellite", "ground", "ground")
    world = World(seed, plan_from_contacts(kinds, rows, 10 * MILLISECOND, (0, 4 * HOUR), NAMES))
    for name in NAMES:
        world.add(name, name)
    world.start()
    world.connect("east", "west")
    world.run_until(MINUTE)
    return world


def verdicts(world: World, on: str = "sat") -> set[str | None]:
    """Return the verdicts of the other running nodes on one node."""
    nodes = (host.node for host in world.hosts.values() if host.name != on)
    return {node.membership.verdict(world.host(on).id) for node in nodes if node is not None}


def cut(world: World, station: str) -> None:
    world.injector.table[Cut](Cut(between=("sat", station)))


both_dial = pytest.mark.parametrize("seed", [1, 2, 3])
"""The seed decides the node ids, and so which end of a link dials."""


@pytest.mark.long
@both_dial
def test_a_satellite_that_misses_two_passes_is_gone_until_it_returns(seed: int) -> None:
    """Each pass is judged three minutes after its end, at minutes 9 and 19."""
    world = fleet(*(("east", at * MINUTE, MINUTE) for at in (5, 15, 25)), seed=seed)
    world.kill("sat")
    for minute, before, after in ((9, None, "suspect"), (19, "suspect", "gone")):
        world.run_until(minute * MINUTE - SECOND)
        assert verdicts(world) == {before}
        world.run_for(2 * SECOND)
        assert verdicts(world) == {after}
    world.restart("sat")
    world.run_until(25 * MINUTE + 15 * SECOND)
    assert verdicts(world) == verdicts(world, on="east") == {None}


@both_dial
def test_a_satellite_is_suspect_after_one_station_and_gone_after_two(seed: int) -> None:
    world = fleet(("east", 5 * MINUTE, MINUTE), ("west", 10 * MINUTE, MINUTE), seed=seed)
    world.kill("sat")
    world.run_until(14 * MINUTE - SECOND)
    assert verdicts(world) == {"suspect"}
    world.run_for(2 * SECOND)
    assert verdicts(world) == {"gone"}


@pytest.mark.long
@both_dial
@pytest.mark.parametrize("heard_at", [5 * MINUTE - 10 * SECOND, 10 * MINUTE])
def test_a_satellite_that_one_station_fails_to_hear_is_never_gone(seed: int, heard_at: int) -> None:
    """The other station hears it during the first part of the failed pass, or only later."""
    later = ("west", HOUR, MINUTE)
    world = fleet(("east", 5 * MINUTE, 2 * MINUTE), ("west", heard_at, MINUTE), later, seed=seed)
    cut(world, "east")
    while world.now < 12 * MINUTE:
        world.run_for(5 * SECOND)
        assert "gone" not in verdicts(world) | verdicts(world, on="east")
    assert verdicts(world) == {None}


@both_dial
def test_a_station_that_is_down_causes_no_suspicion_of_the_satellite(seed: int) -> None:
    world = fleet(("east", 5 * MINUTE, MINUTE), ("west", 10 * MINUTE, MINUTE), seed=seed)
    world.kill("east")
    world.run_until(7 * MINUTE)
    world.restart("east")
    world.run_until(9 * MINUTE)
    assert verdicts(world) == {None}
    world.run_until(11 * MINUTE)
    assert verdicts(world) == verdicts(world, on="east") == {None}


@both_dial
@pytest.mark.parametrize("length_ms", [50, 155, 175, 2_000])
def test_a_pass_too_short_for_a_link_is_no_evidence(seed: int, length_ms: int) -> None:
    world = fleet(("east", 5 * MINUTE, length_ms * MILLISECOND), ("east", HOUR, MINUTE), seed=seed)
    if length_ms == 2_000:
        cut(world, "east")  # The antenna does not acquire the satellite in time.
    world.run_until(6 * MINUTE)
    assert verdicts(world) == verdicts(world, on="east") == {None}


def test_a_suspect_that_awaits_a_pass_is_not_rechecked_every_second() -> None:
    world = fleet(("east", 5 * MINUTE, MINUTE), ("west", HOUR, MINUTE))
    world.kill("sat")
    world.run_until(10 * MINUTE)
    waits = []
    for _ in range(3):
        world.run_for(7 * SECOND)
        waits.append((world.node("west").membership.next_deadline() or 0) - world.now)
    assert max(waits) > 10 * SECOND


@pytest.mark.long
def test_a_shard_that_no_other_node_can_run_is_taken_back_after_two_missed_passes() -> None:
    first = ("east", 2 * MINUTE, 20 * SECOND)
    later = (("west", hours * HOUR, MINUTE) for hours in (1, 2))
    world = fleet(first, ("east", 10 * MINUTE, MINUTE), *later)
    spec = JobSpec(
        "name",
        "onnx",
        shards=(ShardSpec(command=("1",)),),
        sink=world.host("east").id,
        estimate_s=50,
        deadline_s=10_000,
        placement=PlacementSpec(nodes=(world.host("sat").id,)),
    )
    job = world.submit("east", spec)
    reports = world.recorder.jobs[job].reports
    world.run_until(3 * MINUTE)
    world.kill("sat")
    world.run_until(HOUR + 4 * MINUTE - SECOND)
    assert (reports["held"], reports["replaced"]) == (1, 0)
    world.run_for(2 * SECOND)
    assert reports["replaced"] == 1


def test_a_satellite_that_missed_a_station_twice_does_not_convince_another_station() -> None:
    """The other station has passes of its own with the first, and the next is due at 2,100 s."""
    lost = [("east", "sat", at, at + 60) for at in (500, 1000)]
    true = [("west", "sat", 2000, 2060), ("west", "east", 0, 1990), ("west", "east", 2100, 9000)]
    world = world_with([*lost, *true], true)
    world.run_until(2050 * SECOND)
    assert verdict(world, "west", "east") == "suspect"
    world.run_until(2110 * SECOND)
    assert verdict(world, "west", "east") is None
