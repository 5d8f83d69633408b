"""Tests that a replicated job survives the loss of its coordinator, its guardians or its sink."""

from functools import partial

import pytest

from meshd.node.node import NodeConfig
from meshd.orbits.contacts import plan_from_contacts
from meshd.routing.availability import PATIENCE, AwaitedRole
from meshd.scheduler.jobs.guardian.replica import LAPSE_NS
from meshd.scheduler.jobs.states import JobStatus
from meshd.scheduler.placement.replicas import choose_replicas
from meshd.scheduler.replication.reconfiguration import GONE_NS, LOOK_NS
from protocols.jobspec import JobSpec, ShardSpec
from protocols.types import MILLISECOND, MINUTE, SECOND, JobId
from sim.world import World
from tests.scheduler.jobs.ring_worlds import guardians, ring, status


def submit(world: World, node: str, sink: str, **changes: object) -> JobId:
    shards = tuple(ShardSpec(command=(str(number),)) for number in range(4))
    options = {"shards": shards, "estimate_s": 5.0, "deadline_s": 300.0, **changes}
    return world.submit(node, JobSpec("name", "onnx", sink=world.host(sink).id, **options))  # type: ignore[arg-type]


@pytest.mark.long
def test_a_job_ends_at_its_sink_though_the_daemon_that_accepted_it_is_lost_for_good() -> None:
    world = ring()
    job = submit(world, "a", "d")
    world.run_for(SECOND)
    assert world.recorder.jobs[job].reports["accepted"] == 1 and len(guardians(world, job)) == 3
    world.kill("a")
    world.run_for(MINUTE)
    assert status(world, job) is JobStatus.COMPLETED
    assert len(world.node("d").scheduler.sink.view()[job]) == 4
    assert world.recorder.jobs[job].reports["taken-over"] == 1


@pytest.mark.long
def test_a_job_outlives_its_daemon_from_the_instant_of_acceptance() -> None:
    world = ring(delay_ns=200 * MILLISECOND)
    job = submit(world, "a", "d")
    while not world.recorder.jobs[job].reports["accepted"]:
        world.run_for(MILLISECOND)
    world.kill("a")
    world.run_for(2 * MINUTE)
    assert status(world, job) is JobStatus.COMPLETED


@pytest.mark.long
@pytest.mark.extended
def test_a_job_whose_record_is_many_messages_outlives_the_daemon_that_accepted_it() -> None:
    world = ring()
    shards = tuple(ShardSpec(command=(str(number), *4 * (1_000 * "x",))) for number in range(120))
    job = submit(world, "a", "d", shards=shards, estimate_s=0.5)
    world.run_for(2 * SECOND)
    assert len(guardians(world, job)) == 3
    world.kill("a")
    world.run_for(2 * MINUTE)
    assert status(world, job) is JobStatus.COMPLETED


