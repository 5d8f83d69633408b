"""The tables that describe a mesh, both in a scenario and for `meshd local up`."""

from typing import Annotated, Any, TypeAlias

import msgspec
from msgspec import UNSET, Meta, UnsetType

from protocols.gpus import GpuCount, GpuMemory
from protocols.transfer_budget import TRANSFER_MEMORY_MB, TRANSFER_MEMORY_MB_MAX

NodeSelector: TypeAlias = str | tuple[str, ...]
"""One or several node names or wildcard patterns, such as `iridium-4-*`."""

NodePair: TypeAlias = tuple[str, str]
LinkRate: TypeAlias = Annotated[float, Meta(ge=1, le=1e15)]
Slots: TypeAlias = Annotated[int, Meta(ge=0, le=1_024)]
Mebibytes: TypeAlias = Annotated[int, Meta(ge=1, le=1 << 30)]
MemorySize: TypeAlias = Annotated[int, Meta(ge=16, le=1_048_576)]
TransferMemory: TypeAlias = Annotated[int, Meta(ge=TRANSFER_MEMORY_MB, le=TRANSFER_MEMORY_MB_MAX)]
Label: TypeAlias = Annotated[str, Meta(min_length=1, max_length=128)]
Labels: TypeAlias = Annotated[tuple[Label, ...], Meta(max_length=32)]
Positive: TypeAlias = Annotated[float, Meta(gt=0)]

DEFAULT_EPOCH = "2026-01-01T12:00:00Z"
"""The mission time at which a scenario without the key `epoch` starts."""

MODELLED_KEYS = ("gpus", "gpu_memory_mb")
"""The keys of `Hardware` that only a simulation acts on. A daemon has the GPUs of its machine."""

_SETTING_OF_KEY = {"memory_mb": "memory", "speed": "compute_speed", "labels": "label"}
"""The daemon's setting for each key of `Hardware` whose name differs from it."""


class Cable(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A permanent link between two nodes. The first node dials the second.

    Nodes measure the data rate of a cable, because it is not in their contact plan.
    """

    between: NodePair
    """The names of the two nodes."""
    light: str = "5ms"
    """One-way propagation delay of the cable."""
    rate_bps: LinkRate | UnsetType = UNSET
    """Data rate from the first node to the second, in bits per second. Default: 10 Gb/s."""
    back_rate_bps: LinkRate | UnsetType = UNSET
    """Data rate from the second node to the first. Default: `rate_bps`."""


class Hardware(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One of the `[[hardware]]` tables, which give some nodes other values than `[node]` does.

    A later table overrides an earlier one. In a lattice, they need `node.whole = "all"`.
    """

    nodes: NodeSelector
    """The names or patterns of the nodes that get these values."""
    slots: Slots | UnsetType = UNSET
    """Number of shards that each of these nodes can run at a time."""
    memory_mb: MemorySize | UnsetType = UNSET
    speed: Positive | UnsetType = UNSET
    blobs_max_mb: Mebibytes | UnsetType = UNSET
    files_max_age: str | UnsetType = UNSET
    files_max_mb: Mebibytes | UnsetType = UNSET
    results_max_age: str | UnsetType = UNSET
    results_max_mb: Mebibytes | UnsetType = UNSET
    labels: Labels | UnsetType = UNSET
    """The labels by which a job or a service can select these nodes."""
    transfer_memory_mb: TransferMemory | UnsetType = UNSET
    throughput_bps: LinkRate | UnsetType = UNSET
    gpus: GpuCount | UnsetType = UNSET
    """Number of GPUs that each of these nodes has."""
    gpu_memory_mb: GpuMemory | UnsetType = UNSET


class Subset(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The `[subset]` table, which selects the satellites of a constellation that run a daemon.

    It takes every `every`-th of the satellites that match `satellites`, up to `count_max`.
    """

    satellites: NodeSelector = "*"
    """The names or patterns of the satellites to select from."""
    every: Annotated[int, Meta(ge=1)] = 1
    """The stride: 2 takes every second satellite that matches."""
    count_max: Annotated[int, Meta(ge=1)] = 1_000_000
    """Maximum number of satellites that are selected."""

    def thin_out(self, matches: tuple[str, ...]) -> tuple[str, ...]:
        """Apply `every` and `count_max` to the names that match `satellites`."""
        return matches[:: self.every][: self.count_max]


def daemon_settings(hardware: Hardware) -> dict[str, Any]:
    """Return the values that a table sets, under the names of a daemon's settings."""
    return {
        _SETTING_OF_KEY.get(key, key): value
        for key, value in msgspec.structs.asdict(hardware).items()
        if key not in ("nodes", *MODELLED_KEYS) and value is not UNSET
    }
