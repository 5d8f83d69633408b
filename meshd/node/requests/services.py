"""The requests that start, ask and stop services."""

import re
from dataclasses import replace
from functools import partial

import msgspec

from meshd.base.names import some_names
from meshd.base.service_arguments import check_command
from meshd.core import ServiceEnded, ServiceRequested, ServiceWanted
from meshd.core.answers import ChangesPlanned, RequestResult
from meshd.core.operator_requests import AskService, StartService, StartStanding, StopService
from meshd.core.service_calls import ServiceReported
from meshd.node.requests.context import RequestContext
from meshd.node.requests.job_admission import (
    admit_service,
    decode_spec,
    retirement_warnings,
)
from meshd.node.requests.job_operator import name_in_placement
from meshd.node.requests.job_ownership import check_own
from meshd.node.requests.procedure import BEFORE_CHANGE, Procedure, WaitUntil
from meshd.node.requests.service_search import (
    Countdown,
    ServiceSearch,
    address_of,
    advertisers_of,
    is_live,
)
from meshd.scheduler.residents.changes import describe_changes
from meshd.scheduler.services.guarded.group import ServiceGroup
from meshd.scheduler.services.guarded.quorum_forecast import quorum_warnings
from meshd.scheduler.services.guarded.saved_ids import parse_ids
from meshd.scheduler.services.replies import describe_end
from meshd.scheduler.services.service import REQUESTS_MAX, Service
from meshd.scheduler.services.status import status_of
from meshd.scheduler.services.unguarded import SERVICES_MAX
from protocols.errors import InputError, MeshError, NotFound
from protocols.jobspec import JobSpec
from protocols.service import UNGUARDED_MARK, ServiceStatus, interval_fault
from protocols.types import SECOND, NodeId

FORMATION_S = 10.0
"""Time for which the start of a service waits for its guardians, before it warns.

A service that has its guardians only by default then begins, so that a sick node cannot hold it up.
"""

GOSSIP_S = 2.0
"""Time in which a new service's name spreads over a dozen hops. Its start is answered after it."""

_NAME = re.compile(r"[a-z0-9][a-z0-9-]{0,23}", re.ASCII)
"""Pattern of a valid name of a service or a standing job."""


def start(context: RequestContext, request: StartService) -> Procedure[RequestResult]:
    """Start a service, whose turns are jobs of the caller."""
    name = request.name
    services = context.node.services
    context.facts.check_store()
    warnings = check_name(request, "bad-service", "service name")
    spec, cautions = admit_turn(context, request.spec, request.every_s)
    warnings += cautions
    warnings += _check_ids(request)
    guardians = request.guardians or context.node.guarded.default_guardians(
        spec, context.clock.now()
    )
    has_guardians = guardians != 1
    if not (has_guardians or request.guardians):
        warnings += _one_disk_warnings(context, name)
    if has_guardians or _may_be_guarded(context, name):
        warnings += yield from _check_namesakes(context, name, has_guardians=has_guardians)
        yield BEFORE_CHANGE
    if _runs_here(context, name) or request.names_model:
        raise _name_in_use(name)
    if services.room <= 0:
        message = f"this daemon runs {SERVICES_MAX} services already"
        raise MeshError("services-full", f"{message}; stop one with: meshd service stop NAME")
    every_ns = round(request.every_s * SECOND)
    user = context.caller.user or msgspec.UNSET
    wanted = ServiceWanted(
        name, msgspec.msgpack.encode(spec), every_ns, request.turns, user=user, state=request.state
    )
    wanted = replace(wanted, project=request.project, request_ids=request.request_ids)
    room = {"services without guardians at this daemon": services.room}
    if has_guardians:
        room = {"services that this daemon guards": context.node.guarded.room}
        patience_ns = msgspec.UNSET if request.guardians else round(FORMATION_S * SECOND)
        wanted = replace(wanted, guardians=guardians, patience_ns=patience_ns)
        context.node.guarded.check_start(wanted, context.clock.now())
    else:
        warnings += retirement_warnings(context, "the service ends with it", None)
    if request.is_dry_run:
        changes = describe_changes(None, spec, partial(name_in_placement, context))
        return ChangesPlanned(tuple(changes), room, warnings=tuple(warnings))
    return (yield from _begin(context, wanted, warnings))


