"""The translation of a recorded workflow into one job, in which each task is a shard.

A shard has one output of at most one blob, at most `INPUTS_MAX` inputs, and its output goes either
to other shards or to the sink. Where a task exceeds that, shards of a millisecond copy its
data: they export its final outputs, hold the rest of a large output, or join its inputs.
"""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace
from statistics import fmean
from typing import NamedTuple

from msgspec import UNSET

from protocols.bounds import BLOB_BYTES_MAX, INPUTS_MAX, SHARDS_MAX, STAGES_MAX, WORK_S_MAX
from protocols.errors import InputError
from protocols.jobspec import MEMORY_MB, JobSpec, Limits, ShardSpec, StageSpec
from protocols.types import Cid
from sim.engine.modelled_shards import task_command
from sim.engine.repeated_bytes import PATTERN_BYTES
from sim.scenario.modelled_files import ModelledFiles
from sim.scenario.wfformat import Task, Workflow, inputs_of

SHORTEST_S = 0.001
"""Run time of a shard that only copies data, and of a task for which less was recorded."""

PROGRAM_BYTES = 1_000
"""Size of the program of each stage. A workflow lists any larger program among its inputs."""

COPYING = "copy"
"""Name of the stage of the shards that are not tasks."""

_MEMORY_MB_MIN = 16
"""Least memory that a job can declare, in mebibytes."""

_WEIGHT_MAX = 1_000.0
"""Largest run time of a shard, as a multiple of the estimate of its stage."""


def declared(workflow: Workflow, cores_max: int) -> Workflow:
    """Return the tasks with the kinds and sizes that a user would declare for their stages.

    Tasks of one kind and number of cores form a stage, which declares the most memory that any of
    them used. If a job cannot have so many stages, only cores and memory tell stages apart, and
    memory is rounded up to a power of two.
    """
    tasks = [replace(task, cores=min(task.cores, cores_max)) for task in workflow]
    if len({(task.kind, task.cores) for task in tasks}) > STAGES_MAX:
        tasks = [replace(task, kind=f"up to {_power_of_two(task.memory_mb)} MiB") for task in tasks]
    most: defaultdict[tuple[str, int], int] = defaultdict(int)
    for task in tasks:
        memory_mb = task.memory_mb and max(task.memory_mb, _MEMORY_MB_MIN)
        most[task.kind, task.cores] = max(most[task.kind, task.cores], memory_mb)
    return tuple(replace(task, memory_mb=most[task.kind, task.cores]) for task in tasks)


def _power_of_two(memory_mb: int) -> int:
    return 1 << (max(memory_mb, _MEMORY_MB_MIN) - 1).bit_length()


def workflow_job(
    workflow: Workflow, files: ModelledFiles, key: int | str, checkpoint_s: float = 0.0
) -> JobSpec:
    """Store the inputs of a `declared` workflow, and return the job that replays it.

    Args:
        key: Makes the job's files differ from those of other jobs.

    Raises:
        InputError: "unreadable-file" if the workflow needs more stages or shards than a job has.
    """
    groups: dict[tuple[str, int], list[Task]] = {}
    for task in workflow:
        groups.setdefault((task.kind, task.cores), []).append(task)
    if len(groups) > STAGES_MAX:
        raise _too_large(f"{len(groups)} sizes of task, and a job has {STAGES_MAX} stages")
    stages = [
        _stage(tasks, files.add(PROGRAM_BYTES, key, "program", number), checkpoint_s)
        for number, tasks in enumerate((*groups.values(), [Task(COPYING, SHORTEST_S)]))
    ]
    stage_of = {group: number for number, group in enumerate(groups)}
    stored = {
        file: _Input(files.add(max(file.size_bytes, PATTERN_BYTES), key, number), file.size_bytes)
        for number, file in enumerate(inputs_of(workflow))
    }
    parents = {parent for task in workflow for parent in task.parents}
    graph = _ShardGraph(stages)
    outputs: list[list[_Input]] = []
    for number, task in enumerate(workflow):
        inputs = [stored[file] for file in task.reads if file.producer is None]
        inputs += [piece for parent in task.parents for piece in outputs[parent]]
        stage = stage_of[task.kind, task.cores]
        size = task.passed_bytes + task.final_bytes
        size = size if number in parents else min(size, BLOB_BYTES_MAX)
        outputs.append(graph.add(stage, task.seconds, inputs, size))
        if number in parents or size < task.final_bytes:
            graph.copies(outputs[-1][0], task.final_bytes)
    return _job(stages, graph.shards)


