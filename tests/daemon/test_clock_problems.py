"""Tests whose clock a daemon's status and `meshd doctor` blame for a large offset."""

from types import SimpleNamespace
from typing import Any

from meshd.cli.doctor import _problems
from meshd.daemon.problems import clock_problems
from protocols.types import HOUR, SECOND
from sim.world import World


def codes_at(world: World, name: str) -> list[str]:
    """Return the codes of the problems with clocks that a node lists as its own."""
    host = world.host(name)
    context: Any = SimpleNamespace(
        node=host.node,
        me=host.id,
        clock=SimpleNamespace(now=lambda: world.now),
        names=SimpleNamespace(name_of=world.name_of),
    )
    return [problem.code for problem in clock_problems(context)]


def test_a_node_whose_other_neighbour_agrees_with_it_has_no_clock_error() -> None:
    world = World(1, start=480_000 * HOUR)
    world.injector.waive_clocks()
    for name in ("wrong", "right", "witness"):
        world.add(name)
    world.set_clock(world.host("wrong"), 100 * SECOND)
    world.start()
    world.connect("right", "witness")
    world.run_for(SECOND)
    world.connect("right", "wrong")
    world.run_for(5 * SECOND)
    assert len(world.node("right").neighbours.view()) == 2
    assert codes_at(world, "wrong") == ["clock-error"]
    assert codes_at(world, "right") == []


def test_doctor_does_not_fail_a_node_for_the_clock_of_its_only_neighbour() -> None:
    status = {"problems": [], "warnings": [], "held_packets": 0, "clock_ahead_s": 100.0}
    status |= {"blob_bytes": 0, "blob_bytes_max": 1}
    blamed = [{"first": {"code": "clock-wrong"}}]
    assert len(list(_problems(status | {"node_problems": []}))) == 1
    assert not list(_problems(status | {"node_problems": blamed}))
    assert len(list(_problems(status | {"node_problems": blamed, "clock_ahead_s": 20.0}))) == 1
