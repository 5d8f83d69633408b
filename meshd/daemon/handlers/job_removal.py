"""API handlers that delete ended jobs and their results."""

from __future__ import annotations

from msgspec import UNSET

from meshd.core import JobForgotten
from meshd.daemon.access.decision import current_principal, is_visible
from meshd.daemon.accounting import current_submitter
from meshd.daemon.api.schema.jobs import RemovedJob, RemoveJobRequest
from meshd.daemon.context import DaemonContext
from meshd.daemon.handlers.job_following import awaited_refusal, readers_refusal
from meshd.daemon.handlers.job_inspection import inspect_job, referral
from meshd.daemon.handlers.job_lookup import find_results, user_of_job
from meshd.daemon.handlers.job_outputs import refresh_lists
from meshd.daemon.handlers.job_ownership import operator_refusal
from meshd.daemon.handlers.job_references import check_whole_id
from meshd.scheduler.jobs.attempts import first_id, output_folder
from meshd.scheduler.jobs.identity import given_id
from meshd.scheduler.jobs.job_ids import parse_id, untagged
from meshd.scheduler.jobs.removals import OutputsIn
from meshd.scheduler.jobs.states import JobStatus, ResultRow
from protocols.errors import MeshError
from protocols.types import JobId, NodeId

CONFIRMATION_S = 2.0
"""Time for which a removal waits for the other nodes to confirm it, before it is answered."""


