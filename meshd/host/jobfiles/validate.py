"""Checks whether a job can run, and reports all errors at once.

`job_faults` checks a specification, for the API, for clients and for the simulator. Its parts
`setting_faults` and `work_faults` also take the `Job` of a job file or a command line, which has
the same keys, so that they can be asked before any file is read. Each fault carries its key, from
which the caller finds a line or an option.

`content_faults` checks the models and inputs that a job file names; it loads models but does not
run them.
"""

from collections import Counter
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from typing import Any

from msgspec import UNSET

from meshd.base.distribution import has_runtime
from meshd.host.jobfiles.content import Content
from meshd.host.jobfiles.default_memory import GPU_KEYS
from meshd.host.jobfiles.onnx_weights import inspect_model_file
from meshd.host.jobfiles.schema import Job, Stage, WorkSpec
from meshd.host.jobfiles.split_input import count_text_lines, rows_of, settings_in, split_arrays
from meshd.network.files.names import name_fault
from meshd.scheduler.jobs.coordinator.verification import rule_of
from protocols.bounds import FILE_BYTES_MAX, INPUTS_MAX, SHARDS_MAX, TEXT_MAX
from protocols.errors import MeshError
from protocols.faults import KeyFault, KeyPath, keyed
from protocols.jobspec import JobSpec, RegionSpec, ShardSpec, StageSpec

# --- a specification ------------------------------------------------------------------------------

FAULTS_MAX = 20
"""Maximum number of errors listed for one specification, since 10,000 shards may all have one."""


def spec_faults(spec: JobSpec) -> list[str]:
    """Return a message for each reason why the job cannot run, or an empty list if it is valid."""
    faults = [fault.message for fault in islice(job_faults(spec), FAULTS_MAX + 1)]
    return [*faults[:FAULTS_MAX], "and more"] if len(faults) > FAULTS_MAX else faults


def job_faults(spec: JobSpec) -> Iterator[KeyFault]:
    """Yield each reason why no daemon can run the job, with its key in the specification."""
    for number, work in enumerate(spec.works):
        place: KeyPath = ("stages", number - 1) if number else ()
        label = f"stage {number}: " if spec.stages else ""
        for key, message in (
            *work_faults(work, spec.verify),
            *_blob_faults(spec, work),
            *_variable_faults(work),
        ):
            yield KeyFault((*place, *key.split(".")), label + message)
    for key, message in (*setting_faults(spec), *_whole_spec_faults(spec)):
        yield KeyFault((key,), message)
    for message in _template_faults(spec):
        yield KeyFault(("outputs_of",), f"outputs_of: {message}")
    for message in _region_faults(spec.placement.region):
        yield KeyFault(("placement", "region"), message)
    for index, shard in enumerate(spec.shards):
        for key, message in _shard_faults(spec, index, shard):
            yield KeyFault(("shards", index, key), f"shard {index} {message}")


def _variable_faults(work: JobSpec | StageSpec) -> Iterator[tuple[str, str]]:
    for name, value in (work.env or {}).items():
        if len(value) > TEXT_MAX:
            yield "env", f"the variable {name} takes at most {TEXT_MAX:,} characters"


def setting_faults(job: Job | JobSpec) -> Iterator[tuple[str, str]]:
    """Yield (key, message) for each error in the settings that apply to all stages of a job."""
    if isinstance(job.publish, str):
        if fault := _prefix_fault(job.publish.rstrip("/")):
            yield "publish", keyed(t"<publish>: {job.publish!r} is not a valid prefix: {fault}")
    elif job.publish_copies:
        yield "publish_copies", keyed(t"<'publish_copies'> needs a prefix in <'publish'>")
    if job.speculate and job.verify != "none":
        yield "speculate", f"'speculate' cannot be combined with verify = {job.verify!r}"
    if job.tolerance and job.verify == "none":
        yield "tolerance", f"tolerance = {job.tolerance:g} has no effect because verify is none"
    works = job.works.values() if isinstance(job, Job) else job.works
    if job.tolerance and all(work.kind != "onnx" for work in works):
        reason = "the runs of a command or WebAssembly must give the same bytes"
        yield "tolerance", f"remove tolerance: {reason}"


