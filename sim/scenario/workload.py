"""Synthetic input files and specs for the jobs and services of a scenario."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator

import msgspec
from msgspec import UNSET

from meshd.core import FilePublished, StandingJobWanted
from meshd.network.files.names import name_fault
from meshd.scheduler.jobs.states import JobView, Phase
from protocols.bounds import WORK_NS_MAX
from protocols.cid import cid_of
from protocols.jobspec import DEFAULT_PRIORITY, JobSpec, Limits, PlacementSpec, ShardSpec, StageSpec
from protocols.types import SECOND, Cid, Instant, NodeId
from sim.engine.modelled_shards import ROUTINE_MARK, URGENT_MARK, VARYING, filter_command
from sim.engine.random_streams import random_stream
from sim.engine.repeated_bytes import PATTERN_BYTES, RepeatedBytes
from sim.scenario.actions import Publish, Serve, Standing, Submit
from sim.scenario.errors import ScenarioError
from sim.scenario.node_selection import as_names

UNFINISHED = (Phase.OFFERED, Phase.HELD)
"""The phases in which a shard is assigned to a node but has no result yet."""


def job_files(seed: int, submit: Submit, number: int) -> tuple[list[bytes], bytes]:
    """Return all of `each_job_file` at once, as the input files and the model file."""
    *inputs, model = each_job_file(seed, submit, number)
    return inputs, model


def each_job_file(seed: int, submit: Submit, number: int) -> Iterator[bytes]:
    """Yield the input file of each shard and then the model file, for the run's `number`-th job.

    The contents are pseudo-random, determined by the seed, and differ from file to file. The files
    of a job with a chosen id depend on its id and name, so that it can be submitted again.
    """
    key = f"{submit.id}/{submit.name}" if submit.id else number
    for shard in range(submit.shards):
        yield _file(seed, submit.input_bytes, key, shard)
    yield _file(seed, submit.model_bytes, key, "model")


def _file(seed: int, size: int, *key: int | str) -> bytes:
    """Generate a file of `size` bytes by repeating a few random bytes derived from seed and key."""
    return RepeatedBytes(random_stream(seed, "file", *key).randbytes(PATTERN_BYTES), size)[:]


def modelled_job(
    submit: Submit,
    sink: NodeId,
    inputs: list[Cid],
    model: Cid,
    id_of: Callable[[str], NodeId] | None = None,
) -> JobSpec:
    """Build the spec of a simulated job, whose shards run for exactly their estimated time.

    Args:
        id_of: Returns the id of the node that has a name. A job with `on` needs it.

    Raises:
        ScenarioError: If the action stands for several jobs, or has `on` and `id_of` is missing.
    """
    if submit.count is not UNSET:
        raise ScenarioError("this call makes one job: leave out `count`, or use `mesh.submit`")
    if submit.on and id_of is None:
        raise ScenarioError("a job with `on` needs the ids of its nodes: pass `id_of`")
    nodes = tuple(map(id_of, as_names(submit.on))) if submit.on and id_of else ()
    output_bytes = submit.output_bytes or 0
    limits = _limits(submit.estimate_s, submit.checkpoint_s)
    rows = submit.stages - 1 + submit.gather
    stage = StageSpec(
        "next",
        "onnx",
        model,
        estimate_s=submit.estimate_s,
        output_bytes=output_bytes,
        limits=limits,
    )
    return JobSpec(
        name=submit.name,
        kind="onnx",
        shards=_shards(submit, inputs),
        stages=(stage,) * rows,
        sink=sink,
        model=model,
        deadline_s=submit.deadline_s,
        estimate_s=submit.estimate_s,
        limits=limits,
        verify=submit.verify,
        guardians=submit.guardians,
        output_bytes=output_bytes,
        priority=DEFAULT_PRIORITY if submit.priority is UNSET else submit.priority,
        placement=PlacementSpec(nodes=nodes),
    )


def modelled_service_turn(seed: int, serve: Serve) -> tuple[JobSpec, bytes]:
    """Return the job spec for one turn of a simulated service, and the service's program file.

    A turn runs for exactly its estimated time.
    """
    program = _file(seed, serve.program_bytes, "service", serve.name)
    turn = JobSpec(
        serve.name,
        "onnx",
        (ShardSpec(),),
        model=cid_of(program),
        estimate_s=serve.estimate_s,
    )
    return turn, program


def stored_request(
    seed: int,
    action: Publish | Standing,
    store: Callable[[bytes], Cid],
    id_of: Callable[[str], NodeId],
    now: Instant,
) -> FilePublished | StandingJobWanted:
    """Pass an action's file or program to `store`, and return the event for the action's node.

    Raises:
        ScenarioError: If no file can be published under the action's name.
    """
    if isinstance(action, Publish):
        if fault := name_fault(action.name):
            raise ScenarioError(f"cannot publish {action.name!r}: {fault}")
        rest = random_stream(seed, action.source, action.name, now).randbytes(PATTERN_BYTES - 1)
        mark = URGENT_MARK if action.urgent else ROUTINE_MARK
        data = RepeatedBytes(mark + rest, action.size_bytes)[:]
        return FilePublished(action.name, store(data), len(data))
    model = _file(seed, action.model_bytes, "standing", action.name)
    spec = JobSpec(
        action.name,
        "onnx",
        (ShardSpec(command=filter_command(action.output_bytes, action.urgent_bytes)),),
        model=store(model),
        estimate_s=action.estimate_s,
        limits=_limits(action.estimate_s),
    )
    nodes = tuple(map(id_of, as_names(action.on)))
    encoded = msgspec.msgpack.encode(spec)
    return StandingJobWanted(action.name, encoded, action.pattern, nodes)


def _limits(estimate_s: float, checkpoint_s: float = 0.0) -> Limits:
    """Return limits that leave a run ten times its estimate, as far as a job may ask for that."""
    wall_s = min(max(60.0, 10 * estimate_s), WORK_NS_MAX / SECOND)
    return Limits(wall_s=wall_s, checkpoint_s=checkpoint_s)


def _shards(submit: Submit, inputs: list[Cid]) -> tuple[ShardSpec, ...]:
    width = submit.shards
    shards = [ShardSpec(cid, VARYING if submit.varying else ()) for cid in inputs]
    for index in range(width, width * submit.stages):
        # A distinct command makes this shard's output differ from its predecessor's.
        shards.append(
            ShardSpec(command=(str(index),), stage=index // width, takes=(index - width,))
        )
    if submit.gather:
        last = tuple(range(width * (submit.stages - 1), width * submit.stages))
        shards.append(ShardSpec(command=("all",), stage=submit.stages, takes=last))
    if submit.output_bytes:
        command = filter_command(submit.output_bytes, urgent_bytes=0)
        return tuple(msgspec.structs.replace(shard, command=command) for shard in shards)
    return tuple(shards)


def busiest_holder(jobs: Iterable[JobView], name_of: Callable[[NodeId], str]) -> str:
    """Return the name of the node with the most unfinished shards, or "" if no node has any.

    Ties go to the name that sorts first.
    """
    held: Counter[str] = Counter()
    for job in jobs:
        for shard in job.shards:
            if shard.row.phase in UNFINISHED and shard.row.holder is not None:
                held[name_of(shard.row.holder)] += 1
    return min(held, key=lambda name: (-held[name], name), default="")
