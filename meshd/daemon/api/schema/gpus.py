"""Records of the control API for the GPUs that a daemon offers."""

import msgspec


class GpuStatus(msgspec.Struct):
    """One GPU of a node, as of its latest reading. A figure that it does not report is null."""

    index: int
    """Its index in `nvidia-smi`."""
    uuid: str
    """Its UUID, which `meshd up --gpus` takes."""
    name: str
    """Its model, such as "NVIDIA H200"."""
    memory_mb: int
    """Its memory, in mebibytes."""
    used_mb: int | None
    """The memory that all programs together hold on it, in mebibytes."""
    utilization: float | None
    """The share of the time, from 0 to 1, in which it runs a kernel."""
    power_w: float | None
    """The power that it draws, in watts."""
    temperature_c: int | None
    """Its temperature, in degrees Celsius."""
    runs: int
    """Number of shards, resident programs and replicas that have it or a part of it."""
    fault: str
    """Why the node has withdrawn it; empty if it works."""
