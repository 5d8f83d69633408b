"""Synthetic input files and specs for the jobs and services of a scenario."""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from pathlib import Path

import msgspec
from msgspec import UNSET

from meshd.base.intake.key_faults import shape_faults
from meshd.base.units import parse_duration
from meshd.core import FilePublished
from meshd.host.jobfiles.validate import job_faults
from meshd.network.files.names import name_fault
from meshd.orbits.sky.regions import RADIUS_KM, find_region
from meshd.scheduler.jobs.identity import stem_of
from meshd.scheduler.jobs.job_ids import untagged
from meshd.scheduler.jobs.states import JobView, Phase
from protocols.cid import cid_of
from protocols.faults import KeyFault
from protocols.jobspec import (
    DEFAULT_PRIORITY,
    File,
    JobSpec,
    Limits,
    OutputsOf,
    PlacementSpec,
    ResidentSpec,
    ShardSpec,
    StageSpec,
)
from protocols.types import SECOND, Cid, Instant, JobId, NodeId
from sim.engine.modelled_residents import resident_command
from sim.engine.modelled_shards import (
    ROUTINE_MARK,
    TASK_HASHED_BYTES_MAX,
    URGENT_MARK,
    VARYING,
    filter_command,
    task_command,
)
from sim.engine.random_streams import random_stream
from sim.engine.repeated_bytes import PATTERN_BYTES, RepeatedBytes, cid_of_compacted, modelled_bytes
from sim.scenario.actions import GpuAction, Publish, Serve, Standing, Submit
from sim.scenario.actions.base import PlacedAction
from sim.scenario.actions.residents import ResidentVersionAction
from sim.scenario.errors import ScenarioError
from sim.scenario.lineage import Lineage, file_key
from sim.scenario.modelled_files import ModelledFiles, StoreBlob, pattern_of
from sim.scenario.node_selection import as_names
from sim.scenario.wfformat import Workflow, read_workflow
from sim.scenario.workflow_job import declared, modelled_limits, workflow_job

UNFINISHED = (Phase.OFFERED, Phase.HELD)
"""The phases in which a shard is assigned to a node but has no result yet."""


def stored_job(
    seed: int,
    submit: Submit,
    number: int,
    store: StoreBlob,
    id_of: Callable[[str], NodeId],
    published: Sequence[ShardSpec] = (),
    lineage: Lineage | None = None,
) -> JobSpec:
    """Pass the files of the run's `number`-th job to `store`, and return the job's spec.

    The contents are pseudo-random, determined by the seed, and differ from file to file. The files
    of a job with a chosen id depend on its id and name, so that it can be submitted again.
    The jobs of a table that have the same name share their model.

    Args:
        id_of: Returns the id of the node that has a name.
        published: A shard for each file that matches the pattern of a job with `published`.
        lineage: The origins of the files of a job with `reuse`.

    Raises:
        InputError: "unreadable-file" if the job's workflow cannot be replayed.
    """
    lineage = lineage or Lineage(file_key(submit, number))
    key = lineage.first
    if submit.workflow:
        files = ModelledFiles(seed, store, TASK_HASHED_BYTES_MAX)
        spec = workflow_job(workflow_of(submit), files, key, submit.checkpoint_s)
    else:
        files = ModelledFiles(seed, store)
        keys = ((lineage.inputs.get(shard, key), shard) for shard in range(submit.shards))
        inputs = (files.add(submit.input_bytes, *each) for each in keys)
        first = published or [ShardSpec(cid) for cid in inputs] or [ShardSpec()]
        model_key = f"table of {submit.name}" if submit.table else key
        if submit.model_family:
            model = files.add_version(submit.model_bytes, submit.model_family, model_key)
        else:
            model = files.add(submit.model_bytes, model_key, "model")
        spec = _staged_job(submit, first, model)
        changed = lineage.programs.items()
        models = {stage: files.add(submit.model_bytes, by, "model", stage) for stage, by in changed}
        spec = _with_programs(spec, models)
    spec = msgspec.structs.replace(spec, parts=files.parts or UNSET, reuse=lineage.earlier or UNSET)
    return _with_settings(spec, submit, id_of(submit.sink), id_of)


def as_follower(spec: JobSpec, submit: Submit, names: Mapping[JobId, str]) -> JobSpec:
    """Return a job that follows the first job with the id or name in an action's `outputs_of`.

    Args:
        names: The name of each job that has been submitted, by its identity.
    """
    wanted = JobId(submit.outputs_of or "")
    named = (
        job
        for job, name in names.items()
        if wanted in (name, job) or stem_of(wanted) == untagged(job)
    )
    job = next(named, wanted)
    gathers = submit.takes == "all"
    paired = () if gathers else tuple(range(1, submit.stages))
    source = OutputsOf(job, submit.published or "", paired=paired, gathers=gathers)
    return msgspec.structs.replace(spec, outputs_of=source)


def workflow_of(submit: Submit) -> Workflow:
    """Read the workflow of a job, and return its tasks in the sizes that the job declares."""
    return declared(read_workflow(Path(submit.workflow or "")), submit.cores or 1)


