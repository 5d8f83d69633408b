"""Deletes ended jobs, their results and their published outputs."""

from typing import NamedTuple

from msgspec import UNSET
from msgspec.structs import replace

from meshd.core import FilesWanted, JobForgotten
from meshd.core.job_requests import (
    DeletedJob,
    JobDeletion,
    JobInspection,
    JobsDeleted,
)
from meshd.node.requests.context import RequestContext
from meshd.node.requests.job_acceptance import ANSWER_S
from meshd.node.requests.job_archive import load_job, load_jobs
from meshd.node.requests.job_following import awaited_refusal, readers_refusal
from meshd.node.requests.job_inspection import REFRESH_S, inspect_job, lists_have_arrived, referral
from meshd.node.requests.job_lookup import find_results, user_of_job
from meshd.node.requests.job_ownership import check_own, operator_refusal
from meshd.node.requests.job_references import check_whole_id
from meshd.node.requests.procedure import BEFORE_CHANGE, PAUSE, Procedure, WaitUntil
from meshd.scheduler.jobs.attempts import attempt_ids, first_id, output_folder
from meshd.scheduler.jobs.identity import given_id
from meshd.scheduler.jobs.job_ids import parse_id, untagged
from meshd.scheduler.jobs.removals import OutputsIn
from meshd.scheduler.jobs.states import JobStatus, JobView
from protocols.errors import MeshError
from protocols.types import JobId, NodeId

CONFIRMATION_S = 2.0
"""Time for which a removal waits for the other nodes to confirm it, before it is answered."""


class _Removal(NamedTuple):
    deleted: DeletedJob
    homes: set[NodeId]
    """The coordinators whose results of the job are to be deleted on this node."""


def remove_jobs(context: RequestContext, request: JobDeletion) -> Procedure[JobsDeleted]:
    """Delete one ended job or all of them, with their results, also on guardians and sinks."""
    if request.job is None:
        return (yield from _remove_ended(context))
    name = JobId(request.job)
    yield from load_job(context, name)
    removals = context.node.scheduler.removals
    # Without a job's record, its user is unknown.
    if request.outputs and context.caller.is_owner and removals.unrecorded_outputs(name):
        return (yield from _remove_unrecorded(context, name, force=request.force))
    job, view = find_results(context, name)
    check_own(context, name, user_of_job(context, job))
    if request.outputs and view:
        check_whole_id(name, view)
    folder = output_folder(view.job, view.row) if view and request.outputs else ""
    if not request.force and context.node.recovery.may_be_running_at(job):
        yield WaitUntil(lambda: not context.node.scheduler.recovery.is_inquiring(job), ANSWER_S)
    if view and _needs_inspection(context, job, view, folder):
        yield from inspect_job(context, JobInspection(view.job))
    if error := _refusal(context, job, force=request.force):
        raise error
    if not request.outputs:
        removal = yield from _forget(context, job)
        return (yield from _confirmed(context, [removal]))
    if view is None or not removals.is_in_charge(job):
        message = f"this node neither accepted nor leads {_name(context, job)}"
        if context.node.scheduler.catalogue.has_departed(job):
            message = f"this node was replaced as a guardian of {_name(context, job)}"
        advice = f"remove its outputs on {_latest_home(context, job)}"
        raise MeshError("not-leading", f"{message}; {advice}")
    return (yield from _remove_with_outputs(context, job, folder, removals.output_holders(job)))


def _needs_inspection(context: RequestContext, job: JobId, view: JobView, folder: str) -> bool:
    """Return whether other nodes must say who has a job's outputs, or who is in charge of it."""
    scheduler = context.node.scheduler
    if view.row.status is JobStatus.RUNNING or not scheduler.catalogue.has_say(
        context.me, view.job
    ):
        return False
    removals = scheduler.removals
    return bool(folder) if removals.is_in_charge(job) else not removals.results(job)


def _remove_unrecorded(
    context: RequestContext, job: JobId, *, force: bool
) -> Procedure[JobsDeleted]:
    """Remove the listed outputs of a job whose record is gone, or has never been here."""
    if not force:
        message = f"this node has no record of {job}, and cannot tell whether it has ended"
        advice = "remove it on the node that has its record, or give --force if none has"
        raise MeshError("not-leading", f"{message}; {advice}")
    yield FilesWanted((), follow=False)
    yield WaitUntil(lists_have_arrived(context), REFRESH_S)
    if error := _refusal(context, job, force=True):
        raise error
    folders = context.node.scheduler.removals.unrecorded_outputs(job)
    holders = {node for nodes in folders.values() for node in nodes}
    return (yield from _remove_with_outputs(context, job, min(folders, default=""), holders))


def _remove_with_outputs(
    context: RequestContext, job: JobId, folder: str, holders: set[NodeId]
) -> Procedure[JobsDeleted]:
    """Remove a job and the outputs in its folder, unless a running job reads them."""
    if error := readers_refusal(context, job):
        raise error
    ownership = context.node.scheduler.ownership
    strangers = {node for node in holders if ownership.is_stranger(node, context.me)}
    deleted, homes = yield from _forget(context, job, folder)
    deleted = replace(
        deleted,
        output_holders=tuple(sorted(holders - strangers)),
        outputs_kept_by=tuple(sorted(strangers)),
    )
    return (yield from _confirmed(context, [_Removal(deleted, homes)], folder))


