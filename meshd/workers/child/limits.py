"""What a worker and the programs it runs may use: memory, file sizes, time, an environment."""

from __future__ import annotations

import contextlib
import ctypes
import os
import resource
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from meshd.core import RunShard
from meshd.telemetry import telemetry_environment
from protocols.types import SECOND

FILES_MAX = 256
_NICE = 10
_PR_SET_CHILD_SUBREAPER = 36  # linux/prctl.h
_STATUS = Path("/proc/self/status")
_NO_MEMORY = (
    "memoryerror",
    "bad_alloc",
    "bad allocation",
    "cannot allocate memory",
    "failed to allocate memory",
    "memory allocation of",
    "memory exhausted",
    "out of memory",
)
"""What programs and libraries write, in any case, when an allocation fails."""


def prepare_process() -> None:
    """Lower the priority of this process: nice, first to be killed when memory is short, no cores.

    On Linux it adopts its orphaned descendants, so that a command cannot leave one behind.
    """
    os.nice(_NICE)
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
        with contextlib.suppress(OSError):
            Path("/proc/self/oom_score_adj").write_text("500")


def environment(folder: Path) -> dict[str, str]:
    """Return the environment of a worker or a command whose files are in `folder`.

    The daemon's environment may hold secrets, so only its telemetry settings are passed on.
    """
    homebrew = "/opt/homebrew/bin:" if sys.platform == "darwin" else ""
    return {
        "PATH": f"{homebrew}/usr/local/bin:/usr/bin:/bin",
        "LANG": "C.UTF-8",
        "HOME": str(folder),
        "TMPDIR": str(folder),
        **telemetry_environment(),
    }


@contextmanager
def memory(size: int) -> Iterator[None]:
    """Let this process allocate `size` bytes more than it holds; beyond that, allocations fail.

    RLIMIT_DATA counts private writable memory (getrlimit(2), since Linux 4.7), not reservations of
    address space as RLIMIT_AS does. On other systems only the pool's check of resident
    memory applies.
    """
    held = _data_bytes()
    if held is None:
        yield
        return
    before, hard = resource.getrlimit(resource.RLIMIT_DATA)
    soft = held + size
    resource.setrlimit(resource.RLIMIT_DATA, (soft if hard < 0 else min(soft, hard), hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_DATA, (before, hard))


@contextmanager
def file_size(size: int) -> Iterator[None]:
    """No file that this process writes grows beyond `size`, plus a byte that shows the excess."""
    before, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    soft = size + 1
    resource.setrlimit(resource.RLIMIT_FSIZE, (soft if hard < 0 else min(soft, hard), hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (before, hard))


def for_command(shard: RunShard) -> dict[int, int]:
    """The rlimits of a command, soft and hard alike, inherited by all it starts.

    Processes are not limited: RLIMIT_NPROC counts all of the user's, the daemon's included.
    """
    cores = os.cpu_count() or 1
    # macOS refuses a limit below what a process has mapped: on arm64 384 GiB from its start.
    data = {resource.RLIMIT_DATA: shard.memory_bytes} if sys.platform == "linux" else {}
    return data | {
        resource.RLIMIT_FSIZE: shard.output_bytes_max + 1,  # one more shows that it was too much
        resource.RLIMIT_CPU: (shard.wall_ns * cores) // SECOND + 1,
        resource.RLIMIT_NOFILE: FILES_MAX,
    }


def apply(rlimits: dict[int, int]) -> None:
    """Set soft and hard limits of this process, none above the hard limit it has."""
    for name, value in rlimits.items():
        hard = resource.getrlimit(name)[1]
        value = value if hard < 0 else min(value, hard)
        resource.setrlimit(name, (value, value))


def out_of_memory(size: int) -> tuple[str, str]:
    """The code and message of a shard that needs more than `size` bytes."""
    return "memory-limit", f"it needs more than its limit of {size / 1e6:.0f} MB of memory"


def is_out_of_memory(text: str) -> bool:
    """Whether this error output is that of a program whose allocation failed."""
    lower = text.lower()
    return any(sign in lower for sign in _NO_MEMORY)


def _data_bytes() -> int | None:
    if sys.platform != "linux":
        return None
    kilobytes = _STATUS.read_bytes().partition(b"VmData:")[2].partition(b"kB")[0]
    return int(kilobytes) * 1024 if kilobytes else None
