"""Explains why a request is still waiting for another node."""

from meshd.cluster.tolerances import TRANSFER
from meshd.daemon.context import DaemonContext
from meshd.orbits.sky.timescale import format_time
from protocols.types import SECOND, NodeId


def describe_no_route(context: DaemonContext, node: NodeId) -> str:
    """Return the cause for which a node has no route, as a sentence that names the node."""
    cluster = context.node.cluster
    if cluster.directory.is_gone(node):
        why = "that node has stopped or has been declared dead"
    elif node not in cluster.directory.members:
        why = "that node is not known here at present (see: meshd nodes)"
    elif cluster.geometry.has_orbits:
        why = (
            "no planned contacts between running nodes lead there, and stations relay between "
            "passes only if they have terrestrial links"
        )
    else:
        why = "no links lead there (see: meshd nodes)"
    return f"no route to {context.names.name_of(node)}: {why}"


def obstacle_to(context: DaemonContext, node: NodeId) -> str:
    """Return why a node cannot answer at present, or "" if nothing is known to stop it."""
    router = context.node.router
    now = context.clock.now()
    route = (
        None
        if context.node.cluster.directory.is_gone(node)
        else router.predict(context.me, node, now)
    )
    if route is None:
        return describe_no_route(context, node)
    if not TRANSFER.is_gap(route.arrive - now):
        return ""
    arrival = format_time(route.arrive // SECOND * SECOND)
    return f"the route to {context.names.name_of(node)} waits for a contact at {arrival}"
