"""The GPUs that work asks for, and those that a node advertises."""

from collections.abc import Sequence
from functools import lru_cache
from typing import Annotated, NamedTuple, TypeAlias

import msgspec
from msgspec import Meta, UnsetType

GPUS = "gpus."
"""Prefix of the feature `gpus.COUNT.MB`: a node's healthy GPUs, and the memory of the largest."""

INSTALLED_GPUS = "gpus.installed."
"""Prefix of the feature `gpus.installed.COUNT.MB`: all GPUs of a node that has withdrawn some."""

GPU_ACCELERATORS = ("cuda", "tensorrt")
"""The accelerators on which a model takes one of its node's GPUs."""

GPUS_MAX = 64
"""Maximum number of GPUs that a node offers, and so that one run can ask for."""

GPU_MEMORY_MB_MAX = 16_777_216
"""Maximum memory of one GPU, in mebibytes."""

FEATURE_LISTS_MAX = 1_024
"""Size of the LRU cache that maps a node's features to the GPUs that they advertise."""

GpuCount: TypeAlias = Annotated[int, Meta(ge=0, le=GPUS_MAX)]
PositiveGpuCount: TypeAlias = Annotated[int, Meta(ge=1, le=GPUS_MAX)]
GpuMemory: TypeAlias = Annotated[int, Meta(ge=1, le=GPU_MEMORY_MB_MAX)]


class GpuDemand(NamedTuple):
    """The GPUs that one run needs: none, some whole ones, or a part of one."""

    gpus: int = 0
    memory_mb: int = 0
    """The mebibytes of a part of one GPU, or 0 for whole GPUs."""

    @classmethod
    def of(cls, gpus: int | UnsetType | None, memory_mb: int | UnsetType | None) -> GpuDemand:
        """Return the demand of the keys `gpus` and `gpu_memory_mb`, of which the latter wins."""
        return cls(1, memory_mb) if memory_mb else cls(gpus or 0)

    def share_of(self, sizes_mb: Sequence[int]) -> float:
        """Return the run's share, from 0 to 1, of a node's GPUs with these amounts of memory.

        A part of a GPU counts by its share of the memory of the smallest GPU that can hold it.
        """
        if not (self.gpus and sizes_mb):
            return 0.0
        fitting = (size_mb for size_mb in sizes_mb if size_mb >= self.memory_mb)
        part = self.memory_mb / min(fitting, default=self.memory_mb) if self.memory_mb else 1
        return min(1.0, self.gpus * part / len(sizes_mb))

    def describe(self) -> str:
        """Return words such as "2 GPUs" or "4,096 MB of a GPU"."""
        return f"{self.memory_mb:,} MB of a GPU" if self.memory_mb else _counted(self.gpus)


class GpuUse(msgspec.Struct, frozen=True, array_like=True):
    """The measurements of the GPUs of one run. A figure that the driver lacks is None."""

    gpus: PositiveGpuCount
    """Number of GPUs that the run had, whole or in part."""
    energy_j: Annotated[float, Meta(ge=0, le=1e15)] | None = None
    """Energy that they used, in joules. A part of a GPU gets its share of the memory."""
    memory_mb: Annotated[int, Meta(ge=0, le=GPU_MEMORY_MB_MAX)] | None = None
    """The most memory that the run was seen to use on one of them, in mebibytes."""
    utilization: Annotated[float, Meta(ge=0, le=1)] | None = None
    """The mean share of the time in which they ran a kernel."""
    temperature_c: Annotated[int, Meta(ge=-273, le=1_000)] | None = None
    """The highest temperature of the GPUs, in degrees Celsius."""


class NodeGpus(NamedTuple):
    """The GPUs that a node offers at present."""

    gpus: int = 0
    memory_mb: int = 0
    """The memory of the largest, in mebibytes."""

    @classmethod
    def of(cls, sizes_mb: Sequence[int]) -> NodeGpus:
        """Summarize the GPUs with these amounts of memory."""
        return cls(len(sizes_mb), max(sizes_mb, default=0))

    def can_serve(self, demand: GpuDemand) -> bool:
        """Return whether a run fits on these GPUs while nothing else uses them."""
        return demand.gpus <= self.gpus and demand.memory_mb <= self.memory_mb

    def runs_at_once(self, demand: GpuDemand) -> int:
        """Return how many runs that need GPUs fit, if all GPUs are as large as the largest."""
        parts = self.memory_mb // demand.memory_mb if demand.memory_mb else 1
        return self.gpus // demand.gpus * parts

    def describe(self) -> str:
        """Return words such as "no GPU" or "2 GPUs of 81,920 MB"."""
        return f"{_counted(self.gpus)} of {self.memory_mb:,} MB" if self.gpus else "no GPU"

    def features_among(self, installed: NodeGpus) -> tuple[str, ...]:
        """Return the features of a node whose other `installed` GPUs are withdrawn."""
        total = f"{INSTALLED_GPUS}{installed.gpus}.{installed.memory_mb}"
        return self.features if self == installed else (*self.features, total)

    @property
    def features(self) -> tuple[str, ...]:
        """The features that advertise these GPUs, which are none for a node without any."""
        return (f"{GPUS}{self.gpus}.{self.memory_mb}",) if self.gpus else ()


@lru_cache(FEATURE_LISTS_MAX)
def gpus_in(features: tuple[str, ...], prefix: str = GPUS) -> NodeGpus:
    """Return the healthy GPUs that a node advertises among its features."""
    for name in features:
        count, _, memory_mb = name.removeprefix(prefix).partition(".")
        if name.startswith(prefix) and count.isdecimal() and memory_mb.isdecimal():
            return NodeGpus(min(int(count), GPUS_MAX), min(int(memory_mb), GPU_MEMORY_MB_MAX))
    return NodeGpus()


def installed_gpus_in(features: tuple[str, ...]) -> NodeGpus:
    """Return all GPUs that a node advertises, including those that it has withdrawn."""
    return max(gpus_in(features), gpus_in(features, INSTALLED_GPUS))


def _counted(gpus: int) -> str:
    return "1 GPU" if gpus == 1 else f"{gpus} GPUs"
