"""The holder's side of lease renewal, which repeats nothing into a predicted gap."""

from collections.abc import Mapping
from itertools import batched

from meshd.base.waits import Pace
from meshd.cluster.directory import Directory
from meshd.core import PayloadLost
from meshd.scheduler.jobs.holder.held_shard import HeldShard, Lease
from meshd.scheduler.jobs.timing import LONG_LEASE_NS, QUIET_FACTOR, RESTING_LEASE_NS
from meshd.scheduler.placement.gaps import Gaps
from meshd.scheduler.placement.messenger import JOB_PORT
from protocols.bounds import SHARDS_RENEWED_MAX
from protocols.job import CheckpointSaved, JobMessage, Leased, LogOutput, Offer, Renew
from protocols.types import MILLISECOND, Duration, Instant, NodeId

RENEWALS_A_LEASE = 3
"""Number of renewals that a holder sends within one lease duration."""

RENEWAL_GAP_MIN_NS = 500 * MILLISECOND
"""Minimum interval between lease renewals, however short the lease in an offer is."""

REST_AFTER_NS = 2 * RESTING_LEASE_NS
"""Time without a change to a coordinator's leases or a sign of trouble after which they rest."""

REST_MARGIN_NS = 10 * RESTING_LEASE_NS
"""Time before a job's deadline from which its leases do not rest, since a delay could fail it."""


