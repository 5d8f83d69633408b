"""Decide which nodes may host a model's replicas, with the checks that place the shards of jobs."""

from collections.abc import Callable, Iterable, Sequence
from itertools import islice

import msgspec
from msgspec.structs import replace

from meshd.apps.serving.logic.replica_gpus import demand_of
from meshd.cluster.cluster import Cluster
from meshd.scheduler.placement.constraints import PlacementConstraints, advertised_by
from meshd.scheduler.placement.eligibility import offers_kind
from meshd.scheduler.placement.gpu_needs import gpu_refusal
from meshd.scheduler.placement.node_loads import LoadTable
from meshd.scheduler.placement.succession import Place
from protocols.features import V12, accelerators_in
from protocols.gpus import GPU_ACCELERATORS, GpuDemand, GpuMemory, PositiveGpuCount
from protocols.jobspec import ANY_ACCELERATOR, Accelerator, JobSpec, PlacementSpec, ShardSpec
from protocols.servers import ServerSpec
from protocols.types import Duration, Instant, NodeId

REFUSALS_SHOWN_MAX = 3
"""Maximum number of nodes that one message names as violating a model's constraints."""


class ModelConstraints(msgspec.Struct, frozen=True):
    """The placement constraints of a served model."""

    placement: PlacementSpec = PlacementSpec()
    """The constraints that a job has too. A model has places instead of its region."""
    accelerator: Accelerator = ANY_ACCELERATOR
    """The accelerator that a node must have and runs the model on."""
    only_in_region: bool = False
    """Whether a node must be over one of the model's places, even if then no node serves it."""
    gpus: PositiveGpuCount | msgspec.UnsetType = msgspec.UNSET
    """The number of GPUs that the user has asked for, for each replica."""
    gpu_memory_mb: GpuMemory | msgspec.UnsetType = msgspec.UNSET
    """The part of one GPU that each replica reserves and may use, in mebibytes."""

    @property
    def gpu_demand(self) -> GpuDemand:
        return demand_of(self.accelerator, self.gpus or None, self.gpu_memory_mb or None)

    @property
    def has_gpu_keys(self) -> bool:
        """Whether there are keys that a node without the feature `V12` would ignore."""
        return bool(self.gpus or self.gpu_memory_mb)


class HostRules:
    """Applies one model's constraints to the nodes of the mesh, as this node knows them.

    The rules read the router's state directly, so call them only between the node's events.

    Args:
        server: The model's program if it is a user's own server, which a node must be able to run.
    """

    def __init__(
        self,
        constraints: ModelConstraints,
        places: Sequence[Place],
        cluster: Cluster,
        loads: LoadTable,
        server: ServerSpec | None = None,
    ) -> None:
        self._constraints = constraints
        self._is_server = server is not None
        self._cluster = cluster
        self._loads = loads
        self._checks = PlacementConstraints(cluster, counts_withdrawn=True)
        is_free = constraints.accelerator == ANY_ACCELERATOR
        accelerator = msgspec.UNSET if is_free else constraints.accelerator
        job = server.job if server else JobSpec("", "onnx", (ShardSpec(),))
        job = replace(job, placement=constraints.placement, accelerator=accelerator)
        self._kind = job.kind
        self._fixed_check = self._checks.permanent_check(job)
        confined = places if constraints.only_in_region else ()
        self._regions = [PlacementSpec(region=place.region) for place in confined]

    def permanent_refusal(self, node: NodeId) -> str:
        """Return why a node may not host a replica wherever it is, or "" if it may."""
        return self._copy_refusal(node) or self._gpu_refusal(node, counts_withdrawn=True)

    def _gpu_refusal(self, node: NodeId, *, counts_withdrawn: bool) -> str:
        """Return why a node's GPUs do not suit. One that does not count them runs CUDA unasked."""
        demand = self._constraints.gpu_demand
        if not demand.gpus or V12 not in (features := advertised_by(self._cluster, node)):
            return ""
        has_runtime = not set(GPU_ACCELERATORS).isdisjoint(accelerators_in(features))
        lack = gpu_refusal(demand, features, counts_withdrawn=counts_withdrawn)
        return lack or ("" if has_runtime or self._is_server else "its onnxruntime has no CUDA")

    def _copy_refusal(self, node: NodeId) -> str:
        """Return why a node may not keep a copy of the model, or "" if it may."""
        directory = self._cluster.directory
        needs_v12 = self._is_server or self._constraints.has_gpu_keys
        if needs_v12 and V12 not in advertised_by(self._cluster, node):
            lack = "runs no servers" if self._is_server else "lends no GPUs to models"
            return f"its release of meshd {lack}, so it must be upgraded"
        member = directory.members.get(node)
        idle = member.presence.idle if member else None
        if idle and idle.slots and idle.kinds and not offers_kind(idle, self._kind):
            return "it lacks --allow-command" if self._is_server else "it does not run models"
        if not directory.knows(node) and self._constraints.accelerator != ANY_ACCELERATOR:
            return self._fixed_check(node) or "its accelerators are not known here"
        return self._fixed_check(node)

    def refusal(self, node: NodeId, now: Instant) -> str:
        """Return why a node may not host a replica now, or "" if it may or is unknown."""
        if node not in self._cluster.directory.members:
            return ""
        position_reason = self._checks.position_reason
        outside = [position_reason(region, node, now, now) for region in self._regions]
        return (
            self._copy_refusal(node)
            or self._gpu_refusal(node, counts_withdrawn=False)
            or position_reason(self._constraints.placement, node, now, now)
            or (outside[0] if outside and all(outside) else "")
        )

    def is_unfit(self, node: NodeId, now: Instant, lead_ns: Duration) -> bool:
        """Return whether a replica should leave a node, provided that another node can take it.

        That is so if the node lacks the power or cooling to start a shard, if its results were
        recently outvoted, or if it must be in sunlight and will not be within `lead_ns`.
        """
        if self._loads.lacks_power(node, now) or not self._loads.reputation.trusts(node, now):
            return True
        placement = self._constraints.placement
        return bool(self._checks.position_reason(placement, node, now, now + lead_ns))

    def may_control(self, node: NodeId) -> bool:
        """Return whether a node may keep a copy of the model, as its controller or a standby."""
        return not self._copy_refusal(node)

    def spread_groups(self, nodes: Iterable[NodeId]) -> dict[NodeId, object]:
        """Return the orbital plane or the operator of each node, or nothing without `spread`."""
        placement = self._constraints.placement
        return {n: self._checks.group_of(placement, n) for n in nodes} if placement.spread else {}

    def explain(self, nodes: Iterable[NodeId], refusal: Callable[[NodeId], str]) -> str:
        """Return the names of the first few nodes that `refusal` rules out, with the reasons."""
        members = self._cluster.directory.members
        reasons = ((members[n].presence.name or n, refusal(n)) for n in nodes if n in members)
        refused = (f"{name}: {reason}" for name, reason in reasons if reason)
        return "; ".join(islice(refused, REFUSALS_SHOWN_MAX))