def _remove_ended(context: RequestContext) -> Procedure[JobsDeleted]:
    """Remove each job that the caller sees, and whose removal alone would not be refused."""
    scheduler = context.node.scheduler
    archived = scheduler.archive.stubs.by_name
    jobs = set()
    for name in sorted({*scheduler.catalogue.names(), *scheduler.sink.by_job, *archived}):
        if not scheduler.sink.is_managed(name):
            view = scheduler.catalogue.find(name)
            jobs.add(first_id(view) if view else parse_id(name).first)
    begun: list[_Removal] = []
    for job in sorted(jobs):
        if not context.caller.sees(user_of_job(context, job)):
            continue
        try:
            yield from load_jobs(context, [job])
        except MeshError as error:
            error.message += f" (jobs removed before that: {len(begun):,})"
            raise
        if not _refusal(context, job, force=False):
            begun.append((yield from _forget(context, job)))
            yield PAUSE
    return (yield from _confirmed(context, begun))


def _forget(context: RequestContext, job: JobId, folder: str = "") -> Procedure[_Removal]:
    rows = context.node.scheduler.removals.results(job)
    sizes = {cid: context.node.blobs.pins.sizes.get(cid, 0) for row in rows for cid in row.cids}
    deleted = DeletedJob(job, _name(context, job), len(rows), sum(sizes.values()))
    has_departed = any(map(context.node.scheduler.catalogue.has_departed, attempt_ids(job)))
    if has_departed or context.node.recovery.may_have_unknown_guardians(job):
        deleted = replace(deleted, record_may_remain=True)
    yield BEFORE_CHANGE
    yield JobForgotten(
        job, everywhere=True, user=context.caller.user, outputs=bool(folder) or UNSET
    )
    return _Removal(deleted, {row.scheduler for row in rows})


def _confirmed(
    context: RequestContext, begun: list[_Removal], folder: str = ""
) -> Procedure[JobsDeleted]:
    """Wait briefly for the other nodes to confirm removals, and report those that have not."""
    removals = context.node.scheduler.removals
    unconfirmed = list(begun)

    def is_confirmed() -> bool:
        while unconfirmed and not _is_pending(context, unconfirmed[-1]):
            unconfirmed.pop()
        return not unconfirmed and not removals.awaited(OutputsIn(folder))

    def with_pending(deleted: DeletedJob) -> DeletedJob:
        pending = {*removals.awaited(deleted.job), *removals.awaited(OutputsIn(folder))}
        return replace(deleted, pending=tuple(sorted(pending)))

    yield WaitUntil(is_confirmed, CONFIRMATION_S)
    return JobsDeleted(tuple(with_pending(each.deleted) for each in begun))


def _is_pending(context: RequestContext, removal: _Removal) -> bool:
    scheduler = context.node.scheduler
    job = removal.deleted.job
    is_here = scheduler.sink.rows_of(job, removal.homes) or scheduler.removals.is_in_charge(job)
    return bool(is_here or scheduler.removals.awaited(job))


def _refusal(context: RequestContext, job: JobId, *, force: bool) -> MeshError | None:
    scheduler = context.node.scheduler
    removals = scheduler.removals
    view = scheduler.catalogue.latest_attempt(job)
    name = _name(context, job)
    if scheduler.sink.is_managed(job) or scheduler.catalogue.is_turn(job):
        message = f"{name} is part of a service or of another job, which deletes it in time"
        return MeshError("job-in-use", message)
    error = view and operator_refusal(context, view, "remove")
    if error and not removals.results(job):
        return error
    if view and view.row.status is JobStatus.RUNNING:
        message = f"{name} is still running; wait for it, or run `meshd job cancel {name}`"
        return MeshError("still-running", message)
    if view and not (removals.is_in_charge(job) or removals.results(job)):
        fallback = "leave this record, which is evicted when newer jobs need its room"
        if view.row.spec.publish:
            fallback += f". There, `meshd job rm {job} --outputs --force` deletes its outputs"
        return referral(context, view, "remove", fallback)
    if not force and (nodes := context.node.recovery.may_be_running_at(job)):
        names = ", ".join(sorted(map(context.names.name_of, nodes)))
        message = f"this node was restored, and {name} or a retry may still be running on {names}"
        advice = "try again once its end is known here, or give --force to delete all its attempts"
        return MeshError("still-running", f"{message}; {advice}")
    if not force and removals.may_be_running(job, context.clock.now()):
        message = f"{name} may still be running, since only some of its results are here"
        advice = f"remove it on {_latest_home(context, job)}, or give --force to delete them"
        return MeshError("still-running", f"{message}; {advice}")
    return awaited_refusal(context, job)


def _latest_home(context: RequestContext, job: JobId) -> str:
    """Name the node to ask about a job whose latest attempt has only its results here."""
    rows = context.node.scheduler.sink.rows_of(job)
    if not rows or rows[-1].scheduler == context.me:
        return "the node that leads it"
    return context.names.name_of(rows[-1].scheduler)


def _name(context: RequestContext, job: JobId) -> str:
    view = context.node.scheduler.catalogue.latest_attempt(job)
    return given_id(view) if view else untagged(job)
