"""The events and effects with which a node lends its GPUs, and learns of their health.

The node decides which run gets which GPU, so a daemon and the simulator share that rule. It knows a
GPU by its index in `WorkPolicy.gpus`, and only the driver knows the device behind an index.
"""

from dataclasses import dataclass

from protocols.gpus import GpuDemand

GPU_SHORTAGE = "gpu-shortage"
"""The code of a run that does not count, because its GPU was sick or held by a foreign process."""

GPU_MEMORY_LIMIT = "gpu-memory-limit"
"""The code of a run that has used more of a GPU's memory than it was given."""

TOO_FEW_GPUS = "too-few-gpus"
"""The code with which a node declines work that needs more GPUs, or a larger one, than it has."""

GPUS_RESERVED = "gpus-reserved"
"""The code with which a node declines work whose GPUs are claimed by programs that do not end."""

GPU_REFUSALS = {
    TOO_FEW_GPUS: "the node has too few GPUs, or too small ones",
    GPU_SHORTAGE: "a GPU of the node is sick, or another program holds its memory",
    GPUS_RESERVED: "resident programs or served models have reserved the node's GPUs",
}
"""The description of each reason why a run cannot have GPUs, by its code."""

WHOLE_SAMPLE_S = 1.0
"""Interval between two readings of a GPU that is lent as a whole."""

IDLE_SAMPLE_S = 10.0
"""Interval between two readings of a GPU that is not lent."""

RESIDENT_CLAIM = "resident."
"""Prefix of the names of resident programs' claims, which the node makes and answers itself."""


@dataclass(frozen=True, slots=True)
class GpuGrant:
    """The GPUs that a node has lent to one run, until that run's last process has ended."""

    devices: tuple[int, ...]
    memory_mb: int = 0
    """The run's part of its only GPU, in mebibytes, or 0 if it has the GPUs for itself."""


@dataclass(frozen=True, slots=True)
class ProbeGpu:
    """A request to try a withdrawn GPU again. The driver answers with one `GpuProbed`."""

    device: int


@dataclass(frozen=True, slots=True)
class GpuProbed:
    """A report of a GPU's health.

    A driver also reports a fault unasked, before the end of any run that the fault has harmed.
    """

    device: int
    fault: str = ""
    """The description of the GPU's fault, or "" if it works."""


@dataclass(frozen=True, slots=True)
class GpusClaimed:
    """A request for GPUs for a served model's replica, which the node answers with `GrantGpus`.

    The claim waits for running shards, and lasts until `GpusReleased`. It is refused at once if
    other claims or sick GPUs are in its way. A claim with another demand replaces its namesake.
    """

    claim: str
    demand: GpuDemand
    operator: str
    """The id of the operator whose work it is, or "" if it has none."""


@dataclass(frozen=True, slots=True)
class GpusReleased:
    """The end of a claim, whether it waits or has been granted. Its processes have ended."""

    claim: str


@dataclass(frozen=True, slots=True)
class GrantGpus:
    """The answer to `GpusClaimed`. A second one, without a grant, withdraws a GPU that is sick."""

    claim: str
    grant: GpuGrant | None
    reason: str = ""
    """Why the claim cannot have GPUs, if `grant` is None."""
