"""Tests, in simulated time, that fetches wait for passes, continue over them and take turns."""

import pytest

from meshd.core import BlobKept, BlobPushed
from meshd.network.blobs import server
from protocols.types import HOUR, SECOND
from sim.world import World
from tests.network.blobs.fetch_worlds import MEGABYTE, arrival, fetch, has, world_of

HOURLY = [("ground", "sat", hour * 3_600, hour * 3_600 + 12) for hour in range(1, 8)]
"""Passes of 12 s at every full hour, each with a volume of 12 MB."""


def run_to(world: World, second: float) -> None:
    world.run_for(round(second * SECOND) - world.now)


def test_a_fetch_is_silent_in_a_gap_and_starts_with_the_pass() -> None:
    world = world_of(HOURLY)
    cid = fetch(world, 100_000)
    run_to(world, 3_599)
    ground = world.node("ground")
    assert ground.forwarder.view() == ()
    assert [each.resumes_at for each in ground.blobs.view()] == [HOUR]
    assert ground.blobs.next_deadline() == HOUR
    run_to(world, 3_600.3)
    assert has(world, cid)


@pytest.mark.long
def test_a_large_blob_arrives_over_several_passes_when_it_is_predicted_to() -> None:
    world = world_of(HOURLY)
    ends = world.host("sat").id, world.host("ground").id
    predicted = world.node("ground").router.transfer_arrival(*ends, world.now, 30 * MEGABYTE)
    assert predicted is not None and predicted // HOUR == 3
    assert 0 <= arrival(world, fetch(world, 30 * MEGABYTE)) - predicted < SECOND
    assert world.medium.bytes_carried < 31 * MEGABYTE


@pytest.mark.long
def test_a_fetch_continues_through_another_station() -> None:
    wire = ("ground", "other", 0, 86_400)
    world = world_of([wire, ("ground", "sat", 3_600, 3_603), ("other", "sat", 7_200, 7_212)])
    cid = fetch(world, 6 * MEGABYTE)
    run_to(world, 7_199)
    assert world.node("other").forwarder.view() == ()
    assert arrival(world, cid) < 7_204 * SECOND


@pytest.mark.long
@pytest.mark.parametrize(("name", "rest_s"), [("ground", 9), ("sat", 3)])
def test_a_fetch_keeps_its_pieces_when_either_end_restarts_in_a_gap(name: str, rest_s: int) -> None:
    """A simulated crash tears every second piece of a partial blob."""
    world = world_of(HOURLY)
    cid = fetch(world, 14 * MEGABYTE)
    world.deliver(world.host("sat"), BlobKept(cid, True))
    run_to(world, 5_000)
    world.kill(name)
    world.restart(name)
    world.run_for(SECOND)
    fetch(world, 14 * MEGABYTE)
    assert arrival(world, cid) < (7_200 + rest_s) * SECOND


def test_a_lost_source_fails_the_fetch_once_it_has_missed_two_passes() -> None:
    """The second pass is judged 180 s after its end, and the timeout of 60 s runs from then on."""
    world = world_of([("ground", "sat", hour * 3_600, hour * 3_600 + 40) for hour in range(1, 8)])
    world.destroy("sat")
    cid = fetch(world, 100_000)
    run_to(world, 2 * 3_600 + 40 + 180 + 50)
    assert world.node("ground").blobs.progress(cid) is not None
    run_to(world, 2 * 3_600 + 40 + 180 + 60)
    assert world.node("ground").blobs.view() == () and not has(world, cid)


def test_a_source_that_is_silent_in_its_pass_gets_three_more_minutes() -> None:
    world = world_of([("ground", "sat", 0, 400), ("ground", "sat", 3_600, 4_000)])
    world.node("sat").blobs._server.on_want = lambda *_: []
    cid = fetch(world, 100_000)
    run_to(world, 1 + 60 + 179)
    assert world.node("ground").blobs.progress(cid) is not None
    run_to(world, 1 + 60 + 181)
    assert world.node("ground").blobs.view() == ()


