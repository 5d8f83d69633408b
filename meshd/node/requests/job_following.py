"""Checks the requests about jobs that follow others, and explains why such a job has failed."""

from collections.abc import Iterator

from msgspec.structs import replace

from meshd.cluster.directory import Directory
from meshd.core.storage import DAMAGED
from meshd.node.requests.context import RequestContext
from meshd.node.requests.job_lookup import find_job, visible_id
from meshd.node.requests.job_ownership import operator_refusal
from meshd.node.requests.job_references import check_whole_id, removed_reference
from meshd.scheduler.jobs import following
from meshd.scheduler.jobs.attempts import RETRYABLE, first_id
from meshd.scheduler.jobs.coordinator.held_inputs import HOLDER_GONE
from meshd.scheduler.jobs.coordinator.stages import INPUT_ERRORS
from meshd.scheduler.jobs.identity import given_id, is_void
from meshd.scheduler.jobs.outputs.predecessors import waiting_followers
from meshd.scheduler.jobs.states import JobStatus, JobView, Phase
from protocols.bounds import INPUTS_MAX, SHARDS_MAX
from protocols.errors import InputError, MeshError, NotFound
from protocols.jobspec import JobSpec
from protocols.types import JobId

_REMEDY = "run `meshd job retry {first}`, and then `meshd job retry {job}`"
"""The advice for a job whose predecessor has to run again."""

_FAILURES = {
    following.PREDECESSOR_FAILED: f"it follows {{first}}, which failed; {_REMEDY}",
    following.PREDECESSOR_CANCELLED: f"it follows {{first}}, which was cancelled; {_REMEDY}",
    following.LISTING_LOST: f"the sink of {{first}} has lost the list of its outputs; {_REMEDY}",
    following.NO_OUTPUTS: "{first} has published no file{matching}; see `meshd job result {first}`",
    following.TOO_MANY_OUTPUTS: (
        f"{{first}} has too many outputs: a job has at most {SHARDS_MAX:,} runs, whose description "
        f"must fit its guardians' messages, and a shard takes at most {INPUTS_MAX:,} outputs; "
        "narrow them with a pattern in --published"
    ),
    following.OUTPUTS_CHANGED: (
        "{first} has made other outputs than those with which {job} began; submit a new job"
    ),
    "deadline": (
        "the end of {first}, or the list of its outputs, did not arrive in time; see "
        "`meshd job show {first}`, and then run `meshd job retry {job}`"
    ),
}
"""The message for each code with which a job can fail before it has its inputs."""


def with_predecessor(context: RequestContext, spec: JobSpec, job: str | None = None) -> JobSpec:
    """Return a job with the identity of the job that it follows, if it follows one.

    Args:
        job: The id that the submission gives to the following job, if any.

    Raises:
        NotFound: "unknown-job" if this node does not know that job.
        InputError: "bad-job" if that job publishes nothing, or "ambiguous-job".
        MeshError: "capability-refused" if it is another user's, or "other-operator".
    """
    if not spec.outputs_of:
        return spec
    if context.caller.is_client:
        raise MeshError(
            "capability-refused", "a libp2p client cannot use 'outputs_of'; use the control API"
        )
    if removed := removed_reference(context, job, spec.outputs_of.job):
        return replace(spec, outputs_of=replace(spec.outputs_of, job=removed))
    view = find_job(context, spec.outputs_of.job)
    name = given_id(view)
    if not context.caller.sees(view.row.user):
        raise MeshError(
            "capability-refused", f"{name} is another user's job; follow one of your own"
        )
    if error := operator_refusal(context, view, "follow"):
        raise error
    check_whole_id(spec.outputs_of.job, view)
    if is_void(view):
        raise NotFound("unknown-job", f"{name} was never accepted; submit it again")
    if not view.row.spec.publish:
        message = f"{name} publishes nothing, so no job can take its outputs"
        raise InputError("bad-job", f"{message}; submit it with --publish PREFIX")
    return replace(spec, outputs_of=replace(spec.outputs_of, job=first_id(view)))


