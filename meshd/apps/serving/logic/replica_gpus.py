"""Decide which GPUs a replica claims from its node, and which replicas share a claim."""

from protocols.gpus import GPU_ACCELERATORS, GpuDemand
from protocols.serve import Load

GPUS_TAKEN = "gpus-taken"
"""The code of a replica that finds no room on its node's GPUs, even once its shards have ended."""


def demand_of(accelerator: str | None, gpus: int | None, memory_mb: int | None) -> GpuDemand:
    """Return the GPUs that each replica of a model needs. CUDA and TensorRT imply a whole one."""
    return GpuDemand.of(gpus or int(accelerator in GPU_ACCELERATORS), memory_mb)


def sharing_key(load: Load, demand: GpuDemand) -> tuple[int, GpuDemand]:
    """Return a key that is equal for the replicas on a node that use one claim together.

    The versions of a model share its whole GPUs, so that an update needs no second one. Each
    version reserves its own part of a GPU. A server shares nothing, because it may take all memory.
    """
    is_own = demand.memory_mb or load.spec.kind == "server"
    return load.spec.id if is_own else load.model_id, demand
