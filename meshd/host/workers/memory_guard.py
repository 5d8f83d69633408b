"""Keeps a daemon's workers away from the limits on memory that would strike the daemon too.

If the workers have a control group of their own, the guard keeps its `memory.max` below those
limits, and the kernel ends a run in time. Otherwise the guard does that itself, as a userspace OOM
killer like earlyoom. It has a thread, because a busy event loop would be too late.
"""

from __future__ import annotations

import threading
import time
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import psutil
import trio

from meshd.host.adapters.control_groups import (
    daemon_limits,
    delegate_workers_group,
    has_memory_controller_v2,
    limit_workers,
    spare_memory_bytes,
)
from meshd.host.adapters.processes import is_running, usable_cores
from meshd.host.workers.shortages import ShortageJudge

if TYPE_CHECKING:
    from trio_typing import TaskStatus

REVIEW_S = 1.0
"""Interval at which the limits are read again, since they can change while the daemon runs."""

_SAMPLE_S = 0.01
"""Shortest interval between two samples of the spare memory."""

_NO_VICTIM_S = 0.1
"""Interval between searches for a new worker, while other programs have taken the reserve."""

_FILL_BYTES_S = 2 << 30
"""Rate, in bytes per second, at which one core is assumed to fill memory."""

_FILLING_CORES = 8
"""Number of cores beyond which the kernel is assumed to hand out memory no faster."""

_EXPENDABLE_RANK = 500
"""Lowest `oom_score_adj` of a child that may be killed. The daemon's own may be just as high."""

_DEATH_S = 2.0
"""Longest wait for killed processes to release their memory."""


async def guard_memory(
    judge: ShortageJudge, *, task_status: TaskStatus[None] = trio.TASK_STATUS_IGNORED
) -> None:
    """Guard this process against its expendable children. Start this before the first of them."""
    stop = threading.Event()
    if has_memory_controller_v2():
        guard = MemoryGuard(judge, delegate_workers_group(), stop)
        with suppress(RuntimeError):  # No task is free, so no worker can start either.
            threading.Thread(target=guard.run, name="memory guard", daemon=True).start()
    task_status.started()
    try:
        await trio.sleep_forever()
    finally:
        stop.set()


class MemoryGuard:
    """The loop that enforces the daemon's reserve of memory.

    Args:
        judge: Learns of the reserve and of each kill, which the kernel's counters do not show.
        group: The folder of the workers' own control group, or None if they have none.
        stop: Ends the loop.
    """

    def __init__(self, judge: ShortageJudge, group: Path | None, stop: threading.Event) -> None:
        self._judge = judge
        self._group = group
        self._stop = stop

    def run(self) -> None:
        """Enforce the reserve until the guard is stopped."""
        while not self._stop.is_set():
            review_at = time.monotonic() + REVIEW_S
            with suppress(OSError, psutil.Error):  # The daemon may lack file descriptors for now.
                self._guard_until(review_at)
            self._stop.wait(review_at - time.monotonic())

    def _guard_until(self, review_at: float) -> None:
        limits = daemon_limits()
        self._judge.has_reserve = bool(limits)
        if self._group is not None:
            return limit_workers(self._group, partial(spare_memory_bytes, limits))
        fill_bytes_s = _FILL_BYTES_S * min(usable_cores(), _FILLING_CORES)
        while (left_s := review_at - time.monotonic()) > 0:
            spare_bytes = spare_memory_bytes(limits)
            pause_s = max(_SAMPLE_S, spare_bytes / fill_bytes_s)
            if spare_bytes < 0:
                pause_s = _NO_VICTIM_S
                if victim := _choose_victim():
                    self._judge.on_early_kill()
                    _kill(victim)
                    continue
            if self._stop.wait(min(left_s, pause_s)):
                return


def _choose_victim() -> list[psutil.Process]:
    """Return the largest of the most expendable children, followed by its descendants, or []."""
    me = psutil.Process()
    tree_of: dict[int, list[psutil.Process]] = {}
    ranks: dict[int, int] = {}
    for process in me.children(recursive=True):  # Each comes after its parent.
        with suppress(OSError, psutil.Error):
            if (parent := process.ppid()) == me.pid and is_running(process.pid):
                ranks[process.pid] = _rank(process)
            tree_of[process.pid] = tree_of.get(parent, [])
            tree_of[process.pid].append(process)
    trees = (tree_of[pid] for pid, rank in ranks.items() if rank >= _EXPENDABLE_RANK)
    return max(trees, key=lambda tree: (ranks[tree[0].pid], sum(map(_size, tree))), default=[])


def _kill(tree: list[psutil.Process]) -> None:
    """Kill a worker and its descendants, so that none of them can report half of an answer.

    Each program dies before its children. The worker is only suspended until they have released
    their memory, because the pool measures the node when it sees the worker's death.
    """
    worker, *descendants = tree
    with suppress(psutil.Error):
        worker.suspend()
    for processes in (descendants, [worker]):
        for process in processes:
            with suppress(psutil.Error):
                process.kill()
        deadline = time.monotonic() + _DEATH_S
        while any(is_running(each.pid) for each in processes) and time.monotonic() < deadline:
            time.sleep(_SAMPLE_S)


def _rank(process: psutil.Process) -> int:
    return int(Path(f"/proc/{process.pid}/oom_score_adj").read_bytes())


def _size(process: psutil.Process) -> int:
    with suppress(psutil.Error):
        return int(process.memory_info().rss)
    return 0
