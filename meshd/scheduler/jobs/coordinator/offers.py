"""The content of the offer of a shard: its program, its options and its inputs."""

from collections.abc import Sequence
from itertools import islice

from msgspec.structs import replace

from meshd.core import BlobPushed, Effect
from meshd.network.blobs.server import PUSHED_MAX
from meshd.scheduler.jobs.attempts import shard_folder
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.coordinator.stages import has_inputs, wait_ns
from meshd.scheduler.jobs.source_names import source_name
from meshd.scheduler.placement.estimates import claimed_ns
from meshd.scheduler.placement.gpu_needs import accelerator_of
from protocols.bounds import ENV_SIZE, INPUTS_MAX
from protocols.guard import Members
from protocols.job import Input, Offer, Passed, PassedFiles, inputs_digest
from protocols.jobspec import CPU, NO_OPTIONS, JobSpec, RunOptions, ShardSpec, image_cids
from protocols.platforms import image_for
from protocols.reservations import offered_limits
from protocols.types import Cid, Duration, Instant, NodeId

INPUT_NAME_VARIABLE = "MESHD_INPUT_NAME"
"""The environment variable in which a shard gets the name of the file from which it descends."""

SOURCED_PASSED_MAX = INPUTS_MAX // 2
"""Number of passed archives above which an offer names no further sources, to fit in a packet."""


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
        passed=None if awaits_input else passed_files(job, number, first=len(inputs)),
    )


def has_same_terms(job: ActiveJob, number: int, other: int) -> bool:
    """Return whether `offer_like` can derive a row's offer from that of another in its batch.

    The job must have neither stages nor copies, as `batches.is_tiny` demands.
    """
    spec = job.row.spec
    shard = spec.shards[number]
    has_own_files = spec.publish or spec.parts or shard.held_by
    if job.row.input_names and not source_name(job.row, number) and source_name(job.row, other):
        return False
    return not has_own_files and shard.weight == spec.shards[other].weight


def offer_like(other: Offer, job: ActiveJob, number: int, home: NodeId) -> Offer:
    """Return the offer of a row that `has_same_terms` as the row of the `other` offer."""
    shard = job.row.spec.shards[number]
    row = job.shards[number]
    offer = replace(
        other,
        shard=number,
        epoch=row.epoch,
        inputs=_own_inputs(shard, home),
        command=shard.command,
        state=row.saved,
        ran_ns=row.saved_ns,
    )
    return with_input_name(offer, job) if job.row.input_names else offer


def with_input_name(offer: Offer, job: ActiveJob) -> Offer:
    """Return an offer whose environment names the shard's source, unless the job sets it."""
    shard = job.shard_of(offer.shard)
    spec = job.row.spec
    env = spec.work(spec.shards[shard]).env or {}
    name = source_name(job.row, shard)
    if not name or offer.kind == "onnx" or len(env) >= ENV_SIZE:
        return offer
    options = replace(offer.options or NO_OPTIONS, env={INPUT_NAME_VARIABLE: name} | env)
    return replace(offer, options=options)


def fitted(offer: Offer) -> Offer:
    """Return an offer that fits in a packet, with the memory that its shard reserves."""
    offer = replace(offer, limits=offered_limits(offer.limits))
    is_crowded = len(offer.passed or ()) > SOURCED_PASSED_MAX
    return replace(offer, sources=None) if is_crowded else offer


def published_name(job: ActiveJob, number: int) -> str:
    """Return the name under which a row's outputs are published, or "" if they are not.

    It has the identity of the job's first attempt, so the names of two jobs never collide.
    """
    shard = job.shard_of(number)
    if not job.row.spec.publish or job.consumers[shard]:
        return ""
    return shard_folder(job.name, job.row, shard)


