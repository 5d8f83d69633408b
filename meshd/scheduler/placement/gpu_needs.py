"""The GPUs that a shard needs on a node, whether it asks for them or its accelerator does."""

from collections.abc import Iterable

from protocols.features import V12, accelerators_in, best_first
from protocols.gpus import GPU_ACCELERATORS, GpuDemand, NodeGpus, gpus_in, installed_gpus_in
from protocols.jobspec import ANY_ACCELERATOR, CPU, JobSpec, StageSpec


def accelerator_of(spec: JobSpec, work: JobSpec | StageSpec) -> str:
    """Return the accelerator of a stage. A model that asks for GPUs never falls back to the CPU."""
    if work.kind != "onnx":
        return CPU
    if work.limits.gpu_demand.gpus and (spec.accelerator or ANY_ACCELERATOR) == ANY_ACCELERATOR:
        return "cuda"
    return spec.accelerator or CPU


def may_use_gpus(spec: JobSpec, work: JobSpec | StageSpec) -> bool:
    """Return whether a stage's shards need GPUs on at least some nodes."""
    if work.limits.gpus or work.limits.gpu_memory_mb:
        return True
    return work.kind == "onnx" and spec.accelerator in (ANY_ACCELERATOR, *GPU_ACCELERATORS)


def implied_demand(accelerator: str, features: tuple[str, ...]) -> GpuDemand:
    """Return the GPUs that a model needs for an accelerator, on a node with these features."""
    if accelerator == ANY_ACCELERATOR and gpus_in(features).gpus:
        accelerator = next(iter(best_first(accelerators_in(features))), CPU)
    return GpuDemand(int(accelerator in GPU_ACCELERATORS))


def demand_on(spec: JobSpec, work: JobSpec | StageSpec, features: tuple[str, ...]) -> GpuDemand:
    """Return the GPUs that a stage's shard needs on a node with these features.

    A node of release 0.11.0 runs models on its accelerators without counting GPUs.
    """
    if work.limits.gpu_demand.gpus or V12 not in features:
        return work.limits.gpu_demand
    return implied_demand(accelerator_of(spec, work), features)


def gpu_share_on(spec: JobSpec, work: JobSpec | StageSpec, features: tuple[str, ...]) -> float:
    """Return the share of a node's GPUs that one of a stage's shards takes, from 0 to 1."""
    count, memory_mb = gpus_in(features)
    return demand_on(spec, work, features).share_of([memory_mb] * count)


def gpu_refusal(demand: GpuDemand, features: tuple[str, ...], *, counts_withdrawn: bool) -> str:
    """Return why a node with these features lacks the GPUs for a run, or "" if it has them.

    Args:
        counts_withdrawn: Whether sick GPUs count, because the work can wait for their return.
    """
    installed = installed_gpus_in(features)
    if not installed.can_serve(demand):
        return f"it has {installed.describe()}, and a run needs {demand.describe()}"
    if counts_withdrawn or gpus_in(features).can_serve(demand):
        return ""
    return "it has withdrawn a sick GPU; `meshd doctor` on that node says why"


def gpu_places(spec: JobSpec, work: JobSpec | StageSpec, features: tuple[str, ...]) -> int:
    """Return how many of a stage's shards a node's GPUs hold, or 0 if they need none there."""
    demand = demand_on(spec, work, features)
    return max(1, gpus_in(features).runs_at_once(demand)) if demand.gpus else 0


def gpu_room(demand: GpuDemand, features: tuple[str, ...], taken: Iterable[GpuDemand]) -> int:
    """Return how many runs that need GPUs fit on a node beside others, if those are well packed."""
    gpus = gpus_in(features)
    used_mb = sum(each.memory_mb or each.gpus * gpus.memory_mb for each in taken)
    full, part_mb = divmod(used_mb, max(1, gpus.memory_mb))
    untouched = NodeGpus(max(0, gpus.gpus - full - bool(part_mb)), gpus.memory_mb)
    shares_one = demand.memory_mb and part_mb and full < gpus.gpus
    beside = (gpus.memory_mb - part_mb) // demand.memory_mb if shares_one else 0
    return untouched.runs_at_once(demand) + beside
