"""Identification of pipelines, whose shards are placed together by gang scheduling.

A pipeline (a "gang") is a group of shards that feed each other, with at most one from each stage.
All its shards are offered at once. Each node prefetches its part of the model and reserves a slot
from the time at which its inputs are expected. The first shard starts when all offers have been
accepted, and each later shard starts when its inputs exist. If a node fails, only its own shard is
placed again.
"""

from collections.abc import Mapping
from itertools import pairwise

from protocols.jobspec import JobSpec

PARTS_MAX = 128
"""Maximum number of shards in all pipelines of a job for gang scheduling to be used.

In a larger job, each stage is placed separately once it can start.
"""


def gangs_of(spec: JobSpec) -> dict[int, tuple[int, ...]]:
    """Map each shard that is part of a pipeline to all shards of that pipeline, in order.

    The result is empty if the job verifies its results, if its placement depends on time or on
    other shards (`region`, `sunlit`, `spread`), if it exceeds `PARTS_MAX`, or if it has container
    images or stages of different sizes, which may suit different nodes. Each stage is then placed
    separately once it can start. So are shards on parallel branches, which need not wait in turn.
    """
    placement = spec.placement
    if spec.verify != "none" or placement.region or placement.sunlit or placement.spread:
        return {}
    if spec.reuse:  # A shard is placed only once its key is known, which needs its inputs.
        return {}
    if any(work.image or work.limits.size != spec.limits.size for work in spec.works):
        return {}
    if any(work.limits.gpu_demand != spec.limits.gpu_demand for work in spec.stages):
        return {}
    groups: dict[int, list[int]] = {}
    for index, first in enumerate(_connected(spec)):
        groups.setdefault(first, []).append(index)
    gangs: dict[int, tuple[int, ...]] = {}
    for group in groups.values():
        stages = {spec.shards[i].stage for i in group}
        kinds = {spec.work(spec.shards[i]).kind for i in group}
        is_chain = all(first in spec.shards[second].takes for first, second in pairwise(group))
        if is_chain and len(stages) == len(group) > 1 == len(kinds):
            gangs |= dict.fromkeys(group, tuple(group))
    return gangs if len(gangs) <= PARTS_MAX else {}


def _connected(spec: JobSpec) -> list[int]:
    """Return, for each shard, the lowest shard connected to it by dependencies (union-find)."""
    parents = list(range(len(spec.shards)))

    def root(index: int) -> int:
        while parents[index] != index:
            parents[index] = index = parents[parents[index]]
        return index

    for index, shard in enumerate(spec.shards):
        for producer in shard.takes:
            first, second = sorted((root(producer), root(index)))
            parents[second] = first
    return [root(index) for index in range(len(parents))]


def grouped(
    spec: JobSpec, gangs: Mapping[int, tuple[int, ...]], runs: Mapping[int, int]
) -> list[list[int]]:
    """Split rows into the groups that are placed together, in the order of placement.

    Rows of pipelines come first, grouped by kind of work, with the rows of each pipeline adjacent.
    All other rows follow, grouped by stage.

    Args:
        gangs: The job's pipelines, as returned by `gangs_of`.
        runs: The shard that each row runs, by row number.
    """
    groups: dict[tuple[int, str], list[int]] = {}
    for number in sorted(runs, key=lambda i: (*gangs.get(i, ())[:1], i)):
        shard = spec.shards[runs[number]]
        key = (-1, spec.work(shard).kind) if number in gangs else (shard.stage, "")
        groups.setdefault(key, []).append(number)
    return [group for _, group in sorted(groups.items())]
