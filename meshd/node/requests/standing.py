"""The requests that start, replace, stop and remove standing jobs, and release their results."""

from collections.abc import Callable, Iterator

import msgspec
from msgspec.structs import replace

from meshd.base.names import some_names
from meshd.cluster.conditions import Role
from meshd.core import (
    StandingJobRemoved,
    StandingJobStopped,
    StandingJobWanted,
    StandingResultsReleased,
)
from meshd.core.answers import ChangesPlanned, RequestResult
from meshd.core.operator_requests import (
    ReleaseStanding,
    RemoveStanding,
    StartStanding,
    StopStanding,
)
from meshd.network.files.names import name_fault
from meshd.node.requests.context import RequestContext
from meshd.node.requests.job_admission import admit_unplaced, decode_spec, retirement_warnings
from meshd.node.requests.job_operator import check_own_nodes
from meshd.node.requests.job_sizes import check_sizes, estimate_warnings, size_warnings
from meshd.node.requests.procedure import Procedure
from meshd.node.requests.services import check_name
from meshd.scheduler.placement.constraints import advertised_by, image_refusal, role_refusal
from meshd.scheduler.placement.job_keys import check_keys
from meshd.scheduler.placement.request import is_sized
from meshd.scheduler.residents.changes import describe_changes
from meshd.scheduler.standing.origin import STANDING_JOBS_MAX
from meshd.scheduler.standing.origin_rows import StandingJob
from protocols.bounds import LETTER_BYTES_MAX
from protocols.errors import InputError, MeshError, NotFound
from protocols.faults import keyed
from protocols.features import needs_network, shares_network
from protocols.jobspec import JobSpec
from protocols.types import NodeId


def start(context: RequestContext, request: StartStanding) -> Procedure[RequestResult]:
    """Start a standing job or replace its program. Each node gets it at its next contact."""
    name = request.name
    context.facts.check_store()
    spec = decode_spec(request.spec)
    warnings = check_keys(spec, "a standing job")
    spec = admit_unplaced(context, spec)
    check_own_nodes(context, request.nodes, "start a standing job at a node of the same operator")
    data = msgspec.msgpack.encode(spec)
    warnings += check_name(request, "bad-job", "name for a standing job")
    if fault := _fault(request, len(data)):
        raise InputError("bad-job", fault)
    is_running = request.replaces and not find_standing(context, name).has_ended
    kept = _check_replacement(context, request) if is_running else ()
    members = context.node.cluster.directory.members
    known = tuple(node for node in (*request.nodes, *kept) if node in members)
    _check_releases(context, known, spec)
    warnings += _check_sizes(context, known, spec) + estimate_warnings(spec)
    if kept:
        names = some_names(sorted(map(context.names.name_of, kept)))
        warnings.append(f"the job's {len(kept):,} other nodes get this program too: {names}")
    if is_running:
        warnings += [*_removal_warnings(context, request), *_version_warnings(context, name)]
    elif not request.replaces:
        _check_is_new(context, name)
    if request.is_dry_run:
        jobs = context.node.standing.jobs
        room = {"standing jobs at this daemon": STANDING_JOBS_MAX - len(jobs)}
        changes = tuple(_changes(context, request, spec))
        return ChangesPlanned(changes, {} if name in jobs else room, warnings=tuple(warnings))
    options = (request.takes_existing, request.removes_files, request.replaces)
    yield StandingJobWanted(name, data, request.pattern.rstrip("/"), request.nodes, *options)
    warnings += retirement_warnings(context, "no later result is collected", None)
    return RequestResult(warnings=tuple(warnings))


def stop(context: RequestContext, request: StopStanding) -> Procedure[RequestResult]:
    """Stop a standing job on each node at its next contact."""
    yield StandingJobStopped(find_standing(context, request.name).name)
    return RequestResult()


def release(context: RequestContext, request: ReleaseStanding) -> Procedure[RequestResult]:
    """Free the disk space of results that the client has saved."""
    yield StandingResultsReleased(find_standing(context, request.name).name, request.through)
    return RequestResult()


def remove(context: RequestContext, request: RemoveStanding) -> Procedure[RequestResult]:
    """Delete a standing job that has been told to stop, with all its results."""
    name = request.name
    if not find_standing(context, name).row.stopped:
        message = f"{name} is running; stop it first with: meshd standing stop {name}"
        raise MeshError("not-finished", message)
    yield StandingJobRemoved(name)
    return RequestResult()


def find_standing(
    context: RequestContext, name: str, user_of: Callable[[str], str | None] = lambda _: None
) -> StandingJob:
    """Return the standing job with a name, or raise "unknown-job" with the caller's other jobs.

    Args:
        user_of: Returns the user of a standing job, whom only a daemon knows.
    """
    jobs = context.node.standing.jobs
    if name not in jobs:
        known = ", ".join(each for each in sorted(jobs) if context.caller.sees(user_of(each)))
        message = f"this daemon has no standing job {name!r}; its standing jobs: {known or 'none'}"
        raise NotFound("unknown-job", message)
    return jobs[name]


