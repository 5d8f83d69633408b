"""Tests, in simulated time, that a blob crosses a slow link once, whatever befalls its holders."""

from itertools import accumulate

import pytest

from meshd.cluster.directory import Directory
from meshd.core import BlobFailed, BlobUnwanted, BlobWanted
from meshd.network.blobs import referrals
from meshd.network.blobs.blobs import AWAITED_NS
from meshd.orbits.contacts import plan_from_contacts
from protocols.bounds import CHUNK_BYTES_MAX
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND, Cid
from sim.invariants.leftovers import owner_counts
from sim.world import World
from sim.world_options import WorldOptions

MEGABYTE = 10**6
"""Number of bytes that a ground link carries in one second."""

SIZE = 2 * MEGABYTE
"""Size of the test blobs, which take 2 s on a ground link."""

SATELLITES = ("a", "b", "c", "d")
"""The satellites, of which only `a` has a link to the station `g` by default."""

Row = tuple[str, str, int, int]
"""A contact: its two ends, and its begin and finish in seconds."""

LASERS: list[Row] = [(x, y, 0, 9_000) for x in SATELLITES for y in SATELLITES if x < y]
"""A permanent laser between every two satellites."""

UPLINK: list[Row] = [("g", "a", 0, 9_000)]
"""A permanent ground link."""


def sky(rows: list[Row], mode: str = "full", laser_bps: float = 1e9, light_ms: int = 3) -> World:
    """Return a started world with these contacts. Names from `g` on are stations."""
    names = sorted({name for row in rows for name in row[:2]})
    kinds = tuple("satellite" if name < "g" else "ground" for name in names)
    spans = [(names.index(a), names.index(b), t * SECOND, u * SECOND) for a, b, t, u in rows]
    rates = [(8.0 * MEGABYTE if kinds[a] != kinds[b] else laser_bps,) * 2 for a, b, *_ in spans]
    plan = plan_from_contacts(kinds, spans, light_ms * MILLISECOND, (0, 24 * HOUR), names, rates)
    world = World(1, plan, physics=WorldOptions(roster="all", has_flows=mode == "flows"))
    for name in names:
        world.add(name, name)
    world.start()
    world.run_for(2 * SECOND)
    return world


