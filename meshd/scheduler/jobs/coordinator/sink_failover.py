"""Sink failover: if a job's sink is permanently lost, the job's coordinator becomes the sink.

A sink is missing if it is out of reach, or if it leaves results unanswered where nobody could
report it as gone. Either way the job is AWAITING_SINK for the time that `PATIENCE` gives, and then
replaces a sink that is still missing. The time before a following job's start counts too, and so
does the time for which a suspected sink has awaited a second witness.
"""

from meshd.core import Effect, ReportJob
from meshd.network.context import NodeContext
from meshd.routing.availability import PATIENCE, Availability, AwaitedRole, Reachability
from meshd.scheduler.jobs.coordinator.deliveries import Deliveries
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.coordinator.lifecycle import JobEvent, JobState
from meshd.scheduler.jobs.coordinator.store import JobStore
from meshd.scheduler.jobs.guardian.replicator import JobReplicator
from meshd.scheduler.jobs.replicated_rows import sink_row
from meshd.scheduler.jobs.states import Phase
from protocols.types import SECOND, Instant, NodeId

ANSWER_NS = 15 * SECOND
"""Time within which a sink usually answers an announcement. A shorter silence means nothing."""


class SinkFailover:
    """Detects the loss of the sinks of jobs that this node coordinates, and replaces them."""

    def __init__(
        self,
        context: NodeContext,
        store: JobStore,
        deliveries: Deliveries,
        replicator: JobReplicator,
    ) -> None:
        self._me = context.me
        self._router = context.router
        self._cluster = context.cluster
        self._absences = context.absences
        self._store = store
        self._deliveries = deliveries
        self._replicator = replicator

    def review(self, job: ActiveJob, now: Instant) -> None:
        """Begin or end the wait for a job's sink, according to what this node knows now."""
        availability = self._absences.availability(job.sink, now)
        job.on_sink_verdict(now, is_absent=availability.missed_since is not None)
        if not job.allows(JobEvent.SINK_MISSED):
            return
        since: Instant | None
        if self._is_missing(job.sink, availability):
            since = job.sink_absent_since or now
        else:
            since = self._silent_since(job, now)
        if since is not None:
            patience_ns = self._absences.patience_ns(AwaitedRole.SINK, job.sink, now)
            job.on_sink_missed(max(since + patience_ns, now + ANSWER_NS))
        elif job.allows(JobEvent.SINK_FOUND):
            job.apply(JobEvent.SINK_FOUND)

    def on_started(self, waiting: ActiveJob, job: ActiveJob, now: Instant) -> None:
        """Review the sink of a following job, which has just replaced `waiting`."""
        if waiting.sink_absent_since is not None:
            job.on_sink_verdict(waiting.sink_absent_since, is_absent=True)
        self.review(job, now)

    def on_heard(self, job: ActiveJob, now: Instant) -> None:
        """Record a message from a job's sink."""
        job.announcements.excuse_sink(now)
        job.on_sink_verdict(now, is_absent=False)
        if job.state is JobState.AWAITING_SINK:
            self.review(job, now)

    def on_result_waiting(self, job: ActiveJob, now: Instant) -> None:
        """Review the sink if it has owed an answer for longer than a sink usually does."""
        if _is_overdue(job, now):
            self.review(job, now)

    def on_timeout(self, job: ActiveJob, now: Instant) -> list[Effect]:
        """Make this node the sink, unless the sink that the job has waited for is back."""
        availability = self._absences.availability(job.sink, now)
        if self._is_missing(job.sink, availability) or self._silent_since(job, now) is not None:
            return self._replace(job, self._me, now)
        job.apply(JobEvent.SINK_FOUND)
        return []

    def _is_missing(self, sink: NodeId, availability: Availability) -> bool:
        """Return whether a sink has no route, and no later contact can be expected to bring one."""
        if availability.has_route:
            return False
        has_site = self._cluster.directory.site(sink) is not None
        is_expected = availability.state is Reachability.EXPECTED and has_site
        return not is_expected or self._absences.is_dead(sink)

    def _silent_since(self, job: ActiveJob, now: Instant) -> Instant | None:
        """Return since when a sink has been silent without an excuse, or None if it has not.

        The time counts only while the sink is not in an outage, and no verdict can be expected.
        """
        if job.sink == self._me or not _is_overdue(job, now):
            return None
        is_avoided = self._cluster.outages.is_avoided(job.sink, now, by_laser=False)
        if is_avoided or not self._is_unwatched(job.sink, now):
            job.announcements.excuse_sink(now)
            return None
        return job.announcements.silent_since

    def _is_unwatched(self, sink: NodeId, now: Instant) -> bool:
        """Return whether only its silence can show that a sink is lost.

        Where gossip has a limited reach, that holds whenever it should have links. Elsewhere it
        holds if a neighbour that should report the sink has forgotten it, as after losing its disk.
        """
        router = self._router
        site = self._cluster.directory.site(sink)
        if router.gossip_hops is not None:
            return site is None or bool(self._cluster.geometry.peers_of(site, now - now % SECOND))
        is_mutual = [sink in router.peers_of(peer, now) for peer in router.peers_of(sink, now)]
        if site is None:
            return not any(is_mutual)
        if all(is_mutual):  # A peer that never had the planned link suspects nobody.
            return router.is_reported_down(sink) and router.predict(self._me, sink, now) is None
        # A living sink withdraws a one-sided link at its next contact, so long gaps do not count.
        route = router.predict(self._me, sink, now)
        return route is None or route.arrive < now + PATIENCE[AwaitedRole.SINK].restart_ns // 2

    def on_results_lost(self, job: ActiveJob, now: Instant) -> list[Effect]:
        """Treat a sink that has lost its disk as a new one, so that it gets its results again."""
        is_new = job.stored and job.allows(JobEvent.SINK_PROPOSED)
        return self._replace(job, job.sink, now) if is_new else []

    def _replace(self, job: ActiveJob, sink: NodeId, now: Instant) -> list[Effect]:
        """Make `sink` the job's next sink, through Raft if the job is replicated."""
        job.apply(JobEvent.SINK_PROPOSED)
        if self._replicator.is_replicated(job.name):
            return self._replicator.propose(job.name, sink_row(job, sink), now)
        return self.switch_sink(job, sink, now)

    def switch_sink(self, job: ActiveJob, sink: NodeId, now: Instant) -> list[Effect]:
        """Redirect a job's results to `sink`.

        Finished results are announced to it immediately, and the shards that had been delivered to
        the lost sink are run again.
        """
        job.switch_sink(sink, now)
        effects: list[Effect] = [self._store.keep_job(job)]
        effects += [self._store.keep_shard(job, shard) for shard in range(len(job.shards))]
        effects.append(ReportJob(job.name, "redirected", node=sink))
        for shard, row in job.rows_held():
            if row.phase is Phase.FINISHED:
                effects += self._deliveries.announce_result(job, shard, now)
        return effects


def _is_overdue(job: ActiveJob, now: Instant) -> bool:
    """Return whether a sink has been silent for long enough to be worth a look at the geometry."""
    since = job.announcements.silent_since
    return since is not None and now - since >= ANSWER_NS
