"""Tests that a new leader adopts running shards without restarting them when a leader is lost."""

import pytest

from meshd.core import JobCancelled, PayloadOffered, ShardLogged
from meshd.scheduler.jobs.holder.held_shard import LOG_INTERRUPTED
from meshd.scheduler.jobs.states import JobStatus
from meshd.scheduler.placement.messenger import JOB_PORT
from meshd.scheduler.replication.reconfiguration import GONE_NS, LOOK_NS
from protocols import JOB
from protocols.jobspec import JobSpec, Limits, PlacementSpec, ShardSpec, StageSpec
from protocols.removal import CancelRequest
from protocols.types import MINUTE, SECOND, JobId
from sim.world import World
from tests.scheduler.jobs.ring_worlds import guardians, ring, status

PAIR = (ShardSpec(command=("0",)), ShardSpec(command=("1",)))
"""Two independent shards, the default content of a test job."""


def running(world: World) -> dict[str, int]:
    """Return the runs in progress on all hosts, each with the serial number of its start."""
    return {run: number for host in world.hosts.values() for run, number in host.runs.items()}


def submit_long(world: World, *, shards: tuple[ShardSpec, ...] = PAIR, **changes: object) -> JobId:
    """Submit a job at `a` whose shards take 100 s and may run only on `d` and `e`."""
    nodes = (world.host("d").id, world.host("e").id)
    options = {"estimate_s": 100.0, "limits": Limits(wall_s=1_000), **changes}
    placing = {"sink": world.host("d").id, "placement": PlacementSpec(nodes=nodes)}
    return world.submit("a", JobSpec("long", "onnx", shards, **placing, **options))  # type: ignore[arg-type]


def starts(world: World, job: JobId) -> int:
    return world.recorder.jobs[job].reports["offered"]


def check_recovery(world: World) -> None:
    """Restart every lost node and check the liveness invariants."""
    for name, host in world.hosts.items():
        if host.node is None:
            world.restart(name)
    world.run_for(MINUTE)
    world.check_liveness()


@pytest.mark.long
def test_runs_continue_under_the_next_leader() -> None:
    world = ring()
    job = submit_long(world)
    world.run_for(50 * SECOND)
    before = running(world)
    world.kill("a")
    world.run_for(20 * SECOND)
    assert world.recorder.jobs[job].reports["adopted"] == len(before) == 2
    assert running(world) == before
    world.run_for(32 * SECOND)
    assert status(world, job) is JobStatus.COMPLETED and starts(world, job) == 2
    check_recovery(world)


@pytest.mark.long
@pytest.mark.parametrize("down_s", [1, 5])
@pytest.mark.parametrize("guardian_count", [1, 3])
def test_runs_continue_when_their_leader_is_soon_back(down_s: int, guardian_count: int) -> None:
    world = ring()
    job = submit_long(world, guardians=guardian_count)
    world.run_for(50 * SECOND)
    before = running(world)
    world.kill("a")
    world.run_for(down_s * SECOND)
    world.restart("a")
    world.run_for(20 * SECOND)
    assert running(world) == before and starts(world, job) == 2
    assert not world.recorder.jobs[job].reports["taken-over"]


@pytest.mark.long
@pytest.mark.parametrize("cut", [False, True])
def test_a_returning_old_leader_stops_no_run(cut: bool) -> None:
    """The old leader was down or partitioned while another node was elected, and then returns."""
    world = ring()
    job = submit_long(world)
    world.run_for(40 * SECOND)
    before = running(world)
    if cut:
        world.partition("a")
    else:
        world.kill("a")
    world.run_for(20 * SECOND)
    if cut:
        world.heal()
    else:
        world.restart("a")
    world.run_for(20 * SECOND)
    assert running(world) == before
    world.run_for(25 * SECOND)
    assert status(world, job) is JobStatus.COMPLETED
    check_recovery(world)


@pytest.mark.long
def test_outputs_that_other_shards_take_are_not_computed_again() -> None:
    """The leader fails while the second shard is running on the first shard's output."""
    world = ring()
    shards = (ShardSpec(), ShardSpec(stage=1, takes=(0,)), ShardSpec(stage=1, takes=(1,)))
    stage = StageSpec("next", "onnx", estimate_s=100.0, limits=Limits(wall_s=1_000))
    job = submit_long(world, shards=shards, estimate_s=10.0, stages=(stage,))
    world.run_for(50 * SECOND)
    world.kill("a")
    world.run_for(3 * MINUTE)
    assert status(world, job) is JobStatus.COMPLETED and starts(world, job) == 3
    check_recovery(world)


