"""The content of the offer of a shard: its program, its options and its inputs."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice

from meshd.core import BlobPushed, Effect
from meshd.scheduler.jobs.job import ActiveJob
from meshd.scheduler.jobs.stages import has_inputs, wait_ns
from meshd.scheduler.placement.estimates import claimed_ns
from meshd.scheduler.placement.messenger import PUSHED_MAX
from protocols.guard import Members
from protocols.job import Input, Offer, inputs_digest
from protocols.jobspec import CPU, NO_OPTIONS, JobSpec, RunOptions, ShardSpec, image_cids
from protocols.platforms import image_for
from protocols.types import Duration, Instant, NodeId


def offer_of(
    job: ActiveJob, number: int, home: NodeId, lease_ns: Duration, guardians: Members, now: Instant
) -> Offer:
    """Build the `Offer` message for row `number` of a job, without its `options`.

    Args:
        home: The job's current leader, from which the job's files can be fetched.
        lease_ns: The duration of the offered lease.
        guardians: The nodes with which the holder renews its lease if the leader is lost.
    """
    spec = job.row.spec
    shard = job.spec_of(number)
    own = job.shard_of(number)
    work = spec.work(shard)
    row = job.shards[number]
    awaits_input = job.watches[number].awaiting_input
    inputs = _own_inputs(shard, home)
    is_compared = job.is_verified and len(job.copies[own]) > 1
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
        user=job.row.user,
    )


def options_of(spec: JobSpec, shard: ShardSpec, features: Sequence[str]) -> RunOptions | None:
    """Return the options of a shard's offer to a node with these features, or None if it has none.

    The offer names the image for that node's platform only. If the node has meanwhile stopped
    advertising one, it names another, so that the node declines and never runs the bare command.
    """
    work = spec.work(shard)
    whole = work.image or {}
    image = image_for(whole, features) or dict(islice(whole.items(), 1))
    inputs = (shard.input, *(shard.more_inputs or ()))
    files = (work.model, *inputs, *(file.cid for file in work.files), *image_cids(image))
    options = RunOptions(
        python=spec.python or None,
        environments=spec.environments or {},
        piped=bool(spec.piped),
        env=work.env or {},
        accelerator=spec.accelerator or CPU,
        parts=spec.parts_of(files),
        image=image,
        user=work.user or None,
        entrypoint=work.entrypoint if isinstance(work.entrypoint, tuple) else None,
        shm_mb=work.shm_mb or None,
        network=work.network or "host",
        live_output=bool(spec.live_output),
        archives=tuple(file.path for file in work.files if file.archive),
    )
    return None if options == NO_OPTIONS else options


def consumed_inputs(job: ActiveJob, number: int) -> tuple[Input, ...]:
    """Return the existing outputs of other shards that a row consumes, each with its holder."""
    producers = job.spec_of(number).takes
    rows = [row for shard in producers if (row := job.result_of(shard)) is not None]
    return tuple(Input(row.output, row.holder) for row in rows if row.output and row.holder)


def digest_of_inputs(job: ActiveJob, number: int) -> bytes | None:
    """Return the digest of the inputs that a row would get now, or None if any is missing."""
    if not has_inputs(job, job.shard_of(number)):
        return None
    own = _own_inputs(job.spec_of(number), job.sink)
    return inputs_digest((*own, *consumed_inputs(job, number)))


def pushed(job: ActiveJob, number: int, node: NodeId) -> list[Effect]:
    """Return effects that push a row's small files to `node` ahead of the offer."""
    shard = job.spec_of(number)
    work = job.row.spec.work(shard)
    own = None if shard.held_by else shard.input
    files = (work.model, job.shards[number].saved, own, *(file.cid for file in work.files))
    return [BlobPushed(cid, node) for cid in files[:PUSHED_MAX] if cid is not None]


def _own_inputs(shard: ShardSpec, home: NodeId) -> tuple[Input, ...]:
    """Return the inputs of a shard that no other shard makes, each with the node that has it."""
    first = () if shard.input is None else (Input(shard.input, shard.held_by or home),)
    return (*first, *(Input(cid, home) for cid in shard.more_inputs or ()))
