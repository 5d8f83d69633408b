"""Dependencies between a job's shards: which can be placed or started, and with which inputs.

An intermediate output stays on the node that produced it, under that node's lease, and its
consumers fetch it from there. The coordinator passes on only its CID and location. It is released
once all of its consumers are delivered. The shards of a pipeline (see `gangs`) are placed before
their inputs exist, and start when the inputs do.
"""

from collections.abc import Container
from functools import partial
from itertools import pairwise

from meshd.cluster.blob_traffic import is_in_orbit
from meshd.cluster.directory import Directory
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.gangs import grouped
from meshd.scheduler.jobs.states import IDLE, UNPLACED, Phase
from meshd.scheduler.placement.request import expected_bytes
from meshd.scheduler.placement.transfer_cost import LIGHT_BYTES
from protocols.bounds import WORK_S_MAX
from protocols.jobspec import JobSpec, StageSpec
from protocols.types import SECOND, Duration, Instant, NodeId

SHIFT_MIN_NS = SECOND
"""Smallest change in a pipeline shard's expected start time of which its holder is notified."""

INPUT_ERRORS = (
    *("blob-missing", "fetch-timeout", "fetches-full"),
    *("size-changed", "piece-length", "hash-mismatch"),
)
"""The error codes which mean that a shard could not fetch an input, not that its program failed."""

# --- placing --------------------------------------------------------------------------------------


def rows_to_place(job: ActiveJob, count: int | None = None) -> list[int]:
    """Return the waiting rows for which the broker should find nodes now, by upward rank.

    A row qualifies if its inputs exist or it is part of a pipeline, its output is still needed, and
    it is not already being placed. Only one row per shard is returned at a time, so that
    verification copies go to different nodes. A lost intermediate output is not recomputed while
    all of its consumers are already running.

    Args:
        count: The maximum number of rows to return, or None for all.
    """
    unneeded: set[int] = set()

    def is_due(number: int) -> bool:
        shard = job.shard_of(number)
        is_free = _is_open(job, number) and job.being_placed.isdisjoint(job.copies[shard])
        return is_free and is_needed(job, shard, unneeded)

    count = len(job.waiting) if count is None else count
    return job.ready.first(count, partial(may_start, job), is_due)


def by_work(job: ActiveJob, numbers: list[int]) -> list[tuple[JobSpec | StageSpec, list[int]]]:
    """Group rows for placement as `gangs.grouped` does, and pair each group with its program.

    The group with the highest upward rank comes first.
    """
    spec = job.row.spec
    runs = {number: job.shard_of(number) for number in numbers}
    groups = grouped(spec, job.gangs, runs)
    groups.sort(key=lambda group: -max(job.ready.rank_ns(runs[number]) for number in group))
    return [(spec.work(spec.shards[runs[group[0]]]), group) for group in groups]


def refused(job: ActiveJob, number: int) -> tuple[NodeId, ...]:
    """Return the nodes that must not get a row: they declined it, or hold a copy of its shard."""
    others = (job.shards[i] for i in job.copies[job.shard_of(number)] if i != number)
    same = (row.holder for row in others if row.holder is not None)
    return tuple(dict.fromkeys((*job.watches[number].setbacks.avoided, *same)))


def may_start(job: ActiveJob, number: int) -> bool:
    """Return whether a row can still be offered, now that a node has been chosen for it.

    It must still be waiting, and its inputs must still exist unless it is part of a pipeline, whose
    shards can wait for their inputs on their nodes.
    """
    if number not in job.waiting:
        return False
    return number in job.gangs or has_inputs(job, job.shard_of(number))


def may_begin(job: ActiveJob, number: int) -> bool:
    """Return whether a shard that has a node can start running.

    A shard that takes other shards' outputs needs those to exist. The first shard of a pipeline
    needs all other shards of the pipeline to have been accepted by their nodes.
    """
    if job.spec_of(number).takes:
        return has_inputs(job, job.shard_of(number))
    return is_gang_placed(job, number)


def has_inputs(job: ActiveJob, shard: int) -> bool:
    """Return whether every shard that this shard depends on has an accepted output."""
    return all(producer in job.outputs for producer in job.row.spec.shards[shard].takes)


def _is_open(job: ActiveJob, number: int) -> bool:
    """Return whether a row is neither being placed nor awaited, and has no accepted output."""
    is_taken = number in job.being_placed or number in job.claims.absent
    return not is_taken and job.shard_of(number) not in job.outputs


