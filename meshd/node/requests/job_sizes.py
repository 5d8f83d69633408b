"""The part of admission control that compares the size of a job's shards with that of the nodes.

A shard is refused if it exceeds every node's slots, GPUs or configured memory. If it exceeds only
memory that nobody configured, it runs with a warning, because `memory_mb` was once only a limit.
A shard that is expected to outlast its time limit gets a warning too.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass

from msgspec import UNSET
from msgspec.structs import replace

from meshd.base.names import some_names
from meshd.node.requests.context import RequestContext
from meshd.scheduler.jobs.coordinator.backups import UNSTATED_ESTIMATE_S
from meshd.scheduler.placement.constraints import (
    PlacementConstraints,
    advertised_by,
)
from meshd.scheduler.placement.eligibility import offers_kind
from protocols.errors import MeshError
from protocols.faults import keyed
from protocols.features import NodeMemory, memory_in
from protocols.gpus import GPU_ACCELERATORS, installed_gpus_in
from protocols.jobspec import ANY_ACCELERATOR, JobSpec, Limits, StageSpec
from protocols.record import Beacon
from protocols.types import NodeId

_NAMES_LISTED = 3
"""Number of nodes that one message names."""

_WEIGHT_ROUNDING = 0.0005
"""Largest amount by which `bounded_weights` rounds a shard's weight up."""


@dataclass(frozen=True, slots=True)
class NodeSize:
    """The name and the size of a node that could run a stage's shards if they were small."""

    name: str
    slots: int
    memory: NodeMemory
    is_known: bool
    """Whether the node's presence is known, which reports any limit that it has."""

    def has_memory(self, limits: Limits) -> bool:
        """Return whether a shard is known to fit. Only simulated nodes have unlimited memory."""
        is_unlimited = self.is_known and not self.memory.size_mb
        return is_unlimited or self.memory.size_mb >= limits.reservation_mb

    def may_run(self, limits: Limits) -> bool:
        """Return whether a shard may run on the node, if need be beyond its detected memory."""
        exceeds = self.memory.is_configured and self.memory.size_mb < limits.reservation_mb
        return self.slots >= limits.slots and not exceeds


def admission_constraints(context: RequestContext) -> PlacementConstraints:
    """Return the constraints by which work is admitted. It can wait for withdrawn GPUs."""
    return PlacementConstraints(context.node.cluster, counts_withdrawn=True)


def accelerator_faults(spec: JobSpec) -> Iterator[str]:
    """Yield why a job's `accelerator` would leave it without the GPUs that it expects."""
    models = [work for work in spec.works if work.kind == "onnx"]
    if spec.accelerator in GPU_ACCELERATORS and not models:
        yield (
            f"accelerator = {spec.accelerator!r} is only for ONNX models; remove it, and give a "
            "command its GPU with --gpus 1, or with gpus = 1 in [limits]"
        )
    is_elsewhere = spec.accelerator not in (UNSET, ANY_ACCELERATOR, *GPU_ACCELERATORS)
    if is_elsewhere and any(work.limits.gpu_demand.gpus for work in models):
        yield f"a model on the accelerator {spec.accelerator!r} cannot use --gpus; remove either"


def _check_gpus(context: RequestContext, spec: JobSpec, beacons: Mapping[NodeId, Beacon]) -> None:
    """Raise "no-candidates", with advice, if no node that may run a stage has its GPUs."""
    for subject, work in _subjects(spec):
        demand = work.limits.gpu_demand
        if not demand.gpus:
            continue
        gpus = {n: installed_gpus_in(advertised_by(context.node.cluster, n)) for n in beacons}
        large = {node for node in beacons if gpus[node].can_serve(demand)}
        nodes = _working_nodes(context, spec, work, beacons)
        if not nodes or large.intersection(nodes):
            continue
        best = max(nodes, key=lambda n: gpus[n].memory_mb if demand.memory_mb else gpus[n].gpus)
        if large:
            names = some_names(sorted(map(context.names.name_of, large)), _NAMES_LISTED)
            advice = f"a drain, a setting or the job's placement rules out {names}"
        elif gpus[best].gpus:
            key = "limits.gpu_memory_mb" if demand.memory_mb else "limits.gpus"
            advice = keyed(
                t"{context.names.name_of(best)} has {gpus[best].describe()}; lower {key:key}"
            )
        else:
            advice = "start a node on a machine with an NVIDIA GPU, which `meshd doctor` checks"
        message = (
            f"{subject} needs {demand.describe()}, which no node known here that may run it has"
        )
        raise MeshError("no-candidates", keyed(t"{message}; {advice}"))


def check_sizes(context: RequestContext, spec: JobSpec, beacons: Mapping[NodeId, Beacon]) -> None:
    """Raise "no-candidates", naming the largest node, if too few nodes are large enough."""
    _check_gpus(context, spec, beacons)
    for subject, limits, nodes in _sized_stages(context, spec, beacons):
        small = [node for node in nodes if not node.may_run(limits)]
        able = len(nodes) - len(small)
        if not small or able >= spec.voters:
            continue
        largest = max(small, key=lambda n: (min(n.slots, limits.slots), n.memory.size_mb, n.slots))
        message = f"{subject} needs {_describe(*limits.size)}, and "
        if able:
            message += f"verify = {spec.verify!r} asks for {spec.voters} such nodes, but only "
            message += f"{able} known here may run it; the next largest"
        else:
            message += "no node known here that may run it is that large; the largest"
        message += f", {largest.name}, has {_describe(largest.slots, largest.memory.size_mb)}"
        is_narrow = largest.slots < limits.slots
        key, flag = ("limits.cores", "--slots") if is_narrow else ("limits.memory_mb", "--memory")
        advice = f"or start a node with more {flag}"
        if names := outdated_names(context, (n for n in beacons if beacons[n].slots)):
            advice += f", or upgrade {names}"
        raise MeshError("no-candidates", keyed(t"{message}; lower {key:key}, {advice}"))


