"""Tests of what the acceptance of a job promises, and of strict submissions."""

import pytest
from msgspec.structs import replace

from meshd.core import JobCancelled, JobRetried, Persist
from meshd.scheduler.jobs.guardian import departed, incarnation
from meshd.scheduler.jobs.guardian.acceptance import Durability
from meshd.scheduler.jobs.guardian.incarnation import GuardianMemory
from meshd.scheduler.jobs.guardian.replica import LAPSE_NS
from meshd.scheduler.jobs.guardian.replicator import MESSAGE_LIFETIME_NS
from meshd.scheduler.jobs.states import JOB_ROW, JobStatus
from meshd.scheduler.replication.raft import ELECTION_TIMEOUT_NS, LEARNER_NS
from protocols.guard import RequestVote
from protocols.jobspec import ShardSpec
from protocols.types import MILLISECOND, MINUTE, SECOND, JobId
from sim.engine.disk_loss import raft_state_in
from sim.engine.modelled_shards import expected_outputs
from tests.scheduler.jobs.guarded_jobs import (
    answers,
    full_mesh,
    guardians_at,
    seed_guardians,
    spec_of,
    status_at,
    submit,
)


def durability(world, job):
    return world.node("a").scheduler.catalogue.durability(job)


@pytest.mark.parametrize(
    ("names", "guardians", "disks", "wanted", "is_safe"),
    [
        ("a", 0, 1, 1, True),
        ("a", 3, 1, 3, False),
        ("ab", 0, 1, 2, False),
        ("ab", 1, 1, 1, True),
        ("abc", 0, 3, 3, True),
        ("abc", 5, 3, 5, True),
        ("abc", 7, 3, 7, False),
    ],
)
def test_a_job_is_durable_with_a_majority_of_the_guardians_that_it_should_have(
    names, guardians, disks, wanted, is_safe
):
    world = full_mesh(names)
    job = submit(world, "a", "x", spec_of(world, "a", guardians=guardians))
    world.run_for(SECOND)
    assert durability(world, job) == Durability(disks, wanted)
    assert durability(world, job).is_safe == is_safe