def is_needed(job: ActiveJob, shard: int, unneeded: set[int]) -> bool:
    """Return whether a shard's output is a job's goal, or leads to a shard that has yet to run.

    Args:
        unneeded: The shards that are known not to be needed. Further ones are added.
    """
    is_first_run = not job.shards[shard].epoch and job.row.retry_of is None
    if is_first_run and not job.failed:
        return True
    seen = {shard}
    stack = [shard]
    while stack:
        producer = stack.pop()
        consumers = job.consumers[producer]
        if job.is_goal(producer) or any(_lacks_input(job, consumer) for consumer in consumers):
            return True
        for consumer in consumers:
            rows = (number for number in job.copies[consumer] if number in job.waiting)
            is_new = consumer not in seen and consumer not in unneeded
            if is_new and any(_is_open(job, number) for number in rows):
                seen.add(consumer)
                stack.append(consumer)
    unneeded |= seen
    return False


def _lacks_input(job: ActiveJob, shard: int) -> bool:
    """Return whether a shard is being placed, or is waiting on its node for its inputs."""
    return job.watches[shard].awaiting_input or shard in job.being_placed


# --- pipelines ------------------------------------------------------------------------------------


def wait_ns(job: ActiveJob, number: int, now: Instant) -> Duration:
    """Return how much longer a pipeline shard is expected to wait for its inputs."""
    return min(max(0, job.watches[number].begins_at - now), WORK_S_MAX * SECOND)


def is_gang_placed(job: ActiveJob, number: int) -> bool:
    """Return whether nodes have accepted all other shards of this shard's pipeline."""
    others = (i for i in job.gangs.get(number, ()) if i not in job.abandoned)
    return all(job.shards[i].phase not in UNPLACED for i in others if i != number)


def has_gang_begun(job: ActiveJob, gang: tuple[int, ...]) -> bool:
    """Return whether any shard of a pipeline is running or holds an output still needed."""
    return any(job.shards[i].phase not in IDLE and not job.watches[i].awaiting_input for i in gang)


def expect_followers(job: ActiveJob, number: int, now: Instant) -> list[int]:
    """Update the expected starts of later pipeline shards, now that this shard has its inputs.

    Each is set to the earliest possible time, because a slot that is reserved too late would be
    given to other work.

    Returns:
        The later shards whose holders must be notified.
    """
    to_notify = []
    at = now
    for before, follower in pairwise(i for i in job.gangs[number] if i >= number):
        watch = job.watches[follower]
        at = at + job.watches[before].work_ns
        if watch.awaiting_input and abs(at - watch.begins_at) >= SHIFT_MIN_NS:
            watch.expect_inputs(at)
            to_notify += [follower] if job.shards[follower].phase is Phase.HELD else []
    return to_notify


# --- deliveries -----------------------------------------------------------------------------------


def releasable_rows(job: ActiveJob, shard: int) -> list[int]:
    """Return the rows that are no longer needed once this shard's output is delivered.

    They are the shard's own row and copies and, transitively, those of every shard whose output has
    no undelivered consumer left.
    """
    done = {shard: None}
    queue = [shard]
    while queue:
        for producer in job.row.spec.shards[queue.pop()].takes:
            if producer in done or job.shards[producer].phase is Phase.DELIVERED:
                continue
            if all(_is_done(job, consumer, done) for consumer in job.consumers[producer]):
                done[producer] = None
                queue.append(producer)
    return [number for over in done for number in job.copies[over]]


def is_last(job: ActiveJob, shard: int) -> bool:
    """Return whether delivering this shard's output completes the job."""
    return job.count[Phase.DELIVERED] + len(releasable_rows(job, shard)) == len(job.shards)


def _is_done(job: ActiveJob, shard: int, done: Container[int]) -> bool:
    return shard in done or job.shards[shard].phase is Phase.DELIVERED


def crosses_ground_link(job: ActiveJob, shard: int, directory: Directory) -> bool:
    """Return whether a pipeline shard would fetch far more over a ground link than was planned.

    A pipeline is placed before its outputs exist, so only by the sizes that its job declares.
    """
    spec = job.row.spec
    node = job.shards[shard].holder
    for earlier in job.spec_of(shard).takes:
        number = job.producer_of(earlier)
        own = spec.shards[earlier]
        planned_bytes = max(LIGHT_BYTES, 2 * expected_bytes(spec.work(own), own))
        if number is not None and job.watches[number].made_bytes > planned_bytes:
            maker = job.shards[number].holder
            if node and maker and is_in_orbit(directory, node) != is_in_orbit(directory, maker):
                return True
    return False
