"""Sink failover: if a job's sink is permanently lost, the job's coordinator becomes the sink."""

from __future__ import annotations

from collections.abc import Callable

from meshd.core import Effect, ReportJob
from meshd.routing.router import Router
from meshd.scheduler.jobs.job import ActiveJob
from meshd.scheduler.jobs.leases import Leases
from meshd.scheduler.jobs.replicated_rows import sink_row
from meshd.scheduler.jobs.replicator import JobReplicator
from meshd.scheduler.jobs.states import Phase
from meshd.scheduler.jobs.store import JobStore
from protocols.types import MINUTE, SECOND, Instant, NodeId

LOST_NS = 2 * MINUTE
"""Time for which a sink must be gone before it is replaced. Restarts take less time than this."""


class SinkFailover:
    """Detects the loss of the sinks of jobs that this node coordinates, and replaces them."""

    def __init__(
        self,
        me: NodeId,
        router: Router,
        store: JobStore,
        leases: Leases,
        replicator: JobReplicator | None,
        is_revoked: Callable[[NodeId], bool],
    ) -> None:
        self._is_revoked = is_revoked
        self._me = me
        self._router = router
        self._store = store
        self._leases = leases
        self._replicator = replicator

    def check(self, job: ActiveJob, now: Instant) -> None:
        """Start or cancel the failover timer without a new verdict on the sink.

        That is needed when this node starts to lead a job, and while no shard can be placed.
        """
        self.on_verdict(job, now, gone=self._is_gone(job.sink, now))

    def on_verdict(self, job: ActiveJob, now: Instant, *, gone: bool) -> None:
        """Start the failover timer if the job's sink is `gone`, and cancel it otherwise."""
        if not gone:
            job.sink_lost_at = None
        elif job.sink_lost_at is None:
            job.sink_lost_at = now + LOST_NS * self._router.pace

    def is_switching(self, job: ActiveJob) -> bool:
        """Return whether a change of the job's sink is waiting to be committed and applied.

        Until then the job must not complete, even if all of its results reached the old sink.
        """
        return self._replicator is not None and self._replicator.is_switching_sink(job)

    def propose_new_sink(self, job: ActiveJob, now: Instant) -> list[Effect]:
        """Make this node the job's sink if the old one is still gone; through Raft if
        replicated.
        """
        job.sink_lost_at = None
        return self._replace(job, now) if self._is_gone(job.sink, now) else []

    def replace_if_silent(self, job: ActiveJob, now: Instant) -> list[Effect]:
        """Replace the sink of a split job if it has answered no announcement for `LOST_NS`.

        In a lattice, the loss of a node beyond the nearest few shows only as such a timeout.
        """
        assert job.split is not None
        since = job.split.unanswered_since
        if since is None or now < since + LOST_NS * self._router.pace or job.sink == self._me:
            return []
        job.split.unanswered_since = None
        return self._replace(job, now)

    def replace_if_unanswered(self, job: ActiveJob, shard: int, now: Instant) -> list[Effect]:
        """Replace the sink of an unsplit job if a result has waited for `LOST_NS`.

        The time counts only while the sink is silent and no verdict on it can be expected.
        """
        since = job.watches[shard].first_announced_at
        if since is None or job.sink == self._me or self.is_switching(job):
            return []
        waited_ns = now - max(since, job.sink_heard_at)
        if waited_ns < LOST_NS // 8:  # A sink usually answers sooner, so skip the geometry.
            return []
        is_avoided = self._router.outages.is_avoided(job.sink, now, by_laser=False)
        if is_avoided or not self._is_unwatched(job.sink, now):
            job.sink_heard_at = now
            return []
        return self._replace(job, now) if waited_ns >= LOST_NS * self._router.pace else []

    def _is_unwatched(self, sink: NodeId, now: Instant) -> bool:
        """Return whether only its silence can show that a sink is lost.

        Where gossip has a limited reach, that holds whenever it should have links. Elsewhere it
        holds if a neighbour that should report the sink has forgotten it, as after losing its disk.
        """
        router = self._router
        site = router.directory.site(sink)
        if router.gossip_hops is not None:
            return site is None or bool(router.geometry.peers_of(site, now - now % SECOND))
        is_mutual = [sink in router.peers_of(peer, now) for peer in router.peers_of(sink, now)]
        if site is None:
            return not any(is_mutual)
        if all(is_mutual):  # A peer that never had the planned link suspects nobody.
            return router.is_reported_down(sink) and router.predict(self._me, sink, now) is None
        # A living sink withdraws a one-sided link at its next contact, so long gaps do not count.
        route = router.predict(self._me, sink, now)
        return route is None or route.arrive < now + LOST_NS // 2

    def on_results_lost(self, job: ActiveJob, now: Instant) -> list[Effect]:
        """Treat a sink that has lost its disk as a new one, so that it gets its results again."""
        is_handled = not job.stored or self.is_switching(job) or job.name not in self._store.running
        return [] if is_handled else self._replace(job, now, job.sink)

    def _replace(self, job: ActiveJob, now: Instant, sink: NodeId | None = None) -> list[Effect]:
        """Make `sink`, or else this node, the job's next sink."""
        sink = sink or self._me
        if self._replicator and self._replicator.is_replicated(job.name):
            return self._replicator.propose(job.name, sink_row(job, sink), now)
        return self.switch_sink(job, sink, now)

    def switch_sink(self, job: ActiveJob, sink: NodeId, now: Instant) -> list[Effect]:
        """Redirect a job's results to `sink`.

        Finished results are announced to it immediately, and the shards that had been delivered to
        the lost sink are run again.
        """
        job.switch_sink(sink)
        job.place_at = now
        job.sink_heard_at = now
        effects: list[Effect] = [self._store.keep_job(job)]
        effects += [self._store.keep_shard(job, shard) for shard in range(len(job.shards))]
        effects.append(ReportJob(job.name, "redirected", node=sink))
        for shard, row in job.rows_held():
            if row.phase is Phase.FINISHED:
                effects += self._leases.announce_result(job, shard, now)
        return effects

    def _is_gone(self, sink: NodeId, now: Instant) -> bool:
        """Return whether the sink is revoked, or is unreachable although no gap explains that.

        Suspicion alone is not enough, since a suspect may be alive.
        """
        if self._is_revoked(sink):
            return True
        directory = self._router.directory
        is_missed = sink in directory.suspects or directory.site(sink) is None
        return is_missed and sink != self._me and self._router.predict(self._me, sink, now) is None
