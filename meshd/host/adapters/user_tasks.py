"""Counts the tasks of this process's user against RLIMIT_NPROC, which `ulimit -u` sets.

The kernel keeps no counter of the tasks that it refuses at this limit, so it has to be sampled.
"""

import os
import resource
import sys
from contextlib import suppress
from functools import cached_property


class UserTasks:
    """Reports whether the user is near the limit, and searches /proc only if that is possible.

    The user has at most the machine's tasks, and at most those of the latest search plus all that
    have been created since. One read of /proc/loadavg gives both bounds.
    """

    def __init__(self) -> None:
        self._searched = (0, sys.maxsize)
        """The kernel's newest task id before the latest search, and the tasks that it found."""

    def exceeds(self, count: int) -> bool:
        """Return whether the user has more than `count` tasks."""
        *_, tasks, newest = os.pread(self._load, 256, 0).split()  # See proc_loadavg(5).
        if int(tasks.partition(b"/")[2]) <= count:
            return False
        newest_then, found = self._searched
        if 0 <= int(newest) - newest_then <= count - found:
            return False
        found = tasks_of_user()
        self._searched = (int(newest), found)
        return found > count

    @cached_property
    def _load(self) -> int:
        return os.open("/proc/loadavg", os.O_RDONLY)


def user_task_limit() -> int:
    """Return RLIMIT_NPROC, or 0 if it is unlimited, does not bind root, or cannot be sampled."""
    if sys.platform != "linux" or os.getuid() == 0:
        return 0
    return max(0, resource.getrlimit(resource.RLIMIT_NPROC)[0])


def tasks_of_user() -> int:
    """Return the number of this user's processes and threads on Linux."""
    user = os.getuid()
    count = 0
    with os.scandir("/proc") as entries:
        for entry in entries:
            if entry.name.isdigit():
                with suppress(OSError):  # The process has ended.
                    tasks = os.stat(f"{entry.path}/task")  # noqa: PTH116 - pathlib is slower
                    count += max(1, tasks.st_nlink - 2) if tasks.st_uid == user else 0
    return count
