"""Tests of the coordinator's queue: its order, its cost, and what it tells a waiting job."""

import cProfile
from itertools import product
from random import Random

import msgspec
import pytest
from msgspec import UNSET

from meshd.core import JobCancelled, JobSubmitted, RunShard
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.jobs.states import JobStatus, WaitReason
from meshd.scheduler.placement.fair_share import HALF_LIFE_NS, USERS_MAX, FairShare
from meshd.scheduler.placement.queue_room import QUEUE_MAX
from protocols.job import Bid
from protocols.jobspec import JobSpec, Limits, PlacementSpec, ShardSpec, StageSpec
from protocols.types import MILLISECOND, SECOND, JobId
from sim.outcomes.recorder import JobLog
from sim.world import World
from sim.world_options import WorldOptions


class Cluster:
    """The coordinators a and c, which run nothing, and workers with one slot each."""

    def __init__(self, workers="b", **options) -> None:
        self.world = world = World(1, start=1_000 * SECOND, physics=WorldOptions(**options))
        for name in sorted("ac" + workers):
            world.add(name, work=WorkPolicy(int(name in workers)))
        world.start()
        for name, worker in product("ac", workers):
            world.connect(name, worker, 5 * MILLISECOND)
        world.run_for(3 * SECOND)
        self.coordinator = world.node("a").scheduler.coordinator
        self.started: list[str] = []
        self.started_at: dict[str, int] = {}
        run = world.handlers[RunShard]

        def note(host, shard):
            job = shard.run.partition("/")[0]
            self.started.append(job)
            self.started_at.setdefault(job, world.now)
            run(host, shard)

        world.handlers[RunShard] = note

    def submit(self, job, shards=1, seconds=1.0, at="a", user=UNSET, **changes) -> None:
        world = self.world
        host = world.host(at)
        rows = tuple(ShardSpec(command=(job, str(number))) for number in range(shards))
        if "stages" in changes:
            rows += (ShardSpec(command=(job,), takes=(0,), stage=1),)
        options = {"deadline_s": 9_000.0, "guardians": 1, "limits": Limits(900.0), **changes}
        spec = JobSpec("work", "onnx", rows, estimate_s=seconds, **options)
        world.recorder.jobs[job] = JobLog(job, host.id, world.now, shards, spec.name)
        world.inject(host, JobSubmitted(JobId(job), msgspec.msgpack.encode(spec), user=user))
        world.run_for(20 * MILLISECOND)

    def fill(self, seconds=1.0, **changes) -> None:
        """Fill the worker's slot and its queue with one job."""
        self.submit("filler", QUEUE_MAX + 1, seconds, **changes)
        self.world.run_for(SECOND // 2)

    def wait_of(self, job):
        return self.coordinator.wait_of(JobId(job), self.world.now)


@pytest.mark.long
@pytest.mark.extended
def test_waiting_jobs_start_by_priority_and_then_by_age():
    cluster = Cluster()
    cluster.fill(0.2, priority=9)
    rng = Random(3)
    priorities = {f"job{number}": rng.randrange(4) for number in range(20)}
    for job, priority in priorities.items():
        cluster.submit(job, seconds=0.2, priority=priority)
    cluster.world.run_for(30 * SECOND)
    expected = sorted(priorities, key=lambda job: -priorities[job])
    assert cluster.started == ["filler"] * (QUEUE_MAX + 1) + expected
    assert not cluster.coordinator.queue


@pytest.mark.long
@pytest.mark.parametrize("at", ["a", "c"])
def test_an_urgent_job_passes_a_full_queue_whichever_coordinator_filled_it(at):
    cluster = Cluster()
    cluster.fill(10.0, priority=1)
    cluster.submit("backlog", 30, 10.0, priority=1)
    cluster.submit("urgent", 3, 10.0, at=at, priority=9)
    cluster.world.run_for(45 * SECOND)
    assert cluster.started == ["filler", "urgent", "urgent", "urgent", "filler"]


@pytest.mark.long
@pytest.mark.parametrize("at", ["a", "c"])
def test_a_second_user_takes_turns_with_one_who_has_filled_every_queue(at):
    cluster = Cluster()
    cluster.fill(10.0, user="first")
    for number in range(5):
        cluster.submit(f"more{number}", 20, 10.0, user="first")
    cluster.submit("second", 4, 10.0, at=at, user="second")
    cluster.world.run_for(145 * SECOND)
    # The first user has a lead of at most five starts, and then one for each of the second's.
    assert cluster.started[:14].count("second") == 4


@pytest.mark.long
def test_a_waiting_job_knows_its_place_and_when_it_starts():
    cluster = Cluster()
    cluster.fill(2.0)
    for number in range(6):
        cluster.submit(f"job{number}", 5, 2.0)
    wait = cluster.wait_of("job4")
    assert (wait.reason, wait.jobs_ahead, wait.shards_ahead) == (WaitReason.TURN, 4, 20)
    cluster.world.run_for(200 * SECOND)
    assert abs(cluster.started_at["job4"] - wait.starts_at) <= 3 * SECOND
    assert cluster.wait_of("job4") is None


@pytest.mark.parametrize(
    "changes",
    [
        lambda number: {"limits": Limits(900.0, memory_mb=600 + number)},
        lambda number: {"stages": (StageSpec("next", "onnx", estimate_s=100.0),)},
    ],
    ids=["memory", "pipelines"],
)
def test_jobs_that_differ_but_need_the_same_nodes_share_one_timer(changes):
    cluster = Cluster()
    cluster.fill(100.0)
    for number in range(6):
        cluster.submit(f"job{number}", seconds=100.0, **changes(number))
    cluster.world.run_for(3 * SECOND)
    jobs = cluster.coordinator.store.running.values()
    # The second job has a timer for a moment after each search of the first.
    assert {job.name for job in jobs if job.place_at is not None} - {"job1"} == {"job0"}


@pytest.mark.long
def test_users_for_whom_full_nodes_make_no_more_room_wait_in_the_line():
    cluster = Cluster("bd", check_invariants=False)
    cluster.submit("filler", 2 * (QUEUE_MAX + 1), 1_000.0, user="heavy")
    cluster.world.run_for(SECOND)
    for number in range(12):
        cluster.submit(f"job{number}", 8, 100.0, user="light")
        cluster.world.run_for(SECOND // 5)
    cluster.world.run_for(20 * SECOND)
    jobs = cluster.coordinator.store.running.values()
    assert sum(job.place_at is not None for job in jobs) <= 2
    assert cluster.wait_of("job11").reason is WaitReason.TURN


@pytest.mark.long
def test_jobs_in_lines_that_share_a_node_start_by_age_and_know_when():
    cluster = Cluster(check_invariants=False)
    cluster.fill(1.0)
    named = PlacementSpec(nodes=(cluster.world.host("b").id,))
    cluster.submit("old", 20)
    for number in range(12):
        cluster.submit(f"named{number}", placement=named)
    wait = cluster.wait_of("named0")
    assert (wait.jobs_ahead, wait.shards_ahead) == (1, 20)
    cluster.world.run_for(100 * SECOND)
    assert cluster.started[QUEUE_MAX + 1 :][:20] == ["old"] * 20
    assert abs(cluster.started_at["named0"] - wait.starts_at) <= 3 * SECOND


@pytest.mark.long
@pytest.mark.extended
def test_two_coordinators_that_compete_for_room_each_keep_their_order():
    cluster = Cluster("bd", check_invariants=False)
    for number, at in product(range(8), "ac"):
        cluster.submit(f"{at}{number}", 20, 1.5, at=at)
    cluster.world.run_for(240 * SECOND)
    for at in "ac":
        assert [job for job in cluster.started_at if job[0] == at] == [f"{at}{n}" for n in range(8)]


def test_a_bid_for_wide_shards_does_not_make_idle_slots_look_busy():
    world = World(1, start=1_000 * SECOND)
    for name in "ab":
        world.add(name, work=WorkPolicy(4))
    world.start()
    world.connect("a", "b", 5 * MILLISECOND)
    world.run_for(3 * SECOND)
    loads = world.node("a").scheduler.loads
    node = world.host("b").id
    loads.on_wide_probe(node, 7)
    loads.on_bid(node, Bid(7, "ok", (0,), 1.0), world.now)
    assert loads.candidate(node, "onnx", node, world.now).free == 4
    loads.on_bid(node, Bid(8, "ok", (0, SECOND, SECOND, SECOND), 1.0), world.now)
    assert loads.candidate(node, "onnx", node, world.now).free == 1


def test_jobs_that_no_node_may_run_hold_up_no_others():
    cluster = Cluster()
    for number in range(3):
        cluster.submit(f"picky{number}", priority=9, placement=PlacementSpec(labels=("gpu",)))
    cluster.submit("plain")
    cluster.world.run_for(2 * SECOND)
    assert cluster.started == ["plain"]
    wait = cluster.wait_of("picky2")
    assert (wait.reason, wait.jobs_ahead, wait.starts_at) == (WaitReason.NODE, 2, None)


@pytest.mark.long
def test_the_queue_moves_on_when_its_first_jobs_are_cancelled_or_expire():
    cluster = Cluster()
    cluster.fill(0.2)
    cluster.submit("cancelled", seconds=0.2)
    cluster.submit("expired", seconds=0.2, deadline_s=0.1)
    cluster.submit("last", seconds=0.2)
    cluster.world.inject(cluster.world.host("a"), JobCancelled(JobId("cancelled")))
    cluster.world.run_for(20 * SECOND)
    assert cluster.started[QUEUE_MAX + 1 :] == ["last"]
    assert cluster.coordinator.find("expired").row.code == "deadline"


@pytest.mark.long
def test_waiting_jobs_keep_their_order_through_a_restart():
    cluster = Cluster()
    cluster.fill(0.5, at="c")
    cluster.submit("blocker", QUEUE_MAX, 0.5, priority=4)
    jobs = [f"job{number}" for number in range(8)]
    for job in jobs:
        cluster.submit(job, seconds=0.5, priority=1)
    cluster.world.kill("a")
    cluster.world.restart("a")
    cluster.world.run_for(SECOND)
    cluster.world.connect("a", "b", 5 * MILLISECOND)
    cluster.world.run_for(90 * SECOND)
    assert cluster.started[-len(jobs) :] == jobs
    coordinator = cluster.world.node("a").scheduler.coordinator
    assert {view.row.status for view in coordinator.view()} == {JobStatus.COMPLETED}


@pytest.mark.long
def test_waiting_costs_the_same_for_ten_times_the_jobs():
    def calls(count):
        cluster = Cluster(check_invariants=False)
        cluster.fill(100.0)
        for number in range(count):
            cluster.submit(f"job{number}", seconds=100.0)
        cluster.world.run_for(20 * SECOND)
        with cProfile.Profile(builtins=False) as profile:
            cluster.world.run_for(16 * SECOND)
        return sum(entry.callcount for entry in profile.getstats())

    assert calls(200) < 1.2 * calls(20)


def test_use_is_halved_in_each_half_life_and_refunds_never_make_it_negative():
    shares = FairShare()
    shares.charge("heavy", 800, 0)
    shares.charge("light", 100, 2 * HALF_LIFE_NS)
    assert (shares.used_ns("heavy"), shares.used_ns("light")) == (200, 100)
    assert not shares.is_owed("light") and shares.is_owed("new")
    shares.charge("light", -500, 2 * HALF_LIFE_NS)
    assert shares.used_ns("light") == 0


def test_the_user_with_the_least_use_is_forgotten_at_the_limit():
    shares = FairShare()
    for number in range(USERS_MAX + 1):
        shares.charge(f"user{number}", 1 + number, 0)
    assert [shares.used_ns(f"user{number}") for number in (0, 1)] == [0, 2]
