"""The coordinator's side of resting leases, which `timing.RESTING_LEASE_NS` describes."""

from collections.abc import Callable

from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.coordinator.store import JobStore
from meshd.scheduler.jobs.timing import RESTING_LEASE_NS
from meshd.scheduler.placement.gaps import Gaps
from protocols.types import SECOND, Duration, Instant, NodeId

DOUBTED_LEASE_NS = 20 * SECOND
"""Time for which a resting lease lasts once its holder is in doubt.

It is what a long lease has left just before a renewal, so a restart is noticed no later.
"""


class RestingLeases:
    """Shortens the resting leases of a holder that has restarted, is suspected or has no route.

    Args:
        set_timer: Restarts the timer of a shard's lease, for the time that `lease_ns` gives.
    """

    def __init__(
        self, gaps: Gaps, store: JobStore, set_timer: Callable[[ActiveJob, int, Instant], None]
    ) -> None:
        self._gaps = gaps
        self._store = store
        self._set_timer = set_timer
        self._presences: dict[NodeId, Instant | None] = {}
        """The presence of each holder when its timers were set, or None if it was in doubt."""

    def begin(self, job: ActiveJob, shard: int, now: Instant) -> None:
        """Let a lease that has just been renewed rest until its next renewal."""
        holder = job.shards[shard].holder
        assert holder is not None
        self._presences[holder] = self._gaps.presence_if_in_contact(holder, now)
        job.watches[shard].make_resting(self._presences[holder])
        self._set_timer(job, shard, now)

    def lease_ns(self, holder: NodeId, presence_at: Instant) -> Duration:
        """Return how long a resting lease lasts from now, given the presence that it is tied to."""
        return RESTING_LEASE_NS if self._presences.get(holder) == presence_at else DOUBTED_LEASE_NS

    def review(self, now: Instant) -> None:
        """Restart the timers of the holders whose verdict, presence or route has changed."""
        for node, before in list(self._presences.items()):
            after = self._presences[node] = self._gaps.presence_if_in_contact(node, now)
            if after == before:
                continue
            leases = [
                (job, shard)
                for job in self._store.running.values()
                for shard, row in job.rows_held()
                if row.holder == node and job.watches[shard].resting_presence is not None
            ]
            for job, shard in leases:
                if job.watches[shard].resting_presence in (before, after):
                    self._set_timer(job, shard, now)
            if not leases:
                del self._presences[node]
