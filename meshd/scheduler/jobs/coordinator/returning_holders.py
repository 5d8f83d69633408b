"""The rules for the run of a holder that was taken for lost, and then returns.

A coordinator cannot tell a short silence from a death, so it places the shard again at once. The
former holder gets the shard back if no other node has it yet, or if it is the first to have a
result. Until then both copies run.
"""

from enum import Enum, auto

from meshd.scheduler.jobs.coordinator import offers, stages
from meshd.scheduler.jobs.coordinator.claims import FormerLease
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.coordinator.lifecycle import JobEvent
from meshd.scheduler.jobs.states import Phase
from protocols.job import Finished, HolderMessage, Leased
from protocols.types import NodeId


class ReturnedRun(Enum):
    """The decision on the run of a former holder."""

    ADOPTED = auto()
    CONTINUED = auto()
    """The run goes on without a lease, and its next renewal or its result is judged again."""
    USELESS = auto()


def is_adoptable(job: ActiveJob, shard: int) -> bool:
    """Return whether a shard's holder may be running it, on inputs that are known.

    The worker of an executor is never adopted, because two copies of it would both run for ever.
    """
    row = job.shards[shard]
    watch = job.watches[shard]
    if row.holder is None or row.reused or job.split or job.row.spec.piped or watch.awaiting_input:
        return False
    return not job.spec_of(shard).takes or watch.inputs is not None


def may_have_earlier_run(job: ActiveJob, shard: int) -> bool:
    """Return whether a shard's holder may have an adoptable run from before its latest lease."""
    has_claimed = job.watches[shard].claimed_epoch is not None
    is_former = job.shards[shard].holder in job.claims.former.get(shard, ())
    return (has_claimed or is_former) and is_adoptable(job, shard)


def former_lease(job: ActiveJob, node: NodeId, claim: HolderMessage) -> FormerLease | None:
    """Return the lease on which a claim rests, or None if no such lease has ended in silence.

    That may also be the lease of an earlier leader, whose holder has missed the claim window. The
    inputs of its run are then known only if no other shard makes them.
    """
    if job.split is not None:  # Only child jobs hold its rows.
        return None
    shard = claim.shard
    if former := job.claims.former.get(shard, {}).get(node):
        return former if claim.epoch >= former.epoch else None
    if not job.claims.is_inherited(shard, claim.epoch) or node in stages.refused(job, shard):
        return None
    is_adoptable_late = not (job.spec_of(shard).takes or job.row.spec.piped)
    return FormerLease(claim.epoch, None) if is_adoptable_late else None


def judge(job: ActiveJob, node: NodeId, claim: HolderMessage, former: FormerLease) -> ReturnedRun:
    """Decide what becomes of the run that a former holder has renewed or reported."""
    shard = claim.shard
    row = job.shards[shard]
    is_needed = row.phase in (Phase.OFFERED, Phase.HELD) or shard in job.waiting
    has_copy = any(job.shards[copy].holder == node for copy in job.copies[job.shard_of(shard)])
    is_unfed = isinstance(claim, Leased) and claim.unfed
    if not is_needed or has_copy or is_unfed or job.shard_of(shard) in job.outputs:
        return ReturnedRun.USELESS
    if job.spec_of(shard).takes:
        inputs = offers.digest_of_inputs(job, shard)
        if inputs is None:
            return ReturnedRun.CONTINUED  # The holder of an input may be returning too.
        if inputs != former.inputs:
            return ReturnedRun.USELESS
    is_first = claim.code == "ok" if isinstance(claim, Finished) else former.has_result
    is_untaken = row.phase is Phase.WAITING or shard in job.offered_ahead
    if (is_first or is_untaken) and job.allows(JobEvent.LEASE_GRANTED):
        return ReturnedRun.ADOPTED
    return ReturnedRun.CONTINUED
