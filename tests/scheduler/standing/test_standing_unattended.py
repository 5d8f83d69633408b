"""Standing jobs with nobody on board: full stores, damage, new programs, removal and retention."""

from collections import Counter
from dataclasses import replace
from typing import Any

import msgspec
import pytest

from meshd.core import (
    Effect,
    FilePublished,
    StandingJobStopped,
    StandingResultsReleased,
)
from meshd.core.storage import Retention
from meshd.network.blobs.blobs import Blobs
from meshd.scheduler.standing import collection, member, tasks
from protocols.cid import cid_of
from protocols.jobspec import JobSpec, PlacementSpec, ShardSpec
from protocols.types import HOUR, MINUTE, SECOND, Cid
from sim.engine.modelled_shards import ShardInputs, modelled_output
from sim.world import World
from tests.scheduler.standing.standing_orders import OLD, order, ordered
from tests.scheduler.standing.standing_worlds import (
    GROUND,
    SATELLITE,
    assert_pins_match,
    files,
    job,
    name_the_runs,
    passes,
    publish,
    results,
    state,
    until,
)

NEW = b"the second program" * 100
YEAR = 365 * 24 * HOUR


@pytest.fixture(autouse=True)
def runs(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    return name_the_runs(monkeypatch)


def codes(world: World) -> list[str]:
    return [each.outcome.code for each in results(world)]


def readable(world: World) -> int:
    return job(world).readable_after(0)


def published(world: World) -> list[str]:
    return [file.name for file in world.node(SATELLITE).files.view()]


def assert_right(world: World) -> None:
    """Check each result against the program that it names, and the references of both nodes."""
    for outcome in (each.outcome for each in results(world) if each.outcome.code == "ok"):
        program = cid_of((OLD, NEW)[outcome.version - 1])
        right = modelled_output(ShardInputs("onnx", program, (outcome.input,), ()))
        assert world.host(GROUND).blobs.get(outcome.output) == right
    assert_pins_match(world)


def damage(world: World, name: str, cid: Cid, *, is_read: bool = False) -> None:
    assert world.host(name).blobs.flip(cid, 77)
    if is_read:
        assert world.host(name).blobs.get(cid) is None
        world.run_for(SECOND)


def waiting_result(world: World) -> Cid:
    (duty,) = world.node(SATELLITE).standing_member.view()
    return duty.results[0].output


def restart(world: World, name: str = SATELLITE) -> None:
    world.kill(name)
    world.restart(name)
    world.run_for(SECOND)


# --- full stores ---------------------------------------------------------------------------------


@pytest.mark.long
@pytest.mark.parametrize("restarts", [False, True])
def test_a_run_waits_for_room_and_its_urgent_result_arrives(
    restarts: bool, runs: list[str]
) -> None:
    world = ordered(size=100_000)
    world.host(SATELLITE).blobs.bytes_max = 380_000
    publish(world, "images/a", "images/b", "images/c", "images/fire", "images/d")
    until(world, 100)
    (duty,) = world.node(SATELLITE).standing_member.view()
    assert (duty.uncollected, duty.problem) == (3, "store-full")
    assert runs.count("images/fire") <= 10 and "images/d" not in runs
    if restarts:
        restart(world)
    until(world, 107)
    assert codes(world) == ["ok"] * 5 and state(world) == "running"
    assert [each.outcome.file for each in results(world) if each.outcome.urgent] == ["images/fire"]
    assert_pins_match(world)


@pytest.mark.long
def test_the_origin_learns_of_a_store_that_no_pass_can_empty_and_a_stop_ends_the_wait() -> None:
    world = ordered(size=100_000)
    world.host(SATELLITE).blobs.bytes_max = 110_000
    publish(world, "images/a", "images/b")
    until(world, 106)
    assert (state(world), files(world)) == ("store-full", [])
    world.inject(world.host(GROUND), StandingJobStopped("filter"))
    until(world, 107)
    assert codes(world) == ["cancelled"] * 2 and job(world).has_ended
    assert_pins_match(world)


# --- damage --------------------------------------------------------------------------------------


def publish_damaged(world: World, name: str, data: bytes) -> None:
    cid = world.store(SATELLITE, data)
    damage(world, SATELLITE, cid)
    world.inject(world.host(SATELLITE), FilePublished(name, cid, len(data)))


def test_a_damaged_file_is_reported_once_and_the_others_go_on() -> None:
    world = ordered()
    publish_damaged(world, "images/a", b"a picture")
    publish(world, "images/b")
    until(world, 205)
    outcomes = sorted(zip(files(world), codes(world), strict=True))
    assert outcomes == [("images/a", "blob-damaged"), ("images/b", "ok")]
    assert_right(world)


def test_a_damaged_file_that_is_published_again_gets_one_good_result() -> None:
    world = ordered()
    publish_damaged(world, "images/a", b"a picture")
    world.run_for(5 * SECOND)
    world.store(SATELLITE, b"a picture")
    until(world, 106)
    assert codes(world) == ["ok"]
    assert_right(world)


def test_a_file_that_is_published_again_late_in_its_wait_runs_once() -> None:
    world = ordered()
    publish_damaged(world, "images/a", b"a picture")
    world.run_for(tasks.REPAIR_NS - 3 * SECOND)
    cid = world.store(SATELLITE, b"a picture")
    world.inject(world.host(SATELLITE), FilePublished("images/a", cid, 9))
    until(world, 106)
    assert codes(world) == ["ok"]


@pytest.mark.parametrize("restarts", [False, True])
def test_files_wait_for_a_damaged_program_to_be_fetched_again(restarts: bool) -> None:
    world = ordered()
    damage(world, SATELLITE, cid_of(OLD))
    publish(world, "images/a", "images/b")
    until(world, 60)
    if restarts:
        restart(world)
    until(world, 107)
    assert (sorted(files(world)), codes(world)) == (["images/a", "images/b"], ["ok"] * 2)
    assert_right(world)


@pytest.mark.parametrize("removes_files", [False, True])
def test_a_damaged_result_is_made_again(removes_files: bool, runs: list[str]) -> None:
    world = ordered(removes_files=removes_files)
    publish(world, "images/a")
    until(world, 30)
    damage(world, SATELLITE, waiting_result(world))
    until(world, 107)
    assert (codes(world), runs) == (["ok"], ["images/a"] * 2)
    assert_right(world)


def test_a_damaged_result_whose_file_has_been_evicted_is_an_error() -> None:
    world = ordered(removes_files=True)
    world.host(SATELLITE).blobs.keeps_released = False
    publish(world, "images/a")
    until(world, 30)
    damage(world, SATELLITE, waiting_result(world))
    until(world, 107)
    assert codes(world) == ["blob-damaged"]
    assert_pins_match(world)


def test_a_disk_that_damages_every_result_causes_few_runs(runs: list[str]) -> None:
    world = ordered()
    publish(world, "images/a")
    for _ in range(tasks.DAMAGES_MAX + 1):
        world.run_for(MINUTE)
        damage(world, SATELLITE, waiting_result(world), is_read=True)
    until(world, 107)
    assert (codes(world), len(runs)) == (["blob-damaged"], tasks.DAMAGES_MAX + 1)
    assert_pins_match(world)


@pytest.mark.long
@pytest.mark.parametrize("is_cached", [True, False])
@pytest.mark.parametrize("restarts", [False, True])
def test_a_result_that_is_damaged_on_the_origin_comes_down_again_or_becomes_an_error(
    is_cached: bool, restarts: bool
) -> None:
    world = ordered()
    world.host(SATELLITE).blobs.keeps_released = is_cached
    publish(world, "images/a", "images/b")
    until(world, 120)
    damage(world, GROUND, results(world)[1].outcome.output, is_read=True)
    if restarts:
        restart(world, GROUND)
    assert readable(world) == 1
    until(world, 203)
    assert (codes(world), readable(world)) == (["ok", "ok" if is_cached else "blob-damaged"], 2)
    assert_right(world)


def damaged_on_origin(**options: object) -> World:
    """Return a world at minute 120, whose origin has lost the second of three results."""
    world = ordered(**options)
    publish(world, "images/a", "images/b", "images/c")
    until(world, 120)
    damage(world, GROUND, results(world)[1].outcome.output, is_read=True)
    return world


@pytest.mark.long
def test_a_repair_outlasts_a_pass_in_which_its_fetch_times_out(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = damaged_on_origin()
    with monkeypatch.context() as mute:
        mute.setattr(Blobs, "_on_want", lambda *_: [])
        until(world, 250)
    assert (codes(world), readable(world)) == (["ok"] * 3, 1)
    assert (job(world).repair_code, job(world).readable_after(2)) == ("fetch-timeout", 3)
    until(world, 300)
    assert (codes(world), readable(world)) == (["ok"] * 3, 3)
    assert_right(world)


@pytest.mark.long
def test_a_repair_waits_for_room_and_new_results_do_not_take_it() -> None:
    world = damaged_on_origin(size=100_000)
    world.host(GROUND).blobs.bytes_max = 280_000
    until(world, 201)
    order(world, NEW, replaces=True)  # Its results are small enough to fit.
    until(world, 202)
    publish(world, "images/d")
    until(world, 204)
    assert (codes(world), readable(world)) == (["ok"] * 3, 1)
    world.inject(world.host(GROUND), StandingResultsReleased("filter", 1))
    until(world, 207.5)
    assert (codes(world), readable(world)) == (["ok"] * 4, 4)
    assert_pins_match(world)


@pytest.mark.long
def test_a_member_that_lacks_a_result_is_asked_only_a_few_times(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    failures = []
    on_repaired = collection.Collection.on_repaired

    def count(*arguments: Any) -> list[Effect]:
        failures.append(arguments[2].code)
        return on_repaired(*arguments)

    monkeypatch.setattr(collection.Collection, "on_repaired", count)
    world = damaged_on_origin()
    damage(world, SATELLITE, results(world)[1].outcome.output, is_read=True)
    until(world, 300)
    assert codes(world) == ["ok", "blob-damaged", "ok"]
    assert failures == ["blob-missing"] * collection.DENIALS_MAX
    assert_pins_match(world)


@pytest.mark.long
def test_a_member_that_stays_silent_does_not_hold_back_later_results_for_ever(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(collection, "SILENCE_NS", 3 * HOUR)
    world = damaged_on_origin()
    world.destroy(SATELLITE)
    until(world, 290)
    assert (codes(world), readable(world)) == (["ok"] * 3, 1)
    until(world, 301)
    assert (codes(world), readable(world)) == (["ok", "blob-damaged", "ok"], 3)


@pytest.mark.long
@pytest.mark.parametrize("minute", [121, 200.05])
def test_releasing_a_damaged_result_ends_its_repair(minute: float) -> None:
    world = damaged_on_origin()
    world.host(GROUND).blobs.bytes_max = 1
    until(world, minute)
    assert job(world).repairing
    world.inject(world.host(GROUND), StandingResultsReleased("filter", 2))
    world.run_for(SECOND)
    assert not job(world).repairing and not any(
        world.node(name).blobs.pins.lost for name in world.hosts
    )
    assert not world.node(GROUND).blobs.view()


def test_a_program_that_is_damaged_on_the_origin_comes_from_a_member() -> None:
    world = ordered()
    damage(world, GROUND, cid_of(OLD), is_read=True)
    until(world, 107)
    assert world.host(GROUND).blobs.get(cid_of(OLD)) == OLD
    assert_pins_match(world)


# --- new programs --------------------------------------------------------------------------------


@pytest.mark.long
@pytest.mark.parametrize("restart_minute", [None, 60, 105.05, 105.5])
def test_a_new_program_misses_and_repeats_no_file(restart_minute: float | None) -> None:
    world = ordered(seconds=40)
    order(world, NEW, seconds=40, replaces=True)
    assert state(world) == "ordered"
    steps = [(minute, f"images/{minute}") for minute in (30, 104, 104.1, 104.2, 104.9, 108)]
    for minute, name in sorted([*steps, (restart_minute or 26, "")]):
        until(world, minute)
        if name:
            publish(world, name)
        elif restart_minute:
            restart(world)
    until(world, 112)
    assert files(world) == [name for _, name in steps] and set(codes(world)) == {"ok"}
    assert [each.outcome.version for each in results(world)] == [1, 1, 1, 2, 2, 2]
    assert state(world) == "running"
    assert_right(world)


@pytest.mark.long
def test_the_old_program_runs_until_the_new_one_has_arrived() -> None:
    world = ordered()
    order(world, NEW * 100, replaces=True)
    world.host(SATELLITE).blobs.bytes_max = 100_000
    until(world, 106)
    publish(world, "images/a")
    until(world, 107)
    assert state(world) == "blob-too-large"
    assert [each.outcome.version for each in results(world)] == [1]
    order(world, NEW, replaces=True)
    until(world, 108)
    publish(world, "images/b")
    until(world, 109)
    assert [each.outcome.version for each in results(world)] == [1, 3]
    assert_pins_match(world)


def test_a_file_that_never_ran_has_the_present_version() -> None:
    world = passes()
    order(world)
    ordered(world, program=NEW, seconds=60, replaces=True)
    until(world, 104.9)
    publish(world, *(f"images/{number}" for number in range(9)))
    world.inject(world.host(GROUND), StandingJobStopped("filter"))
    until(world, 107)
    assert [each.outcome.version for each in results(world)] == [2] * 9
    assert set(codes(world)) == {"cancelled"}


def test_an_unchanged_program_keeps_its_version() -> None:
    world = ordered()
    order(world, replaces=True)
    assert (job(world).row.order.version, state(world)) == (1, "running")
    assert_pins_match(world)


def restored(*forgotten: bytes) -> World:
    """Return a world in a gap, whose origin is back at a backup from before some programs."""
    world = ordered()
    ground = world.host(GROUND)
    backup = dict(ground.rows)
    for program in forgotten:
        order(world, program, replaces=True)
    until(world, 120)
    world.kill(GROUND)
    world.replace_rows(ground, backup)
    world.restart(GROUND)
    world.run_for(SECOND)
    return world


def assert_runs(world: World, program: bytes, version: int) -> None:
    """Check which program runs from the next pass on, and which version its results name."""
    until(world, 202)
    publish(world, "images/a")
    until(world, 204)
    (outcome,) = (each.outcome for each in results(world))
    right = modelled_output(ShardInputs("onnx", cid_of(program), (outcome.input,), ()))
    assert (outcome.output, outcome.version, state(world)) == (cid_of(right), version, "running")


@pytest.mark.long
@pytest.mark.parametrize("forgotten", [[NEW], [NEW * 2, NEW]], ids=["same", "higher"])
@pytest.mark.parametrize("program", [OLD, b"the third program"], ids=["unchanged", "new"])
@pytest.mark.parametrize("restarts", [False, True])
def test_a_replacement_after_a_restore_gets_a_number_that_no_member_has(
    forgotten: list[bytes], program: bytes, restarts: bool
) -> None:
    world = restored(*forgotten)
    order(world, program, replaces=True)
    if restarts:
        restart(world, GROUND)
    assert_runs(world, program, len(forgotten) + 2)
    assert job(world).row.order.version == len(forgotten) + 2


def test_a_replacement_after_a_restore_wins_over_a_program_with_a_later_date() -> None:
    world = ordered()
    latest = job(world).row.order
    ahead = msgspec.structs.replace(latest, version=2, issued_at=world.now + YEAR)
    (duty,) = world.node(SATELLITE).standing_member.view()
    duty.row = msgspec.structs.replace(duty.row, order=ahead)
    order(world, NEW, replaces=True)
    assert_runs(world, NEW, 3)
    assert job(world).row.order.issued_at > ahead.issued_at


@pytest.mark.parametrize("fault", ["full", "hangs"])
def test_a_replacement_that_is_not_stored_reaches_no_member(fault: str) -> None:
    world = ordered()
    until(world, 106)
    world.sick_disk(world.host(GROUND)).add(fault)
    order(world, NEW, replaces=True)
    until(world, 110)
    (duty,) = world.node(SATELLITE).standing_member.view()
    assert duty.row.order.version == 1
    world.sick_disk(world.host(GROUND)).remove(fault)
    assert_runs(world, NEW, 2)


def test_a_restore_alone_does_not_bring_back_the_program_of_the_backup() -> None:
    assert_runs(restored(NEW), NEW, 2)


# --- removal and retention -----------------------------------------------------------------------


def test_only_files_with_a_result_are_removed() -> None:
    world = ordered(removes_files=True)
    publish(world, "images/a", "images/bad", "notes/b", "images/c")
    until(world, 30)
    assert published(world) == ["images/bad", "notes/b"]


def test_a_file_that_has_taken_the_name_of_a_processed_one_is_not_removed_before_its_run() -> None:
    world = ordered(removes_files=True, seconds=30)
    publish(world, "images/a")
    publish(world, "images/a")
    world.run_for(45 * SECOND)
    assert published(world) == ["images/a"]
    world.run_for(30 * SECOND)
    assert published(world) == []


@pytest.mark.long
@pytest.mark.parametrize("restarts", [False, True])
def test_a_file_stays_until_another_standing_job_is_done_with_it(restarts: bool) -> None:
    world = passes()
    order(world, NEW, "slow")
    ordered(world, removes_files=True)
    damage(world, SATELLITE, cid_of(NEW), is_read=True)  # That job waits for the next pass.
    publish(world, "images/a")
    until(world, 60)
    if restarts:
        restart(world)
    assert published(world) == ["images/a"]
    until(world, 107)
    assert published(world) == [] and world.node(GROUND).standing.jobs["slow"].last == 1
    assert not [key for key in world.host(SATELLITE).rows if key.startswith("standing-processed")]


def test_a_file_stays_until_an_ordinary_job_of_its_node_has_ended() -> None:
    world = ordered(removes_files=True)
    publish(world, "images/a")
    (file,) = world.node(SATELLITE).files.view()
    me = world.host(SATELLITE).id
    shard = ShardSpec(input=file.cid, held_by=me, input_bytes=file.size)
    here = PlacementSpec(nodes=(me,))
    world.submit(
        SATELLITE, JobSpec("own", "onnx", (shard,), estimate_s=30, placement=here, guardians=1)
    )
    world.run_for(20 * SECOND)
    assert published(world) == ["images/a"]
    world.run_for(30 * SECOND)
    assert published(world) == []


@pytest.mark.long
@pytest.mark.parametrize(
    ("retention", "kept"),
    [(Retention(size_bytes=2_500), 2), (Retention(size_bytes=1), 1), (Retention(HOUR), 0)],
)
def test_a_retention_releases_the_oldest_results(retention: Retention, kept: int) -> None:
    world = ordered(passes(retention=retention), size=1_000)
    publish(world, *(f"images/{number}" for number in range(5)))
    until(world, 170)
    restart(world, GROUND)
    assert (job(world).row.released, job(world).row.expired) == (5 - kept, 5 - kept)
    world.inject(world.host(GROUND), StandingResultsReleased("filter", 2))
    world.run_for(SECOND)
    assert (job(world).row.released, job(world).row.expired) == (5 - kept, 3 - kept)
    assert_pins_match(world)


def test_an_expiry_at_a_restart_keeps_the_same_content_of_another_job() -> None:
    world = ordered(passes(retention=Retention(2 * HOUR)))
    publish(world, "images/a")
    until(world, 120)
    order(world, name="later", takes_existing=True)
    until(world, 210)
    (kept,) = world.node(GROUND).standing.jobs["later"].unreleased
    assert kept.outcome.output == results(world)[0].outcome.output
    world.kill(GROUND)
    until(world, 230)
    world.restart(GROUND)
    world.run_for(SECOND)
    assert job(world).row.expired == 1
    assert_pins_match(world)


@pytest.mark.long
def test_a_waiting_file_outlasts_a_retention_that_is_new_at_a_restart() -> None:
    world = ordered(seconds=60)
    satellite = world.host(SATELLITE)
    satellite.blobs.keeps_released = False
    publish(world, "images/a", "images/b", "images/c")
    world.run_for(SECOND)
    satellite.config = replace(satellite.config, file_retention=Retention(size_bytes=5_000))
    restart(world)
    assert published(world) == ["images/c"]
    until(world, 107)
    assert codes(world) == ["ok"] * 3


@pytest.mark.long
@pytest.mark.parametrize("removes_files", [False, True])
def test_records_are_forgotten_only_on_request(
    removes_files: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(collection, "RECORD_NS", HOUR)
    world = ordered(removes_files=removes_files)
    publish(world, "images/a", "images/b", "images/c")
    until(world, 120)
    world.inject(world.host(GROUND), StandingResultsReleased("filter", 2))
    publish(world, "images/d")
    until(world, 210)
    restart(world, GROUND)
    assert list(job(world).results) == ([3, 4] if removes_files else [1, 2, 3, 4])


def test_a_record_stays_while_its_member_has_not_got_the_confirmation(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(collection, "RECORD_NS", MINUTE)
    world = ordered(passes(retention=Retention(MINUTE)))
    publish(world, "images/a", "images/b")
    with monkeypatch.context() as deaf:
        deaf.setattr(member.StandingMember, "_on_collected", lambda *_: [])
        until(world, 120)
    publish(world, "images/c")
    until(world, 210)
    assert job(world).last == 3


# --- wrong clocks --------------------------------------------------------------------------------


@pytest.mark.long
@pytest.mark.parametrize("error_ns", [-20 * YEAR, -40 * 24 * HOUR, 40 * 24 * HOUR, 20 * YEAR])
@pytest.mark.parametrize("name", [SATELLITE, GROUND])
def test_a_reboot_with_a_wrong_clock_deletes_and_skips_nothing(name: str, error_ns: int) -> None:
    world = ordered(passes(retention=Retention(24 * HOUR)), removes_files=True)
    publish(world, "images/down")
    until(world, 120)
    publish(world, "images/before")
    world.kill(name)
    world.injector.waive_clocks()
    world.set_clock(world.host(name), error_ns)
    world.restart(name)
    until(world, 125)
    publish(world, "images/during")
    until(world, 130)
    world.set_clock(world.host(name), 0)
    until(world, 135)
    publish(world, "images/after")
    until(world, 205)
    assert Counter(files(world)) == {
        f"images/{each}": 1 for each in ("down", "before", "during", "after")
    }
    assert (set(codes(world)), job(world).row.released, published(world)) == ({"ok"}, 0, [])
    assert_right(world)
