"""Queries and raises process resources on Linux and macOS: cores, open files and CPU time."""

import os
import resource
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import NoReturn

_OPEN_MAX = 10_240
"""The open-file limit to request on macOS, as its setrlimit(2) manual page recommends.

macOS reports an infinite hard limit, but rejects that value as a soft limit.
"""

_OFFER_SCRIPT = (
    '{ echo "$0" >/proc/self/oom_score_adj; echo 0 >"$1"; } 2>/dev/null; shift; exec "$@"'
)
"""A shell script that sets its rank for the OOM killer, joins a group, and becomes a command."""


def expendable(command: Sequence[str], rank: int = 1_000) -> list[str]:
    """Return a command line whose processes Linux kills before the daemon if memory runs out.

    The rank is set before the program starts, because Python takes memory long before its first
    line runs. At 1,000, the smallest such process goes before the largest daemon. The command
    runs in the workers' control group, if they have one.
    """
    from meshd.host.adapters.control_groups import workers_group  # imports psutil

    if sys.platform != "linux" or not os.access("/bin/sh", os.X_OK):
        return list(command)
    members = group / "cgroup.procs" if (group := workers_group()) else os.devnull
    return ["/bin/sh", "-c", _OFFER_SCRIPT, str(rank), str(members), *command]


def usable_cores() -> int:
    """Return the number of cores that this process may use, which taskset or Slurm may restrict."""
    return os.process_cpu_count() or 1


def raise_file_limit() -> int:
    """Raise the soft limit on open files as far as the system allows, and return the new limit.

    Each link, client and blob needs a file descriptor, and a macOS shell allows only 256 by
    default.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for wanted in (hard, _OPEN_MAX):
        if wanted > soft and wanted != resource.RLIM_INFINITY:
            with suppress(ValueError, OSError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
                return wanted
    return soft


def replace_process(command: Sequence[str], environment: Mapping[str, str]) -> NoReturn:
    """Flush the output, then replace this process with a command, keeping the process id."""
    with suppress(OSError):  # the log is on a full disk, or the terminal is gone
        sys.stdout.flush()
        sys.stderr.flush()
    os.execve(command[0], list(command), environment)


def is_running(pid: int) -> bool:
    """Return whether a process exists and has not exited. A zombie has exited."""
    import psutil  # takes 15 ms, and most commands do not need it

    try:
        return bool(psutil.Process(pid).status() != psutil.STATUS_ZOMBIE)
    except psutil.NoSuchProcess:
        return False


def processor_seconds(pid: int) -> float:
    """Return the CPU time used by a process and its descendants, rounded to 0.1 s.

    The value keeps changing while the processes work, so it serves as a sign of progress.
    """
    import psutil  # takes 15 ms, and most commands do not need it

    total = 0.0
    with suppress(psutil.Error):  # one of the processes has just exited
        root = psutil.Process(pid)
        for process in (root, *root.children(recursive=True)):
            times = process.cpu_times()
            total += times.user + times.system
    return round(total, 1)