def work_faults(work: WorkSpec | JobSpec | StageSpec, verify: str) -> Iterator[tuple[str, str]]:
    """Yield (dotted key, message) for each conflict in the program and limits of one stage."""
    if work.kind in ("onnx", "wasm") and not work.model:
        yield "model", keyed(t"a job of kind {work.kind} needs <'model'>")
    if work.image and work.kind != "command":
        yield "image", keyed(t"<'image'> applies only to kind command")
    for key in ("user", "entrypoint", "shm_mb"):
        if getattr(work, key) not in (None, UNSET) and not work.image:
            advice = keyed(t"add <'image'>, or remove it")
            yield key, keyed(t"{key!r:key} applies only inside a container image: {advice}")
    if work.network and work.kind != "command":
        reason = "other kinds have no network"
        yield "network", keyed(t"<'network'> applies only to kind command: {reason}")
    yield from _limit_faults(work, verify)


def _limit_faults(work: WorkSpec | JobSpec | StageSpec, verify: str) -> Iterator[tuple[str, str]]:
    limits = work.limits
    if limits.reservation_mb > limits.memory_mb:
        yield "limits.reserved_mb", keyed(t"<limits.reserved_mb> cannot exceed <limits.memory_mb>")
    if limits.gpu_memory_mb and (limits.gpus or 1) > 1:
        message = t"<limits.gpu_memory_mb> is a part of one GPU: remove it, or <limits.gpus>"
        yield "limits.gpu_memory_mb", keyed(message)
    for key in GPU_KEYS if work.kind == "wasm" else ():
        if getattr(limits, key):
            path = f"limits.{key}"
            yield path, keyed(t"remove {path:key}: WebAssembly cannot use a GPU")
    if limits.fuel and work.kind != "wasm":
        yield "limits.fuel", "limits.fuel applies only to kind wasm"
    key = "limits.checkpoint_s"
    if limits.checkpoint_s and work.kind == "onnx":
        yield key, f"{key} needs kind wasm or command: models cannot save a state"
    if limits.checkpoint_s and verify != "none":
        # A node that resumed from a corrupt checkpoint would be blamed for another's error.
        yield key, f"checkpoint_s: cannot be combined with verify = {verify!r}"


def _prefix_fault(prefix: str) -> str:
    """Return why outputs cannot be published under a prefix, or "" if they can."""
    has_wildcard = any(character in prefix for character in "*?[")
    return "it has one of the wildcards * ? [" if has_wildcard else name_fault(prefix)


def _whole_spec_faults(spec: JobSpec) -> Iterator[tuple[str, str]]:
    runs = len(spec.shards) * rule_of(spec.verify).copies
    if runs > SHARDS_MAX and spec.verify != "none":
        message = f"verify = {spec.verify!r} needs {runs} shard runs; the limit is {SHARDS_MAX}"
        yield "verify", message
    elif len(spec.shards) > SHARDS_MAX and not _is_divisible(spec):
        message = (
            f"it has {len(spec.shards):,} shards, and a job may have more than {SHARDS_MAX:,} only "
            "without stages, verify, live output, publish, reuse, published inputs, "
            "placement.nodes or placement.spread, and only in a lattice; submit several jobs"
        )
        yield "shards", message
    if spec.publish and spec.piped:
        yield "publish", "it has 'publish', but piped shards have no output to publish"
    if spec.reuse and spec.piped:
        yield "reuse", "it has 'reuse', but piped shards have no output to reuse"
    if spec.speculate and spec.piped:
        yield "speculate", "it has 'speculate', but a piped shard cannot have a backup copy"
    if spec.environments and not spec.python:
        yield "environments", "it has 'environments', which need the version in 'python'"


def _template_faults(spec: JobSpec) -> Iterator[str]:
    """Yield each reason why the shards of a following job cannot be repeated for each output."""
    source = spec.outputs_of
    if any(shard.gathered is not UNSET for shard in spec.shards):
        yield "only a coordinator sets a shard's 'gathered'"
    if not source:
        return
    if source.pattern and (fault := name_fault(source.pattern)):
        yield f"{source.pattern!r} is not a valid pattern: {fault}"
    if spec.piped or spec.live_output:
        yield "the job cannot have 'piped' or 'live_output'"
    if source.gathers and source.paired:
        yield "'gathers' cannot be combined with 'paired'"
    for stage in (source.stage, *source.paired):
        own = [shard for shard in spec.shards if shard.stage == stage]
        if len(own) != 1 or own[0].input or own[0].more_inputs:
            yield f"stage {stage} needs exactly one shard, without an input of its own"


def _is_divisible(spec: JobSpec) -> bool:
    from meshd.scheduler.jobs.coordinator.split import is_divisible  # slow to import

    return is_divisible(spec)


