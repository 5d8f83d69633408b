"""Finds nodes for shards: `ResourceBroker` takes requests, and names the nodes when it knows."""

from __future__ import annotations

from dataclasses import dataclass, replace
from random import Random

from meshd.core import Effect
from meshd.placement.auction import Auction, Auctioneer
from meshd.placement.candidates import CandidateCache, with_energy_cost
from meshd.placement.constraints import PlacementConstraints
from meshd.placement.estimates import RuntimeEstimates, claimed_ns
from meshd.placement.explain import RankedCandidate, rank_candidates
from meshd.placement.messenger import JobMessenger
from meshd.placement.node_loads import LoadTable
from meshd.placement.request import USUAL, Lot, PlacementRequest
from meshd.placement.transfer_cost import TransferCosts
from protocols.features import features_of
from protocols.job import Bid
from protocols.jobspec import JobSpec, PlacementSpec, ShardSpec, StageSpec
from protocols.types import SECOND, Duration, Instant, JobId, NodeId

NODES_MAX = 1 << 20
"""Candidates for work with constraints: nodes that meet them may be far."""

EXPLANATIONS_MAX = 4_096
"""Shards whose candidates are remembered; the oldest are forgotten."""


@dataclass(frozen=True, slots=True)
class ShardPlacement:
    """The node that a shard should go to; None where no node takes it now."""

    job: JobId
    shard: int
    lot: Lot
    node: NodeId | None
    begins_at: Instant
    """When its inputs are expected."""


class ResourceBroker:
    """Puts shards up for auction among the nodes that beacons and routes offer."""

    def __init__(
        self,
        me: NodeId,
        loads: LoadTable,
        constraints: PlacementConstraints,
        transfer_costs: TransferCosts,
        rng: Random,
        pace: int = 1,
    ) -> None:
        self._loads = loads
        self.transfer_costs = transfer_costs
        self._constraints = constraints
        self._messenger = JobMessenger(me, "m", pace)
        self._auctioneer = Auctioneer(rng, pace)
        self._estimates = RuntimeEstimates()
        self._candidates = CandidateCache()
        self._explanations: dict[tuple[JobId, int], tuple[Auction, int]] = {}
        """Of each shard the auction that it was placed by, and its lot there."""

    @property
    def auctions(self) -> int:
        """How many are under way."""
        return len(self._auctioneer)

    @property
    def explanations(self) -> int:
        return len(self._explanations)

    def next_deadline(self) -> Instant | None:
        return self._auctioneer.next_deadline()

    def request(self, request: PlacementRequest, now: Instant) -> list[Effect]:
        """Look for nodes: `take_placements` has them, at once or after the bids asked for."""
        work_ns = self.expect(request.work, request.heaviest)
        is_free = request.spec.placement == PlacementSpec() and not features_of(request.spec)
        count = None if is_free else NODES_MAX
        candidates = self._loads.candidates(request.work.kind, request.sink, now, count)
        groups = self._constraints.eligible_groups(request, candidates, now)
        placed = {shard for shards, _ in groups for shard in shards}
        nowhere = tuple(shard for shard in request.shards if shard not in placed)
        effects: list[Effect] = []
        for shards, eligible in [*groups, *([(nowhere, [])] if nowhere else [])]:
            part = request if shards == request.shards else replace(request, shards=shards)
            lots = self._lots(part)
            table = with_energy_cost(self._candidates.table_of(eligible), work_ns, now)
            has_inputs = any(lot.size_bytes for lot in lots)
            if has_inputs:
                table = self.transfer_costs.with_link_costs(table, now)
            if request.gangs:
                table = table._replace(between_ns=self._loads.delay_between(table, now))
            kind = request.work.kind
            priority = request.spec.priority
            for node, probe in self._auctioneer.open(part, lots, table, now, kind, priority):
                haul_bytes = 0 if has_inputs else None
                effects.append(self._messenger.send(node, probe, now, haul_bytes))
        return effects

    def on_bid(self, source: NodeId, bid: Bid, now: Instant) -> None:
        self._loads.on_bid(source, bid, now)
        self._auctioneer.on_bid(source, bid, now)

    def wake(self, now: Instant) -> None:
        self._auctioneer.wake(now)

    def take_placements(self, now: Instant) -> list[ShardPlacement]:
        """What was decided since the last call."""
        return [
            placement
            for auction in self._auctioneer.take_results()
            for placement in self._placements(auction, now)
        ]

    def _placements(self, auction: Auction, now: Instant) -> list[ShardPlacement]:
        request: PlacementRequest = auction.subject
        placements = []
        for index, node in auction.nodes.items():
            shard = request.shards[index]
            lot = auction.lots[index]
            self._explanations.pop((request.job, shard), None)
            self._explanations[request.job, shard] = (auction, index)
            if len(self._explanations) > EXPLANATIONS_MAX:
                del self._explanations[next(iter(self._explanations))]
            follows = index > 0 and auction.lots[index - 1].gang == lot.gang is not None
            begins_at = auction.ends_at.get(index - 1, now) if follows else now
            placements.append(ShardPlacement(request.job, shard, lot, node, begins_at))
        return placements

    def explain(self, job: JobId, shard: int) -> tuple[Instant, list[RankedCandidate]] | None:
        """When a shard was placed last, and how each candidate stood; None once forgotten."""
        explanation = self._explanations.get((job, shard))
        if explanation is None:
            return None
        auction, lot = explanation
        return auction.decided_at, rank_candidates(auction, lot)

    # --- what shards take -----------------------------------------------------------------------

    def _lots(self, request: PlacementRequest) -> list[Lot]:
        """Shards run the same, but for parts of pipelines, of which each has a model of its own."""
        lots = []
        for shard in request.shards:
            gang = request.gangs.get(shard)
            spec = request.spec
            work = request.work if gang is None else spec.work(spec.shards[shard])
            own = request.own.get(shard, USUAL)
            refused = request.declined.get(shard, ())
            lots.append(self.lot(work, own, refused, gang))
        return lots

    def lot(
        self,
        work: JobSpec | StageSpec,
        own: ShardSpec,
        refused: tuple[NodeId, ...] = (),
        gang: int | None = None,
    ) -> Lot:
        """What a shard that runs this work asks of its node."""
        blobs = (work.model, *(file.cid for file in work.files), own.input)
        size_bytes = self.transfer_costs.size_bytes(blobs)
        return Lot(self.expect(work, own), refused, size_bytes, gang, work.output_bytes)

    def expect(self, work: JobSpec | StageSpec, own: ShardSpec) -> Duration:
        """How long a shard that runs this work will take at speed 1."""
        return self._estimates.expect(_sort(work), claimed_ns(work, own))

    def learn(self, spec: JobSpec, own: ShardSpec, took_ns: Duration) -> None:
        """A shard of this job has taken so long, at speed 1."""
        work = spec.work(own)
        longest_ns = round(work.limits.wall_s * SECOND)
        self._estimates.learn(_sort(work), claimed_ns(work, own), min(took_ns, longest_ns))


def _sort(work: JobSpec | StageSpec) -> tuple[str, str]:
    """Work of one sort is taken to be alike. Commands have no model: their name counts."""
    return work.kind, work.model or work.name
