"""Reads and validates a job file, reporting all errors at once, each with its line number.

`read_job` parses the text. `check_job` then checks the keys and their types, the dependencies
between stages, conflicts between settings, and the files that the job names. Keys with a wrong name
or type are removed before the later checks, so that each error is reported only once.
"""

import re
from collections.abc import Collection, Container, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import takewhile
from pathlib import Path
from typing import Any

import msgspec
from msgspec.structs import replace

from meshd.base.intake.documents import (
    ParsedDocument,
)
from meshd.base.intake.key_faults import shape_faults
from meshd.base.names import did_you_mean
from meshd.host.adapters.user_files import read_user_settings
from meshd.host.jobfiles.default_memory import with_default_memory
from meshd.host.jobfiles.following import following_faults
from meshd.host.jobfiles.named_files import (
    ListingCache,
    expand_inputs,
    expand_wildcards,
    fits_file_list,
    skipped_inputs,
)
from meshd.host.jobfiles.parser import (
    DOCUMENT_BYTES_MAX,
    env_warnings,
    parse_job_document,
)
from meshd.host.jobfiles.programs import placeholder_warnings, program_faults, program_warnings
from meshd.host.jobfiles.quantities import with_plain_numbers
from meshd.host.jobfiles.region import region_faults, region_warnings
from meshd.host.jobfiles.schema import Job, Stage, WorkSpec
from meshd.host.jobfiles.validate import content_faults, setting_faults, work_faults
from meshd.network.files.names import name_fault
from protocols.bounds import (
    FILE_BYTES_MAX,
    FILES_MAX,
    INPUTS_MAX,
    SHARDS_MAX,
    SPLIT_SHARDS_MAX,
    STAGES_MAX,
)
from protocols.errors import InputError
from protocols.faults import KeyFault, KeyPath, keyed
from protocols.reservations import reserving


@dataclass(frozen=True, slots=True)
class ParsedJob:
    """A validated job and the folder against which its relative paths are resolved."""

    job: Job
    folder: Path
    input_patterns: tuple[str, ...] = ()
    """The `inputs` of all stages as they were written, before they were expanded."""
    text_warnings: tuple[str, ...] = ()
    """Warnings about how the job's file is written, each with its line."""
    listings: ListingCache = field(default_factory=ListingCache, compare=False, repr=False)
    """The job's files as they were listed for its check, which are the ones that it sends."""

    @property
    def warnings(self) -> list[str]:
        """Warnings about what a node may lack, settings without effect, and the region's file."""
        return self.warnings_given(supplied=())

    def warnings_given(self, supplied: Collection[str]) -> list[str]:
        """Return the `warnings` that hold if every node provides the programs in `supplied`."""
        of_programs = [
            line
            for work in self.job.works.values()
            for line in (
                *program_warnings(work, self.folder, self.listings, supplied),
                *placeholder_warnings(work),
            )
        ]
        skipped = skipped_inputs(self.folder, self.input_patterns)
        return [*self.text_warnings, *of_programs, *skipped, *self.region_warnings]

    @property
    def region_warnings(self) -> list[str]:
        """Warnings about the region's file, which hold even if the job's program is replaced."""
        return region_warnings(self.job.placement, self.folder)


def read_job(path: Path, shards: int | None = None) -> ParsedJob:
    """Read and validate a job file and the files that it names.

    Args:
        shards: If given, overrides the number of shards in the file.

    Raises:
        InputError: "unreadable-file" if the job file cannot be read, or as in `check_job`.
    """
    text = read_user_settings(path, 4 * DOCUMENT_BYTES_MAX)  # a character has up to four bytes
    name = re.sub(r"(\.job)?(\.toml|\.json)?(\.gz|\.zip)?$", "", path.name)
    document = parse_job_document(text, str(path))
    if document.data == {}:
        message = f"{path}: it is empty; a job names at least a command, a model or a wasm module"
        raise InputError("bad-job-file", message)
    if shards is not None and isinstance(document.data, dict):
        document.data["shards"] = shards
        document.lines.pop("shards", None)
    warnings = tuple(env_warnings(document, text))
    try:
        parsed = check_job(document, path.parent, str(path), name)
    except InputError as error:  # A misplaced key may be the cause.
        raise InputError(error.code, "\n".join([error.message, *warnings])) from None
    return ParsedJob(parsed.job, parsed.folder, parsed.input_patterns, warnings, parsed.listings)


