"""Checks whether a job can be retried, and starts its next attempt."""

import msgspec

from meshd.core import JobRetried
from meshd.core.job_requests import (
    JobAdmitted,
    JobInspection,
    JobRetry,
)
from meshd.network.files.outputs import SOURCE_MARK
from meshd.node.requests.context import RequestContext
from meshd.node.requests.job_acceptance import (
    ANSWER_S,
    accept,
    durability_warnings,
)
from meshd.node.requests.job_admission import (
    check_candidates,
)
from meshd.node.requests.job_archive import load_job
from meshd.node.requests.job_following import check_predecessor
from meshd.node.requests.job_inspection import RESUBMIT, inspect_job, referral
from meshd.node.requests.job_lookup import find_job
from meshd.node.requests.job_ownership import operator_refusal
from meshd.node.requests.job_start import start_warnings
from meshd.node.requests.procedure import Procedure, WaitUntil
from meshd.scheduler.jobs.attempts import (
    ATTEMPTS_MAX,
    RETRYABLE,
    first_id,
    next_attempt_id,
)
from meshd.scheduler.jobs.identity import given_id, is_void
from meshd.scheduler.jobs.outputs.losses import JobLosses
from meshd.scheduler.jobs.states import (
    JobStatus,
    JobView,
)
from protocols.errors import InputError, MeshError


def retry_job(context: RequestContext, request: JobRetry) -> Procedure[JobAdmitted]:
    """Start the next attempt at a job, and answer once it is accepted."""
    yield from load_job(context, request.job)
    scheduler = context.node.scheduler
    pins = context.node.blobs.pins
    view = yield from _find_after_inquiry(context, request.job)
    name = given_id(view)
    if error := operator_refusal(context, view, "retry"):
        raise error
    spec = view.row.spec
    attempt = next_attempt_id(view)
    losses = yield from _losses_to_repair(context, view)
    if is_void(view):
        raise MeshError("not-retryable", f"{name} was never accepted; submit it again")
    if attempt is None:
        raise MeshError("not-retryable", f"{name} has had {ATTEMPTS_MAX} attempts; submit anew")
    detector = context.node.publications.losses
    if detector.is_only_guarded(view) and not detector.is_orphaned(view, context.clock.now()):
        raise referral(context, view, "retry", RESUBMIT)
    check_predecessor(context, view)
    _check_living_candidates(context, view)
    waits = start_warnings(context, spec, request.prediction)
    context.facts.check_store()
    if context.facts.missing_blobs or any(cid not in pins for cid in spec.cids):
        message = f"the files of {name} are no longer stored; submit it again with its id"
        raise InputError("blob-missing", f"{message}, and then retry it")
    yield from accept(context, attempt, name, JobRetried(view.job, losses.shards or msgspec.UNSET))
    waits += [*_describe(losses), *_describe_unheard(context, losses)]
    waits += [] if view.row.following else _describe_changed_inputs(context, view)
    view = find_job(context, attempt)
    waits += durability_warnings(view, scheduler.replicator.durability(attempt, spec))
    return JobAdmitted(view.job, warnings=tuple(waits))


def _losses_to_repair(context: RequestContext, view: JobView) -> Procedure[JobLosses]:
    """Return what a job has lost, or raise "not-retryable" if a retry has nothing to do."""
    status = view.row.status
    rule = "only a failed or cancelled job can be retried, or one that has lost results or outputs"
    message = f"{given_id(view)} is {status}; {rule}"
    is_unfinished = status in RETRYABLE or view.row.is_restored
    is_managed = context.node.scheduler.sink.is_managed(view.job)
    if not is_unfinished and (status is not JobStatus.COMPLETED or is_managed):
        raise MeshError("not-retryable", message)
    yield from inspect_job(context, JobInspection(view.job))
    if find_job(context, first_id(view)).job != view.job:
        raise MeshError("not-retryable", f"another request has just retried {given_id(view)}")
    losses = context.node.publications.losses.losses(view, context.clock.now())
    if not is_unfinished and not losses.shards:
        raise MeshError("not-retryable", "; ".join([message, *_describe_unheard(context, losses)]))
    return losses


def _describe(losses: JobLosses) -> list[str]:
    if not losses.shards:
        return []
    more = f" (and {len(losses.shards) - 1:,} more)" * (len(losses.shards) > 1)
    return [f"shard {losses.shards[0]}{more} runs again, because what it delivered is missing"]


def _describe_unheard(context: RequestContext, losses: JobLosses) -> list[str]:
    if not losses.unheard:
        return []
    node = losses.unheard[0]
    more = f" (and {len(losses.unheard) - 1:,} more)" * (len(losses.unheard) > 1)
    is_too_old = context.node.cluster.directory.is_too_old(node)
    advice = "upgrade it and retry" if is_too_old else "retry after its next contact"
    silence = f"{context.names.name_of(node)}{more} has not said what it still keeps"
    return [f"{silence}, so {advice} if something is missing there"]


def _describe_changed_inputs(context: RequestContext, view: JobView) -> list[str]:
    """Warn if a published input of a job now has other content, as far as this node knows."""
    census = context.node.publications.census
    for shard, label in zip(view.row.spec.shards, view.row.input_names or (), strict=False):
        if node := shard.held_by:
            files = context.node.files if node == context.me else census.files_of(node)
            file = files.get(label.partition(":")[2].partition(SOURCE_MARK)[0])
            if file is not None and file.cid != shard.input:
                advice = f"to use the new one, submit with --reuse {given_id(view)}"
                return [f"{label} has changed, but a retry uses the earlier content; {advice}"]
    return []


def _check_living_candidates(context: RequestContext, view: JobView) -> None:
    """Raise "no-candidates" unless a node that is not gone may run a job."""
    nodes = check_candidates(context, view.row.spec)
    is_lost = context.node.publications.absences.is_presumed_lost
    knows_all = not context.node.roll_calls or view.row.spec.placement.nodes
    if nodes and knows_all and all(is_lost(node, context.clock.now()) for node in nodes):
        example = context.names.name_of(nodes[0])
        absences = " or ".join(
            sorted({*map(context.node.cluster.directory.describe_absence, nodes)})
        )
        message = f"every node that may run {given_id(view)} {absences}, such as {example}"
        advice = "retry when one is back, or submit the job with another placement"
        raise MeshError("no-candidates", f"{message}; {advice}")


def _find_after_inquiry(context: RequestContext, job: str) -> Procedure[JobView]:
    """Find a job, once a restored node has given the others some time to report on it."""
    scheduler = context.node.scheduler
    first = first_id(find_job(context, job))
    yield WaitUntil(lambda: not scheduler.recovery.is_inquiring(first), ANSWER_S)
    return find_job(context, job)
