"""Describes a service to its users, in the same way whether or not it has guardians."""

from collections.abc import Callable
from typing import TypeAlias

from meshd.cluster.cluster import Cluster
from meshd.orbits.sky.timescale import format_time
from meshd.scheduler.placement.succession import PlacePasses
from meshd.scheduler.services.service import Service
from protocols.bounds import TEXT_MAX
from protocols.jobspec import JobSpec
from protocols.service import NamedNode, ReportedTenure, ServiceStatus
from protocols.types import Instant, JobId, NodeId

PassesOf: TypeAlias = Callable[[Service, Instant], PlacePasses]
"""A function that returns the passes of the known satellites over a service's region."""


def status_of(
    service: Service, cluster: Cluster, passes_of: PassesOf, now: Instant
) -> ServiceStatus:
    """Return the status of a service whose turns this node drives."""
    row = service.row
    tenures = tuple(
        ReportedTenure(
            named(cluster, each.node), each.begin, each.finish, each.turns, each.gap_ns, each.why
        )
        for each in service.tenures
    )
    return ServiceStatus(
        group=JobId(service.name),
        role="leader",
        kind=row.spec.kind,
        region=row.spec.placement.region,
        every_ns=row.every_ns,
        begun_at=row.begun_at,
        user=row.user,
        is_stopped=row.stopped,
        turn=row.turn,
        state=row.state,
        stored_at=row.stored_at or max((each.finish for each in tenures), default=0),
        host=named(cluster, row.node) if row.node else None,
        successor=named(cluster, service.standby.node) if service.standby else None,
        code=row.reason or service.code,
        message=diagnosis(service, cluster, passes_of, now),
        tenures=tenures,
        version=row.version or 0,
        project=row.project or "",
    )


def named(cluster: Cluster, node: NodeId) -> NamedNode:
    return NamedNode(node, cluster.directory.name_of(node), cluster.directory.site(node))


def diagnosis(service: Service, cluster: Cluster, passes_of: PassesOf, now: Instant) -> str:
    """Explain why a service is failing, stalled or cancelled, or else return ""."""
    row = service.row
    if row.stopped:
        return "it was cancelled, because this node was revoked" if row.reason else ""
    if service.code:
        return _explain("its last turn failed", row.spec, service.code, service.message)
    if row.job is not None and service.is_queued and service.job_node:
        host = cluster.directory.name_of(service.job_node)
        return f"no node is free, so its turn waits behind other work on {host}"
    if row.job is not None or service.due_at > now:
        return ""
    if service.place is None or not cluster.geometry.has_orbits:
        return "no node is available to run its next turn"
    passes = passes_of(service, now)
    if passes.stays(now):
        return "no node over its region is available to run its next turn"
    if (rise := passes.next_to_rise(now, ())) is None:
        return "no node known here is over its region, or comes there soon"
    at, node = rise
    name = cluster.directory.name_of(node)
    return f"no node is over its region; {name} comes at {format_time(at)}"


def describe_failure(name: str, spec: JobSpec, code: str, message: str = "") -> str:
    """Return the message for a request on which a service's program has failed with `message`."""
    return _explain(f"{name} failed on this request", spec, code, message)


def _explain(what: str, spec: JobSpec, code: str, message: str) -> str:
    """Describe a failure in at most `TEXT_MAX` characters, keeping the end of a long message."""
    head = f"{what} ({code})"
    advice = _advice(spec, code)
    room = TEXT_MAX - len(f"{head}: [...]{advice}")
    if len(message) > room:
        message = "[...]" + message[-room:]
    return f"{head}: {message}{advice}" if message else head + advice


def _advice(spec: JobSpec, code: str) -> str:
    """Return the explanation that follows the error code of a failed turn, or "" if it has none."""
    if code != "wall-limit":
        return ""
    return (
        "; a service's program must exit after each turn, and this one still ran after "
        f"{spec.limits.wall_s:g} s. Print the new state and exit, or run a program "
        "that keeps running with meshd job run"
    )
