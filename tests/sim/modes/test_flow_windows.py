"""Tests that memory limits flows as it limits packets, and that a run says when it does."""

import re
from collections.abc import Sequence
from itertools import pairwise, product
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from meshd.core import BlobWanted
from protocols.transfer_budget import TRANSFER_MEMORY_MB_MAX
from protocols.types import MILLISECOND, SECOND, Duration
from sim import Simulation
from sim.drivers.heap.discrete_event import build_world
from sim.engine.repeated_bytes import UnhashedBytes
from sim.scenario.schema import Mode
from sim.scenario.topology import build_topology
from sim.world import World
from tests.sim.modes.drawn_traffic import run_in, scenario_with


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


def start_fetches(shape: Shape, mode: Mode, keys: dict[str, Any]) -> World:
    scenario = scenario_with(keys)
    world = build_world(scenario, build_topology(scenario, Path()), 1, mode)
    world.run_for(SECOND)
    for ends in shape.fetches.split():
        cid = world.store(ends[0], UnhashedBytes(4 * ends.encode(), shape.size_bytes))
        world.inject(world.host(ends[1]), BlobWanted(cid, world.host(ends[0]).id, 10 * SECOND))
    return world


def fetch_all(shape: Shape, mode: Mode, keys: dict[str, Any]) -> tuple[Duration, list[str]]:
    """Return the time that the last of a shape's fetches takes, and the warnings."""
    world = start_fetches(shape, mode, keys)
    began = world.now
    while world.now == began or any(world.node(name).blobs.view() for name in world.hosts):
        world.run_for(MILLISECOND)
    return world.now - began, world.memory_meter.warnings()


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "budget"),
    [
        pytest.param(*pair, marks=() if pair == ("fan-out", "default") else pytest.mark.extended)
        for pair in product(SHAPES, BUDGETS)
    ],
)
def test_flows_take_as_long_as_packets(name: str, budget: str) -> None:
    shape = SHAPES[name]
    keys = lasers(shape.links, *BUDGETS[budget])
    packets_ns, _ = fetch_all(shape, "full", keys)
    assert fetch_all(shape, "flows", keys)[0] == pytest.approx(packets_ns, rel=0.2)


@pytest.mark.parametrize(
    ("links", "fetches", "window_mb", "rtt_ms"),
    [
        pytest.param("ha", "ah", 16, 10, id="link"),
        pytest.param("ha hb hc", "ha hb hc", 24, 10, id="server"),
        pytest.param("ha hb ac bc", "hc", 16, 10, id="server for one peer"),
        pytest.param("ha hb hc", "ab bc ca", 32, 10, id="custody"),
        pytest.param("ab bc cd de ef fh", "ah", 64, 60, id="receiver"),
    ],
)
def test_one_small_node_holds_flows_to_a_window_in_each_round_trip(
    links: str, fetches: str, window_mb: int, rtt_ms: int
) -> None:
    shape = Shape(links, fetches, 256 << 20)
    world = start_fetches(shape, "flows", lasers(links, 2_048, "h"))
    assert world.flows is not None
    moved = []
    for _ in range(20):
        world.run_for(rtt_ms * MILLISECOND)
        world.settle()
        moved.append(world.flows.moved_bytes)
    peak = max(after - before for before, after in pairwise(moved))
    assert peak == pytest.approx(window_mb << 20, rel=0.03)


def suggested_mb(warnings: Sequence[str]) -> int:
    (warning,) = warnings
    return int(re.findall(r"set `transfer_memory_mb = (\d+)`", warning)[0])


@pytest.mark.long
@pytest.mark.parametrize("name", SHAPES)
def test_suggested_budget_is_nearly_as_fast_as_the_largest(name: str) -> None:
    shape = SHAPES[name]._replace(size_bytes=250_000_000)

    def run(memory_mb: int) -> tuple[Duration, list[str]]:
        return fetch_all(shape, "flows", lasers(shape.links, memory_mb))

    slow_ns, warnings = run(64)
    fast_ns, remaining = run(suggested_mb(warnings))
    assert not remaining
    assert fast_ns < min(slow_ns / 2, 1.1 * run(TRANSFER_MEMORY_MB_MAX)[0])


@pytest.mark.long
def test_scenario_whose_blobs_move_as_packets_is_warned_too() -> None:
    job = {"from": "a", "to": "a", "on": "b", "at": "1s", "shards": 1, "guardians": 1}
    keys = {"contact_light": "80ms", "jobs": [{**job, "input_bytes": 40_000_000}]}
    memory_mb = suggested_mb(run_in("full", lasers("ab") | keys).warnings)
    assert not run_in("flows", lasers("ab", memory_mb) | keys).warnings


def transfer_warnings(keys: dict[str, Any], size_bytes: int = 10**9) -> tuple[str, ...]:
    with Simulation(keys, trace=False) as mesh:
        mesh.run_for(2)
        assert mesh.next_arrival(of=mesh.transfer("a", "c", size_bytes))
        return mesh.warnings


def test_warning_of_a_script_names_the_small_relay() -> None:
    assert transfer_warnings(lasers("ab bc", 2_048, "b")) == (
        "memory, and not a link, limited transfers: those from a to c lost about 0.5 s; "
        "set `transfer_memory_mb = 1024` for b, under `node` or `hardware`",
    )
    assert not transfer_warnings(lasers("ab bc", 1_024))


def test_no_warning_if_a_link_is_the_limit_or_little_time_is_lost() -> None:
    assert not transfer_warnings(lasers("ac", rate_bps=1e10))
    assert not transfer_warnings(lasers("ac", rate_bps=1.5e10), 10**10)
    assert not transfer_warnings(lasers("ac"), 10**8)


def test_warning_says_so_if_no_budget_would_do() -> None:
    (warning,) = transfer_warnings(lasers("ac", rate_bps=1e12) | {"contact_light": "100ms"})
    assert "even the largest budget" in warning
