"""Decides whether a node's lack of memory or tasks has harmed a run, and who is to blame.

The kernel kills one process when memory runs out, and refuses a new process or thread when tasks
do. A program may carry on after either, and exit with 0 and half of its answer. A daemon's workers
and the simulator therefore judge a run by the kernel's counters, and not by its exit status.
"""

from typing import NamedTuple

from meshd.core.gpus import GPU_REFUSALS, GPU_SHORTAGE
from protocols.errors import MeshError

MEMORY_SHORTAGE = "memory-shortage"
"""The code of a run of which the kernel may have killed a process, because memory ran out."""

TASK_SHORTAGE = "task-shortage"
"""The code of a run to which the kernel may have refused a process or a thread."""

SHORTAGES = {
    MEMORY_SHORTAGE: "the node ran out of memory",
    TASK_SHORTAGE: "the node could start no more processes or threads",
    GPU_SHORTAGE: GPU_REFUSALS[GPU_SHORTAGE],
}
"""The description of each shortage, by its code. All are temporary faults."""

TASK_LIMIT = "task-limit"
"""The code of a run that has had more processes and threads than its node allows one run."""

RESERVED_TASKS_MAX = 256
"""Number of a node's tasks that no single run may take, or half of them on a small node."""

SYSTEM_SHARE_MAX = 0.25
"""Largest share of a node's memory that other programs are taken to need for good."""

QUIET_MARGIN = 0.05
"""Share of a node's memory by which other programs may have grown, if it is to count as quiet."""

OWN_SHARE = 2 / 3
"""Share of the free memory that a run must be seen to take. Samples miss the last part of it."""

RESERVED_MEMORY_BYTES = 256 << 20
"""Memory that runs must leave free below a limit that would strike the daemon too."""

RESERVED_MEMORY_SHARE = 1 / 8
"""Share of a small limit that is reserved in place of `RESERVED_MEMORY_BYTES`."""

START_TASKS = 4
"""Number of free tasks below which their lack explains a failure. RLIMIT_NPROC has no counter."""

TASK_MARGIN_SHARE = 0.1
"""Largest share of RLIMIT_NPROC that may have been freed between a refused task and a sample."""


class KernelCounts(NamedTuple):
    """The kernel's counters for the daemon's control group. They do not name a process."""

    kills: int = 0
    """Number of processes that the out-of-memory (OOM) killer has ended."""
    refusals: int = 0
    """Number of processes and threads that were not created because of a limit on tasks."""


class MemoryUse(NamedTuple):
    """The memory of a node at one moment, in bytes, without caches that the kernel can drop."""

    capacity: int
    daemon: int
    others: int
    """The memory that all processes other than the daemon hold."""

    @property
    def free(self) -> int:
        return max(0, self.capacity - self.daemon - self.others)


class Shortage(MeshError):
    """The end of a run that does not count, because its node has lacked memory or tasks."""

    def __init__(self, code: str) -> None:
        super().__init__(code, SHORTAGES[code])


def shortage_between(before: KernelCounts, after: KernelCounts) -> str:
    """Return the code of the shortage that has occurred between two readings, or "" if none has."""
    if after.kills > before.kills:
        return MEMORY_SHORTAGE
    return TASK_SHORTAGE if after.refusals > before.refusals else ""


def tasks_per_run(capacity: int) -> int:
    """Return the number of processes and threads that one run may have, of a node's `capacity`."""
    return capacity - min(capacity // 2, RESERVED_TASKS_MAX)


def task_margin(capacity: int, own: int) -> int:
    """Return the number of free tasks under RLIMIT_NPROC below which a run counts as harmed.

    A process that is refused a task usually exits, so a sample seldom sees the limit itself.

    Args:
        capacity: The user's RLIMIT_NPROC.
        own: The number of the run's tasks. The more it has, the more of them may just have ended.
    """
    return max(START_TASKS, min(own, int(TASK_MARGIN_SHARE * capacity)))


def reserved_memory(capacity: int) -> int:
    """Return the bytes that runs must leave free below a limit that they share with the daemon."""
    return min(RESERVED_MEMORY_BYTES, int(RESERVED_MEMORY_SHARE * capacity))


def too_many_tasks(capacity: int) -> MeshError:
    """Return the error of a run that has exceeded `tasks_per_run`."""
    return MeshError(
        TASK_LIMIT,
        f"it had more than {tasks_per_run(capacity):,} processes and threads, which is its share "
        f"of the node's {capacity:,}; ended children count until it waits for them",
    )


def exceeds_node(peak_bytes: int, at_start: MemoryUse, after: MemoryUse) -> MeshError | None:
    """Return the error of a run that can never fit, or None if it may once memory is free.

    Args:
        peak_bytes: The most that the run held. It has run alone, and the kernel has ended it.
        at_start: The node's memory when its daemon started.
        after: The node's memory once the run's processes have ended.
    """
    usual = min(at_start.others, SYSTEM_SHARE_MAX * after.capacity)
    is_quiet = after.others <= usual + QUIET_MARGIN * after.capacity
    if not is_quiet or peak_bytes < OWN_SHARE * after.free:
        return None
    return MeshError(
        "memory-limit",
        f"it needs more than the {after.free >> 20:,} MB that its node has free when nothing else "
        "runs; use a larger node, which --memory selects, or make the program use less",
    )
