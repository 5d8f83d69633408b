"""Tests nodes that change to a plan with other sites, and neighbours whose skies differ."""

from dataclasses import replace
from random import Random

import pytest
from msgspec.structs import replace as replace_fields

from meshd.core import BlobWanted, Note, PlanLoaded, RetiredSite, RetirementsChanged
from meshd.network.forwarding.handshake import Neighbour
from meshd.network.forwarding.sky_mismatch import REPORTED_MAX
from meshd.orbits.contacts import plan_from_contacts
from meshd.orbits.sky import parse_time
from meshd.orbits.sky.booked_passes import BookedPass, BookedPasses
from meshd.scheduler.jobs.states import JobStatus
from protocols.cid import cid_of
from protocols.link import Hello
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND
from sim.scenario.actions import Submit
from sim.world import World, submit_job
from sim.world_options import WorldOptions
from tests.network.forwarding.spoiled_passes import is_linked, verdict
from tests.network.sky.sky_worlds import publish, stored


def plan_of(sky, names, passes, booked=()):
    """Return a plan of passes (a, b, start, end) in seconds. Stations have capital names."""
    kinds = ["ground" if name.isupper() else "satellite" for name in names]
    rows = [(names.index(a), names.index(b), s * SECOND, e * SECOND) for a, b, s, e in passes]
    plan = plan_from_contacts(kinds, rows, 3 * MILLISECOND, (0, 2 * HOUR), names)
    return replace(plan, sky_digest=sky, booked=BookedPasses(booked))


class NotingWorld(World):
    """A world that keeps the codes of all notes, each with the name of its node."""

    def __init__(self, *args, **options):
        super().__init__(*args, **options)
        self.notes = []

    def _record(self, host, effect):
        if isinstance(effect, Note):
            self.notes.append((host.name, effect.code))
        super()._record(host, effect)

    @property
    def doubts(self):
        return [note for note in self.notes if note[1] in ("node-suspected", "node-gone")]


def world_of(truth, plans=None, *, seed=1, check=False) -> NotingWorld:
    """Return a running world whose links follow `truth`, in which some nodes have other plans."""
    world = NotingWorld(seed, truth, physics=WorldOptions(roster="all", check_invariants=check))
    for name in truth.names:
        world.add(name, name)
    world.start()
    world.run_for(SECOND)
    load(world, plans or {})
    return world


def load(world, plans):
    for name, plan in plans.items():
        world.inject(world.host(name), PlanLoaded(plan))
    world.run_for(MILLISECOND)


def links(world, name):
    return world.node(name).neighbours.view()


# --- plans with other sites -----------------------------------------------------------------------


def random_plan(sky, names, rng):
    pairs = [(a, b) for a in names for b in names if a < b and b.islower()]
    starts = {pair: rng.randrange(1_500) for pair in pairs if rng.random() < 0.6}
    passes = [(*pair, at, at + rng.randrange(200, 900)) for pair, at in starts.items()]
    return plan_of(sky, names, passes)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(4))
def test_a_node_that_changed_its_plan_equals_one_that_always_had_it(seed) -> None:
    rng = Random(seed)
    names = ("b", "c", "d", "e", "f", "X", "Y")
    first = random_plan("old", ("a", "b", "d", "f", "W", "Y"), rng)
    second = random_plan("new", names, rng)
    fresh = world_of(second, seed=seed)
    changed = world_of(second, dict.fromkeys(names, first), seed=seed)
    changed.run_until(rng.randrange(100, 700) * SECOND)
    load(changed, dict.fromkeys(names, second))

    def state(world, name):
        router = world.node(name).router
        routes = [router.predict(world.host(name).id, world.host(n).id, world.now) for n in names]
        linked = {each.node for each in links(world, name) if router.contact(each.node, world.now)}
        return routes, linked, router.node_index.vertex, router.missing_neighbours

    for at in (changed.now + 4 * MINUTE, 1_400 * SECOND):
        changed.run_until(at)
        fresh.run_until(at)
        assert [state(changed, name) for name in names] == [state(fresh, name) for name in names]


def test_having_heard_one_satellite_does_not_excuse_the_next_at_its_index() -> None:
    truth = plan_of("old", ("a", "b", "X"), [("a", "X", 10, 100)])
    world = world_of(truth)
    world.run_until(110 * SECOND)
    load(world, {"X": plan_of("new", ("b", "X"), [("b", "X", 120, 200)])})
    world.run_until(400 * SECOND)
    assert verdict(world, "X", "b") == "suspect"


