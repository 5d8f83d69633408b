"""Waits for the node to accept a job, and tells the submitter what the acceptance is worth."""

from msgspec.structs import replace

from meshd.base.names import some_names
from meshd.core import JobRetried, JobSubmitted, ReportJob
from meshd.node.requests.context import RequestContext
from meshd.node.requests.job_admission import needs_one_accelerator
from meshd.node.requests.job_operator import ALLOW_ANY
from meshd.node.requests.procedure import BEFORE_CHANGE, Procedure, WaitForAcceptance, WaitUntil
from meshd.scheduler.jobs.following import submitted_spec
from meshd.scheduler.jobs.guardian.acceptance import Durability
from meshd.scheduler.jobs.identity import JOB_EXISTS, WITHDRAWN, given_id, is_void
from meshd.scheduler.jobs.states import JobStatus, JobView
from meshd.scheduler.placement.constraints import key_refusal
from meshd.scheduler.placement.job_keys import needed_features
from protocols.errors import MeshError
from protocols.faults import keyed
from protocols.jobspec import JobSpec
from protocols.reservations import without_reservations
from protocols.types import JobId

ANSWER_S = 10.0
"""Timeout for the node to accept a submitted job, or to commit a cancellation or a withdrawal."""


def accept(
    context: RequestContext,
    job: JobId,
    shown: str,
    event: JobSubmitted | JobRetried,
    strict_s: float | None = None,
) -> Procedure[None]:
    """Perform an event that starts `job`, and wait until the node has accepted the job.

    Args:
        shown: The job's id, as the submitter knows it.
        strict_s: The timeout of a strict submission, or None for an ordinary one.

    Raises:
        MeshError: The code with which the node refused the job. Without any answer it is
            "time-out", or "outcome-unknown" for a strict submission.
    """
    yield BEFORE_CHANGE
    yield event
    report: ReportJob | None = yield WaitForAcceptance(job, ANSWER_S + (strict_s or 0))
    if report is None and strict_s is not None:
        raise _outcome_unknown(shown)
    if report is None:
        raise MeshError("time-out", f"the job was not accepted within {ANSWER_S:g} s")
    if report.what == "refused":
        raise MeshError(report.code, _refusal(context, job, shown, report.code))


def _refusal(context: RequestContext, job: JobId, shown: str, code: str) -> str:
    """Explain why the node has refused a job."""
    if code == JOB_EXISTS and context.node.scheduler.catalogue.has_departed(JobId(shown)):
        moved = f"{shown} was submitted here before, and other nodes have taken it over"
        return (
            f"{moved}; ask them with `meshd job show {shown}`, or choose another id to run it anew"
        )
    if code == JOB_EXISTS:
        return f"another job has the id {shown}; choose another id"
    durability = context.node.scheduler.catalogue.durability(job)
    if code != WITHDRAWN or durability is None:
        return f"the job was refused: {code}"
    view = context.node.scheduler.catalogue.find(job)
    among = " among the nodes of its operator" if view and view.row.spec.placement.operator else ""
    upgrade = (
        "".join(f"; {each}" for each in guardian_warnings(context, view.row.spec)) if view else ""
    )
    return (
        f"{shown} was withdrawn before any shard ran, because it did not reach enough of its "
        f"{durability.wanted} guardians{among} in time; see `meshd nodes`, and submit it again"
        f"{upgrade}"
    )


def guardian_warnings(context: RequestContext, spec: JobSpec) -> list[str]:
    """Name the nodes whose release keeps them from guarding a job that has too few guardians."""
    directory = context.node.cluster.directory
    keys = ", ".join(needed_features(spec).values())
    old = [node for node in directory.members if key_refusal(directory, node, spec)] if keys else []
    if not old:
        return []
    names = some_names(sorted(map(context.names.name_of, old)))
    return [
        f"{names} cannot guard a job with {keys}, which needs a later release; upgrade meshd there"
    ]


def _outcome_unknown(shown: str) -> MeshError:
    return MeshError(
        "outcome-unknown",
        f"{shown} has not reached its guardians, but no withdrawal is confirmed either, "
        f"so it may still run; submitting the same job here again with the id {shown} is safe",
    )


