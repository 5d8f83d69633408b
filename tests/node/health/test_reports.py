"""Whole nodes under the simulator report their problems to a station, across gaps and restarts."""

from collections.abc import Iterable
from itertools import pairwise

import pytest

from meshd.core import (
    BlobUnwanted,
    BlobWanted,
    FilePublished,
    ProblemOccurred,
    StandingJobStopped,
    StoreChanged,
)
from meshd.node.health import dossiers
from meshd.node.health.dossiers import DOSSIER_ROW
from meshd.node.health.own_problems import INCIDENT_NS, INCIDENTS_MAX, PROBLEMS_ROW
from meshd.orbits.contacts import plan_from_contacts
from meshd.orbits.sky.timescale import DAY
from protocols.bounds import RECORD_BYTES_MAX
from protocols.health import DETAIL_BYTES_MAX, HEALTH_TTL_NS, PROBLEMS_MAX, HealthReport
from protocols.record import KINDS
from protocols.tag import tag_of
from protocols.types import HOUR, MINUTE, SECOND, Duration
from sim.drivers.heap.mesh_operator import MeshOperator
from sim.scenario.actions import Revoke
from sim.world import World
from sim.world_options import WorldOptions
from tests.node.health.reported_problems import find, shown
from tests.scheduler.standing import standing_orders, standing_worlds
from tests.sim.sample_worlds import IDLE, LIGHT, WORKER, add_sites

START = 20_000 * DAY
PASS_NS = 5 * MINUTE


def passes(*begins_ns: Duration, wired: Iterable[str] = (), **options: int) -> World:
    """Return a satellite n0 that passes a station n1, to which some nodes are wired."""
    rows = [(0, 1, START + begin, START + begin + PASS_NS) for begin in begins_ns]
    plan = plan_from_contacts(["satellite", "ground"], rows, LIGHT, (START, START + 90 * DAY))
    world = World(1, plan, physics=WorldOptions(**options))  # type: ignore[arg-type]
    add_sites(world, WORKER, IDLE)
    world.set_storage("n0", 1 << 20)
    for name in wired:
        world.add(name)
    world.start()
    for name in wired:
        world.connect(name, "n1")
    return world


def wired(names: str = "ab", **options: int) -> World:
    """Return nodes without sites, each linked to the next."""
    world = World(1, start=START, physics=WorldOptions(**options))  # type: ignore[arg-type]
    for name in names:
        world.add(name)
    world.start()
    for one, other in pairwise(names):
        world.connect(one, other)
    world.run_for(SECOND)
    return world


def reboot(world: World, name: str) -> None:
    world.kill(name)
    world.start(name)
    world.run_for(SECOND)


def report_sequence(world: World, name: str) -> int:
    host = world.host(name)
    return host.running.gossip.sequence(tag_of(host.id, KINDS[HealthReport]))


def count_reports(world: World, name: str, times: int, step_ns: Duration, *, flaps: bool) -> int:
    """Change a problem at every step, and return the number of reports that follow."""
    sequences = set()
    for step in range(times):
        find(world, name, *(["disk-filling"] * (step % 2 if flaps else 1)), detail=str(step))
        world.run_for(step_ns)
        sequences.add(report_sequence(world, name))
    return len(sequences)


def test_a_healthy_mesh_has_no_report_no_row_and_no_timer() -> None:
    world = passes(MINUTE, 13 * HOUR)
    world.run_for(14 * HOUR)
    for host in world.hosts.values():
        assert report_sequence(world, host.name) == 0
        assert host.running.health.next_deadline() is None
        assert not [
            key for key in host.rows if key.startswith((PROBLEMS_ROW.prefix, DOSSIER_ROW.prefix))
        ]


