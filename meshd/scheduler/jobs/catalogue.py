"""The read-only view through which the rest of a node looks up its jobs."""

from collections.abc import Collection, Mapping

from meshd.scheduler.jobs.attempts import attempt_ids
from meshd.scheduler.jobs.coordinator.coordinator import JobCoordinator
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.guardian.acceptance import Durability
from meshd.scheduler.jobs.guardian.replicator import JobReplicator
from meshd.scheduler.jobs.identity import WITHDRAWN, is_void, meant_by_id
from meshd.scheduler.jobs.ownership import Ownership
from meshd.scheduler.jobs.recovery_state import RecoveryState
from meshd.scheduler.jobs.states import JobRow, JobView
from protocols.types import JobId, NodeId


class JobCatalogue:
    """Finds a job, whether this node leads it, guards it, or has heard of it after a restore.

    The mappings are the coordinator's own and are not copied, so they change with the next event.
    """

    def __init__(
        self,
        me: NodeId,
        coordinator: JobCoordinator,
        replicator: JobReplicator,
        recovery: RecoveryState,
        ownership: Ownership,
    ) -> None:
        self._me = me
        self._coordinator = coordinator
        self._replicator = replicator
        self._recovery = recovery
        self._ownership = ownership
        self._store = coordinator.store
        self.led: Mapping[JobId, ActiveJob] = self._store.jobs
        """The jobs that this node coordinates, including the ended ones that are in memory."""
        self.running: Mapping[JobId, ActiveJob] = self._store.running
        """The led jobs that are running."""
        self.workers: Mapping[JobId, ActiveJob] = self._store.workers
        """The led jobs of executors' workers that have not ended."""
        self.followers: Mapping[JobId, ActiveJob] = self._store.followers
        """The led jobs that wait for the outputs of another job."""

    def jobs(self) -> tuple[JobView, ...]:
        """Return the jobs that this node leads, and those submitted here that another now leads."""
        led = self._coordinator.view()
        names = {view.job for view in led}
        others = (view for view in self._replicator.view() if view.job not in names)
        return (*led, *(view for view in others if view.row.home == self._me))

    def names(self) -> set[JobId]:
        """Return the ids of all jobs that this node coordinates or replicates."""
        return {*self._coordinator.names(), *self._replicator.names()}

    def find(self, job: JobId) -> JobView | None:
        """Return a snapshot of a job from the coordinator or else from a replica, or None."""
        if job in self._recovery.led_elsewhere:
            return self._recovery.led_elsewhere[job][0]
        return self._coordinator.find(job) or self._replicator.find(job)

    def latest_attempt(self, job: JobId) -> JobView | None:
        """Return a snapshot of the latest attempt at a job that this node knows, or None."""
        views = map(self.find, reversed(list(attempt_ids(job))))
        return next((view for view in views if view is not None), None)

    def named(self, job: JobId) -> list[JobView]:
        """Return the latest attempts at the jobs that an id or an identity can mean here.

        There are several only if the id is ambiguous, as `identity.meant_by_id` explains.
        """
        views = map(self.latest_attempt, self._identities(job))
        return meant_by_id([view for view in views if view is not None], self._me)

    def row_of(self, job: JobId) -> JobRow | None:
        """Return the row that `find` would give, without a copy of a led job's shards."""
        if job in self._recovery.led_elsewhere:
            return self._recovery.led_elsewhere[job][0].row
        known = self.led.get(job) or self._replicator.find(job)
        return None if known is None else known.row

    def durability(self, job: JobId) -> Durability | None:
        """Return how well a job is protected against lost disks, or None if it is unknown here."""
        known = self.led.get(job) or self._replicator.find(job)
        return None if known is None else self._replicator.durability(job, known.row.spec)

    def has_say(self, node: NodeId, job: JobId) -> bool:
        """Return whether a job is known here, and a user's request at `node` counts for it."""
        row = self.row_of(job)
        return row is not None and self._ownership.has_say(node, row.home, row.owner)

    def _identities(self, job: JobId) -> list[JobId]:
        """Return an id, and each of its identities of which this node has any record."""
        indexes = (self._store.identities, self._replicator.identities)
        return [job, *sorted({name for index in indexes for name in index.of(job)})]

    def has_departed(self, job: JobId) -> bool:
        """Return whether a job with this id was submitted here, and has moved to other nodes."""
        departed = self._replicator.departed.jobs
        names = (job, *self._replicator.departed.identities.of(job))
        return any(name in departed and self.find(name) is None for name in names)

    def is_taken(self, job: JobId) -> bool:
        """Return whether a job with this id exists, even if this node has ceased to guard it."""
        for name in self._identities(job):
            view = self.latest_attempt(name)
            if self._replicator.is_replicated(name) if view is None else not is_void(view):
                return True
        return self.has_departed(job) or bool(self._store.stubs.named(job))

    def is_undecided(self, name: JobId) -> bool:
        """Return whether a strict submission may still be either accepted or withdrawn."""
        end = self._replicator.proposed_end(name)
        job = self.led.get(name)
        return bool(job and job.awaits_acceptance) or (end is not None and end.code == WITHDRAWN)

    def is_turn(self, job: JobId) -> bool:
        """Return whether a job is a turn of a service that this node leads."""
        return job in self._store.service_turns

    def led_identities(self, job: JobId) -> Collection[JobId]:
        """Return the identities of the led jobs that have this id."""
        return self._store.identities.of(job)
