"""The simulated client that submits, cancels, retries and removes jobs under the `heap` driver.

The node checks each request. The client also notes what the invariants need to know about it.
"""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

from meshd.core import Event, JobCancelled, JobForgotten
from meshd.scheduler.jobs.attempts import attempt_ids, attempt_number
from meshd.scheduler.jobs.states import JobStatus, JobView
from protocols.errors import InputError, MeshError
from protocols.types import JobId, NodeId
from sim.drivers.job_actions import JobActions
from sim.engine.blob_store import NoRoomError
from sim.engine.host import Host
from sim.engine.modelled_shards import expected_outputs
from sim.engine.requests import RequestWatcher
from sim.outcomes.outcome import Arrival
from sim.outcomes.recorder import JobLog, JobRemoval, job_view
from sim.scenario.actions import Cancel, Remove, Retry, Submit
from sim.scenario.errors import ScenarioError
from sim.scenario.workload import stored_job
from sim.world import World, submit_job
from sim.world_jobs import Uploads


class JobClient:
    """Performs the timeline actions that are requests about jobs."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._actions = JobActions(world.recorder)
        self.table: dict[type, Callable[[Any], str | None]] = {
            Submit: self._submit,
            Cancel: self._cancel,
            Retry: self._retry,
            Remove: self._remove,
        }
        """The handler of each action type that the client can perform."""

    def is_right(self, result: Arrival) -> bool:
        """Return whether the accepted output of a shard is what its program makes of its inputs.

        Raises:
            ScenarioError: If no running node has the job, so that its outputs cannot be read.
        """
        world = self._world
        view = world.job(JobId(result.name))
        if view is None or result.shard is None:
            raise ScenarioError(f"cannot check a result: no running node has the job {result.name}")
        equivalents = world.recorder.equivalents
        expected = expected_outputs(view.row.spec, view.row.retry_of or view.job, equivalents)
        output = view.shards[result.shard].row.output
        return output is not None and equivalents.get(output, output) == expected[result.shard]

    def _submit(self, action: Submit) -> str:
        world = self._world
        files = self._actions.files_for(action)
        try:
            key = submit_job(world, action, lineage=files.lineage)
        except InputError:
            raise
        except MeshError as error:  # Inputs are missing, or do not fit.
            origin = world.host(action.source).id
            key = self._actions.record_unsent(action, origin, error, world.now)
        self._actions.remember(key, files)
        return key

    def _cancel(self, action: Cancel) -> None:
        log = self._actions.log_of(action.job)
        request = self._actions.request(action, action.source or self._coordinator_of(log))
        self._world.requests.ask(request, _CancelWatcher(self._world, log))

    def _coordinator_of(self, log: JobLog) -> str:
        """Return the name of a node of the job's own operator that coordinates it, or ""."""
        for host in self._world.hosts.values():
            view = _latest_attempt(host, log)
            if view is not None and view.row.status is JobStatus.RUNNING:
                scheduler = host.running.scheduler
                if scheduler.coordinator.find(view.job) and scheduler.catalogue.has_say(
                    host.id, view.job
                ):
                    return host.name
        return ""

    def _retry(self, action: Retry) -> str:
        """Upload the job's files again, ask for its next attempt, and return that one's key."""
        world = self._world
        submit, number, lineage = self._actions.submitted[self._actions.key_of(action.job)]
        uploads = Uploads(partial(world.store, submit.source))
        try:
            stored_job(world.seed, submit, number, uploads.add, NodeId, lineage=lineage)
        except NoRoomError as error:
            world.recorder.warn(f"`retry` of {action.job}: {error.code}: {error.message}")
            return ""
        key, log = self._actions.expect_attempt(action, world.now)
        world.requests.ask(self._actions.request(action), world.jobs.watcher(log), uploads.blobs)
        return key

    def _remove(self, action: Remove) -> None:
        watcher = _RemovalWatcher(self._world, self._actions.log_of(action.job))
        self._world.requests.ask(self._actions.request(action), watcher)


class _CancelWatcher(RequestWatcher):
    """Notes which attempt at a job has a reason to end as cancelled."""

    def __init__(self, world: World, log: JobLog) -> None:
        self._recorder = world.recorder
        self._log = log

    def on_performed(self, host: Host, event: Event) -> None:
        if isinstance(event, JobCancelled):
            key = self._recorder.job_key(event.job, self._log.node)
            self._recorder.jobs.get(key, self._log).is_cancel_requested = True


class _RemovalWatcher(RequestWatcher):
    """Keeps the last state of each attempt at a removed job, for the outcome and the invariants."""

    def __init__(self, world: World, log: JobLog) -> None:
        self._world = world
        self._log = log
        self._states: list[tuple[JobLog, JobRemoval | None]] = []
        self._has_results = False
        self._is_done = False

    def before_event(self, host: Host) -> None:
        if self._is_done:
            return
        results = host.node.scheduler.removals.results(self._log.job) if host.node else []
        self._has_results = any(row.scheduler == self._log.node for row in results)
        latest = _latest_attempt(host, self._log)
        # A restored origin may lack the record of an earlier attempt that its guardians have.
        names = list(attempt_ids(self._log.job))[: attempt_number(latest)] if latest else []
        self._states = [(log, self._last_state(host, log.job)) for log in self._logs(host, names)]

    def on_performed(self, host: Host, event: Event) -> None:
        if isinstance(event, JobForgotten):
            self._is_done = True
            for log, removal in self._states:
                log.is_removed = True
                log.removal = removal or log.removal
            if self._has_results:  # An origin that was replaced as a guardian has nothing else.
                for log in self._logs(host, attempt_ids(self._log.job)):
                    log.results_removed_at = host.id

    def _logs(self, host: Host, attempts: Iterable[JobId]) -> list[JobLog]:
        recorder = self._world.recorder
        logs = (recorder.jobs.get(recorder.job_key(name, host.id)) for name in attempts)
        return [log for log in logs if log]

    def _last_state(self, host: Host, job: JobId) -> JobRemoval | None:
        world = self._world
        scheduler = host.running.scheduler
        view = scheduler.find(job) or job_view(world.hosts.values(), job, host.id)
        if view is None:
            return None
        nodes = (view.sink, *scheduler.replicator.members_of(job))
        stores = [each.blobs for each in world.hosts.values()]
        is_lost = any(each.is_lost(cid) for each in stores for cid in view.row.spec.cids)
        return JobRemoval(world.now, host.incarnation, view, nodes, is_lost)


def _latest_attempt(host: Host, log: JobLog) -> JobView | None:
    """Return the latest attempt at a job that a running node knows, but not one of a namesake."""
    view = host.node.scheduler.catalogue.latest_attempt(log.job) if host.node else None
    return view if view is not None and view.row.home == log.node else None
