"""Tests `keep_going`, `retries` and retried jobs in simulated meshes, under all invariants."""

from random import Random

import pytest

from meshd.core import JobCancelled
from meshd.scheduler.jobs.attempts import ATTEMPTS_MAX, attempt_ids
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.states import FailedRun, JobStatus
from protocols.jobspec import ShardSpec, StageSpec
from protocols.types import MINUTE, SECOND, JobId
from sim.engine.modelled_shards import expected_outputs
from sim.invariants.invariant import Violation
from sim.world import World
from tests.scheduler.jobs.failing_sweeps import BAD, LIMITS, ended, retry, submit, sweep
from tests.scheduler.jobs.ring_worlds import NAMES, ring


def stored(world: World, job: JobId) -> dict[int, str]:
    results = world.node("d").scheduler.sink.results_of(job)
    return {shard: row.output for shard, row in results.items()}


def offered(world: World, job: JobId) -> list[int | None]:
    return [step.shard for _, step in world.recorder.jobs[job].steps if step.what == "offered"]


def leader(world: World, job: JobId) -> str:
    hosts = world.hosts.values()
    return next(h.name for h in hosts if h.node and h.node.scheduler.coordinator.find(job))


@pytest.mark.long
@pytest.mark.parametrize("retries", [0, 3])
def test_a_failed_shard_runs_as_often_as_asked_and_a_retry_runs_only_that_shard(retries) -> None:
    world = ring(("a", "d"))
    job = submit(world, sweep(BAD, 1, 4, 4, 1), retries=retries)
    view = ended(world, job)
    assert (view.row.status, view.row.code) == (JobStatus.FAILED, "wall-limit")
    assert view.rows[0].failures == 1 + retries
    assert sorted(stored(world, job)) == [1, 2, 3, 4]
    attempt = retry(world, job, "a")
    assert ended(world, attempt).row.status is JobStatus.COMPLETED
    assert offered(world, attempt) == [0]
    assert stored(world, job) == dict(enumerate(expected_outputs(view.row.spec)))


@pytest.mark.long
@pytest.mark.parametrize("restarts", [False, True])
def test_the_next_coordinator_does_not_run_a_shard_that_was_given_up(restarts: bool) -> None:
    world = ring()
    job = submit(world, sweep(BAD, *[4] * 20), retries=0)
    while not world.recorder.jobs[job].reports["given-up"]:
        world.run_for(SECOND)
    world.run_for(SECOND)
    runs = offered(world, job).count(0)
    world.kill("a")
    if restarts:
        world.restart("a")
    assert ended(world, job).row.code == "wall-limit"
    assert offered(world, job).count(0) == runs
    (node,) = (step.node for _, step in world.recorder.jobs[job].steps if step.what == "given-up")
    assert world.job(job).rows[0].failed_run == FailedRun(node, 10 * SECOND)
    assert sorted(stored(world, job)) == list(range(1, 21))
    assert (leader(world, job) == "a") == restarts
    attempt = retry(world, job, leader(world, job))
    assert ended(world, attempt).row.status is JobStatus.COMPLETED
    assert len(stored(world, job)) == 21


@pytest.mark.long
def test_a_retry_of_a_cancelled_job_survives_the_loss_of_its_coordinator() -> None:
    world = ring()
    job = submit(world, sweep(*[4] * 20), keep_going=False)
    world.run_for(12 * SECOND)
    world.post(world.host("a"), JobCancelled(job))
    ended(world, job)
    before = set(stored(world, job))
    attempt = retry(world, job, "a")
    world.run_for(SECOND)
    world.kill("a")
    assert ended(world, attempt).row.status is JobStatus.COMPLETED
    assert before and before.isdisjoint(offered(world, attempt))
    assert len(stored(world, job)) == 20


@pytest.mark.long
@pytest.mark.parametrize(
    "seed", [*range(3), *(pytest.param(n, marks=pytest.mark.extended) for n in range(3, 40))]
)
def test_exactly_the_results_that_need_no_failed_shard_are_delivered(seed: int) -> None:
    """Random stages, failures and verification, while a random node is down for a while."""
    rng = Random(seed)
    shards: list[ShardSpec] = []
    lost: set[int] = set()
    for index in range(12):
        earlier = range(index // 4 * 4)[-4:]
        takes = rng.choice([(), (index - 4,), (index - 4,), tuple(earlier[:2])]) if earlier else ()
        weight = rng.choice([1, 1, 1, 1, 4, BAD])
        shards.append(ShardSpec(None, (str(index),), index // 4, takes, weight))
        if weight == BAD or lost.intersection(takes):
            lost.add(index)
    world = ring(seed=seed)
    stages = (StageSpec("next", "onnx", estimate_s=2.0, limits=LIMITS),) * 2
    verify = rng.choice(["none", "none", "dup"])
    job = submit(world, tuple(shards), stages=stages, verify=verify, retries=1)
    world.run_for(rng.randrange(1, 25) * SECOND)
    victim = rng.choice(("a", *NAMES))
    world.kill(victim)
    world.run_for(rng.choice([1, 30]) * SECOND)
    world.restart(victim)
    view = ended(world, job)
    assert view.row.code == ("wall-limit" if lost else "")
    assert set(stored(world, job)) == set(view.result_shards) - lost
    world.run_for(MINUTE)
    if lost:
        assert ended(world, retry(world, job, "a")).row.status is JobStatus.COMPLETED
    expected = expected_outputs(view.row.spec)
    assert stored(world, job) == {shard: expected[shard] for shard in view.result_shards}


def test_attempts_of_long_ids_fit_the_protocol_and_differ() -> None:
    ids = [name for last in "xy" for name in attempt_ids(JobId("j" * 39 + last))]
    assert len(set(ids)) == 2 * ATTEMPTS_MAX and max(map(len, ids)) == 40


def test_the_invariant_catches_a_job_that_ends_at_its_first_failed_shard(monkeypatch) -> None:
    monkeypatch.setattr(ActiveJob, "is_exhausted", property(lambda job: bool(job.failed)))
    world = ring(("a", "d"))
    with pytest.raises(Violation, match="a failed shard does not stop the others"):
        ended(world, submit(world, sweep(BAD, *[4] * 8), retries=0))


@pytest.mark.long
def test_the_sound_shards_before_a_gathering_stage_run_to_their_end() -> None:
    world = ring()
    shards = (*sweep(BAD, *[4] * 20), ShardSpec(None, ("sum",), 1, tuple(range(21))))
    stages = (StageSpec("sum", "onnx", estimate_s=2.0, limits=LIMITS),)
    view = ended(world, submit(world, shards, stages=stages, retries=0))
    assert view.row.code == "wall-limit" and all(row.output for row in view.rows[1:21])