def _changes(context: RequestContext, request: StartStanding, spec: JobSpec) -> Iterator[str]:
    """Describe what an admitted request changes."""
    job = context.node.standing.jobs.get(request.name)
    order = job.row.order if job else None
    yield from describe_changes(order.spec if order else None, spec)
    if order is None or order.pattern != request.pattern.rstrip("/"):
        yield f"published set to {request.pattern}"
    if request.removes_files != (order is not None and order.removes_files):
        yield f"files are {'' if request.removes_files else 'no longer '}removed after their run"
    if added := set(request.nodes).difference(job.members if job else ()):
        yield f"nodes added: {some_names(sorted(map(context.names.name_of, added)))}"
    if job and job.row.stopped:
        yield "started again"


def _removal_warnings(context: RequestContext, request: StartStanding) -> list[str]:
    """Warn if a replacement ends the removal of files, since the nodes' disks then fill."""
    order = find_standing(context, request.name).row.order
    if request.removes_files or not order.removes_files:
        return []
    return [
        f"{request.name} stops removing its files, so they will fill its nodes' disks; "
        "to go on removing them, repeat this command with --remove-files"
    ]


def _version_warnings(context: RequestContext, name: str) -> list[str]:
    """Warn that a new version is provisional if nodes have not reported since the start."""
    members = context.node.standing.jobs[name].members.items()
    silent = [node for node, each in members if each.row.version and each.heard_at is None]
    if not silent:
        return []
    names = some_names(sorted(map(context.names.name_of, silent)))
    return [
        f"this daemon has no report from {names} since it started. If it was restored from a "
        f"backup, the program may get a higher version; see: meshd standing show {name}"
    ]


def _check_is_new(context: RequestContext, name: str) -> None:
    jobs = context.node.standing.jobs
    if name in jobs:
        change = "start it again" if jobs[name].row.stopped else "give it a new program"
        advice = f"{change} with `meshd standing update` or --replace, or choose another name"
        raise MeshError("job-exists", f"a standing job {name} exists; {advice}")
    if len(jobs) >= STANDING_JOBS_MAX:
        message = f"this daemon has {STANDING_JOBS_MAX} standing jobs already"
        raise MeshError("standing-full", f"{message}; remove one with: meshd standing rm NAME")


def _check_replacement(context: RequestContext, request: StartStanding) -> tuple[NodeId, ...]:
    """Check that a request changes only a job's program, and return its unnamed nodes."""
    job = find_standing(context, request.name)
    order = job.row.order
    if job.row.stopped:
        fault = "it is still stopping; wait until it has stopped on all nodes, or remove it"
    elif request.pattern.rstrip("/") != order.pattern:
        fault = f"it runs on {order.pattern!r}; for other files, start another job"
    elif request.takes_existing and order.since:
        fault = "it was started without --existing; for earlier files, start another job"
    else:
        return tuple(sorted(job.members.keys() - set(request.nodes)))
    raise InputError("bad-job", f"cannot replace the program of {job.name}: {fault}")


def _check_releases(context: RequestContext, nodes: tuple[NodeId, ...], spec: JobSpec) -> None:
    """Raise "no-candidates" if a node is unknown or too old, or could not run the program."""
    for node in nodes:
        why = (
            image_refusal(spec.image, advertised_by(context.node.cluster, node))
            if spec.image
            else ""
        )
        if refusal := role_refusal(context.node.cluster, node, Role.STANDING_MEMBER, spec):
            why = keyed(t"{refusal}; until then, leave it out")
        elif not context.node.cluster.directory.knows(node):
            why = "its presence is not known here"
        elif needs_network(spec) and not shares_network(advertised_by(context.node.cluster, node)):
            why = "it has --sandbox strict, so it gives no program its network"
        if why:
            message = keyed(t"{context.names.name_of(node)} cannot run this standing job: {why}")
            raise MeshError("no-candidates", message)


def _check_sizes(context: RequestContext, nodes: tuple[NodeId, ...], spec: JobSpec) -> list[str]:
    """Raise "no-candidates" if one of the nodes is too small for a run, and return warnings."""
    warnings = []
    members = context.node.cluster.directory.members
    for node in nodes if is_sized(spec.limits) else ():
        if (idle := members[node].presence.idle) is not None and idle.slots:
            # A node runs its own standing jobs even if it advertises no kinds of work.
            beacons = {node: replace(idle, kinds=(spec.kind,))}
            check_sizes(context, spec, beacons)
            warnings += size_warnings(context, spec, beacons)
    return warnings[:1]


def _fault(request: StartStanding, spec_bytes: int) -> str:
    """Return why a request does not describe a standing job, or "" if it does."""
    if spec_bytes > LETTER_BYTES_MAX - 1_024:
        return f"the job takes {spec_bytes:,} bytes to describe, which does not fit in one packet"
    fault = name_fault(request.pattern.rstrip("/"))
    return fault and f"{request.pattern!r} is not a valid pattern: {fault}"
