"""The request that lists the services which the revocation of a node ends.

That node may be lost, so the request also asks the other nodes that advertise any service.
"""

from meshd.base.names import some_names
from meshd.core.service_calls import ServiceCalled
from meshd.core.started_services import ListStartedServices, StartedServices
from meshd.node.requests.context import RequestContext
from meshd.node.requests.procedure import Procedure, WaitUntil
from meshd.node.requests.service_search import ROUND_S, SEARCHED_NODES_MAX
from protocols.features import SERVICES
from protocols.service import ServiceCall
from protocols.types import JobId


def list_started(
    context: RequestContext, request: ListStartedServices
) -> Procedure[StartedServices]:
    """Ask the nodes for one round only, because a revocation waits for the result."""
    calls = context.node.service_calls.caller
    directory = context.node.cluster.directory
    origin = request.origin
    advertisers = [
        node
        for node, member in directory.members.items()
        if any(feature.startswith(SERVICES) for feature in member.presence.features)
    ]
    advertisers.sort(key=lambda node: (node != origin, directory.is_gone(node), node))
    asked = tuple(dict.fromkeys((context.me, *advertisers)))[:SEARCHED_NODES_MAX]
    call = ServiceCall(calls.next_number(context.clock.now()), "find", JobId("*"), origin=origin)
    yield ServiceCalled(asked, call)
    yield WaitUntil(lambda: len(calls.replies_to(call)) == len(asked), ROUND_S)
    lists = {node: reply.started for node, reply in calls.replies_to(call).items()}
    services = sorted({service for each in lists.values() for service in each or ()})
    unknown = [context.names.name_of(node) for node in advertisers if lists.get(node) is None]
    reasons = [f"{some_names(sorted(unknown))} did not list any"] if unknown else []
    if context.node.router.gossip_hops is not None:
        reasons.append("only nearby nodes were asked")
    warning = f"{context.names.name_of(origin)} may have started services that are not named here"
    warnings = (f"{warning}: {', and '.join(reasons)}",) if reasons else ()
    return StartedServices(tuple(services), warnings=warnings)
