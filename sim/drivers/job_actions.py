"""The jobs that a simulated client remembers, and the requests that it makes about them."""

from typing import NamedTuple

from meshd.base.names import did_you_mean
from meshd.core.job_requests import JobCancellation, JobDeletion, JobRetry
from meshd.scheduler.jobs.attempts import attempt_ids
from protocols.errors import MeshError
from protocols.types import SECOND, Instant, JobId, NodeId
from sim.engine.requests import ClientRequest
from sim.outcomes.recorder import JobLog, OutcomeRecorder
from sim.scenario.actions import Cancel, Remove, Retry, Submit
from sim.scenario.errors import ScenarioError
from sim.scenario.lineage import Lineage, file_key


class JobFiles(NamedTuple):
    """The values from which a job's files are generated, at its submission and at a retry."""

    action: Submit
    number: int
    lineage: Lineage


class JobActions:
    """Turns the timeline's actions about jobs into requests, under any driver."""

    def __init__(self, recorder: OutcomeRecorder) -> None:
        self._recorder = recorder
        self.submitted: dict[JobId, JobFiles] = {}
        """The files of each job that an action has submitted, by its key in the recorder."""
        self._keys: dict[str, JobId] = {}
        """The key of the first job with each id or name."""

    def remember(self, key: JobId, files: JobFiles) -> None:
        """Note a submitted job, so that later actions can refer to it."""
        self.submitted.setdefault(key, files)
        for word in (files.action.name, files.action.id or key, key):
            self._keys.setdefault(word, key)

    def files_for(self, action: Submit) -> JobFiles:
        """Return the files of the job that is submitted next.

        Raises:
            ScenarioError: If the job reuses one that has not been submitted.
        """
        number = len(self._recorder.jobs)
        lineage = Lineage(file_key(action, number))
        if action.reuse:
            earlier = self.submitted[self.key_of(action.reuse)]
            identity = self.log_of(action.reuse).job
            lineage = earlier.lineage.continued(identity, action, lineage.first)
        return JobFiles(action, number, lineage)

    def record_unsent(self, action: Submit, node: NodeId, error: MeshError, now: Instant) -> JobId:
        """Record a job whose files could not be found or uploaded, and return its key."""
        key = self._recorder.next_job_id()
        log = JobLog(key, node, now, action.shards_in_all, action.name, sink=action.sink)
        log.refusal = (now, error.code)
        log.warnings = (error.message,)
        self._recorder.jobs[key] = log
        self._recorder.warn(f"`submit` of {key} at {action.source}: {error.code}: {error.message}")
        return key

    def request(self, action: Cancel | Retry | Remove, node: str = "") -> ClientRequest:
        """Return an action's request to the named node, which by default is the job's origin."""
        submit = self.submitted[self.key_of(action.job)].action
        job = self.log_of(action.job).job
        body: JobCancellation | JobRetry | JobDeletion
        match action:
            case Cancel():
                body = JobCancellation(job)
            case Retry():
                body = JobRetry(job)
            case Remove():
                body = JobDeletion(job, action.outputs)
        subject = f"`{action.__struct_config__.tag}` of {action.job}"
        patience_ns = round(submit.deadline_s * SECOND)
        return ClientRequest(
            node or submit.source, body, subject, patience_ns=patience_ns, needs=(job,)
        )

    def expect_attempt(self, action: Retry, now: Instant) -> tuple[str, JobLog]:
        """Prepare the recorder for the next attempt at a job, and return its key and its log.

        The key is "" unless the client has seen the job fail or be cancelled. The attempt then
        enters the run's outcome only if a node reports it.
        """
        recorder = self._recorder
        first = latest = self.log_of(action.job)
        attempts = list(attempt_ids(first.job))[1:]
        recorder.retried.update(dict.fromkeys(attempts, first))
        for attempt in attempts:
            key = recorder.job_key(attempt, first.node)
            if key in recorder.jobs and recorder.jobs[key].reports:
                latest = recorder.jobs[key]
                continue
            if latest.endings.keys() & {"failed", "cancelled"} and not latest.is_removed:
                recorder.jobs[key] = first.for_attempt(attempt, now)
                return key, recorder.jobs[key]
            break
        return "", first.for_attempt(attempts[-1], now)

    def log_of(self, job: str) -> JobLog:
        """Return the log of the job that `key_of` finds, or of the one that it has repeated."""
        log = self._recorder.jobs[self.key_of(job)]
        return log.original or log

    def key_of(self, job: str) -> JobId:
        """Return the recorder's key of the first job that has this id or name.

        Raises:
            ScenarioError: If no such job has been submitted yet.
        """
        keys = self._keys
        if job not in keys:
            hint = did_you_mean(job, list(keys))
            raise ScenarioError(f"no job with the id or name {job!r} has been submitted yet{hint}")
        return keys[job]
