"""Tests of ordinary jobs under damage, full stores and wrong clocks, and of their deletion."""

from dataclasses import replace

import msgspec
import pytest

from meshd.core import (
    FilePublished,
    JobCancelled,
    JobForgotten,
    JobRetried,
    JobSubmitted,
    ServiceEnded,
    ServiceWanted,
)
from meshd.core.storage import Retention
from meshd.scheduler.jobs import removals
from meshd.scheduler.jobs.removal_log import REMOVER_ROW
from meshd.scheduler.jobs.removals import LATE_NS, REMOVAL_ROW
from meshd.scheduler.jobs.sink import result_retention
from meshd.scheduler.jobs.sink.result_retention import EXPIRED_ROW, NEWEST_NS
from meshd.scheduler.jobs.states import RESULT_ROW, JobStatus, JobView, Phase
from protocols.bounds import PUSHED_BYTES_MAX
from protocols.cid import cid_of
from protocols.jobspec import JobSpec, Limits, PlacementSpec, ShardSpec
from protocols.types import HOUR, MINUTE, SECOND, Cid, JobId
from sim.invariants.leftovers import owner_counts
from sim.world import World
from sim.world_options import WorldOptions
from tests.scheduler.jobs.ring_worlds import ring, status

INPUT = bytes(range(256)) * (PUSHED_BYTES_MAX // 128)
"""The input of the test job, which is too large to be pushed."""

CID = cid_of(INPUT)
"""Content id of that input."""

YEARS_NS = 20 * 365 * 24 * HOUR
"""The error of a clock that is badly wrong."""


def submit(world: World, on: str, sink: str = "a", id: str = "", **changes: object) -> JobId:
    """Submit at "a" a job of one shard and without retries, which must run on the node `on`."""
    placement = PlacementSpec(nodes=(world.host(on).id,))
    spec = JobSpec("job", "onnx", (ShardSpec(CID),), world.host(sink).id, estimate_s=5.0)
    options = {"placement": placement, "retries": 0, "deadline_s": 3600.0}
    options |= {"limits": Limits(wall_s=10_000.0), **changes}
    job = world.submit("a", msgspec.structs.replace(spec, **options), [INPUT], id)
    world.run_while(lambda: world.job(job) is None, world.now + SECOND)
    return job


def reboot(world: World) -> None:
    world.kill("a")
    world.restart("a")
    world.run_for(SECOND)


def view(world: World, job: JobId) -> JobView:
    found = world.node("a").scheduler.catalogue.latest_attempt(job)
    assert found is not None
    return found


def damage(world: World, name: str, cid: Cid, *, is_found: bool = False) -> None:
    """Flip a bit of a stored blob. With `is_found`, the node reads the blob at once."""
    world.injector.damage(world.host(name), cid)
    if is_found:
        assert not world.host(name).blobs.verify(cid)


def run_until_finished(world: World, job: JobId) -> Cid:
    world.run_while(lambda: view(world, job).rows[0].output is None, world.now + MINUTE)
    output = view(world, job).rows[0].output
    assert output is not None
    return output


def assert_completed_at_no_cost(world: World, job: JobId) -> None:
    world.run_for(3 * MINUTE)
    assert (view(world, job).row.status, view(world, job).rows[0].failures) == ("completed", 0)
    assert not any(world.node(name).blobs.pins.lost for name in world.hosts)
    world.settle()
    world.check_liveness()


# --- damage ---------------------------------------------------------------------------------------


def test_a_damaged_input_on_a_worker_is_fetched_again() -> None:
    world = ring("ab")
    world.store("b", INPUT)
    damage(world, "b", CID)
    job = submit(world, "b")
    assert_completed_at_no_cost(world, job)
    assert world.node("b").blobs.pins.damaged_count == 1


def test_a_queued_shard_does_not_start_on_a_damaged_input() -> None:
    world = ring("ab")
    world.submit(
        "a",
        JobSpec(
            "first",
            "onnx",
            (ShardSpec(),),
            estimate_s=20.0,
            placement=PlacementSpec(nodes=(world.host("b").id,)),
        ),
    )
    world.run_for(SECOND)
    job = submit(world, "b")
    world.run_for(3 * SECOND)
    damage(world, "b", CID, is_found=True)
    assert_completed_at_no_cost(world, job)


@pytest.mark.long
def test_a_damaged_input_on_the_coordinator_comes_from_a_guardian() -> None:
    world = ring("abc")
    world.submit(
        "a",
        JobSpec(
            "first",
            "onnx",
            (ShardSpec(),),
            estimate_s=20.0,
            placement=PlacementSpec(nodes=(world.host("a").id,)),
        ),
    )
    world.run_for(SECOND)
    job = submit(world, "a")
    world.run_for(5 * SECOND)
    damage(world, "a", CID)
    assert_completed_at_no_cost(world, job)
    assert world.node("a").blobs.pins.damaged_count == 1


@pytest.mark.parametrize("worker", ["a", "b"])
def test_a_sole_damaged_input_fails_the_job_once_and_is_named(worker: str) -> None:
    world = ring("ab")
    job = submit(world, worker, retries=2)
    damage(world, "a", CID)
    world.run_for(MINUTE)
    ended = view(world, job)
    assert (ended.row.status, ended.row.code, ended.rows[0].failures) == (
        "failed",
        "blob-damaged",
        1,
    )
    assert ended.rows[0].message.startswith(f"the input of shard 0 ({CID}) is damaged on a")
    assert not world.node("a").blobs.pins.lost


def test_a_damaged_output_is_computed_again() -> None:
    world = ring("ab")
    job = submit(world, "b")
    world.host("a").blobs.full = True
    damage(world, "b", run_until_finished(world, job))
    world.host("a").blobs.full = False
    assert_completed_at_no_cost(world, job)
    assert view(world, job).rows[0].epoch == 2


def test_a_disk_that_damages_every_copy_ends_the_job() -> None:
    world = ring("ab")
    job = submit(world, "b")
    store = world.host("b").blobs
    while status(world, job) is JobStatus.RUNNING:
        assert view(world, job).rows[0].epoch < 10
        world.run_while(lambda: store.size(CID) is None, world.now + 10 * SECOND)
        if store.size(CID) is not None and CID not in store.flipped:
            damage(world, "b", CID)
        world.run_for(SECOND // 1000)
    assert view(world, job).row.code == "blob-damaged"
    assert "check that node's disk" in view(world, job).rows[0].message


def test_a_damaged_result_is_fetched_again_from_the_node_that_made_it() -> None:
    world = ring("ab")
    world.host("b").blobs.keeps_released = True
    job = submit(world, "b")
    output = run_until_finished(world, job)
    world.run_for(10 * SECOND)
    damage(world, "a", output, is_found=True)
    world.run_for(10 * SECOND)
    assert owner_counts(world.node("a"))[output] == 1 and output in world.node("a").blobs.pins


def reboot_without(world: World, cid: Cid) -> None:
    world.kill("a")
    world.host("a").blobs.release(cid)
    assert world.host("a").blobs.size(cid) is None
    world.restart("a")


def test_a_service_whose_program_was_lost_does_not_release_a_file_of_the_same_content() -> None:
    world = ring("ab")
    host = world.host("a")
    spec = JobSpec("count", "onnx", (ShardSpec(),), host.id, model=world.store("a", INPUT))
    world.inject(host, ServiceWanted("count", msgspec.msgpack.encode(spec), HOUR))
    world.run_for(SECOND)
    reboot_without(world, CID)
    world.run_for(SECOND)
    world.inject(host, FilePublished("program", world.store("a", INPUT), len(INPUT)))
    world.inject(host, ServiceEnded("count"))
    world.run_for(10 * SECOND)
    assert host.blobs.is_pinned(CID) and owner_counts(world.node("a"))[CID] == 1


def test_a_result_that_is_gone_at_the_start_is_fetched_from_the_node_that_made_it() -> None:
    world = ring("ab")
    world.host("b").blobs.keeps_released = True
    output = run_until_finished(world, submit(world, "b"))
    world.run_for(10 * SECOND)
    reboot_without(world, output)
    world.run_for(20 * SECOND)
    assert owner_counts(world.node("a")).get(output) == 1 and output in world.node("a").blobs.pins


@pytest.mark.long
def test_a_checkpoint_that_is_gone_at_the_start_is_fetched_from_a_guardian() -> None:
    world = ring("abc")
    limits = Limits(wall_s=10_000.0, checkpoint_s=30.0)
    job = submit(world, "b", estimate_s=70.0, limits=limits)
    world.run_for(35 * SECOND)
    saved = view(world, job).rows[0].saved
    assert saved is not None
    reboot_without(world, saved)
    world.run_for(10 * SECOND)
    assert saved in world.node("a").blobs.pins
    assert_completed_at_no_cost(world, job)


@pytest.mark.parametrize("restarts", [False, True])
def test_a_retry_makes_a_damaged_result_of_a_completed_job_again(restarts: bool) -> None:
    world = ring("ab")
    job = submit(world, "b")
    output = run_until_finished(world, job)
    world.run_for(10 * SECOND)
    damage(world, "a", output, is_found=True)
    world.run_for(10 * SECOND)
    if restarts:
        reboot(world)
        world.run_for(10 * SECOND)
    sink = world.node("a").scheduler.sink
    assert sink.damaged_shards(job) == [0]
    world.store("a", INPUT)
    world.inject(world.host("a"), JobRetried(job))
    world.run_for(MINUTE)
    assert (view(world, job).job, view(world, job).row.status) == (f"{job}~2", "completed")
    assert (sink.damaged_shards(job), owner_counts(world.node("a"))) == ([], {output: 1})


# --- full stores ----------------------------------------------------------------------------------


@pytest.mark.long
def test_a_shard_waits_for_a_full_worker() -> None:
    world = ring("ab")
    world.host("b").blobs.full = True
    job = submit(world, "b")
    world.run_for(4 * MINUTE)
    led = world.node("a").scheduler.coordinator.store.running[job]
    assert led.lack_of_room == (world.host("b").id, "store-full")
    assert led.shards[0].epoch <= 8
    world.host("b").blobs.full = False
    assert_completed_at_no_cost(world, job)


@pytest.mark.long
def test_a_result_waits_on_its_holder_for_a_full_sink() -> None:
    world = ring("abc")
    world.host("c").blobs.full = True
    job = submit(world, "b", "c", guardians=1)
    world.run_for(4 * MINUTE)
    led = world.node("a").scheduler.coordinator.store.running[job]
    assert (led.lack_of_room, led.shards[0].phase) == ((led.sink, "store-full"), Phase.FINISHED)
    world.host("c").blobs.full = False
    assert_completed_at_no_cost(world, job)
    assert view(world, job).rows[0].epoch == 1


# --- removal --------------------------------------------------------------------------------------


def traces_of(world: World, job: JobId) -> list[str]:
    """Return the keys of a job's rows, apart from the record of who has removed it."""
    keys = (key for host in world.hosts.values() for key in host.rows)
    return [key for key in keys if job in key and key != REMOVER_ROW.prefix + job]


@pytest.mark.long
def test_a_removal_frees_the_guardians_and_the_sink() -> None:
    world = ring()
    job = submit(world, "b", "d")
    world.run_for(MINUTE)
    assert len(world.node("a").scheduler.replicator.members_of(job)) == 3
    world.inject(world.host("a"), JobForgotten(job, everywhere=True))
    world.run_for(5 * SECOND)
    assert traces_of(world, job) == []
    assert not any(owner_counts(world.node(name)) for name in world.hosts)


def test_a_removal_reaches_a_sink_that_returns_after_its_sender_has_restarted() -> None:
    world = ring("ab")
    job = submit(world, "a", "b")
    world.run_for(MINUTE)
    world.kill("b")
    world.inject(world.host("a"), JobForgotten(job, everywhere=True))
    world.run_for(MINUTE)
    reboot(world)
    assert any(key.startswith(REMOVAL_ROW.prefix) for key in world.host("a").rows)
    world.start("b")
    world.run_for(5 * MINUTE)
    assert traces_of(world, job) == []


@pytest.mark.parametrize("fault", ["full", "hangs"])
def test_a_removal_that_is_not_stored_deletes_nothing_at_the_sink(fault: str) -> None:
    world = ring("ab")
    job = submit(world, "a", "b")
    world.run_for(MINUTE)
    traces = traces_of(world, job)
    world.sick_disk(world.host("a")).add(fault)
    world.inject(world.host("a"), JobForgotten(job, everywhere=True))
    world.run_for(MINUTE)
    assert traces_of(world, job) == traces
    world.sick_disk(world.host("a")).remove(fault)
    world.run_for(MINUTE)
    assert traces_of(world, job) == []


def test_a_running_job_is_not_removed() -> None:
    world = ring("ab")
    job = submit(world, "b")
    world.inject(world.host("a"), JobForgotten(job, everywhere=True))
    assert_completed_at_no_cost(world, job)


def test_a_sink_removes_only_its_results() -> None:
    world = ring("ab")
    job = submit(world, "a", "b")
    world.run_for(MINUTE)
    world.inject(world.host("b"), JobForgotten(job, everywhere=True))
    world.run_for(MINUTE)
    assert (world.node("b").scheduler.sink.rows, status(world, job)) == ({}, "completed")


def submit_bare(world: World, home: str, shards: int) -> JobId:
    """Run a job for the sink "c" under a bare id, as beside nodes of an earlier release."""
    placement = PlacementSpec(nodes=(world.host(home).id,))
    rows = tuple(ShardSpec(command=(home, str(number))) for number in range(shards))
    spec = JobSpec("job", "onnx", rows, world.host("c").id, placement=placement, guardians=1)
    job = JobId("nightly")
    world.inject(world.host(home), JobSubmitted(job, msgspec.msgpack.encode(spec)))
    world.run_for(MINUTE)
    return job


@pytest.mark.long
def test_a_removal_spares_the_results_of_another_home_with_the_same_id() -> None:
    world = ring("abc")
    job = submit_bare(world, "a", 1)
    submit_bare(world, "b", 2)
    sink = world.node("c").scheduler.sink
    homes = [world.host(name).id for name in "ab"]
    assert [row.scheduler for row in sink.rows_of(job)] == homes
    world.inject(world.host("a"), JobForgotten(job, everywhere=True))
    world.run_for(SECOND)
    assert {row.scheduler for row in sink.rows_of(job)} == {homes[1]}


@pytest.mark.long
@pytest.mark.parametrize("removed_on", ["a", "c"])
def test_the_record_of_a_job_does_not_cover_the_results_of_another_home(removed_on: str) -> None:
    world = ring("abc")
    job = submit_bare(world, "c", 1)
    submit_bare(world, "a", 2)
    sink = world.node("c").scheduler.sink
    homes = {world.host(name).id for name in "ac"}
    assert {row.scheduler for row in sink.rows_of(job)} == homes
    world.inject(world.host("a"), JobCancelled(job))
    world.run_for(SECOND)
    world.inject(world.host(removed_on), JobForgotten(job, everywhere=True))
    world.run_for(SECOND)
    assert {row.scheduler for row in sink.rows_of(job)} == homes - {world.host(removed_on).id}
    assert (world.node("c").scheduler.find(job) is None) is (removed_on == "c")


def test_an_ended_attempt_says_nothing_about_the_results_of_a_later_one() -> None:
    world = ring("ac")
    job = submit_bare(world, "c", 1)
    shards = tuple(ShardSpec(command=(str(number),), weight=1.0 + number) for number in range(3))
    placement = PlacementSpec(nodes=(world.host("a").id,))
    spec = JobSpec("job", "onnx", shards, world.host("c").id, placement=placement, guardians=1)
    world.inject(world.host("a"), JobSubmitted(JobId(f"{job}~2"), msgspec.msgpack.encode(spec)))
    sink = world.node("c").scheduler.sink
    world.run_while(lambda: len(sink.by_job) < 2, world.now + MINUTE)
    assert len(sink.rows_of(job)) == 2 and not sink.has_ended(job, world.now)


def test_a_home_that_has_forgotten_a_job_knows_that_it_has_ended() -> None:
    world = ring("a")
    job = submit(world, "a", shards=(ShardSpec(command=("0",)), ShardSpec(weight=60.0)))
    scheduler = world.node("a").scheduler
    world.run_while(lambda: not scheduler.sink.rows, world.now + HOUR)
    world.inject(world.host("a"), JobCancelled(job))
    world.run_for(SECOND)
    for key in [key for key in world.host("a").rows if job in key]:
        if not key.startswith(RESULT_ROW.prefix):
            del world.host("a").rows[key]
    reboot(world)
    scheduler = world.node("a").scheduler
    assert (scheduler.find(job), len(scheduler.sink.rows)) == (None, 1)
    assert not scheduler.removals.may_be_running(job, world.now)
    scheduler.replicator.departed.add(job, world.now)
    assert scheduler.removals.may_be_running(job, world.now)


def test_a_sink_ignores_the_id_of_a_removed_job_only_for_a_while() -> None:
    world = ring("ac")
    job = submit_bare(world, "a", 1)
    world.inject(world.host("a"), JobForgotten(job, everywhere=True))
    for wait_ns, is_late in ((SECOND, True), (LATE_NS, False)):
        world.run_for(wait_ns)
        at_sink = world.node("c").scheduler.removals
        assert at_sink.is_late(job, world.host("a").id, world.now) is is_late


def test_the_oldest_unconfirmed_removal_is_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(removals, "REMOVALS_MAX", 2)
    world = ring("ab")
    jobs = [submit(world, "a", "b") for _ in range(3)]
    world.run_for(MINUTE)
    world.kill("b")
    for job in jobs:
        world.inject(world.host("a"), JobForgotten(job, everywhere=True))
    world.run_for(SECOND)
    kept = {key.split("/")[1] for key in world.host("a").rows if key.startswith(REMOVAL_ROW.prefix)}
    assert kept == set(jobs[1:]) and not world.node("a").scheduler.removals.awaited(jobs[0])


# --- retention ------------------------------------------------------------------------------------


def restart_with(world: World, retention: Retention) -> None:
    world.host("a").config = replace(world.host("a").config, result_retention=retention)
    reboot(world)


def with_results(world: World) -> list[JobId]:
    return list(world.node("a").scheduler.sink.by_job)


def run_job(world: World, number: int) -> JobId:
    job = submit(world, "a", shards=(ShardSpec(command=(str(number),)),))
    world.run_for(MINUTE)
    return job


def test_results_are_deleted_at_their_age_and_the_reason_survives_a_restart() -> None:
    world = ring("a")
    restart_with(world, Retention(age_ns=HOUR))
    job = run_job(world, 0)
    world.run_for(58 * MINUTE)
    assert with_results(world) == [job]
    world.run_for(2 * MINUTE)
    reboot(world)
    assert (with_results(world), world.node("a").scheduler.retention.reason(job)) == ([], "age")


def test_the_oldest_results_make_room_and_the_newest_can_still_be_fetched() -> None:
    world = ring("a")
    restart_with(world, Retention(size_bytes=1))
    jobs = [run_job(world, number) for number in range(3)]
    assert with_results(world) == jobs[2:]
    world.run_for(NEWEST_NS)
    assert (with_results(world), world.node("a").scheduler.retention.reason(jobs[0])) == (
        [],
        "size",
    )


def test_only_the_latest_expiries_are_remembered(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(result_retention, "EXPIRED_MAX", 2)
    world = ring("a")
    restart_with(world, Retention(age_ns=10 * SECOND))
    jobs = [run_job(world, number) for number in range(3)]
    assert [world.node("a").scheduler.retention.reason(job) for job in jobs] == ["", "age", "age"]
    assert sum(key.startswith(EXPIRED_ROW.prefix) for key in world.host("a").rows) == 2


def test_the_child_of_a_retry_does_not_exempt_its_parent_from_the_retention() -> None:
    world = ring("a")
    restart_with(world, Retention(age_ns=HOUR))
    job = run_job(world, 0)
    world.node("a").scheduler.sink.on_change(JobId(f"{job}~2+1"))
    world.run_for(HOUR)
    assert with_results(world) == []


def test_the_results_of_a_running_job_are_kept() -> None:
    world = ring("a")
    restart_with(world, Retention(age_ns=MINUTE))
    job = submit(world, "a", shards=(ShardSpec(command=("0",)), ShardSpec(weight=60.0)))
    world.run_while(lambda: status(world, job) is JobStatus.RUNNING, world.now + HOUR)
    assert len(world.node("a").scheduler.sink.results_of(job)) == 2


def test_a_result_without_a_date_counts_from_the_first_start() -> None:
    world = ring("a")
    job = run_job(world, 0)
    rows = world.host("a").rows
    key = f"{RESULT_ROW.prefix}{job}/0"
    rows[key] = msgspec.msgpack.encode(
        msgspec.structs.replace(RESULT_ROW.decode(rows[key]), stored_at=None)
    )
    world.run_for(2 * HOUR)
    for _ in range(2):
        restart_with(world, Retention(age_ns=HOUR))
        world.run_for(25 * MINUTE)
        assert with_results(world) == [job]
    world.run_for(11 * MINUTE)
    assert with_results(world) == []


# --- wrong clocks ---------------------------------------------------------------------------------


@pytest.mark.long
@pytest.mark.parametrize("reboots", [False, True])
@pytest.mark.parametrize("offset_ns", [YEARS_NS, -YEARS_NS])
def test_a_wrong_clock_neither_fails_a_job_nor_deletes_a_result(
    offset_ns: int, reboots: bool
) -> None:
    world = ring("a")
    restart_with(world, Retention(age_ns=HOUR))
    done = run_job(world, 0)
    job = submit(world, "a", estimate_s=60.0)
    stuck = submit(world, "a", estimate_s=5_000.0, deadline_s=1_800.0, priority=0)
    world.run_for(10 * SECOND)
    if reboots:
        world.kill("a")
    world.set_clock(world.host("a"), offset_ns)
    world.start("a")
    world.run_for(25 * MINUTE)
    assert (with_results(world), status(world, stuck)) == ([done, job], "running")
    world.run_for(HOUR)
    assert (with_results(world), status(world, stuck)) == ([], "failed")


def test_an_own_offer_that_a_step_of_the_clock_overtakes_still_runs() -> None:
    world = World(1, start=1_000 * SECOND, physics=WorldOptions(commit_ns=SECOND // 10))
    world.add("a")
    world.start()
    world.run_for(10 * SECOND)
    job = submit(world, "a")
    assert view(world, job).rows[0].phase is Phase.OFFERED
    world.set_clock(world.host("a"), 40 * 24 * HOUR)
    world.run_for(7 * SECOND)
    assert (status(world, job), view(world, job).rows[0].epoch) == ("completed", 1)
