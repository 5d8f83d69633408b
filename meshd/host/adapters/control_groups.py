"""The memory and the tasks that this process may use, and the kernel's counts of shortages.

Containers, systemd units and Slurm jobs limit both with control groups (cgroups), of version 1 or
2. Without those, the machine's own figures apply. macOS has neither groups nor counters.

Where systemd has delegated the daemon's group, it is divided into `DAEMON_GROUP` and
`WORKERS_GROUP`, because a group that passes a controller on may hold no process itself.

The argument `root` is the folder that holds /proc and the mount points of the groups.
"""

import os
import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import cache
from pathlib import Path, PurePosixPath
from typing import NamedTuple

import psutil

from meshd.core.shortage import KernelCounts, MemoryUse, reserved_memory
from meshd.host.adapters.user_tasks import tasks_of_user, user_task_limit

DAEMON_GROUP = "meshd-daemon"
"""The name of the daemon's part of a delegated group."""

WORKERS_GROUP = "meshd-workers"
"""The name of the part of a delegated group that holds the workers and their programs."""

DELEGATED_VARIABLE = "_MESHD_DELEGATED"
"""The environment variable by which the unit of `meshd unit` says that it has Delegate=yes."""

_ROOT = Path("/")
"""The folder under which the kernel's file systems are mounted."""

_MEMORY_LIMITS = ("memory.max", "memory.high", "memory.limit_in_bytes")
"""The files with a group's memory limits: two in cgroup v2, and one in v1."""

_HELD_V2 = ("anon", "shmem", "pagetables", "kernel_stack", "slab_unreclaimable", "sock")
"""The keys in `memory.stat` of what the kernel cannot drop, in cgroup v2."""

_HELD_V1 = ("total_rss", "total_shmem")
"""The keys in `memory.stat` of what the kernel cannot drop, in cgroup v1."""

_COUNTERS_BYTES = 1 << 14
"""Number of bytes that are read of a file with counters, of which /proc/vmstat is the longest."""


class TaskRoom(NamedTuple):
    """The number of processes and threads that this process's limits allow, in all and now."""

    capacity: int
    free: int


class MemoryLimit(NamedTuple):
    """A limit on the memory of a group, or the size of the machine."""

    size: int
    group: Path | None
    """The folder of the limited group, or None for the machine."""


def usable_memory_bytes(root: Path = _ROOT) -> int:
    """Return the machine's memory, or the lowest limit of this process's groups if that is less."""
    return _memory_limit(root).size


def memory_use(root: Path = _ROOT) -> MemoryUse:
    """Measure the memory that this process and all others hold, under the lowest limit."""
    capacity, group = _memory_limit(root)
    if group is None:
        held = capacity - psutil.virtual_memory().available
    else:
        held = _held_bytes(_text(group / "memory.stat"))
    usage = psutil.Process().memory_info()
    own = usage.rss - getattr(usage, "shared", 0)
    return MemoryUse(capacity, own, max(0, held - own))


def delegate_workers_group(root: Path = _ROOT) -> Path | None:
    """Divide a delegated group between this process and its workers, and return `workers_group`.

    A group is left alone if it holds other processes than this one and the one that started it.
    After `meshd restart`, it is already divided.
    """
    own = next(_all_folders(root, "memory"), None)
    if own is not None and own.name != DAEMON_GROUP and _is_delegated(own):
        members = set(map(int, _lines(own / "cgroup.procs")))
        if members <= {os.getpid(), os.getppid()}:
            with suppress(OSError):  # A container's groups are usually mounted read-only.
                (own / DAEMON_GROUP).mkdir(exist_ok=True)
                for pid in members:
                    (own / DAEMON_GROUP / "cgroup.procs").write_bytes(b"%d" % pid)
                (own / "cgroup.subtree_control").write_bytes(b"+memory")
                (own / WORKERS_GROUP).mkdir(exist_ok=True)
    return workers_group(root)


def workers_group(root: Path = _ROOT) -> Path | None:
    """Return the folder of the workers' own group, or None if they share the daemon's."""
    own = next(_all_folders(root, "memory"), None)
    if own is None or own.name != DAEMON_GROUP:
        return None
    return next(iter(_existing([own.with_name(WORKERS_GROUP)])), None)


