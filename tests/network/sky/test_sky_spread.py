"""Tests of how versions of the sky spread through a simulated mesh."""

from dataclasses import replace

import pytest
from msgspec import structs

from meshd.core import BlobDamaged, BlobWanted
from meshd.orbits.contacts import plan_from_contacts
from protocols.features import NODE_FEATURES, OLDEST_PEER
from protocols.sky import SkyHoldings, SkyManifest
from protocols.types import HOUR, MINUTE, SECOND
from sim.engine.disk_loss import DiskLoss
from sim.invariants.leftovers import owner_counts
from sim.scenario.actions import Backup, RestoreBackup
from sim.world import World
from tests.network.sky.sky_worlds import count_blob_bytes, numbers, publish, stored
from tests.sim.sample_worlds import IDLE, LIGHT, START, add_sites, cabled

THIN_BPS = 64_000.0
"""The rate of a thin uplink, which carries 8,000 bytes a second."""


def settled(*links: str) -> World:
    world = cabled(*links)
    world.run_for(10 * SECOND)
    return world


def lagging(world: World, name: str) -> dict[str, tuple[list[int], bool]]:
    """Return the versions that a node says each member lacks, and whether one is in effect."""
    return {
        world.name_of(each.node): ([v.listed.number for v in each.lacks], each.is_in_effect)
        for each in world.node(name).sky.behind(world.now)
    }


def over_a_station(satellites: int, passes: list[tuple[int, int, int]], end_s: int) -> World:
    """Return the station n0 below a ring of satellites, with passes as (site, from s, to s)."""
    end = START + end_s * SECOND
    rows = [(0, site, START + begin * SECOND, START + to * SECOND) for site, begin, to in passes]
    rates = [(THIN_BPS, 1e7)] * len(rows)
    if satellites > 1:
        rows += [(site, site % satellites + 1, START, end) for site in range(1, satellites + 1)]
        rates += [(1e9, 1e9)] * satellites
    kinds = ["ground", *["satellite"] * satellites]
    world = World(1, plan_from_contacts(kinds, rows, LIGHT, (START, end), rates_bps=rates))
    add_sites(world, IDLE, IDLE)
    world.start()
    return world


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


def test_nothing_is_reported_until_a_manifest_exists() -> None:
    world = settled("ab")
    assert not [each for each in world.node("a").gossip.view() if type(each.body) is SkyHoldings]
    assert world.node("a").sky.next_deadline() is None


def test_a_blob_crosses_one_link_for_each_node() -> None:
    world = settled("ab", "bc", "cd", "de", "ea", "bd")
    sent = count_blob_bytes(world)
    publish(world, "a", stored(world, "a", 1, 500_000))
    world.run_for(10 * SECOND)
    assert lagging(world, "c") == {}
    assert 4 * 500_000 < sent.total() < 4.1 * 500_000


def test_several_pending_versions_reach_a_late_node_after_their_author_is_lost() -> None:
    world = settled("ab", "bc")
    world.kill("c")
    first = stored(world, "a", 1)
    publish(world, "a", first)
    world.run_for(SECOND)
    publish(world, "a", first, stored(world, "a", 2), stored(world, "a", 3))
    world.run_for(2 * SECOND)
    world.destroy("a")
    world.kill("b")
    world.run_for(40 * 24 * HOUR)
    world.start("b", "c")
    world.run_for(MINUTE)
    assert numbers(world, "c") == [1, 2, 3]


@pytest.mark.long
def test_the_earlier_manifest_stays_in_use_over_a_restart_until_the_new_one_is_whole() -> None:
    world = over_a_station(1, [(1, 0, 1_000)], 1_000)
    world.run_for(10 * SECOND)
    first = stored(world, "n0", 1)
    publish(world, "n0", first)
    world.run_for(10 * SECOND)
    second = stored(world, "n0", 2, 800_000)  # 100 s on the link
    publish(world, "n0", second)
    world.run_for(60 * SECOND)
    world.kill("n1")
    world.restart("n1")
    world.run_for(SECOND)
    assert numbers(world, "n1") == [1]
    assert [each.listed for each in world.node("n1").sky.awaited()] == [second]
    assert lagging(world, "n1")["n1"] == ([2], False)
    world.run_for(20 * SECOND)
    assert world.node("n1").blobs.progress(second.cid).resumed > 0
    world.run_for(2 * MINUTE)
    assert numbers(world, "n1") == [2]
    assert owner_counts(world.node("n1")) == {second.cid: 1}


