"""Lease durations, and lease expiry times that allow for the delays in the contact plan."""

from meshd.cluster.cluster import Cluster
from meshd.cluster.tolerances import PROMPT
from meshd.routing.earliest_arrival import transmission_ns
from meshd.routing.route_rates import THIN_BPS, RouteRates
from meshd.routing.router import Router
from meshd.scheduler.jobs.timing import LONG_LEASE_NS, QUIET_EXTENSION_NS, QUIET_REVIEW_NS
from meshd.scheduler.placement.node_loads import LoadTable
from protocols.bounds import CHUNK_BYTES_MAX
from protocols.types import MINUTE, SECOND, Duration, Instant, NodeId

LEASE_NS = 6 * SECOND
"""Usual lease duration: how long a holder may be silent, on top of network delay.

The holder renews three times in each lease duration.
"""

SHORT_LEASE_NS = 3 * SECOND // 2
"""Minimum lease duration, used for short shards.

For these, frequent renewals cost less than being slow to notice that the holder has failed.
"""

LONG_SHARD_NS = 300 * SECOND
"""Run time, according to the submitter, from which a shard gets `LONG_LEASE_NS`."""

TASK_LEASE_NS = 15 * MINUTE
"""Lease duration for the run of a standing job, whose holder, coordinator and sink are one node.

Its renewals can reveal no failure. They would wake the node every 2 s while the run waits for a
slot or for power, and each would also renew all other leases that the node holds.
"""

LEASE_REVIEW_NS = 30 * SECOND
"""Interval at which a lease that waits for a distant contact is checked against current routes.

The wait may have been predicted while a link was down that has since recovered.
"""

OVERDUE_NS = 20 * SECOND
"""Shortest extension of a lease whose renewal is overdue, but may have been held up by a pass."""

OVERDUE_MAX = 5
"""Number of such extensions in a row after which the lease expires all the same.

During a contact they outlast the tolerated clock error. A missed pass uses up two, so a holder
that no neighbour watches, such as one behind a relay, keeps its lease for two missed passes.
"""

SHARD_TRAFFIC_BYTES = 800
"""Typical bytes of one shard's messages in each direction, with a small input or output."""

BACKLOG_MAX_NS = 5 * SECOND
"""Backlog of a thin route at which offers pause. They overtake the files that their shards need."""


def lease_length_ns(work_ns: Duration) -> Duration:
    """Return the lease duration for a shard: three times its expected run time, within limits.

    The result is between `SHORT_LEASE_NS` and `LEASE_NS`.
    """
    return min(max(SHORT_LEASE_NS, 3 * work_ns), LEASE_NS)