def check_predecessor(context: RequestContext, view: JobView) -> None:
    """Raise "not-retryable" if the retry of a job would fail at once because of its predecessor."""
    source = view.row.spec.outputs_of
    if not (source and view.row.following):
        return
    first = context.node.scheduler.catalogue.latest_attempt(source.job)
    name = visible_id(context, source.job)
    follows = f"{given_id(view)} follows {name}"
    if first is None and not view.row.following.files:
        message = f"{follows}, which is not known here; retry it where that is, or submit both anew"
        raise MeshError("not-retryable", message)
    if first is not None and first.row.status in RETRYABLE:
        message = f"{follows}, which has not completed; run `meshd job retry {name}` first"
        raise MeshError("not-retryable", message)


def awaited_refusal(context: RequestContext, job: JobId) -> MeshError | None:
    """Return the error for the removal of a job whose outputs another awaits, or None."""
    view = next(waiting_followers(context.node.scheduler, job), None)
    if view is None:
        return None
    follower = given_id(view) if context.caller.sees(view.row.user) else "another user's job"
    message = f"{follower} waits for the outputs of {visible_id(context, job)}"
    return MeshError("job-in-use", f"{message}; wait until it has started, or cancel it")


def readers_refusal(context: RequestContext, job: JobId) -> MeshError | None:
    """Return the error for the removal of outputs that a running job takes as inputs, or None."""
    scheduler = context.node.scheduler
    names = sorted({*scheduler.catalogue.running, *scheduler.replicator.live})
    for other in filter(None, map(scheduler.catalogue.find, names)):
        if other.row.status is JobStatus.RUNNING and _takes_outputs_of(other, job):
            reader = (
                given_id(other) if context.caller.sees(other.row.user) else "another user's job"
            )
            message = f"{reader} is running on the outputs of {visible_id(context, job)}"
            return MeshError("job-in-use", f"{message}; wait until it has ended, or cancel it")
    return None


def _takes_outputs_of(view: JobView, job: JobId) -> bool:
    """Return whether a job follows `job`, or has a pattern that has matched outputs of it."""
    spec = view.row.spec
    if spec.outputs_of and spec.outputs_of.job == job:
        return True
    inputs = zip(spec.shards, view.row.input_names or (), strict=False)
    return any(shard.held_by and f"/{job}/shard-" in label for shard, label in inputs)


def diagnose_following(context: RequestContext, view: JobView) -> str:
    """Return why a job has failed for lack of its predecessor's outputs, or "" if it has not."""
    row = view.row
    source = row.spec.outputs_of
    if not source or row.status is not JobStatus.FAILED:
        return ""
    names = {"first": visible_id(context, source.job), "job": given_id(view)}
    if row.awaits_outputs:
        matching = f" that matches {source.pattern!r}" if source.pattern else ""
        return _FAILURES.get(row.code, "").format(**names, matching=matching)
    loss = next(_missing_outputs(view, context.node.cluster.directory), "")
    return loss and f"{loss}; {_REMEDY.format(**names)}"


def _missing_outputs(view: JobView, directory: Directory) -> Iterator[str]:
    """Describe each output of a predecessor whose absence may have ended a job."""
    if view.row.code not in ("deadline", HOLDER_GONE, DAMAGED, *INPUT_ERRORS):
        return
    for index, row in enumerate(view.rows[: view.size]):
        if row.phase in (Phase.FINISHED, Phase.DELIVERED):
            continue
        for cid, file in following.taken_outputs(view.row, index):
            node = directory.name_of(file.holder)
            if directory.is_gone(file.holder):
                absence = directory.describe_absence(file.holder)
                yield f"the output {file.name} is on {node}, which {absence}"
            elif row.code == "blob-missing" and cid in row.message:
                yield f"the output {file.name} is no longer on {node}"
