"""Notices that the kernel has harmed a command, and limits its number of tasks.

The kernel's counters do not say whose process it has killed. A kill therefore harms a command if
any of its processes has ended at about that time, and a refused task harms every shard.
RLIMIT_NPROC has no counter, so a shard is harmed if its user is seen near that limit.
"""

import os
import time
from collections.abc import Collection, Mapping
from contextlib import suppress
from functools import cached_property
from pathlib import Path

from meshd.core.shortage import (
    MEMORY_SHORTAGE,
    TASK_SHORTAGE,
    Shortage,
    shortage_between,
    task_margin,
    tasks_per_run,
    too_many_tasks,
)
from meshd.host.adapters.control_groups import kernel_counts, task_room
from meshd.host.adapters.user_tasks import UserTasks, user_task_limit
from meshd.host.workers.child.process_tree import ProcessState, process_states

FEW_TASKS = 4
"""Number of tasks up to which a command is not worth looking up its node's limit."""

REFUSAL_S = 2.0
"""Time after a refused task within which the end of a resident program is blamed on it."""

_CLEARED_FILE = "cleared-kills"
"""The file in a worker's folder with the count of kills up to which its command is unharmed."""

_USER_TASKS = UserTasks()
"""The tasks of this worker's user, whose latest count serves the next command too."""


class KernelWatch:
    """Watches one run of a command. Create it before the command starts.

    Args:
        is_resident: Whether the command is a resident program. One that is refused a task sees
            the error, and has no result, so it goes on: it might not be able to start again.
    """

    def __init__(self, *, is_resident: bool) -> None:
        self._is_resident = is_resident
        self._latest = self._cleared = kernel_counts()
        """The counters at the latest sample, and those up to which the command is unharmed."""
        self._states: Mapping[int, ProcessState] | None = None
        """The command's processes before any kill that is not cleared, or None if it is new."""
        self._refused_at = 0.0

    def sample(self, pids: Collection[int]) -> None:
        """Check a running command, whose processes are `pids`.

        Raises:
            MeshError: "task-limit", or a `Shortage`.
        """
        # The worker reaps the command's orphans. All are read first, to precede the counters.
        states = process_states([os.getpid(), *pids])
        counts = kernel_counts()
        self._check_tasks(states)
        if counts.refusals > self._latest.refusals:
            if not self._is_resident:
                raise Shortage(TASK_SHORTAGE)
            self._refused_at = time.monotonic()
        elif time.monotonic() > self._refused_at + REFUSAL_S:
            self._cleared = self._cleared._replace(refusals=counts.refusals)
        # A kill is judged one sample later, when its victim has certainly begun to die.
        if counts.kills == self._latest.kills:
            if counts.kills > self._cleared.kills:
                if _has_death(self._states, states):
                    raise Shortage(MEMORY_SHORTAGE)
                self._cleared = self._cleared._replace(kills=counts.kills)
                with suppress(OSError):  # The daemon then ends an executor's worker.
                    Path(_CLEARED_FILE).write_bytes(b"%d" % counts.kills)
            self._states = states
        self._latest = counts

    def has_news(self) -> bool:
        """Return whether the kernel has counted a kill or a refusal that is not cleared yet."""
        return kernel_counts() != self._cleared

    def finish(self) -> None:
        """Check a command that has ended or could not start, and raise as `sample` does."""
        if code := shortage_between(self._cleared, kernel_counts()):
            raise Shortage(code)
        self._check_user_tasks(0)

    @cached_property
    def _capacity(self) -> int:
        return task_room().capacity

    def _check_tasks(self, states: Mapping[int, ProcessState]) -> None:
        count = sum(state.threads for pid, state in states.items() if pid != os.getpid())
        if count > FEW_TASKS and count > tasks_per_run(self._capacity):
            raise too_many_tasks(self._capacity)
        self._check_user_tasks(count)

    def _check_user_tasks(self, own: int) -> None:
        limit = 0 if self._is_resident else user_task_limit()
        if limit and _USER_TASKS.exceeds(limit - task_margin(limit, own)):
            raise Shortage(TASK_SHORTAGE)


def cleared_kills(worker_folder: Path) -> int:
    """Return the count of kills up to which a worker has found its command unharmed, or 0."""
    with suppress(OSError, ValueError):
        return int((worker_folder / _CLEARED_FILE).read_bytes())
    return 0


def _has_death(
    before: Mapping[int, ProcessState] | None, after: Mapping[int, ProcessState]
) -> bool:
    """Return whether any process may have ended between two samples, even one that neither saw."""
    if before is None or not before.keys() <= after.keys():
        return True
    return any(
        state.deaths != (before[pid].deaths if pid in before else (False, 0))
        for pid, state in after.items()
    )
