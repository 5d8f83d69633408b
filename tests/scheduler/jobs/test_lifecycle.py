"""Tests of a job's states: the table of transitions, and what a job does while it ends or waits."""

import re
from pathlib import Path

import networkx as nx
import pytest
from msgspec.structs import replace

from meshd.core import JobCancelled, RunShard
from meshd.routing.availability import PATIENCE, AwaitedRole
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.coordinator.lifecycle import TRANSITIONS, JobEvent, JobState
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.jobs.states import JobRow, JobStatus, ShardRow
from protocols.jobspec import JobSpec, ShardSpec
from protocols.types import MILLISECOND, MINUTE, SECOND, JobId, NodeId
from sim.invariants.invariant import Violation
from sim.world import World
from tests.scheduler.jobs.guarded_jobs import full_mesh, spec_of, status_at, submit

GRAPH = nx.DiGraph((state, after) for state, row in TRANSITIONS.items() for after in row.values())

MANY = tuple(ShardSpec(command=(str(number),)) for number in range(24))


def job_at(world, name, job) -> ActiveJob:
    return world.node(name).scheduler.coordinator.store.jobs[job]


def test_every_state_can_be_reached_and_left():
    assert {JobState.ACCEPTING, *nx.descendants(GRAPH, JobState.ACCEPTING)} == set(JobState)
    assert {JobState.DROPPED, *nx.ancestors(GRAPH, JobState.DROPPED)} == set(JobState)


def test_a_job_that_is_ending_never_gets_a_lease_again():
    later = {JobState.ENDING, *nx.descendants(GRAPH, JobState.ENDING)}
    assert later == {JobState.ENDING, JobState.ENDED, JobState.DROPPED}
    assert [state for state in later if JobEvent.LEASE_GRANTED in TRANSITIONS[state]] == []


def test_an_event_without_an_entry_is_refused():
    row = JobRow(JobSpec("name", "onnx", (ShardSpec(),)), 0)
    job = ActiveJob.of(JobId("j"), row, NodeId("a"), [ShardRow()], strict_ns=SECOND)
    with pytest.raises(AssertionError, match=r"ACCEPTING.*LEASE_GRANTED"):
        job.lease(0, NodeId("b"))
    assert (job.state, job.shards) == (JobState.ACCEPTING, [ShardRow()])


def test_the_manual_describes_every_state():
    page = (Path(__file__).parents[3] / "docs/design/jobs.md").read_text(encoding="utf-8")
    assert re.findall(r"(?m)^\| `([A-Z_]+)` \|", page) == [state.name for state in JobState]


def busy_triangle():
    """Return a world in which a, b and c each run one of a job's 24 shards, and d is not linked."""
    world = World(1, start=1_000 * SECOND)
    for name in "abcd":
        world.add(name, "", WorkPolicy(1))
    world.start()
    for here, there in ("ab", "ac", "bc"):
        world.connect(here, there, 5 * MILLISECOND)
    world.run_for(6 * SECOND)
    spec = spec_of(world, "a", estimate_s=600.0, deadline_s=20_000.0)
    job = submit(world, "a", "work", replace(spec, shards=MANY))
    world.run_for(10 * SECOND)
    return world, job


def starts(world):
    """Return a list that collects the runs that start from now on."""
    found = []
    handle = world.handlers[RunShard]
    world.handlers[RunShard] = lambda host, run: (found.append(run.run), handle(host, run))
    return found


@pytest.mark.long
@pytest.mark.parametrize("status", [JobStatus.CANCELLED, JobStatus.FAILED])
def test_no_queued_shard_starts_once_its_job_has_ended(status):
    world, job = busy_triangle()
    assert sum(len(world.node(name).scheduler.runner.held) for name in "abc") == 24
    started = starts(world)
    if status is JobStatus.CANCELLED:
        world.inject(world.host("a"), JobCancelled(job))
    else:
        job_at(world, "a", job).fail("crashed")
    world.run_for(10 * SECOND)
    assert (status_at(world, "a", job), started) == (status, [])
    assert not any(world.node(name).scheduler.runner.held for name in "abc")


def cancel_without_a_quorum(world, job):
    """Cancel a job whose other guardians are down, and let an idle node ask for its shards."""
    world.kill("b")
    world.kill("c")
    world.inject(world.host("a"), JobCancelled(job))
    world.connect("a", "d", 5 * MILLISECOND)
    world.run_for(20 * SECOND)


@pytest.mark.long
def test_an_idle_node_gets_no_shard_while_a_cancellation_waits_for_its_quorum():
    world, job = busy_triangle()
    cancel_without_a_quorum(world, job)
    assert job_at(world, "a", job).state is JobState.ENDING
    assert not world.node("d").scheduler.runner.held
    world.restart("b")
    world.run_for(MINUTE)
    assert status_at(world, "a", job) is JobStatus.CANCELLED


def test_the_simulator_notices_a_lease_for_a_job_that_is_ending(monkeypatch):
    monkeypatch.setitem(TRANSITIONS[JobState.ENDING], JobEvent.LEASE_GRANTED, JobState.ENDING)
    with pytest.raises(Violation, match="a job that is ending gets no new lease"):
        cancel_without_a_quorum(*busy_triangle())


@pytest.mark.long
def test_a_job_is_still_ending_after_a_restart():
    world, job = busy_triangle()
    cancel_without_a_quorum(world, job)
    world.kill("a")
    world.restart("a")
    world.run_for(20 * SECOND)
    assert job_at(world, "a", job).state is JobState.ENDING
    assert not world.node("d").scheduler.runner.held


def awaiting_its_sink():
    """Return a world whose job at a has lost its sink d, and the time at which it will go on."""
    world = full_mesh("abcd")
    job = submit(world, "a", "work", spec_of(world, "d", guardians=1))
    world.run_for(SECOND)
    assert world.job(job).sink_failover_at is None
    world.kill("d")
    lost_at = world.now
    world.run_for(30 * SECOND)
    assert job_at(world, "a", job).state is JobState.AWAITING_SINK
    failover_at = world.job(job).sink_failover_at
    assert (
        lost_at + PATIENCE[AwaitedRole.SINK].restart_ns
        <= failover_at
        < world.now + PATIENCE[AwaitedRole.SINK].restart_ns
    )
    return world, job, failover_at


def test_a_job_replaces_its_lost_sink_at_the_time_that_it_has_announced():
    world, job, failover_at = awaiting_its_sink()
    world.run_for(failover_at - world.now - MILLISECOND)
    assert world.name_of(world.job(job).sink) == "d"
    world.run_for(2 * MILLISECOND)
    assert (world.name_of(world.job(job).sink), world.job(job).sink_failover_at) == ("a", None)
    world.run_for(MINUTE)
    assert status_at(world, "a", job) is JobStatus.COMPLETED


def test_a_job_stops_waiting_when_its_sink_returns():
    world, job, _ = awaiting_its_sink()
    world.restart("d")
    world.run_for(10 * SECOND)
    assert world.job(job).sink_failover_at is None
    world.run_for(PATIENCE[AwaitedRole.SINK].restart_ns)
    assert (status_at(world, "a", job), world.job(job).row.sinks) == (JobStatus.COMPLETED, ())


def test_a_job_can_be_cancelled_while_it_waits_for_its_sink():
    world, job, _ = awaiting_its_sink()
    world.inject(world.host("a"), JobCancelled(job))
    world.run_for(PATIENCE[AwaitedRole.SINK].restart_ns)
    view = world.job(job)
    assert (view.row.status, view.row.sinks) == (JobStatus.CANCELLED, ())
    assert view.sink_failover_at is None
