"""Checks whether a job can be retried, and starts its next attempt."""

from __future__ import annotations

import msgspec

from meshd.core import JobRetried
from meshd.daemon.context import DaemonContext
from meshd.daemon.handlers.job_acceptance import (
    ANSWER_S,
    accept,
    durability_warnings,
)
from meshd.daemon.handlers.job_admission import (
    check_candidates,
    reclaim_blobs,
)
from meshd.daemon.handlers.job_following import check_predecessor
from meshd.daemon.handlers.job_lookup import find_job
from meshd.daemon.handlers.job_ownership import operator_refusal
from meshd.daemon.handlers.job_start import check_retry_start
from meshd.scheduler.jobs.attempts import (
    ATTEMPTS_MAX,
    RETRYABLE,
    first_id,
    next_attempt_id,
)
from meshd.scheduler.jobs.identity import given_id, is_void
from meshd.scheduler.jobs.states import (
    JobStatus,
    JobView,
)
from protocols.errors import InputError, MeshError


async def retry_job(context: DaemonContext, job: str) -> tuple[JobView, list[str]]:
    """Start the next attempt at a job, and return it with warnings. See `JobsApi.retry`."""
    scheduler = context.node.scheduler
    view = await _find_after_inquiry(context, job)
    name = given_id(view)
    if error := operator_refusal(context, view, "retry"):
        raise error
    spec = view.row.spec
    attempt = next_attempt_id(view)
    is_spoilt = view.row.status is JobStatus.COMPLETED and view.sink == context.me
    is_spoilt = is_spoilt and bool(scheduler.sink.damaged_shards(first_id(view)))
    if view.row.status not in RETRYABLE and not view.row.is_restored and not is_spoilt:
        message = f"{name} is {view.row.status}; only a failed or cancelled job can be retried"
        raise MeshError("not-retryable", message)
    if is_void(view):
        raise MeshError("not-retryable", f"{name} was never accepted; submit it again")
    if attempt is None:
        raise MeshError("not-retryable", f"{name} has had {ATTEMPTS_MAX} attempts; submit anew")
    home = view.row.home or context.me
    if home != context.me and scheduler.coordinator.find(view.job) is None:
        nodes = dict.fromkeys((home, *scheduler.replicator.members_of(view.job)[:1]))
        entitled = (node for node in nodes if scheduler.has_say(node, view.job))
        places = " or ".join(map(context.names.name_of, entitled))
        raise MeshError("not-leading", f"this node only guards {name}; retry it on {places}")
    check_predecessor(context, view)
    check_candidates(context, spec)
    waits = await check_retry_start(context, view)
    if find_job(context, first_id(view)).job != view.job:
        raise MeshError("not-retryable", f"another request has just retried {name}")
    context.check_store(len(msgspec.msgpack.encode(spec)))
    if not all(map(context.blobs.has, spec.cids)):
        message = f"the files of {name} are no longer stored; submit it again with its id"
        raise InputError("blob-missing", f"{message}, and then retry it")
    reclaim_blobs(context, spec.cids)
    await accept(context, attempt, name, JobRetried(view.job))
    view = find_job(context, attempt)
    waits += durability_warnings(view, scheduler.replicator.durability(attempt, spec))
    return view, waits


async def _find_after_inquiry(context: DaemonContext, job: str) -> JobView:
    """Find a job, once a restored node has given the others some time to report on it."""
    scheduler = context.node.scheduler
    first = first_id(find_job(context, job))
    if scheduler.is_inquiring(first):
        await context.driver.wait_until(lambda: not scheduler.is_inquiring(first), ANSWER_S)
    return find_job(context, job)
