"""API handlers that delete ended jobs and their results."""

from __future__ import annotations

from meshd.core import JobForgotten
from meshd.daemon.api.schema.jobs import RemovedJob
from meshd.daemon.context import DaemonContext
from meshd.daemon.handlers.job_lookup import find_results
from meshd.scheduler.jobs.attempts import first_id
from meshd.scheduler.jobs.identity import given_id, untagged
from meshd.scheduler.jobs.states import JobStatus
from protocols.errors import MeshError
from protocols.types import JobId

CONFIRMATION_S = 2.0
"""Time for which a removal waits for the other nodes to confirm it, before it is answered."""


class JobRemovalApi:
    """The handlers that remove one ended job, or all of them."""

    def __init__(self, context: DaemonContext) -> None:
        self._context = context
        self._scheduler = context.node.scheduler

    async def remove(self, job: str) -> RemovedJob:
        """Delete an ended job with all its attempts and results, also on its guardians and sink.

        On a sink that neither accepted nor leads the job, only the results there are deleted.

        Raises:
            MeshError: "still-running" if the job has not ended, "job-in-use" if it belongs to a
                service or a standing job, or "not-leading" if another node must remove it.
        """
        identity = find_results(self._context, job)[0]
        if error := self._refusal(identity):
            raise error
        return (await self._remove([identity]))[0]

    async def remove_ended(self) -> list[RemovedJob]:
        """Delete all ended jobs that this node accepted or leads, and all ended jobs' results here.

        The jobs of services and of standing jobs are left alone.
        """
        scheduler = self._scheduler
        now = self._context.clock.now()
        jobs = set()
        for name in sorted({*scheduler.names(), *scheduler.sink.by_job}):
            view = scheduler.find(name)
            jobs.add(first_id(view) if view else JobId(name.partition("~")[0]))
        ended = (job for job in sorted(jobs) if scheduler.sink.has_ended(job, now))
        return await self._remove(list(ended))

    def _refusal(self, job: JobId) -> MeshError | None:
        scheduler = self._scheduler
        view = scheduler.latest_attempt(job)
        name = self._name(job)
        if scheduler.sink.is_managed(job) or job in scheduler.coordinator.store.service_turns:
            message = f"{name} is part of a service or of another job, which deletes it in time"
            return MeshError("job-in-use", message)
        is_arriving = any(awaited == job for awaited, _ in scheduler.sink.expected)
        if view.row.status is JobStatus.RUNNING if view else is_arriving:
            message = f"{name} is still running; wait for it, or run `meshd job cancel {name}`"
            return MeshError("still-running", message)
        if view and not (scheduler.removals.is_in_charge(job) or scheduler.sink.rows_of(job)):
            home = self._context.names.name_of(view.row.home or self._context.me)
            return MeshError("not-leading", f"this node only guards {name}; remove it on {home}")
        return None

    def _name(self, job: JobId) -> str:
        view = self._scheduler.latest_attempt(job)
        return given_id(view) if view else untagged(job)

    async def _remove(self, jobs: list[JobId]) -> list[RemovedJob]:
        driver = self._context.driver
        removals = self._scheduler.removals
        removed: dict[JobId, RemovedJob] = {}
        for job in jobs:
            if self._refusal(job) is not None:  # It is in use, or has been retried meanwhile.
                continue
            rows = self._scheduler.sink.rows_of(job)
            sizes = {cid: self._context.blobs.size(cid) or 0 for row in rows for cid in row.cids}
            removed[job] = RemovedJob(self._name(job), len(rows), sum(sizes.values()), [])
            await driver.submit(JobForgotten(job, everywhere=True))
        await driver.wait_until(lambda: not any(map(self._is_pending, removed)), CONFIRMATION_S)
        for job, answer in removed.items():
            answer.pending = sorted(map(self._context.names.name_of, removals.awaited(job)))
        return list(removed.values())

    def _is_pending(self, job: JobId) -> bool:
        scheduler = self._scheduler
        is_here = scheduler.sink.rows_of(job) or scheduler.removals.is_in_charge(job)
        return bool(is_here or scheduler.removals.awaited(job))
