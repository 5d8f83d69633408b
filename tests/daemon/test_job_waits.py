"""Tests of what a waiting job says, against the times at which a simulated mesh starts it."""

from types import SimpleNamespace
from typing import Any

import pytest

from meshd.cli.job import _activity
from meshd.cli.job_words import shard_name
from meshd.core import JobCancelled
from meshd.core.wait_status import WaitStatus
from meshd.daemon.handlers.job_passes import PassOutlook
from meshd.daemon.handlers.job_placement import assess_nodes
from meshd.node.requests.job_waits import JobWaits, describe_start
from meshd.orbits.contacts import build_plan
from meshd.orbits.contacts.link_policy import policy_with
from meshd.orbits.sky import find_city, parse_time, sky_from_preset
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.jobs.holder.held_shard import RunState
from meshd.scheduler.placement.queue_forecast import NodeRun, queue_waits
from meshd.scheduler.placement.request import PlacementRequest
from protocols.jobspec import JobSpec, Limits, PlacementSpec, ShardSpec
from protocols.outage import PlannedOutage
from protocols.types import HOUR, MILLISECOND, MINUTE, SECOND, JobId, NodeId
from sim.engine.modelled_shards import task_command
from sim.world import World
from sim.world_options import WorldOptions
from tests.sim.operator_steps import announce_outage
from tests.sim.sample_worlds import add_sites

NOON = parse_time("2026-01-01T12:00:00Z")
"""The time at which the worlds of these tests start."""


def pair(worker: str) -> World:
    """Return a world of the nodes a and b, of which only `worker` has a slot."""
    world = World(1, start=NOON)
    for name in "ab":
        world.add(name, work=WorkPolicy(int(name == worker), ("onnx", "command")))
    world.start()
    world.connect("a", "b", 5 * MILLISECOND)
    world.run_for(6 * SECOND)
    return world


def submit(world: World, shards: int, at: str = "a", **changes: Any) -> JobId:
    """Submit a job whose shards take 100 s each, and let a second pass."""
    options = {"estimate_s": 100.0, "deadline_s": 20_000.0, "limits": Limits(wall_s=1_000)}
    spec = JobSpec("j", "onnx", (ShardSpec(),) * shards, guardians=1, **(options | changes))
    job = world.submit(at, spec)
    world.run_for(SECOND)
    return job


def context_of(world: World, at: str = "a") -> Any:
    """Return the parts of a daemon's context that its handlers need to describe a job."""
    host = world.host(at)
    return SimpleNamespace(
        node=host.node,
        me=host.id,
        clock=SimpleNamespace(now=lambda: world.now),
        config=SimpleNamespace(slots=1),
        names=SimpleNamespace(name_of=world.name_of),
    )


def wait_of(world: World, job: JobId, at: str = "a") -> WaitStatus | None:
    return JobWaits(context_of(world, at)).of(job)


def expected_s(world: World, job: JobId) -> float:
    """Return the time from now until the start that a job announces."""
    wait = wait_of(world, job)
    assert wait is not None and wait.expected_start is not None
    return (parse_time(wait.expected_start) - world.now) / SECOND


def runs_on(world: World, node: str, job: JobId) -> bool:
    held = world.node(node).scheduler.runner.held
    return any(key[0] == job and each.state is RunState.RUNNING for key, each in held.items())


@pytest.mark.long
@pytest.mark.parametrize("worker", "ab")
def test_a_job_that_is_queued_on_a_node_starts_when_it_said(worker: str) -> None:
    world = pair(worker)
    first, second, third = (submit(world, shards) for shards in (2, 1, 1))
    assert wait_of(world, first) is None
    wait = wait_of(world, third)
    assert wait is not None and not wait.after_deadline
    assert wait.message == (
        f"waits for a slot on {worker} behind 3 shards of 2 jobs; "
        "expected to start at 12:05 UTC (in 5 min)"
    )
    world.inject(world.host("a"), JobCancelled(second))
    world.run_for(SECOND)
    assert expected_s(world, third) == pytest.approx(200 - 4, abs=1)
    world.run_for(194 * SECOND)
    assert wait_of(world, third) is not None and not runs_on(world, worker, third)
    world.run_for(4 * SECOND)
    assert wait_of(world, third) is None and runs_on(world, worker, third)


@pytest.mark.long
@pytest.mark.parametrize("worker", "ab")
def test_no_start_is_promised_behind_a_shard_that_is_overdue(worker: str) -> None:
    world = pair(worker)
    world.host(worker).speed = 0.2
    submit(world, 1)
    job = submit(world, 1)
    world.run_for(150 * SECOND)
    wait = wait_of(world, job)
    assert not runs_on(world, worker, job)
    assert wait is not None and wait.expected_start is None
    assert wait.message.endswith("behind 1 shard of 1 job; when it will start is not known yet")


def test_the_work_of_another_coordinator_delays_the_start() -> None:
    world = pair("b")
    submit(world, 3, at="b")
    job = submit(world, 1)
    assert expected_s(world, job) == pytest.approx(300 - 2, abs=3)


