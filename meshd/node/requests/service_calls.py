"""The request that reads, asks, updates, stops or removes a service.

It works at any node, except that a service without guardians is asked, stopped and removed only
at its home.
"""

import re
from contextlib import suppress
from functools import partial

from msgspec import msgpack
from msgspec.structs import replace

from meshd.base.service_arguments import check_request_text
from meshd.core import BlobsHeld, OwnerKind
from meshd.core.operator_requests import AskService, StopService
from meshd.core.service_calls import CallService, ServiceCalled, ServiceReported
from meshd.node.requests import services
from meshd.node.requests.context import CallContext, EventClock, RequestContext
from meshd.node.requests.job_admission import check_candidates, decode_spec
from meshd.node.requests.job_operator import name_in_placement
from meshd.node.requests.job_ownership import check_own
from meshd.node.requests.procedure import BEFORE_CHANGE, Procedure, WaitUntil
from meshd.node.requests.service_exchange import ServiceExchange
from meshd.node.requests.service_removal import check_removal, remove
from meshd.node.requests.service_search import (
    SURVEY_S,
    Countdown,
    ServiceSearch,
    address_of,
    advertisers_of,
    is_live,
)
from meshd.node.requests.services import unknown_service
from meshd.orbits.sky.timescale import format_time
from meshd.routing.availability import Reachability
from meshd.scheduler.jobs.ownership import OTHER_OPERATOR
from meshd.scheduler.placement.constraints import key_refusal
from meshd.scheduler.residents.changes import describe_changes
from meshd.scheduler.services.replies import describe_end
from meshd.scheduler.services.server import check_program_size
from meshd.scheduler.services.service import Service
from protocols.bounds import COUNT_MAX, DEADLINE_S_MAX
from protocols.errors import InputError, MeshError
from protocols.faults import keyed
from protocols.features import V12
from protocols.jobspec import JobSpec
from protocols.service import (
    HEAD_BYTES_MAX,
    NEVER_S,
    REQUEST_ID_MAX,
    ServiceCall,
    ServiceReply,
    ServiceStatus,
)
from protocols.types import SECOND, NodeId

CALL_WAIT_S_MAX = 3_600
"""Maximum time, in seconds, for which a request waits for a service with guardians."""

_REQUEST_ID = re.compile(rf"[!-~]{{1,{REQUEST_ID_MAX}}}")
"""Pattern of a valid id of a request, which is printable ASCII without spaces."""

_FORCE = "; if they are lost for good, --force deletes what is left of the service"
"""The advice for a stop that has found no majority."""


def call_service(context: RequestContext, request: CallService) -> Procedure[ServiceReported]:
    """Find a service, check that it is the caller's, and make the call."""
    check_request_text(request.text)
    own = context.node.service_calls.server.unguarded(request.address)
    if is_local := not services.may_have_guardians(context, request.address):
        services.find_service(context, request.address)
    if own and not own.row.stopped and request.verb == "ask":  # The limits of calls do not apply.
        request = replace(request, wait_s=min(max(0.0, request.wait_s), DEADLINE_S_MAX))
    else:
        _check(request)
    timeout = Countdown(context, request.wait_s)
    is_change = request.verb in ("ask", "stop", "update")
    search = ServiceSearch.from_address(context, request.address)
    search.seeks_homes = own is None and request.verb not in ("ask", "stop")
    yield from search.survey(min(SURVEY_S, request.wait_s), awaits_all=request.verb == "remove")
    while is_change and not search.found() and search.silent() and timeout.left_s:
        yield from search.round(timeout)
    users = [each.user for _, each in search.found()]
    if users and not is_local and not any(map(context.caller.sees, users)):
        # Another user's service may have settled the search before the caller's own was reported.
        yield from search.survey(min(SURVEY_S, request.wait_s), awaits_all=True)
    status = _choose(context, search, is_local=is_local)
    warnings = search.warnings() if status.is_stopped or status.home else []
    is_ended = status.code == "revoked" and request.verb != "stop"
    if warnings and is_change and status.is_stopped and not is_ended:
        advice = f"try again later, or name the stopped one: {status.group}"
        raise MeshError("no-quorum", f"{warnings[0]}; {advice}")
    if request.verb == "remove":
        check_removal(context, search, status)
        warnings = []  # The removal names the silent nodes itself.
    if is_change or request.verb == "remove":
        yield BEFORE_CHANGE
    search.service = status.group  # No retry may reach a later service of the same name.
    report = yield from _VERBS[request.verb](
        context, ServiceExchange(context, search, timeout), request
    )
    return replace(report, warnings=(*warnings, *report.warnings))


