"""The requests that start, ask and stop services."""

from __future__ import annotations

import re
from dataclasses import replace

import msgspec

from meshd.core import ServiceEnded, ServiceRequested, ServiceWanted
from meshd.core.answers import RequestResult
from meshd.core.operator_requests import AskService, StartService, StartStanding, StopService
from meshd.node.requests.context import RequestContext
from meshd.node.requests.job_admission import (
    admit,
    check_node_sizes,
    decode_spec,
    retirement_warnings,
)
from meshd.node.requests.procedure import Procedure
from meshd.orbits.sky.timescale import format_time
from meshd.scheduler.jobs.guarded.record import turn_fault
from meshd.scheduler.jobs.services import REQUESTS_MAX, SERVICES_MAX, Service
from protocols.errors import InputError, MeshError, NotFound
from protocols.jobspec import JobSpec
from protocols.types import SECOND

EVERY_MIN_S = 0.1
"""Minimum interval between the turns (periodic runs) of a service."""

_CENTURY_S = 36_525 * 86_400
"""Longest interval between the turns of a service, so that their times fit in 64 bits."""

_NAME = re.compile(r"[a-z0-9][a-z0-9-]{0,23}", re.ASCII)
"""Pattern of a valid name of a service or a standing job."""


def start(context: RequestContext, request: StartService) -> Procedure[RequestResult]:
    """Start a service, whose turns are jobs of the caller."""
    name = request.name
    services = context.node.services
    context.facts.check_store()
    warnings = check_name(request, "bad-service", "service name")
    spec = decode_spec(request.spec)
    if fault := _fault(request, spec):
        raise InputError("bad-service", fault)
    spec = admit(context, spec)
    warnings += check_node_sizes(context, spec)
    is_running = any(each.name == name and not each.row.stopped for each in services.view())
    if is_running or request.names_model:
        message = f"{name} is already running; stop it with: meshd service stop {name}"
        raise MeshError("service-exists", message)
    if not services.has_room_for(name):
        message = f"this daemon runs {SERVICES_MAX} services already"
        raise MeshError("services-full", f"{message}; stop one with: meshd service stop NAME")
    every_ns = round(request.every_s * SECOND)
    user = context.caller.user or msgspec.UNSET
    wanted = ServiceWanted(name, msgspec.msgpack.encode(spec), every_ns, request.turns, user=user)
    if request.guardians and request.guardians != 1:
        wanted = replace(wanted, guardians=request.guardians)
        context.node.guarded.check_start(wanted, context.clock.now())
    else:
        warnings += retirement_warnings(context, "the service ends with it", None)
    yield wanted
    return RequestResult(warnings=tuple(warnings))


def ask(context: RequestContext, request: AskService) -> Procedure[RequestResult]:
    """Queue a text for a service's next turn, unless the service has stopped or keeps failing."""
    name = request.name
    service = find_service(context, name)
    if service.row.stopped:
        raise MeshError("not-running", f"{name} was stopped")
    if service.failures > 1:  # a single failure may be the fault of the node that ran the turn
        raise MeshError(service.code, f"{name} does not answer: {diagnosis(context, service)}")
    if len(service.requests) >= REQUESTS_MAX:
        raise MeshError("request-refused", f"{name} has too many requests already")
    yield ServiceRequested(name, request.id, request.text)
    return RequestResult()


def stop(context: RequestContext, request: StopService) -> Procedure[RequestResult]:
    """Stop a service, and keep its last state."""
    yield ServiceEnded(find_service(context, request.name).name)
    return RequestResult()


def check_name(request: StartService | StartStanding, code: str, noun: str) -> list[str]:
    """Refuse an invalid name with `code`, or return a warning if the request tolerates one."""
    if _NAME.fullmatch(request.name):
        return []
    message = f"{request.name!r} is not a valid {noun} (1 to 24 of a-z, 0-9 and -)"
    if not request.tolerates_name:
        raise InputError(code, message)
    return [f"{message}, and only a simulation accepts it"]


def find_service(context: RequestContext, name: str) -> Service:
    """Return the service with a name, or raise "unknown-service"."""
    services = {service.name: service for service in context.node.services.view()}
    if name not in services:
        visible = (each.name for each in services.values() if context.caller.sees(each.row.user))
        known = ", ".join(sorted(visible)) or "none"
        message = f"this daemon has no service {name!r}; its services: {known}"
        raise NotFound("unknown-service", message)
    return services[name]


def diagnosis(context: RequestContext, service: Service) -> str:
    """Explain why a service is failing, stalled or cancelled, or else return ""."""
    row = service.row
    now = context.clock.now()
    if row.stopped:
        return "it was cancelled, because this node was revoked" if row.reason else ""
    if service.code:
        return f"its last turn failed ({service.code}){failure_advice(service, service.code)}"
    if row.job is not None or service.due_at > now:
        return ""
    if service.place is None or not context.node.router.geometry.has_orbits:
        return "no node is available to run its next turn"
    passes = context.node.services.passes(service, now)
    if passes.stays(now):
        return "no node over its region is available to run its next turn"
    if (rise := passes.next_to_rise(now, ())) is None:
        return "no node known here is over its region, or comes there soon"
    at, node = rise
    return f"no node is over its region; {context.names.name_of(node)} comes at {format_time(at)}"


def failure_advice(service: Service, code: str) -> str:
    """Return the explanation that follows the error code of a failed turn, or "" if it has none."""
    if code != "wall-limit":
        return ""
    return (
        "; a service's program must exit after each turn, and this one still ran after "
        f"{service.row.spec.limits.wall_s:g} s. Print the new state and exit, or run a program "
        "that keeps running with meshd job run"
    )


def _fault(request: StartService, spec: JobSpec) -> str:
    """Return why a request does not describe a service, or "" if it does."""
    if not EVERY_MIN_S <= request.every_s <= _CENTURY_S:
        bound = "most 100 years" if request.every_s > _CENTURY_S else f"least {EVERY_MIN_S:g} s"
        return f"the interval between a service's turns must be at {bound}"
    return turn_fault(spec)
