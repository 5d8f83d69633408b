"""The requests that plan and cancel the outages of nodes."""

import hashlib
from collections.abc import Sequence

from msgspec.structs import replace

from meshd.cluster.outages import REPLICA_LEAD_NS, SCHEDULES_MAX
from meshd.cluster.tolerances import PROMPT
from meshd.core import Publish
from meshd.core.operator_requests import (
    CancelOutages,
    OutagesRevised,
    PlanOutage,
)
from meshd.node.requests.context import RequestContext
from meshd.node.requests.procedure import Procedure
from protocols.errors import InputError, MeshError, NotFound, ProtocolError
from protocols.outage import SCHEDULE_TTL_NS, OutageSchedule, PlannedOutage
from protocols.types import Instant, NodeId

ID_LENGTH = 8
"""Number of hexadecimal digits in the id of an outage."""


def plan(context: RequestContext, request: PlanOutage) -> Procedure[OutagesRevised]:
    """Plan an outage of a node, unless the same one is planned already."""
    cluster = context.node.cluster
    now = context.clock.now()
    node = request.node
    outage = request.outage
    if outage.lasers_only and not cluster.geometry.is_satellite(cluster.directory.site(node)):
        message = f"{context.names.name_of(node)} is not a satellite, so it has no lasers"
        raise InputError("bad-outage", f"{message}: omit --lasers-only")
    replaced = {*request.replaces, outage_id(node, outage)}
    pending = cluster.outages.pending(node, now)
    kept = [each for each in pending if outage_id(node, each) not in replaced]
    result = yield from _revise(context, node, [*kept, outage], (outage,), request.operator)
    if result.is_changed and outage.begin - now < REPLICA_LEAD_NS:
        soon = "the outage begins in less than a minute, so work and packets may be interrupted"
        return replace(result, warnings=(*result.warnings, soon))
    return result


def cancel(context: RequestContext, request: CancelOutages) -> Procedure[OutagesRevised]:
    """Cancel the outage with an id, or else all outages of a node."""
    pending = pending_outages(context)
    found = [each for each in pending if outage_id(*each) == request.which.lower()]
    found = found or [(node, outage) for node, outage in pending if node == request.node]
    if not found:
        message = f"{request.which!r} matches no planned outage; meshd outage ls lists them"
        raise NotFound("unknown-outage", message)
    node = found[0][0]
    cancelled = tuple(outage for _, outage in found)
    kept = [outage for each, outage in pending if each == node and outage not in cancelled]
    return (yield from _revise(context, node, kept, cancelled, request.operator))


def pending_outages(context: RequestContext) -> list[tuple[NodeId, PlannedOutage]]:
    """Return the known outages that have not ended, each with its node."""
    outages = context.node.cluster.outages
    now = context.clock.now()
    return [(node, each) for node in outages.schedules for each in outages.pending(node, now)]


def outage_id(node: NodeId, outage: PlannedOutage) -> str:
    """Return the id by which users refer to an outage."""
    text = f"{node}/{outage.begin}/{outage.finish}/{outage.lasers_only}"
    return hashlib.sha256(text.encode()).hexdigest()[:ID_LENGTH]


def _revise(
    context: RequestContext,
    node: NodeId,
    wanted: Sequence[PlannedOutage],
    concerned: tuple[PlannedOutage, ...],
    operator: str,
) -> Procedure[OutagesRevised]:
    """Publish a node's new schedule, or return it unsigned if an operator is to sign it."""
    router = context.node.router
    cluster = context.node.cluster
    now = context.clock.now()
    name = context.names.name_of(node)
    if node not in cluster.directory.members:
        raise NotFound("unknown-node", f"{name} is not a known member; meshd nodes lists them")
    schedule = cluster.outages.revised(cluster.directory.members[node], wanted, now)
    _check_signer(context, NodeId(operator or context.me), schedule)
    _check_reach(context, node, now)
    if sorted(wanted) == cluster.outages.pending(node, now):
        return OutagesRevised(node, concerned, is_changed=False)
    warnings: tuple[str, ...] = ()
    if node != context.me and not router.is_reachable(node, now, PROMPT):
        warnings = (f"{name} is out of reach, and learns of this only when it has a link",)
    if operator:
        return OutagesRevised(node, concerned, unsigned=schedule, warnings=warnings)
    context.facts.check_store()
    yield Publish(schedule, SCHEDULE_TTL_NS)
    if cluster.outages.schedules.get(node) != schedule:
        message = f"this node ignores the outages of {name}, since it knows those of"
        raise MeshError("bad-outage", f"{message} {SCHEDULES_MAX:,} nodes already; cancel some")
    return OutagesRevised(node, concerned, warnings=warnings)


def _check_signer(context: RequestContext, signer: NodeId, schedule: OutageSchedule) -> None:
    """Refuse a schedule that other nodes would not accept from this signer."""
    try:
        context.node.trust.check_schedule(signer, schedule, context.clock.now())
    except ProtocolError as error:
        name = context.names.name_of(schedule.node)
        advice = "run this on that node, or give its operator's folder with --operator"
        message = f"only {name} itself or its operator may plan its outages: {advice}"
        is_signer = error.code == "not-entitled"
        raise MeshError(error.code, message if is_signer else error.message) from None


def _check_reach(context: RequestContext, node: NodeId, now: Instant) -> None:
    """Refuse a schedule that gossip in a lattice would not bring to the node's neighbours."""
    hops = context.node.router.gossip_hops
    if hops is None or node == context.me:
        return
    path = context.node.router.predict(context.me, node, now)
    if path is None or path.is_estimate or len(path.hops) >= hops:
        message = (
            f"in a lattice, outages are planned on the node itself or within {hops - 1} hops "
            f"of it: run this on {context.names.name_of(node)}"
        )
        raise InputError("bad-outage", message)