def check_job(document: ParsedDocument, folder: Path, source: str, name: str) -> ParsedJob:
    """Validate a parsed job document and return the job.

    Args:
        document: The job's data and line numbers.
        folder: The folder against which relative paths are resolved.
        source: The prefix of each error message, normally the file's path.
        name: The default name of the job.

    Raises:
        InputError: "bad-job-file", or "missing-file" if missing files are the only errors. The
            message lists every error with its line.
    """
    data, faults = with_plain_numbers(document.data)
    unread = {fault.place for fault in faults}
    faults += [fault for fault in shape_faults(data, Job) if fault.place not in unread]
    job = None
    listings = ListingCache()
    patterns: tuple[str, ...] = ()
    if isinstance(data, dict):
        while more := shape_faults(_without(data, _keys_of(faults)), Job):
            faults += more  # A wrong item hides that its table has too many.
        known = _keys_of(faults)
        job = msgspec.convert(_without(data, known), Job)
        patterns = tuple(name for work in job.works.values() for name in work.input_names)
        stages = {
            key: _completed(stage, data["stages"][key], folder) for key, stage in job.stages.items()
        }
        job = replace(_completed(job, data, folder), stages=stages)
        more = list(_job_faults(job, data, folder, known, listings))
        faults += [fault for fault in more if fault.place not in known]
    if faults or job is None:
        codes = {fault.code or "bad-job-file" for fault in faults}
        code = codes.pop() if len(codes) == 1 else "bad-job-file"
        message = ParsedDocument(data, document.lines, source).report(faults)
        raise InputError(code, message, faults=faults)
    return ParsedJob(replace(job, name=job.name or name), folder, patterns, listings=listings)


def _completed[Work: WorkSpec](work: Work, keys: Mapping[str, Any], folder: Path) -> Work:
    """Return `work` with its wildcards expanded, and with what follows from the given `keys`.

    A missing kind is inferred, and memory is reserved if it was declared, even as the default. Work
    with a GPU gets a higher default.
    """
    limits = keys.get("limits")
    if isinstance(limits, dict) and "memory_mb" in limits and "reserved_mb" not in limits:
        work = replace(work, limits=reserving(work.limits, work.limits.memory_mb))
    elif isinstance(limits, dict):
        completed = with_default_memory(limits)
        added = {key: completed[key] for key in completed.keys() - limits.keys()}
        work = replace(work, limits=replace(work.limits, **added))
    kind = work.kind
    if "kind" not in keys and (work.wasm or str(work.model).lower().endswith(".wasm")):
        kind = "wasm"
    elif "kind" not in keys and ("command" in keys or work.image) and not work.model:
        kind = "command"
    inputs = expand_inputs(folder, work.input_names)
    files = expand_wildcards(folder, work.file_names)
    return replace(work, kind=kind, model=work.model or work.wasm, inputs=inputs, files=files)


def _keys_of(faults: list[KeyFault]) -> set[KeyPath]:
    """Return the paths of the keys that have faults. A wrong item counts against its whole list."""
    places = (fault.place for fault in faults)
    return {(key, *takewhile(lambda step: isinstance(step, str), rest)) for key, *rest in places}


def _without(
    data: dict[str, Any], places: Container[KeyPath], place: KeyPath = ()
) -> dict[str, Any]:
    """Return a copy of the nested dict `data` without the keys whose paths are in `places`."""
    return {
        key: _without(value, places, (*place, key)) if isinstance(value, dict) else value
        for key, value in data.items()
        if (*place, key) not in places
    }


# --- conflicting settings -------------------------------------------------------------------------


_DEPENDS_ON = {"publish_copies": "publish", "tolerance": "verify"}
"""The key that each of these keys needs. If it is invalid, it is not also reported as missing."""


