"""A restored node learns the true state of its jobs, also among strangers and under faults."""

from dataclasses import replace as copy_with
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from meshd.core import JobCancelled, JobRetried
from meshd.core.job_requests import JobDeletion
from meshd.scheduler.jobs.guardian.replicator import GUARD_ROW
from meshd.scheduler.jobs.recovery_state import HOLDERS_ROW, SOURCES_MAX
from meshd.scheduler.jobs.replicated_rows import end_row
from meshd.scheduler.jobs.states import JOB_ROW, JobStatus, encode_job_row
from meshd.scheduler.recovery import recovery
from meshd.scheduler.recovery.answers import find_jobs, read_record
from protocols.features import NODE_FEATURES, OLDEST_PEER
from protocols.guard import Row
from protocols.jobspec import JobSpec, PlacementSpec, ShardSpec
from protocols.recovery import (
    SOUGHT_AT_ONCE_MAX,
    FindJobs,
    FoundAttempt,
    JobsFound,
    ReadRecord,
    RecordPage,
)
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND
from sim.engine.requests import ClientRequest, RequestWatcher
from tests.scheduler.jobs.guarded_jobs import full_mesh
from tests.scheduler.recovery.restored_worlds import restore, tell
from tests.sim import lattice_worlds
from tests.sim.sample_worlds import planned

pytestmark = pytest.mark.long

JOB = "job-1"


def begin(world, home="a", sink="c", **keys):
    """Submit a job, and return a backup of its home from while it runs."""
    keys = {"estimate_s": 5.0, "sink": world.host(sink).id, **keys}
    assert world.submit(home, JobSpec("test", "onnx", (ShardSpec(),), **keys)) == JOB
    world.run_for(2 * SECOND)
    return dict(world.host(home).rows)


def shown(world, name="a"):
    view = world.node(name).scheduler.catalogue.latest_attempt(JOB)
    return view.job, view.row.status


def restore_alone(world, backup):
    """Restore a where no real answer reaches it."""
    world.partition("a")
    restore(world, backup)
    world.run_for(SECOND)


def claim(world, name, row, attempt=JOB):
    tell(world, name, JobsFound((JOB,), (FoundAttempt(JOB, attempt, row.deadline),)))


def ended(row, **keys):
    rows = {"job/0": encode_job_row(row), **end_row(replace(row, status=JobStatus.CANCELLED))}
    return RecordPage(JOB, 0, "ended", rows=tuple(Row(*each) for each in rows.items()), **keys)


def confined(sink="c"):
    """Run a job that only a, c and e may guard. The nodes b and d have another operator."""
    world = full_mesh("abcde", operators=2)
    operator = world.node("a").trust.operator_of(world.host("a").id)
    backup = begin(world, sink=sink, placement=PlacementSpec(operator=operator))
    return world, backup, world.job(JOB).row


def test_another_operator_cannot_read_a_job_that_it_does_not_guard():
    world, _, row = confined()
    world.run_for(10 * SECOND)
    guardian = world.node("a").scheduler
    for asker in (world.host("c").id, world.host("b").id, "nobody"):
        page = read_record(guardian, asker, ReadRecord(JOB, row.deadline, 0))
        found = find_jobs(guardian, asker, FindJobs((JOB,))).found
        assert bool(page.rows) == bool(found) == (asker == world.host("c").id)


@pytest.mark.parametrize("sink", "bc")
@pytest.mark.parametrize("attempt", [JOB, f"{JOB}~32"])
def test_another_operator_is_not_believed_about_a_confined_job(attempt, sink):
    world, backup, row = confined(sink)
    restore_alone(world, backup)
    claim(world, "b", row, attempt)
    for page in (RecordPage(JOB, 0, "led"), ended(row)):
        tell(world, "b", page)
        assert shown(world) == (JOB, "unknown")


def test_a_confined_job_is_recovered_from_its_own_operator():
    world, backup, _ = confined()
    world.run_for(10 * SECOND)
    restore(world, backup)
    world.run_for(20 * SECOND)
    assert shown(world) == (JOB, "completed")


def waiting():
    """Return a world in which a waits for answers, and the row of its job."""
    world = full_mesh("abc")
    backup = begin(world)
    row = world.job(JOB).row
    restore_alone(world, backup)
    return world, row


@pytest.mark.parametrize("other", [{"submitted_at": 1}, {"home": "elsewhere"}])
def test_the_end_of_another_submission_is_refused(other):
    world, row = waiting()
    tell(world, "b", ended(replace(row, **other)))
    assert shown(world) == (JOB, "unknown")