def size_warnings(
    context: RequestContext, spec: JobSpec, beacons: Mapping[NodeId, Beacon]
) -> list[str]:
    """Return a warning for each stage that will run on nodes that may lack its memory."""
    warnings = []
    for subject, limits, nodes in _sized_stages(context, spec, beacons):
        if context.node.roll_calls and not nodes:  # In a lattice, only near nodes are known.
            warnings.append(
                f"{subject} needs {_describe(*limits.size)}, and the sizes of far nodes are "
                "unknown here: if none is that large, the job waits until its deadline"
            )
        able = [node for node in nodes if node.may_run(limits)]
        unsure = [node for node in able if not node.has_memory(limits)]
        if not unsure or len(able) - len(unsure) >= spec.voters:
            continue
        known = [node for node in unsure if node.memory.size_mb]
        places = []
        if known:
            largest = max(known, key=lambda node: node.memory.size_mb)
            size = f"{largest.name} has {largest.memory.size_mb:,} MB"
            places.append(f"alone on a smaller node ({size})")
        if unknown := [node.name for node in unsure if not node.memory.size_mb]:
            names = some_names(sorted(unknown), _NAMES_LISTED)
            places.append(f"on {names}, whose memory is not known here")
        warnings.append(
            f"{subject} declares {limits.reservation_mb:,} MB, which too few nodes are known to "
            f"have: it runs {' or '.join(places)}, and may run out of memory"
        )
    return list(dict.fromkeys(warnings))


def estimate_warnings(spec: JobSpec) -> list[str]:
    """Return a warning for each stage whose longest shard is expected to exceed its time limit."""
    if spec.piped:  # The estimate of an executor's worker is not a run time.
        return []
    warnings = []
    heaviest = {shard.stage: shard for shard in sorted(spec.shards, key=lambda each: each.weight)}
    for _, shard in sorted(heaviest.items()):
        work = spec.work(shard)
        least_s = work.estimate_s * max(1.0, shard.weight - _WEIGHT_ROUNDING)
        if work.estimate_s != UNSTATED_ESTIMATE_S and least_s > work.limits.wall_s:
            subject = f"a run of stage {spec.stage_name(shard)!r}" if spec.stages else "a run"
            warnings.append(
                f"{subject} is estimated at {work.estimate_s * shard.weight:,.7g} s, but is killed "
                f"at its time limit of {work.limits.wall_s:,.7g} s; raise limits.wall_s, or "
                "correct the estimate"
            )
    return warnings


def outdated_names(context: RequestContext, nodes: Iterable[NodeId]) -> str:
    """Return some names of those of `nodes` whose release is known to be too old for work."""
    outdated = filter(context.node.cluster.directory.is_too_old, nodes)
    return some_names(sorted(map(context.names.name_of, outdated)), _NAMES_LISTED)


def _sized_stages(
    context: RequestContext, spec: JobSpec, beacons: Mapping[NodeId, Beacon]
) -> Iterator[tuple[str, Limits, list[NodeSize]]]:
    """Yield a phrase, the limits and the possible nodes of each stage with cores or memory."""
    for subject, work in _subjects(spec):
        if work.limits.size != (1, 0):
            yield subject, work.limits, _possible_nodes(context, spec, work, beacons)


def _subjects(spec: JobSpec) -> Iterator[tuple[str, JobSpec | StageSpec]]:
    """Yield each stage of a job, after the words for one of its shards."""
    names = (spec.stage, *(stage.name for stage in spec.stages))
    for name, work in zip(names, spec.works, strict=True):
        yield f"a shard of stage {name!r}" if spec.stages else "a shard", work


def _working_nodes(
    context: RequestContext,
    spec: JobSpec,
    work: JobSpec | StageSpec,
    beacons: Mapping[NodeId, Beacon],
    limits: Limits | None = None,
) -> list[NodeId]:
    """Return the nodes that could run a stage if it had other `limits`, by default the least."""
    small = replace(work, limits=limits or Limits())
    refusal = admission_constraints(context).permanent_check(spec, small)
    return [n for n, beacon in beacons.items() if offers_kind(beacon, work.kind) and not refusal(n)]


def _possible_nodes(
    context: RequestContext,
    spec: JobSpec,
    work: JobSpec | StageSpec,
    beacons: Mapping[NodeId, Beacon],
) -> list[NodeSize]:
    """Return the working nodes that meet all constraints of a stage except on slots and memory."""
    gpus = Limits(gpus=work.limits.gpus, gpu_memory_mb=work.limits.gpu_memory_mb)
    return [
        NodeSize(
            context.names.name_of(node),
            beacons[node].slots,
            memory_in(advertised_by(context.node.cluster, node)),
            context.node.cluster.directory.knows(node),
        )
        for node in _working_nodes(context, spec, work, beacons, gpus)
    ]


def _describe(slots: int, memory_mb: int) -> str:
    memory = f" and {memory_mb:,} MB of memory" if memory_mb else ""
    return f"{slots:,} slot{'' if slots == 1 else 's'}{memory}"
