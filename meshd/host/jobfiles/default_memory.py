"""The memory limits that work gets when it declares none. They reserve nothing."""

from collections.abc import Mapping
from typing import Any

from protocols.reservations import PYTHON_MEMORY_MB

GPU_WORK_MEMORY_MB = 4_096
"""The default memory limit of work with a GPU, in mebibytes. CUDA's libraries take much of it."""

GPU_KEYS = ("gpus", "gpu_memory_mb")
"""The keys of a `limits` table that ask for GPUs."""


def with_default_memory(limits: Mapping[str, Any], *, is_python: bool = False) -> dict[str, Any]:
    """Return a `limits` table with the memory limit for its kind of work, unless it has one."""
    has_gpu = any(key in limits for key in GPU_KEYS)
    if "memory_mb" in limits or not (has_gpu or is_python):
        return dict(limits)
    memory_mb = GPU_WORK_MEMORY_MB if has_gpu else PYTHON_MEMORY_MB
    return {"memory_mb": memory_mb, "reserved_mb": 0, **limits}
