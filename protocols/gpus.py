"""The GPUs that work asks for, and those that a node advertises."""

from functools import lru_cache
from typing import Annotated, NamedTuple

import msgspec
from msgspec import Meta

GPUS = "gpus."
"""Prefix of the feature `gpus.COUNT.MB`: a node's healthy GPUs, and the memory of the largest."""

GPUS_MAX = 64
"""Maximum number of GPUs that a node offers, and so that one run can ask for."""

GPU_MEMORY_MB_MAX = 16_777_216
"""Maximum memory of one GPU, in mebibytes."""

FEATURE_LISTS_MAX = 1_024
"""Size of the LRU cache that maps a node's features to the GPUs that they advertise."""


class GpuDemand(NamedTuple):
    """The GPUs that one run needs: none, some whole ones, or a part of one."""

    gpus: int = 0
    memory_mb: int = 0
    """The mebibytes of a part of one GPU, or 0 for whole GPUs."""


class GpuUse(msgspec.Struct, frozen=True, array_like=True):
    """What the GPUs of one run have measured. A figure that the driver lacks is None."""

    gpus: Annotated[int, Meta(ge=1, le=GPUS_MAX)]
    """Number of GPUs that the run had, whole or in part."""
    energy_j: Annotated[float, Meta(ge=0, le=1e15)] | None = None
    """Energy that they used, in joules. A part of a GPU gets its share of the memory."""
    memory_mb: Annotated[int, Meta(ge=0, le=GPU_MEMORY_MB_MAX)] | None = None
    """The most memory that the run was seen to use on one of them, in mebibytes."""
    utilization: Annotated[float, Meta(ge=0, le=1)] | None = None
    """The mean share of the time in which they ran a kernel."""
    temperature_c: Annotated[int, Meta(ge=-273, le=1_000)] | None = None
    """Their highest temperature, in degrees Celsius."""


class NodeGpus(NamedTuple):
    """The GPUs that a node offers at present."""

    gpus: int = 0
    memory_mb: int = 0
    """The memory of the largest, in mebibytes."""

    @property
    def features(self) -> tuple[str, ...]:
        """The features that advertise these GPUs, which are none for a node without any."""
        return (f"{GPUS}{self.gpus}.{self.memory_mb}",) if self.gpus else ()


@lru_cache(FEATURE_LISTS_MAX)
def gpus_in(features: tuple[str, ...]) -> NodeGpus:
    """Return the GPUs that a node advertises among its features."""
    for name in features:
        count, _, memory_mb = name.removeprefix(GPUS).partition(".")
        if name.startswith(GPUS) and count.isdecimal() and memory_mb.isdecimal():
            return NodeGpus(min(int(count), GPUS_MAX), min(int(memory_mb), GPU_MEMORY_MB_MAX))
    return NodeGpus()