def _job_faults(
    job: Job, data: dict[str, Any], folder: Path, known: Container[KeyPath], listings: ListingCache
) -> Iterator[KeyFault]:
    """Yield the errors in a job's stages, settings, files and region.

    `known` holds the paths of keys that were already reported and have been removed from `job`.
    """
    if job.stages or "stages" in data:
        for key in data:
            if key in WorkSpec.__struct_fields__:
                message = f"{key!r} belongs to a stage: this job has stages, so move it into one"
                yield KeyFault((key,), message)
        if not job.stages:
            yield KeyFault(("stages",), "there is no stage to run")
        yield from stage_faults(job.stages)
    yield from _python_faults(data)
    yield from _setting_faults(job, known)
    counts = shard_counts(job)
    yield from following_faults(job, counts)
    for name, work in job.works.items():
        place: KeyPath = ("stages", name) if job.stages else ()
        for key, file in _named_files(work):
            if not (folder / file).is_file():
                reason = _absence(folder / file, key)
                message = f"cannot read the {key.rstrip('s')} {folder / file}: {reason}"
                yield KeyFault((*place, key), message, "missing-file")
        faults = [*_file_faults(work, folder, listings)]
        keys = data["stages"][name] if job.stages else data
        if work.kind == "onnx" and not any(key in keys for key in ("kind", "model")):
            subject = f"stage {name!r}" if name else "the job"
            faults.append(("command", f"{subject} needs a program: 'command', 'wasm' or 'model'"))
        elif (*place, "kind") not in known:  # with an invalid kind, the required keys are unknown
            faults += work_faults(work, job.verify)
            faults += _source_faults(
                work, f"stage {name!r}" if name else f"a job of kind {work.kind}"
            )
            # A stage in a dependency cycle has no shard count.
            faults += content_faults(work, folder, counts.get(name, 1))
        yield from (KeyFault((*place, *key.split(".")), message) for key, message in faults)
    for keys, message in region_faults(job.placement, folder):
        yield KeyFault(("placement", "region", *keys), message)


def _setting_faults(job: Job, known: Container[KeyPath]) -> Iterator[KeyFault]:
    for key, message in setting_faults(job):
        if (_DEPENDS_ON.get(key, key),) not in known:
            yield KeyFault((key,), message, "bad-job" if key == "tolerance" else "")


def _python_faults(data: dict[str, Any]) -> Iterator[KeyFault]:
    """Yield an error for each key that only a `Job` in a Python program can have."""
    for key in ("function", "items", "initializer", "initargs", "requirements"):
        if key in data:
            message = f"{key!r} is only for a Job in Python; run a script with `meshd run SCRIPT`"
            yield KeyFault((key,), message)


def _source_faults(work: WorkSpec, label: str) -> Iterator[tuple[str, str]]:
    """Yield (key, message) for each conflict in a stage that only a job file can have."""
    sources = [key for key in ("input", "inputs", "published", "range") if getattr(work, key)]
    if len(sources) > 1:
        names = " and ".join(map(repr, sources))
        yield sources[1], f"{names} cannot be combined: give only one of them"
    if work.kind == "command" and work.model:
        yield "model", keyed(t"<'model'> applies only to kinds onnx and wasm, not to a command")
    if work.kind == "command" and not (work.command or work.image):
        yield "command", f"{label} needs 'command', a list of arguments"
    if work.kind == "onnx":
        waits = isinstance(work, Stage) and work.after
        if work.command:
            yield "command", 'kind onnx takes no \'command\'; write kind = "command" or "wasm"'
        if not (work.input or work.inputs or work.published or work.outputs_of or waits):
            yield "input", f"{label} needs 'input'"
    splits = ("rows", "whole") if work.kind == "onnx" else ("lines", "bytes", "whole")
    if work.split and work.split not in splits:
        allowed = " or ".join(splits)
        yield "split", f"split = {work.split!r} is not for kind {work.kind}: use {allowed}"
    if work.estimate_s is not None and work.work_flop is not None:
        yield "work_flop", "'estimate_s' and 'work_flop' give the run time twice: keep only one"
    yield from _kind_faults(work)
    yield from _count_faults(work)
    yield from _published_faults(work)