@pytest.mark.long
def test_a_filling_store_is_shown_from_the_next_pass_until_the_pass_after_its_end() -> None:
    world = passes(HOUR, 3 * HOUR, wired=["centre"])
    cid = world.store("n0", bytes(900_000))
    world.inject(world.host("n0"), BlobWanted(cid, world.host("n0").id, 0))
    world.run_until(START + HOUR - 5 * MINUTE)
    assert not shown(world)
    world.run_until(START + HOUR + 2 * SECOND)
    for station in ("n1", "centre"):
        problem = shown(world, station)["store-filling"]
        assert problem.detail.startswith("85% of") and problem.since == START
    world.run_until(START + 2 * HOUR)
    world.inject(world.host("n0"), BlobUnwanted(cid))
    assert world.now - shown(world)["store-filling"].reported_at == pytest.approx(HOUR, rel=0.01)
    world.run_until(START + 3 * HOUR + 2 * SECOND)
    assert not shown(world) and not shown(world, "centre")
    assert not [key for key in world.host("n1").rows if key.startswith(DOSSIER_ROW.prefix)]
    last = report_sequence(world, "n0")
    world.run_for(DAY)
    assert report_sequence(world, "n0") == last


@pytest.mark.long
def test_a_program_that_cannot_be_fetched_is_shown_at_the_next_pass() -> None:
    station = standing_worlds.GROUND
    satellite = standing_worlds.SATELLITE
    world = standing_worlds.passes()
    world.host(satellite).blobs.bytes_max = 1_000
    standing_worlds.start(world)
    standing_worlds.until(world, 106)
    (duty,) = world.node(satellite).standing_member.view()
    assert duty.fetch_code in shown(world, station, satellite)


def test_a_standing_job_that_waits_for_room_is_shown_until_it_is_stopped() -> None:
    station = standing_worlds.GROUND
    satellite = standing_worlds.SATELLITE
    world = standing_orders.ordered(size=100_000)
    world.host(satellite).blobs.bytes_max = 110_000
    standing_worlds.publish(world, "images/a", "images/b")
    standing_worlds.until(world, 106)
    problem = shown(world, station, satellite)["store-full"]
    assert problem.detail == "the standing job 'filter' waits"
    world.inject(world.host(station), StandingJobStopped("filter"))
    standing_worlds.until(world, 108)
    assert not shown(world, station, satellite)


@pytest.mark.long
def test_one_off_events_are_counted_over_reboots_and_stay_for_a_week_after_their_report() -> None:
    first_pass_ns = 2 * INCIDENT_NS
    world = passes(first_pass_ns, first_pass_ns + 6 * DAY, first_pass_ns + 8 * DAY)
    for _ in range(3):
        world.inject(world.host("n0"), FilePublished("../bad", world.store("n0", b"x"), 1))
        world.run_for(2 * SECOND)
        reboot(world, "n0")
    world.run_until(START + first_pass_ns + 7 * DAY)
    problem = shown(world)["file-refused"]
    assert problem.count == 3 and "../bad" in problem.detail and problem.since == START
    world.run_for(DAY + MINUTE)
    assert not shown(world)


def test_a_station_that_restarts_between_passes_still_shows_the_report() -> None:
    world = passes(MINUTE)
    find(world, "n0", "elements-old")
    world.run_for(HOUR)
    before = shown(world)
    reboot(world, "n1")
    assert shown(world) == before and before
    assert not [key for key in world.host("n0").rows if key.startswith(DOSSIER_ROW.prefix)]


@pytest.mark.long
def test_the_last_report_of_a_lost_satellite_is_forgotten_after_its_time_to_live() -> None:
    world = passes(MINUTE)
    find(world, "n0", "disk-full")
    world.run_for(HOUR)
    world.destroy("n0")
    world.run_for(HEALTH_TTL_NS - DAY)
    assert "disk-full" in shown(world)
    world.run_for(3 * DAY)
    assert world.node("n1").health.dossier_count == 0


def test_a_node_that_was_absent_learns_of_a_problem_and_of_its_end() -> None:
    world = wired("abc")
    for codes in (["disk-filling"], []):
        world.kill("c")
        find(world, "a", *codes)
        world.run_for(MINUTE)
        world.start("c")
        world.run_for(MINUTE)
        assert list(shown(world, "c", "a")) == codes