def test_a_cancelled_pass_is_not_missed() -> None:
    world = world_of(plan_of("new", ("a", "X"), []))
    load(world, {"X": plan_of("old", ("a", "X"), [("a", "X", 10, 400)])})
    world.run_until(100 * SECOND)
    load(world, {"X": world.plan})
    world.run_until(HOUR)
    assert world.doubts == []


def test_hearsay_does_not_kill_a_member_at_an_unknown_site() -> None:
    names = ("a", "b", "n")
    world = world_of(plan_of("new", names, [("a", "b", 0, 7_200), ("b", "n", 0, 7_200)]))
    load(world, {"a": plan_of("old", names[:2], [("a", "b", 0, 7_200)])})
    world.kill("n")
    world.run_for(MINUTE)
    assert (verdict(world, "b", "n"), verdict(world, "a", "n")) == ("gone", "suspect")
    load(world, {"a": world.plan})
    assert verdict(world, "a", "n") == "gone"


# --- links between skies --------------------------------------------------------------------------

PASS = plan_of("new", ("a", "X"), [("a", "X", 600, 900)])
"""The newer sky of most tests, which has one pass."""


def test_a_link_between_skies_ends_with_its_pass() -> None:
    truth = plan_of("true", ("a", "X"), [("a", "X", 0, 7_200)])  # as on a wired network
    old = plan_of("old", ("a", "X"), [("a", "X", 603, 904)])
    world = world_of(truth, {"X": PASS, "a": old})
    world.run_until(800 * SECOND)
    assert [each.standing for name in "aX" for each in links(world, name)] == [False, False]
    world.run_until(1_200 * SECOND)
    assert (links(world, "a"), links(world, "X"), world.doubts) == ((), (), [])


@pytest.mark.parametrize("behind", ["a", "X"])
@pytest.mark.parametrize("known", [("a", "X"), ("a", "Y"), ("b", "X")])
def test_a_node_that_is_behind_accepts_a_pass_that_it_does_not_know(behind, known) -> None:
    ahead = "X" if behind == "a" else "a"
    world = world_of(PASS, {behind: plan_of("old", known, [])})
    world.run_until(620 * SECOND)
    ping = world.ping(behind, ahead)
    world.run_for(SECOND)
    assert world.recorder.sent[ping].arrived_at
    window = world.node(behind).router.exchange_window(world.host(ahead).id, world.now)
    assert (window.begin, window.wait_ns) == (world.now, 0)
    world.run_until(890 * SECOND)
    assert is_linked(world, behind, ahead)
    world.run_until(HOUR)
    assert (links(world, "a"), links(world, "X"), world.doubts) == ((), (), [])
    assert [dict(world.node(name).router.overlay.standing) for name in "aX"] == [{}, {}]


def test_a_link_becomes_an_ordinary_one_at_both_ends_once_the_skies_agree() -> None:
    world = world_of(PASS, {"a": plan_of("old", ("a", "X"), [])})
    world.run_until(620 * SECOND)
    (before,) = links(world, "X")
    assert before.is_unforeseen
    load(world, {"a": PASS})
    world.run_for(5 * SECOND)
    assert [(each.link, each.is_unforeseen) for each in links(world, "X")] == [(before.link, False)]
    assert [dict(world.node(name).router.overlay.standing) for name in "aX"] == [{}, {}]


def test_an_open_link_is_judged_by_the_new_plan() -> None:
    world = world_of(PASS)
    world.run_until(700 * SECOND)
    (before,) = links(world, "X")
    load(world, dict.fromkeys("aX", plan_of("moved", ("a", "X"), [("a", "X", 710, 900)])))
    assert links(world, "X") == (before,)
    load(world, dict.fromkeys("aX", plan_of("cancelled", ("a", "X"), [])))
    assert links(world, "X") == ()
    world.run_until(HOUR)
    assert world.doubts == []


def test_a_station_turns_away_a_pass_that_is_not_booked_and_says_so_once() -> None:
    world = world_of(PASS, {"X": plan_of("cancelled", ("a", "X"), [], booked=("X",))})
    for at in range(600, 900, 7):
        world.run_until(at * SECOND)
        assert not is_linked(world, "a", "X")
    assert world.notes == [("X", "sky-mismatch")]


