"""Tests that invariants read only what has changed, and still find changes that nobody reports."""

from collections.abc import Callable
from pathlib import Path
from random import Random

import pytest
from msgspec.structs import replace

from meshd.network.letters import mailbox
from meshd.scheduler.jobs.states import JobStatus
from protocols.types import SECOND, JobId
from sim.drivers.heap.discrete_event import NodeMesh, run_mesh
from sim.drivers.mesh import Mesh
from sim.drivers.scripts.scenario_runner import ScenarioRunner
from sim.invariants.changes import (
    ENDED_PER_EVENT,
    SMALL_TABLE,
    JobTable,
    Work,
    WorkWatch,
    key_changes,
)
from sim.invariants.checker import AUDIT_EVERY
from sim.invariants.invariant import Violation
from sim.scenario.topology import build_topology
from sim.world import World
from tests.sim.modes.drawn_traffic import scenario_with
from tests.sim.sample_worlds import cabled, submit


class CountingTable(dict[int, None]):
    """A table that counts how often it is asked whether it has a key."""

    lookups = 0

    def __contains__(self, key: object) -> bool:
        self.lookups += 1
        return super().__contains__(key)


@pytest.mark.parametrize("size", [3, SMALL_TABLE, 200])
def test_key_changes_are_the_differences_of_the_sets(size: int) -> None:
    rng = Random(size)
    table = dict.fromkeys(range(size))
    for turn in range(1, 200):
        known = dict(table)
        removed = rng.sample(sorted(table), min(len(table), rng.randrange(4)))
        added = [1_000 * turn + number for number in range(rng.randrange(4))]
        table = {key: None for key in (*table, *added) if key not in removed}
        found, lost = key_changes(table, known)
        assert (found, sorted(lost)) == (added, sorted(removed))


def test_key_that_moves_to_the_end_hides_no_new_key() -> None:
    known = dict.fromkeys(range(100))
    assert key_changes(dict.fromkeys([*range(1, 100), 500, 0]), known) == ([500], [])


def test_queue_of_ten_thousand_is_compared_in_a_few_lookups() -> None:
    known = CountingTable(dict.fromkeys(range(10_000)))
    table = CountingTable(dict.fromkeys(range(1, 10_001)))
    assert key_changes(table, known) == ([10_000], [0])
    assert known.lookups + table.lookups == 4  # Two keys at the end, and one at each end.


def test_ended_jobs_are_read_when_named_and_otherwise_in_turn() -> None:
    table = {JobId(f"job-{number}"): number > 0 for number in range(10 * ENDED_PER_EVENT)}
    jobs = JobTable[bool](has_ended=bool, read=bool, snapshot=lambda entry: None)
    assert jobs.select(table, ()) == (table, [])
    rounds = [jobs.select(table, [JobId("job-7")])[0] for _ in range(10)]
    assert all({"job-0", "job-7"} <= each.keys() for each in rounds)
    assert max(map(len, rounds)) == ENDED_PER_EVENT + 2
    assert set().union(*rounds) == table.keys()
    del table[JobId("job-20")]
    assert jobs.select(table, ())[1] == ["job-20"]


def test_only_the_changed_one_of_a_thousand_open_jobs_is_selected() -> None:
    table = {JobId(f"job-{number}"): [0] for number in range(1_000)}
    jobs = JobTable[list[int]](has_ended=lambda rows: False, read=lambda rows: rows, snapshot=list)
    assert jobs.select(table, ()) == (table, [])
    table[JobId("job-500")][0] = 1
    assert jobs.select(table, ()) == ({"job-500": [1]}, [])
    assert jobs.select(table, ()) == ({}, [])


def test_unreported_change_of_one_of_many_running_jobs_is_selected_at_once() -> None:
    world = cabled("ab")
    world.run_for(SECOND)
    names = [submit(world, "a", "a", 1, 30.0) for _ in range(2 * ENDED_PER_EVENT)]
    world.run_for(SECOND)
    scheduler = world.node("a").scheduler
    watch = WorkWatch()
    watch.all_work(scheduler)
    assert watch.after_event(scheduler, ()) == Work()
    job = scheduler.coordinator.store.jobs[names[5]]
    job.shards[0] = replace(job.shards[0], epoch=7)
    assert watch.after_event(scheduler, ()) == Work({job.name: job})


def run_job(world: World) -> JobId:
    job = submit(world, "a", "a", 1, 0.1)
    world.run_for(SECOND)
    return job


def test_unreported_change_of_a_job_that_ended_long_ago_is_found() -> None:
    world = cabled("ab")
    world.run_for(SECOND)
    names = [run_job(world) for _ in range(3 * ENDED_PER_EVENT)]
    job = world.node("a").scheduler.coordinator.store.jobs[names[5]]
    assert job.row.status is JobStatus.COMPLETED
    job.row = replace(job.row, status=JobStatus.FAILED)
    with pytest.raises(Violation, match="final status never changes"):
        run_job(world)


def test_packet_that_vanishes_from_the_middle_of_a_long_queue_is_found() -> None:
    world = cabled("ab")
    world.run_for(SECOND)
    world.partition(["b"])
    packets = [world.send("a", "b") for _ in range(2 * SMALL_TABLE)]
    world.run_for(0)
    del world.node("a").forwarder.tables().custody.packets[packets[SMALL_TABLE], 1]
    world.send("a", "b")
    with pytest.raises(Violation, match="stays in custody"):
        world.run_for(0)


def test_limit_of_a_machine_that_no_event_reaches_is_checked_by_the_audit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = cabled("ab")
    world.run_for(SECOND)
    monkeypatch.setattr(mailbox, "STREAMS_MAX", -1)
    for _ in range(AUDIT_EVERY):
        world.send("a", "b")  # Sending reaches only the forwarder.
    with pytest.raises(Violation, match="within its limit: a, streams"):
        world.run_for(0)


def run_with_last_change(change: Callable[[World], None]) -> None:
    """Run a scenario with many short jobs, and change its nodes after their last event."""
    jobs = {"from": "a", "to": "a", "shards": 1, "estimate_s": 0.1, "at": "1s", "rate_hz": 4.0}
    keys = {"members": ["a", "b"], "contacts": [], "cables": [{"between": ["a", "b"]}]}
    keys_of_jobs = {"jobs": [jobs | {"count": 3 * ENDED_PER_EVENT}], "duration": "8s"}
    scenario = scenario_with(keys | keys_of_jobs)
    topology = build_topology(scenario, Path())

    async def body(mesh: Mesh) -> None:
        assert isinstance(mesh, NodeMesh)
        runner = ScenarioRunner(scenario, topology, mesh)
        await runner.run_until(scenario.end)
        change(mesh.world)
        await runner.run_to_end()

    run_mesh(scenario, topology, 1, body)


def test_final_audit_passes_a_run_that_nobody_has_changed() -> None:
    run_with_last_change(lambda world: None)


@pytest.mark.long
@pytest.mark.parametrize("number", [0, -1])
def test_final_audit_finds_an_unreported_change_of_an_ended_job(number: int) -> None:
    def change(world: World) -> None:
        job = list(world.node("a").scheduler.coordinator.store.jobs.values())[number]
        assert job.row.status is JobStatus.COMPLETED
        job.row = replace(job.row, status=JobStatus.FAILED)

    with pytest.raises(Violation, match="final status never changes"):
        run_with_last_change(change)


def test_final_audit_finds_an_exceeded_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(Violation, match="within its limit: a, streams"):
        run_with_last_change(lambda world: monkeypatch.setattr(mailbox, "STREAMS_MAX", -1))