def test_a_satellite_carries_a_fetch_between_two_stations_that_it_never_sees_at_once() -> None:
    far = [("far", "sat", begin + 1_800, end + 1_800) for _, _, begin, end in HOURLY]
    world = world_of(HOURLY + far)
    cid = fetch(world, 300_000, source="far")
    run_to(world, 3 * 3_600 + 1)
    assert has(world, cid)
    assert world.medium.bytes_carried < 2.2 * 300_000


@pytest.mark.long
def test_an_urgent_blob_takes_the_pass_from_running_and_queued_fetches() -> None:
    world = world_of(HOURLY)
    others = [fetch(world, 3 * MEGABYTE, mark=mark) for mark in range(12)]
    run_to(world, 3_602)
    urgent = fetch(world, 6 * MEGABYTE, priority=10)
    assert arrival(world, urgent) < 3_609.2 * SECOND  # 6 s of its own, and the pieces under way
    assert not any(has(world, cid) for cid in others)
    assert max(arrival(world, cid) for cid in others) < 4 * HOUR + 12 * SECOND


@pytest.mark.long
def test_large_blobs_do_not_share_a_pass_in_which_one_could_complete() -> None:
    world = world_of(HOURLY)
    first, *_ = (fetch(world, 10 * MEGABYTE, mark=mark) for mark in range(4))
    assert arrival(world, first) < 3_612 * SECOND


@pytest.mark.long
@pytest.mark.extended
def test_over_a_thousand_fetches_wait_for_a_pass_with_one_timer() -> None:
    world = world_of([("ground", "sat", 3_600, 4_000)])
    cids = [fetch(world, 100, mark=mark) for mark in range(1_100)]
    world.run_for(SECOND)
    handled = world.host("ground").handled
    run_to(world, 3_599)
    assert world.host("ground").handled - handled < 10
    run_to(world, 3_700)
    assert all(has(world, cid) for cid in cids)


def test_the_sources_of_fetches_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("meshd.network.blobs.moves.SOURCES_MAX", 1)
    world = world_of([*HOURLY, ("ground", "other", 100, 200)])
    cids = [fetch(world, 100), fetch(world, 101, source="other"), fetch(world, 102)]
    waiting = {each.cid for each in world.node("ground").blobs.view()}
    assert waiting == {cids[0], cids[2]}


def test_a_few_pushed_blobs_wait_in_custody_for_the_pass(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server, "PUSHES_WAITING_MAX", 2)
    world = world_of(HOURLY)
    cids = [world.store("sat", bytes([mark])) for mark in range(3)]
    world.run_for(SECOND)
    for cid in cids:
        world.deliver(world.host("sat"), BlobPushed(cid, world.host("ground").id))
    run_to(world, 3_601)
    assert [has(world, cid) for cid in cids] == [True, True, False]


def test_the_bytes_that_wait_for_a_pass_are_counted_by_priority() -> None:
    world = world_of([("ground", "sat", 100, 103), *HOURLY])
    for mark in range(3):
        fetch(world, 4 * MEGABYTE, mark=mark)
    run_to(world, 200)
    awaited_bytes = world.node("ground").router.link_load.awaited_bytes
    assert awaited_bytes(world.host("sat").id, 5, HOUR) == pytest.approx(9 * MEGABYTE, rel=0.05)
    assert awaited_bytes(world.host("sat").id, 6, HOUR) == 0
    assert awaited_bytes(world.host("sat").id, 5, 2 * HOUR) == 0


@pytest.mark.long
@pytest.mark.parametrize(("kbps", "size"), [(128, 250_000), (128, 1_000_000), (24, 250_000)])
def test_a_slow_pass_is_filled_and_carries_each_piece_once(kbps: int, size: int) -> None:
    world = world_of([("ground", "sat", 100, 2_000)], kbps * 1e3)
    cids = [fetch(world, size, mark=mark) for mark in range(4)]
    run_to(world, 101 + 1.05 * 4 * 8 * size / (kbps * 1e3))
    assert all(has(world, cid) for cid in cids)
    assert world.medium.bytes_carried < 1.05 * 4 * size