class JobRemovalApi:
    """The handlers that remove one ended job, or all of them."""

    def __init__(self, context: DaemonContext) -> None:
        self._context = context
        self._scheduler = context.node.scheduler

    async def remove(self, job: str, request: RemoveJobRequest) -> RemovedJob:
        """Delete an ended job with all its attempts and results, also on its guardians and sink.

        On a sink that neither accepted nor leads the job, only the results there are deleted.

        Raises:
            MeshError: "still-running" if the job is not known to have ended, "job-in-use" if it
                belongs to a service or a standing job, or "not-leading" if another node must
                remove it. The code is "other-operator" if the job is not this operator's.
        """
        await self._context.driver.wait_for_submissions()  # One of them may need this job.
        # Without a job's record, its user is unknown.
        is_owner = current_principal.get().is_owner
        if request.outputs and is_owner and self._scheduler.removals.unrecorded_outputs(JobId(job)):
            return await self._remove_unrecorded(JobId(job), force=request.force)
        identity, view = find_results(self._context, job)
        if request.outputs and view:
            check_whole_id(job, view)
        error = self._refusal(identity, force=request.force)
        if view and error and error.code == "not-leading":
            await inspect_job(self._context, view)  # The node in charge may have lost the job.
            error = self._refusal(identity, force=request.force)
        if error:
            raise error
        if request.outputs:
            return await self._remove_with_outputs(identity, force=request.force)
        return (await self._remove([identity], force=request.force))[0]

    async def _remove_with_outputs(self, job: JobId, *, force: bool) -> RemovedJob:
        """Remove a job, and have all of this operator's holders remove its published outputs."""
        context = self._context
        removals = self._scheduler.removals
        view = self._scheduler.latest_attempt(job)
        if view is None or not removals.is_in_charge(job):
            message = f"this node neither accepted nor leads {self._name(job)}"
            raise MeshError(
                "not-leading", f"{message}; remove its outputs on {self._latest_home(job)}"
            )
        if folder := output_folder(view.job, view.row):
            await inspect_job(context, view)
        return await self._remove_from(removals.output_holders(job), job, folder, force=force)

    async def _remove_unrecorded(self, job: JobId, *, force: bool) -> RemovedJob:
        """Remove the listed outputs of a job whose record is gone, or has never been here."""
        if not force:
            message = f"this node has no record of {job}, and cannot tell whether it has ended"
            advice = "remove it on the node that has its record, or give --force if none has"
            raise MeshError("not-leading", f"{message}; {advice}")
        await refresh_lists(self._context)
        folders = self._scheduler.removals.unrecorded_outputs(job)
        holders = {node for nodes in folders.values() for node in nodes}
        return await self._remove_from(holders, job, min(folders, default=""), force=force)

    async def _remove_from(
        self, holders: set[NodeId], job: JobId, folder: str, *, force: bool
    ) -> RemovedJob:
        """Remove a job and the outputs in its folder, unless a running job reads them."""
        context = self._context
        await context.driver.wait_for_submissions()
        if error := self._refusal(job, force=force):  # It may have been retried meanwhile.
            raise error
        if error := readers_refusal(context, job):
            raise error
        strangers = {n for n in holders if self._scheduler.ownership.is_stranger(n, context.me)}
        (answer,) = await self._remove([job], force=force, folder=folder)
        answer.output_holders = sorted(map(context.names.name_of, holders - strangers))
        answer.outputs_kept_by = sorted(map(context.names.name_of, strangers))
        return answer

    async def remove_ended(self) -> list[RemovedJob]:
        """Delete all ended jobs that this node accepted or leads, and all ended jobs' results here.

        The jobs of services and of standing jobs are left alone, and so are other users' jobs if
        the caller has only the permission `work`.
        """
        scheduler = self._scheduler
        jobs = set()
        for name in sorted({*scheduler.names(), *scheduler.sink.by_job}):
            if not scheduler.sink.is_managed(name):
                view = scheduler.find(name)
                jobs.add(first_id(view) if view else parse_id(name).first)
        covered = (job for job in jobs if is_visible(user_of_job(self._context, job)))
        return await self._remove(sorted(covered), force=False)

    def _refusal(self, job: JobId, *, force: bool) -> MeshError | None:
        scheduler = self._scheduler
        removals = scheduler.removals
        view = scheduler.latest_attempt(job)
        name = self._name(job)
        if scheduler.sink.is_managed(job) or job in scheduler.coordinator.store.service_turns:
            message = f"{name} is part of a service or of another job, which deletes it in time"
            return MeshError("job-in-use", message)
        error = view and operator_refusal(self._context, view, "remove")
        if error and not removals.results(job):
            return error
        if view and view.row.status is JobStatus.RUNNING:
            message = f"{name} is still running; wait for it, or run `meshd job cancel {name}`"
            return MeshError("still-running", message)
        if view and not (removals.is_in_charge(job) or removals.results(job)):
            fallback = "leave this record, which is evicted when newer jobs need its room"
            if view.row.spec.publish:
                fallback += f". There, `meshd job rm {job} --outputs --force` deletes its outputs"
            return referral(self._context, view, "remove", fallback)
        if not force and removals.may_be_running(job, self._context.clock.now()):
            message = f"{name} may still be running, since only some of its results are here"
            advice = f"remove it on {self._latest_home(job)}, or give --force to delete them"
            return MeshError("still-running", f"{message}; {advice}")
        return awaited_refusal(self._context, job)

    def _latest_home(self, job: JobId) -> str:
        """Name the node to ask about a job whose latest attempt has only its results here."""
        rows = self._scheduler.sink.rows_of(job)
        if not rows or rows[-1].scheduler == self._context.me:
            return "the node that leads it"
        return self._context.names.name_of(rows[-1].scheduler)

    def _name(self, job: JobId) -> str:
        view = self._scheduler.latest_attempt(job)
        return given_id(view) if view else untagged(job)

    async def _remove(
        self, jobs: list[JobId], *, force: bool, folder: str = ""
    ) -> list[RemovedJob]:
        driver = self._context.driver
        removals = self._scheduler.removals
        removed: dict[JobId, RemovedJob] = {}
        results: dict[JobId, list[ResultRow]] = {}
        for job in jobs:
            await driver.wait_for_submissions()
            if self._refusal(job, force=force):  # Any job may have been retried meanwhile.
                continue
            rows = results[job] = removals.results(job)
            sizes = {cid: self._context.blobs.size(cid) or 0 for row in rows for cid in row.cids}
            removed[job] = RemovedJob(self._name(job), len(rows), sum(sizes.values()), [])
            await driver.submit(
                JobForgotten(
                    job,
                    everywhere=True,
                    user=current_submitter.get().user,
                    outputs=bool(folder) or UNSET,
                )
            )
        await driver.wait_until(
            lambda: (
                not any(map(self._is_pending, results, results.values()))
                and not removals.awaited(OutputsIn(folder))
            ),
            CONFIRMATION_S,
        )
        for job, answer in removed.items():
            pending = {*removals.awaited(job), *removals.awaited(OutputsIn(folder))}
            answer.pending = sorted(map(self._context.names.name_of, pending))
        return list(removed.values())

    def _is_pending(self, job: JobId, results: list[ResultRow]) -> bool:
        """Return whether a removal, which is to delete these results here, is still under way."""
        scheduler = self._scheduler
        homes = {row.scheduler for row in results}
        is_here = scheduler.sink.rows_of(job, homes) or scheduler.removals.is_in_charge(job)
        return bool(is_here or scheduler.removals.awaited(job))