def options_of(
    spec: JobSpec, shard: ShardSpec, features: Sequence[str], publish: str = ""
) -> RunOptions | None:
    """Return the options of a shard's offer to a node with these features, or None if it has none.

    The offer names the image for that node's platform only. If the node has meanwhile stopped
    advertising one, it names another, so that the node declines and never runs the bare command.
    """
    work = spec.work(shard)
    whole = work.image or {}
    image = whole and (image_for(whole, features) or dict(islice(whole.items(), 1)))
    inputs = (shard.input, *(shard.more_inputs or ()))
    files = (work.model, *inputs, *(file.cid for file in work.files), *image_cids(image))
    options = RunOptions(
        python=spec.python or None,
        environments=spec.environments or {},
        piped=bool(spec.piped),
        env=work.env or {},
        accelerator=accelerator_of(spec, work) if work.kind == "onnx" else spec.accelerator or CPU,
        parts=spec.parts_of(files),
        image=image,
        user=work.user or None,
        entrypoint=work.entrypoint if isinstance(work.entrypoint, tuple) else None,
        shm_mb=work.shm_mb or None,
        network=work.network or "host",
        live_output=bool(spec.live_output),
        archives=tuple(file.path for file in work.files if file.archive),
        publish=publish,
        beside=spec.beside or "",
        inline_blobs=spec.inline_blobs or (),
    )
    return None if options == NO_OPTIONS else options


def consumed_inputs(job: ActiveJob, number: int) -> tuple[Input, ...]:
    """Return the existing outputs of other shards that a row consumes, each with its holder."""
    producers = job.spec_of(number).takes
    rows = [row for shard in producers if (row := job.result_of(shard)) is not None]
    return tuple(Input(row.output, row.holder) for row in rows if row.output and row.holder)


def passed_files(job: ActiveJob, number: int, first: int = 0) -> Passed | None:
    """Return the archives of `out/` that a row gets with `consumed_inputs`, or None if none.

    Args:
        first: The position of the first consumed input among the inputs of the message.
    """
    own = job.spec_of(number)
    if not own.takes or not uses_files(job, number):
        return None
    made = [(shard, row) for shard in own.takes if (row := job.result_of(shard)) is not None]
    passed = {
        shard: PassedFiles(position, shard, row.out_files[0])
        for position, (shard, row) in enumerate(made, first)
        if row.out_files
    }
    return tuple(passed.values()) or None


def uses_files(job: ActiveJob, number: int) -> bool:
    """Return whether a row's program can read and leave files, which a model cannot."""
    return job.row.spec.work(job.spec_of(number)).kind != "onnx"


def digest_of_inputs(job: ActiveJob, number: int) -> bytes | None:
    """Return the digest of the inputs that a row would get now, or None if any is missing."""
    if not has_inputs(job, job.shard_of(number)):
        return None
    own = _own_inputs(job.spec_of(number), job.sink)
    return inputs_digest((*own, *consumed_inputs(job, number)), passed_files(job, number))


def pushed(job: ActiveJob, number: int, node: NodeId) -> list[Effect]:
    """Return effects that push a row's small files to `node` ahead of the offer."""
    shard = job.spec_of(number)
    work = job.row.spec.work(shard)
    own = None if shard.held_by else shard.input
    files = (work.model, job.shards[number].saved, own, *(file.cid for file in work.files))
    files += () if shard.gathered else shard.more_inputs or ()
    return [BlobPushed(cid, node) for cid in files[:PUSHED_MAX] if cid is not None]


def with_batched_pushes(effects: list[Effect]) -> list[Effect]:
    """Return the effects with all pushes to each node merged into one, ahead of the offers."""
    by_node: dict[NodeId, dict[Cid, None]] = {}
    for effect in effects:
        if type(effect) is BlobPushed:
            by_node.setdefault(effect.node, {})[effect.cid] = None
    pushes = [BlobPushed(cid, node, tuple(more)) for node, (cid, *more) in by_node.items()]
    return [*pushes, *[effect for effect in effects if type(effect) is not BlobPushed]]


def _own_inputs(shard: ShardSpec, home: NodeId) -> tuple[Input, ...]:
    """Return the inputs of a shard that no other shard makes, each with the node that has it."""
    first = () if shard.input is None else (Input(shard.input, shard.held_by or home),)
    if shard.gathered:
        return (*first, *(Input(cid, file.holder) for cid, file in shard.gathered_inputs))
    return (*first, *(Input(cid, home) for cid in shard.more_inputs or ()))
