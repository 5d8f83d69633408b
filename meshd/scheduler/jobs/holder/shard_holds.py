"""The blobs of the shards that a node has accepted."""

from collections.abc import Container

from meshd.cluster.cluster import Cluster
from meshd.core import BlobWanted, OwnerKind
from meshd.network.blobs.holds import Holds
from meshd.scheduler.jobs.holder.held_shard import HeldShard, Lease, RunState
from meshd.scheduler.jobs.job_ids import parse_id
from meshd.scheduler.jobs.receipts import ReceiptSigner
from protocols.types import Cid


class ShardHolds:
    """Holds each shard's blobs under its lease, and keeps it from the queue until all have come."""

    def __init__(self, holds: Holds, receipts: ReceiptSigner, stored: Container[Cid]) -> None:
        self._stored = stored
        self._holds = holds
        self._receipts = receipts
        self._fetching: dict[Lease, HeldShard] = {}
        """The shards that have not yet received all of their inputs."""

    def add(self, shard: HeldShard, cluster: Cluster, *, is_in_batch: bool) -> list[BlobWanted]:
        """Hold the blobs of a newly accepted shard, and return the requests for those it awaits.

        A shard of a batch does not ask for the blobs that are stored already.
        """
        wanted = []
        for cid, source in shard.blobs:
            if is_in_batch and cid in self._stored:
                shard.byte_hops += self._receipts.take_byte_hops(cid)
            else:
                wanted.append((cid, source))
        shard.missing = tuple(dict(wanted))
        self._fetching[shard.lease] = shard
        self._holds.declare(OwnerKind.SHARD, shard.lease, dict(shard.blobs))
        return shard.requests(wanted, cluster) if wanted else []

    def update(self, shard: HeldShard) -> None:
        """Hold a shard's present inputs, checkpoints and outputs, and nothing else."""
        cids = [*dict(shard.blobs), *(checkpoint.state for checkpoint in shard.saved)]
        made = shard.finished
        outputs = (made.output, *(made.out_files or ())) if made else ()
        cids += filter(None, outputs)
        self._holds.declare(OwnerKind.SHARD, shard.lease, cids)
        if shard.offer.is_turn:
            states = (*(given.cid for given in shard.offer.inputs[:1]), *outputs)
            self._holds.mark_states(parse_id(shard.offer.job).stem, states)

    def rename(self, before: Lease, shard: HeldShard) -> None:
        """Move the blobs of an adopted shard to its new lease."""
        if before in self._fetching:
            self._fetching[shard.lease] = shard
        self.update(shard)
        self.remove(before)

    def remove(self, lease: Lease) -> None:
        self._fetching.pop(lease, None)
        self._holds.release(OwnerKind.SHARD, lease)

    def awaiting(self, cid: Cid) -> list[HeldShard]:
        """Return the shards that lack a blob."""
        return [shard for shard in self._fetching.values() if cid in shard.missing]

    def on_stored(self, cid: Cid) -> None:
        """Record a blob's arrival, and charge its transfer to the first shard that lacks it."""
        for shard in self.awaiting(cid):
            shard.missing = tuple(other for other in shard.missing if other != cid)
            shard.byte_hops += self._receipts.take_byte_hops(cid)

    def take_ready(self) -> list[Lease]:
        """Mark the shards that have got all their inputs as queued, and return their leases."""
        ready = []
        for lease, shard in list(self._fetching.items()):
            if shard.state is RunState.FETCHING and not shard.missing and not shard.awaits_input:
                del self._fetching[lease]
                shard.state = RunState.QUEUED
                ready.append(lease)
        return ready
