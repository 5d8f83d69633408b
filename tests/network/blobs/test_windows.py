"""Tests that request windows follow the transfer budgets of the nodes on a fetch's route."""

from dataclasses import replace
from random import Random

import numpy as np
import pytest

from meshd.core import BlobWanted
from meshd.network.blobs.choice import SourceChoice
from meshd.network.blobs.fetch import BlobFetch
from meshd.network.blobs.paths import (
    WINDOW_BASE,
    WINDOW_MAX,
    disjoint_paths,
    initial_window_at,
    pipeline_depth,
)
from meshd.orbits.contacts import plan_from_contacts
from protocols.blob import Pending
from protocols.bounds import CHUNK_BYTES_MAX
from protocols.transfer_budget import DEFAULT_BUDGET, TransferBudget
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND, PacketId
from sim.engine.repeated_bytes import UnhashedBytes
from sim.world import World
from sim.world_options import WorldOptions
from tests.bench.laser_chains import laser_share
from tests.network.blobs.piece_fetches import CID, SOURCE

LARGE = TransferBudget(128)
"""The budget of all nodes but the small ones."""


def lasers(links: str, small: str = "") -> World:
    """Return a started world with links such as "ab bz", each of 100 Gbit/s and 5 ms."""
    names = sorted(set(links) - {" "})
    rows = [(names.index(link[0]), names.index(link[1]), 0, HOUR) for link in links.split()]
    plan = plan_from_contacts(("satellite",) * len(names), rows, 5 * MILLISECOND, (0, HOUR), names)
    plan = replace(plan, rate_bps=np.full(len(rows), 1e11))
    world = World(1, plan, physics=WorldOptions(roster="all"))
    for name in names:
        host = world.add(name, name)
        if name not in small:
            host.config = replace(host.config, transfer_memory_mb=LARGE.memory_mb)
    world.start()
    world.run_for(3 * SECOND)
    return world


def want(world: World, source: str, pieces: int = 2_048) -> None:
    """Make the node `z` fetch a new blob."""
    host = world.host(source)
    cid = host.blobs.put(UnhashedBytes(f"{source}{pieces:07}".encode(), pieces * CHUNK_BYTES_MAX))
    world.deliver(world.host("z"), BlobWanted(cid, host.id, MINUTE))


def requested(world: World) -> int:
    return sum(fetch.busy for fetch in world.node("z").blobs.fetches())


@pytest.mark.parametrize(
    ("rate_bps", "memory_mb", "pieces"),
    [(1e11, 64, WINDOW_BASE), (1e11, 2_048, 2_861), (1e11, 128, 512), (1e4, 2_048, 2)],
)
def test_only_memory_beyond_the_default_skips_slow_start(
    rate_bps: float, memory_mb: int, pieces: int
) -> None:
    assert initial_window_at(rate_bps, 10 * MILLISECOND, TransferBudget(memory_mb)) == pieces


@pytest.mark.parametrize("small", ["", "a", "r", "z"])
def test_one_small_node_on_the_route_keeps_the_initial_window_small(small: str) -> None:
    world = lasers("ar rz", small)
    want(world, "a")
    world.run_for(24 * MILLISECOND)
    assert requested(world) == pytest.approx(WINDOW_BASE if small else WINDOW_MAX, abs=12)


@pytest.mark.parametrize(("small", "paths"), [("", 2), ("s", 1), ("a", 2)])
def test_a_further_path_needs_as_much_memory_as_the_best(small: str, paths: int) -> None:
    world = lasers("az as sz", small)
    ends = world.host("a").id, world.host("z").id
    assert (
        len(disjoint_paths(world.node("z").router, world.node("z").cluster, *ends, world.now))
        == paths
    )


def test_a_new_fetch_waits_for_the_room_that_earlier_ones_hold() -> None:
    world = lasers("az bz cz")
    want(world, "a")
    want(world, "b")
    world.run_for(12 * MILLISECOND)
    world.kill("a")
    world.kill("b")
    want(world, "c")
    world.run_for(12 * MILLISECOND)
    assert requested(world) == pytest.approx(LARGE.receiver_pieces, abs=WINDOW_BASE)
    assert all(fetch.asked for fetch in world.node("z").blobs.fetches())


@pytest.mark.parametrize(("small", "running"), [("", 10), ("a", 8)])
def test_a_wide_initial_window_runs_more_fetches_at_once(small: str, running: int) -> None:
    world = lasers("az", small)
    for pieces in range(100, 112):
        want(world, "a", pieces)
    world.run_for(12 * MILLISECOND)
    assert sum(bool(fetch.asked) for fetch in world.node("z").blobs.fetches()) == running


def test_all_sources_share_the_limit_on_pipelined_fetches() -> None:
    assert [pipeline_depth(10_000, sources) for sources in (1, 2)] == [32, 16]


def test_two_sources_behind_one_small_relay_each_get_half_of_its_window() -> None:
    world = lasers("ar br rz", small="r")
    want(world, "a")
    want(world, "b")
    world.run_for(24 * MILLISECOND)
    blobs = world.node("z").blobs
    assert [blobs._requests.window_max(each) for each in blobs.fetches()] == [WINDOW_MAX // 2] * 2


@pytest.mark.long
@pytest.mark.extended
def test_the_fetches_that_cross_a_small_relay_share_its_budget() -> None:
    world = lasers("ar br rz", small="r")
    want(world, "a", 800)
    want(world, "b", 800)
    began = world.now
    most = 0
    while world.node("z").blobs.fetches():
        world.run_for(5 * MILLISECOND)
        most = max(most, requested(world))
    assert WINDOW_MAX // 2 < most <= DEFAULT_BUDGET.receiver_pieces
    assert world.now - began < SECOND  # A dropped piece would be retried only after 4 s.


def test_the_counters_of_a_fetch_agree_with_its_outstanding_requests() -> None:
    rng = Random(1)
    fetch = BlobFetch(CID, SOURCE, SourceChoice(SOURCE), MINUTE)
    fetch.use_paths([(), ((SOURCE, SOURCE),)])
    for now in range(0, MINUTE, 30 * MILLISECOND):
        offset = rng.randrange(12) * CHUNK_BYTES_MAX
        piece = fetch.asked.get(offset)
        step = rng.choice(["request", "piece", "piece", "loss", "route", "pending"])
        if piece is None or step == "request":
            asked = (offset, offset + 2 * CHUNK_BYTES_MAX)
            path = rng.choice(fetch.paths)
            fetch.on_requested(PacketId(str(now)), asked, path, rng.randrange(SECOND), now)
        elif step == "piece":
            fetch.on_source_heard(piece.asked_at, now)
            fetch.on_piece(offset, piece.length, WINDOW_BASE, now)
        elif step == "loss":
            fetch.on_request_lost(piece.packet, now)
        elif step == "route":
            fetch.retry_soon(0, now)
        else:
            fetch.on_pending(Pending(CID, 0), now)
        pieces = fetch.asked.values()
        assert not pieces or fetch.retry_at == min(each.again_at for each in pieces)
        for path in fetch.paths:
            assert path.outstanding == sum(each.path is path for each in pieces)


@pytest.mark.long
@pytest.mark.parametrize(("hops", "share"), [(1, 0.9), (8, 0.5)])
def test_a_large_input_fills_a_chain_of_lasers(hops: int, share: float) -> None:
    assert share <= laser_share(hops, 2_048) < 1
