"""Decides at admission which operator's nodes may run and guard work.

A user's empty `placement.operator` means their own operator, but between nodes and in stored rows
it means any operator, as every release reads it. `resolve_operator` translates the user's form into
that of the nodes, so it must be applied exactly once. `as_written` translates it back.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from meshd.base.names import some_names
from meshd.core.trust.policy import TrustPolicy
from meshd.node.requests.context import RequestContext
from meshd.scheduler.placement.constraints import operator_of
from protocols.errors import MeshError, NotFound
from protocols.faults import keyed
from protocols.features import SHARED
from protocols.jobspec import ANY_OPERATOR, JobSpec, PlacementSpec
from protocols.types import NodeId

ALLOW_ANY = keyed(t'set <placement.operator> to "{ANY_OPERATOR}"')
"""The advice for work that needs the nodes of another operator."""


def default_operator(context: RequestContext) -> str:
    """Return the operator to which work is confined by default, or "" if there is no other.

    A node that trusts only its own operator knows no other's nodes. It still confines its work if
    a node that could take the work over trusts more operators.
    """
    trust = context.node.trust
    members = context.node.cluster.directory.members.values()
    if trust.policy.open or not any(SHARED in each.presence.features for each in members):
        return ""
    return trust.operator_of(context.me) or ""


def resolve_operator(
    context: RequestContext, placement: PlacementSpec, named: Iterable[NodeId]
) -> PlacementSpec:
    """Return a user's placement with the id of the operator that it allows, or with "" for any.

    Args:
        named: The nodes on which the user wants the work to run.

    Raises:
        NotFound: "unknown-operator" unless exactly one trusted operator has the given name.
        MeshError: "no-candidates" if the default rules out a node in `named`.
    """
    if placement.operator == ANY_OPERATOR:
        return replace(placement, operator="")
    if name := placement.operator:
        return replace(placement, operator=trusted_operator(name, context.node.trust.policy))
    if placement.spread == "operators":
        return placement
    check_own_nodes(
        context, named, keyed(t"{ALLOW_ANY} to let the work leave this node's operator")
    )
    return replace(placement, operator=default_operator(context))


def as_written(context: RequestContext, spec: JobSpec) -> JobSpec:
    """Return an admitted job in the form that a user would submit to get the same operator."""
    placement = spec.placement
    own = default_operator(context)
    if not own or placement.spread == "operators":
        return spec
    operator = context.node.trust.identity_of(placement.operator)
    written = {own: "", "": ANY_OPERATOR}.get(operator, operator)
    return replace(spec, placement=replace(placement, operator=written))


def check_own_nodes(context: RequestContext, nodes: Iterable[NodeId], advice: str) -> None:
    """Raise "no-candidates", with `advice`, if a node is known to belong to another operator."""
    if not context.node.cluster.directory.is_shared:
        return
    own = operator_of(context.node.cluster, context.me)
    if foreign := {
        node for node in nodes if operator_of(context.node.cluster, node) not in (own, None)
    }:
        names = some_names(sorted(map(context.names.name_of, foreign)))
        raise MeshError("no-candidates", keyed(t"another operator owns {names}; {advice}"))


def name_in_placement(context: RequestContext, key: NodeId) -> str:
    """Return the name of the trusted operator or of the node that has some id."""
    policy = context.node.trust.policy
    names = (each.name for each in policy.operators if policy.is_same_operator(each.id, key))
    return next(filter(None, names), "") or context.names.name_of(key)


def trusted_operator(name: str, policy: TrustPolicy) -> NodeId:
    """Return the id of the trusted operator with this name, or with this key in base58.

    Raises:
        NotFound: "unknown-operator" unless exactly one trusted operator matches.
    """
    keys = policy.keys
    ids = {keys.identity(e.id) for e in policy.operators if name in (e.name, *keys.of(e.id))}
    if len(ids) != 1:
        known = ", ".join(each.name or each.id for each in policy.operators) or "none"
        message = f"no operator {name!r} is trusted here; trusted operators: {known}"
        raise NotFound("unknown-operator", message)
    return ids.pop()
