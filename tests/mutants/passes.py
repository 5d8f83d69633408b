"""Planted bugs in the handling of gaps between passes, and of passes that defy the plan."""

from meshd.cluster.tolerances import Tolerance
from meshd.network.forwarding.link_contacts import LinkContacts
from meshd.network.forwarding.neighbours import Neighbours
from meshd.network.forwarding.passes import Passes
from meshd.network.membership import membership
from meshd.scheduler.jobs.coordinator import offers
from meshd.scheduler.jobs.coordinator.lease_deadline import LeaseDeadlines
from meshd.scheduler.jobs.coordinator.lease_grants import LeaseGrants
from meshd.scheduler.jobs.guardian import guardian_needs
from meshd.scheduler.jobs.holder.renewals import Renewals
from meshd.scheduler.placement import gaps, replicas
from meshd.scheduler.placement.gaps import Gaps
from meshd.scheduler.replication.raft import RaftNode
from protocols.types import HOUR, SECOND
from tests.mutants.registry import mutant, together_with
from tests.mutants.seed_kinds import FLEETS, MISSED_PASSES, WRONG_PASSES


@mutant(
    "a dial that outlasts a short pass counts as a failure",
    Neighbours,
    "_on_dial_failed",
    among=FLEETS,
)
def short_pass_taken_for_failure(original):
    def on_dial_failed(self, node, code, message, now):
        self._contacts.is_due = lambda node, since, now: True
        effects = original(self, node, code, message, now)
        del self._contacts.is_due
        return effects

    return on_dial_failed


@together_with(LeaseDeadlines, "may_be_held_up", lambda *_: False)
@mutant(
    "a lease expires although its renewal waits for a pass",
    LeaseDeadlines,
    "renewal_due_at",
    among=FLEETS,
)
def lease_expires_in_gap(original):
    return lambda self, node, patience_ns, now: min(
        original(self, node, patience_ns, now), now + HOUR // 6
    )


@mutant("a holder keeps renewing its leases during a gap", Renewals, "gap_ends_at", among=FLEETS)
def renewals_into_gap(original):
    return lambda self, node, now: None


@mutant("a job's messages expire before the next pass", Gaps, "outlast", among=FLEETS)
def messages_expire_in_gap(original):
    return lambda self, effect, now: effect


@mutant("the last seconds of a gap are taken for contact", Gaps, "arrival", among=FLEETS)
def gap_ends_early(original):
    def arrival(self, node, now):
        at = original(self, node, now)
        return at if at and at > now + 20 * SECOND else None

    return arrival


@mutant(
    "a follower starts an election during a predicted gap",
    RaftNode,
    "_leader_excused_until",
    among=FLEETS,
)
def election_in_gap(original):
    return lambda self, now: 0


@together_with(replicas, "STEADY", Tolerance(24 * HOUR))
@mutant(
    "a job is guarded by nodes behind gaps of hours",
    guardian_needs,
    "stays_in_contact",
    among=FLEETS,
)
def guardians_behind_gaps(original):
    return lambda router, cluster, me, node, ends_at, now: True


@mutant("a pass is judged at its first failed dial", Passes, "is_pass", among=WRONG_PASSES)
def pass_judged_at_once(original):
    return lambda self, node, now: False


@mutant(
    "a node is declared dead after one missed pass",
    membership,
    "MISSED_PASSES_MAX",
    among=WRONG_PASSES,
)
def dead_after_one_pass(original):
    return 1


@mutant(
    "a lease expires although a pass has held up its renewal",
    LeaseDeadlines,
    "may_be_held_up",
    among=WRONG_PASSES,
)
def overdue_lease_expires(original):
    return lambda *_: False


@mutant(
    "a job's messages expire if their pass is late", gaps, "PASS_TOLERANCE_NS", among=WRONG_PASSES
)
def messages_expire_before_late_pass(original):
    return 0


@mutant(
    "a link that outlasts its pass is never closed", LinkContacts, "is_covered", among=WRONG_PASSES
)
def late_link_never_closes(original):
    return lambda self, link, now: original(self, link, now) or link.link not in self._contact_ends


@mutant(
    "a holder that is lost behind a gap is told to stop",
    LeaseGrants,
    "_give_up_on_holder",
    among=MISSED_PASSES,
)
def absent_holder_released(original):
    return lambda self, job, shard, code, now: self.reclaim(job, shard, code, now)


@mutant(
    "a returning holder's run is adopted although its inputs changed",
    LeaseGrants,
    "_on_return",
    among=MISSED_PASSES,
)
def adopted_with_old_inputs(original):
    def on_return(self, job, node, claim, now):
        former = job.claims.former.get(claim.shard, {})
        if node in former:
            former[node] = former[node]._replace(inputs=offers.digest_of_inputs(job, claim.shard))
        return original(self, job, node, claim, now)

    return on_return