def _check(request: CallService) -> None:
    if fault := _fault(request):
        raise InputError("bad-request", fault)


def _fault(request: CallService) -> str:
    """Return why a request is invalid, or "" if it is not."""
    if not 0 < request.wait_s <= CALL_WAIT_S_MAX:
        return f"the time to wait for a service must be above 0 and at most {CALL_WAIT_S_MAX:,} s"
    if request.verb in ("ask", "update") and not _REQUEST_ID.fullmatch(request.id):
        return f"a request's id must be 1 to {REQUEST_ID_MAX} ASCII characters without spaces"
    if not 0 <= (request.version or 0) <= COUNT_MAX:
        return f"no program has the version {request.version}"
    if request.force and request.verb != "stop":
        return "only the stop of a service can be forced"
    return ""


def _choose(context: RequestContext, search: ServiceSearch, *, is_local: bool) -> ServiceStatus:
    """Return the one service that a search has found, if the caller may use it."""
    name = search.service
    found = [status for _, status in search.found()]
    if not found and search.silent():
        if not advertisers_of(context, name) and services.homes_of(context, name):
            raise unknown_service(context, name)
        raise _no_quorum(search)
    if not found and OTHER_OPERATOR in search.codes.values():
        message = f"only another operator's nodes may have a service {name!r}"
        raise MeshError(OTHER_OPERATOR, f"{message}; use a daemon of that operator")
    if not found:
        raise unknown_service(context, name)
    own = [each for each in found if context.caller.sees(each.user)]
    live = [each for each in own if search.may_run(each)]
    if len(live) > 1:
        identities = " or ".join(map(_describe_namesake, live))
        message = f"{name} was started at nodes that did not know of each other"
        raise InputError("ambiguous-service", f"{message}; name one service: {identities}")
    status = (live or own or found)[0]
    # The daemon has checked a local name, and alone knows the user of an early release's service.
    if status.user or not is_local:
        check_own(context, name, status.user, "service")
    return status


def _describe_namesake(status: ServiceStatus) -> str:
    if status.home:
        return f"{status.group} (at {status.home.name}, without guardians)"
    if is_live(status):
        return status.group
    return f"{status.group} (out of reach; if it is lost for good, stop it with --force)"


def _show(
    context: RequestContext, exchange: ServiceExchange, request: CallService
) -> Procedure[ServiceReported]:
    """Get the details from the best informed guardian, or make do with the search's status."""
    status = exchange.status
    reply = None
    if status.role != "observer":
        reply = yield from exchange.read(ServiceCall(0, "show", status.group))
    if reply is None or reply.code:
        reply = ServiceReply(0, turn=status.turn, state=status.state)
    return _report(context, exchange, reply)


def _program(
    context: RequestContext, exchange: ServiceExchange, request: CallService
) -> Procedure[ServiceReported]:
    reply = yield from exchange.read(ServiceCall(0, "program", exchange.status.group))
    return _report(context, exchange, reply)


