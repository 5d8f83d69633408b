"""Which shards of a job can be placed and started, and with which inputs.

An output that other shards take stays with its holder, under its lease, and is fetched from there;
the leader of the job passes on its name alone. It is given up when all that take it are delivered.
Parts of pipelines (`gangs`) are placed before their inputs exist, and begin when these do.
"""

from __future__ import annotations

from collections.abc import Container
from itertools import pairwise

from meshd.core import BlobPushed, Effect
from meshd.jobs.gangs import grouped
from meshd.jobs.job import ActiveJob
from meshd.jobs.states import IDLE, UNPLACED, Phase
from meshd.placement.estimates import claimed_ns
from meshd.placement.messenger import PUSHED_MAX
from protocols.bounds import WORK_NS_MAX
from protocols.guard import Members
from protocols.job import Input, Offer
from protocols.jobspec import CPU, NO_OPTIONS, JobSpec, RunOptions, ShardSpec, StageSpec
from protocols.types import SECOND, Duration, Instant, NodeId

SHIFT_MIN_NS = SECOND
"""Holders of a pipeline get word of another start if that is so much earlier or later."""

INPUT_ERRORS = (
    *("blob-missing", "fetch-timeout", "fetches-full"),
    *("size-changed", "piece-length", "hash-mismatch"),
)
"""Codes of a shard that could not get its inputs: no fault of its own."""

# --- placing --------------------------------------------------------------------------------------


def rows_to_place(job: ActiveJob) -> list[int]:
    """Rows to find nodes for: their inputs exist, or they are part of a pipeline; their output is
    still needed, and no node is looked for yet. Of each shard one at a time: its copies go to other
    nodes.

    A shard that was lost with its output while all that take it are at work is not made again yet.
    """
    waiting = [number for number in sorted(job.waiting) if _is_open(job, number)]
    if job.staged:
        needed: set[int] = set()
        for shard in sorted({job.shard_of(number) for number in waiting}, reverse=True):
            consumers = job.consumers[shard]  # they come after it
            if not consumers or any(c in needed or _lacks_input(job, c) for c in consumers):
                needed.add(shard)
        ready = {shard for shard in needed if shard in job.gangs or has_inputs(job, shard)}
        waiting = [number for number in waiting if job.shard_of(number) in ready]
    if not job.row.copies:
        return waiting
    first = {job.shard_of(number): number for number in reversed(waiting)}
    return [n for s, n in sorted(first.items()) if job.being_placed.isdisjoint(job.copies[s])]


def by_work(job: ActiveJob, numbers: list[int]) -> list[tuple[JobSpec | StageSpec, list[int]]]:
    """Rows by the work that they run, as `grouped` has it."""
    spec = job.row.spec
    runs = {number: job.shard_of(number) for number in numbers}
    groups = grouped(spec, job.gangs, runs)
    return [(spec.work(spec.shards[runs[group[0]]]), group) for group in groups]


def refused(job: ActiveJob, number: int) -> tuple[NodeId, ...]:
    """Nodes that are not to have a row: those that declined it, or run the same shard."""
    others = (job.shards[i] for i in job.copies[job.shard_of(number)] if i != number)
    same = (row.holder for row in others if row.holder is not None)
    return tuple(dict.fromkeys((*job.watches[number].declined, *same)))


def may_start(job: ActiveJob, number: int) -> bool:
    """Whether a row still waits, and its inputs still exist, now that there is a node for it. A
    part of a pipeline can wait with its holder.
    """
    if job.shards[number].phase is not Phase.WAITING:
        return False
    return number in job.gangs or has_inputs(job, job.shard_of(number))


def may_begin(job: ActiveJob, number: int) -> bool:
    """Whether a shard that has a node can run there: the first of a pipeline when all parts have
    theirs, any other one when its inputs exist.
    """
    if job.spec_of(number).takes:
        return has_inputs(job, job.shard_of(number))
    return is_gang_placed(job, number)


def has_inputs(job: ActiveJob, shard: int) -> bool:
    return all(producer in job.outputs for producer in job.row.spec.shards[shard].takes)


def _is_open(job: ActiveJob, number: int) -> bool:
    """Whether a row has no node yet, and its shard no output."""
    return number not in job.being_placed and job.shard_of(number) not in job.outputs


def _lacks_input(job: ActiveJob, shard: int) -> bool:
    """Whether a shard has a node, or is about to, but not its inputs."""
    return job.watches[shard].awaiting_input or shard in job.being_placed


# --- offers ---------------------------------------------------------------------------------------


