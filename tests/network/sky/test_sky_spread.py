"""Tests of how versions of the sky spread through a simulated mesh."""

from __future__ import annotations

from protocols.types import SECOND
from tests.network.sky.sky_worlds import numbers, publish, stored
from tests.sim.sample_worlds import cabled


def test_a_version_reaches_every_node_and_survives_a_restart() -> None:
    world = cabled("ab", "bc", "cd")
    world.run_for(10 * SECOND)
    publish(world, "a", stored(world, "a", 1, 200_000))
    world.run_for(5 * SECOND)
    assert [numbers(world, name) for name in "abcd"] == [[1]] * 4
    assert world.node("a").sky.behind(world.now) == ()
    for name in "abcd":
        world.kill(name)
    world.restart("a")
    world.restart("d")
    world.run_for(SECOND)
    assert numbers(world, "a") == numbers(world, "d") == [1]
