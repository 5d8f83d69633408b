"""What a process may use and has used, on Linux and macOS: cores, files, processor time."""

from __future__ import annotations

import os
import resource
from contextlib import suppress

_OPEN_MAX = 10_240
"""macOS calls its hard limit infinite and refuses that as a soft one: setrlimit(2) names this."""


def usable_cores() -> int:
    """Those that this process may run on: fewer than there are under taskset or a batch system."""
    if hasattr(os, "sched_getaffinity"):
        return len(os.sched_getaffinity(0))
    return os.cpu_count() or 1


def raise_file_limit() -> int:
    """Take as many file descriptors as the system grants, and return their number.

    Each link, client and blob needs one, and a shell of macOS starts with 256.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for wanted in (hard, _OPEN_MAX):
        if wanted > soft and wanted != resource.RLIM_INFINITY:
            with suppress(ValueError, OSError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
                return wanted
    return soft


def processor_seconds(pid: int) -> float:
    """Used by a process and its descendants, to a tenth: it changes as long as they work."""
    import psutil  # 15 ms, which most commands do without

    total = 0.0
    with suppress(psutil.Error):  # one of them has just ended
        root = psutil.Process(pid)
        for process in (root, *root.children(recursive=True)):
            times = process.cpu_times()
            total += times.user + times.system
    return round(total, 1)