def _state(
    context: RequestContext, exchange: ServiceExchange, request: CallService
) -> Procedure[ServiceReported]:
    """Fetch the newest state in reach, and give its age unless a leader is still renewing it."""
    reply = yield from exchange.read(
        ServiceCall(0, "show", exchange.status.group, wants_state=True)
    )
    report = _report(context, exchange, reply)
    status = report.status
    if report.state is None:
        raise MeshError("blob-missing", f"{status.name} has no state, because no turn has ended")
    if not (yield from exchange.fetch(report.state, report.request_ids)):
        message = f"the state of {status.name} could not be fetched"
        raise MeshError("blob-missing", f"{message}; check this daemon's disk, or try another")
    if status.is_current and not status.is_stopped:
        return report
    age_s = max(0, context.clock.now() - status.stored_at) // SECOND
    age = f"{age_s:,} s old ({format_time(status.stored_at)})" if status.stored_at else "undated"
    dated = f"this state of turn {status.turn} is {age}"
    if status.is_current:
        return _warned(report, f"{status.name} has stopped; {dated}")
    doubt = "that turn may not have been committed, and there may be later ones"
    return _warned(report, f"{status.name} has no leader in reach; {dated}; {doubt}")


def _logs(
    context: RequestContext, exchange: ServiceExchange, request: CallService
) -> Procedure[ServiceReported]:
    """Merge the logs of all guardians, each of which has those of the turns that it has led."""
    search = exchange.search
    if not exchange.status.home:
        yield from search.round(exchange.timeout, awaits_all=True)
    _, status = search.found()[0]
    nodes = list(search.reporters(status))
    replies = yield from exchange.gather(ServiceCall(0, "logs", status.group), nodes)
    if not replies:
        raise _no_quorum(search)
    turns = dict.fromkeys(turn for node in sorted(replies) for turn in replies[node].logs)
    report = _report(context, exchange, ServiceReply(0, turn=status.turn, state=status.state))
    report = replace(report, logs=tuple(sorted(turns, key=lambda each: (each.turn, each.at))))
    losses = _log_losses(search, status, replies)
    return _warned(report, *(f"turns may be missing: {loss}" for loss in losses))


def _log_losses(
    search: ServiceSearch, status: ServiceStatus, replies: dict[NodeId, ServiceReply]
) -> list[str]:
    """Return the reasons why the logs in some replies may not cover all turns of a service."""
    losses = sorted(reply.log_loss for reply in replies.values() if reply.log_loss)
    asked = (*search.reporters(status), *search.silent())
    if silent := search.names_of(node for node in asked if node not in replies):
        losses.append(f"no answer from {silent}")
    uncounted = status.turn - sum(reply.logged_turns or 0 for reply in replies.values())
    if losses or uncounted <= 0:
        return losses
    return [f"the log of an earlier leader, with {uncounted:,} of {status.turn:,} turns, is gone"]


def _ask(
    context: RequestContext, exchange: ServiceExchange, request: CallService
) -> Procedure[ServiceReported]:
    """Have a turn process a request, and return its answer or say why there is none."""
    call = ServiceCall(0, "ask", exchange.status.group, request.id, request.text)
    call = replace(call, is_anonymous=request.is_anonymous, wants_state=request.wants_state)
    if own := context.node.service_calls.server.unguarded(call.service):
        yield from _await_turn(context, own, request)
        reply = yield from exchange.read(call)
        if reply is None or not reply.is_final:
            message = f"the answer of {own.name} could not be read; check its state"
            raise MeshError("outcome-unknown", message)
    else:
        _check(request)
        reply = yield from exchange.commit(call)
    report = _report(context, exchange, reply)
    if report.answer is not None:
        return report
    when = f"in turn {report.turn}" if report.turn else "before the start"
    applied = f"the request was applied {when} of {report.status.name}"
    if report.state is None or report.head is None:
        report = replace(report, is_forgotten=True)
        return _warned(report, f"{applied}, but its answer is no longer kept")
    if request.wants_state and report.is_cut and not (yield from exchange.fetch(report.state)):
        return _warned(report, f"{applied}, but only {HEAD_BYTES_MAX:,} bytes of its state arrived")
    return report


