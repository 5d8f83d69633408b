"""Finds the earlier job that a submission names in `reuse`."""

from msgspec.structs import replace

from meshd.node.requests.context import RequestContext
from meshd.node.requests.job_lookup import find_job
from meshd.node.requests.job_references import removed_reference
from meshd.scheduler.jobs.attempts import first_id
from meshd.scheduler.jobs.identity import given_id
from meshd.scheduler.jobs.states import JobStatus
from protocols.errors import InputError, NotFound
from protocols.jobspec import JobSpec


def resolve_reuse(context: RequestContext, spec: JobSpec, job: str | None = None) -> JobSpec:
    """Return a job whose `reuse`, if it has one, is the identity of the earlier job.

    Args:
        job: The id that the submission gives to the new job, if any.

    Raises:
        NotFound: "unknown-job" if the caller can see no such job.
        InputError: "not-reusable" if it is another user's or another node's, or "ambiguous-job".
    """
    if not spec.reuse:
        return spec
    if context.caller.is_client:
        raise InputError("not-reusable", "a libp2p client cannot use 'reuse'; use the control API")
    if removed := removed_reference(context, job, spec.reuse):
        return replace(spec, reuse=removed)
    advice = "`meshd job ls` lists the jobs, and without 'reuse' every shard runs"
    unknown = NotFound("unknown-job", f"there is no job {spec.reuse!r} here to reuse; {advice}")
    try:
        view = find_job(context, spec.reuse)
    except NotFound:
        raise unknown from None
    if not context.caller.sees(view.row.user):
        raise unknown
    if view.row.home != context.me:
        home = context.names.name_of(view.row.home) if view.row.home else "another node"
        message = f"{given_id(view)} was submitted at {home}; submit the job that reuses it there"
        raise InputError("not-reusable", message)
    if view.row.user != (context.caller.user or None):
        message = f"{given_id(view)} is another user's job; name one of your own in 'reuse'"
        raise InputError("not-reusable", message)
    return replace(spec, reuse=first_id(view))


def reuse_warnings(context: RequestContext, spec: JobSpec) -> list[str]:
    """Return a warning if the job in `reuse` has not ended."""
    view = context.node.scheduler.catalogue.latest_attempt(spec.reuse) if spec.reuse else None
    if view is None or view.row.status is not JobStatus.RUNNING:
        return []
    return [
        f"{given_id(view)} is still running, so only the shards that it has finished are reused"
    ]