@pytest.mark.long
def test_a_node_that_is_days_behind_catches_up_over_several_passes_of_a_busy_uplink() -> None:
    day = 86_400
    passes = [(1, 0, 60), *((1, 3 * day + n * 6_000, 3 * day + n * 6_000 + 60) for n in range(6))]
    world = over_a_station(1, passes, 4 * day)
    world.run_for(30 * SECOND)
    work = world.store("n0", bytes(range(256)) * 40_000)
    world.inject(world.host("n1"), BlobWanted(work, world.host("n0").id, HOUR, 9))
    world.run_for(24 * HOUR)
    publish(world, "n0", stored(world, "n0", 1, 1_000_000))
    world.run_for(HOUR)
    assert lagging(world, "n0") == {"n1": ([1], True)}
    # A pass carries 480,000 bytes, so the third is the first in which the version can be whole.
    world.run_until(START + (3 * day + 6_100) * SECOND)
    assert numbers(world, "n1") == []
    world.run_until(START + (3 * day + 12_100) * SECOND)
    assert numbers(world, "n1") == [1]
    assert lagging(world, "n0") == {}


@pytest.mark.long
@pytest.mark.parametrize("overlap_s", [0, 30])
def test_a_ring_of_satellites_takes_a_version_over_the_uplink_about_once(overlap_s: int) -> None:
    """The version needs 125 s of uplink, so several satellites pass before it is whole."""
    passes = [(n % 8 + 1, 50 * n, 50 * n + 45 + overlap_s) for n in range(12)]
    world = over_a_station(8, passes, 1_000)
    world.run_for(20 * SECOND)
    sent = count_blob_bytes(world)
    publish(world, "n0", stored(world, "n0", 1, 1_000_000))
    world.run_for(300 * SECOND)
    assert [numbers(world, f"n{site}") for site in range(9)] == [[1]] * 9
    uplink_bytes = sum(size for (source, _), size in sent.items() if source == "n0")
    assert uplink_bytes < 1.3 * 1_000_000


def test_a_full_disk_delays_a_node_but_not_those_behind_it() -> None:
    world = settled("ab", "bc")
    world.host("b").blobs.full = True
    publish(world, "a", stored(world, "a", 1, 50_000))
    world.run_for(MINUTE)
    assert [numbers(world, name) for name in "abc"] == [[1], [], [1]]
    world.run_for(20 * MINUTE)
    assert lagging(world, "a") == {"b": ([1], True)}
    assert 8 <= world.recorder.notes["sky-fetch-failed"] <= 12  # 2 s, 4 s, ... 256 s, 300 s, ...
    world.host("b").blobs.full = False
    world.run_for(6 * MINUTE)
    assert numbers(world, "b") == [1]


@pytest.mark.long
@pytest.mark.parametrize("has_later_pass", [False, True])
def test_a_holder_that_has_failed_is_tried_again_in_its_next_pass(has_later_pass: bool) -> None:
    """The other holder, n2, has never failed, but n1 can reach it only much later or not at all."""
    passes = [(2, 10, 100), (1, 200, 300), (1, 1_000, 1_100)]
    passes += [(2, 3_000, 3_100), (1, 3_200, 3_300)] * has_later_pass
    rows = [(0, site, START + begin * SECOND, START + to * SECOND) for site, begin, to in passes]
    kinds = ["ground", "satellite", "satellite"]
    world = World(1, plan_from_contacts(kinds, rows, LIGHT, (START, START + HOUR)))
    add_sites(world, IDLE, IDLE)
    world.start()
    world.host("n1").blobs.full = True
    publish(world, "n0", stored(world, "n0", 1))
    world.run_until(START + 900 * SECOND)
    assert [numbers(world, name) for name in ("n1", "n2")] == [[], [1]]
    world.host("n1").blobs.full = False
    world.run_until(START + 1_010 * SECOND)
    assert numbers(world, "n1") == [1]


def test_a_node_of_an_earlier_release_is_passed_over_and_counts_as_behind() -> None:
    world = World(1, start=START)
    for name in "abc":
        world.add(name)
    older = tuple(each for each in NODE_FEATURES if each != OLDEST_PEER)
    world.host("b").config = replace(world.host("b").config, features=older)
    world.start()
    world.connect("a", "b")
    world.connect("b", "c")
    world.run_for(10 * SECOND)
    world.node("b").sky.handle = lambda event, now: []
    publish(world, "a", stored(world, "a", 1))
    world.run_for(5 * SECOND)
    assert numbers(world, "c") == [1]
    assert lagging(world, "c") == {"b": ([1], False)}


