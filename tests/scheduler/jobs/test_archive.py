"""Ended jobs leave a node's memory, but are remembered and can be loaded, under the simulator."""

import dataclasses
import tracemalloc

import msgspec
import pytest
from msgspec.structs import replace

from meshd.core import JobCancelled, JobForgotten, JobSubmitted, JobsWanted
from meshd.core.job_requests import JobDeletion, JobRetry, JobSubmission
from meshd.core.requests import NODE_OWNER
from meshd.core.storage import Retention
from meshd.node.restore import declare_restored
from meshd.scheduler.jobs import archive
from meshd.scheduler.jobs.coordinator.stubs import JobStubs
from meshd.scheduler.jobs.guardian import replicator
from meshd.scheduler.jobs.identity import identity_of
from meshd.scheduler.jobs.job_ids import parse_id
from meshd.scheduler.jobs.outputs.folders import enclosing_folder
from meshd.scheduler.jobs.states import JOB_ROW, JobRow, JobStatus
from protocols.jobspec import JobSpec, OutputsOf, PlacementSpec, ShardSpec
from protocols.types import MINUTE, SECOND, JobId, NodeId
from sim.engine.requests import ClientRequest, RequestWatcher
from sim.world import World
from tests.scheduler.jobs.ring_worlds import ring

SPEC = JobSpec("small", "onnx", (ShardSpec(command=("x",)),), estimate_s=0.05)
"""A job of one short shard."""


@pytest.fixture(autouse=True)
def small_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(archive, "RECENT_JOBS_MAX", 2)
    monkeypatch.setattr(replicator, "ENDED_REPLICAS_MAX", 3)


def run(world: World, id: str = "", at: str = "a", **changes: object) -> JobId:
    job = world.submit(at, replace(SPEC, **changes), id=id)
    world.run_for(SECOND)
    return job


def push_out(world: World, at: str = "a", jobs: int = 3) -> None:
    """Run enough later jobs that the earlier ones leave the node's memory."""
    for _ in range(jobs):
        run(world, at=at)


def archived(world: World, at: str = "a") -> list[JobId]:
    return list(world.node(at).scheduler.archive.stubs.by_name)


