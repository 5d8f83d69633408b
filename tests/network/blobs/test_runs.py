"""Tests that fast routes move runs of pieces, and that nothing else suffers from them."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace

import pytest

from meshd.core import BlobWanted
from meshd.network.blobs import requests
from meshd.network.blobs.fetch import PIECE_MARGIN_NS
from meshd.network.blobs.paths import WINDOW_BASE
from meshd.network.blobs.turns import shared_link
from meshd.network.forwarding import neighbours, standing_links
from protocols.bounds import CHUNK_BYTES_MAX, RUN_BYTES_MAX
from protocols.features import NODE_FEATURES, OLDEST_PEER
from protocols.forward import RoutedPacket
from protocols.types import MILLISECOND, MINUTE, SECOND, Duration
from sim.world import World
from tests.network.blobs.run_worlds import OPTIONS, Transfer, cables, contacts, line
from tests.sim.lattice_worlds import RING, lattice_and_plan

pytestmark = pytest.mark.long


@contextmanager
def without_runs() -> Iterator[None]:
    """Make nodes request single pieces, as release 0.9.0 does."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(requests, "RUN_NS", 0)
        yield


@pytest.mark.parametrize(
    ("names", "rate_bps", "pieces"),
    [("az", 1e8, 1), ("az", 3e8, 4), ("arz", 1e9, 8), ("az", 1e10, 12)],
)
def test_runs_follow_the_measured_rate(names: str, rate_bps: float, pieces: int) -> None:
    transfer = Transfer(line(names, rate_bps), 32 + 10 * pieces)
    transfer.finish()
    assert pieces * 3 // 4 <= transfer.longest(names[-2:]) <= pieces


def test_a_long_and_fast_path_carries_larger_runs_than_a_short_one() -> None:
    transfer = Transfer(cables({"az": 1e11}, 7 * MILLISECOND), 600)
    transfer.finish()
    assert WINDOW_BASE // 4 < transfer.longest("az") <= RUN_BYTES_MAX // CHUNK_BYTES_MAX