def await_decision(context: RequestContext, job: JobId, strict_s: float | None) -> Procedure[None]:
    """Wait until the earlier submissions with an id are accepted or refused.

    Raises:
        MeshError: "outcome-unknown" if a strict one is still undecided after the timeout.
    """
    catalogue = context.node.scheduler.catalogue

    def is_undecided() -> bool:
        return any(map(catalogue.is_undecided, (job, *catalogue.led_identities(job))))

    def is_answered() -> bool:
        names = (job, *catalogue.led_identities(job))
        return not (any(map(context.node.requests.awaits, names)) or is_undecided())

    yield WaitUntil(is_answered, ANSWER_S + (strict_s or 0))
    if is_undecided():
        raise _outcome_unknown(job)


def earlier_submission(context: RequestContext, job: JobId, spec: JobSpec) -> JobView | None:
    """Return the job that a submission repeats, or None if its id is free.

    Raises:
        MeshError: "job-exists" if a different job has the id.
    """
    scheduler = context.node.scheduler
    known = [view for view in scheduler.catalogue.named(job) if not is_void(view)]
    for view in (each for each in known if context.caller.sees(each.row.user)):
        chosen = view.row.spec.accelerator if needs_one_accelerator(spec) else spec.accelerator
        again = replace(spec, accelerator=chosen)
        # Release 0.4.0 stored the same job without its reservations.
        stored = without_reservations(submitted_spec(view.row))
        again = without_reservations(again)
        if stored == again:
            return view
        if stored == replace(again, placement=replace(again.placement, operator="")):
            message = f"the job with the id {job} may run on the nodes of any operator"
            advice = keyed(t"{ALLOW_ANY} to repeat it, or choose another id")
            raise MeshError(JOB_EXISTS, keyed(t"{message}; {advice}"))
    if known:
        raise MeshError(JOB_EXISTS, f"a different job has the id {job}; choose another id")
    if context.me in scheduler.sink.origins(job).values() and not scheduler.catalogue.named(job):
        message = f"the results of an earlier job {job} are still here, but not its record"
        raise MeshError(JOB_EXISTS, f"{message}; choose another id, or run `meshd job rm {job}`")
    return None


def await_durable(context: RequestContext, view: JobView, within_s: float) -> Procedure[None]:
    """Wait until a job that was submitted before is durable, or has ended.

    Raises:
        MeshError: "not-durable" after `within_s`. The job is not withdrawn, because its first
            submitter may rely on it. The code is "withdrawn" if that submitter withdraws it.
    """
    catalogue = context.node.scheduler.catalogue

    def is_over() -> bool:
        durability = catalogue.durability(view.job)
        known = catalogue.led.get(view.job) or catalogue.find(view.job)
        if durability is None or known is None:
            return False
        return durability.is_safe or known.row.status is not JobStatus.RUNNING

    if not (yield WaitUntil(is_over, within_s)):
        message = f"{given_id(view)} was submitted before and keeps running, but too few guardians"
        raise MeshError("not-durable", f"{message} hold it; see `meshd nodes`")
    if (ended := catalogue.find(view.job)) and is_void(ended):
        raise MeshError(WITHDRAWN, _refusal(context, view.job, given_id(view), WITHDRAWN))


def durability_warnings(view: JobView, durability: Durability) -> list[str]:
    """Return a warning if a running job would not survive the loss of a minority of guardians."""
    if durability.is_safe or view.row.status is not JobStatus.RUNNING:
        return []
    disks = "1 disk" if durability.disks == 1 else f"{durability.disks} disks"
    held = f"{given_id(view)} is on {disks}, but should have {durability.wanted} guardians"
    if durability.disks >= durability.wanted:
        held = f"{given_id(view)} is on {disks}, but its set of guardians is not confirmed yet"
        risk = "until it is, the job may not survive the loss of one node"
    elif durability.wanted == 2:
        risk = "it is lost if this node is, because a third node is needed to replicate it"
    elif durability.has_majority:
        risk = "until the others confirm that they have it, it may be lost with one node"
    elif view.row.spec.placement.operator:
        risk = "it may be lost until more nodes of its placement.operator can be reached"
    else:
        risk = "it may be lost until more nodes that can guard it are within reach"
    advice = "use --strict to refuse that risk, or guardians = 1 in the job to accept it"
    return [f"{held}: {risk}; {advice}"]
