"""Only a removal deletes results: an origin takes back the standing jobs that it has lost."""

import pytest
from msgspec import msgpack

from meshd.core import StandingJobRemoved, StandingJobStopped, StandingJobWanted
from meshd.scheduler.standing import ended_jobs, member, origin
from meshd.scheduler.standing.ended_jobs import EndedJobs
from protocols.types import MINUTE, SECOND
from sim.invariants.invariant import Violation
from sim.scenario.actions import Backup, RestoreBackup
from tests.scheduler.standing.standing_worlds import (
    GROUND,
    SATELLITE,
    assert_pins_match,
    files,
    job,
    passes,
    publish,
    running,
    start,
    state,
    until,
)
from tests.sim.sample_worlds import cabled


def wipe(world, name: str = GROUND) -> None:
    world.wipe(name)
    world.restart(name)


@pytest.mark.parametrize("loss", ["wiped", "restored"])
def test_an_origin_that_has_lost_a_job_gets_its_results_and_its_program(loss: str) -> None:
    world = passes()
    world.injector.table[Backup](Backup(nodes=GROUND))
    start(world)
    until(world, 20)
    order = job(world).row.order
    publish(world, "images/a", "images/b")
    if loss == "wiped":
        world.wipe(GROUND)
    else:
        world.injector.table[RestoreBackup](RestoreBackup(nodes=GROUND))
    world.restart(GROUND)
    until(world, 107)
    assert files(world) == ["images/a", "images/b"] and state(world) == "running"
    assert job(world).row.order == order
    assert world.host(GROUND).blobs.size(order.spec.model) is not None
    assert_pins_match(world)


def test_an_idle_job_is_taken_back_at_the_next_pass_and_can_be_stopped() -> None:
    world = running()
    wipe(world)
    until(world, 107)
    world.inject(world.host(GROUND), StandingJobStopped("filter"))
    until(world, 108)
    assert job(world).has_ended and not world.node(SATELLITE).standing_member.view()


def test_an_idle_job_is_reported_to_a_silent_origin(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(member, "RETURN_NS", 600 * MINUTE)
    monkeypatch.setattr(member, "REMINDER_NS", 30 * MINUTE)
    world = running()
    wipe(world)
    until(world, 107)
    assert state(world) == "running"


def test_a_job_whose_name_has_been_reused_comes_back_under_another() -> None:
    world = running()
    tag = job(world).row.order.job.partition("@")[2]
    publish(world, "images/a")
    world.run_for(MINUTE)
    wipe(world)
    world.run_for(2 * MINUTE)
    start(world)
    until(world, 107)
    (result,) = world.node(GROUND).standing.jobs[f"filter-{tag}"].results.values()
    assert result.outcome.file == "images/a" and files(world) == []


def test_a_node_that_was_added_after_the_backup_is_taken_back() -> None:
    world = cabled("ab", "ac")
    start(world, "a", "b")
    world.injector.table[Backup](Backup(nodes="a"))
    spec = msgpack.encode(job(world, "a").row.order.spec)
    added = StandingJobWanted("filter", spec, "images/*", (world.host("c").id,), replaces=True)
    world.inject(world.host("a"), added)
    world.run_for(5 * SECOND)
    world.injector.table[RestoreBackup](RestoreBackup(nodes="a"))
    publish(world, "images/a", on="c")
    world.restart("a")
    world.run_for(MINUTE)
    assert files(world, "a") == ["images/a"]


def test_a_job_whose_row_is_lost_keeps_the_results_that_were_collected() -> None:
    world = running()
    publish(world, "images/a")
    until(world, 107)
    world.kill(GROUND)
    del world.host(GROUND).rows["standing-job/filter"]
    world.restart(GROUND)
    publish(world, "images/b")
    until(world, 203)
    assert files(world) == ["images/a", "images/b"]


def test_results_wait_while_the_origin_has_no_room_for_the_job(monkeypatch) -> None:
    world = running()
    publish(world, "images/a")
    wipe(world)
    monkeypatch.setattr(origin, "STANDING_JOBS_MAX", 0)
    until(world, 120)
    assert not world.node(GROUND).standing.jobs
    monkeypatch.undo()
    until(world, 203)
    assert files(world) == ["images/a"]


def test_a_removal_that_a_member_has_missed_reaches_it_after_a_restart() -> None:
    world = running()
    publish(world, "images/a")
    world.inject(world.host(GROUND), StandingJobStopped("filter"))
    world.inject(world.host(GROUND), StandingJobRemoved("filter"))
    world.run_for(SECOND)
    world.kill(GROUND)
    world.restart(GROUND)
    until(world, 107)
    assert not world.node(SATELLITE).standing_member.view()
    assert not world.node(GROUND).standing.jobs


def test_the_invariant_notices_a_lost_job_that_is_discarded(monkeypatch) -> None:
    monkeypatch.setattr(EndedJobs, "is_removed", lambda self, job: True)
    world = running()
    publish(world, "images/a")
    wipe(world)
    with pytest.raises(Violation, match="only a removal discards"):
        until(world, 107)


def test_the_oldest_tombstone_is_evicted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ended_jobs, "ENDED_JOBS_MAX", 2)
    ended = EndedJobs()
    rows = {}
    for at, name in enumerate("cba"):
        rows |= {row.key: row.value for row in ended.add(name, at, is_removed=True)}
    ended.restore((key, value) for key, value in rows.items() if value)
    assert [name for name in "abc" if ended.is_removed(name)] == ["a", "b"]
