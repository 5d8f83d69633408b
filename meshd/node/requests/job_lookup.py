"""Finds the job that a user means by an id, a prefix of an id, or an identity."""

from collections.abc import Iterable, Mapping
from contextlib import suppress

from meshd.node.requests.context import RequestContext
from meshd.node.requests.job_ownership import describe_requester
from meshd.scheduler.jobs.attempts import first_id
from meshd.scheduler.jobs.identity import STEM_KEPT, given_id, is_void
from meshd.scheduler.jobs.job_ids import parse_id, untagged
from meshd.scheduler.jobs.states import JobView
from protocols.errors import InputError, MeshError, NotFound
from protocols.types import JobId, NodeId


def find_job(context: RequestContext, name: str) -> JobView:
    """Return the latest attempt at the job with the given id, identity or unique id prefix.

    Raises:
        NotFound: "unknown-job" if no job matches.
        InputError: "ambiguous-job" if several jobs match.
    """
    catalogue = context.node.scheduler.catalogue
    views = catalogue.named(JobId(name)) or catalogue.named(
        _completed(context, name, catalogue.names())
    )
    if not views:
        raise _unknown(context, name)
    if len(views) > 1:
        raise _ambiguous(context, name, _origins(context, views))
    return views[0]


def find_results(context: RequestContext, name: str) -> tuple[JobId, JobView | None]:
    """Return the identity of the job whose results a user asks for, and its latest attempt.

    The attempt is None if this node only stores the job's results. Raises as `find_job` does.
    """
    scheduler = context.node.scheduler
    origins = _all_origins(context, JobId(name))
    if not origins:
        check_not_expired(context, JobId(name), name)
        known = {*scheduler.sink.by_job, *scheduler.catalogue.names()}
        origins = _all_origins(context, _completed(context, name, known))
    if not origins:
        raise NotFound("unknown-job", f"no job {name!r} here; give its whole id")
    own = {job: origin for job, origin in origins.items() if origin == context.me}
    if len(own or origins) > 1:
        raise _ambiguous(context, name, own or origins)
    (job,) = own or origins
    view = scheduler.catalogue.latest_attempt(job)
    if view is None and not scheduler.sink.results_of(job):  # A peer's `retry_of` may be wrong.
        raise _unknown(context, job)
    return job, view


def whole_id(context: RequestContext, name: str) -> JobId:
    """Return the id of the archived job that a prefix stands for, or else the name as it is."""
    scheduler = context.node.scheduler
    stubs = scheduler.archive.stubs
    job = JobId(name)
    catalogue = scheduler.catalogue
    is_known = job in catalogue.led or job in scheduler.sink.by_job or catalogue.led_identities(job)
    if stubs.by_name and not (is_known or stubs.named(job) or catalogue.named(job)):
        with suppress(MeshError):  # The lookup that follows raises it again.
            return _completed(context, name, ())
    return job


def user_of_job(context: RequestContext, job: JobId) -> str | None:
    """Return the user of the job with this identity, or None for the owner or an unknown job."""
    scheduler = context.node.scheduler
    if view := scheduler.catalogue.latest_attempt(job):
        return view.row.user
    if stub := scheduler.archive.stubs.by_name.get(job):
        return stub.user
    users = {row.user for row in scheduler.sink.rows_of(job)} - {None}
    return users.pop() if len(users) == 1 else None


def check_not_expired(context: RequestContext, job: JobId, name: str) -> None:
    """Raise "results-expired" if this node's retention has deleted the results of a job."""
    if limit := context.node.scheduler.retention.reason(job):
        cause = {"age": "were older than --results-max-age", "size": "exceeded --results-max-mb"}
        message = f"the results of {name} were deleted, because they {cause.get(limit, limit)}"
        raise NotFound("results-expired", f"{message}; submit it again under a new id")


def visible_id(context: RequestContext, job: str) -> str:
    """Return the id that users see for an identity. It keeps the number of an attempt."""
    scheduler = context.node.scheduler
    led = scheduler.catalogue.led.get(JobId(job))
    stub = scheduler.archive.stubs.by_name.get(JobId(job))
    other = stub or scheduler.replicator.replicas.get(JobId(job))
    long_id = led.row.long_id if led else other and other.long_id
    return long_id + parse_id(job).attempt if long_id else untagged(job)


def _all_origins(context: RequestContext, job: JobId) -> dict[JobId, NodeId]:
    """Return the origin of each job that an id can mean, including jobs with only results here."""
    scheduler = context.node.scheduler
    views = scheduler.catalogue.named(job)
    stored = scheduler.sink.origins(job)
    if stored and all(map(is_void, views)):
        return stored
    origins = _origins(context, views)
    return origins | {name: node for name, node in stored.items() if node not in origins.values()}


def _origins(context: RequestContext, views: Iterable[JobView]) -> dict[JobId, NodeId]:
    return {first_id(view): view.row.home or context.me for view in views}


def _completed(context: RequestContext, prefix: str, known: Iterable[JobId]) -> JobId:
    """Return the caller's one job id that starts with `prefix`. Attempts count as their job.

    The id of a removed job is no prefix, or a second `job rm run-1` would delete `run-10`.
    """
    if not context.caller.abbreviates or context.node.scheduler.removals.log.find(JobId(prefix)):
        raise _unknown(context, prefix)

    stubs = context.node.scheduler.archive.stubs.by_name

    def id_of(job: JobId) -> JobId:
        if view := context.node.scheduler.catalogue.find(job):
            return given_id(view)
        long_id = stubs[job].long_id if job in stubs else None
        return long_id or untagged(parse_id(job).first)

    start = prefix[:STEM_KEPT]
    jobs = {job for job in (*known, *stubs) if prefix and job.startswith(start)}
    ids = {id_of(job) for job in jobs if context.caller.sees(user_of_job(context, job))}
    matches = [job for job in ids if job.startswith(prefix)]
    if len(matches) > 1:
        message = f"{prefix!r} matches {len(matches)} jobs; give a longer id"
        raise InputError("ambiguous-job", message)
    if not matches:
        raise _unknown(context, prefix)
    return matches[0]


def _unknown(context: RequestContext, name: str) -> NotFound:
    if by := context.node.scheduler.removals.log.find(JobId(name)):
        who = describe_requester(context, by) if context.caller.sees(by.user) else "someone else"
        return NotFound("unknown-job", f"no job {name!r} here; it was removed by {who}")
    message = f"no job {name!r} here; `meshd job ls` lists them"
    if context.node.recovery.restored_at is not None:
        message += (
            ". This node was restored from a backup and lost the jobs that came after it; submit "
            "such a job again under a new id, unless another node still runs it or has its results"
        )
    return NotFound("unknown-job", message)


def _ambiguous(context: RequestContext, name: str, origins: Mapping[JobId, NodeId]) -> InputError:
    choices = [f"{job} from {context.names.name_of(node)}" for job, node in sorted(origins.items())]
    message = f"{len(origins)} jobs have the id {name!r}; name one of them: {', '.join(choices)}"
    return InputError("ambiguous-job", message)