def _await_turn(context: RequestContext, service: Service, request: CallService) -> Procedure[None]:
    """Queue a request at this node's service without guardians, and wait for its outcome."""
    name = service.name
    if not request.is_anonymous:
        message = f"{name} has no guardians, so it cannot recognise a repeated request"
        raise InputError("bad-request", f"{message}; omit the id, or run it with --guardians 3")
    yield from services.ask(context, AskService(name, request.id, request.text))
    if not (yield WaitUntil(lambda: request.id in service.outcomes, request.wait_s)):
        why = services.local_status(context, service).message
        if context.node.cluster.own_disk.is_sick:  # Rows may still fit in the reserve.
            why = "this node cannot store the new state on its disk; see meshd status"
        message = f"{name} did not answer within {request.wait_s:g} s"
        message += " (the request may still be processed)"
        raise MeshError("time-out", f"{message}: {why}" if why else message)


def _update(
    context: RequestContext, exchange: ServiceExchange, request: CallService
) -> Procedure[ServiceReported]:
    """Admit a new program as a start would, and have the leader try it and commit it."""
    context.facts.check_store()
    present = yield from _program(context, exchange, request)
    status = present.status
    # The leader has the blobs that both programs share, so this node need not have them.
    shared = decode_spec(present.spec).cids
    missing = tuple(cid for cid in context.facts.missing_blobs if cid not in shared)
    facts = replace(context.facts, missing_blobs=missing)
    admitting = CallContext(context.node, EventClock(context.clock.now()), context.caller, facts)
    every_s = status.every_ns / SECOND if request.every_s is None else request.every_s
    spec, warnings = services.admit_turn(admitting, request.spec, every_s)
    _check_guardians(context, status, spec)
    call = ServiceCall(0, "update", status.group, request.id, spec=msgpack.encode(spec))
    version = status.version if request.version is None else request.version
    call = replace(call, version=version, every_ns=round(every_s * SECOND))
    call = replace(call, project=request.project or None)
    check_program_size(call.spec)
    if request.is_dry_run:
        return _warned(_preview(context, present, spec, every_s, request.project), *warnings)
    key = ("update", request.id)
    yield BlobsHeld(OwnerKind.DOWNLOAD, key, tuple(spec.cids))
    release = BlobsHeld(OwnerKind.DOWNLOAD, key, ())
    try:
        reply = yield from exchange.commit(call)
    except MeshError:  # A `finally` could not yield when the node closes this generator.
        yield release
        raise
    yield release
    return _warned(replace(_report(context, exchange, reply), spec=present.spec), *warnings)


def _check_guardians(context: RequestContext, status: ServiceStatus, spec: JobSpec) -> None:
    """Raise "no-candidates" if a node that manages a service could not decode its new program."""
    for each in filter(None, (status.leader or status.home, *status.guardians)):
        if why := key_refusal(context.node.cluster.directory, each.node, spec):
            name = context.names.name_of(each.node)
            raise MeshError("no-candidates", keyed(t"{name} manages this service, but {why}"))


def _preview(
    context: RequestContext, present: ServiceReported, spec: JobSpec, every_s: float, project: str
) -> ServiceReported:
    """Add to the report of a service's program what an update would change, or would wait for."""
    changes = describe_changes(decode_spec(present.spec), spec, partial(name_in_placement, context))
    if round(every_s * SECOND) != present.status.every_ns:
        before = _interval_text(present.status.every_ns / SECOND)
        changes.append(f"interval changed from {before} to {_interval_text(every_s)}")
    if project not in ("", present.status.project) and stores_project(context, present.status):
        changes.append(f"project set to {project}")
    hosts: list[NodeId] = []
    with suppress(MeshError):  # The admission has warned that there is no suitable node.
        hosts = check_candidates(context, spec) if changes else []
    now = context.clock.now()
    states = (context.node.publications.absences.availability(node, now).state for node in hosts)
    absent = () if Reachability.IN_REACH in states else tuple(hosts)
    return replace(present, changes=tuple(changes), absent=absent)