class LeaseDeadlines:
    """Computes when leases expire, from their duration and the predicted network delay.

    Results are cached for the current instant, because one message may renew a thousand leases.
    """

    def __init__(self, me: NodeId, router: Router, cluster: Cluster, loads: LoadTable) -> None:
        self._me = me
        self._router = router
        self._cluster = cluster
        self._loads = loads
        self._known: tuple[Instant, dict[tuple[NodeId, Duration], Instant]] = (0, {})
        self._rates = RouteRates(me, router)
        self._backlogs: dict[NodeId, tuple[Instant, Instant]] = {}
        """The start and the end of the period in which offers occupy each holder's thin route."""

    def on_offer(self, node: NodeId, now: Instant) -> None:
        """Add an offer to the backlog of the route to a node, if that route is thin."""
        rate_bps = self._rates.slowest_bps(node, now)
        if rate_bps < THIN_BPS:
            self._backlogs = {each: span for each, span in self._backlogs.items() if span[1] > now}
            begin = self._loads.gaps.arrival(node, now) or now
            backlog_ns = self.backlog_ns(node, now) + transmission_ns(SHARD_TRAFFIC_BYTES, rate_bps)
            self._backlogs[node] = begin, begin + backlog_ns

    def backlog_ns(self, node: NodeId, now: Instant) -> Duration:
        """Return the time that a thin route to a node still needs for offers and their answers."""
        if node not in self._backlogs:
            return 0
        begin, end = self._backlogs[node]
        return max(0, end - max(now, begin))

    def backlogged(self, now: Instant) -> dict[NodeId, Instant]:
        """Return the nodes in contact that get no offer for now, each with the time of the next."""
        return {
            node: end - BACKLOG_MAX_NS // 2
            for node, (begin, end) in self._backlogs.items()
            if begin <= now < end - BACKLOG_MAX_NS
        }

    def thin_allowance_ns(self, node: NodeId, now: Instant) -> Duration:
        """Return the time by which a thin route lengthens the leases of a node, or 0 if it is fast.

        A renewal may wait behind pieces of blobs, and frequent renewals would fill the route.
        """
        rate_bps = self._rates.slowest_bps(node, now)
        if rate_bps >= THIN_BPS:
            return 0
        return min(LONG_LEASE_NS, transmission_ns(2 * CHUNK_BYTES_MAX, rate_bps))

    def lease_ns(self, usual_ns: Duration) -> Duration:
        """Return the lease duration to put in an offer, given the normal duration `usual_ns`.

        It is scaled by the speed of mission time. While this machine is overloaded it is extended
        by up to a factor of two, a limit that lets the holder still renew in time afterwards.
        """
        usual_ns = self._cluster.pace.stretch(usual_ns)
        return usual_ns + min(usual_ns, self._cluster.local_health.slack_ns)

    def renewal_due_at(self, node: NodeId, patience_ns: Duration, now: Instant) -> Instant:
        """Return the time at which a lease granted or extended now expires without a renewal.

        That is the predicted arrival of a renewal that `node` sends `patience_ns` after a message
        from here reaches it. If a planned gap in connectivity would hold up that renewal, the lease
        lasts until one more `patience_ns` after the gap.
        """
        if self._known[0] != now:
            self._known = (now, {})
        deadlines = self._known[1]
        if (node, patience_ns) not in deadlines:
            trip_ns = self._loads.trip_ns(node, now)
            slack_ns = self._cluster.local_health.slack_ns
            commits_ns = self._cluster.directory.commit_delay_ns(node)
            wait_ns = self._cluster.pace.stretch(patience_ns + commits_ns) + 2 * slack_ns
            wait_ns += self.thin_allowance_ns(node, now)
            leaves_at = now + trip_ns + wait_ns
            route = self._router.predict(node, self._me, leaves_at)
            arrives_at = leaves_at + trip_ns if route is None else route.arrive
            has_gap = PROMPT.is_gap(arrives_at - leaves_at - trip_ns)
            deadlines[node, patience_ns] = arrives_at + (wait_ns if has_gap else 0)
        return deadlines[node, patience_ns] + self.backlog_ns(node, now)

    def is_intermittent(self, node: NodeId, now: Instant) -> bool:
        """Return whether passes connect a holder and this node."""
        return self._loads.gaps.is_intermittent(node, now)

    def presence_of(self, node: NodeId) -> Instant:
        """Return the issue time of a node's latest presence, or 0 if the node is unknown."""
        member = self._cluster.directory.members.get(node)
        return member.issued_at if member else 0

    def quiet_presence(self, node: NodeId, now: Instant) -> Instant | None:
        """Return the presence to which a node's quiet lease is tied, or None if it has none."""
        if node == self._me or not self._loads.gaps.is_watched(node, now):
            return None
        return self._loads.gaps.presence_if_in_contact(node, now)

    def quiet_until(
        self, node: NodeId, presence_at: Instant, renewed_at: Instant, now: Instant
    ) -> Instant:
        """Return the time to which a quiet lease is extended without a renewal, or 0 if it is not.

        Args:
            presence_at: The presence to which the lease is tied, as `quiet_presence` gave it.
        """
        cluster = self._cluster
        if self._loads.gaps.presence_if_in_contact(node, now) != presence_at:
            return 0
        health = cluster.local_health
        limit = max(renewed_at, health.stalled_at) + cluster.pace.stretch(LONG_LEASE_NS)
        until = min(limit, now + cluster.pace.stretch(QUIET_EXTENSION_NS))
        return until + 2 * (self._loads.trip_ns(node, now) + health.slack_ns)

    def quiet_review_at(self, now: Instant) -> Instant:
        """Return the time of the next review of quiet leases, which all share one timer event."""
        interval_ns = self._cluster.pace.stretch(QUIET_REVIEW_NS)
        return now + interval_ns - now % interval_ns

    def may_be_held_up(self, node: NodeId, presence_at: Instant, count: int, now: Instant) -> bool:
        """Return whether a pass can explain why a holder's renewal is overdue.

        It hardly can if a new presence, as after a restart, has arrived in place of the renewal.

        Args:
            presence_at: The holder's presence at its last renewal, as `presence_of` gave it.
            count: The number of times that this renewal has been excused before.
        """
        if count >= OVERDUE_MAX or not self.is_intermittent(node, now):
            return False
        if self.presence_of(node) == presence_at:
            return True
        return count == 0 and not self._router.is_reachable(node, now, PROMPT)

    def has_just_returned(self, node: NodeId, now: Instant) -> bool:
        """Return whether a gap between a node and this one has ended within the last second.

        A gap may lie wholly between one renewal and the expiry, where `renewal_due_at` misses it.
        """
        left_at = now - self._cluster.pace.stretch(2 * SECOND)
        route = self._router.predict(node, self._me, left_at)
        if route is None or route.arrive > now:
            return False
        return PROMPT.stretched(self._cluster.pace).is_gap(route.wait_ns)

    def has_just_stalled(self, now: Instant) -> bool:
        """Return whether this node was paused or held up too recently to judge a lease.

        A holder must not lose its lease if this node had no chance to hear its renewals, or if its
        offer has waited for a commit. A forward step of the clock looks like a pause.
        """
        health = self._cluster.local_health
        stalled_at = max(health.stalled_at, health.commit_late_at(now))
        return 0 < stalled_at > now - self._cluster.pace.stretch(LEASE_NS // 2)

    def may_be_backlogged(self, renewed_at: Instant, lease_ns: Duration, now: Instant) -> bool:
        """Return whether overload of this node can explain why a renewal is overdue.

        This is asked at the expiry, because a job's own offers may be what causes the overload.
        """
        allowance_ns = self._cluster.local_health.allowance_ns
        return allowance_ns > 0 and now < renewed_at + self.lease_ns(lease_ns) + allowance_ns

    def review_at(self, due_at: Instant, now: Instant) -> Instant:
        """Return when to predict a distant expiry again. That is rare while nothing has failed."""
        usual_ns = self._cluster.pace.stretch(LEASE_REVIEW_NS)
        if due_at - now <= 2 * usual_ns or self._router.has_failures:
            return now + usual_ns
        return (now + due_at) // 2
