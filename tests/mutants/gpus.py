"""Planted bugs in the lending of GPUs."""

from meshd.scheduler.jobs.holder.gpu_lender import GpuLender
from meshd.scheduler.placement.gpu_pool import GpuPool
from sim.fuzz.gpus import GPU_SEEDS
from sim.scenario.actions import FailGpu
from tests.mutants.registry import mutant
from tests.mutants.seed_kinds import SeedKind

GPUS = SeedKind(first=GPU_SEEDS.start)
SICK_GPUS = SeedKind(first=GPU_SEEDS.start, action=FailGpu)


@mutant("the GPUs of running shards count as free", GpuPool, "_all", among=GPUS)
def gpu_lent_twice(original):
    return lambda self: list(self.claims.values())


@mutant("a withdrawn GPU is never probed", GpuLender, "wake", among=SICK_GPUS)
def gpu_never_probed(original):
    def wake(self, now):
        original(self, now)
        return []

    return wake
