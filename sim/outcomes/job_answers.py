"""Enters a job's submission, and the node's answer to it, in the job's log under any driver."""

from collections.abc import Callable

import msgspec

from meshd.core.answers import RequestRefusal
from meshd.core.job_requests import JobAdmitted, JobRetry, JobSubmission
from meshd.core.requests import UserRequest
from meshd.node.requests.context import RequestContext
from meshd.node.requests.job_admission import decode_spec
from meshd.orbits.sky import Sky
from meshd.queries.job_start import predict_start
from protocols.errors import InputError
from protocols.jobspec import JobSpec
from protocols.types import SECOND, Duration, Instant, JobId
from sim.engine.requests import UNDECIDED_CODES, Answer, ClientRequest, RequestWatcher
from sim.outcomes.recorder import JobLog, OutcomeRecorder
from sim.scenario.published_inputs import PatternInputs


class StartWatcher(RequestWatcher):
    """Records the answers to a request that starts an attempt at a job.

    Args:
        log: The log of that attempt. It need not be in the recorder if it may never start.
    """

    def __init__(self, recorder: OutcomeRecorder, log: JobLog, now: Callable[[], Instant]) -> None:
        self._recorder = recorder
        self._log = log
        self._now = now

    def on_repeat(self, refusal: RequestRefusal) -> None:
        self._log.is_repeated = True
        self._log.warnings = (f"the request is being repeated: {refusal.message}",)

    def on_answer(self, answer: Answer) -> None:
        log = self._log
        log.is_repeated = False
        if isinstance(answer, RequestRefusal):
            log.refusal = log.refusal or (self._now(), answer.code)
            log.warnings = (answer.message,)
            if answer.code not in UNDECIDED_CODES:
                self._recorder.count_miss(log)
            return
        assert isinstance(answer, JobAdmitted)
        started = self._recorder.jobs.get(self._recorder.job_key(answer.job, log.node), log)
        if answer.existing and started is not log:
            log.original = started
        else:
            started.warnings = answer.warnings


def submission_of(
    log: JobLog,
    node: str,
    spec: JobSpec,
    *,
    id: str = "",
    strict_ns: Duration = 0,
    user: str = "",
    inputs: PatternInputs | None = None,
) -> ClientRequest:
    """Note a job's deadline in its log, and return the request that submits it.

    The keywords are as in `World.submit`.
    """
    if not spec.outputs_of:  # The deadline of a job that follows another begins later.
        log.deadline = log.at + round(spec.deadline_s * SECOND)
    labels = inputs.labels if inputs else ()
    body = JobSubmission(
        job=id or log.job,
        spec=msgspec.msgpack.encode(spec),
        is_named=bool(id),
        input_names=labels + ("",) * (len(spec.shards) - len(labels)) if labels else (),
        strict_s=strict_ns / SECOND or None,
        warnings=inputs.warnings if inputs else (),
        identity=log.job if id else None,
    )
    subject = f"`submit` of {body.job}"
    earlier = (spec.reuse or "", spec.outputs_of.job if spec.outputs_of else "")
    needs = tuple(filter(None, earlier))
    return ClientRequest(node, body, subject, user, round(spec.deadline_s * SECOND), log.job, needs)


def with_prediction(body: UserRequest, context: RequestContext, sky: Sky | None) -> UserRequest:
    """Return a submission or a retry with the prediction of its start, and any other unchanged."""
    scheduler = context.node.scheduler
    if isinstance(body, JobSubmission):
        try:
            spec = decode_spec(body.spec)
        except InputError:
            return body  # The node refuses it.
        prediction = predict_start(context, sky, spec)
    elif isinstance(body, JobRetry) and (
        view := scheduler.catalogue.latest_attempt(JobId(body.job))
    ):
        prediction = predict_start(context, sky, view.row.spec, view)
    else:
        return body
    return msgspec.structs.replace(body, prediction=prediction)