class _Input(NamedTuple):
    """A blob that a shard reads: a stored file by its CID, or a shard's output by its index."""

    source: Cid | int
    size_bytes: int


class _ShardGraph:
    """The shards of a job under construction. The last stage is that of the copying shards."""

    def __init__(self, stages: Sequence[StageSpec]) -> None:
        self._stages = stages
        self._copying = len(stages) - 1
        self.shards: list[ShardSpec] = []

    def add(self, stage: int, seconds: float, inputs: list[_Input], size: int) -> list[_Input]:
        """Add the shards of one task, and return the blobs that hold its `size` bytes of output."""
        while len(inputs) > INPUTS_MAX:
            joined = inputs[:INPUTS_MAX]
            total = sum(each.size_bytes for each in joined)
            inputs = inputs[INPUTS_MAX:] + self.add(self._copying, SHORTEST_S, joined, total)
        first = self._shard(stage, seconds, inputs, min(size, BLOB_BYTES_MAX))
        return [first, *self.copies(first, size - first.size_bytes)]

    def copies(self, source: _Input, size: int) -> list[_Input]:
        """Add shards that make `size` bytes of a blob. Those that nobody takes go to the sink."""
        sizes = (min(BLOB_BYTES_MAX, size - low) for low in range(0, size, BLOB_BYTES_MAX))
        return [self._shard(self._copying, SHORTEST_S, [source], each) for each in sizes]

    def _shard(self, stage: int, seconds: float, inputs: list[_Input], size: int) -> _Input:
        index = len(self.shards)
        if index == SHARDS_MAX:
            raise _too_large(f"more than the {SHARDS_MAX:,} shards that a job can have")
        size = max(size, PATTERN_BYTES)
        stored = tuple(each.source for each in inputs if not isinstance(each.source, int))
        shard = ShardSpec(
            command=task_command(size, index),
            stage=stage,
            takes=tuple(each.source for each in inputs if isinstance(each.source, int)),
            weight=min(max(seconds, SHORTEST_S) / self._stages[stage].estimate_s, _WEIGHT_MAX),
            more_inputs=stored or UNSET,
            expected_bytes=size,
        )
        self.shards.append(shard)
        return _Input(index, size)


def _stage(tasks: Sequence[Task], program: Cid, checkpoint_s: float) -> StageSpec:
    seconds = [max(task.seconds, SHORTEST_S) for task in tasks]
    task = tasks[0]
    limits = modelled_limits(max(seconds), checkpoint_s, task.cores, task.memory_mb)
    estimate_s = max(fmean(seconds), max(seconds) / _WEIGHT_MAX)
    name = task.kind[:48] + (f" on {task.cores} cores" if task.cores > 1 else "")
    return StageSpec(name, "onnx", program, estimate_s=estimate_s, limits=limits)


def modelled_limits(
    estimate_s: float, checkpoint_s: float = 0.0, cores: int = 1, memory_mb: int = 0
) -> Limits:
    """Return limits that leave a run ten times its estimate, as far as a job may ask for that.

    Args:
        memory_mb: The memory that the shard reserves, or 0 for none.
    """
    return Limits(
        wall_s=min(max(60.0, 10 * estimate_s), float(WORK_S_MAX)),
        memory_mb=memory_mb or MEMORY_MB,
        checkpoint_s=checkpoint_s,
        cores=cores if cores > 1 else UNSET,
        reserved_mb=MEMORY_MB if memory_mb == MEMORY_MB else UNSET,
    )


def _job(stages: Sequence[StageSpec], shards: Sequence[ShardSpec]) -> JobSpec:
    first = stages[0]
    return JobSpec(
        name="workflow",
        kind=first.kind,
        shards=tuple(shards),
        model=first.model,
        estimate_s=first.estimate_s,
        limits=first.limits,
        stage=first.name,
        stages=tuple(stages[1 : max(shard.stage for shard in shards) + 1]),
    )


def _too_large(needs: str) -> InputError:
    return InputError("unreadable-file", f"cannot replay the workflow: it needs {needs}")