@pytest.mark.long
def test_a_job_in_the_coordinators_queue_warns_of_its_deadline() -> None:
    world = pair("b")
    submit(world, 100)
    world.run_for(5 * SECOND)
    job = submit(world, 1, deadline_s=600.0)
    wait = wait_of(world, job)
    assert wait is not None and (wait.reason, wait.node_name, wait.jobs_ahead) == ("slot", None, 1)
    assert wait.after_deadline and wait.message.endswith(", which is after its deadline")
    assert expected_s(world, job) == pytest.approx(100 * 100, rel=0.05)


@pytest.mark.long
def test_a_job_whose_only_node_is_out_names_the_outage_and_starts_after_it() -> None:
    world = pair("b")
    outage = PlannedOutage(world.now + 10 * SECOND, world.now + 130 * SECOND)
    announce_outage(world, "b", outage)
    job = submit(world, 1)
    world.run_for(30 * SECOND)
    wait = wait_of(world, job)
    assert wait is not None
    assert wait.message.startswith("waits for the end of the planned outage of b; expected to")
    view = world.job(job)
    assert view is not None
    request = PlacementRequest(job, view.row.spec, view.row.spec, (0,), view.sink)
    reasons = dict(assess_nodes(context_of(world), request, world.now))
    assert str(reasons[world.host("b").id]).startswith("it has a planned outage from")
    world.run_for(round((expected_s(world, job) - 1) * SECOND))
    assert not runs_on(world, "b", job)
    world.run_for(20 * SECOND)
    assert runs_on(world, "b", job)


def test_no_result_is_expected_while_the_sink_has_no_room() -> None:
    world = pair("b")
    world.set_storage("a", 200_000)
    world.store("a", bytes(190_000))
    shard = ShardSpec(command=task_command(50_000, 0))
    job = world.submit("a", JobSpec("j", "command", (shard,), guardians=1))
    world.run_for(10 * SECOND)
    wait = wait_of(world, job)
    view = world.job(job)
    assert wait is not None and wait.reason == "storage" and view is not None
    assert PassOutlook(context_of(world), view.sink).of_shard(view, view.shards[0]) == (None, None)


def test_a_job_behind_a_gap_names_the_pass_and_starts_in_it() -> None:
    sky = sky_from_preset("S:1400:86.4:1/1/0", [find_city("London")])
    plan = build_plan(sky, policy_with(sky, {"isl": "none"}), NOON, NOON + 12 * HOUR)
    world = World(1, plan, physics=WorldOptions(roster="all"))
    add_sites(world, WorkPolicy(1), WorkPolicy(0))
    world.start()
    world.run_for(5 * SECOND)
    satellite = plan.names[0]
    placement = PlacementSpec(nodes=(world.host(satellite).id,))
    job = submit(world, 1, at="London", placement=placement, deadline_s=40_000.0)
    wait = wait_of(world, job, "London")
    assert wait is not None and wait.expected_start is not None
    assert wait.message.startswith(f"waits for a pass from London to {satellite}; expected")
    world.run_until(parse_time(wait.expected_start) - 10 * SECOND)
    assert not runs_on(world, satellite, job)
    world.run_for(30 * SECOND)
    assert runs_on(world, satellite, job) and wait_of(world, job, "London") is None


def test_priorities_go_first_users_take_turns_and_wide_shards_need_all_their_slots() -> None:
    def run(job: str, priority: int = 5, slots: int = 1, ends_at: int | None = None) -> NodeRun:
        return NodeRun((JobId(job), 0), priority, job[0], slots, 10, ends_at)

    runs = [run("a0", ends_at=4), run("a1", ends_at=7), run("a2"), run("a3"), run("b0")]
    waits = queue_waits(NodeId("n"), [*runs, run("c0", priority=9, slots=2)], 2, now=1)
    starts = [(key[0], wait.until, wait.shards_ahead) for key, wait in waits]
    assert starts == [("c0", 7, 2), ("a2", 17, 3), ("b0", 17, 4), ("a3", 27, 5)]


@pytest.mark.parametrize(
    ("after_ns", "words"),
    [
        (40 * SECOND, "12:00:40 UTC (in 40 s)"),
        (17 * MINUTE, "12:17 UTC (in 17 min)"),
        (HOUR - SECOND, "12:59 UTC (in 1 h 0 min)"),
        (13 * HOUR, "2026-01-02 01:00 UTC (in 13 h 0 min), which is after its deadline"),
    ],
)
def test_a_start_is_given_as_a_time_and_a_delay(after_ns: int, words: str) -> None:
    assert describe_start(NOON + after_ns, NOON + HOUR, NOON) == f"expected to start at {words}"


def test_backups_and_preemptions_are_named_in_plain_words() -> None:
    assert shard_name({"shard": 3, "copy": True, "backup": True}) == "3 (backup)"
    assert shard_name({"shard": 3, "copy": True}) == "3 (copy)"
    state = {"event": "replaced", "event_code": "preempted", "shard": 3}
    assert _activity(state).startswith("shard 3 was stopped for more urgent work")
