"""The simulated client that submits, cancels, retries and removes jobs under `full` and `real`."""

from collections.abc import Callable, Coroutine
from typing import Any

from meshd.orbits.sky import parse_duration
from meshd.scheduler.jobs.identity import identity_of
from protocols.errors import MeshError
from protocols.jobspec import JobSpec
from protocols.types import JobId, NodeId
from sim.drivers.daemons.commands import DaemonGroup, UploadJob
from sim.drivers.daemons.daemon_requests import DaemonRequests
from sim.drivers.job_actions import JobActions, JobFiles
from sim.drivers.mesh import Mesh
from sim.outcomes.job_answers import StartWatcher, submission_of
from sim.outcomes.recorder import JobLog
from sim.scenario.actions import Cancel, Remove, Retry, Submit

UPLOAD_CODES = ("source-down", "store-full", "disk-full", "blob-too-large")
"""The codes with which an upload can fail although the scenario is valid."""


class DaemonJobClient:
    """Performs the timeline actions that are requests about jobs."""

    def __init__(
        self,
        mesh: Mesh,
        group_of: Callable[[str], DaemonGroup],
        requests: DaemonRequests,
        id_of: Callable[[str], NodeId],
    ) -> None:
        self._id_of = id_of
        self._mesh = mesh
        self._group_of = group_of
        self._requests = requests
        self._actions = actions = JobActions(mesh.recorder)
        self.table: dict[type, Callable[[Any], Coroutine[Any, Any, str | None]]] = {
            Submit: self._submit,
            Cancel: lambda action: requests.ask(actions.request(action, action.source or "")),
            Retry: self._retry,
            Remove: lambda action: requests.ask(actions.request(action)),
        }
        """The handler of each action type that the client can perform."""

    async def _submit(self, action: Submit) -> str:
        mesh = self._mesh
        origin = self._id_of(action.source)
        files = self._actions.files_for(action)
        spec = await self._upload(files)
        if isinstance(spec, MeshError):
            job = self._actions.record_unsent(action, origin, spec, mesh.now)
        else:
            job = mesh.recorder.next_job_id()
            job = identity_of(JobId(action.id), origin, mesh.now) if action.id else job
            log = JobLog(job, origin, mesh.now, len(spec.shards), action.name, sink=action.sink)
            mesh.recorder.jobs.setdefault(job, log)
            strict_ns = parse_duration(action.strict or "0s")
            request = submission_of(
                log, action.source, spec, id=action.id, strict_ns=strict_ns, user=action.user or ""
            )
            await self._requests.ask(request, self._watcher(log), stored=tuple(spec.cids))
        self._actions.remember(job, files)
        return job

    async def _retry(self, action: Retry) -> str:
        actions = self._actions
        spec = await self._upload(actions.submitted[actions.key_of(action.job)])
        if isinstance(spec, MeshError):
            self._mesh.recorder.warn(f"`retry` of {action.job}: {spec.code}: {spec.message}")
            return ""
        key, log = actions.expect_attempt(action, self._mesh.now)
        request = actions.request(action)
        await self._requests.ask(request, self._watcher(log), stored=tuple(spec.cids))
        return key

    async def _upload(self, files: JobFiles) -> JobSpec | MeshError:
        """Store a job's files at its origin, and return the job or the reason for a failure."""
        group = self._group_of(files.action.source)
        try:
            return await group.execute(UploadJob(files.number, files.action))
        except MeshError as error:
            if error.code not in UPLOAD_CODES:
                raise
            return error

    def _watcher(self, log: JobLog) -> StartWatcher:
        return StartWatcher(self._mesh.recorder, log, lambda: self._mesh.now)
