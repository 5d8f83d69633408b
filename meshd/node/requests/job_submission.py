"""Checks a submitted job, and starts it unless the submission repeats an earlier one."""

import math
import re

import msgspec
from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from meshd.core import JobSubmitted
from meshd.core.job_requests import (
    JobAdmitted,
    JobSubmission,
    WorkerSubmission,
)
from meshd.node.requests.context import RequestContext
from meshd.node.requests.job_acceptance import (
    accept,
    await_decision,
    await_durable,
    durability_warnings,
    earlier_submission,
    guardian_warnings,
)
from meshd.node.requests.job_admission import (
    absence_warnings,
    admit,
    check_blobs,
    check_candidates,
    common_accelerator,
    decode_spec,
    needs_one_accelerator,
    release_warnings,
    retirement_warnings,
)
from meshd.node.requests.job_archive import load_jobs
from meshd.node.requests.job_lookup import find_job, whole_id
from meshd.node.requests.job_start import start_warnings
from meshd.node.requests.job_waits import JobWaits
from meshd.node.requests.procedure import Procedure
from protocols.errors import InputError, MeshError
from protocols.jobspec import JobSpec, OutputsOf
from protocols.types import SECOND, JobId

_JOB_ID = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,39}", re.ASCII)
"""Pattern of a valid job id: 1 to 40 letters, digits, ".", "_" or "-", starting alphanumeric."""


def submit_job(context: RequestContext, request: JobSubmission) -> Procedure[JobAdmitted]:
    """Start a job and answer once it is accepted. Resubmitting it with its id is idempotent."""
    name = JobId(request.job) if request.is_named else None
    check_job_id(name)
    spec = decode_spec(request.spec)
    earlier = named_jobs(context, name, spec.reuse, spec.outputs_of)
    is_ready = False
    while not is_ready:  # A job may be archived while the decision is awaited.
        yield from load_jobs(context, earlier)
        if name:
            yield from await_decision(context, name, request.strict_s)
        is_ready = not context.node.scheduler.archive.lacks(earlier)
    spec = admit(context, spec, name)
    if len(request.input_names) not in (0, len(spec.shards)):
        raise InputError("bad-job", "input_names must have one name for each shard, or none")
    if name and (known := earlier_submission(context, name, spec)):
        if request.strict_s is not None:
            yield from await_durable(context, known, request.strict_s)
        return _admitted(context, known.job, [], existing=True)
    nodes = check_candidates(context, spec)
    waits = start_warnings(context, spec, request.prediction)
    waits += absence_warnings(context, spec, nodes)
    if needs_one_accelerator(spec):
        spec = replace(spec, accelerator=common_accelerator(context, spec, nodes))
    context.facts.check_store()
    # A blob may have been released since the host gathered its facts.
    check_blobs([cid for cid in dict.fromkeys(spec.cids) if cid not in context.node.blobs.pins])
    event = _submission(context, request, spec)
    yield from accept(context, event.job, request.job, event, request.strict_s)
    warnings = release_warnings(context, spec) + waits
    deadline = context.clock.now() + round(spec.deadline_s * SECOND)
    risk = "the job's results stay here, and without other guardians the job ends with it"
    warnings += retirement_warnings(context, risk, deadline)
    return _admitted(context, event.job, warnings, existing=False)


def submit_worker(context: RequestContext, request: WorkerSubmission) -> Procedure[JobAdmitted]:
    """Start the job of an executor's worker. It has one guardian, so it is decided at once."""
    context.facts.check_store()
    yield JobSubmitted(request.job, request.spec, user=context.caller.user or UNSET)
    if context.node.scheduler.coordinator.find(request.job) is None:
        raise MeshError("book-full", "the daemon has too many running jobs to add a worker")
    return JobAdmitted(request.job)


def named_jobs(
    context: RequestContext,
    job: str | None,
    reuse: str | UnsetType | None,
    outputs_of: OutputsOf | UnsetType | None,
) -> list[JobId]:
    """Return the whole ids of the jobs that a submission may repeat, reuses or follows."""
    earlier = (reuse, outputs_of.job if outputs_of else None)
    ids = [whole_id(context, name) for name in earlier if name]
    return [JobId(job), *ids] if job else ids


def check_job_id(name: str | None) -> None:
    """Raise "bad-job-id" if a user has chosen an invalid id."""
    if name is not None and not _JOB_ID.fullmatch(name):
        message = f"{name!r} is not a valid job id: use 1 to 40 letters, digits and . _ -"
        raise InputError("bad-job-id", message)


def _submission(context: RequestContext, request: JobSubmission, spec: JobSpec) -> JobSubmitted:
    """Return the event that starts a new job, with the job's identity."""
    node = context.node
    job = JobId(request.job)
    strict_ns = node.cluster.pace.stretch(math.ceil((request.strict_s or 0) * SECOND))
    identity = job
    if request.is_named:
        identity = request.identity or node.scheduler.identity_for(job, context.clock.now())
    return JobSubmitted(
        job=identity,
        spec=msgspec.msgpack.encode(spec),
        input_names=request.input_names or UNSET,
        given_id=job if request.is_named else UNSET,
        strict_ns=strict_ns or UNSET,
        user=context.caller.user or UNSET,
        warnings=request.warnings or UNSET,
    )


def _admitted(
    context: RequestContext, job: JobId, warnings: list[str], *, existing: bool
) -> JobAdmitted:
    """Return the result of a submission, with the warnings that the job's present state adds."""
    scheduler = context.node.scheduler
    view = scheduler.catalogue.latest_attempt(job) or find_job(context, job)
    wait = JobWaits(context).of(view.job)
    late = [f"the job {wait.message}"] if wait and wait.after_deadline else []
    risks = durability_warnings(view, scheduler.replicator.durability(view.job, view.row.spec))
    risks += guardian_warnings(context, view.row.spec) if risks else []
    return JobAdmitted(view.job, existing, warnings=(*warnings, *late, *risks))