def renewal_ns(offer: Offer) -> Duration:
    """Return the interval at which the lease in an offer must be renewed."""
    return max(RENEWAL_GAP_MIN_NS, offer.lease_ns // RENEWALS_A_LEASE)


RELEASED_TRIPS = 4
"""Number of one-way trips between the end of a shard and the arrival of its release.

They are the report, the request for the output, the output, and the release.
"""


class Renewals:
    """Decides when a holder renews its leases, and with whom.

    Behind a gap, one renewal waits in custody and the next is sent when that one has arrived. The
    coordinator expects none sooner, because it predicts the same contact.
    """

    def __init__(self, me: NodeId, directory: Directory, gaps: Gaps, pace: Pace) -> None:
        self._pace = pace
        self._me = me
        self._directory = directory
        self._gaps = gaps
        self.due_at: Instant | None = None
        self._silent_until: dict[NodeId, Instant] = {}
        """The predicted arrival of the renewal that is waiting for each node behind a gap."""
        self._unreached: set[NodeId] = set()
        """The nodes to which a message has been lost since the last renewal."""
        self._quiet: dict[Lease, tuple[NodeId, Instant, Instant]] = {}
        """The coordinator of each quiet lease, and its presence and this node's at the offer."""
        self._calm_since: dict[NodeId, Instant] = {}
        """The time from which each coordinator's leases have needed nothing but renewals."""
        self._resting: dict[NodeId, object] = {}
        """The coordinators whose leases rest, each with the epochs on which that relies."""

    def on_held(self, shard: HeldShard, now: Instant) -> None:
        """Schedule a new lease's first renewal, which is early because `Accept` may be lost."""
        self._calm_since[shard.scheduler] = now
        self.due_by(now + renewal_ns(shard.offer))
        if (own := shard.offer.quiet_presence) is not None:
            theirs = self._gaps.presence_if_in_contact(shard.scheduler, now)
            if theirs is not None:
                self._quiet[shard.lease] = (shard.scheduler, theirs, own)

    def end_quiet(self, shard: HeldShard, now: Instant) -> None:
        """Return to frequent renewals of a lease, because it has a result or a new epoch."""
        if shard.scheduler in self._resting:
            self.due_by(now + renewal_ns(shard.offer))
        if self._quiet and shard.lease in self._quiet:
            del self._quiet[shard.lease]
            self.due_by(now + renewal_ns(shard.offer))

    def review_quiet(self, now: Instant) -> None:
        """Renew at once, and often from then on, where a quiet or resting lease is in doubt."""
        for node in self._resting:
            if node in self._unreached or self._gaps.epochs(node, now) != self._resting[node]:
                self._calm_since[node] = now
                self.due_by(now)
        for lease, (node, theirs, own) in list(self._quiet.items()):
            is_same = self._directory.presence_at(self._me) == own and node not in self._unreached
            if not is_same or self._gaps.presence_if_in_contact(node, now) != theirs:
                del self._quiet[lease]
                self.due_by(now)

    def due_by(self, at: Instant) -> None:
        self.due_at = at if self.due_at is None else min(self.due_at, at)

    def gap_ends_at(self, node: NodeId, now: Instant) -> Instant | None:
        """Return when a message to a node arrives, or None if the node is in contact."""
        return self._gaps.arrival(node, now)

    def take_sendable(
        self, shard: HeldShard, now: Instant
    ) -> tuple[LogOutput | CheckpointSaved, ...]:
        """Take a shard's withheld reports, but leave its log if that would be dropped unsent."""
        is_cut_off = shard.has_logged and not self._gaps.has_route(shard.scheduler, now)
        return shard.take_withheld(keeps_log=is_cut_off)

    def on_packet_lost(self, lost: PayloadLost, now: Instant) -> None:
        """Send the next renewal of an unreached coordinator's leases to the guardians as well.

        A holder may never learn that its coordinator is gone: in a lattice, suspicions travel only
        a few hops.
        """
        if lost.port == JOB_PORT and self.due_at is not None:
            self._unreached.add(lost.destination)
            self.review_quiet(now)

    def on_routes_changed(self, now: Instant) -> None:
        """Resume the renewals sooner where a gap ends earlier than predicted."""
        self.review_quiet(now)
        for node, until in self._silent_until.items():
            self._silent_until[node] = min(until, self.gap_ends_at(node, now) or now)
            self.due_by(self._silent_until[node])

    def take(
        self, held: Mapping[Lease, HeldShard], ended_by: Instant, now: Instant
    ) -> list[tuple[NodeId, JobMessage]]:
        """Build the messages that renew the held leases, and schedule the next ones.

        If a shard's coordinator is lost, or a message to it was, its lease is also renewed with all
        guardians of the job.

        Args:
            ended_by: A shard that ended by this time is overdue for release, so its `Finished`
                report may be retransmitted in place of a renewal.
        """
        self._choose_intervals(held, now)
        self.due_at = None
        silent = {node: until for node, until in self._silent_until.items() if until > now}
        gap_ends: dict[NodeId, Instant | None] = dict(silent)
        leases: dict[NodeId, list[Leased]] = {}
        messages: list[tuple[NodeId, JobMessage]] = []
        for lease, shard in held.items():
            others = [node for node in shard.offer.guardians if node != shard.scheduler]
            is_in_doubt = shard.lost or shard.scheduler in self._unreached
            for node in (*(others if is_in_doubt else ()), shard.scheduler):
                awaited = self._awaited(shard, node)
                if awaited not in gap_ends:
                    gap_ends[awaited] = self.gap_ends_at(awaited, now)
                self.due_by(silent.get(awaited) or gap_ends[awaited] or self._next_at(shard, now))
                if awaited in silent:
                    continue
                is_leader = node == shard.scheduler
                if is_leader and gap_ends[awaited] is None:
                    messages += [(node, report) for report in self.take_sendable(shard, now)]
                is_overdue = is_leader and shard.since <= ended_by
                is_in_gap = gap_ends.get(node) is not None
                if shard.finished and is_overdue and shard.repeats_report(is_in_gap=is_in_gap):
                    # A new leader that has placed the shard again adopts only a result.
                    told = (*others, node) if shard.lost else (node,)
                    messages += [(each, shard.finished) for each in told if each not in silent]
                else:
                    leases.setdefault(node, []).append(Leased(*lease, shard.awaits_input))
        self._unreached = set()
        self._silent_until = {node: until for node, until in gap_ends.items() if until}
        for node, leased in sorted(leases.items()):
            for part in batched(leased, SHARDS_RENEWED_MAX):
                messages.append((node, Renew(part, node in self._resting or None)))
        return messages

    def _choose_intervals(self, held: Mapping[Lease, HeldShard], now: Instant) -> None:
        """Decide which leases are still quiet, and which coordinators' leases rest from now on."""
        self._quiet = {lease: terms for lease, terms in self._quiet.items() if lease in held}
        self.review_quiet(now)
        long_ns = self._pace.stretch(LONG_LEASE_NS)
        ends_after = now + self._pace.stretch(REST_MARGIN_NS)
        calm_since: dict[NodeId, Instant] = {}
        for shard in held.values():
            node = shard.scheduler
            needs_answer = shard.lost or shard.finished or shard.awaits_input
            is_long = shard.offer.lease_ns >= long_ns and shard.offer.ends_at >= ends_after
            if needs_answer or not is_long or node in self._unreached:
                calm_since[node] = now
            elif node not in calm_since:
                calm_since[node] = self._calm_since.get(node, now)
        self._calm_since = calm_since
        self._resting = {}
        for node, since in calm_since.items():
            if now < since + self._pace.stretch(REST_AFTER_NS):
                continue
            if self._directory.knows(node) and (epochs := self._gaps.epochs(node, now)):
                self._resting[node] = epochs
            else:
                calm_since[node] = now

    def _next_at(self, shard: HeldShard, now: Instant) -> Instant:
        """Return when to renew a lease again. One that needs an answer is renewed often."""
        if shard.scheduler in self._resting:
            resting_ns = self._pace.stretch(RESTING_LEASE_NS) // RENEWALS_A_LEASE
            return now + max(resting_ns, renewal_ns(shard.offer))
        is_quiet = shard.lease in self._quiet and not (shard.lost or shard.awaits_input)
        return now + renewal_ns(shard.offer) * (QUIET_FACTOR if is_quiet else 1)

    def _awaited(self, shard: HeldShard, node: NodeId) -> NodeId:
        """Return the node whose contact a renewal with `node` depends on.

        A result of this node's own job waits for the sink.
        """
        is_result = node == self._me and shard.finished is not None
        return shard.offer.sink or node if is_result else node
