"""Gives the nodes of a shared cluster GPUs, with work that competes for them and with faults."""

import dataclasses
from collections import Counter
from pathlib import Path
from random import Random

from msgspec.structs import replace

from meshd.base.units import parse_duration
from meshd.scheduler.power.spacecraft_table import SpacecraftTable
from protocols.types import SECOND
from sim.faults.registry import GPU_FAULTS, FaultScope
from sim.scenario.actions import Action, GpuAction, MapCalls, Serve, ServeModel
from sim.scenario.actions.residents import ResidentVersionAction
from sim.scenario.craft import craft_of
from sim.scenario.hardware import GPU_MEMORY_MB
from sim.scenario.schema import Scenario

GPU_SEEDS = range(8_000_000, 9_000_000)
"""The seeds whose nodes have GPUs."""

GPU_SOMETIMES = (
    "a run had whole GPUs",
    "two runs shared a GPU",
    "a sick GPU ended a run",
    "a shard left a sick GPU",
    "a withdrawn GPU came back",
)
"""The labels that a campaign of these seeds must reach."""

LASTING_GPUS = 2
"""Number of each node's GPUs that no job asks for, if resident programs or models take parts."""


def with_gpus_and_faults(rng: Random, scenario: Scenario, faults: Counter[str]) -> Scenario:
    """Return the scenario with GPUs, and with up to four faults that are counted in `faults`.

    All work fits every satellite, so that no fault can take away the only node for a job.
    """
    assert scenario.liveness is not None
    most = rng.choice((1, 1, 2))
    has_lasting = rng.random() < 1 / 3
    gpus = most + LASTING_GPUS * has_lasting
    jobs = tuple(_asking(rng, job, most) for job in scenario.jobs)
    timeline: list[Action] = []
    for action in scenario.timeline:
        if isinstance(action, Serve | MapCalls):
            timeline.append(_asking(rng, action, 1))
        elif isinstance(action, ServeModel | ResidentVersionAction) and has_lasting:
            timeline.append(replace(action, gpu_memory_mb=GPU_MEMORY_MB // 16))
        else:
            timeline.append(action)
    names = tuple(name for name in scenario.members if name not in scenario.node.asleep)
    finish_s = parse_duration(scenario.liveness.at) / SECOND - 1
    kinds = rng.choices(list(GPU_FAULTS), k=rng.randint(0, 4)) if names and jobs else []
    for kind in kinds:
        begin_s = min(parse_duration(rng.choice(jobs).at) / SECOND, finish_s)
        scope = FaultScope(names, (), begin_s, finish_s, onset_s=8.0, gpus=gpus)
        timeline += GPU_FAULTS[kind].draw(rng, scope)
    faults.update(kinds)
    node = replace(scenario.node, gpus=gpus)
    if craft := craft_of(scenario, Path()):
        craft = dataclasses.replace(craft, gpu_w=craft.work_w / 2)
        node = replace(node, craft=SpacecraftTable.from_spacecraft(craft))
    method = f"{scenario.method} GPUs: {gpus}, with {', '.join(kinds) or 'no fault'}."
    return replace(scenario, method=method, node=node, jobs=jobs, timeline=tuple(timeline))


def _asking[T: GpuAction](rng: Random, action: T, most: int) -> T:
    """Return work that asks for no GPU, for up to `most` whole ones, or for a part of one."""
    part_mb = GPU_MEMORY_MB * rng.choice((1, 2, 3)) // 4
    whole = replace(action, gpus=rng.randint(1, most))
    return rng.choice((action, whole, whole, replace(action, gpu_memory_mb=part_mb)))
