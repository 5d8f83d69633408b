"""The removal of a stopped service and of its last state."""

import shlex

from meshd.core.service_calls import CallService, ServiceCalled, ServiceReported
from meshd.node.requests.context import RequestContext
from meshd.node.requests.procedure import Procedure, WaitUntil
from meshd.node.requests.service_exchange import ServiceExchange
from meshd.node.requests.service_search import SURVEY_S, ServiceSearch, address_of
from meshd.scheduler.services.guarded.removals import removal_call
from protocols.errors import InputError, MeshError
from protocols.service import ServiceStatus
from protocols.types import NodeId


def check_removal(context: RequestContext, search: ServiceSearch, status: ServiceStatus) -> None:
    """Refuse to remove a service that may run, or that the caller may not have meant."""
    name = status.name
    own = (each for _, each in search.found() if context.caller.sees(each.user))
    stopped = [each.group for each in own if each.is_stopped]
    if not status.is_stopped:
        command = f"meshd service stop {shlex.quote(search.service)}"
        message = f"{name} has not stopped; stop it with: {command}"
        others = f"; to remove an earlier one, name it: {' or '.join(stopped)}" if stopped else ""
        raise MeshError("still-running", message + others)
    if len(stopped) > 1:
        message = f"several stopped services are called {name}; name one (the newest is first)"
        raise InputError("ambiguous-service", f"{message}: {' or '.join(stopped)}")
    if status.home and status.home.node != context.me:
        raise InputError("bad-request", f"{name} has no guardians; remove it at {status.home.name}")
    strangers = set(search.silent()).difference(search.guardians_of(status))
    if strangers and search.service != status.group:
        message = f"there may be a later {name}: no answer from {search.names_of(strangers)}"
        raise MeshError("no-quorum", f"{message}; try again later, or name it: {status.group}")


def remove(
    context: RequestContext, exchange: ServiceExchange, request: CallService
) -> Procedure[ServiceReported]:
    """Have every node that knows a service delete it, and warn of those that will do so later."""
    caller = context.node.service_calls.caller
    search = exchange.search
    status = exchange.status
    nodes = dict.fromkeys((context.me, *search.guardians_of(status), *search.reporters(status)))
    call = removal_call(status.group, tuple(each.node for each in status.guardians))

    def unconfirmed() -> set[NodeId]:
        replies = caller.replies_to(call)
        return {node for node in nodes if node not in replies or replies[node].code}

    yield ServiceCalled(tuple(nodes), call)
    yield WaitUntil(lambda: unconfirmed().issubset(search.silent()), SURVEY_S)
    left = unconfirmed()
    if context.me in left:
        message = f"this daemon has not yet learned that {status.name} has stopped"
        raise MeshError("outcome-unknown", f"{message}; remove {status.group} again")
    warnings = []
    if away := search.names_of(left.difference(caller.replies_to(call))):
        warnings.append(f"no answer from {away}, where {status.name} is removed once in reach")
    if refusing := search.names_of(left.intersection(caller.replies_to(call))):
        warnings.append(f"{status.name} still takes space at {refusing}; its removal is retried")
    address = address_of(context, status)
    return ServiceReported(status, address, status.turn, status.state, warnings=tuple(warnings))