def _check_ids(request: StartService) -> list[str]:
    """Refuse request ids that cannot be read, and warn if a first state may lack its own."""
    name = request.name
    if not request.request_ids:
        warning = (
            f"this state comes with no request ids, so {name} applies a request again even if an "
            "earlier service has processed its id"
        )
        return [warning] if request.state else []
    if not request.state:
        raise InputError("bad-service", "request ids need the state that they were saved with")
    if parse_ids(request.request_ids).state == request.state:
        return []
    return [
        f"the state has changed since its request ids were saved, and {name} does not apply those "
        "requests again; if the state lacks them, start it without the ids"
    ]


def _begin(
    context: RequestContext, wanted: ServiceWanted, warnings: list[str]
) -> Procedure[RequestResult]:
    earlier = context.node.guarded.named(wanted.service)
    yield wanted
    for group in context.node.guarded.named(wanted.service):
        if group not in earlier:
            return (yield from _await_guardians(context, group, warnings))
    return RequestResult(warnings=tuple(warnings))


def _one_disk_warnings(context: RequestContext, name: str) -> list[str]:
    """Warn that a service gets no guardians. As for a job, a mesh of one node needs no warning."""
    if all(node == context.me for node in context.node.cluster.directory.members):
        return []
    return [
        f"{name} is on 1 disk, but should have 3 guardians: it is lost if this node is, because no "
        "three nodes that can guard it stay in contact; use --guardians 3 to refuse that risk, or "
        "--guardians 1 to accept it"
    ]


def admit_turn(context: RequestContext, spec: bytes, every_s: float) -> tuple[JobSpec, list[str]]:
    """Check the encoded job and the interval of a service, and return the job with warnings."""
    if fault := interval_fault(every_s):
        raise InputError("bad-service", fault)
    job = decode_spec(spec)
    if job.kind == "command" and not job.image:  # Only a client can read an image's entrypoint.
        for shard in job.shards[:1]:
            check_command(shard.command)
    return admit_service(context, job)


def ask(context: RequestContext, request: AskService) -> Procedure[RequestResult]:
    """Queue a text for a service's next turn, unless the service has stopped or keeps failing."""
    name = request.name
    service = find_service(context, name)
    if service.row.stopped:
        raise MeshError("not-running", describe_end(name, service.row.reason or ""))
    if service.failures > 1:  # a single failure may be the fault of the node that ran the turn
        why = local_status(context, service).message
        raise MeshError(service.code, f"{name} does not answer: {why}")
    if len(service.requests) >= REQUESTS_MAX:
        raise MeshError("request-refused", f"{name} has too many requests already")
    yield ServiceRequested(name, request.id, request.text)
    return RequestResult()


def stop(context: RequestContext, request: StopService) -> Procedure[RequestResult]:
    """Stop a service, and keep its last state."""
    yield ServiceEnded(find_service(context, request.name).name)
    return RequestResult()


def name_fault(name: str, noun: str) -> str:
    """Return why a text cannot name a service or a standing job, or "" if it can."""
    if _NAME.fullmatch(name):
        return ""
    return f"{name!r} is not a valid {noun} (1 to 24 of a-z, 0-9 and -)"


def check_name(request: StartService | StartStanding, code: str, noun: str) -> list[str]:
    """Refuse an invalid name with `code`, or return a warning if the request tolerates one."""
    if not (message := name_fault(request.name, noun)):
        return []
    if not request.tolerates_name:
        raise InputError(code, message)
    return [f"{message}, and only a simulation accepts it"]


def find_service(context: RequestContext, name: str) -> Service:
    """Return the service with a name, or raise "unknown-service"."""
    services = {service.name: service for service in context.node.services.view()}
    if name not in services:
        raise unknown_service(context, name)
    return services[name]


def unknown_service(context: RequestContext, name: str) -> NotFound:
    """Return the error for an unknown name, which lists the services that the caller may see."""
    node = context.node
    owned = [(each.name, each.row.user) for each in node.services.view()]
    owned += ((each.definition.name, each.definition.user) for each in node.guarded.view())
    known = ", ".join(sorted({each for each, user in owned if context.caller.sees(user)}))
    message = f"this daemon has no service {name!r}; its services: {known or 'none'}"
    if homes := sorted(map(context.names.name_of, homes_of(context, name))):
        message += f"; it may run without guardians at {some_names(homes, 5)}, so try there"
    advice = "for a far one with guardians, give the address that `service run` printed"
    return NotFound("unknown-service", node.cluster.geometry.explain_unknown(message, advice))


