"""Bundles: tiny shards of one job that a node gets together, and reports under one signature.

Beacons are older than such a queue lasts, and an auction costs more than a run. So a node gets its
next bundle when it reports the last but one. Each shard keeps its own row and epoch: of a bundle
that is lost, only shards without a result run again.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import islice

from meshd.jobs.job import ActiveJob
from meshd.placement.candidates import Candidate
from meshd.placement.constraints import PlacementConstraints, missing_features
from meshd.placement.node_loads import LoadTable
from meshd.placement.request import PlacementRequest
from meshd.routing.router import Router
from protocols.features import SHARD_BATCHES
from protocols.receipt import BATCH_SHARDS_MAX
from protocols.types import MILLISECOND, Instant, NodeId

BATCH_NS = 50 * MILLISECOND
"""The work of a bundle for each slot, and the longest that a result waits for the others."""

BATCHED_SHARDS_MIN = 65
"""Shards of a job: fewer are placed by one auction."""

_FEATURES = frozenset([SHARD_BATCHES])


def accepts_batches(router: Router, node: NodeId) -> bool:
    return not missing_features(router, node, _FEATURES)


def is_tiny(job: ActiveJob) -> bool:
    """Whether its shards are many, independent, and short by what they took."""
    spec = job.row.spec
    is_plain = not (job.staged or spec.stages or job.row.copies or spec.placement.spread)
    return is_plain and len(job.shards) >= BATCHED_SHARDS_MIN and 0 < job.run_ns <= BATCH_NS


@dataclass(frozen=True, slots=True)
class ShardBatcher:
    """Chooses nodes and the shards of their bundles; the caller offers each before the next."""

    router: Router
    loads: LoadTable
    constraints: PlacementConstraints

    def refill(
        self, job: ActiveJob, node: NodeId, now: Instant
    ) -> Iterator[tuple[NodeId, list[int]]]:
        """A node has reported a result."""
        is_low = job.unfinished[node] <= job.batch_sizes.get(node, BATCH_SHARDS_MAX)
        if is_low and job.waiting:
            candidate = self.loads.candidate(node, job.row.spec.kind, job.sink, now)
            yield from self._batches(job, [candidate] if candidate else [], now)

    def recruit(self, job: ActiveJob, now: Instant) -> Iterator[tuple[NodeId, list[int]]]:
        """Idle nodes that have had none, and can answer before the others have done it all."""
        left_ns = len(job.waiting) * job.run_ns // max(1, len(job.batch_sizes))
        idle = [
            each
            for each in self.loads.candidates(job.row.spec.kind, job.sink, now)
            if each.node not in job.batch_sizes and not job.unfinished[each.node]
            if not each.wait_ns and 3 * each.to_ns + each.back_ns < left_ns
        ]
        return self._batches(job, idle[: len(job.batch_sizes)], now)

    def _batches(
        self, job: ActiveJob, candidates: list[Candidate], now: Instant
    ) -> Iterator[tuple[NodeId, list[int]]]:
        spec = job.row.spec
        request = PlacementRequest(job.name, spec, spec, (0,), job.sink)
        refused = self.constraints.reasons(request, candidates, now)
        for each in (each for each in candidates if each.node not in refused):
            size = job.batch_sizes[each.node] = self._size(job, each)
            room = min(
                2 * size - job.unfinished[each.node],
                size if accepts_batches(self.router, each.node) else 1,
            )
            free = (
                number
                for number in job.waiting
                if number not in job.being_placed and each.node not in job.watches[number].declined
            )
            yield each.node, list(islice(free, max(0, room)))

    def _size(self, job: ActiveJob, candidate: Candidate) -> int:
        """It lasts until the next one can be there; smaller towards the end of the job."""
        lasts_ns = candidate.slots * (BATCH_NS + 2 * candidate.to_ns)
        share = len(job.waiting) // (1 + len(job.batch_sizes))
        return max(1, min(lasts_ns // job.run_ns, max(share, 4), BATCH_SHARDS_MAX))
