"""The holder's side of reuse: a lease under which a node reports a stored output of an earlier run.

A recall needs no slot, worker or power, so even a sink that runs no work answers it.
"""

from collections import Counter
from collections.abc import Mapping

from meshd.core import RecallOutput
from meshd.scheduler.jobs.holder.admission import HELD_MAX, ShardAdmission
from meshd.scheduler.jobs.holder.held_shard import HeldShard, Lease
from protocols.job import Offer
from protocols.types import JobId, NodeId


class Recalls:
    """Admits recalls, and keeps track of those for which the blob store has yet to answer."""

    def __init__(self, admission: ShardAdmission, held: Mapping[Lease, HeldShard]) -> None:
        self._admission = admission
        self._held = held
        self.pending: dict[str, HeldShard] = {}
        """The unanswered recalls, by the ids of their runs."""
        self.counts: Counter[JobId] = Counter()
        """The number of unanswered recalls of each job."""

    def refusal(self, scheduler: NodeId, offer: Offer) -> str:
        """Return the code with which this node declines a recall, or "".

        It serves a coordinator that could also run the shard here, or keep a second copy here.
        """
        if max(len(self._held), len(self.pending)) >= HELD_MAX:
            return "queue-full"
        if offer.waits_ns is not None or f"{offer.job}/{offer.shard}/{offer.epoch}" in self.pending:
            return "not-held"
        admission = self._admission
        return admission.policy_refusal(scheduler, offer.kind) and admission.child_refusal(
            scheduler
        )

    def begin(self, shard: HeldShard) -> RecallOutput:
        """Return the request for a shard's stored output."""
        options = shard.offer.options
        assert options is not None and options.recall is not None
        self.pending[shard.run] = shard
        self.counts[shard.offer.job] += 1
        return RecallOutput(shard.run, options.recall, options.publish)

    def end(self, run: str) -> HeldShard | None:
        """Forget an answered recall, and return its shard unless that has been released."""
        shard = self.pending.pop(run)
        self.counts[shard.offer.job] -= 1
        if not self.counts[shard.offer.job]:
            del self.counts[shard.offer.job]
        return shard if self._held.get(shard.lease) is shard else None