@pytest.mark.long
def test_a_checkpoint_reaches_the_next_leader() -> None:
    world = ring()
    job = submit_long(world, shards=PAIR[:1], limits=Limits(wall_s=1_000, checkpoint_s=30.0))
    world.run_for(50 * SECOND)
    (holder,) = (name for name, host in world.hosts.items() if host.runs)
    world.kill("a")
    world.run_for(9 * SECOND)
    world.kill(holder)
    world.run_for(SECOND)
    world.restart("a")
    world.run_for(85 * SECOND)
    view = world.job(job)
    assert view is not None and view.shards[0].row.resumed_ns == 30 * SECOND
    assert status(world, job) is JobStatus.COMPLETED


@pytest.mark.long
def test_a_job_that_is_cancelled_under_the_next_leader_stops() -> None:
    world = ring()
    job = submit_long(world)
    world.run_for(20 * SECOND)
    world.kill("a")
    world.run_for(20 * SECOND)
    (leader,) = (
        h for h in world.hosts.values() if h.node and h.node.scheduler.coordinator.find(job)
    )
    world.post(leader, JobCancelled(job))
    world.run_for(SECOND)
    assert status(world, job) is JobStatus.CANCELLED and running(world) == {}


@pytest.mark.long
def test_a_job_can_be_cancelled_at_its_home_after_another_node_has_taken_it_over() -> None:
    world = ring()
    job = submit_long(world)
    world.run_for(5 * SECOND)
    world.kill("a")
    world.run_for(20 * SECOND)
    world.restart("a")
    world.run_for(10 * SECOND)
    assert guardians(world, job)[0] != "a" and running(world)
    world.post(world.host("a"), JobCancelled(job))
    world.run_for(SECOND)
    assert status(world, job) is JobStatus.CANCELLED and running(world) == {}
    assert world.node("a").scheduler.replicator.knows_ended(job)


def test_a_request_to_cancel_counts_only_from_a_guardian_of_the_same_job() -> None:
    world = ring()
    job = submit_long(world)
    world.run_for(5 * SECOND)
    members = guardians(world, job)
    stranger = min(world.hosts.keys() - set(members))
    deadline = world.node("a").scheduler.coordinator.store.jobs[job].row.deadline
    for source, ends_at, expected in (
        (stranger, deadline, JobStatus.RUNNING),
        (members[1], deadline + 1, JobStatus.RUNNING),
        (members[1], deadline, JobStatus.CANCELLED),
    ):
        payload = JOB.encode(CancelRequest(job, ends_at))
        offer = PayloadOffered(f"{source}{ends_at}", world.host("a").id, JOB_PORT, payload, MINUTE)
        world.post(world.host(source), offer)
        world.run_for(SECOND)
        assert status(world, job) is expected


@pytest.mark.long
def test_holders_reach_a_member_that_joined_later() -> None:
    """The holders' list of guardians has a member that was lost, and lacks its replacement."""
    world = ring()
    job = submit_long(world, estimate_s=200.0)
    world.run_for(SECOND)
    _, lost, other = guardians(world, job)
    before = running(world)
    if lost in "de":
        lost, other = other, lost
    world.kill(lost)
    world.run_for(GONE_NS + 2 * LOOK_NS + 5 * SECOND)
    assert len({*guardians(world, job)} - {"a", lost, other}) == 1
    world.kill("a")
    world.run_for(20 * SECOND)
    assert running(world) == before and starts(world, job) == 2


@pytest.mark.long
@pytest.mark.parametrize("estimate_s", [18.0, 100.0])
def test_the_log_of_a_partition_arrives_after_it(estimate_s: float) -> None:
    """The shorter run ends during the partition, and the longer one is adopted after it."""
    world = ring()
    job = submit_long(world, shards=PAIR[:1], estimate_s=estimate_s, guardians=1)
    world.run_for(2 * SECOND)
    (host,) = [host for host in world.hosts.values() if host.runs]
    (run,) = host.runs
    world.deliver(host, ShardLogged(run, "before"))
    world.run_for(SECOND)
    world.partition("de")
    for text in ("first", "second"):
        world.run_for(6 * SECOND)
        world.deliver(host, ShardLogged(run, text))
    world.run_for(6 * SECOND)
    world.heal()
    world.run_for(40 * SECOND)
    lines = world.node("a").scheduler.coordinator.log(job).lines
    assert [line.text for line in lines] == ["before", LOG_INTERRUPTED, "first", "second"]
