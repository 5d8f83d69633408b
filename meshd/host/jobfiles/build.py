"""Builds a job's specification: splits its inputs into shards and turns its files into blobs."""

import os
from itertools import cycle
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from meshd.host.jobfiles.content import BlobSet, Content
from meshd.host.jobfiles.following import following_keys, repeated_stages
from meshd.host.jobfiles.named_files import ARCHIVE_FILE, ListingCache, archive_of, needs_archive
from meshd.host.jobfiles.onnx_weights import WEIGHTS_FILE, PackedModel, pack_model_file
from meshd.host.jobfiles.published import HeldFile, HeldFileFinder, bounded_warnings, find_published
from meshd.host.jobfiles.read import ParsedJob, shard_counts
from meshd.host.jobfiles.region import placement_spec
from meshd.host.jobfiles.schema import Job, Stage, WorkSpec
from meshd.host.jobfiles.split_input import shard_command, split_for_model, split_inputs
from meshd.host.jobfiles.validate import spec_faults
from protocols.bounds import ENV_SIZE
from protocols.errors import InputError
from protocols.jobspec import CPU, RETRIES, JobSpec, Limits

INPUT_NAMES_CHARS_MAX = 400_000
"""Maximum total length of a job's input names, which are replicated. Long names are cut."""

MEMORY_BY_MODEL_SIZE = 2
"""Memory added to the default limit for a large model, as a multiple of the model's size.

The weights are held twice: as read from the file, and as packed for execution.
"""

LARGE_MODEL_BYTES = 128 << 20
"""Model size above which the default memory limit of a shard is raised automatically."""


class BuiltJob(NamedTuple):
    """A job that is ready to submit: its specification and the blobs that it refers to."""

    spec: dict[str, Any]
    """The `JobSpec` as plain dicts and lists, with node names not yet resolved to ids."""
    blobs: BlobSet
    input_names: tuple[str, ...] = ()
    """The name of each shard's input file, or "" if it has none. Empty if no shard has one."""
    warnings: tuple[str, ...] = ()
    """The warnings about the job's published inputs, which are stored with it."""
    definitions: tuple[tuple[str, object], ...] = ()
    """The token of each Python class and function that the job carries, and the original."""


def build(parsed: ParsedJob, stages: int = 1, find: HeldFileFinder | None = None) -> BuiltJob:
    """Build the specification and blobs of a parsed job.

    Args:
        parsed: The validated job file.
        stages: Number of pipeline stages to split the job's ONNX model into; 1 leaves it whole.
        find: Looks up the files that a `published` pattern matches.

    Raises:
        InputError: If an input or the model cannot be split, or "bad-job" if a daemon would reject
            the specification.
    """
    job, held, warnings = find_published(parsed.job, find)
    folder = parsed.folder
    blobs = BlobSet()
    if stages > 1:
        spec = _pipeline(job, folder, blobs, stages, parsed.listings)
    else:
        spec = _stages(job, folder, blobs, held, parsed.listings)
    if blobs.parts:
        spec["parts"] = blobs.parts
    if (accelerator := job.accelerator.lower().removesuffix("executionprovider")) != CPU:
        spec["accelerator"] = accelerator
    if job.keep_going:
        spec["keep_going"] = True
    if job.reuse is not None:
        spec["reuse"] = job.reuse
    if job.retries != RETRIES:
        spec["retries"] = job.retries
    if job.publish is not None:
        spec["publish"] = job.publish.rstrip("/")
    if job.publish_copies == 2:
        spec["publish_copies"] = job.publish_copies
    if job.speculate is not None:
        spec["speculate"] = job.speculate
    try:  # leave out node names, which only the daemon can resolve
        faults = spec_faults(msgspec.convert(spec | {"sink": None, "placement": {}}, JobSpec))
    except msgspec.ValidationError as error:
        faults = [str(error)]
    if faults:
        raise InputError("bad-job", f"the job cannot be accepted: {'; '.join(faults)}")
    names = _input_names(job, spec["shards"], held)
    return BuiltJob(spec, blobs, names, bounded_warnings([*warnings, *_name_warnings(spec, names)]))


def _name_warnings(spec: dict[str, Any], names: tuple[str, ...]) -> list[str]:
    """Return warnings if a program will get a shortened `MESHD_INPUT_NAME`, or none."""
    programs = [work for work in (spec, *spec.get("stages", ())) if work["kind"] != "onnx"]
    if not names or not programs:
        return []
    warnings = []
    if any(len(work.get("env") or ()) >= ENV_SIZE for work in programs):
        warnings.append(
            f"MESHD_INPUT_NAME is not set where `env` has {ENV_SIZE} variables; remove one"
        )
    if cut := [name for name in names if name.startswith("...")]:
        warnings.append(
            f"the names of some inputs are shortened, as in {cut[0]!r}; if the program reads "
            "MESHD_INPUT_NAME, use shorter paths or fewer files in one job"
        )
    return warnings