def job_files(seed: int, submit: Submit, number: int) -> tuple[list[bytes], bytes]:
    """Return all of `each_job_file` at once, as the input files and the model file."""
    *inputs, model = each_job_file(seed, submit, number)
    return inputs, model


def each_job_file(seed: int, submit: Submit, number: int) -> Iterator[bytes]:
    """Yield the input file of each shard and then the model file, for the run's `number`-th job."""
    key = file_key(submit, number)
    for shard in range(submit.shards):
        yield _file(seed, submit.input_bytes, key, shard)[:]
    yield _file(seed, submit.model_bytes, key, "model")[:]


def _with_programs(spec: JobSpec, models: dict[int, Cid]) -> JobSpec:
    """Return a job in which the given stages, counted from 0, have other programs."""
    stages = tuple(
        msgspec.structs.replace(stage, model=models.get(number, stage.model))
        for number, stage in enumerate(spec.stages, 1)
    )
    return msgspec.structs.replace(spec, model=models.get(0, spec.model), stages=stages)


def _file(seed: int, size: int, *key: int | str) -> RepeatedBytes:
    return modelled_bytes(pattern_of(seed, *key), size)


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
    if submit.count is not UNSET or submit.table:
        key = "table" if submit.table else "count"
        raise ScenarioError(f"this call makes one job: leave out `{key}`, or use `mesh.submit`")
    if submit.on and id_of is None:
        raise ScenarioError("a job with `on` needs the ids of its nodes: pass `id_of`")
    if submit.outputs_of or submit.reuse:
        raise ScenarioError("a job with `outputs_of` or `reuse` needs `mesh.submit`")
    if submit.workflow or submit.published:
        raise ScenarioError("a job with `workflow` or `published` needs `mesh.submit`")
    if submit.input_compression_ratio or submit.model_family:
        raise ScenarioError("`input_compression_ratio` and `model_family` need `mesh.submit`")
    spec = _staged_job(submit, [ShardSpec(cid) for cid in inputs], model)
    return _with_settings(spec, submit, sink, id_of or NodeId)


def _staged_job(submit: Submit, first: Sequence[ShardSpec], model: Cid) -> JobSpec:
    """Return a job of equal stages, of which the first has the inputs of the given shards."""
    output_bytes = submit.output_bytes or 0
    sizes = submit.cores or 1, submit.memory_mb or 0
    limits = modelled_limits(submit.estimate_s, submit.checkpoint_s, *sizes)
    limits = with_gpus(limits, submit)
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
        shards=_shards(submit, first),
        stages=(stage,) * (submit.stages - 1 + submit.gather),
        model=model,
        estimate_s=submit.estimate_s,
        limits=limits,
        output_bytes=output_bytes,
    )


def _with_settings(
    spec: JobSpec, submit: Submit, sink: NodeId, id_of: Callable[[str], NodeId]
) -> JobSpec:
    """Return a spec with those of an action's keys that apply to a job of any shape.

    Raises:
        ScenarioError: If a daemon would refuse the job.
    """
    spec = msgspec.structs.replace(
        spec,
        name=submit.name,
        sink=sink,
        deadline_s=submit.deadline_s,
        verify=submit.verify,
        guardians=submit.guardians,
        priority=DEFAULT_PRIORITY if submit.priority is UNSET else submit.priority,
        placement=placement_of(submit, id_of),
        speculate=submit.speculate,
        publish=submit.publish,
        publish_copies=submit.publish_copies,
    )
    _refuse(job_faults(_as_real(spec)))
    return spec


def with_gpus(limits: Limits, action: GpuAction) -> Limits:
    """Return limits with the GPUs that an action asks for."""
    gpus = UNSET if action.gpu_memory_mb else action.gpus or UNSET
    return msgspec.structs.replace(limits, gpus=gpus, gpu_memory_mb=action.gpu_memory_mb)


def placement_of(action: PlacedAction, id_of: Callable[[str], NodeId]) -> PlacementSpec:
    """Return the placement constraints of a job or a service.

    A GeoJSON file in `over` must have been resolved by `with_region`, as it is in a schedule.
    """
    region = action.region or None
    if action.over:
        radius_km = RADIUS_KM if action.radius_km is UNSET else action.radius_km
        region = find_region(action.over, radius_km)
    is_sunlight = bool(region and region.area and region.area.sunlit)
    return PlacementSpec(
        labels=action.labels or (),
        operator=action.operator or "",
        nodes=tuple(map(id_of, as_names(action.on or ()))),
        region=None if is_sunlight else region,
        spread=action.spread or "",
        sunlit=is_sunlight or bool(action.sunlit),
    )


def check_job(submit: Submit) -> None:
    """Check that a daemon would accept a job, as far as that is known without its files.

    Raises:
        ScenarioError: With each fault at the key of the action that causes it.
    """
    cid = cid_of(b"")
    submit = msgspec.structs.replace(submit, over=UNSET)  # It may name a file.
    spec = _staged_job(submit, [ShardSpec(cid)] * (submit.shards or 1), cid)
    _with_settings(spec, submit, NodeId(submit.sink), NodeId)
    outline = msgspec.structs.replace(spec, shards=spec.shards[:1], stages=())
    _refuse(shape_faults(msgspec.to_builtins(outline), JobSpec))


