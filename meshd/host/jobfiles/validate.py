"""Checks whether a job can run, and reports all errors at once.

`spec_faults` checks a specification that is submitted to a daemon. `content_faults` checks the
models and inputs that a job file names; it loads models but does not run them.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from itertools import islice
from pathlib import Path
from typing import Any

from msgspec import UNSET

from meshd.host.jobfiles.content import Content
from meshd.host.jobfiles.onnx_weights import inspect_model_file
from meshd.host.jobfiles.schema import Stage, WorkSpec
from meshd.host.jobfiles.split_input import count_text_lines, rows_of, settings_in, split_arrays
from meshd.network.files.names import name_fault
from meshd.scheduler.jobs.coordinator.verification import rule_of
from protocols.bounds import FILE_BYTES_MAX, INPUTS_MAX, SHARDS_MAX
from protocols.errors import MeshError
from protocols.jobspec import JobSpec, RegionSpec, ShardSpec, StageSpec

# --- a specification ------------------------------------------------------------------------------

FAULTS_MAX = 20
"""Maximum number of errors listed for one specification, since 10,000 shards may all have one."""


def spec_faults(spec: JobSpec) -> list[str]:
    """Return a message for each reason why the job cannot run, or an empty list if it is valid."""
    faults = [*_stage_faults(spec), *_verify_faults(spec), *_region_faults(spec.placement.region)]
    faults += _output_faults(spec)
    if spec.environments and not spec.python:
        faults.append("it has 'environments', which need the version in 'python'")
    for index, shard in enumerate(spec.shards):
        if len(faults) > FAULTS_MAX:
            return [*faults[:FAULTS_MAX], "and more"]
        faults += [f"shard {index} {fault}" for fault in _shard_faults(spec, index, shard)]
    return faults


def prefix_fault(prefix: str) -> str:
    """Return why outputs cannot be published under a prefix, or "" if they can."""
    has_wildcard = any(character in prefix for character in "*?[")
    return "it has one of the wildcards * ? [" if has_wildcard else name_fault(prefix)


def _output_faults(spec: JobSpec) -> Iterator[str]:
    if spec.publish and (fault := prefix_fault(spec.publish)):
        yield f"its 'publish' is not a valid prefix: {fault}"
    if spec.publish_copies and not spec.publish:
        yield "it has 'publish_copies', which needs a prefix in 'publish'"
    if spec.publish and spec.piped:
        yield "it has 'publish', but piped shards have no output to publish"
    if spec.speculate and spec.piped:
        yield "it has 'speculate', but a piped shard cannot have a backup copy"
    if spec.speculate and spec.verify != "none":
        yield f"it cannot combine 'speculate' with verify = {spec.verify!r}"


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


def _stage_faults(spec: JobSpec) -> Iterator[str]:
    for number, work in enumerate(spec.works):
        name = f"stage {number}" if spec.stages else "the job"
        if work.kind in ("onnx", "wasm") and work.model is None:
            what = "model" if work.kind == "onnx" else "module"
            yield f"{name} is of kind {work.kind} and needs a model: the blob of its {what}"
        if work.limits.reservation_mb > work.limits.memory_mb:
            yield f"{name} sets limits.reserved_mb above limits.memory_mb"
        if work.limits.fuel and work.kind != "wasm":
            yield f"{name} sets limits.fuel, which applies only to kind wasm"
        if work.limits.checkpoint_s and work.kind == "onnx":
            yield f"{name} is of kind onnx, which cannot save a state: remove checkpoint_s"
        if work.limits.checkpoint_s and spec.verify != "none":
            # A node that resumed from a corrupt checkpoint would be blamed for another's error.
            yield f"{name} cannot combine checkpoint_s with verify = {spec.verify!r}"
        if work.kind == "onnx" and any(file.archive for file in work.files):
            yield f"{name} is of kind onnx, whose files cannot be archives"
        yield from (f"{name} {fault}" for fault in _container_faults(spec, work))
        paths = Counter(file.path for file in work.files)
        yield from (f"{name} has two files {path!r}" for path, n in paths.items() if n > 1)
        folders = [path for path in paths if any(other.startswith(path + "/") for other in paths)]
        yield from (f"{name} has {path!r} as a file and as a folder" for path in folders)


def _container_faults(spec: JobSpec, work: JobSpec | StageSpec) -> Iterator[str]:
    if work.image is not UNSET and not (work.image and work.kind == "command"):
        yield "has an image, which needs kind command and at least one platform"
    if work.image and spec.python:
        yield "has an image, which cannot be combined with the node's 'python'"
    for key in ("user", "entrypoint", "shm_mb"):
        if getattr(work, key) is not UNSET and not work.image:
            yield f"sets {key!r}, which needs an image"
    if work.network and work.kind != "command":
        yield "sets 'network', which applies only to kind command"


def _verify_faults(spec: JobSpec) -> Iterator[str]:
    runs = len(spec.shards) * rule_of(spec.verify).copies
    if runs > SHARDS_MAX and spec.verify != "none":
        yield f"verify = {spec.verify!r} needs {runs} shard runs; the limit is {SHARDS_MAX}"
    if spec.tolerance and spec.verify == "none":
        yield f"tolerance = {spec.tolerance:g} has no effect because verify is none"
    if spec.tolerance and all(work.kind != "onnx" for work in spec.works):
        yield "remove tolerance: the runs of a command or WebAssembly must give the same bytes"


def _shard_faults(spec: JobSpec, index: int, shard: ShardSpec) -> Iterator[str]:
    if shard.stage > len(spec.stages):
        yield f"belongs to stage {shard.stage}, but the job's last stage is {len(spec.stages)}"
        return
    work = spec.work(shard)
    if any(taken >= index for taken in shard.takes):
        yield "takes the output of itself or of a later shard: order the shards by stage"
    if len(set(shard.takes)) < len(shard.takes):
        yield "takes the same output twice"
    if (inputs := len(shard.takes) + len(shard.more_inputs or ())) > INPUTS_MAX:
        yield f"has {inputs} inputs in 'takes' and 'more_inputs'; the limit is {INPUTS_MAX}"
    if (shard.expected_bytes or 0) > work.limits.output_mb << 20:
        yield f"has 'expected_bytes' above limits.output_mb = {work.limits.output_mb}"
    if work.kind == "onnx" and shard.input is None and not (shard.takes or shard.more_inputs):
        yield "is of kind onnx and needs an input"
    if (shard.held_by is UNSET) != (shard.input_bytes is UNSET):
        yield "needs both of 'held_by' and 'input_bytes', or neither"
    if shard.held_by and shard.input is None:
        yield "has 'held_by', but no input"
    if work.kind == "command" and not (shard.command or (work.image and work.entrypoint != ())):
        yield "is of kind command and needs a command"


# --- models and inputs ----------------------------------------------------------------------------

_DTYPES = {"float": "float32", "double": "float64", "string": "text"}
"""Maps ONNX element type names to the names used for NumPy arrays, where they differ."""


def content_faults(work: WorkSpec, folder: Path, shards: int) -> Iterator[tuple[str, str]]:
    """Yield (key, message) for each model or input file whose contents are unusable.

    An input is also unusable if it is too short to split into `shards` pieces. Missing and
    oversized files are skipped, because other checks report them.
    """
    path = folder / work.model
    session = None
    try:
        if work.kind == "wasm" and _is_readable(path):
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
            given = arrays.read(path, mapped=True)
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