def stored(world: World, name: str = "g", mark: int = 0, size: int = SIZE) -> Cid:
    return world.store(name, mark.to_bytes(8) * (size // 8))


def want(world: World, name: str, cid: Cid, *others: str, at: str = "g", priority: int = 5) -> None:
    hints = tuple(world.host(other).id for other in others)
    world.inject(world.host(name), BlobWanted(cid, world.host(at).id, MINUTE, priority, hints))


def seconds_until(world: World, cid: Cid, *names: str, limit_s: int = 120) -> float:
    """Run until the named nodes have a blob, and return how long that took, to 0.1 s."""
    begin = world.now
    while not all(cid in world.node(name).blobs.pins for name in names):
        assert world.now < begin + limit_s * SECOND
        world.run_for(SECOND // 10)
    return (world.now - begin) / SECOND


def copies(world: World, cid: Cid, *names: str) -> float:
    """Return how many copies of a blob the named nodes have received over ground links."""
    taken = [world.node(name).context.blob_traffic.take([cid]) for name in names]
    return sum(each.up_bytes + each.down_bytes for each in taken if each) / SIZE


def source_of(world: World, name: str, cid: Cid) -> str:
    progress = world.node(name).blobs.progress(cid)
    assert progress is not None
    return world.node(name).cluster.directory.name_of(progress.source)


def all_want(world: World, cid: Cid, names: str = "bcda") -> None:
    """Make satellites ask the station for a blob, the first of them 50 ms before the others."""
    want(world, names[0], cid)
    world.run_for(50 * MILLISECOND)
    for name in names[1:]:
        want(world, name, cid)


@pytest.mark.long
@pytest.mark.parametrize("mode", ["full", "flows"])
def test_a_blob_that_all_satellites_want_at_once_goes_up_once(mode: str) -> None:
    world = sky(UPLINK + LASERS, mode)
    cid = stored(world)
    for name in SATELLITES:
        want(world, name, cid)
    assert seconds_until(world, cid, *SATELLITES) < 2.6
    assert copies(world, cid, *SATELLITES) == pytest.approx(1, abs=0.01)
    assert len(world.node("g").context.blob_holders.of(cid)) == 4


@pytest.mark.long
def test_a_restarted_source_knows_the_size_and_sends_one_copy() -> None:
    world = sky(UPLINK + LASERS)
    cid = stored(world)
    world.kill("g")
    world.restart("g")
    world.run_for(10 * SECOND)
    all_want(world, cid)
    seconds_until(world, cid, *SATELLITES)
    assert copies(world, cid, *SATELLITES) == pytest.approx(1)


@pytest.mark.long
@pytest.mark.parametrize(
    ("rows", "laser_bps"),
    [(UPLINK + LASERS, 8.0 * MEGABYTE), ([("g", "a", 0, 9_000), ("g", "b", 0, 9_000)], 1e9)],
    ids=["slow lasers", "no lasers"],
)
def test_satellites_without_a_faster_link_each_fetch_from_the_ground(
    rows: list[Row], laser_bps: float
) -> None:
    world = sky(rows, "flows", laser_bps)
    cid = stored(world)
    all_want(world, cid, "ab")
    seconds_until(world, cid, "a", "b")
    assert copies(world, cid, "a", "b") == pytest.approx(2, abs=0.01)


def test_a_small_blob_is_not_worth_a_referral() -> None:
    """At 1 MB/s, 40 kB take 40 ms."""
    world = sky(UPLINK + LASERS)
    cid = stored(world, size=40_000)
    all_want(world, cid)
    seconds_until(world, cid, *SATELLITES)
    assert copies(world, cid, *SATELLITES) == pytest.approx(4 * 40_000 / SIZE)


def test_no_node_is_referred_to_a_node_of_another_operator(monkeypatch: pytest.MonkeyPatch) -> None:
    world = sky(UPLINK + LASERS, "flows")
    guest = world.host("b").id
    monkeypatch.setattr(Directory, "is_shared", True)
    monkeypatch.setattr(
        referrals.Referrals, "_operator_of", lambda _, node: "guest" if node == guest else "host"
    )
    cid = stored(world)
    all_want(world, cid)
    world.run_for(SECOND)
    assert "b" not in [source_of(world, name, cid) for name in "acd"]
    seconds_until(world, cid, *SATELLITES)
    assert copies(world, cid, *SATELLITES) == pytest.approx(2, abs=0.01)


def test_two_stations_on_a_cable_bring_a_blob_down_once() -> None:
    world = sky([*UPLINK, ("h", "a", 0, 9_000)], "flows")
    world.connect("g", "h", MILLISECOND)
    world.run_for(5 * SECOND)
    cid = stored(world, "a")
    want(world, "g", cid, at="a")
    want(world, "h", cid, at="a")
    seconds_until(world, cid, "g", "h")
    assert copies(world, cid, "g", "h") == pytest.approx(1, abs=0.01)


@pytest.mark.long
@pytest.mark.parametrize(("fate", "limit_s"), [("cancels early", 4), ("dies", 20)])
def test_one_other_satellite_takes_over_from_a_first_fetcher_that(fate: str, limit_s: int) -> None:
    world = sky(UPLINK + LASERS, "flows")
    cid = stored(world)
    all_want(world, cid)
    world.run_for(SECOND if fate == "dies" else 150 * MILLISECOND)
    assert [source_of(world, name, cid) for name in "acd"] == ["b"] * 3
    if fate == "dies":
        world.kill("b")
    else:
        world.inject(world.host("b"), BlobUnwanted(cid))
    seconds_until(world, cid, *"acd", limit_s=limit_s)
    assert copies(world, cid, *"acd") == pytest.approx(1, abs=0.01)


@pytest.mark.long
@pytest.mark.parametrize("mode", ["full", "flows"])
def test_a_first_fetcher_that_cancels_midway_finishes_for_those_who_wait(mode: str) -> None:
    world = sky(UPLINK + LASERS, mode)
    cid = stored(world)
    all_want(world, cid)
    world.run_for(3 * SECOND // 2)
    world.inject(world.host("b"), BlobUnwanted(cid))
    assert seconds_until(world, cid, *"acd") < 1
    assert copies(world, cid, *SATELLITES) == pytest.approx(1, abs=0.01)
    assert owner_counts(world.node("b"))[cid] == 0


@pytest.mark.long
def test_a_cancelled_fetch_ends_once_nobody_waits_for_it() -> None:
    world = sky(UPLINK + LASERS, "flows")
    cid = stored(world, size=10 * SIZE)
    all_want(world, cid, "bc")
    world.run_for(2 * SECOND)
    for name in "bc":
        world.inject(world.host(name), BlobUnwanted(cid))
    world.run_for(AWAITED_NS)
    assert not world.node("b").blobs.fetches()
    assert copies(world, cid, "b") < 6


def test_a_second_request_with_a_fallback_does_not_cost_a_blob_its_turn() -> None:
    """The guardian `b` copies two blobs. Its shard wants the first, and names the guardian `c`."""
    world = sky(UPLINK + LASERS, "flows")
    first = stored(world, mark=1)
    want(world, "b", first)
    want(world, "b", stored(world, mark=2))
    world.run_for(MILLISECOND)
    ground = world.host("g").id
    world.inject(
        world.host("b"), BlobWanted(first, ground, MINUTE, fallbacks=(world.host("c").id,))
    )
    want(world, "c", first)
    assert source_of(world, "b", first) == "g"
    assert seconds_until(world, first, "b", "c") < 2.5


def test_a_new_guardian_does_not_wait_for_the_fallback_that_its_shard_has_asked() -> None:
    world = sky(UPLINK + LASERS, "flows")
    first = stored(world, mark=1)
    fallbacks = (world.host("c").id,)
    world.inject(world.host("b"), BlobWanted(first, world.host("g").id, MINUTE, 5, (), fallbacks))
    want(world, "b", first)
    want(world, "b", stored(world, mark=2))
    assert seconds_until(world, first, "b") < 2.5


@pytest.mark.parametrize("mode", ["full", "flows"])
def test_a_route_of_known_high_rate_needs_no_slow_start(mode: str) -> None:
    """The 46 pieces take at most three round trips of 0.2 s. Slow start would take six."""
    world = sky([("a", "b", 0, 9_000)], mode, laser_bps=1e10, light_ms=100)
    cid = stored(world, "a", size=3 * SIZE)
    want(world, "b", cid, at="a")
    assert seconds_until(world, cid, "b") <= 0.7


@pytest.mark.long
def test_a_first_fetcher_inherits_the_priority_of_a_node_that_waits_for_it() -> None:
    world = sky(UPLINK + LASERS, "flows")
    cid = stored(world)
    want(world, "b", cid, priority=1)
    world.run_for(SECOND // 2)
    want(world, "b", stored(world, mark=1, size=10 * SIZE))
    want(world, "c", cid, priority=9)
    assert seconds_until(world, cid, "c") < 2.5
    assert copies(world, cid, "b", "c") <= 1 + CHUNK_BYTES_MAX / SIZE


@pytest.mark.long
def test_a_blob_that_needs_more_passes_than_a_fetch_has_referrals_still_goes_up_once() -> None:
    """Each pass of 4 s carries at most a fifth of the blob."""
    passes = [("g", "a", begin, begin + 4) for begin in range(100, 2_000, 100)]
    world = sky([*passes, ("a", "b", 0, 9_000)], "flows")
    cid = stored(world, size=10 * SIZE)
    all_want(world, cid, "ab")
    assert seconds_until(world, cid, "a", "b", limit_s=1_900) > 500
    assert copies(world, cid, "a", "b") < 11


@pytest.mark.parametrize("ring", ["ab", "abc"])
def test_nodes_whose_hints_form_a_cycle_do_not_wait_for_each_other(ring: str) -> None:
    world = sky(UPLINK + LASERS, "flows")
    cid = stored(world)
    for name, hint in zip(ring, ring[1:] + ring[0], strict=True):
        want(world, name, cid, hint)
    assert seconds_until(world, cid, *ring) < 3
    assert copies(world, cid, *ring) == pytest.approx(1, abs=0.01)


def test_nodes_that_can_only_wait_for_each_other_fail() -> None:
    world = sky(LASERS)
    failed: list[str] = []
    world.handlers[BlobFailed] = lambda host, failure: failed.append(failure.code)
    cid = stored(world, "d")
    for name, source in ("ab", "bc", "ca"):
        want(world, name, cid, at=source)
    world.run_for(SECOND)
    assert failed == ["blob-missing"] * 3


def test_a_holder_in_orbit_is_preferred_and_a_second_request_does_not_undo_that() -> None:
    world = sky(UPLINK + LASERS)
    cid = stored(world)
    stored(world, "d")
    want(world, "a", cid, "d")
    want(world, "a", cid)
    assert seconds_until(world, cid, "a") < 0.5
    assert copies(world, cid, "a") == 0


def test_a_fetch_whose_pass_ends_resumes_from_a_station_in_contact() -> None:
    world = sky([("g", "a", 0, 3), ("g", "a", 5_000, 6_000), ("h", "a", 20, 30)], "flows")
    cid = stored(world)
    stored(world, "h")
    want(world, "a", cid, "h")
    assert 18 < seconds_until(world, cid, "a") < 19.6
    assert copies(world, cid, "a") < 1.1


def test_requesters_are_spread_over_holders(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(referrals, "FANOUT", 2)
    world = sky(UPLINK + LASERS, "flows")
    cid = stored(world)
    all_want(world, cid)
    world.run_for(SECOND)
    assert [source_of(world, name, cid) for name in "acd"].count("b") == 2
    assert seconds_until(world, cid, *SATELLITES) < 2


@pytest.mark.long
@pytest.mark.parametrize("mode", ["full", "flows"])
def test_blobs_behind_one_uplink_arrive_by_priority_and_then_in_order(mode: str) -> None:
    """Each blob takes 2 s alone. If they shared the link equally, all would take 6 s."""
    world = sky(UPLINK + LASERS, mode)
    cids = {name: stored(world, mark=ord(name)) for name in "bcd"}
    for name, priority in (("b", 5), ("c", 5), ("d", 7)):
        want(world, name, cids[name], priority=priority)
        world.run_for(10 * MILLISECOND)
    ends = list(accumulate(seconds_until(world, cids[name], name) for name in "dbc"))
    assert ends[0] < 3 < ends[1] < 5 < ends[2] < 6.4


@pytest.mark.long
def test_a_blob_may_wait_for_its_turn_for_longer_than_its_idle_timeout() -> None:
    world = sky(UPLINK + LASERS)
    first = stored(world, mark=1, size=6 * SIZE)
    second = stored(world, mark=2)
    want(world, "a", first)
    world.run_for(SECOND // 2)
    world.inject(world.host("b"), BlobWanted(second, world.host("g").id, 6 * SECOND))
    assert seconds_until(world, first, "a") < 12.5
    assert seconds_until(world, second, "b") < 2.5
