"""Batching of tiny shards: a node is offered many at once and reports them under one signature.

Normal placement does not suit such shards, because their queue drains faster than load beacons are
updated, and an auction costs more than running a shard. Instead, a node has at most two batches and
is sent the next when it has finished one. Each shard keeps its own row and lease epoch, so if a
batch is lost, only the shards without a result run again.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import islice

from meshd.cluster.cluster import Cluster
from meshd.routing.router import Router
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.timing import BATCH_NS
from meshd.scheduler.placement.candidates import Candidate
from meshd.scheduler.placement.constraints import PlacementConstraints, advertised_by, memory_of
from meshd.scheduler.placement.gpu_needs import gpu_places
from meshd.scheduler.placement.holders import record_offer
from meshd.scheduler.placement.node_loads import LoadTable
from meshd.scheduler.placement.queue_room import GPU_QUEUE_MAX
from meshd.scheduler.placement.request import Lot, PlacementRequest, shards_at_once
from meshd.scheduler.placement.transfer_cost import TransferCosts
from protocols.receipt import BATCH_SHARDS_MAX
from protocols.types import Instant, NodeId

BATCHED_SHARDS_MIN = 65
"""Minimum number of shards for a job to be batched. A smaller job needs only one auction."""


def is_tiny(job: ActiveJob) -> bool:
    """Return whether a job qualifies for batching: many independent shards, measured as short."""
    spec = job.row.spec
    is_plain = not (job.staged or spec.stages or job.row.copies or spec.placement.spread)
    return is_plain and len(job.shards) >= BATCHED_SHARDS_MIN and 0 < job.run_ns <= BATCH_NS


@dataclass(frozen=True, slots=True)
class ShardBatcher:
    """Assigns the waiting shards of a job to nodes in batches, without an auction.

    The methods lazily yield (node, shard numbers). The caller must offer each batch before it takes
    the next, or the same shards would be chosen twice.
    """

    router: Router
    cluster: Cluster
    loads: LoadTable
    constraints: PlacementConstraints

    def refill(
        self, job: ActiveJob, node: NodeId, now: Instant
    ) -> Iterator[tuple[NodeId, list[int]]]:
        """Yield another batch for a node that reported a result, if it has at most one left."""
        is_low = job.unfinished[node] <= job.batch_sizes.get(node, BATCH_SHARDS_MAX)
        if is_low and job.waiting:
            candidate = self.loads.candidate(node, job.row.spec.kind, job.sink, now)
            yield from self._batches(job, [candidate] if candidate else [], now)

    def recruit(
        self, job: ActiveJob, costs: TransferCosts, now: Instant
    ) -> Iterator[tuple[NodeId, list[int]]]:
        """Yield first batches for idle nodes that can return results before the job is done.

        Each call at most doubles the number of nodes that have been given batches.
        """
        spec = job.row.spec
        lot = Lot(job.run_ns, blobs=tuple(costs.platform_blobs(spec, spec)))
        left_ns = len(job.waiting) * job.run_ns // max(1, len(job.batch_sizes))
        idle = [
            each
            for each in self.loads.candidates(job.row.spec.kind, job.sink, now)
            if each.node not in job.batch_sizes and not job.unfinished[each.node]
            if not each.wait_ns and 3 * each.to_ns + each.back_ns < left_ns
            if costs.sending_ns(lot, each.node, now) < left_ns
        ]
        for node, shards in self._batches(job, idle[: len(job.batch_sizes)], now):
            if shards:
                record_offer(costs.context, lot, node, now)
            yield node, shards

    def _batches(
        self, job: ActiveJob, candidates: list[Candidate], now: Instant
    ) -> Iterator[tuple[NodeId, list[int]]]:
        spec = job.row.spec
        request = PlacementRequest(job.name, spec, spec, (0,), job.sink)
        refused = self.constraints.reasons(request, candidates, now)
        has_holders = bool(spec.shards[0].held_by)
        for each in (each for each in candidates if each.node not in refused):
            size = self._size(job, each)
            job.on_batch(each.node, size)
            room = min(2 * size - job.unfinished[each.node], size)
            free = (
                number
                for number in (_own_first(job, each.node) if has_holders else job.waiting)
                if number not in job.being_placed and number not in job.claims.absent
                if each.node not in job.watches[number].setbacks.avoided
            )
            yield each.node, list(islice(free, max(0, room)))

    def _size(self, job: ActiveJob, candidate: Candidate) -> int:
        """Return a batch size that keeps a node busy until its next batch can arrive.

        Batches shrink towards the end of the job, so that the remaining shards are spread out.
        """
        spec = job.row.spec
        limits = spec.limits
        memory_mb = memory_of(self.cluster, candidate.node) if limits.reservation_mb else 0
        at_once = shards_at_once(limits, candidate.slots, memory_mb)
        size_max = BATCH_SHARDS_MAX
        if places := gpu_places(spec, spec, advertised_by(self.cluster, candidate.node)):
            at_once = min(at_once, places)
            size_max = GPU_QUEUE_MAX // 2
        lasts_ns = at_once * (BATCH_NS + 2 * candidate.to_ns)
        share = len(job.waiting) // (1 + len(job.batch_sizes))
        return max(1, min(lasts_ns // job.run_ns, max(share, 4), size_max))


def _own_first(job: ActiveJob, node: NodeId) -> Iterator[int]:
    """Yield a job's waiting shards, beginning with those whose inputs a node has published."""
    shards = job.row.spec.shards
    yield from (number for number in job.waiting if shards[number].held_by == node)
    yield from (number for number in job.waiting if shards[number].held_by != node)