@pytest.mark.parametrize("is_behind", [False, True])
def test_a_link_keeps_within_its_booking(is_behind) -> None:
    booking = BookedPass("X", "a", 560 * SECOND, 920 * SECOND)
    booked = replace(PASS, booked=BookedPasses(("X",), (booking,)))
    truth = plan_of("true", ("a", "X"), [("a", "X", 0, 7_200)])
    own = plan_of("old", ("a", "X"), [("a", "X", 500, 1_500)]) if is_behind else booked
    world = world_of(truth, {"X": booked, "a": own})
    for at, is_up in [(555, False), (575, True), (915, True), (921, False), (1_000, False)]:
        world.run_until(at * SECOND)
        assert is_linked(world, "X", "a") == is_up, at


def test_each_other_sky_is_reported_once_an_hour_up_to_a_limit() -> None:
    world = world_of(PASS)
    skies = world.node("X").neighbours.skies
    link = Neighbour(1, "a", False, 0)

    def count_notes(at):
        hellos = (Hello(5, "a", "a", f"s{n // 2}", "given", False, 0) for n in range(1_000))
        return sum(len(skies.report(link, hello, at)) for hello in hellos)

    assert [count_notes(at) for at in (0, HOUR - 1, HOUR)] == [REPORTED_MAX, 0, REPORTED_MAX]


def test_a_requested_link_between_skies_stands() -> None:
    world = world_of(PASS, {"a": plan_of("old", ("a", "X"), [])})
    world.connect("a", "X")
    world.run_until(HOUR)
    assert [each.standing for each in links(world, "X")] == [True]


# --- a late switch --------------------------------------------------------------------------------

TRIO = ("a", "b", "c")
"""Satellites in a row, whose middle is `b` in the old sky and `c` in the new one."""


def row(sky, middle):
    return plan_of(sky, TRIO, [(name, middle, 0, 7_200) for name in TRIO if name != middle])


def world_before_a_switch(*, is_fetched: bool, at_s: int = 600) -> NotingWorld:
    """Return a world in which a version takes effect at 600 s. Its blob may be lost."""
    moved = [("a", "b", 0, 600), ("a", "c", 600, 7_200), ("b", "c", 0, 7_200)]
    world = world_of(plan_of("true", TRIO, moved), dict.fromkeys(TRIO, row("old", "b")))
    version = stored(world, "c", 1)
    publish(world, "c", version if is_fetched else replace_fields(version, cid=cid_of(b"lost")))
    world.run_until(at_s * SECOND)
    return world


@pytest.mark.long
@pytest.mark.parametrize("late", ["a", "b", "ab"])
@pytest.mark.parametrize(("is_fetched", "late_s"), [(True, 40), (False, 200)])
def test_a_node_that_switches_late_suspects_nobody(late, is_fetched, late_s) -> None:
    world = world_before_a_switch(is_fetched=is_fetched)
    load(world, {name: row("new", "c") for name in TRIO if name not in late})
    world.run_for(late_s * SECOND)
    assert not is_linked(world, "a", "b")
    load(world, dict.fromkeys(late, row("new", "c")))
    world.run_for(10 * MINUTE)
    assert world.doubts == []


@pytest.mark.long
def test_no_shard_runs_again_because_its_coordinator_switches_late() -> None:
    world = world_before_a_switch(is_fetched=True, at_s=590)
    job = submit_job(world, Submit(source="b", sink="b", shards=3, estimate_s=60, guardians=1))
    world.run_until(600 * SECOND)
    assert world.node("a").scheduler.runner.held
    load(world, dict.fromkeys("ac", row("new", "c")))
    world.run_for(10 * SECOND)
    load(world, {"b": row("new", "c")})
    world.run_until(655 * SECOND)  # A second run would end after 660 s.
    assert world.job(job).row.status is JobStatus.COMPLETED


@pytest.mark.parametrize(("is_fetched", "excused_s"), [(True, 60), (False, 360)])
def test_a_version_that_is_never_loaded_excuses_silence_only_for_a_while(
    is_fetched, excused_s
) -> None:
    world = world_before_a_switch(is_fetched=is_fetched)
    world.kill("a")
    world.run_for((excused_s - 3) * SECOND)
    assert verdict(world, "b", "a") is None
    world.run_for(6 * SECOND)
    assert verdict(world, "b", "a") == "gone"


def test_a_node_that_has_switched_suspects_a_silent_neighbour_as_usual() -> None:
    world = world_before_a_switch(is_fetched=True)
    load(world, dict.fromkeys(TRIO, row("new", "c")))
    world.kill("b")
    world.run_for(10 * SECOND)
    assert verdict(world, "c", "b") == "gone"