def _published_faults(work: WorkSpec) -> Iterator[tuple[str, str]]:
    if not work.published:
        if work.published_on:
            yield "published_on", keyed(t"<'published_on'> needs a pattern in <'published'>")
        if work.partial:
            yield "partial", keyed(t"<'partial'> needs a pattern in <'published'>")
        return
    if fault := name_fault(work.published.rstrip("/")):
        message = keyed(t"<published>: {work.published!r} is not a valid pattern: {fault}")
        yield "published", message
    if work.shards is not None:
        yield "shards", "'shards' cannot be set: each file that 'published' matches is one shard"
    if isinstance(work.estimate_s, tuple):
        yield "estimate_s", "give one estimate for all shards: the number of matches may change"


def _kind_faults(work: WorkSpec) -> Iterator[tuple[str, str]]:
    if work.wasm and (work.kind, work.model) != ("wasm", work.wasm):
        yield "wasm", "'wasm' already sets the program and its kind: remove 'model' and 'kind'"
    if work.entrypoint is not None and not (work.entrypoint_arguments or work.command):
        message = keyed(t"an empty <'entrypoint'> also drops the image's command: give a command")
        yield "entrypoint", message
    if work.env and work.kind == "onnx":
        yield "env", keyed(t"<'env'> applies only to kinds wasm and command")


def _count_faults(work: WorkSpec) -> Iterator[tuple[str, str]]:
    if work.range is not None:
        begin, end = work.range
        if end <= begin:
            yield "range", f"range ends at {end}, which is not after its start {begin}"
        elif (work.shards or 1) > end - begin:
            yield "shards", f"{work.shards} shards for a range of {end - begin} numbers"
        if abs(begin) > 1 << 62 or abs(end) > 1 << 62:
            yield "range", "the bounds of a range must be between -2^62 and 2^62"
    inputs = len(work.input_names)
    if inputs > SPLIT_SHARDS_MAX:
        yield "inputs", f"there are more than {SPLIT_SHARDS_MAX} inputs, and each is one shard"
    if inputs and work.shards not in (None, inputs):
        yield "shards", f"{work.shards} shards for {inputs} inputs: each is one shard"
    if isinstance(work.estimate_s, tuple):
        estimates = len(work.estimate_s)
        shards = work.shards or inputs or 1
        if estimates != shards:
            message = (
                f"{estimates} estimates for {shards} shards: give one for all, or one for each"
            )
            yield "estimate_s", message


# --- stages ---------------------------------------------------------------------------------------


def topological_order(stages: Mapping[str, Stage]) -> tuple[list[str], list[str]]:
    """Sort stages so that each comes after its dependencies, otherwise keeping their order.

    Returns:
        The sorted stage names and a dependency cycle, which is empty if there is none. If there is
            a cycle, the order is incomplete.
    """
    order: list[str] = []
    path: list[str] = []

    def visit(name: str) -> list[str]:
        if name in order or name not in stages:
            return []
        if name in path:
            return [*path[path.index(name) :], name]
        path.append(name)
        for before in stages[name].after:
            if cycle := visit(before):
                return cycle
        path.pop()
        order.append(name)
        return []

    for name in stages:
        if cycle := visit(name):
            return order, cycle
    return order, []


def shard_counts(job: Job) -> dict[str, int]:
    """Return the number of shards of each stage, in topological order.

    A job without stages has a single entry, whose key is the empty string.
    """
    if not job.stages:
        return {"": job.shards or len(job.input_names) or 1}
    return _stage_shard_counts(job.stages, topological_order(job.stages)[0])


def _stage_shard_counts(stages: Mapping[str, Stage], order: list[str]) -> dict[str, int]:
    """Return the number of shards of each stage in `order`.

    Without `shards` or `inputs`, a stage with `takes = "each"` inherits the count of its first
    dependency, and any other stage has one shard.
    """
    counts: dict[str, int] = {}
    for name in order:
        stage = stages[name]
        before = [counts[other] for other in stage.after if other in counts]
        follows = before[0] if before and stage.takes == "each" else 1
        counts[name] = stage.shards or len(stage.input_names) or follows
    return counts