@pytest.mark.parametrize("loses_disk", [False, True])
def test_a_problem_that_a_restart_has_ended_is_withdrawn(loses_disk: bool) -> None:
    world = wired()
    find(world, "a", "disk-filling")
    world.run_for(MINUTE)
    world.wipe("a") if loses_disk else world.kill("a")
    world.start("a")
    world.run_for(MINUTE)
    assert not shown(world, "b", "a")


def test_a_condition_that_is_found_again_after_a_restart_keeps_its_beginning() -> None:
    world = wired()
    find(world, "a", "disk-filling")
    since = world.now
    world.run_for(HOUR)
    reboot(world, "a")
    world.run_for(5 * SECOND)
    find(world, "a", "disk-filling")
    world.run_for(MINUTE)
    assert shown(world, "b", "a")["disk-filling"].since == since


@pytest.mark.parametrize("is_planned", [True, False])
def test_a_disk_that_blocks_every_commit_does_not_block_its_report(
    is_planned: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = passes(*([MINUTE] if is_planned else [DAY]), check_invariants=False)
    world.run_for(SECOND)
    persist = world._persist
    monkeypatch.setattr(
        world, "_persist", lambda host, effects: host.name == "n0" or persist(host, effects)
    )
    world.inject(world.host("n0"), StoreChanged("disk-full"))
    world.run_until(START + MINUTE)
    if not is_planned:
        world.connect("n1", "n0")
    world.run_for(2 * SECOND)
    assert "disk-full" in shown(world)


@pytest.mark.long
@pytest.mark.parametrize(("flaps", "most"), [(False, 8), (True, 32)])
def test_changes_every_minute_for_four_hours_cause_few_reports(flaps: bool, most: int) -> None:
    assert 3 < count_reports(wired(), "a", 240, MINUTE, flaps=flaps) <= most


def test_a_new_problem_is_not_delayed_by_the_backoff_of_changing_numbers() -> None:
    world = wired()
    count_reports(world, "a", 60, MINUTE, flaps=False)
    find(world, "a", "disk-filling", "files-full")
    world.run_for(5 * SECOND)
    assert "files-full" in shown(world, "b", "a")


def test_a_report_is_bounded_whatever_its_texts() -> None:
    world = wired()
    text = "\x1b[2J" + "𝄞" * 5_000
    for number in range(2 * INCIDENTS_MAX):
        world.inject(world.host("a"), ProblemOccurred(f"event-{number}", text))
    world.run_for(SECOND)
    assert len(shown(world, "a", "a")) == INCIDENTS_MAX
    find(world, "a", *(f"{number:064}" for number in range(2 * PROBLEMS_MAX)), detail=text)
    world.run_for(5 * SECOND)
    known = shown(world, "b", "a")
    assert len(known) == PROBLEMS_MAX
    assert all(len(each.detail.encode()) <= DETAIL_BYTES_MAX for each in known.values())
    entries = world.node("b").gossip.tables().statements.all()
    assert max(len(each.record.statement) for each in entries) < RECORD_BYTES_MAX / 2


@pytest.mark.parametrize("surplus", [0, 1])
def test_a_full_report_says_what_it_leaves_out(surplus: int) -> None:
    world = wired()
    find(world, "a", *(f"p{number:02}" for number in range(PROBLEMS_MAX + surplus)))
    world.run_for(5 * SECOND)
    summary = shown(world, "b", "a").get("problems-omitted")
    expected = "2 more problems do not fit in its report: p23, p24" if surplus else None
    assert (summary and summary.detail) == expected


def test_the_least_recent_dossier_makes_room(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dossiers, "DOSSIERS_MAX", 2)
    world = wired("abcd")
    for name in "bcd":
        find(world, name, "disk-filling")
        world.run_for(5 * SECOND)
    assert [name for name in "bcd" if shown(world, "a", name)] == ["c", "d"]
    assert sum(key.startswith(DOSSIER_ROW.prefix) for key in world.host("a").rows) == 2


@pytest.mark.long
@pytest.mark.parametrize("operators", [0, 1])
@pytest.mark.parametrize("off_ns", [-400 * DAY, 400 * DAY])
def test_a_station_sees_a_clock_that_is_far_off_and_tells_the_others(
    off_ns: Duration, operators: int
) -> None:
    world = wired("abc", operators=operators)
    world.kill("a")
    world.injector.waive_clocks()
    world.set_clock(world.host("a"), off_ns)
    world.start("a")
    world.run_for(MINUTE)
    assert "clock-wrong" in shown(world, "a", "a")
    world.kill("a")
    reboot(world, "b")
    world.run_for(HOUR)
    side = "ahead of" if off_ns > 0 else "behind"
    for station in "bc":
        problem = shown(world, station, "a")["clock-wrong"]
        assert problem.detail == f"the clock is 400 days {side} that of b"
        assert problem.witness == world.host("b").id
        assert not shown(world, station, "b")
    world.set_clock(world.host("a"), 0)
    world.start("a")
    world.run_for(MINUTE)
    assert not shown(world, "b", "a") and not shown(world, "c", "a")


def test_a_wrong_clock_is_seen_anew_while_its_handshakes_keep_failing() -> None:
    world = wired(operators=1, certificate_lifetime_ns=100 * DAY)
    world.injector.waive_clocks()
    for _ in range(2):
        world.kill("a")
        world.run_for(3 * HOUR)
        world.set_clock(world.host("a"), 4_000 * DAY)
        world.start("a")
        world.run_for(MINUTE)
        assert world.now - shown(world, "b", "a")["clock-wrong"].reported_at <= MINUTE


def test_a_satellite_and_its_station_both_blame_the_satellite_for_an_offset() -> None:
    world = passes(HOUR)
    world.injector.waive_clocks()
    world.set_clock(world.host("n0"), -100 * SECOND)
    world.run_for(2 * HOUR)
    for name in ("n0", "n1"):
        assert shown(world, name)["clock-wrong"].detail == "the clock is 100 s behind that of n1"
        assert not shown(world, name, "n1")


@pytest.mark.long
def test_a_station_warns_of_a_certificate_and_remembers_its_end() -> None:
    world = wired(operators=1, certificate_lifetime_ns=6 * HOUR)
    station = world.host("b")
    world.inject(station, world.authorities.renewal(station.config.trust, world.now, 90 * DAY))
    world.run_for(MINUTE)
    assert list(shown(world, "b", "a")) == list(shown(world, "a", "a")) == ["certificate-expiring"]
    assert report_sequence(world, "a") == 0
    world.run_for(7 * HOUR)
    world.kill("a")
    reboot(world, "b")
    assert list(shown(world, "b", "a")) == ["certificate-expired"]
    assert station.running.health.name_of(world.host("a").id) == "a"
    trust = world.host("a").config.trust
    world.inject(station, world.authorities.renewal(trust, world.now, 90 * DAY))
    world.start("a")
    world.run_for(30 * MINUTE)
    assert not shown(world, "b", "a") and station.running.health.dossier_count == 0


@pytest.mark.long
@pytest.mark.parametrize("station_knows", ["the presence", "only its row", "only a handshake"])
def test_revoking_a_node_ends_the_warning_of_its_expired_certificate(station_knows: str) -> None:
    world = wired(operators=1, certificate_lifetime_ns=HOUR)
    station = world.host("b")
    world.inject(station, world.authorities.renewal(station.config.trust, world.now, 90 * DAY))
    world.run_for(62 * MINUTE)
    if station_knows == "only a handshake":
        world.kill("b")
        rows = {
            key: row for key, row in station.rows.items() if not key.startswith(DOSSIER_ROW.prefix)
        }
        world.replace_rows(station, rows)
        world.start("b")
        world.run_for(10 * MINUTE)
    world.kill("a")
    if station_knows != "the presence":
        reboot(world, "b")
    assert list(shown(world, "b", "a")) == ["certificate-expired"]
    MeshOperator(world).table[Revoke](Revoke(nodes=("a",)))
    world.run_for(MINUTE)
    assert not shown(world, "b", "a")
    reboot(world, "b")
    assert not shown(world, "b", "a") and station.running.health.dossier_count == 0