def may_have_guardians(context: RequestContext, name: str) -> bool:
    """Return whether a name or address may mean a service that only a search can identify."""
    if "@" in name or ":" in name or _may_be_guarded(context, name):
        return True
    return context.node.service_calls.server.unguarded(name) is None and bool(
        homes_of(context, name)
    )


def homes_of(context: RequestContext, name: str) -> list[NodeId]:
    """Return the other nodes that may have a service of this name without guardians."""
    return [node for node in advertisers_of(context, name + UNGUARDED_MARK) if node != context.me]


def _may_be_guarded(context: RequestContext, name: str) -> bool:
    node = context.node
    is_seen = any(status.name == name for status in node.service_calls.caller.seen.values())
    return bool(is_seen or node.guarded.named(name) or advertisers_of(context, name))


def local_status(context: RequestContext, service: Service) -> ServiceStatus:
    """Return the status of a service that this node manages without guardians."""
    node = context.node
    return status_of(service, node.cluster, node.services.passes, context.clock.now())


def _runs_here(context: RequestContext, name: str) -> bool:
    return any(each.name == name and not each.row.stopped for each in context.node.services.view())


def _name_in_use(name: str) -> MeshError:
    advice = f"choose another name, or stop it with: meshd service stop {name}"
    return MeshError("service-exists", f"{name} is already running; {advice}")


def _check_namesakes(
    context: RequestContext, name: str, *, has_guardians: bool
) -> Procedure[list[str]]:
    """Refuse the name of a service that runs or is another user's, or warn that one may run.

    Only services without guardians may share a name, since each takes requests at its home alone.
    """
    search = ServiceSearch(context, name)
    search.seeks_homes = has_guardians
    yield from search.survey()
    for _, status in search.found():
        if status.home and not status.is_stopped and status.home.node != context.me:
            message = f"{name} is already running at {status.home.name}"
            raise MeshError("service-exists", f"{message}; choose another name, or stop it there")
    found = {status.group: status for _, status in search.found() if not status.home}
    for status in found.values():
        check_own(context, name, status.user, "service")
    # A status that this node has merely cached may be that of a deleted service.
    reported = (each for each in found.values() if search.reporters(each) and not each.is_stopped)
    may_run = any(is_live(each) or search.silent() for each in reported)
    unsought = (group for group in context.node.guarded.named(name) if group.id not in found)
    if may_run or any(group.is_active for group in unsought):
        raise _name_in_use(name)
    unheard = (each.group for each in found.values() if search.may_run(each))
    return search.warnings() or [f"{group} may run, but is out of reach" for group in unheard]


def _await_guardians(
    context: RequestContext, group: ServiceGroup, warnings: list[str]
) -> Procedure[ServiceReported]:
    """Wait until a new service no longer needs this node, or warn that it still does."""
    definition = group.definition
    directory = context.node.cluster.directory
    gossip = Countdown(context, GOSSIP_S)
    must_leave = definition.in_orbit and directory.satellite(context.me) is None
    yield WaitUntil(lambda: group.is_formed and not (must_leave and group.is_guardian), FORMATION_S)
    # An address that lists the guardians' sites works at once, whereas a name has to spread first.
    sites = directory.geometry.locators(map(directory.site, group.guardians))
    yield WaitUntil(lambda: False, 0.0 if sites else gossip.left_s)
    is_short = group.begins_at and group.is_guardian and len(group.guardians) < definition.guardians
    if is_short or not group.is_formed:
        waits = "" if group.begins_at else "takes no turn and "
        warnings.append(
            f"{definition.name} has not found its {definition.guardians} guardians yet; until it "
            f"has, it {waits}is lost with this node"
        )
    warnings += quorum_warnings(
        context.node.router, context.node.cluster, group, context.clock.now()
    )
    search = ServiceSearch(context, group.id)
    yield from search.survey()
    own = context.node.service_calls.server.status(group, context.clock.now())
    status = next((status for _, status in search.found()), own)
    address = address_of(context, status)
    return ServiceReported(status, address, status.turn, status.state, warnings=tuple(warnings))