def limit_workers(group: Path, spare_bytes: Callable[[], int]) -> None:
    """Have the kernel let the workers' group grow by what `spare_bytes` returns, and no more."""
    # This is read first, so that what is allocated meanwhile is not given twice.
    held = _held_bytes((group / "memory.stat").read_bytes())
    (group / "memory.max").write_bytes(b"%d" % max(0, held + spare_bytes()))


def has_memory_controller_v2(root: Path = _ROOT) -> bool:
    """Return whether any of this process's groups can have the memory limits of cgroup v2."""
    return bool(_existing(folder / "memory.high" for folder in _folders(root, "memory")))


def daemon_limits(root: Path = _ROOT) -> list[MemoryLimit]:
    """Return the limits on memory at which a run could take the daemon with it, in cgroup v2.

    At `memory.high`, the kernel puts every process that allocates to sleep. At the other limits it
    kills one process. That ends the daemon too under `memory.oom.group`, and in a unit of systemd
    whose OOMPolicy is the default. The policy is in no file, so every unit is taken to have that.
    """
    folders = list(_folders(root, "memory"))
    is_unit = any(folder.suffix in (".scope", ".service") for folder in folders)
    if is_unit or any(_number_in(folder / "memory.oom.group") for folder in folders):
        return _memory_limits(root)
    return _group_limits(folders, ["memory.high"])


def spare_memory_bytes(limits: Iterable[MemoryLimit], root: Path = _ROOT) -> int:
    """Return how much more runs may take, which is negative once they have broken a reserve.

    Raises:
        OSError: If the memory in use cannot be read, which is no reason to end a run.
    """

    def free_bytes(limit: MemoryLimit) -> int:
        if limit.group is None:
            return _machine_bytes((root / "proc/meminfo").read_bytes(), "MemAvailable", "SwapFree")
        return limit.size - _held_bytes((limit.group / "memory.stat").read_bytes())

    spare = (free_bytes(limit) - reserved_memory(limit.size) for limit in limits)
    return min(spare, default=sys.maxsize)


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
        if per_user := user_task_limit():
            limits.append((per_user, total if 2 * total < per_user else tasks_of_user()))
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
    folders = filter(None, (workers_group(root), *_folders(root, "memory")))
    kills = [folder / name for folder in folders for name in names]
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


def _memory_limit(root: Path) -> MemoryLimit:
    return min(_memory_limits(root), key=lambda limit: limit.size)


def _memory_limits(root: Path) -> list[MemoryLimit]:
    """Return the machine's size, followed by those limits of the groups that are lower.

    A container of Proxmox cannot see its group's limit, which only /proc/meminfo shows (lxcfs).
    """
    physical = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
    machine = _machine_bytes(_text(root / "proc/meminfo"), "MemTotal") or physical
    limits = _group_limits(_folders(root, "memory"), _MEMORY_LIMITS)
    return [MemoryLimit(machine, None), *(limit for limit in limits if limit.size < machine)]


def _group_limits(folders: Iterable[Path], names: Sequence[str]) -> list[MemoryLimit]:
    limits = (MemoryLimit(_number_in(each / name), each) for each in folders for name in names)
    return [limit for limit in limits if limit.size]


def _held_bytes(statistics: bytes) -> int:
    """Return the memory in a group's `memory.stat`, without caches that the kernel can drop."""
    keys = _HELD_V1 if b"total_rss " in statistics else _HELD_V2
    return sum(_value_of(key, statistics) for key in keys)


def _machine_bytes(meminfo: bytes, *keys: str) -> int:
    """Return the sum of some entries in the text of /proc/meminfo."""
    text = meminfo.replace(b" kB", b"")
    return 1024 * sum(_value_of(f"{key}:", text) for key in keys)


def _is_delegated(group: Path) -> bool:
    """Return whether a group is this process's to manage.

    systemd marks such a group, but not in every version, and not for a user's units.
    """
    if os.environ.get(DELEGATED_VARIABLE):
        return True
    if sys.platform == "linux":
        with suppress(OSError):
            return os.getxattr(group, "user.delegate") == b"1"
    return False


def _folders(root: Path, controller: str) -> Iterator[Path]:
    """Yield those of this process's groups that bind its workers too, each before its parents."""
    return (folder for folder in _all_folders(root, controller) if folder.name != DAEMON_GROUP)


def _all_folders(root: Path, controller: str) -> Iterator[Path]:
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
