"""Whether a job can be accepted: its names made ids, and refused at once if no node would run it.

Such a job would wait until its deadline.
"""

from __future__ import annotations

from collections import Counter

import msgspec
from msgspec.structs import replace

from meshd.adapters.address import in_base58
from meshd.api.schema import JsonObject
from meshd.daemon.context import DaemonContext
from meshd.daemon.node_names import NodeNames
from meshd.jobfiles import validate
from meshd.jobs.verification import rule_of
from meshd.placement.constraints import PlacementConstraints, missing_features
from meshd.trust.policy import TrustPolicy
from protocols.errors import InputError, MeshError, NotFound
from protocols.features import accelerators_in, best_first, features_of
from protocols.jobspec import ANY_ACCELERATOR, CPU, JobSpec
from protocols.types import SECOND, Instant, NodeId

_MISSING_MAX = 3


def admit(context: DaemonContext, raw: JsonObject) -> JobSpec:
    """A job as a client sent it, made one that can be done here.

    Raises InputError, NotFound, or MeshError "no-candidates" where it is to follow the sky and this
    daemon has none.
    """
    spec = read_spec(context, raw)
    if context.plan_source is None and (spec.placement.region is not None or spec.placement.sunlit):
        where = "over a region" if spec.placement.region is not None else "in sunlight"
        message = f"it is to run {where}, and no orbits are known that say which node is there"
        raise MeshError("no-candidates", f"{message}; start this daemon with --constellation")
    missing = [cid for cid in dict.fromkeys(spec.cids) if not context.blobs.has(cid)]
    if missing:
        some = ", ".join(missing[:_MISSING_MAX])
        message = f"{len(missing)} blobs of the job are not here ({some}); put them first"
        raise InputError("blob-missing", message)
    return spec


def read_spec(context: DaemonContext, raw: JsonObject) -> JobSpec:
    """The same, whether its blobs are here or not. Raises InputError or NotFound."""
    try:
        spec = msgspec.convert(_resolve_nodes(raw, context.names), JobSpec)
    except msgspec.ValidationError as error:
        raise InputError("bad-job", f"the job cannot be accepted: {error}") from None
    if faults := validate.spec_faults(spec):
        raise InputError("bad-job", f"the job cannot be accepted: {'; '.join(faults)}")
    return _resolve_placement(spec, context.node.trust.policy, context.clock.now())


def check_candidates(context: DaemonContext, spec: JobSpec) -> list[NodeId]:
    """The nodes that may run a job. Raises MeshError "no-candidates" where they are too few.

    Nodes that have left do not count, nor, without `verify`, those barred for wrong results.
    """
    node = context.node
    now = context.clock.now()
    loads = node.scheduler.loads
    ends_at = now + round(spec.deadline_s * SECOND)
    beacons = {
        member: beacon
        for member, (beacon, _) in loads.view(now).items()
        if node.membership.verdict(member) != "left"
        and (spec.verify != "none" or loads.reputation.trusts(member, ends_at))
    }
    if context.me in beacons and not context.config.accepts_remote_jobs:  # it shows others no kinds
        beacons[context.me] = replace(beacons[context.me], kinds=context.config.kinds)
    closed = [
        context.names.name_of(n)
        for n, beacon in beacons.items()
        if beacon.slots and not beacon.kinds
    ]
    copies = rule_of(spec.verify).copies
    for kind in dict.fromkeys(spec.work(shard).kind for shard in spec.shards):
        able = sum(kind in beacon.kinds and beacon.slots > 0 for beacon in beacons.values())
        if able >= copies:
            continue
        hint = "; start one with --allow-command" if kind == "command" else ""
        message = f"{able} of the {len(beacons)} nodes known here run work of kind {kind!r}"
        if able:
            hint = f", and verify = {spec.verify!r} asks for {copies}"
        if closed:
            hint += f"; {', '.join(closed[:_MISSING_MAX])} would need --accept-jobs yes"
        elif not any(beacon.slots for beacon in beacons.values()):
            hint += "; each is drained, or needs --slots above 0"
        raise MeshError("no-candidates", message + hint)
    nodes = list(beacons)
    refused = PlacementConstraints(node.router).permanent_reasons(spec, nodes)
    able_nodes = [n for n in nodes if n not in refused and beacons[n].slots and beacons[n].kinds]
    if len(refused) == len(nodes) or (features_of(spec) and len(able_nodes) < copies):
        first = next(iter(refused))
        some = f"{context.names.name_of(first)}: {refused[first]}"
        message = (
            f"{len(able_nodes) or 'none'} of the {len(nodes)} nodes known here may run it ({some})"
        )
        more = f", and verify = {spec.verify!r} asks for {copies}" if able_nodes else ""
        raise MeshError("no-candidates", message + more)
    return able_nodes


def needs_one_accelerator(spec: JobSpec) -> bool:
    """Providers differ in the last bits, so copies that must be equal all run on one kind."""
    return spec.accelerator == ANY_ACCELERATOR and spec.verify != "none" and not spec.tolerance


def common_accelerator(context: DaemonContext, spec: JobSpec, nodes: list[NodeId]) -> str:
    """The best one that enough of these nodes have for all copies of a shard."""
    members = context.node.router.members
    copies = rule_of(spec.verify).copies
    counts = Counter(
        name for node in nodes for name in accelerators_in(members[node].presence.features)
    )
    return next((name for name in best_first(counts) if counts[name] >= copies), CPU)


def release_warnings(context: DaemonContext, spec: JobSpec) -> list[str]:
    """Where too few nodes know the job's keys to guard it."""
    router = context.node.router
    features = features_of(spec)
    if not features:
        return []
    able = sum(not missing_features(router, node, features) for node in router.members)
    wanted = min(spec.guardians or 3, len(router.members))
    if able >= wanted:
        return []
    keys = ", ".join(repr(name.removeprefix("job.")) for name in sorted(features))
    return [
        f"only {able} of the {len(router.members)} nodes have a release that knows {keys}: the job "
        f"has fewer than {wanted} guardians, and may not outlive the loss of one; upgrade the rest"
    ]


def _resolve_nodes(raw: JsonObject, names: NodeNames) -> JsonObject:
    """Its sink and the nodes it may run on as ids. Raises as `NodeNames.find`."""
    resolved = dict(raw)
    placement = raw.get("placement")
    if isinstance(raw.get("sink"), str):
        resolved["sink"] = names.find(raw["sink"])
    if isinstance(placement, dict) and isinstance(placement.get("nodes"), list):
        nodes = [names.find(node) for node in map(str, placement["nodes"])]
        resolved["placement"] = {**placement, "nodes": nodes}
    return resolved


def _resolve_placement(spec: JobSpec, policy: TrustPolicy, now: Instant) -> JobSpec:
    """Its operator by id, and a region that moves from where it is now.

    Raises NotFound "unknown-operator".
    """
    placement = spec.placement
    if name := placement.operator:
        ids = {
            operator.id
            for operator in policy.operators
            if name == operator.name or in_base58(name) == operator.id
        }
        if len(ids) != 1:
            known = ", ".join(each.name or each.id for each in policy.operators) or "none"
            message = f"no operator {name!r} is trusted here; there is: {known}"
            raise NotFound("unknown-operator", message)
        placement = replace(placement, operator=ids.pop())
    region = placement.region
    if region is not None and region.speed_km_h and not region.at:
        placement = replace(placement, region=replace(region, at=now))
    return replace(spec, placement=placement)