def _region_faults(region: RegionSpec | None) -> Iterator[str]:
    if region is None:
        return
    if not region.area:
        if not region.radius_km:
            yield "a region around a point needs a radius above 0 km"
    elif region.sky or region.speed_km_h or (region.area.sunlit and region.area.outline):
        yield "a region's area is either an outline or sunlit, and it cannot move or be in the sky"
    elif not region.area.sunlit:
        from meshd.orbits.sky.outline import decode_outline  # imports NumPy

        try:
            decode_outline(region.area.outline)
        except MeshError as error:
            yield error.message


def _blob_faults(spec: JobSpec, work: JobSpec | StageSpec) -> Iterator[tuple[str, str]]:
    if work.image == {}:
        yield "image", "'image' needs at least one platform"
    if work.image and spec.python:
        yield "image", "'image' cannot be combined with the node's 'python'"
    if work.kind == "onnx" and any(file.archive for file in work.files):
        yield "files", "the files of kind onnx cannot be archives"
    paths = Counter(file.path for file in work.files)
    for path, count in paths.items():
        if count > 1:
            yield "files", f"it has two files {path!r}"
        if any(other.startswith(path + "/") for other in paths):
            yield "files", f"it has {path!r} as a file and as a folder"


def _shard_faults(spec: JobSpec, index: int, shard: ShardSpec) -> Iterator[tuple[str, str]]:
    if shard.stage > len(spec.stages):
        yield (
            "stage",
            f"belongs to stage {shard.stage}, but the job's last stage is {len(spec.stages)}",
        )
        return
    work = spec.work(shard)
    if any(taken >= index for taken in shard.takes):
        yield "takes", "takes the output of itself or of a later shard: order the shards by stage"
    if len(set(shard.takes)) < len(shard.takes):
        yield "takes", "takes the same output twice"
    if (inputs := len(shard.takes) + len(shard.more_inputs or ())) > INPUTS_MAX:
        yield (
            "takes",
            f"has {inputs} inputs in 'takes' and 'more_inputs'; the limit is {INPUTS_MAX}",
        )
    if (shard.expected_bytes or 0) > work.limits.output_mb << 20:
        yield (
            "expected_bytes",
            f"has 'expected_bytes' above limits.output_mb = {work.limits.output_mb}",
        )
    has_input = shard.input or (spec.outputs_of and spec.outputs_of.stage == shard.stage)
    if work.kind == "onnx" and not (has_input or shard.takes or shard.more_inputs):
        yield "input", "is of kind onnx and needs an input"
    if (shard.held_by is UNSET) != (shard.input_bytes is UNSET):
        yield "held_by", "needs both of 'held_by' and 'input_bytes', or neither"
    if shard.held_by and shard.input is None:
        yield "held_by", "has 'held_by', but no input"
    if work.kind == "command" and not (shard.command or (work.image and work.entrypoint != ())):
        yield "command", "is of kind command and needs a command"


# --- models and inputs ----------------------------------------------------------------------------

_DTYPES = {"float": "float32", "double": "float64", "string": "text"}
"""Maps ONNX element type names to the names used for NumPy arrays, where they differ."""


def content_faults(work: WorkSpec, folder: Path, shards: int) -> Iterator[tuple[str, str]]:
    """Yield (key, message) for each model or input file whose contents are unusable.

    An input is also unusable if it is too short to split into `shards` pieces. Missing and
    oversized files are skipped, because other checks report them. Without wasmtime, a module is
    checked only by the node that runs it.
    """
    path = folder / work.model
    session = None
    try:
        if work.kind == "wasm" and _is_readable(path) and has_runtime("wasm"):
            from meshd.host.workers.child import (
                wasm,  # imports wasmtime, so load it only when needed
            )

            wasm.check_module(path.read_bytes())
        elif work.kind == "onnx" and _is_readable(path):
            session = inspect_model_file(path)
            for output in session.get_outputs():
                if not output.type.startswith(("tensor", "optional(tensor", "seq(map")):
                    yield "model", f"{path}: output {output.name!r} is {output.type}, not an array"
    except MeshError as error:
        yield "model", f"{path}: {error.message}"
    if work.kind == "onnx":
        yield from _array_faults(work, folder, shards, session)
    elif _is_readable(folder / work.input):
        yield from _text_faults(work, folder / work.input, shards)


def _is_readable(path: Path) -> bool:
    return path.is_file() and path.stat().st_size <= FILE_BYTES_MAX


