"""The simulated client that submits, cancels, retries and removes jobs under the `heap` driver.

It makes the checks of `meshd/daemon/handlers/jobs.py` first. A request that a daemon would refuse,
or whose node is down, has no effect.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from msgspec import UNSET

from meshd.base.names import did_you_mean
from meshd.core import JobCancelled, JobForgotten, JobInspected, JobRetried, JobSubmitted
from meshd.scheduler.jobs.attempts import RETRYABLE, attempt_ids, attempt_number, next_attempt_id
from meshd.scheduler.jobs.predecessors import waiting_followers
from meshd.scheduler.jobs.states import JobStatus, JobView
from protocols.errors import InputError, MeshError
from protocols.types import SECOND, JobId, NodeId
from sim.engine.blob_store import NoRoomError
from sim.engine.host import Host
from sim.engine.modelled_shards import expected_outputs
from sim.outcomes.outcome import Arrival
from sim.outcomes.recorder import JobLog, JobRemoval, job_view
from sim.scenario.actions import Cancel, Remove, Retry, Submit
from sim.scenario.errors import ScenarioError
from sim.scenario.lineage import Lineage, file_key
from sim.scenario.workload import stored_job
from sim.world import World, submit_job

INSPECTION_NS = 5 * SECOND
"""Time for which a retry waits for a job's sink and holders to say what they keep."""


class JobClient:
    """Performs the timeline actions that are requests about jobs."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._submitted: dict[JobId, tuple[Submit, int]] = {}
        """The action that submitted each job and the job's number, by its key in the recorder."""
        self._lineages: dict[JobId, Lineage] = {}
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
        number = len(world.recorder.jobs)
        lineage = Lineage(file_key(action, number))
        if action.reuse:
            earlier = self._key_of(action.reuse)
            first = self._submitted[earlier][0]
            if (first.source, first.user) != (action.source, action.user):
                raise ScenarioError(f"to reuse {action.reuse!r}, a job needs its `from` and `user`")
            identity = world.recorder.jobs[earlier].job
            lineage = self._lineages[earlier].continued(identity, action, lineage.first)
        try:
            key = submit_job(world, action, lineage=lineage)
        except InputError:
            raise
        except (MeshError, NoRoomError) as error:  # Inputs are missing, or do not fit.
            key = JobId(f"job-{number + 1}")
            log = JobLog(key, world.host(action.source).id, world.now, 0, action.name)
            log.refusal = (world.now, error.code)
            world.recorder.jobs[key] = log
        self._lineages.setdefault(key, lineage)
        self._submitted.setdefault(key, (action, number))
        return key

    def _cancel(self, action: Cancel) -> None:
        world = self._world
        log = world.recorder.jobs[self._key_of(action.job)]
        for host in world.hosts.values():
            view = _latest_attempt(host, log)
            if view is None or view.row.status is not JobStatus.RUNNING:
                continue
            scheduler = host.running.scheduler
            if scheduler.coordinator.find(view.job) is not None:
                # Another operator's leader takes the request only from the job's own operator.
                is_own = scheduler.has_say(host.id, view.job)
                asked = host if is_own else world.host(world.name_of(log.node))
                if asked.node is None:
                    continue
                key = world.recorder.job_key(view.job, log.node)
                world.recorder.jobs.get(key, log).is_cancel_requested = True
                world.inject(asked, JobCancelled(view.job))
                return

    def _retry(self, action: Retry) -> str:
        """Retry a job at once, or after an inspection. Only the former returns a key."""
        if not action.lost:
            return self._start_attempt(action)
        world = self._world
        log = world.recorder.jobs[self._key_of(action.job)]
        host = world.host(world.name_of(log.node))
        view = _latest_attempt(host, log)
        if view is not None and view.row.status is not JobStatus.RUNNING:
            world.inject(host, JobInspected(view.job))
            world.at(world.now + INSPECTION_NS, partial(self._after_inspection, action))
        return ""

    def _after_inspection(self, action: Retry) -> None:
        self._start_attempt(action)

    def _start_attempt(self, action: Retry) -> str:
        """Upload the job's files again, start its next attempt, and return that attempt's key."""
        world = self._world
        key = self._key_of(action.job)
        log = world.recorder.jobs[key]
        submit, number = self._submitted[key]
        host = world.hosts[submit.source]
        view = _latest_attempt(host, log)
        may_retry = view and (view.row.status in RETRYABLE or view.row.is_restored)
        lost: tuple[int, ...] = ()
        if action.lost and view and (may_retry or view.row.status is JobStatus.COMPLETED):
            lost = host.running.publications.losses.losses(view, host.local_time(world.now)).shards
        attempt = next_attempt_id(view) if view and (may_retry or lost) else None
        if view is None or attempt is None:
            return ""
        try:
            store = partial(world.store, host.name)
            stored_job(world.seed, submit, number, store, NodeId, lineage=self._lineages[key])
        except NoRoomError:
            return ""
        key = world.recorder.job_key(attempt, host.id)
        attempt_log = JobLog(attempt, host.id, world.now, log.shards, log.name, sink=log.sink)
        world.recorder.jobs.setdefault(key, attempt_log)
        world.inject(host, JobRetried(view.job, lost or UNSET))
        return key

    def _remove(self, action: Remove) -> None:
        """Remove all attempts at a job, and keep their last states for the run's outcome."""
        world = self._world
        log = world.recorder.jobs[self._key_of(action.job)]
        host = world.host(world.name_of(log.node))
        queued = host.backlog.waiting if host.backlog else ()
        if any(isinstance(each, JobSubmitted | JobRetried) for each in queued):
            # As in a daemon, the request waits, because a queued job may need this one.
            world.schedule(world.now + SECOND, self._remove, (action,))
            return
        latest = _latest_attempt(host, log)
        if latest is None or latest.row.status is JobStatus.RUNNING:
            return
        scheduler = host.running.scheduler
        if scheduler.removals.may_be_running(log.job, host.local_time(world.now)):
            return
        if any(waiting_followers(scheduler, log.job)):
            return
        # A restored origin may lack the record of an earlier attempt that its guardians have.
        for name in list(attempt_ids(log.job))[: attempt_number(latest)]:
            attempt = world.recorder.jobs.get(world.recorder.job_key(name, host.id))
            if attempt is None:
                continue
            attempt.is_removed = True
            if view := scheduler.find(name) or job_view(world.hosts.values(), name, host.id):
                nodes = (view.sink, *scheduler.replicator.members_of(name))
                stores = [each.blobs for each in world.hosts.values()]
                is_lost = any(each.is_lost(cid) for each in stores for cid in view.row.spec.cids)
                attempt.removal = JobRemoval(world.now, host.incarnation, view, nodes, is_lost)
        world.inject(host, JobForgotten(log.job, everywhere=True, outputs=action.outputs or UNSET))

    def _key_of(self, job: str) -> JobId:
        """Return the recorder's key of the first job that has this id or name.

        Raises:
            ScenarioError: If no such job has been submitted yet.
        """
        keys = {
            word: key
            for key, (submit, _) in reversed(self._submitted.items())
            for word in (submit.name, submit.id or key)
        }
        if job not in keys:
            hint = did_you_mean(job, list(keys))
            raise ScenarioError(f"no job with the id or name {job!r} has been submitted yet{hint}")
        return keys[job]


def _latest_attempt(host: Host, log: JobLog) -> JobView | None:
    """Return the latest attempt at a job that a running node knows, but not one of a namesake."""
    view = host.node.scheduler.latest_attempt(log.job) if host.node else None
    return view if view is not None and view.row.home == log.node else None