def stores_project(context: RequestContext, status: ServiceStatus) -> bool:
    """Return whether a service's leader stores its project, which one of 0.11.0 does not."""
    leader = status.leader or status.home
    member = context.node.cluster.directory.members.get(leader.node) if leader else None
    return member is None or V12 in member.presence.features


def _interval_text(every_s: float) -> str:
    return "never" if every_s == NEVER_S else f"{every_s:g} s"


def _stop(
    context: RequestContext, exchange: ServiceExchange, request: CallService
) -> Procedure[ServiceReported]:
    if own := context.node.service_calls.server.unguarded(exchange.status.group):
        yield from services.stop(context, StopService(own.name))
        return (yield from _show(context, exchange, request))
    reply = yield from exchange.commit(ServiceCall(0, "stop", exchange.status.group))
    if reply is not None:
        return _report(context, exchange, reply)
    if not request.force:
        raise _no_quorum(exchange.search, _FORCE)
    yield BEFORE_CHANGE
    return (yield from _discard(context, exchange.search))


_VERBS = {
    "show": _show,
    "program": _program,
    "state": _state,
    "logs": _logs,
    "ask": _ask,
    "update": _update,
    "stop": _stop,
    "remove": remove,
}
"""The procedure for each verb of `CallService`, which runs once the service has been found."""


def _report(
    context: RequestContext, exchange: ServiceExchange, reply: ServiceReply | None
) -> ServiceReported:
    """Return the result that a reply stands for, or raise its error or that for a missing one."""
    search = exchange.search
    _, status = search.found()[0]
    if status.code == "revoked" and (reply is None or reply.code == "not-running"):
        raise MeshError("not-running", describe_end(status.name, status.code))
    if reply is None:
        raise _no_quorum(search)
    if reply.code:
        raise MeshError(reply.code, reply.message)
    status = reply.services[0] if reply.services else status
    address = address_of(context, status)
    return ServiceReported(
        status,
        address,
        reply.turn,
        reply.state,
        reply.head,
        reply.is_cut,
        reply.answer,
        spec=reply.spec,
        request_ids=reply.request_ids,
    )


def _warned(report: ServiceReported, *warnings: str) -> ServiceReported:
    return replace(report, warnings=warnings)


def _discard(context: RequestContext, search: ServiceSearch) -> Procedure[ServiceReported]:
    """Have the nodes that have answered a search forget its service, and report which did."""
    calls = context.node.service_calls.caller
    status = search.found()[0][1]
    nodes = search.reporters(status) or [context.me]
    call = ServiceCall(calls.next_number(context.clock.now()), "discard", status.group)
    yield ServiceCalled(tuple(dict.fromkeys((context.me, *nodes))), call)
    yield WaitUntil(lambda: calls.replies_to(call).keys() >= set(nodes), SURVEY_S)
    replies = calls.replies_to(call)
    if left := search.names_of(n for n in nodes if n not in replies or replies[n].code):
        message = f"{left} did not confirm the deletion of {status.name}, and may hear a leader"
        raise MeshError("outcome-unknown", f"{message}; stop it again")
    warning = (
        f"{status.name} was deleted at {search.names_of(nodes)}; it goes on if a majority of its "
        "guardians is alive elsewhere"
    )
    address = address_of(context, status)
    return ServiceReported(status, address, status.turn, status.state, warnings=(warning,))


def _no_quorum(search: ServiceSearch, advice: str = "") -> MeshError:
    reasons = [status.message for _, status in search.found() if status.message]
    if silent := search.names_of(search.silent()):
        reasons.append(f"no answer from {silent}")
    why = f" ({'; '.join(reasons)})" if reasons else ""
    return MeshError(
        "no-quorum",
        f"no majority of the guardians of {search.service} is in reach{why}, so this attempt has "
        f"changed nothing; try again later, or at another node{advice}",
    )