def _input_names(
    job: Job, shards: list[dict[str, Any]], held: dict[str, list[HeldFile]]
) -> tuple[str, ...]:
    """Return the name of each shard's input file as printable text, or () if no shard has one."""
    names: list[str] = []
    for stage, count in shard_counts(job).items():
        work = job.works[stage]
        labels = [file.label for file in held.get(stage, ())]
        names += labels or work.input_names or [str(work.input)] * count
    texts = []
    for name, shard in zip(cycle(names), shards):  # Each stage of a split model repeats the names.
        text = os.fsencode(name).decode(errors="backslashreplace") if shard["input"] else ""
        texts.append(text)
    is_crowded = sum(map(len, texts)) > INPUT_NAMES_CHARS_MAX
    length_max = min(255, INPUT_NAMES_CHARS_MAX // len(shards)) if is_crowded else 255
    shown = [text if len(text) <= length_max else f"...{text[3 - length_max :]}" for text in texts]
    return tuple(shown) if any(shown) else ()


def _stages(
    job: Job, folder: Path, blobs: BlobSet, held: dict[str, list[HeldFile]], listings: ListingCache
) -> dict[str, Any]:
    counts = shard_counts(job)
    repeated = repeated_stages(job, counts)
    first: dict[str, int] = {}
    shards: list[dict[str, Any]] = []
    works = []
    for number, (name, count) in enumerate(counts.items()):
        work = job.stages[name] if name else job
        first[name] = len(shards)
        model = _model_of(work, folder)
        works.append({"name": name, **_work(work, folder, blobs, model, listings)})
        inputs = held.get(name) or split_inputs(work, count, folder)
        weights = work.weights([data.size if data else 0 for data in inputs])
        for shard, data in enumerate(inputs):
            command = work.arguments if name in repeated else shard_command(work, shard, count)
            shards.append(
                {
                    **_input(data, blobs),
                    "command": list(command),
                    "stage": number,
                    "takes": _takes(work, shard, first, counts),
                    "weight": weights[shard],
                }
            )
    return _specification(job, folder, works, shards) | following_keys(job, list(counts))


def _input(data: Content | HeldFile | None, blobs: BlobSet) -> dict[str, Any]:
    """Return the keys of a `ShardSpec` that describe the shard's own input."""
    if isinstance(data, HeldFile):
        return {"input": data.cid, "held_by": data.node, "input_bytes": data.size}
    return {"input": None if data is None else blobs.add(data)}


def _specification(
    job: Job, folder: Path, works: list[dict[str, Any]], shards: list[dict[str, Any]]
) -> dict[str, Any]:
    """Assemble the `JobSpec` dict, with the first stage at top level and the rest in "stages"."""
    first, *others = works
    return {
        **first,
        "name": job.name,
        "stage": first["name"],
        "stages": others,
        "shards": shards,
        "sink": job.sink,
        "deadline_s": job.deadline_s,
        "priority": job.priority,
        "placement": placement_spec(job.placement, folder),
        "verify": job.verify,
        "tolerance": job.tolerance,
        "guardians": job.guardians,
    }


def _pipeline(
    job: Job, folder: Path, blobs: BlobSet, count: int, listings: ListingCache
) -> dict[str, Any]:
    """Build a job whose model is split into `count` stages, each with one shard per input piece."""
    from meshd.host.jobfiles.onnx_split import split_model  # imports onnx, which only --split needs

    if job.stages or job.kind != "onnx":
        reason = "already has stages" if job.stages else "has no model; give it shards instead"
        message = f"only a model can be split into stages, and this job {reason}"
        raise InputError("usage", message)
    if job.published:
        raise InputError("usage", "a model is split by the shape of a local input, not 'published'")
    if job.outputs_of:
        raise InputError("usage", "a model is split by a local input's shape, not by 'outputs_of'")
    width = job.shards or len(job.input_names) or 1
    pieces = [data for data in split_inputs(job, width, folder) if data is not None]
    parts = split_model(folder / job.model, count, _shapes(job, folder, width))
    flop = sum(part.flop for part in parts)
    inputs = list(map(blobs.add, pieces))
    works = []
    shards = []
    for stage, part in enumerate(parts):
        share = job.seconds * (part.flop / flop if flop else 1 / count)
        work = {"name": f"{stage + 1}/{count}", **_work(job, folder, blobs, part.packed, listings)}
        works.append({**work, "estimate_s": max(1e-3, share)})
        for shard, cid in enumerate(inputs):
            shards.append(
                {
                    "input": cid if part.reads_input else None,
                    "command": [],
                    "stage": stage,
                    "takes": [taken * width + shard for taken in part.takes],
                }
            )
    return _specification(job, folder, works, shards)


def _shapes(job: Job, folder: Path, shards: int) -> dict[str, tuple[int, ...]]:
    """Return the shapes of the first shard's arrays by name. The array of an .npy is named ""."""
    from meshd.host.workers.child import arrays

    first = arrays.outlines(folder / (job.input or job.input_names[0]))
    if job.input and job.split != "whole":
        first = split_for_model(first, shards, folder / job.model)[0]
    return {name: array.shape for name, array in first.items()}


def _model_of(work: WorkSpec, folder: Path) -> PackedModel | None:
    if work.kind == "onnx":
        return pack_model_file(folder / work.model)
    return PackedModel(Content.of(folder / work.model)) if work.model else None


def _work(
    work: WorkSpec, folder: Path, blobs: BlobSet, model: PackedModel | None, listings: ListingCache
) -> dict[str, Any]:
    limits = msgspec.to_builtins(work.limits)
    if work.limits.cores == 1:  # A repeated id must give the job that is stored.
        del limits["cores"]
    if (
        model is not None
        and model.size > LARGE_MODEL_BYTES
        and work.limits.memory_mb == Limits().memory_mb
    ):
        limits["memory_mb"] += MEMORY_BY_MODEL_SIZE * model.size >> 20
        limits["reserved_mb"] = work.limits.reservation_mb
    return {
        "kind": work.kind,
        "model": None if model is None else blobs.add(model.model),
        "files": _files(work, folder, blobs, model, listings),
        "estimate_s": work.seconds,
        "output_bytes": work.output_bytes,
        "limits": limits,
        **({"env": {name: str(value) for name, value in work.env.items()}} if work.env else {}),
        **({"image": _image(work, folder, blobs)} if work.image else {}),
        **({} if work.user is None else {"user": str(work.user)}),
        **({} if work.entrypoint is None else {"entrypoint": list(work.entrypoint_arguments)}),
        **({} if work.shm_mb is None else {"shm_mb": work.shm_mb}),
        **({} if work.network is None else {"network": work.network}),
    }


def _image(work: WorkSpec, folder: Path, blobs: BlobSet) -> dict[str, Any]:
    """Read a stage's container image, and return its `PlatformImage` records by platform.

    Raises:
        InputError: As in `read_image`, or "bad-job" if neither the stage nor the image has a
            command.
    """
    from meshd.host.images.read import read_image

    image = {}
    for platform, files in read_image(str(work.image), folder).items():
        if not (work.command or work.entrypoint or files.command):
            message = f"{work.image} has no entrypoint or command for {platform}; give a command"
            raise InputError("bad-job", message)
        layers = [blobs.add(layer) for layer in files.layers]
        image[platform] = {"config": blobs.add(files.config), "layers": layers}
    return image


def _files(
    work: WorkSpec, folder: Path, blobs: BlobSet, model: PackedModel | None, listings: ListingCache
) -> list[dict[str, Any]]:
    """Return the `File` records of a stage: one for each file, or one for an archive of all."""
    if model is not None and model.weights.size:  # an ONNX model reads no other files
        return [{"path": WEIGHTS_FILE, "cid": blobs.add(model.weights)}]
    found, faults = listings.collect(folder, work.file_names)
    if faults:
        raise InputError("unreadable-file", f"the job's files have just changed: {faults[0]}")
    entries = found.values()
    if work.kind != "onnx" and needs_archive(folder, entries):
        cid = blobs.add(archive_of(folder, entries))
        return [{"path": ARCHIVE_FILE, "cid": cid, "archive": True}]
    paths = [entry.path for entry in entries if not entry.is_folder]
    return [{"path": path, "cid": blobs.add(Content.of(folder / path))} for path in paths]


def _takes(work: WorkSpec, shard: int, first: dict[str, int], counts: dict[str, int]) -> list[int]:
    """Return the job-wide indices of the shards whose outputs `shard` of `work` consumes.

    `first` and `counts` give each stage's first shard index and its number of shards.
    """
    if not isinstance(work, Stage):
        return []
    if work.takes == "each":
        return [first[before] + shard for before in work.after]
    return [first[name] + index for name in work.after for index in range(counts[name])]
