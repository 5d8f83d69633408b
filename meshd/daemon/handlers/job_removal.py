"""API handlers that delete ended jobs and their results."""

from meshd.core.job_requests import (
    JobDeletion,
    JobsDeleted,
)
from meshd.daemon.api.schema.jobs import RemovedJob, RemoveJobRequest
from meshd.daemon.context import DaemonContext


class JobRemovalApi:
    """The handlers that remove one ended job, or all of them."""

    def __init__(self, context: DaemonContext) -> None:
        self._context = context

    async def remove(self, job: str, request: RemoveJobRequest) -> RemovedJob:
        """Delete an ended job with all its attempts and results, also on its guardians and sink.

        On a sink that neither accepted nor leads the job, only the results there are deleted.

        Raises:
            MeshError: "still-running" if the job is not known to have ended, "job-in-use" if it
                belongs to a service or a standing job, or "not-leading" if another node must
                remove it. The code is "other-operator" if the job is not this operator's.
        """
        return (await self._ask(JobDeletion(job, request.outputs, request.force)))[0]

    async def remove_ended(self) -> list[RemovedJob]:
        """Delete all ended jobs that this node accepted or leads, and all ended jobs' results here.

        The jobs of services and of standing jobs are left alone, and so are other users' jobs if
        the caller has only the permission `work`.
        """
        return await self._ask(JobDeletion(None))

    async def _ask(self, request: JobDeletion) -> list[RemovedJob]:
        result = await self._context.ask(request, JobsDeleted, about=request.job)
        name_of = self._context.names.name_of
        return [
            RemovedJob(
                job=each.name,
                results=each.results,
                bytes=each.size_bytes,
                pending=sorted(map(name_of, each.pending)),
                output_holders=sorted(map(name_of, each.output_holders)),
                outputs_kept_by=sorted(map(name_of, each.outputs_kept_by)),
                record_may_remain=each.record_may_remain is True,
            )
            for each in result.jobs
        ]
