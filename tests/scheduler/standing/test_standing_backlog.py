"""A standing job that can take no more files has them refused, and keeps all that it has."""

import pytest

from meshd.core import FileRemoved, JobForgotten, RecordsLoaded
from meshd.scheduler.jobs.sink import sink
from meshd.scheduler.standing import member, tasks
from protocols.certificate import Revocations
from protocols.jobspec import JobSpec, PlacementSpec, ShardSpec
from protocols.types import HOUR, MINUTE, SECOND
from sim.world import World
from tests.scheduler.standing.standing_orders import ordered
from tests.scheduler.standing.standing_worlds import (
    GROUND,
    SATELLITE,
    assert_pins_match,
    files,
    passes,
    publish,
    results,
    running,
    start,
    until,
)
from tests.sim.operator_statements import ONE, operator_says, serial_of
from tests.sim.sample_worlds import cabled


def published(world: World, on: str = SATELLITE) -> list[str]:
    return [file.name for file in world.node(on).files.view()]


def test_a_full_backlog_refuses_only_the_new_files_that_match(monkeypatch) -> None:
    monkeypatch.setattr(tasks, "BACKLOG_MAX", 2)
    world = running()
    publish(world, "images/a", "images/b", "images/c", "notes/d")
    assert published(world) == ["images/a", "images/b", "notes/d"]
    own = world.node(SATELLITE).files
    first = own.view()[0]
    assert own.refusal(first.name, first.size, first.cid) == ""
    assert own.refusal(first.name, first.size, own.view()[1].cid) == "standing-full"
    until(world, 106)
    (problem,) = world.node(GROUND).health.problems_of(world.host(SATELLITE).id, world.now)
    assert problem.code == "file-refused" and "standing-full" in problem.detail
    publish(world, "images/c")
    until(world, 107)
    assert files(world) == ["images/a", "images/b", "images/c"]


def test_existing_files_beyond_the_backlog_all_get_results(monkeypatch) -> None:
    monkeypatch.setattr(tasks, "BACKLOG_MAX", 1)
    world = passes()
    publish(world, "images/a", "images/b")
    start(world, existing=True)
    until(world, 20)
    assert files(world) == ["images/a", "images/b"]


@pytest.mark.long
def test_uncollected_results_leave_room_in_the_store_for_other_files() -> None:
    world = ordered(size=100_000, removes_files=True)
    world.set_storage(SATELLITE, 1_000_000)
    world.kill(SATELLITE)
    world.restart(SATELLITE)
    for number in range(12):
        world.run_for(10 * SECOND)
        publish(world, f"images/{number}")
    own = world.node(SATELLITE).files
    assert own.refusal("images/next", 10) == "standing-full"
    world.store(SATELLITE, bytes(30_000))
    publish(world, "notes/a")
    assert published(world) == ["notes/a"]
    until(world, 110)
    assert len(files(world)) == 9 and own.refusal("images/next", 10) == ""


@pytest.mark.long
def test_an_origin_that_returns_late_gets_all_results_and_the_job_goes_on(monkeypatch) -> None:
    monkeypatch.setattr(member, "ORPHANED_NS", HOUR)
    world = running()
    publish(world, "images/a")
    world.inject(world.host(SATELLITE), FileRemoved("images/a"))
    until(world, 100)
    publish(world, "images/b", "notes/c")
    assert published(world) == ["notes/c"]
    until(world, 106)
    publish(world, "images/b")
    until(world, 107)
    assert [(each.outcome.file, each.outcome.code) for each in results(world)] == [
        ("images/a", "ok"),
        ("images/b", "ok"),
    ]


@pytest.mark.long
def test_revoking_a_lost_origin_frees_its_results_and_its_names(monkeypatch) -> None:
    monkeypatch.setattr(member, "ORPHANED_NS", MINUTE)
    world = cabled("ab", physics=ONE)
    world.run_for(2 * SECOND)
    start(world, "a", "b")
    world.kill("a")
    publish(world, "images/a", on="b")
    world.run_for(2 * MINUTE)
    (duty,) = world.node("b").standing_member.view()
    (result,) = duty.results
    assert world.node("b").files.refusal("images/b", 1) == "standing-full"
    revoked = operator_says(world, Revocations((serial_of(world.host("a")),)))
    world.inject(world.host("b"), RecordsLoaded((revoked,)))
    publish(world, "images/b", on="b")
    assert published(world, "b") == ["images/a", "images/b"]
    assert result.output not in world.node("b").blobs.pins
    assert not [key for key in world.host("b").rows if "standing-" in key]


@pytest.mark.long
def test_a_file_waits_for_a_full_sink_beyond_the_deadline_of_its_run(monkeypatch) -> None:
    monkeypatch.setattr(sink, "RESULTS_MAX", 1)
    monkeypatch.setattr(tasks, "TASK_DEADLINE_S", 1.0)
    world = cabled("ab")
    world.run_for(2 * SECOND)
    here = PlacementSpec(nodes=(world.host("b").id,))
    other = world.submit("b", JobSpec("other", "onnx", (ShardSpec(),), placement=here, guardians=1))
    world.run_for(5 * SECOND)
    start(world, "a", "b")
    publish(world, "images/a", on="b")
    world.run_for(5 * MINUTE)
    assert not results(world, "a")
    world.inject(world.host("b"), JobForgotten(other))
    world.run_for(6 * MINUTE)
    assert [each.outcome.code for each in results(world, "a")] == ["ok"]
    assert_pins_match(world)