def _as_real(spec: JobSpec) -> JobSpec:
    """Return the job for which a modelled one stands.

    A modelled shard is of kind onnx, but like WebAssembly it can save a state and needs no input.
    The task of a workflow has no program at all. GPUs are left out, since WebAssembly has none.
    """
    program = {"kind": "wasm", "model": cid_of(b"")}

    def real[T: (JobSpec, StageSpec)](work: T) -> T:
        limits = msgspec.structs.replace(work.limits, gpus=UNSET, gpu_memory_mb=UNSET)
        return msgspec.structs.replace(work, limits=limits, **program)

    return msgspec.structs.replace(real(spec), stages=tuple(map(real, spec.stages)))


def _refuse(faults: Iterable[KeyFault]) -> None:
    """Raise a `ScenarioError` with the first fault of each key of the action, if there are any."""
    messages: dict[str, str] = {}
    for fault in faults:
        key = str(fault.place[-1])
        messages.setdefault("gather" if key == "takes" else key, fault.message)
    messages.pop("expected_bytes", None)  # A scenario cannot set limits.output_mb, nor needs to.
    if messages:
        raise ScenarioError.from_faults([KeyFault((key,), text) for key, text in messages.items()])


def modelled_service_turn(
    seed: int, serve: Serve, update: str = ""
) -> tuple[JobSpec, RepeatedBytes]:
    """Return the job spec for one turn of a simulated service, and the service's program file.

    A turn runs for exactly its estimated time. Each id of an `update` gives another file.
    """
    variant = (update, bool(serve.answers)) if update or serve.answers else ()
    size = max(serve.program_bytes, PATTERN_BYTES) if variant else serve.program_bytes
    program = _file(seed, size, "service", serve.name, *variant)
    limits = Limits(wall_s=serve.turn_timeout_s) if serve.turn_timeout_s else Limits()
    turn = JobSpec(
        serve.name,
        "onnx",
        (ShardSpec(command=task_command(serve.state_bytes, 0) if serve.state_bytes else ()),),
        model=cid_of_compacted(program),
        estimate_s=serve.estimate_s,
        limits=with_gpus(limits, serve),
    )
    return turn, program


def stored_file(seed: int, action: Publish, store: StoreBlob, now: Instant) -> FilePublished:
    """Pass an action's file to `store`, and return the event that publishes it.

    Raises:
        ScenarioError: If no file can be published under the action's name.
    """
    if fault := name_fault(action.name):
        raise ScenarioError(f"cannot publish {action.name!r}: {fault}")
    rest = random_stream(seed, action.source, action.name, now).randbytes(PATTERN_BYTES - 1)
    mark = URGENT_MARK if action.urgent else ROUTINE_MARK
    data = modelled_bytes(mark + rest, action.size_bytes)
    return FilePublished(action.name, store(data), len(data))


def modelled_standing_run(
    seed: int, action: Standing, now: Instant
) -> tuple[JobSpec, RepeatedBytes]:
    """Return the job spec for one run of a simulated standing job, and its program file."""
    version = (now,) if action.replace else ()
    program = _file(seed, action.model_bytes, "standing", action.name, *version)
    run = JobSpec(
        action.name,
        "onnx",
        (ShardSpec(command=filter_command(action.output_bytes, action.urgent_bytes)),),
        model=cid_of_compacted(program),
        estimate_s=action.estimate_s,
        limits=with_gpus(modelled_limits(action.estimate_s), action),
    )
    return run, program


def modelled_resident(
    seed: int, action: ResidentVersionAction, build: int
) -> tuple[JobSpec, RepeatedBytes]:
    """Return the job spec of a modelled resident program, and its file, which `build` varies."""
    program = _file(seed, max(action.program_bytes, PATTERN_BYTES), "resident", action.name, build)
    command = resident_command(action.behaviour, parse_duration(action.fails_after))
    spec = JobSpec(
        action.name,
        "command",
        (ShardSpec(command=command),),
        files=(File("program", cid_of_compacted(program)),),
        limits=with_gpus(Limits(scratch_mb=action.folder_mb), action),
        resident=ResidentSpec(
            healthy_after_s=parse_duration(action.healthy_after) / SECOND,
            watchdog_s=parse_duration(action.watchdog) / SECOND,
        ),
    )
    return spec, program


def _shards(submit: Submit, first: Sequence[ShardSpec]) -> tuple[ShardSpec, ...]:
    width = len(first)
    shards = [msgspec.structs.replace(s, command=VARYING) if submit.varying else s for s in first]
    for index in range(width, width * submit.stages):
        # A distinct command makes this shard's output differ from its predecessor's.
        shards.append(
            ShardSpec(command=(str(index),), stage=index // width, takes=(index - width,))
        )
    if submit.gather:
        last = tuple(range(width * (submit.stages - 1), width * submit.stages))
        shards.append(ShardSpec(command=("all",), stage=submit.stages, takes=last))
    if submit.output_bytes:
        command = filter_command(submit.output_bytes, 0, submit.output_compression_ratio or 0)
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
