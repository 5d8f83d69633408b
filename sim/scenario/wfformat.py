"""The reader of recorded scientific workflows in WfFormat 1.5, the JSON format of WfCommons.

A file has the graph of tasks and files in `workflow.specification`, and the measurements of one
run in `workflow.execution`. See https://github.com/wfcommons/WfFormat.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from functools import lru_cache
from graphlib import CycleError, TopologicalSorter
from math import ceil
from pathlib import Path
from typing import Annotated, TypeAlias

import msgspec
from msgspec import Meta

from meshd.base.intake.text import describe
from meshd.host.adapters.user_files import read_user_text
from protocols.bounds import FILE_BYTES_MAX, SHARDS_MAX, WORK_S_MAX
from protocols.errors import InputError

WORKFLOW_BYTES_MAX = 1 << 28
"""Maximum size of a workflow's file, after decompression."""

_PROGRAM = re.compile(r"\S{1,64}")
"""Pattern of a `program` that names a kind of task. Nextflow puts a whole script there instead."""


@dataclass(frozen=True, slots=True)
class DataFile:
    """A file that a task of a workflow reads or writes."""

    name: str
    size_bytes: int
    producer: int | None = None
    """The index of the task that writes the file, or None for an input of the workflow."""


@dataclass(frozen=True, slots=True)
class Task:
    """A task of a workflow, with what was measured when it ran."""

    kind: str
    seconds: float
    parents: tuple[int, ...] = ()
    """The indices of the tasks that must finish first, which include the producers of `reads`."""
    reads: tuple[DataFile, ...] = ()
    passed_bytes: int = 0
    """The total size of the task's outputs that other tasks read."""
    final_bytes: int = 0
    """The total size of the task's outputs that no task reads."""
    cores: int = 1
    memory_mb: int = 0
    """The task's peak memory in mebibytes, or 0 if it was not recorded."""


Workflow: TypeAlias = tuple[Task, ...]
"""The tasks of a workflow, in an order in which each comes after its parents."""


def inputs_of(workflow: Workflow) -> tuple[DataFile, ...]:
    """Return the files that tasks read and no task writes, each once."""
    files = (file for task in workflow for file in task.reads if file.producer is None)
    return tuple(dict.fromkeys(files))


def read_workflow(path: Path) -> Workflow:
    """Read a workflow from a file, which may be compressed.

    Raises:
        InputError: "unreadable-file" if the file cannot be read or replayed, with the cause.
    """
    return parse_workflow(read_user_text(path, WORKFLOW_BYTES_MAX), str(path))


@lru_cache(4)
def parse_workflow(text: str, name: str) -> Workflow:
    """Parse the text of a workflow's file. `name` is the file's name in error messages.

    Raises:
        InputError: "unreadable-file" if the text is not a workflow that can be replayed.
    """
    try:
        return _tasks_of(*_decode(text))
    except ValueError as error:
        raise InputError("unreadable-file", f"cannot replay {name}: {error}") from None


# --- the parts of the format that a replay needs ------------------------------------------------


class _FileEntry(msgspec.Struct, rename="camel"):
    id: str
    size_in_bytes: Annotated[float, Meta(ge=0, le=FILE_BYTES_MAX)] | None = None


class _TaskEntry(msgspec.Struct, rename="camel"):
    id: str
    name: str = ""
    parents: tuple[str, ...] = ()
    children: tuple[str, ...] = ()
    input_files: tuple[str, ...] = ()
    output_files: tuple[str, ...] = ()


class _Command(msgspec.Struct):
    program: str | None = None


class _Measurement(msgspec.Struct, rename="camel"):
    id: str
    runtime_in_seconds: Annotated[float, Meta(ge=0, le=WORK_S_MAX)] | None = None
    command: _Command | None = None
    core_count: Annotated[float, Meta(ge=0)] | None = None
    cpu_percent: Annotated[float, Meta(ge=0)] | None = msgspec.field(name="avgCPU", default=None)
    memory_in_bytes: Annotated[float, Meta(ge=0, le=1 << 40)] | None = None


class _Specification(msgspec.Struct):
    tasks: Annotated[tuple[_TaskEntry, ...], Meta(min_length=1)]
    files: tuple[_FileEntry, ...] = ()


class _Execution(msgspec.Struct):
    tasks: tuple[_Measurement, ...] = ()


class _Body(msgspec.Struct):
    specification: _Specification | None = None
    execution: _Execution | None = None


class _Instance(msgspec.Struct, rename="camel"):
    workflow: _Body
    schema_version: str | float = "unknown"


def _decode(text: str) -> tuple[_Specification, _Execution]:
    try:
        instance = msgspec.json.decode(text, type=_Instance)
    except msgspec.ValidationError as error:
        raise ValueError(f"it is not in WfFormat 1.5: {error}") from None
    except (msgspec.DecodeError, RecursionError) as error:
        raise ValueError(f"it is not JSON ({error}): {describe(text)}") from None
    body = instance.workflow
    if body.specification is None:
        raise ValueError(
            f"it has no workflow.specification, and its schemaVersion is {instance.schema_version};"
            " convert it to WfFormat 1.5 with wfcommons-migrate-instance.py of wfcommons/WfFormat"
        )
    if (count := len(body.specification.tasks)) > SHARDS_MAX:
        raise ValueError(f"it has {count:,} tasks, and a job has at most {SHARDS_MAX:,} shards")
    return body.specification, body.execution or _Execution()