def test_a_fetch_moves_to_another_holder_when_its_source_is_lost() -> None:
    world = settled("ab")
    world.add("c")
    world.start("c")
    publish(world, "a", stored(world, "a", 1, 400_000))
    for name in "ab":
        world.connect("c", name, rates_bps=(THIN_BPS, THIN_BPS))
    world.run_for(20 * SECOND)
    (fetch,) = world.node("c").blobs.view()
    world.destroy(world.name_of(fetch.source))
    world.run_for(2 * MINUTE)
    assert numbers(world, "c") == [1]


@pytest.mark.parametrize("is_running", [True, False])
def test_a_lost_blob_is_fetched_again(is_running: bool) -> None:
    world = settled("ab")
    version = stored(world, "a", 1)
    publish(world, "a", version)
    world.run_for(2 * SECOND)
    world.host("b").blobs.release(version.cid)
    assert world.host("b").blobs.size(version.cid) is None
    if is_running:
        world.inject(world.host("b"), BlobDamaged(version.cid))
    else:
        world.kill("b")
        world.checker.on_disk_lost(world.host("b"), DiskLoss.from_rows(world.host("b").id, {}, {}))
        world.restart("b")
    world.run_for(20 * SECOND)
    assert world.host("b").blobs.size(version.cid) == version.size
    assert (numbers(world, "b"), lagging(world, "a")) == ([1], {})


def test_compaction_does_not_make_a_node_lack_a_version_that_it_has() -> None:
    world = settled("ab")
    first = stored(world, "a", 1)
    publish(world, "a", first)
    world.run_for(15 * MINUTE)
    world.host("b").blobs.full = True
    slim = structs.replace(stored(world, "a", 1, 10), at=first.at, issued_at=first.issued_at)
    publish(world, "a", slim, stored(world, "a", 2))
    world.run_for(SECOND)
    assert lagging(world, "a") == {"b": ([2], False)}


def test_a_node_that_has_missed_a_withdrawal_is_behind() -> None:
    world = settled("ab")
    publish(world, "a", stored(world, "a", 5))
    world.run_for(2 * SECOND)
    world.partition("b")
    publish(world, "a")
    world.run_for(SECOND // 2)
    assert lagging(world, "a") == {"b": ([], False)}
    world.heal()
    world.run_for(MINUTE)
    assert (numbers(world, "b"), lagging(world, "a")) == ([], {})
    assert owner_counts(world.node("b")) == {}


@pytest.mark.parametrize("restarts", [0, 2], ids=["lower number", "higher number"])
def test_an_author_that_has_lost_its_store_and_publishes_anew_reverts_nothing(
    restarts: int,
) -> None:
    world = settled("ab", "bc")
    world.kill("a")
    world.restart("a")  # each start adds 1,000 to the author's sequence numbers
    world.run_for(10 * SECOND)
    first = stored(world, "a", 1)
    publish(world, "a", first)
    world.run_for(5 * SECOND)
    world.wipe("a")
    world.partition("a")
    world.restart("a")
    for _ in range(restarts):
        world.run_for(SECOND)
        world.kill("a")
        world.restart("a")
    second = stored(world, "a", 1)
    publish(world, "a", second)
    world.run_for(SECOND)
    world.heal()
    world.run_for(2 * MINUTE)
    both = SkyManifest((first, structs.replace(second, number=2)))
    for name in "abc":
        assert world.node(name).sky.manifest_of(world.host("a").id) == both
        assert numbers(world, name) == [1, 2]


def test_a_restored_author_that_publishes_anew_reverts_nothing() -> None:
    world = settled("ab", "bc")
    first = stored(world, "a", 1)
    publish(world, "a", first)
    world.run_for(5 * SECOND)
    world.injector.table[Backup](Backup(nodes="a"))
    second = stored(world, "a", 2)
    publish(world, "a", first, second)
    world.run_for(5 * SECOND)
    world.injector.table[RestoreBackup](RestoreBackup(nodes="a"))
    world.partition("a")
    world.restart("a")
    world.run_for(SECOND)
    publish(world, "a", first, stored(world, "a", 2))
    world.run_for(SECOND)
    world.heal()
    world.run_for(2 * MINUTE)
    assert [numbers(world, name) for name in "abc"] == [[1, 2, 3]] * 3