@pytest.mark.long
def test_a_clock_jump_does_not_let_an_acceptance_overtake_the_commit_of_its_job():
    commit_ns = 80 * MILLISECOND
    world = full_mesh()
    seed_guardians(world)
    told = answers(world)
    world._commit_ns = commit_ns
    job = submit(world, "a", "x", spec_of(world, "b"))
    world.run_for(MILLISECOND)
    world.set_clock(world.host("a"), MINUTE)
    world.run_for(commit_ns // 2)
    assert not told and JOB_ROW.prefix + job not in world.host("a").rows
    world.run_for(3 * commit_ns)
    assert told == [("a", "accepted", "")]


@pytest.mark.long
def test_a_retransmission_does_not_count_disks_that_have_yet_to_commit_the_job():
    world = full_mesh()
    seed_guardians(world)
    world._commit_ns = 3 * SECOND
    job = submit(world, "a", "x", spec_of(world, "b"))
    for _ in range(120):
        world.run_for(100 * MILLISECOND)
        stored = [raft_state_in(host.rows, job).held.version for host in world.hosts.values()]
        assert stored[0] or not status_at(world, "b", job)
        assert all(stored) or not durability(world, job).is_safe
    assert durability(world, job).is_safe


@pytest.mark.long
def test_no_follower_gets_a_state_that_its_leader_has_yet_to_store():
    """The first reply to one state starts the next, which the second reply then asks for."""
    world = full_mesh()
    seed_guardians(world)
    world._commit_ns = 200 * MILLISECOND
    shards = tuple(ShardSpec(command=(str(number),)) for number in range(24))
    job = submit(world, "a", "x", replace(spec_of(world, "b", estimate_s=0.3), shards=shards))
    for _ in range(1_000):
        world.run_for(20 * MILLISECOND)
        stored = raft_state_in(world.host("a").rows, job).held
        replicas = [world.node(name).scheduler.replicator.replicas.get(job) for name in "bc"]
        assert all(each.raft.hard_state.held <= stored for each in replicas if each)
    assert status_at(world, "a", job) is JobStatus.COMPLETED


def job_that_c_has_missed(world, strict_s=0):
    """Let a and b commit a job of which c is a member, although c is cut off."""
    seed_guardians(world)
    world.partition(["c"])
    job = submit(world, "a", "x", spec_of(world, "b"), strict_s)
    world.run_for(8 * SECOND)
    assert len(world.node("b").scheduler.replicator.replicas[job].raft.hard_state.members) == 3
    return job


@pytest.mark.long
def test_a_member_that_has_nothing_is_not_listed_until_it_has_the_job():
    world = full_mesh()
    told = answers(world)
    job = job_that_c_has_missed(world)
    assert told == [("a", "accepted", "")] * 2
    assert guardians_at(world, "a", job) == guardians_at(world, "b", job) == ["a", "b"]
    assert durability(world, job) == Durability(2, 3, is_settled=False)
    world.heal()
    world.run_for(11 * SECOND)
    assert [guardians_at(world, name, job) for name in "abc"] == [["a", "b", "c"]] * 3
    assert durability(world, job).is_safe


@pytest.mark.long
def test_a_guardian_that_has_missed_the_job_elects_the_survivor():
    world = full_mesh()
    job = job_that_c_has_missed(world)
    world.destroy("a")
    world.heal()
    world.run_for(MINUTE + 30 * SECOND)
    assert status_at(world, "b", job) is JobStatus.COMPLETED


@pytest.mark.long
def test_a_learner_that_missed_its_promotion_and_gave_up_elects_the_survivor():
    world = full_mesh()
    world.partition(["b"])
    job = submit(world, "a", "x", spec_of(world, "b", estimate_s=60.0))
    world.run_for(200 * MILLISECOND)
    world.heal()
    world.partition(["c"])
    world.run_for(2 * SECOND)
    assert guardians_at(world, "b", job) == ["a", "b", "c"]
    world.destroy("a")
    world.run_for(2 * ELECTION_TIMEOUT_NS + LEARNER_NS)
    assert status_at(world, "c", job) is None
    world.kill("c")
    world.restart("c")
    world.heal()
    world.run_for(2 * MINUTE)
    assert status_at(world, "b", job) is JobStatus.COMPLETED


def wipe(world, job, backup):
    world.wipe("c")
    world.restart("c")
    world.connect("c", "b")


def restore_backup(world, job, backup):
    world.kill("c")
    world.host("c").disk.rows = backup
    world.host("c").waived |= {"sequence", "jobs", "results", "custody"}
    world.restart("c")


def evict(world, job, backup):
    world.execute(world.host("c"), world.node("c").scheduler.replicator._forget(job))


@pytest.mark.long
@pytest.mark.parametrize("forget", [wipe, restore_backup, evict])
def test_a_guardian_that_has_lost_a_commit_does_not_elect_one_that_lacks_it(forget):
    """Only a and c know of the cancellation. If c voted for b, the job would complete instead."""
    world = full_mesh()
    seed_guardians(world)
    backup = dict(world.host("c").rows)
    job = submit(world, "a", "x", spec_of(world, "b", estimate_s=5.0))
    world.run_for(SECOND)
    world.partition(["b"])
    world.inject(world.host("a"), JobCancelled(job))
    world.run_for(3 * SECOND)
    assert status_at(world, "a", job) is JobStatus.CANCELLED
    world.kill("a")
    world.run_for(MESSAGE_LIFETIME_NS)  # No relay still holds the cancellation for b.
    forget(world, job, backup)
    world.heal()
    world.run_for(40 * SECOND)
    assert world.host("c").id in {each.node for each in world.node("b").neighbours.view()}
    assert status_at(world, "b", job) is JobStatus.RUNNING
    assert not world.recorder.jobs[job].reports["taken-over"]
    world.restart("a")
    world.run_for(30 * SECOND)
    assert status_at(world, "b", job) is JobStatus.CANCELLED


def test_too_many_evictions_end_an_incarnation(monkeypatch):
    monkeypatch.setattr(incarnation, "EVICTIONS_MAX", 1)
    memory = GuardianMemory(7)

    def proves(job):
        return memory.proves_absence(RequestVote(JobId(job), 2, 1, 1, True, 9, incarnation=7))

    memory.on_evicted(JobId("one"))
    assert (proves("one"), proves("other")) == (False, True)
    memory.on_evicted(JobId("two"))
    assert (proves("one"), proves("other")) == (False, False)


@pytest.mark.long
def test_a_strict_job_starts_only_when_its_guardians_have_it():
    world = full_mesh()
    told = answers(world)
    world.partition(["a"])
    job = submit(world, "a", "x", spec_of(world, "a", estimate_s=1.0), strict_s=60)
    world.run_for(15 * SECOND)
    assert not told and not world.recorder.jobs[job].reports["offered"]
    world.heal()
    while not told:
        world.run_for(10 * MILLISECOND)
    assert told == [("a", "accepted", "")] and durability(world, job) == Durability(3, 3)
    world.run_for(5 * SECOND)
    assert status_at(world, "a", job) is JobStatus.COMPLETED


def test_a_withdrawn_job_never_runs_and_leaves_its_id_free():
    world = full_mesh()
    told = answers(world)
    world.partition(["a"])
    spec = spec_of(world, "a", estimate_s=1.0)
    withdrawn = submit(world, "a", "x", spec, strict_s=5)
    world.run_for(6 * SECOND)
    assert told == [("a", "refused", "withdrawn")]
    world.heal()
    world.run_for(10 * SECOND)
    submit(world, "a", "x", spec, strict_s=30)
    world.run_for(20 * SECOND)
    (view,) = world.node("a").scheduler.catalogue.named(JobId("x"))
    assert view.row.status is JobStatus.COMPLETED
    assert not world.recorder.jobs[withdrawn].reports["offered"]


def test_a_withdrawal_without_a_quorum_is_not_reported_until_it_commits():
    world = full_mesh()
    seed_guardians(world)
    told = answers(world)
    world.partition(["a"])
    job = submit(world, "a", "x", spec_of(world, "a"), strict_s=2)
    world.run_for(10 * SECOND)
    assert not told and world.node("a").scheduler.catalogue.is_undecided(job)
    world.heal()
    world.run_for(20 * SECOND)
    assert told == [("a", "refused", "withdrawn")]
    assert not world.recorder.jobs[job].reports["offered"]


@pytest.mark.long
@pytest.mark.parametrize("sink", ["a", "c"])
def test_a_sink_that_returns_with_an_empty_disk_gets_all_results_again(sink):
    world = full_mesh()
    shards = tuple(ShardSpec(command=(str(number),)) for number in range(9))
    spec = replace(spec_of(world, sink, estimate_s=3.0), shards=shards)
    job = submit(world, "a", "x", spec)
    world.run_for(4 * SECOND)
    assert len(world.node(sink).scheduler.sink.results_of(job)) == 3
    world.wipe(sink)
    world.restart(sink)
    world.connect(sink, "b")
    world.run_for(MINUTE)
    assert status_at(world, "b", job) is JobStatus.COMPLETED
    stored = [world.node(sink).scheduler.sink.result(job, shard) for shard in range(9)]
    assert stored == expected_outputs(spec)


@pytest.mark.long
def test_a_wiped_guardian_does_not_help_a_deposed_leader_to_commit():
    world = full_mesh()
    job = submit(world, "a", "x", spec_of(world, "a", estimate_s=15.0))
    world.run_for(SECOND)
    world.partition(["a"])
    world.run_for(12 * SECOND)
    for name in "bc":
        world.inject(world.host(name), JobCancelled(job))
    world.run_for(SECOND)
    assert status_at(world, "c", job) is JobStatus.CANCELLED
    world.kill("c")
    world.wipe("b")
    world.restart("b")
    world.heal()
    world.connect("b", "a")
    world.run_for(20 * SECOND)
    assert status_at(world, "a", job) is JobStatus.RUNNING
    assert guardians_at(world, "a", job) == ["a", "c"]
    world.restart("c")
    world.run_for(40 * SECOND)
    assert [status_at(world, name, job) for name in "ac"] == [JobStatus.CANCELLED] * 2


@pytest.mark.long
def test_a_wiped_guardian_gets_the_job_again_and_outlives_the_leader():
    world = full_mesh()
    job = submit(world, "a", "x", spec_of(world, "c", estimate_s=30.0))
    world.run_for(SECOND)
    world.wipe("b")
    world.restart("b")
    world.connect("b", "c")
    world.run_for(15 * SECOND)
    assert guardians_at(world, "b", job) == ["a", "b", "c"]
    world.destroy("a")
    world.run_for(MINUTE)
    assert status_at(world, "b", job) is JobStatus.COMPLETED


def undecided_job(world, **changes):
    """Submit a strict job that a can neither replicate nor withdraw."""
    seed_guardians(world)
    world.partition(["a"])
    job = submit(world, "a", "x", spec_of(world, "a", **changes), strict_s=2)
    world.run_for(3 * SECOND)
    return job


def test_a_restart_does_not_start_a_job_that_is_being_withdrawn():
    world = full_mesh()
    job = job_that_c_has_missed(world, strict_s=10)
    world.kill("b")
    world.run_for(3 * SECOND)
    world.kill("a")
    world.restart("a")
    world.run_for(10 * SECOND)
    world.restart("b")
    world.run_for(20 * SECOND)
    assert world.node("a").scheduler.find(job).row.code == "withdrawn"
    assert not world.recorder.jobs[job].reports["offered"]


@pytest.mark.long
def test_a_withdrawal_that_has_lapsed_is_no_longer_awaited():
    world = full_mesh()
    job = undecided_job(world, deadline_s=10.0)
    world.run_for(10 * SECOND + LAPSE_NS)
    assert status_at(world, "a", job) is JobStatus.UNKNOWN
    assert not world.node("a").scheduler.catalogue.is_undecided(job)


def test_a_strict_job_is_withdrawn_at_its_deadline_and_cannot_be_retried():
    world = full_mesh("a")
    told = answers(world)
    job = submit(world, "a", "x", spec_of(world, "a", guardians=3, deadline_s=2.0), strict_s=30)
    world.run_for(3 * SECOND)
    world.inject(world.host("a"), JobRetried(job))
    world.run_for(SECOND)
    assert told == [("a", "refused", "withdrawn")]


@pytest.mark.long
def test_an_origin_that_was_replaced_as_a_guardian_does_not_start_its_job_again():
    world = full_mesh("abcd")
    told = answers(world)
    spec = spec_of(world, "b", estimate_s=100.0, deadline_s=150.0)
    job = submit(world, "a", "x", spec)
    world.run_for(SECOND)
    world.partition(["a"])
    world.run_for(MINUTE)
    world.heal()
    world.run_for(20 * SECOND)
    world.partition(["a"])  # It would otherwise get the record back when the job has ended.
    world.run_for(80 * SECOND + LAPSE_NS)
    world.kill("a")
    world.restart("a")
    world.run_for(SECOND)
    assert status_at(world, "a", job) is None
    submit(world, "a", "x", spec)
    world.run_for(SECOND)
    assert told == [("a", "accepted", ""), ("a", "refused", "job-exists")]


def test_a_node_forgets_the_oldest_of_too_many_departed_jobs(monkeypatch):
    monkeypatch.setattr(departed, "DEPARTED_MAX", 1)
    jobs = departed.DepartedJobs()
    jobs.add(JobId("old"), 1)
    assert jobs.add(JobId("new"), 2)[-1] == Persist("departed/old", None)
    assert list(jobs.jobs) == ["new"]
