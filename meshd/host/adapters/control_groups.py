"""The memory and the tasks that this process may use, and the kernel's counts of shortages.

Containers, systemd units and Slurm jobs limit both with control groups (cgroups), of version 1 or
2. Without those, the machine's own figures apply. macOS has neither groups nor counters.

The argument `root` is the folder that holds /proc and the mount points of the groups.
"""

from __future__ import annotations

import os
import resource
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import cache
from pathlib import Path, PurePosixPath
from typing import NamedTuple

import psutil

from meshd.core.shortage import KernelCounts, MemoryUse

_ROOT = Path("/")
"""The folder under which the kernel's file systems are mounted."""

_MEMORY_LIMITS = ("memory.max", "memory.limit_in_bytes")
"""The file with a group's memory limit, in cgroup v2 and in v1."""

_HELD_MEMORY = {
    "memory.max": ("anon", "shmem"),
    "memory.limit_in_bytes": ("total_rss", "total_shmem"),
}
"""The keys in `memory.stat` of what the kernel cannot drop, by the name of the limit's file."""

_COUNTERS_BYTES = 1 << 14
"""Number of bytes that are read of a file with counters, of which /proc/vmstat is the longest."""


class TaskRoom(NamedTuple):
    """The number of processes and threads that this process's limits allow, in all and now."""

    capacity: int
    free: int


def usable_memory_bytes(root: Path = _ROOT) -> int:
    """Return the machine's memory, or the lowest limit of this process's groups if that is less."""
    return _memory_limit(root)[0]


def memory_use(root: Path = _ROOT) -> MemoryUse:
    """Measure the memory that this process and all others hold, under the lowest limit."""
    capacity, limit_file = _memory_limit(root)
    if limit_file is None:
        held = capacity - psutil.virtual_memory().available
    else:
        statistics = _text(limit_file.with_name("memory.stat"))
        held = sum(_value_of(key, statistics) for key in _HELD_MEMORY[limit_file.name])
    usage = psutil.Process().memory_info()
    own = usage.rss - getattr(usage, "shared", 0)
    return MemoryUse(capacity, own, max(0, held - own))


def task_room(root: Path = _ROOT) -> TaskRoom:
    """Return the room for tasks under the groups, the kernel's maximum and RLIMIT_NPROC."""
    limits = [(sys.maxsize, 0)]
    for folder in _folders(root, "pids"):
        if maximum := _number_in(folder / "pids.max"):
            limits.append((maximum, _number_in(folder / "pids.current")))
    if load := _text(root / "proc/loadavg"):  # Its fourth field is "RUNNABLE/ALL" tasks.
        total = int(load.split()[3].partition(b"/")[2])
        maxima = (_number_in(root / "proc/sys/kernel" / n) for n in ("pid_max", "threads-max"))
        limits += [(maximum, total) for maximum in maxima if maximum]
        per_user = resource.getrlimit(resource.RLIMIT_NPROC)[0]
        if per_user > 0 and os.getuid() != 0:
            limits.append((per_user, total if 2 * total < per_user else _tasks_of_user()))
    return TaskRoom(min(each for each, _ in limits), min(each - used for each, used in limits))


def kernel_counts(root: Path = _ROOT) -> KernelCounts:
    """Read the kills and the refusals that may have struck this process's descendants."""
    kills, refusals = _counter_files(root, os.getpid())
    return KernelCounts(_sum_of("oom_kill", kills), _sum_of("max", refusals))


@cache
def _counter_files(root: Path, pid: int) -> tuple[list[int], list[int]]:
    """Open the files that count kills and refusals. `pid` gives a forked child its own.

    A kill is counted in the victim's group. So is a refusal, except that Linux 6.11 and later
    count it in the group whose limit was reached, in a file of its own.
    """
    names = ("memory.events", "memory.oom_control")
    kills = [folder / name for folder in _folders(root, "memory") for name in names]
    kills = [path for path in (*kills, root / "proc/vmstat") if b"oom_kill " in _text(path)]
    groups = list(_folders(root, "pids"))
    refusals = _existing(folder / "pids.events.local" for folder in groups)
    refusals = refusals or _existing(folder / "pids.events" for folder in groups)[:1]
    return _opened(kills[:1]), _opened(refusals)


def _existing(paths: Iterable[Path]) -> list[Path]:
    return [path for path in paths if os.access(path, os.R_OK)]


def _opened(paths: Iterable[Path]) -> list[int]:
    return [os.open(path, os.O_RDONLY) for path in paths]


def _sum_of(key: str, files: Iterable[int]) -> int:
    return sum(_value_of(key, os.pread(file, _COUNTERS_BYTES, 0)) for file in files)


def _value_of(key: str, text: bytes) -> int:
    """Return the number on the line "KEY NUMBER" of a kernel's file, or 0 if it has none."""
    rest = (b"\n" + text).partition(f"\n{key} ".encode())[2]
    return int(rest.partition(b"\n")[0] or 0)


def _memory_limit(root: Path) -> tuple[int, Path | None]:
    """Return the lowest limit on memory with its file, which is None for the machine's."""
    machine = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    paths = (folder / name for folder in _folders(root, "memory") for name in _MEMORY_LIMITS)
    limits = [(size, path) for path in paths if 0 < (size := _number_in(path)) < machine]
    return min(limits) if limits else (machine, None)


def _tasks_of_user() -> int:
    processes = (each.info for each in psutil.process_iter(["uids", "num_threads"]))
    own = (each for each in processes if each["uids"] and each["uids"].real == os.getuid())
    return sum(each["num_threads"] or 1 for each in own)


def _folders(root: Path, controller: str) -> Iterator[Path]:
    """Yield the folders of this process's groups, each before its parents, which also bind it."""
    groups = {}
    for line in _lines(root / "proc/self/cgroup"):  # See cgroups(7).
        controllers, _, path = line.partition(":")[2].partition(":")
        if not controllers or controller in controllers.split(","):
            groups["cgroup" if controllers else "cgroup2"] = PurePosixPath(path)
    for line in _lines(root / "proc/self/mountinfo"):  # See proc_pid_mountinfo(5).
        mount, _, source = line.partition(" - ")
        match mount.split(), source.split():
            case [_, _, _, top, point, *_], [kind, *_] if kind in groups:
                # A container sees only the part of the hierarchy below `top`.
                group = groups[kind]
                is_visible = group.is_relative_to(top) and ".." not in group.parts
                own = group.relative_to(top) if is_visible else PurePosixPath()
                for folder in (own, *own.parents):
                    yield root / point.lstrip("/") / folder


def _number_in(path: Path) -> int:
    """Return the number in a file, or 0 if it is missing or says "max"."""
    text = _text(path).strip()
    return int(text) if text.isdigit() else 0


def _lines(path: Path) -> list[str]:
    return os.fsdecode(_text(path)).splitlines()


def _text(path: Path) -> bytes:
    with suppress(OSError):
        return path.read_bytes()
    return b""