def test_a_record_with_too_many_pages_is_not_adopted_in_part(monkeypatch):
    monkeypatch.setattr(recovery, "SPLIT_PARTS_MAX", 0)
    world, row = waiting()
    tell(world, "b", ended(row, is_last=False))
    assert shown(world) == (JOB, "unknown")


def test_a_deposed_leader_does_not_hide_a_later_attempt():
    world, row = waiting()
    tell(world, "b", RecordPage(JOB, 0, "led"))
    claim(world, "c", row, f"{JOB}~2")
    assert shown(world) == (f"{JOB}~2", "unknown")


def test_named_guardians_are_bounded_and_do_not_displace_the_node_that_answers():
    world, _ = waiting()
    for number in range(2 * SOURCES_MAX):
        tell(world, "b", RecordPage(JOB, 0, "guarded", (f"former-{number}",)))
    sources = world.node("a").recovery._inquiries[JOB].sources
    assert len(sources) == SOURCES_MAX
    assert world.host("b").id in sources


def test_a_node_that_starts_long_after_its_restore_still_finds_a_later_attempt(monkeypatch):
    monkeypatch.setattr(recovery, "SEARCH_NS", 2 * MINUTE)
    world = full_mesh("abc")
    begin(world)
    world.inject(world.host("a"), JobCancelled(JOB))
    world.run_for(2 * SECOND)
    backup = dict(world.host("a").rows)
    world.inject(world.host("a"), JobRetried(JOB))
    world.run_for(10 * SECOND)
    world.partition("a")
    restore(world, backup, ago_ns=3 * MINUTE)
    world.run_for(10 * SECOND)
    world.heal()
    world.run_for(40 * SECOND)
    assert shown(world) == (f"{JOB}~2", "completed")


def test_the_end_arrives_at_the_first_contact_after_a_gap():
    world = planned((0, 1, 0, 400), (0, 2, 0, 400), (1, 2, 0, 1_000), (0, 1, 900, 920))
    world.run_for(10 * SECOND)
    backup = begin(world, "n0", "n1", deadline_s=60.0)
    assert world.node("n1").scheduler.replicator.find(JOB)
    world.run_for(400 * SECOND)
    restore(world, backup, "n0")
    world.run_for(480 * SECOND)
    assert shown(world, "n0") == (JOB, "unknown")
    world.run_for(30 * SECOND)
    assert shown(world, "n0") == (JOB, "completed")


@pytest.mark.parametrize("offset_ns", [-10 * MINUTE, 30 * 24 * HOUR])
def test_a_restore_under_a_wrong_clock_finds_the_end_once_the_clock_is_right(offset_ns):
    world = full_mesh("abc")
    backup = begin(world)
    world.run_for(10 * SECOND)
    world.set_clock(world.host("a"), offset_ns)
    restore(world, backup)
    world.run_for(20 * SECOND)
    assert shown(world)[1] in ("unknown", "completed")
    world.set_clock(world.host("a"), 0)
    world.run_for(90 * SECOND)
    assert shown(world) == (JOB, "completed")


@pytest.mark.extended
def test_a_job_is_recovered_in_a_lattice():
    world = lattice_worlds.mesh(code=lattice_worlds.RING)
    home, sink, *_ = world.hosts
    world.run_for(5 * SECOND)
    backup = begin(world, home, sink)
    world.run_for(10 * SECOND)
    restore(world, backup, home)
    world.run_for(15 * SECOND)
    assert shown(world, home) == (JOB, "completed")


def test_more_jobs_than_one_question_holds_are_recovered():
    world = full_mesh("abc")
    spec = JobSpec("test", "onnx", (ShardSpec(),), estimate_s=100.0)
    jobs = [world.submit("a", spec) for _ in range(SOUGHT_AT_ONCE_MAX + 1)]
    world.run_for(SECOND)
    backup = dict(world.host("a").rows)
    for job in jobs:
        world.inject(world.host("a"), JobCancelled(job))
        world.run_for(MILLISECOND)
    world.run_for(3 * SECOND)
    restore(world, backup)
    world.run_for(15 * SECOND)
    assert {world.node("a").scheduler.find(job).row.status for job in jobs} == {"cancelled"}


