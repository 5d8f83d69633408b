"""Decides whether a failed run has met a shortage of its node, or has caused that itself."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace

from msgspec import UNSET

from meshd.core import ShardFinished
from meshd.core.gpus import GPU_MEMORY_LIMIT, GPU_SHORTAGE
from meshd.core.shortage import (
    MEMORY_SHORTAGE,
    SHORTAGES,
    START_TASKS,
    TASK_LIMIT,
    TASK_SHORTAGE,
    KernelCounts,
    exceeds_node,
    reserved_memory,
    shortage_between,
    tasks_per_run,
    too_many_tasks,
)
from meshd.host.adapters.control_groups import kernel_counts, memory_use, task_room

_OWN_OUTCOMES = (
    *("ok", "stopped", "memory-limit", "output-limit", "scratch-limit"),
    *("open-files-limit", "fuel-limit", TASK_LIMIT, GPU_MEMORY_LIMIT, GPU_SHORTAGE),
)
"""The outcomes that stand, whatever the kernel has done meanwhile. Workers check a success."""


@dataclass(slots=True, eq=False)
class WatchedRun:
    """The circumstances of one run, by which its failure is judged."""

    judge: ShortageJudge
    early_kills: int
    """The number of the memory guard's kills when the run began."""
    counts: KernelCounts
    """The kernel's counters when the run began."""
    is_alone: bool
    """Whether no other shard has run at the same time."""

    def explain(self, finished: ShardFinished) -> ShardFinished:
        """Return a run's end with the code of a shortage, if one may have made the run fail.

        This covers all that fails outside a command: a worker, a compiler or an installer.
        """
        if finished.code in _OWN_OUTCOMES or finished.code in SHORTAGES:
            return finished
        code = shortage_between(self.counts, kernel_counts())
        if self.judge.early_kills > self.early_kills:
            code = MEMORY_SHORTAGE
            freed_bytes = self.judge.held_at_kill - memory_use().others
            finished = replace(finished, peak_bytes=max(0, freed_bytes))
        if not code and task_room().free < START_TASKS:
            code = TASK_SHORTAGE
        return replace(finished, code=code, message=SHORTAGES[code]) if code else finished

    def blame(self, finished: ShardFinished) -> ShardFinished:
        """Turn a shortage into a failure if the run can never fit. Its processes must be gone."""
        error = None
        if finished.code == MEMORY_SHORTAGE and self.is_alone:
            after = memory_use()
            if self.judge.has_reserve:
                after = after._replace(capacity=after.capacity - reserved_memory(after.capacity))
            error = exceeds_node(finished.peak_bytes or 0, self.judge.memory_at_start, after)
        elif finished.code == TASK_SHORTAGE and self.is_alone and finished.peak_bytes is not UNSET:
            capacity, free = task_room()
            error = too_many_tasks(capacity) if free >= tasks_per_run(capacity) else None
        return replace(finished, code=error.code, message=error.message) if error else finished


class ShortageJudge:
    """Follows which runs of one pool overlap, and what the memory guard has done to them."""

    def __init__(self) -> None:
        self.memory_at_start = memory_use()
        self.has_reserve = False
        """Whether the memory guard keeps runs from using all of the node's memory."""
        self.early_kills = 0
        """The number of workers that the memory guard has killed."""
        self.held_at_kill = 0
        """The bytes that all processes but the daemon held before the latest of those kills."""
        self._shards: set[WatchedRun] = set()

    def on_early_kill(self) -> None:
        """Record that the memory guard is about to kill a worker. Its thread calls this."""
        self.held_at_kill = memory_use().others
        self.early_kills += 1

    @contextmanager
    def watch_shard(self) -> Iterator[WatchedRun]:
        """Watch a run that holds a slot."""
        run = self.watch_program()
        for other in self._shards:
            other.is_alone = False
        self._shards.add(run)
        try:
            yield run
        finally:
            self._shards.remove(run)

    def watch_program(self) -> WatchedRun:
        """Begin to watch a run that holds no slot. It is alone if no shard runs at present."""
        return WatchedRun(self, self.early_kills, kernel_counts(), not self._shards)