def _tasks_of(specification: _Specification, execution: _Execution) -> Workflow:
    entries = _by_id(specification.tasks, "workflow.specification.tasks")
    measurements = _by_id(execution.tasks, "workflow.execution.tasks")
    sizes = _sizes(_by_id(specification.files, "workflow.specification.files"), entries.values())
    parents = _parents(entries)
    sources = _sources(entries, parents)
    for task, files in sources.items():
        parents[task] |= dict.fromkeys(writer for _, writer in files if writer is not None)
    index = {task: number for number, task in enumerate(_in_order(parents))}
    read = {pair for files in sources.values() for pair in files}
    tasks = []
    for task in index:
        written = dict.fromkeys(entries[task].output_files)
        kind, seconds, cores, memory_mb = _measured(entries[task], measurements.get(task))
        reads = (
            DataFile(file, sizes[file], None if writer is None else index[writer])
            for file, writer in sources[task]
        )
        before = tuple(sorted(index[parent] for parent in parents[task]))
        passed = sum(sizes[file] for file in written if (file, task) in read)
        final = sum(sizes[file] for file in written) - passed
        tasks.append(Task(kind, seconds, before, tuple(reads), passed, final, cores, memory_mb))
    return tuple(tasks)


def _by_id[Entry: (_FileEntry, _TaskEntry, _Measurement)](
    entries: Iterable[Entry], where: str
) -> dict[str, Entry]:
    found: dict[str, Entry] = {}
    for entry in entries:
        if found.setdefault(entry.id, entry) != entry:
            raise ValueError(f"{where} has two different entries with the id {entry.id!r}")
    return found


def _sizes(files: Mapping[str, _FileEntry], tasks: Iterable[_TaskEntry]) -> dict[str, int]:
    """Return the size of each file that a task reads or writes."""
    sizes = {}
    for task in tasks:
        for file in (*task.input_files, *task.output_files):
            size = files[file].size_in_bytes if file in files else None
            if size is None:
                raise ValueError(
                    f"the file {file!r} of task {task.id!r} has no sizeInBytes in"
                    " workflow.specification.files"
                )
            sizes[file] = round(size)
    return sizes


def _parents(entries: Mapping[str, _TaskEntry]) -> dict[str, dict[str, None]]:
    """Return the declared parents of each task. Either end may declare a dependency."""
    parents = {task: dict.fromkeys(entry.parents) for task, entry in entries.items()}
    for task, entry in entries.items():
        for other in (*entry.parents, *entry.children):
            if other not in entries:
                raise ValueError(f"task {task!r} names the task {other!r}, which does not exist")
        for child in entry.children:
            parents[child][task] = None
    return parents


def _sources(
    entries: Mapping[str, _TaskEntry], parents: Mapping[str, Mapping[str, None]]
) -> dict[str, list[tuple[str, str | None]]]:
    """Return each task's inputs as pairs of a file and its writer, which is None if it has none.

    If several tasks write files of one name, a task reads those of its parents. A task that
    rewrites its input, or whose child does, reads the workflow's input of that name.
    """
    writers: defaultdict[str, dict[str, None]] = defaultdict(dict)
    for task, entry in entries.items():
        for file in entry.output_files:
            writers[file][task] = None
    sources: dict[str, list[tuple[str, str | None]]] = {task: [] for task in entries}
    for task, entry in entries.items():
        for file in dict.fromkeys(entry.input_files):
            others = [each for each in writers[file] if each != task and task not in parents[each]]
            chosen = [each for each in others if each in parents[task]]
            if not chosen and len(others) > 1:
                raise ValueError(
                    f"task {task!r} reads {file!r}, which {len(others)} tasks write, and none of"
                    " them is among its parents"
                )
            sources[task] += [(file, each) for each in chosen or others] or [(file, None)]
    return sources


def _in_order(parents: Mapping[str, Iterable[str]]) -> list[str]:
    try:
        return list(TopologicalSorter(parents).static_order())
    except CycleError as error:
        cycle = ", ".join(map(repr, error.args[1][1:6]))
        raise ValueError(f"its tasks depend on each other in a cycle, through {cycle}") from None


def _measured(entry: _TaskEntry, measurement: _Measurement | None) -> tuple[str, float, int, int]:
    """Return a task's kind, its run time in seconds, its cores and its memory in mebibytes."""
    if measurement is None or measurement.runtime_in_seconds is None:
        raise ValueError(f"task {entry.id!r} has no runtimeInSeconds in workflow.execution.tasks")
    program = (measurement.command and measurement.command.program) or ""
    kind = program if _PROGRAM.fullmatch(program) else (entry.name or entry.id).rpartition(".")[2]
    busy_cores = ceil((measurement.cpu_percent or 0) / 100 - 0.5)
    cores = max(1, busy_cores, ceil(measurement.core_count or 0))
    memory_mb = ceil((measurement.memory_in_bytes or 0) / (1 << 20))
    return kind, measurement.runtime_in_seconds, cores, memory_mb