def _text_faults(work: WorkSpec, path: Path, shards: int) -> Iterator[tuple[str, str]]:
    if work.split == "bytes":
        yield from _count_faults(path, path.stat().st_size, "bytes", shards)
    elif work.split in ("", "lines"):
        yield from _count_faults(path, count_text_lines(Content.of(path), shards), "lines", shards)


def _count_faults(path: Path, count: int, unit: str, shards: int) -> Iterator[tuple[str, str]]:
    if shards > max(count, 1):
        yield "shards", f"{path} has {count} {unit}, too few for {shards} shards"


def _array_faults(
    work: WorkSpec, folder: Path, shards: int, session: Any
) -> Iterator[tuple[str, str]]:
    """Yield (key, message) for each input file that cannot be split or does not fit the model.

    `session` is the loaded model, or None if it could not be loaded.
    """
    from meshd.host.workers.child import arrays

    key = "input" if work.input else "inputs"
    for name in [str(work.input)] if work.input else work.input_names:
        path = folder / name
        if not _is_readable(path):
            continue
        try:
            given = arrays.outlines(path)
            if session is not None:
                faults = _model_faults(work, given, session)
                yield from ((key, f"{path}: {fault}") for fault in faults)
            if key == "input" and work.split != "whole":
                settings = () if session is None else settings_in(given, session, shards)
                rows = rows_of(given, settings)
                yield from _count_faults(path, rows, "rows", shards)
                parts = split_arrays(given, min(shards, rows) or 1, settings)
            else:
                parts = [given]
            if session is not None and not (isinstance(work, Stage) and work.after):
                faults = _batch_faults(parts, session)
                yield from ((key, f"{path}: {fault}") for fault in islice(faults, 1))
        except MeshError as error:
            yield key, f"{path}: {error.message}"


def _model_faults(work: WorkSpec, given: dict[str, Any], session: Any) -> Iterator[str]:
    """Yield a message for each model input that the `given` arrays lack or do not match."""
    from meshd.host.workers.child import onnx

    feed = onnx.select_inputs(session, given)
    missing = [parameter for parameter in session.get_inputs() if parameter.name not in feed]
    if missing and not (isinstance(work, Stage) and work.after):
        needed = ", ".join(f"{parameter.name!r} ({_dtype(parameter)})" for parameter in missing)
        yield f"the model needs {needed}; the file has: {', '.join(map(repr, given))}"
    for parameter in session.get_inputs():
        if parameter.name in feed and (fault := _array_fault(feed[parameter.name], parameter)):
            yield f"input {parameter.name!r} of the model {fault}"


def _batch_faults(parts: list[dict[str, Any]], session: Any) -> Iterator[str]:
    """Yield a message if the model has a fixed batch size that a shard's row count does not match.

    ONNX exporters fix the batch size unless they are told to make it dynamic.
    """
    from meshd.host.workers.child import onnx

    for feed in (onnx.select_inputs(session, part) for part in (parts[0], parts[-1])):
        for parameter in session.get_inputs():
            array = feed.get(parameter.name)
            rows = next(iter(parameter.shape), None)
            if array is None or not isinstance(rows, int) or _array_fault(array, parameter):
                continue
            if len(array) != rows:
                yield (
                    f"input {parameter.name!r} of the model takes batches of exactly {rows}, and a "
                    f"shard has {len(array)} rows: change 'shards', or export with a dynamic axis"
                )


def _array_fault(array: Any, parameter: Any) -> str:
    """Return why an array's type or shape does not match a model input, or "" if it does.

    The first axis is ignored, because it is split among the shards.
    """
    dtype = "text" if array.dtype.kind in "SU" else array.dtype.name
    if dtype != _dtype(parameter):
        return f"is {_dtype(parameter)}, not {dtype}"
    fits = len(parameter.shape) == array.ndim and all(
        size == wanted or not isinstance(wanted, int)
        for size, wanted in zip(array.shape[1:], parameter.shape[1:], strict=True)
    )
    if not parameter.shape or fits:  # a model need not declare its input shapes
        return ""
    return f"has the shape {_shape(parameter.shape)}, not {_shape(array.shape)}"


def _dtype(parameter: Any) -> str:
    """Return the NumPy name of a model input's element type: "float32" for `tensor(float)`."""
    name: str = parameter.type.removeprefix("tensor(").removesuffix(")")
    return _DTYPES.get(name, name)


def _shape(sizes: Any) -> str:
    return " x ".join("N" if size is None else str(size) for size in sizes) or "of one number"
