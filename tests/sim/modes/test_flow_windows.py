"""Tests that memory limits flows as it limits packets, and that a run says when it does."""

from __future__ import annotations

from pathlib import Path
from typing import Any, NamedTuple

import pytest

from meshd.core import BlobWanted
from protocols.types import MILLISECOND, SECOND, Duration
from sim.drivers.discrete_event import build_world
from sim.engine.repeated_bytes import RepeatedBytes
from sim.scenario.schema import Mode
from sim.scenario.topology import build_topology
from sim.world import World
from tests.sim.modes.drawn_traffic import scenario_with


class Shape(NamedTuple):
    """A mesh of nodes with one-letter names, whose links and fetches are pairs of letters."""

    links: str
    fetches: str
    size_bytes: int


SHAPES = {
    "fan-out": Shape("ha hb hc hd", "ha hb hc hd", 70_000_000),
    "fan-in": Shape("ha hb hc hd he hf", "ah bh ch dh eh fh", 70_000_000),
    "chain": Shape("hb ba ac cd de", "he", 150_000_000),
    "three paths": Shape("hb ha ab hc cb", "hb", 200_000_000),
}
"""The meshes in which flows are compared with packets."""

BUDGETS: dict[str, tuple[int, str]] = {
    "default": (64, ""),
    "large": (2_048, ""),
    "small h": (2_048, "h"),
    "small a": (2_048, "a"),
}
"""The budget of most nodes, and the name of one that has only the default."""


def lasers(
    links: str, memory_mb: int = 64, small: str = "", rate_bps: float = 1e11
) -> dict[str, Any]:
    """Return the keys of a scenario in which each link has a light time of 5 ms."""
    return {
        "members": sorted(set(links) - {" "}),
        "contacts": [{"between": list(ends), "rate_bps": rate_bps} for ends in links.split()],
        "node": {"roster": "all", "transfer_memory_mb": memory_mb},
        "hardware": [{"nodes": name, "transfer_memory_mb": 64} for name in small],
        "invariants": False,
        "duration": "20s",
    }


def fetch_all(shape: Shape, mode: Mode, keys: dict[str, Any]) -> tuple[Duration, World]:
    """Start the fetches of a shape together, and return the time that the last one takes."""
    scenario = scenario_with(keys)
    world = build_world(scenario, build_topology(scenario, Path()), 1, mode)
    world.run_for(SECOND)
    began = world.now
    for ends in shape.fetches.split():
        cid = world.store(ends[0], RepeatedBytes(4 * ends.encode(), shape.size_bytes))
        world.inject(world.host(ends[1]), BlobWanted(cid, world.host(ends[0]).id, 10 * SECOND))
    while world.now == began or any(world.node(name).blobs.view() for name in world.hosts):
        world.run_for(MILLISECOND)
    return world.now - began, world


@pytest.mark.long
@pytest.mark.extended
@pytest.mark.parametrize("budget", BUDGETS)
@pytest.mark.parametrize("name", SHAPES)
def test_flows_take_as_long_as_packets(name: str, budget: str) -> None:
    shape = SHAPES[name]
    keys = lasers(shape.links, *BUDGETS[budget])
    packets_ns, _ = fetch_all(shape, "full", keys)
    assert fetch_all(shape, "flows", keys)[0] == pytest.approx(packets_ns, rel=0.2)
