"""Finds the descendants of a worker, and measures the memory and the files that they hold."""

import contextlib
import os
import signal
import stat
import sys
import time
from collections.abc import Iterable
from functools import cache
from pathlib import Path
from typing import NamedTuple

import psutil

from meshd.host.adapters.disk_space import used_bytes

_LOAD = Path("/proc/loadavg")
"""The Linux file whose last field is the process id that the kernel assigned most recently."""


class ProcessTree:
    """Tracks the descendants of this process without examining the machine's other processes.

    A worker is a subreaper, so a process is its descendant either for life or never. On Linux, each
    new process is therefore classified once, and /proc is listed only after the kernel has assigned
    a new process id. (Some kernels lack /proc/PID/task/TID/children.) Other systems ask psutil.
    """

    def __init__(self) -> None:
        self._listed: set[tuple[str, int]] = set()
        """The name and inode of each process in /proc. The inode reveals a reused process id."""
        self._members: set[int] = set()
        self._newest = (b"", b"")
        """The newest process id at the last two listings. A process appears after its id does."""

    def pids(self) -> set[int]:
        """Return the ids of all descendants, including those that have not been reaped."""
        if sys.platform != "linux":
            return {child.pid for child in psutil.Process().children(recursive=True)}
        newest = _LOAD.read_bytes().split()[-1]
        if self._newest != (newest, newest):
            self._newest = (self._newest[1], newest)
            self._update()
        return self._members

    def _update(self) -> None:
        with os.scandir("/proc") as entries:
            listed = {(entry.name, entry.inode()) for entry in entries if entry.name.isdigit()}
        parents = {int(name): _parent(name) for name, _ in listed - self._listed}
        members = {pid for pid in self._members if pid not in parents and psutil.pid_exists(pid)}
        members.add(os.getpid())
        while born := {pid for pid, parent in parents.items() if parent in members} - members:
            members |= born
        # If a parent ended during the listing, its child has a new parent by the next listing.
        living = {int(name) for name, _ in listed} - {pid for pid in parents if parents[pid] < 0}
        unsure = {str(pid) for pid, parent in parents.items() if parent and parent not in living}
        self._listed = {entry for entry in listed if entry[0] not in unsure}
        self._members = members - {os.getpid()}


_PROC_FILE_BYTES = 1 << 16
"""Number of bytes that are read of a file in /proc/self."""


def _parent(pid: str) -> int:
    """Return the id of a Linux process's parent, or -1 if the process has ended."""
    try:
        return int(Path("/proc", pid, "stat").read_bytes().rpartition(b")")[2].split()[1])
    except OSError, IndexError:
        return -1


class ProcessState(NamedTuple):
    """The facts about a process that show how many tasks it has, and whether any has ended."""

    threads: int
    deaths: tuple[bool, int]
    """Whether it is dead or dying, and a number that grows whenever it reaps a child."""


_EXITING_FLAGS = 0x404
"""The flags PF_EXITING and PF_SIGNALED of a Linux task (linux/sched.h)."""


def process_states(pids: Iterable[int]) -> dict[int, ProcessState]:
    """Return the states of those processes that still exist, or nothing without /proc."""
    states = {}
    for pid in pids:
        with contextlib.suppress(OSError, IndexError):  # See proc_pid_stat(5), from field 3 on.
            fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
            is_killed = int(fields[28]) >> (signal.SIGKILL - 1) & 1
            is_dying = bool(is_killed or int(fields[6]) & _EXITING_FLAGS)
            states[pid] = ProcessState(int(fields[17]), (is_dying, int(fields[8])))
    return states


def parents_first(pids: Iterable[int]) -> list[int]:
    """Return processes in an order in which each comes before its descendants."""

    def depth(pid: int) -> int:
        try:
            return len(psutil.Process(pid).parents())
        except psutil.Error:
            return 0

    return sorted(pids, key=depth)


def cpu_times(pids: Iterable[int]) -> dict[int, float] | None:
    """Return the CPU seconds of those processes that still exist, or None if one is unreadable."""
    times = {}
    for pid in pids:
        try:
            if sys.platform == "linux":  # This is the id that clock_getcpuclockid(3) returns.
                times[pid] = time.clock_gettime(~pid << 3 | 2)
            else:
                times[pid] = sum(psutil.Process(pid).cpu_times()[:2])
        except psutil.Error, OSError:
            if psutil.pid_exists(pid):
                return None
    return times


def resident_bytes(pid: int) -> int:
    """Return the resident set size (RSS) of a process, or 0 if it has ended."""
    try:
        if sys.platform != "linux":
            return int(psutil.Process(pid).memory_info().rss)
        pages = int(Path(f"/proc/{pid}/statm").read_bytes().split()[1])
    except psutil.Error, OSError, IndexError:
        return 0
    return pages * os.sysconf("SC_PAGE_SIZE")


def proportional_bytes(pid: int) -> int:
    """Return the proportional set size (PSS) of a process, or its RSS where that is unknown.

    The PSS divides each shared page among the processes that map it. The kernel walks the page
    tables to compute it, so it costs far more than the RSS.
    """
    try:
        rollup = Path(f"/proc/{pid}/smaps_rollup").read_bytes()
        return int(rollup.partition(b"\nPss:")[2].split()[0]) * 1024
    except OSError, IndexError:
        return resident_bytes(pid)


def own_proc_file(name: str) -> bytes:
    """Return the present text of a small file in /proc/self, which stays open for the next call."""
    return os.pread(_open_proc_file(os.getpid(), name), _PROC_FILE_BYTES, 0)


@cache
def _open_proc_file(pid: int, name: str) -> int:
    """Open a file in /proc/self. `pid` only keeps a forked child from using its parent's file."""
    return os.open(f"/proc/self/{name}", os.O_RDONLY)


def written_bytes() -> int:
    """Return the bytes that this process and its reaped descendants have written; 0 if unknown."""
    try:
        return int(own_proc_file("io").partition(b"wchar:")[2].split()[0])
    except OSError, IndexError:
        return 0


def listening_port(pids: Iterable[int]) -> int | None:
    """Return a TCP port on which one of these processes listens, or None if there is none."""
    for pid in pids:
        with contextlib.suppress(psutil.Error, OSError):  # the process has ended
            for connection in psutil.Process(pid).net_connections("tcp"):
                if connection.status == psutil.CONN_LISTEN:
                    return int(connection.laddr[1])
    return None


def open_files(pids: Iterable[int]) -> tuple[int, int]:
    """Measure the files that these processes have open. Both numbers are 0 without /proc.

    Returns:
        The highest number of descriptors that one process has, and the disk space in bytes of the
        open files that have no name, such as those of tmpfile(3).
    """
    most, unnamed = _open_files(pids)
    if unnamed:  # Those that the worker holds too are shared memory, which counts as memory.
        for key in _open_files([os.getpid()])[1]:
            unnamed.pop(key, None)
    return most, sum(unnamed.values())


def _open_files(pids: Iterable[int]) -> tuple[int, dict[tuple[int, int], int]]:
    most = 0
    unnamed: dict[tuple[int, int], int] = {}
    for pid in pids:
        descriptors: list[os.DirEntry[str]] = []
        with contextlib.suppress(OSError):  # the process has ended
            descriptors = list(os.scandir(f"/proc/{pid}/fd"))
        most = max(most, len(descriptors))
        for descriptor in descriptors:
            with contextlib.suppress(OSError):  # the file has been closed
                status = descriptor.stat()
                if stat.S_ISREG(status.st_mode) and not status.st_nlink:
                    unnamed[status.st_dev, status.st_ino] = used_bytes(status)
    return most, unnamed
