"""Cancels a job, through its leader if that is another node."""

from functools import partial

from meshd.core import JobCancelled
from meshd.core.job_requests import (
    JobCancellation,
    JobStopped,
)
from meshd.node.requests.context import RequestContext
from meshd.node.requests.job_acceptance import ANSWER_S
from meshd.node.requests.job_archive import load_job
from meshd.node.requests.job_lookup import find_job
from meshd.node.requests.job_ownership import check_own, operator_refusal
from meshd.node.requests.procedure import BEFORE_CHANGE, Procedure, WaitUntil
from meshd.scheduler.jobs.identity import given_id
from meshd.scheduler.jobs.states import JobStatus, JobView
from protocols.errors import MeshError
from protocols.types import JobId, NodeId

REPEAT_S = 1.0
"""Interval at which a cancellation is repeated, since it may be lost or the leader may change."""


def cancel_job(context: RequestContext, request: JobCancellation) -> Procedure[JobStopped]:
    """Cancel a running job, and answer once it has ended for good."""
    yield from load_job(context, request.job)
    scheduler = context.node.scheduler
    view = find_job(context, request.job)
    name = given_id(view)
    check_own(context, name, view.row.user)
    if error := operator_refusal(context, view, "cancel"):
        raise error
    if view.row.status is not JobStatus.RUNNING:
        raise MeshError("not-running", f"{name} has already ended: it {describe_end(view)}")
    if view.job in scheduler.recovery.led_elsewhere:
        message = f"{name} is led by {other_leader(context, view)}, and this restored node"
        raise MeshError("not-leading", f"{message} does not guard it; cancel it there")
    yield BEFORE_CHANGE
    for _ in range(round(ANSWER_S / REPEAT_S)):
        yield JobCancelled(view.job, context.caller.user)
        if (yield WaitUntil(partial(_is_over, context, view.job), REPEAT_S)):
            return JobStopped(view.job)
    if leader := other_leader(context, view):
        is_own = scheduler.catalogue.has_say(guardians_of(context, view)[0], view.job)
        there = ", or cancel it there" if is_own else ""
        message = f"{name} is led by {leader}, which has not confirmed the cancellation"
        raise MeshError("not-leading", f"{message}; try again{there}")
    warning = f"too few guardians of {name} have confirmed the cancellation; see `meshd nodes`"
    return JobStopped(view.job, warnings=(warning,))


def _is_over(context: RequestContext, attempt: JobId) -> bool:
    """Return whether an attempt has ended for good. A follower's rows may be uncommitted."""
    scheduler = context.node.scheduler
    job = scheduler.catalogue.led.get(attempt)
    if job is not None:
        return job.row.status is not JobStatus.RUNNING
    return attempt not in scheduler.replicator.live or scheduler.replicator.knows_ended(attempt)


def guardians_of(context: RequestContext, view: JobView) -> tuple[NodeId, ...]:
    """Return a job's guardians, leader first. Without replication, that is this node."""
    return context.node.scheduler.replicator.members_of(view.job) or (context.me,)


def other_leader(context: RequestContext, view: JobView) -> str | None:
    """Name the node that leads a job, or return None if this node coordinates it."""
    scheduler = context.node.scheduler
    if view.job in scheduler.recovery.led_elsewhere:
        return context.names.name_of(scheduler.recovery.led_elsewhere[view.job][1])
    if view.job in scheduler.catalogue.led:
        return None
    leader = guardians_of(context, view)[0]
    return "another guardian" if leader == context.me else context.names.name_of(leader)


def describe_end(view: JobView) -> str:
    """Describe how a job ended, as a phrase such as "was cancelled" that follows its id."""
    match view.row.status:
        case JobStatus.CANCELLED:
            return "was cancelled"
        case JobStatus.FAILED:
            return f"failed ({view.row.code})" if view.row.code else "failed"
        case status:
            return status.value