def test_runs_need_no_more_memory_for_data_in_flight_than_pieces() -> None:
    world = cables({"az": 2e9}, MILLISECOND // 10)
    transfer = Transfer(world, 150)
    while fetches := world.node("z").blobs.fetches():
        assert sum(fetch.busy for fetch in fetches) <= WINDOW_BASE
        world.run_for(MILLISECOND)
    assert transfer.is_whole
    assert transfer.longest("az") > 1


def longest_ping_and_duration(
    names: str, rate_bps: float, pieces: int
) -> tuple[Duration, Duration]:
    world = line(names, rate_bps)
    transfer = Transfer(world, pieces)
    pings = []
    while not transfer.is_whole:
        pings.append(world.ping("a", "z"))
        world.run_for(round(pieces * CHUNK_BYTES_MAX * 8 / rate_bps * SECOND / 61))
    duration_ns = transfer.finish()
    world.run_for(MINUTE)
    return max(world.recorder.sent[ping].latency_ns for ping in pings), duration_ns


@pytest.mark.parametrize(
    ("names", "rate_bps", "pieces"),
    [("az", 8e8, 120), ("arz", 1e9, 90), ("az", 2e8, 60), ("az", 2e7, 16), ("az", 2e5, 8)],
)
def test_runs_delay_neither_pings_nor_the_blob(names: str, rate_bps: float, pieces: int) -> None:
    ping_ns, duration_ns = longest_ping_and_duration(names, rate_bps, pieces)
    with without_runs():
        old_ping_ns, old_duration_ns = longest_ping_and_duration(names, rate_bps, pieces)
    assert ping_ns <= old_ping_ns + 20 * MILLISECOND
    assert duration_ns <= old_duration_ns + (20 * MILLISECOND if rate_bps > 1e8 else 0)


def test_each_path_over_planned_lasers_carries_runs() -> None:
    lasers = [(link, 0, 600, 2e9) for link in ("ar", "rz", "as", "sz")]
    transfer = Transfer(contacts(*lasers), 200)
    transfer.finish()
    assert min(map(transfer.longest, ("ar", "rz", "as", "sz"))) >= 4


def test_blobs_that_take_turns_travel_in_runs() -> None:
    world = contacts(("az", 0, 600, 1e9))
    ends = world.host("a").id, world.host("z").id
    assert shared_link(
        world.node("a").router, world.node("a").cluster, *ends, 150 * CHUNK_BYTES_MAX, world.now
    )
    transfer = Transfer(world, 150)
    later = transfer.want(151)
    transfer.finish()
    assert transfer.longest("az") >= 4
    assert later not in world.node("z").blobs.pins


def test_a_pass_that_ends_in_a_run_loses_little_and_the_next_one_ends_the_transfer() -> None:
    def received_bytes() -> int:
        transfer = Transfer(contacts(("az", 0, 3.1, 1e9), ("az", 100, 200, 1e9)), 120)
        transfer.world.run_for(50 * SECOND)
        received = transfer.world.node("z").blobs.progress(transfer.cid).received_bytes
        longest.append(transfer.longest("az"))
        transfer.finish()
        return received

    longest: list[int] = []
    with_runs = received_bytes()
    with without_runs():
        assert with_runs >= received_bytes() - 1e9 / 8 * 0.02 > 0
    assert longest[0] > longest[1] == 1


@pytest.mark.parametrize("victim", ["a", "r", "z"])
def test_a_blob_arrives_whole_after_a_node_dies_in_a_run(victim: str) -> None:
    world = line("arz", 1e9)
    transfer = Transfer(world, 120)
    transfer.until_runs("rz")
    world.kill(victim)
    world.run_for(2 * SECOND)
    world.restart(victim)
    world.run_for(5 * SECOND)
    if victim == "z":
        world.deliver(world.host("z"), BlobWanted(transfer.cid, world.host("a").id, MINUTE))
    transfer.finish()


def restart_as_earlier_release(world: World, name: str) -> None:
    world.kill(name)
    features = tuple(each for each in NODE_FEATURES if each != OLDEST_PEER)
    world.host(name).config = replace(world.host(name).config, features=features)
    world.restart(name)
    world.run_for(10 * SECOND)


@pytest.mark.parametrize("earlier", ["a", "r"])
def test_no_run_is_requested_through_an_earlier_release(earlier: str) -> None:
    world = line("arz", 1e9)
    restart_as_earlier_release(world, earlier)
    transfer = Transfer(world, 80)
    transfer.finish()
    assert transfer.longest("ar") == 1


def test_a_run_for_a_neighbour_whose_hello_offers_none_is_sent_in_pieces_at_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for module in (neighbours, standing_links):
        monkeypatch.setattr(module, "FEATURES", ("bye",))
    transfer = Transfer(line("arz", 1e9), 80)
    assert transfer.finish() < PIECE_MARGIN_NS // 4
    assert transfer.longest("ar") == 1


@pytest.mark.parametrize("slow_bps", [2e7, 5e5])
def test_runs_stay_off_the_slow_cable_to_which_their_route_changes(slow_bps: float) -> None:
    world = cables({"ar": 2e9, "rz": 2e9, "rs": 2e9, "st": 2e9, "tz": slow_bps})
    transfer = Transfer(world, 100)
    transfer.until_runs("rz")
    world.medium.partitions.cut(world.host("r").index, world.host("z").index)
    world.links.reachability_changed()
    transfer.finish()
    assert transfer.longest("tz") == 1


def test_runs_stay_off_a_slow_pass_that_follows_a_fast_one() -> None:
    world = contacts(("ar", 0, 600, 1e9), ("rz", 0, 3.08, 1e9), ("rz", 5, 600, 2e7))
    transfer = Transfer(world, 110)
    world.run_for(SECOND)
    assert transfer.longest("rz") > 1
    transfer.pieces.clear()
    transfer.finish()
    assert transfer.longest("rz") == 1


@pytest.mark.extended
def test_source_routed_packets_carry_runs() -> None:
    spec, plan = lattice_and_plan(RING)
    world = World(1, plan, physics=replace(OPTIONS, lattice=spec, roster="neighbours"))
    _, first, *_, last = names = plan.names[:7]
    for name in names:
        world.add(name, name)
    world.start()
    world.run_for(3 * SECOND)
    world.introduce(world.host(last), [world.host(first).id])
    transfer = Transfer(world, 160, first, last)
    transfer.finish()
    assert transfer.packets == {RoutedPacket}
    assert max(transfer.pieces[names[-2], last]) > 1