def load(world: World, job: str) -> None:
    world.inject(world.host("a"), JobsWanted((JobId(job),)))
    world.run_for(SECOND // 10)


def is_stored(world: World, job: JobId, at: str = "a") -> bool:
    return JOB_ROW.prefix + job in world.host(at).rows


def restart(world: World) -> None:
    world.kill("a")
    world.start("a")
    world.run_for(SECOND)


@pytest.mark.parametrize("restarts", [False, True])
def test_an_archived_job_comes_back_whole(restarts: bool) -> None:
    world = ring("ab")
    job = run(world, "nightly")
    before = world.node("a").scheduler.find(job)
    push_out(world)
    if restarts:
        restart(world)
    scheduler = world.node("a").scheduler
    assert scheduler.find(job) is None
    load(world, "nightly")
    assert scheduler.catalogue.named(JobId("nightly")) == [before]
    assert scheduler.coordinator.log(job).lost_in == "archive"
    assert len(scheduler.coordinator.names()) <= 2


def test_a_restored_node_has_its_archive_and_inquires_about_the_jobs_that_can_be_retried() -> None:
    world = ring("ab")
    completed = run(world)
    cancelled = run(world, estimate_s=30.0)
    host = world.host("a")
    world.inject(host, JobCancelled(cancelled))
    push_out(world)
    assert archived(world)[:2] == [completed, cancelled]
    world.kill("a")
    host.disk.apply(list(declare_restored(host.rows, world.now, host.id).changes.items()))
    world.start("a")
    world.run_for(SECOND)
    assert completed in archived(world) and world.node("a").scheduler.find(cancelled)


def test_an_archived_job_leaves_neither_its_auction_nor_its_search_for_guardians() -> None:
    world = ring("ab")
    push_out(world, jobs=5)
    scheduler = world.node("a").scheduler
    assert scheduler.view().explanations == len(scheduler.view().jobs) == 2
    assert scheduler.replicator.next_deadline() is None


@pytest.mark.parametrize("letter", ["x", "\N{SATELLITE}"])
def test_a_stub_takes_less_than_a_kibibyte(letter: str) -> None:
    stubs = JobStubs()
    count = 350  # The tables have just grown.
    tracemalloc.start()
    try:
        for number in range(count):
            given = JobId(f"{number:040}")
            spec = replace(SPEC, name=str(number).ljust(128, letter), shards=SPEC.shards * 1_000)
            row = JobRow(spec, 2**60 + number, long_id=given, user=f"{number % 9:032}")
            stubs.add(identity_of(given, NodeId("a"), number), row)
        parse_id.cache_clear()
        size, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert size / count < 1_024


def test_a_full_archive_forgets_anonymous_jobs_first_and_keeps_their_results(monkeypatch) -> None:
    monkeypatch.setattr(archive, "ARCHIVED_JOBS_MAX", 2)
    world = ring("ab")
    named = run(world, "nightly")
    jobs = [JobId(f"{number:016x}") for number in range(4)]
    for job in jobs:
        world.inject(world.host("a"), JobSubmitted(job, msgspec.msgpack.encode(SPEC)))
        world.run_for(SECOND)
    assert archived(world) == [named, jobs[1]]
    assert not is_stored(world, jobs[0])
    assert world.node("a").scheduler.sink.results_of(jobs[0])
    assert world.recorder.notes["job-forgotten"] == 1


def test_jobs_of_workers_are_forgotten_before_older_jobs() -> None:
    world = ring("ab")
    first = run(world)
    spec = msgspec.msgpack.encode(replace(SPEC, piped=True))
    for job in map(JobId, ("w1", "w2", "w3")):
        world.inject(world.host("a"), JobSubmitted(job, spec))
        world.inject(world.host("a"), JobCancelled(job))
        world.run_for(SECOND)
    assert list(world.node("a").scheduler.coordinator.names()) == [first, "w3"]
    assert not archived(world) and not is_stored(world, JobId("w1"))


def test_a_job_is_forgotten_with_its_results_unless_it_has_outputs() -> None:
    world = ring("ab")
    host = world.host("a")
    host.config = dataclasses.replace(host.config, result_retention=Retention(age_ns=10 * SECOND))
    restart(world)
    publisher = run(world, publish="tiles")
    jobs = [run(world) for _ in range(3)]
    assert archived(world) == [publisher, jobs[0]]
    world.run_for(15 * SECOND)
    push_out(world, jobs=2)
    assert archived(world) == [publisher]
    assert not any(is_stored(world, job) for job in jobs)


def test_a_job_stays_in_memory_while_a_running_one_builds_on_it() -> None:
    world = ring("ab")
    first = run(world)
    second = run(world, reuse=first, shards=(ShardSpec(command=("y",)),), estimate_s=30.0)
    push_out(world)
    restart(world)
    assert archived(world) and first not in archived(world)
    world.inject(world.host("a"), JobCancelled(second))
    push_out(world)
    assert first in archived(world)


def test_a_damaged_record_is_reported_and_not_asked_for_again() -> None:
    world = ring("ab")
    job = run(world)
    push_out(world)
    world.host("a").rows[JOB_ROW.prefix + job] = b"\xc1"
    load(world, job)
    assert not world.node("a").scheduler.archive.lacks([job])
    assert world.recorder.notes["job-forgotten"] == 1


@pytest.mark.long
def test_a_restarted_leader_does_not_take_its_archived_jobs_over() -> None:
    world = ring("abc")
    job = run(world)
    push_out(world, jobs=2)
    restart(world)
    scheduler = world.node("a").scheduler
    assert scheduler.replicator.is_replicated(job) and archived(world) == [job]
    assert job not in scheduler.coordinator.names()


def ended_elsewhere(world: World) -> tuple[JobId, str]:
    """Run a job of "a" that another guardian takes over and ends, and return it and that node."""
    on_b = PlacementSpec(nodes=(world.host("b").id,))
    job = run(world, "nightly", estimate_s=40.0, placement=on_b, sink=world.host("c").id)
    world.run_for(2 * SECOND)
    world.kill("a")
    world.run_for(25 * SECOND)
    world.start("a")
    world.run_for(MINUTE)
    (leader,) = (name for name in "abc" if is_stored(world, job, name))
    assert leader != "a"
    return job, leader


@pytest.mark.long
def test_a_home_remembers_a_job_that_another_guardian_has_ended() -> None:
    world = ring("abc")
    job, _ = ended_elsewhere(world)
    scheduler = world.node("a").scheduler
    before = scheduler.find(job)
    push_out(world, jobs=5)
    assert not scheduler.replicator.is_replicated(job)
    load(world, "nightly")
    assert before and before.row.status is JobStatus.COMPLETED and scheduler.find(job) == before


@pytest.mark.long
@pytest.mark.parametrize("room", [1, 0])
def test_a_removal_deletes_the_archived_record_of_another_node(monkeypatch, room: int) -> None:
    world = ring("abc")
    job, leader = ended_elsewhere(world)
    push_out(world, leader, jobs=2)
    assert archived(world, leader) == [job]
    monkeypatch.setattr(archive, "DEFERRED_MESSAGES_MAX", room)
    world.inject(world.host("a"), JobForgotten(job, everywhere=True))
    world.run_for(SECOND)
    is_awaited = bool(world.node("a").scheduler.removals.awaited(job))
    assert is_stored(world, job, leader) == is_awaited == (room == 0)


# --- requests -------------------------------------------------------------------------------------


class Answered(RequestWatcher):
    answer = None

    def on_answer(self, answer) -> None:
        self.answer = answer


def ask(world: World, body):
    watcher = Answered()
    world.requests.ask(ClientRequest("a", body, "a request"), watcher)
    world.run_for(3 * SECOND)
    return watcher.answer


def submit(world: World, id: str, **changes: object):
    spec = msgspec.msgpack.encode(replace(SPEC, **changes))
    return ask(world, JobSubmission(id, spec, is_named=True))


def test_the_id_of_an_archived_job_does_not_run_again() -> None:
    world = ring("ab")
    job = run(world, "nightly")
    push_out(world)
    answer = submit(world, "nightly")
    assert (answer.job, answer.existing) == (job, True)
    push_out(world)
    assert submit(world, "nightly", name="other").code == "job-exists"


def test_results_without_a_record_keep_their_id_until_they_are_removed(monkeypatch) -> None:
    monkeypatch.setattr(archive, "ARCHIVED_JOBS_MAX", 0)
    world = ring("ab")
    run(world, "nightly")
    push_out(world)
    assert "are still here, but not its record" in submit(world, "nightly").message
    ask(world, JobDeletion("nightly"))
    assert not submit(world, "nightly").existing


@pytest.mark.long
def test_an_archived_job_can_be_reused_followed_and_removed() -> None:
    world = ring("ab")
    job = run(world, "cut", publish="tiles")
    scheduler = world.node("a").scheduler
    push_out(world)
    again = scheduler.find(submit(world, "again", publish="tiles", reuse="cut").job)
    assert again.row.status is JobStatus.COMPLETED and again.rows[0].reused
    push_out(world)
    assert job in archived(world)
    follower = scheduler.find(submit(world, "next", outputs_of=OutputsOf(JobId("cut"))).job)
    assert follower.row.status is JobStatus.COMPLETED
    push_out(world)
    assert job in archived(world)
    ask(world, JobDeletion("cut", outputs=True))
    files = (file.name for name in "ab" for file in world.node(name).files.view())
    assert not is_stored(world, job) and not any(job in name for name in files)


def test_a_retry_follows_the_latest_archived_attempt(monkeypatch) -> None:
    monkeypatch.setattr(ClientRequest, "caller", NODE_OWNER)  # The owner may abbreviate an id.
    world = ring("ab")
    job = run(world, "nightly", estimate_s=30.0)
    attempt = job
    for number in (2, 3):
        world.inject(world.host("a"), JobCancelled(attempt))
        push_out(world, jobs=4)
        assert attempt in archived(world)
        attempt = ask(world, JobRetry("night")).job
        assert attempt == f"{job}~{number}"


def test_an_earlier_attempt_never_stands_in_for_an_archived_one() -> None:
    world = ring("ab")
    job = run(world, "nightly", estimate_s=30.0)
    world.inject(world.host("a"), JobCancelled(job))
    second = ask(world, JobRetry("nightly")).job
    world.inject(world.host("a"), JobCancelled(second))
    run(world)
    assert archived(world) == [job]
    load(world, "nightly")
    run(world)
    assert world.node("a").scheduler.catalogue.latest_attempt(job).job == second


def test_the_removal_of_all_ended_jobs_empties_the_archive() -> None:
    world = ring("ab")
    run(world, sink=world.host("b").id)
    push_out(world)
    assert len(ask(world, JobDeletion(None)).jobs) == 4
    assert not any(key.startswith(JOB_ROW.prefix) for key in world.host("a").rows)
    assert not archived(world) and not world.node("b").scheduler.sink.rows


def test_a_job_with_a_damaged_shard_row_does_not_come_back_without_that_shard() -> None:
    world = ring("ab")
    job = run(world)
    push_out(world)
    _, shard_key = world.node("a").scheduler.archive.keys_of(job)
    world.host("a").disk.apply([(shard_key, b"")])
    load(world, job)
    assert world.node("a").scheduler.find(job) is None
    assert world.recorder.notes["job-forgotten"] == 1


def test_the_folder_of_an_archived_job_stays_reserved() -> None:
    world = ring("ab")
    job = run(world, publish="tiles")
    push_out(world)
    scheduler = world.node("a").scheduler
    assert job in archived(world)
    assert enclosing_folder(f"tiles/{job}/shard-0", scheduler) == f"tiles/{job}"
    assert enclosing_folder(f"maps/{job}/shard-0", scheduler) == ""
