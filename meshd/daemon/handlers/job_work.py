"""Describes the work that the submission or the retry of a job would start."""

from meshd.daemon.access.work import RequestedWork, unfinished_slots
from meshd.daemon.api.schema.jobs import SubmitJobRequest
from meshd.daemon.context import DaemonContext
from meshd.daemon.handlers.job_admission import read_spec
from meshd.node.requests.job_lookup import find_job
from meshd.scheduler.jobs.attempts import first_id
from meshd.scheduler.jobs.states import JobStatus


class JobWork:
    """Reads the requests of `JobsApi` for the guard, which applies a token's bounds to them."""

    def __init__(self, context: DaemonContext) -> None:
        self._context = context

    def submitted(self, request: SubmitJobRequest) -> RequestedWork:
        return RequestedWork.from_spec(
            request.id or "", read_spec(self._context, request.spec, request.id)
        )

    def retried(self, job: str) -> RequestedWork:
        """Describe a retry. With stages or damaged results, any shard may have to run again."""
        view = find_job(self._context, job)
        spec = view.row.spec
        is_whole = view.row.status is JobStatus.COMPLETED or any(each.takes for each in spec.shards)
        slots = None if is_whole else unfinished_slots(view)
        return RequestedWork.from_spec(first_id(view), spec, slots)
