"""Submits and retries simulated jobs in which some shards exceed their limits."""

from meshd.core import JobRetried
from meshd.scheduler.jobs.states import JobStatus, JobView
from protocols.jobspec import JobSpec, Limits, ShardSpec
from protocols.types import SECOND, JobId
from sim.outcomes.recorder import JobLog
from sim.world import World

LIMITS = Limits(wall_s=10)
"""Limits that a shard of weight 1 or 4 meets, and a shard of weight `BAD` exceeds."""

BAD = 6.0
"""The weight of a shard that fails, unless its node is sped up."""


def sweep(*weights: float) -> tuple[ShardSpec, ...]:
    return tuple(ShardSpec(command=(str(n),), weight=weight) for n, weight in enumerate(weights))


def submit(world: World, shards: tuple[ShardSpec, ...], **changes: object) -> JobId:
    options = {"estimate_s": 2.0, "limits": LIMITS, "keep_going": True, **changes}
    return world.submit("a", JobSpec("sweep", "onnx", shards, world.host("d").id, **options))


def ended(world: World, job: JobId) -> JobView:
    for _ in range(300):
        world.run_for(SECOND)
        if (view := world.job(job)) and view.row.status is not JobStatus.RUNNING:
            return view
    raise AssertionError(f"{job} has not ended")


def retry(world: World, job: JobId, node: str) -> JobId:
    """Speed up all nodes, so that no shard fails any more, and retry a job."""
    for host in world.hosts.values():
        host.speed_factor = 4.0
    attempt = JobId(f"{job}~2")
    world.recorder.jobs[attempt] = JobLog(attempt, world.host(node).id, world.now, 0, "sweep")
    world.post(world.host(node), JobRetried(job))
    return attempt