@pytest.mark.long
def test_results_are_delivered_while_more_arrive() -> None:
    world = ring(delay_ns=200 * MILLISECOND)
    shards = tuple(ShardSpec(command=(str(number),)) for number in range(150))
    job = submit(world, "a", "a", shards=shards, estimate_s=0.05)
    reports = world.recorder.jobs[job].reports
    while reports["stored"] < 120:
        world.run_for(SECOND // 10)
    assert reports["delivered"] >= 40


@pytest.mark.long
@pytest.mark.extended
def test_results_stay_with_the_leader_where_their_sink_is_lost_for_good() -> None:
    world = ring()
    shards = tuple(ShardSpec(command=(str(number),)) for number in range(12))
    job = submit(world, "a", "a", shards=shards)
    while not world.recorder.jobs[job].reports["delivered"]:
        world.run_for(SECOND // 10)
    world.kill("a")
    world.run_for(PATIENCE[AwaitedRole.SINK].restart_ns)
    assert status(world, job) is JobStatus.RUNNING  # The sink might just be restarting.
    world.run_for(MINUTE)
    view = world.job(job)
    assert view is not None and view.row.status is JobStatus.COMPLETED
    assert world.name_of(view.sink) == guardians(world, job)[0]
    results = world.node(world.name_of(view.sink)).scheduler.sink.view()[job]
    assert len(results) == 12  # This includes the results that the lost sink had stored.
    assert len(view.row.sinks) == 1


@pytest.mark.long
def test_a_job_for_a_sink_that_is_already_lost_completes() -> None:
    world = ring()
    world.kill("c")
    world.run_for(MINUTE)
    job = submit(world, "a", "c", estimate_s=1.0)
    world.run_for(PATIENCE[AwaitedRole.SINK].restart_ns + MINUTE)
    view = world.job(job)
    assert view is not None and view.row.status is JobStatus.COMPLETED
    assert world.name_of(view.sink) == "a"


@pytest.mark.long
def test_a_restarted_sink_receives_its_results() -> None:
    world = ring()
    job = submit(world, "a", "a", estimate_s=30.0)
    world.run_for(SECOND)
    world.kill("a")
    world.run_for(PATIENCE[AwaitedRole.SINK].restart_ns // 2)
    world.restart("a")
    world.run_for(PATIENCE[AwaitedRole.SINK].restart_ns)
    view = world.job(job)
    assert view is not None and view.row.status is JobStatus.COMPLETED
    assert world.name_of(view.sink) == "a" and view.row.sinks == ()


@pytest.mark.long
def test_lost_guardians_are_replaced() -> None:
    world = ring()
    job = submit(world, "a", "a", estimate_s=200.0)
    world.run_for(SECOND)
    _, *others = guardians(world, job)
    world.kill(others[0])
    world.run_for(GONE_NS + 2 * LOOK_NS + 5 * SECOND)
    assert others[0] not in guardians(world, job) and len(guardians(world, job)) == 3


@pytest.mark.long
def test_a_job_whose_guardians_are_mostly_lost_ends_as_unknown() -> None:
    world = ring()
    job = submit(world, "a", "a", estimate_s=100.0, deadline_s=60.0)
    world.run_for(SECOND)
    for lost in guardians(world, job)[1:]:
        world.kill(lost)
    world.run_for(MINUTE)
    assert status(world, job) is JobStatus.RUNNING
    world.run_for(LAPSE_NS)
    assert status(world, job) is JobStatus.UNKNOWN


@pytest.mark.long
def test_a_fast_clock_leaves_real_time_to_commit_a_late_end(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("sim.world.NodeConfig", partial(NodeConfig, pace=3))
    world = ring()
    job = submit(world, "a", "a", estimate_s=100.0, deadline_s=60.0)
    world.run_for(SECOND)
    for lost in guardians(world, job)[1:]:
        world.kill(lost)
    world.run_for(MINUTE + 2 * LAPSE_NS)
    assert status(world, job) is JobStatus.RUNNING
    world.run_for(LAPSE_NS)
    assert status(world, job) is JobStatus.UNKNOWN


@pytest.mark.parametrize("names", [("a",), ("a", "b")])
def test_in_a_small_mesh_a_daemon_accepts_alone(names: tuple[str, ...]) -> None:
    world = ring(names)
    job = submit(world, "a", "a")
    world.run_for(MILLISECOND)
    assert world.recorder.jobs[job].reports["accepted"] == 1
    world.run_for(MINUTE)
    assert status(world, job) is JobStatus.COMPLETED
    assert not world.node("a").scheduler.replicator.is_replicated(job)


@pytest.mark.long
def test_a_job_accepted_by_a_lone_node_is_replicated_once_others_join() -> None:
    world = ring(("a",))
    job = submit(world, "a", "a", estimate_s=200.0)
    world.run_for(SECOND)
    for name in ("b", "c"):
        world.add(name)
        world.start(name)
        world.connect(name, "a")
    world.run_for(30 * SECOND)
    assert sorted(guardians(world, job)) == ["a", "b", "c"]
    assert world.recorder.jobs[job].reports["accepted"] == 1


def test_a_station_is_the_last_choice_as_a_replica_and_a_node_with_a_long_gap_is_none() -> None:
    """One neighbour is a ground station with no other link, and another has a planned gap."""
    names = ("p-1-1", "p-1-2", "p-2-1", "p-3-1", "Lagos")
    hour = 3_600 * SECOND
    gap = (5 * MINUTE, 15 * MINUTE)
    contacts = [(0, 1, 0, hour), (0, 2, 0, hour), (0, 3, 0, gap[0]), (0, 3, gap[1], hour)]
    contacts.append((0, 4, 0, hour))
    delays = {1: 9, 2: 5, 3: 1, 4: 2}
    plan = plan_from_contacts(
        (*("satellite",) * 4, "ground"),
        contacts,
        lambda a, b, at: delays[max(a, b)] * MILLISECOND,
        names=names,
    )
    world = World(1, plan)
    for name in names:
        world.add(name, name)
    world.start()
    world.run_for(30 * SECOND)
    node = world.node("p-1-1")
    replicas = choose_replicas(
        node.router,
        node.router.cluster,
        node.scheduler.loads,
        world.host("p-1-1").id,
        (),
        hour,
        world.now,
    )
    assert [world.name_of(node_id) for node_id in replicas] == ["p-2-1", "p-1-2", "Lagos"]