def stage_faults(stages: Mapping[str, Stage]) -> Iterator[KeyFault]:
    """Yield the errors between stages: bad dependencies, cycles and mismatched shard counts."""
    for name, stage in stages.items():
        place = ("stages", name, "after")
        for before in stage.after:
            if before not in stages:
                hint = did_you_mean(before, [other for other in stages if other != name])
                message = f"stage {name!r} waits for {before!r}, which does not exist{hint}"
                yield KeyFault(place, message)
        if len(set(stage.after)) < len(stage.after):
            yield KeyFault(place, f"stage {name!r} lists the same stage twice in 'after'")
    if len(stages) > STAGES_MAX:
        yield KeyFault(("stages",), f"there are {len(stages)} stages; at most {STAGES_MAX}")
        return
    order, cycle = topological_order(stages)
    if cycle:
        path = " -> ".join(reversed(cycle))
        yield KeyFault(("stages", cycle[0], "after"), f"stages wait for each other: {path}")
        return
    counts = _stage_shard_counts(stages, order)
    for name in order:
        for message in _takes_faults(name, stages[name], counts):
            yield KeyFault(("stages", name, "takes"), message)
    if sum(counts.values()) > SHARDS_MAX:
        message = f"the stages have {sum(counts.values())} shards; a job has at most {SHARDS_MAX}"
        yield KeyFault(("stages",), message)


def _takes_faults(name: str, stage: Stage, counts: dict[str, int]) -> Iterator[str]:
    before = {other: counts[other] for other in stage.after if other in counts}
    if stage.takes == "each":
        for other, count in before.items():
            if count != counts[name]:
                yield (
                    f"stage {name!r} has {counts[name]} shards and {other!r} {count}: "
                    f'they cannot be paired one by one; write takes = "all", or shards = {count}'
                )
    elif sum(before.values()) > INPUTS_MAX:
        yield f"a shard of {name!r} would take {sum(before.values())} outputs; at most {INPUTS_MAX}"


# --- files ----------------------------------------------------------------------------------------


def _absence(path: Path, key: str) -> str:
    if path.is_dir():
        return "the folder has no files" if key == "inputs" else "it is a folder; see 'inputs'"
    if "*" in str(path):
        return "no file matches" if key == "inputs" else "no such file; wildcards are for 'inputs'"
    return "no such file"


def _named_files(work: WorkSpec) -> Iterator[tuple[str, str]]:
    """Yield (key, file name) for the model and for each input file of a job or stage."""
    named = {"model": (str(work.model),), "input": (str(work.input),), "inputs": work.input_names}
    for key, names in named.items():
        yield from ((key, name) for name in names if name)


def _file_faults(work: WorkSpec, folder: Path, listings: ListingCache) -> Iterator[tuple[str, str]]:
    """Yield (key, message) for each file that is too large, not as declared, or cannot be sent."""
    input_bytes = 0
    for key, name in _named_files(work):
        path = folder / name
        if not path.is_file():
            continue
        size = path.stat().st_size
        input_bytes += 0 if key == "model" else size
        cut = key == "input" and work.split != "whole"
        part = -(-size // (work.shards or 1)) if cut else size
        if part > FILE_BYTES_MAX:
            what = "a shard of it would be" if cut else "it is"
            yield key, f"{path}: {what} {part} bytes; a file has at most {FILE_BYTES_MAX}"
    if work.input_bytes is not None and work.published:
        yield "input_bytes", "'input_bytes' applies only to local files, not to 'published'"
    elif work.input_bytes is not None and input_bytes != work.input_bytes:
        yield (
            "input_bytes",
            f"the input has {input_bytes} bytes, not {work.input_bytes} as declared",
        )
    if work.output_bytes > work.limits.output_mb << 20:
        message = f"{work.output_bytes} bytes exceed limits.output_mb = {work.limits.output_mb}"
        yield "output_bytes", message
    files, faults = listings.collect(folder, work.file_names)
    yield from (("files", message) for message in faults)
    if work.kind == "onnx" and not fits_file_list(files.values()):
        yield "files", f"a model may have at most {FILES_MAX} files, with plain names"
    yield from program_faults(work, folder, files)