def test_guardians_that_were_rolled_back_are_asked_only_after_their_upgrade():
    def run_with(features):
        for name in "bc":
            world.kill(name)
            world.host(name).config = copy_with(world.host(name).config, features=features)
            world.restart(name)
        world.run_for(20 * SECOND)

    world = full_mesh("abc")
    backup = begin(world)
    world.run_for(10 * SECOND)
    run_with(tuple(each for each in NODE_FEATURES if each != OLDEST_PEER))
    restore(world, backup)
    world.run_for(20 * SECOND)
    assert shown(world) == (JOB, "unknown")
    run_with(NODE_FEATURES)
    assert shown(world) == (JOB, "completed")


def test_a_publication_in_doubt_is_settled_after_its_maker_is_restored():
    world = full_mesh("abc")
    begin(world, publish="p", placement=PlacementSpec(nodes=(world.host("b").id,)))
    maker = world.host("b")
    world.run_while(
        lambda: not any(key.startswith("file/") for key in maker.rows), world.now + MINUTE
    )
    backup = dict(maker.rows)
    assert any(key.startswith("publication/") for key in backup)
    world.run_for(10 * SECOND)
    restore(world, backup, "b")
    world.run_for(MINUTE)
    assert world.node("b").files.count == 1
    assert not world.node("b").publications.view()


def remove(world, job=JOB, **flags):
    watcher = Mock(RequestWatcher, wraps=RequestWatcher())
    world.requests.ask(ClientRequest("a", JobDeletion(job, **flags), "a removal"), watcher)
    world.run_for(8 * SECOND)
    return watcher.on_answer.call_args.args[0]


def cancelled_job():
    """Return a world with a cancelled job, and its home's backups by the status they show."""
    world = full_mesh("abc")
    running = begin(world, estimate_s=40.0)
    world.inject(world.host("a"), JobCancelled(JOB))
    world.run_for(2 * SECOND)
    return world, {"running": running, "cancelled": dict(world.host("a").rows)}


@pytest.mark.parametrize("status", ["running", "cancelled"])
def test_a_removal_spares_a_retry_that_the_backup_lacks(status):
    world, backups = cancelled_job()
    world.inject(world.host("a"), JobRetried(JOB))
    world.run_for(2 * SECOND)
    restore_alone(world, backups[status])
    assert remove(world, None).jobs == ()
    assert remove(world).code == "still-running"
    world.heal()
    world.run_for(2 * MINUTE)
    assert shown(world) == (f"{JOB}~2", "completed")
    assert len(remove(world).jobs) == 1


@pytest.mark.parametrize("status", ["running", "cancelled"])
def test_a_removal_just_after_a_restore_waits_for_the_answers(status):
    world, backups = cancelled_job()
    restore(world, backups[status])
    assert len(remove(world).jobs) == 1


def test_a_forced_removal_needs_no_answers():
    world, _ = waiting()
    assert len(remove(world, force=True).jobs) == 1


def holders(world):
    """Return the names of the nodes that have any row of the job's record or of its recovery."""
    prefixes = tuple(kind.prefix + JOB for kind in (JOB_ROW, GUARD_ROW, HOLDERS_ROW))
    hosts = world.hosts.values()
    return [host.name for host in hosts if any(key.startswith(prefixes) for key in host.rows)]


def completed_after_backup(*, names_guardians):
    """Return a world with a completed job, and a backup of its home from while it ran."""
    world = full_mesh("abc")
    if not names_guardians:
        world.partition("a")
    backup = begin(world, sink="a", estimate_s=20.0)
    world.heal()
    world.run_for(40 * SECOND)
    assert shown(world) == (JOB, "completed") and holders(world) == ["a", "b", "c"]
    return world, backup


@pytest.mark.parametrize("names_guardians", [True, False])
def test_a_removal_reaches_the_guardians_of_a_recovered_job_after_a_restart(names_guardians):
    world, backup = completed_after_backup(names_guardians=names_guardians)
    restore(world, backup)
    world.run_for(8 * SECOND)
    world.kill("a")
    world.restart("a")
    assert not remove(world).jobs[0].record_may_remain
    assert holders(world) == []


def test_a_forced_removal_reaches_the_guardians_of_the_backup_when_they_return():
    world, backup = completed_after_backup(names_guardians=True)
    restore_alone(world, backup)
    assert len(remove(world, force=True).jobs[0].pending) == 2
    world.heal()
    world.run_for(MINUTE)
    assert holders(world) == []


def test_a_removal_says_that_it_may_have_missed_guardians_from_after_the_backup():
    world, backup = completed_after_backup(names_guardians=False)
    restore_alone(world, backup)
    assert remove(world).jobs[0].record_may_remain is True
