"""The memory that this process may use: the machine's, or the limit of its control group.

This module also tunes the allocator for streaming.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path, PurePosixPath

_LIMIT_FILES = {"cgroup2": "memory.max", "cgroup": "memory.limit_in_bytes"}
"""The file with a group's memory limit, by the file system type of cgroup v2 and of v1."""

_REUSED_BLOCK_BYTES = 8 << 20
"""Size up to which glibc takes blocks from a heap. It keeps up to twice as much free there."""


def usable_memory_bytes(root: Path = Path("/")) -> int:
    """Return the machine's memory, or the lowest limit of this process's cgroups if that is less.

    Containers, systemd units and Slurm jobs set such limits. macOS has none.

    Args:
        root: The folder that holds /proc and the mount points of the cgroups.
    """
    sizes = [os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")]
    for path in _limit_files(root):
        with suppress(OSError, ValueError):  # A group without a limit has no file, or "max".
            sizes.append(int(path.read_bytes()))
    return min(size for size in sizes if size > 0)


def reuse_freed_memory() -> None:
    """Make glibc keep freed buffers for reuse, instead of returning them to the kernel at once.

    A transfer otherwise takes a page fault for every 4 kB that it moves. Freeing one large block
    raises the dynamic mmap and trim thresholds (see mallopt(3)). Other allocators ignore it.
    """
    bytes(_REUSED_BLOCK_BYTES)


def _limit_files(root: Path) -> Iterator[Path]:
    """Yield the limit files of this process's cgroups and of their parents, which also bind it."""
    groups = {}
    for line in _lines(root / "proc/self/cgroup"):  # See cgroups(7).
        controllers, _, path = line.partition(":")[2].partition(":")
        if not controllers or "memory" in controllers.split(","):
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
                    yield root / point.lstrip("/") / folder / _LIMIT_FILES[kind]


def _lines(path: Path) -> list[str]:
    try:
        return os.fsdecode(path.read_bytes()).splitlines()
    except OSError:
        return []
