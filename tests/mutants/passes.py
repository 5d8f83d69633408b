"""Planted bugs in the handling of predicted gaps between passes."""

from __future__ import annotations

from meshd.network.forwarding.neighbours import Neighbours
from meshd.routing.tolerances import Tolerance
from meshd.scheduler.jobs import replicator
from meshd.scheduler.jobs.lease_deadline import LeaseDeadlines
from meshd.scheduler.jobs.renewals import Renewals
from meshd.scheduler.placement import replicas
from meshd.scheduler.placement.gaps import Gaps
from meshd.scheduler.replication.raft import RaftNode
from protocols.types import HOUR, SECOND
from tests.mutants.registry import mutant, together_with


@mutant("a dial that outlasts a short pass counts as a failure", Neighbours, "_on_dial_failed")
def short_pass_taken_for_failure(original):
    def on_dial_failed(self, node, code, message, now):
        self._contact_goes_on = lambda node, since, now: True
        effects = original(self, node, code, message, now)
        del self._contact_goes_on
        return effects

    return on_dial_failed


@mutant("a lease expires although its renewal waits for a pass", LeaseDeadlines, "renewal_due_at")
def lease_expires_in_gap(original):
    return lambda self, node, patience_ns, now: min(
        original(self, node, patience_ns, now), now + HOUR // 6
    )


@mutant("a holder keeps renewing its leases during a gap", Renewals, "gap_ends_at")
def renewals_into_gap(original):
    return lambda self, node, now: None


@mutant("a job's messages expire before the next pass", Gaps, "outlast")
def messages_expire_in_gap(original):
    return lambda self, effect, now: effect


@mutant("the last seconds of a gap are taken for contact", Gaps, "arrival")
def gap_ends_early(original):
    def arrival(self, node, now):
        at = original(self, node, now)
        return at if at and at > now + 20 * SECOND else None

    return arrival


@mutant("a follower starts an election during a predicted gap", RaftNode, "_leader_excused_until")
def election_in_gap(original):
    return lambda self, now: 0


@together_with(replicas, "STEADY", Tolerance(24 * HOUR))
@mutant("a job is guarded by nodes behind gaps of hours", replicator, "stays_in_contact")
def guardians_behind_gaps(original):
    return lambda router, me, node, ends_at, now: True