def offer_of(
    job: ActiveJob, number: int, home: NodeId, lease_ns: Duration, guardians: Members, now: Instant
) -> Offer:
    """The offer of a row by its leader, `home`, which has the files of the job."""
    spec = job.row.spec
    shard = job.spec_of(number)
    own = job.shard_of(number)
    work = spec.work(shard)
    row = job.shards[number]
    awaits_input = job.watches[number].awaiting_input
    inputs = () if shard.input is None else (Input(shard.input, home),)
    is_compared = len(job.copies[own]) > 1
    return Offer(
        job=job.name,
        shard=number,
        epoch=row.epoch,
        kind=work.kind,
        model=work.model,
        inputs=inputs if awaits_input else inputs + consumed_inputs(job, number),
        files=work.files,
        command=shard.command,
        limits=work.limits,
        estimate_ns=claimed_ns(work, shard),
        lease_ns=lease_ns,
        ends_at=job.deadline,
        priority=spec.priority,
        sketch=spec.tolerance > 0 and work.kind == "onnx",
        state=row.saved,
        guardians=guardians,
        waits_ns=wait_ns(job, number, now) if awaits_input else None,
        ran_ns=row.saved_ns,
        sink=None if job.consumers[own] or is_compared else job.sink,
        options=_options(spec, shard),
    )


def _options(spec: JobSpec, shard: ShardSpec) -> RunOptions | None:
    work = spec.work(shard)
    options = RunOptions(
        env=work.env or {},
        accelerator=spec.accelerator or CPU,
        parts=spec.parts_of((work.model, shard.input, *(file.cid for file in work.files))),
        live_output=bool(spec.live_output),
    )
    return None if options == NO_OPTIONS else options


def consumed_inputs(job: ActiveJob, number: int) -> tuple[Input, ...]:
    """Outputs of other shards that a row takes, as far as they exist, with their holders."""
    producers = job.spec_of(number).takes
    rows = [row for shard in producers if (row := job.result_of(shard)) is not None]
    return tuple(Input(row.output, row.holder) for row in rows if row.output and row.holder)


def pushed(job: ActiveJob, number: int, node: NodeId) -> list[Effect]:
    """Small files that a row needs are sent ahead of its offer."""
    shard = job.spec_of(number)
    work = job.row.spec.work(shard)
    files = (work.model, job.shards[number].saved, shard.input, *(file.cid for file in work.files))
    return [BlobPushed(cid, node) for cid in files[:PUSHED_MAX] if cid is not None]


# --- pipelines ------------------------------------------------------------------------------------


def wait_ns(job: ActiveJob, number: int, now: Instant) -> Duration:
    """How long a part of a pipeline is expected to wait for its inputs."""
    return min(max(0, job.watches[number].begins_at - now), WORK_NS_MAX)


def is_gang_placed(job: ActiveJob, number: int) -> bool:
    """Whether all other parts of a shard's pipeline have their nodes."""
    others = job.gangs.get(number, ())
    return all(job.shards[i].phase not in UNPLACED for i in others if i != number)


def has_gang_begun(job: ActiveJob, gang: tuple[int, ...]) -> bool:
    """Whether any part of a pipeline works, or has an output that is still needed."""
    return any(job.shards[i].phase not in IDLE and not job.watches[i].awaiting_input for i in gang)


def shift_followers(job: ActiveJob, number: int, now: Instant) -> list[int]:
    """A part of a pipeline begins now. Those behind it are expected as much later, or earlier, as
    this one was; they are returned if their holders should know. Before revision 2.
    """
    late_ns = now - job.watches[number].begins_at
    if abs(late_ns) < SHIFT_MIN_NS:
        return []
    followers = [i for i in job.gangs[number] if i > number and job.watches[i].awaiting_input]
    for follower in followers:
        job.watches[follower].begins_at += late_ns
    return [i for i in followers if job.shards[i].phase is Phase.HELD]


def expect_followers(job: ActiveJob, number: int, now: Instant) -> list[int]:
    """A part of a pipeline has its inputs. Those behind it are expected at the earliest, and are
    returned if their holders should know: a slot that is kept too late goes to other work.
    """
    told = []
    at = now
    for before, follower in pairwise(i for i in job.gangs[number] if i >= number):
        watch = job.watches[follower]
        at = at + job.watches[before].work_ns
        if watch.awaiting_input and abs(at - watch.begins_at) >= SHIFT_MIN_NS:
            watch.begins_at = at
            told += [follower] if job.shards[follower].phase is Phase.HELD else []
    return told


# --- deliveries -----------------------------------------------------------------------------------


def releasable_rows(job: ActiveJob, shard: int) -> list[int]:
    """Rows that are needed no more once the output of this shard is delivered: its own and its
    copies, and those of the shards whose outputs it was the last to take.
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
    """Whether nothing is left to deliver once the output of this shard is."""
    return job.count[Phase.DELIVERED] + len(releasable_rows(job, shard)) == len(job.shards)


def _is_done(job: ActiveJob, shard: int, done: Container[int]) -> bool:
    return shard in done or job.shards[shard].phase is Phase.DELIVERED