# --- retirements ----------------------------------------------------------------------------------

RING = ("a", "b", "c", "d", "e")
"""Satellites that all have permanent links to each other."""


def ring(sky, names):
    return plan_of(sky, names, [(a, b, 0, 7_200) for a in names for b in names if a < b])


def announce(world, names, *sites):
    for name in names:
        world.inject(world.host(name), RetirementsChanged(sites))


def retire(world, at, names, leavers):
    """Let the nodes `names` learn of a retirement now, and switch their plans at its instant."""
    announce(world, names, *(RetiredSite(name, at) for name in leavers))
    world.run_until(at)
    staying = tuple(name for name in RING if name not in leavers)
    load(world, dict.fromkeys(names, ring("new", staying)))


def test_a_retired_satellite_has_left_at_the_instant_and_can_come_back() -> None:
    world = world_of(ring("old", RING))
    announce(world, RING, RetiredSite("a", 100 * SECOND))
    world.run_until(99 * SECOND)
    assert verdict(world, "b", "a") is None and is_linked(world, "b", "a")
    retire(world, 100 * SECOND, RING, "a")
    assert {verdict(world, name, "a") for name in RING[1:]} == {"left"}
    world.run_for(10 * MINUTE)
    assert (links(world, "a"), world.doubts) == ((), [])
    announce(world, RING[1:])
    load(world, dict.fromkeys(RING[1:], world.plan))
    world.run_for(15 * SECOND)
    assert verdict(world, "b", "a") is None and is_linked(world, "b", "a")


def test_a_file_can_be_fetched_from_a_retired_satellite_over_a_standing_link() -> None:
    world = world_of(ring("old", RING))
    cid = world.store("a", bytes(100_000))
    retire(world, 10 * SECOND, RING, "a")
    world.connect("b", "a")
    world.run_for(5 * SECOND)
    world.inject(world.host("c"), BlobWanted(cid, world.host("a").id, MINUTE))
    world.run_for(5 * SECOND)
    assert cid in world.host("c").blobs.cids()
    assert verdict(world, "c", "a") == "left"


def test_no_work_is_taken_that_would_end_after_the_last_contact() -> None:
    passes = [("a", "X", 600, 900), ("a", "X", 3_000, 3_300)]
    world = world_of(plan_of("old", ("a", "X"), passes))
    announce(world, "aX", RetiredSite("a", 2_400 * SECOND))
    world.run_for(SECOND)
    leaver = world.host("a").id
    for name in "aX":
        assert world.node(name).cluster.outages.work_ends_at(leaver, 0) == (900 - 7) * SECOND
    announce(world, "aX")
    world.run_for(SECOND)
    assert world.node("X").cluster.outages.work_ends_at(leaver, 0) is None


@pytest.mark.long
@pytest.mark.parametrize("informed", [RING, RING[1:]])
def test_the_shards_of_a_retired_satellite_run_elsewhere_without_a_failure(informed) -> None:
    world = world_of(ring("old", RING))
    job = submit_job(world, Submit(source="b", sink="b", shards=5, estimate_s=20, guardians=1))
    world.run_until(5 * SECOND)
    assert world.node("a").scheduler.runner.held
    retire(world, 10 * SECOND, informed, "a")
    world.run_until(50 * SECOND)
    coordinated = world.node("b").scheduler.coordinator.store.jobs[job]
    assert coordinated.row.status is JobStatus.COMPLETED
    assert {row.failures for row in coordinated.shards} == {0}


@pytest.mark.long
def test_a_job_outlives_the_retirement_of_its_coordinator_and_a_guardian() -> None:
    world = world_of(ring("old", RING), check=True)
    job = submit_job(world, Submit(source="a", sink="e", shards=5, estimate_s=80))
    world.run_for(5 * SECOND)
    members = map(world.name_of, world.node("a").scheduler.replicator.members_of(job))
    leavers = [name for name in members if name != "e"][:2]
    retire(world, 66 * SECOND, RING, leavers)
    world.run_until(200 * SECOND)
    assert leavers[0] == "a" and world.doubts == []
    assert world.job(job).row.status is JobStatus.COMPLETED


def test_a_retirement_holds_in_a_mission_of_the_year_2050() -> None:
    at = parse_time("2050-01-01T00:00:00Z")
    world = world_of(ring("old", RING))
    announce(world, "b", RetiredSite("a", at))
    world.run_for(SECOND)
    assert world.node("b").cluster.outages.is_retired(world.host("a").id, at)
