"""Records of the control API for the GPUs that a daemon offers."""

import msgspec


class GpuStatus(msgspec.Struct):
    """One GPU of a node, as of its latest reading. A figure that it does not report is null."""

    index: int
    """The GPU's index in `nvidia-smi`."""
    uuid: str
    """The GPU's UUID, which `meshd up --gpus` takes."""
    name: str
    """The GPU's model, such as "NVIDIA H200"."""
    memory_mb: int
    """The GPU's memory, in mebibytes."""
    used_mb: int | None
    """The memory that all programs together hold on the GPU, in mebibytes."""
    utilization: float | None
    """The share of the time, from 0 to 1, in which the GPU runs a kernel."""
    power_w: float | None
    """The power that the GPU draws, in watts."""
    temperature_c: int | None
    """The GPU's temperature, in degrees Celsius."""
    runs: int
    """Number of shards, resident programs and replicas that have the GPU or a part of it."""
    fault: str
    """The reason for which the node has withdrawn the GPU; empty if it works."""
