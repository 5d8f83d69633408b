"""The entry point to placement: `ResourceBroker` turns placement requests into node choices."""

import heapq
from collections.abc import Container, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cache
from random import Random

import msgspec
import numpy as np

from meshd.base.waits import REAL_TIME, Pace
from meshd.cluster.tolerances import PLACEMENT
from meshd.core import Effect
from meshd.scheduler.placement.across_passes import schedule_of
from meshd.scheduler.placement.auction import Auction, Auctioneer
from meshd.scheduler.placement.candidate_search import NEAREST_MAX
from meshd.scheduler.placement.candidates import (
    Candidate,
    CandidateCache,
    CandidateTable,
    Longs,
    table_of,
    with_energy_cost,
    with_forecast,
    with_sizes,
)
from meshd.scheduler.placement.constraints import (
    PlacementConstraints,
    advertised_by,
    is_unconstrained,
    memory_of,
)
from meshd.scheduler.placement.earliest_finish import from_beacons
from meshd.scheduler.placement.estimates import RuntimeEstimates, claimed_ns, sort_of
from meshd.scheduler.placement.explain import RankedCandidate, rank_candidates
from meshd.scheduler.placement.forecast import Booking, Forecast
from meshd.scheduler.placement.gaps import Gaps
from meshd.scheduler.placement.gpu_needs import (
    accelerator_of,
    demand_on,
    gpu_places,
    gpu_share_on,
)
from meshd.scheduler.placement.messenger import JobMessenger
from meshd.scheduler.placement.node_loads import LoadTable
from meshd.scheduler.placement.own_rule import OwnPlacement
from meshd.scheduler.placement.queue_room import behind_gpus
from meshd.scheduler.placement.request import (
    INDEPENDENT,
    USUAL,
    Blob,
    Dependencies,
    Lot,
    PlacementRequest,
    expected_bytes,
    shards_at_once,
)
from meshd.scheduler.placement.rule_view import RuleRefusal
from meshd.scheduler.placement.transfer_cost import LIGHT_BYTES, TransferCosts
from meshd.scheduler.placement.widening import CANDIDATES_PER_SHARD, free_slots, is_worth_widening
from protocols.bounds import PUSHED_BYTES_MAX, SLOTS_MAX
from protocols.job import Bid, Probe
from protocols.jobspec import ANY_ACCELERATOR, JobSpec, Limits, ShardSpec, StageSpec
from protocols.packet_labels import PacketLabel
from protocols.types import SECOND, Cid, Duration, Instant, JobId, NodeId

NODES_MAX = 1 << 20
"""Candidate limit for jobs with constraints or required features.

It is effectively unlimited, because the only eligible nodes may be far away.
"""

EXPLANATIONS_MAX = 4_096
"""Maximum number of shard placements kept for `meshd job explain`. The oldest is evicted first."""

DEFERRAL_REVIEW_NS = 10 * SECOND
"""Minimum interval between two checks that deferred offers still have something to wait for.

The interval grows to half the age of the latest deferral, so that a long gap costs few wake-ups.
"""


@dataclass(frozen=True, slots=True)
class ShardPlacement:
    """The placement decision for one shard."""

    job: JobId
    shard: int
    lot: Lot
    node: NodeId | None
    """The node to offer the shard to, or None if no node can take it now."""
    begins_at: Instant
    """Time at which the shard's inputs are expected to exist.

    In a pipeline this is the end of the previous stage. Otherwise it is the time of the decision.
    """
    booking: Booking | None = None
    """The shard's predicted times on that node, or None for a shard of a pipeline."""
    refusal: RuleRefusal | None = None
    """The reason why a user's rule will never place the shard, or None if it has not said so."""


class ResourceBroker:
    """Finds nodes for shards by auctioning them among the reachable, eligible nodes.

    Call `request`, pass on bids and timer expiries through `on_bid` and `wake`, and collect the
    decisions with `take_placements`. The broker also learns how long each type of work takes.
    """

    def __init__(
        self,
        me: NodeId,
        loads: LoadTable,
        constraints: PlacementConstraints,
        transfer_costs: TransferCosts,
        rng: Random,
        pace: Pace = REAL_TIME,
        rule: OwnPlacement | None = None,
        estimates: RuntimeEstimates | None = None,
    ) -> None:
        self.rule = rule
        """The user's placement rule, which places every shard that is not in a pipeline."""
        self._loads = loads
        self.transfer_costs = transfer_costs
        self._constraints = constraints
        self._messenger = JobMessenger(me, PacketLabel.BROKER, pace)
        self._auctioneer = Auctioneer(rng, pace)
        self._estimates = estimates or RuntimeEstimates()
        self._candidates = CandidateCache()
        self._deferred: dict[JobId, list[tuple[Instant, int, ShardPlacement]]] = {}
        """A heap for each job of the placements whose offers wait for a later pass."""
        self._deferred_at: Instant = 0
        self._freed_bytes: dict[NodeId, int] = {}
        """The bytes that packs have freed on the way to a node, less the inputs sent instead."""
        self._review_at: Instant = 0
        self._explanations: dict[tuple[JobId, int], tuple[Auction, int]] = {}
        """The auction that placed each (job, shard), and the shard's lot index in that auction."""

    @property
    def auctions(self) -> int:
        """The number of auctions that are waiting for bids."""
        return len(self._auctioneer)

    @property
    def explanations(self) -> int:
        """The number of shard placements that `explain` can still report on."""
        return len(self._explanations)

    def next_deadline(self) -> Instant | None:
        bids_at = self._auctioneer.next_deadline()
        if not self._deferred:
            return bids_at
        times = [self._review_at, *(heap[0][0] for heap in self._deferred.values())]
        return min(times if bids_at is None else [*times, bids_at])

    def deferred(self, job: JobId) -> list[ShardPlacement]:
        """Return a job's placements that are decided, but whose offers are not due yet."""
        return [placement for _, _, placement in self._deferred.get(job, ())]

    def forget(self, job: JobId, shards: int) -> None:
        """Drop the explanations of a job that has been deleted."""
        for shard in range(shards):
            self._explanations.pop((job, shard), None)

    def cancel(self, job: JobId) -> None:
        """Give up the deferred placements of a job that this node no longer runs."""
        if self.rule is not None:
            self.rule.forget(job)
        for _, shard, placement in self._deferred.pop(job, ()):
            assert placement.node is not None
            self._loads.on_ended(placement.node, (job, shard))

    def request(self, request: PlacementRequest, now: Instant) -> list[Effect]:
        """Start placing the requested shards, and return the effects that send the probes.

        The decisions appear in `take_placements`: immediately if no node is probed, otherwise as
        the bids arrive.

        Raises:
            InputError: "bad-function" if the user's placement rule fails.
        """
        work_ns = self.expect(request.work, request.heaviest)
        groups = self._eligible_groups(request, now)
        placed = {shard for shards, _ in groups for shard in shards}
        nowhere = tuple(shard for shard in request.shards if shard not in placed)
        effects: list[Effect] = []
        for shards, eligible in [*groups, *([(nowhere, [])] if nowhere else [])]:
            part = request if shards == request.shards else replace(request, shards=shards)
            away = {each.node for each in eligible if each.is_away} if part.dependencies else ()
            lots = self.lots(part, away)
            table = with_energy_cost(self._candidates.table_of(eligible), work_ns, now)
            has_inputs = any(lot.size_bytes or lot.blobs for lot in lots)
            if has_inputs:
                table = self.transfer_costs.with_link_costs(table, now)
            if request.gangs:
                table = self.for_pipelines(table, part, now)
            else:
                table = self.in_contact_time(table, part, eligible, now, self._loads.gaps, lots)
            if self.rule is not None and not request.gangs:
                conditions = [self._loads.condition_of(node, now) for node in table.nodes]
                choose = self.rule.chooser(part, lots, eligible, table, conditions, now)
                self._auctioneer.assign_by(choose, part, lots, table, now)
                continue
            kind = request.work.kind
            priority = request.spec.priority
            for node, probe in self._auctioneer.open(part, lots, table, now, kind, priority):
                sized = self._sized_probe(probe, request, node)
                if sized.slots or sized.memory_mb or sized.gpus:
                    self._loads.on_wide_probe(node, probe.ask)
                effects.append(self._messenger.send(node, sized, now, 0 if has_inputs else None))
        return effects

    def _sized_probe(self, probe: Probe, request: PlacementRequest, node: NodeId) -> Probe:
        """Return a probe with the size that the requested shards have on a node."""
        limits = request.work.limits
        if _is_wide(limits) or request.user:
            probe = msgspec.structs.replace(
                probe,
                slots=limits.slots if limits.slots > 1 else None,
                memory_mb=limits.reservation_mb or None,
                user=request.user,
            )
        if request.uses_gpus:
            demand = demand_on(request.spec, request.work, self._features_of(node))
            is_optional = (
                demand.gpus and accelerator_of(request.spec, request.work) == ANY_ACCELERATOR
            )
            probe = msgspec.structs.replace(
                probe,
                gpus=demand.gpus or None,
                gpu_memory_mb=demand.memory_mb or None,
                is_gpu_optional=bool(is_optional) or None,
            )
        return probe

    def _features_of(self, node: NodeId) -> tuple[str, ...]:
        return advertised_by(self.transfer_costs.cluster, node)

    def _gpu_places(self, request: PlacementRequest, node: NodeId) -> int:
        return gpu_places(request.spec, request.work, self._features_of(node))

    def with_gpu_waits(
        self, request: PlacementRequest, candidates: list[Candidate], now: Instant
    ) -> list[Candidate]:
        """Return the candidates with the room and the wait that their GPUs leave a request."""
        if not request.uses_gpus:
            return candidates
        work_ns = self.expect(request.work, request.heaviest)
        adjusted = []
        for each in candidates:
            if not (places := self._gpu_places(request, each.node)):
                adjusted.append(each)
                continue
            own = self._loads.booked_on(each.node).values()
            booked = [b for b in own if b.gpu_share and b.priority >= request.spec.priority]
            queued = self._loads.queued_for_gpus(each.node, now)
            adjusted.append(behind_gpus(each, places, booked, queued, work_ns))
        return adjusted

    def _with_gpus(
        self, booking: Booking, request: PlacementRequest, node: NodeId, now: Instant
    ) -> Booking:
        """Return a booking with its share of the GPUs. In contact, that takes no further slots."""
        share = gpu_share_on(request.spec, request.work, self._features_of(node))
        is_near = share and not PLACEMENT.is_gap(booking.ready_at - now)
        slots = request.work.limits.slots if is_near else booking.slots
        return booking._replace(gpu_share=share, slots=slots)

    def _sized(self, table: CandidateTable, request: PlacementRequest) -> CandidateTable:
        """Return the table with as many places on each node as its slots, memory and GPUs allow."""
        limits = request.work.limits
        if not (_is_wide(limits) or request.uses_gpus):
            return table
        at_once = [
            shards_at_once(limits, slots, memory_of(self.transfer_costs.cluster, node))
            for node, slots in zip(table.nodes, table.slots.tolist(), strict=True)
        ]
        if request.uses_gpus:
            places = [self._gpu_places(request, node) or SLOTS_MAX for node in table.nodes]
            at_once = list(map(min, at_once, places))
            table = table._replace(needs_gpus=min(places, default=SLOTS_MAX) < SLOTS_MAX)
        work_ns = self.expect(request.work, request.heaviest)
        return with_sizes(table, np.array(at_once, np.int64), work_ns)

    def _eligible_groups(
        self, request: PlacementRequest, now: Instant
    ) -> list[tuple[tuple[int, ...], list[Candidate]]]:
        """Group the requested shards that some node may run by the candidates for them."""
        count = None if is_unconstrained(request.spec) else NODES_MAX
        if named := frozenset(request.spec.placement.nodes):
            candidates = self._loads.named_candidates(named, request.work.kind, request.sink, now)
        else:
            candidates = self._loads.candidates(request.work.kind, request.sink, now, count)
            if count is None and CANDIDATES_PER_SHARD * len(request.spec.shards) > len(candidates):
                candidates = self._widened(request, candidates, now)
        if request.is_in_contact:
            candidates = [each for each in candidates if not each.is_away]
        candidates = self._loads.with_room_for(request, candidates, now)
        candidates = self.with_gpu_waits(request, candidates, now)
        return self._constraints.eligible_groups(request, candidates, now)

    def _widened(
        self, request: PlacementRequest, candidates: list[Candidate], now: Instant
    ) -> list[Candidate]:
        """Add farther candidates while the requested shards would wait longer than a move takes.

        All inputs leave over this node's links. More nodes therefore help only if those links can
        supply the present ones before their first shards end.
        """
        count = max(len(candidates), NEAREST_MAX)
        count_max = CANDIDATES_PER_SHARD * len(request.spec.shards)
        wanted = CANDIDATES_PER_SHARD * len(request.shards)
        while count <= len(candidates) < count_max and free_slots(candidates) < wanted:
            farthest = candidates[-1]
            lot = max(self.lots(request), key=lambda each: each.work_ns)
            size_bytes = lot.small_bytes + sum(blob.size_bytes for blob in lot.blobs)
            moved = Lot(0, size_bytes=size_bytes + lot.output_bytes)
            slots = sum(each.slots for each in candidates)
            moving_ns = slots * self.transfer_costs.sending_ns(moved, farthest.node, now)
            moving_ns += 3 * farthest.to_ns + farthest.back_ns
            if not is_worth_widening(slots + 1, slots, lot.work_ns, moving_ns):
                break
            count = min(2 * count, count_max)
            candidates = self._loads.candidates(request.work.kind, request.sink, now, count)
        return candidates

    def sooner_elsewhere(
        self,
        request: PlacementRequest,
        holder: NodeId,
        ends_at: Mapping[int, Instant],
        now: Instant,
    ) -> list[int]:
        """Return the requested shards whose results other nodes would deliver before a suspect.

        Args:
            ends_at: The time at which each shard is expected to end on its holder.
        """
        forecast = self._loads.forecast(request, (), now)
        if not self._loads.gaps.arrival(holder, now) and forecast.route(forecast.me, holder, now):
            return []  # It is in contact, and about to refute the suspicion.
        sooner = []
        for shards, eligible in self._eligible_groups(request, now):
            part = replace(request, shards=shards)
            table = self.in_contact_time(self._candidates.table_of(eligible), part, eligible, now)
            places = schedule_of(table, len(shards))
            rows = {node: row for row, node in enumerate(table.nodes)}
            lots = dict(zip(shards, self.lots(part), strict=True))
            for shard in sorted(shards, key=ends_at.__getitem__, reverse=True):
                lot = lots[shard]
                ends = places.ends_of(lot, [rows[node] for node in lot.refused if node in rows])
                row = places.choose(lot.work_ns, ends)
                stays_at = forecast.arrives_at(holder, lot, (), max(now, ends_at[shard]))
                if row is not None and now + int(ends[row]) < stays_at:
                    places.reserve(row, lot.work_ns, lot.size_bytes)
                    sooner.append(shard)
        return sorted(sooner)

    def in_contact_time(
        self,
        table: CandidateTable,
        request: PlacementRequest,
        candidates: list[Candidate],
        now: Instant,
        gaps: Gaps | None = None,
        lots: Sequence[Lot] = (),
    ) -> CandidateTable:
        """Return the table with a forecast for the request. Without `gaps`, no state changes.

        Args:
            lots: The request's lots, if the caller has them already.
        """
        forecast = self._loads.forecast(request, candidates, now)
        forecast.gaps = gaps
        forecast.deadline = request.deadline
        forecast.backlog_ns = request.waiting * self.expect(request.work, request.heaviest)
        costs = self.transfer_costs
        lots = lots or self.lots(request)
        if costs.has_locality(lots):
            table = table._replace(
                fetches=costs.fetch_schedule(table, lots, forecast.bookings, now)
            )
        return with_forecast(self._sized(table, request), forecast)

    def for_pipelines(
        self, table: CandidateTable, request: PlacementRequest, now: Instant
    ) -> CandidateTable:
        """Return the table with the holders of the pipelines' blobs, and the delays of outputs."""
        costs = self.transfer_costs
        lots = self.lots(request)
        signalled_ns = self._loads.delay_between(table, now)
        table = self._sized(table, request)._replace(between_ns=signalled_ns)
        if not costs.has_locality(lots) and all(lot.output_bytes <= LIGHT_BYTES for lot in lots):
            return table
        bookings = self._loads.forecast(request, (), now).bookings
        fetches = costs.fetch_schedule(table, lots, bookings, now)

        def between_ns(row: int, size_bytes: int) -> Longs:
            haul = np.rint(size_bytes * fetches.reach(table.nodes[row]).ns_a_byte).astype(np.int64)
            return signalled_ns(row, 0) + haul

        return table._replace(between_ns=between_ns, fetches=fetches)

    def move(
        self, request: PlacementRequest, holder: NodeId, thief: NodeId, now: Instant
    ) -> ShardPlacement | None:
        """Place a queued shard on an idle node, or return None if its result would come later.

        The holder has found that the move pays, but knows nothing of gaps or of what must move.
        """
        shard = request.shards[0]
        (lot,) = self.lots(request)
        forecast = self._loads.forecast(request, (), now)
        there = self._loads.candidate(thief, request.work.kind, request.sink, now)
        here = self._loads.candidate(holder, request.work.kind, request.sink, now)
        assert there is not None
        stay_ns = max(here.wait_ns if here else 0, lot.work_ns)
        ready_at = self._ready_after_move(lot, there, forecast, stay_ns)
        if ready_at is None:
            return None
        run_ns = round(lot.work_ns / there.speed)
        arrives_at = forecast.arrives_at(thief, lot, (), ready_at + run_ns)
        booking = Booking(ready_at, ready_at + run_ns, arrives_at, priority=forecast.priority)
        booking = self._with_gpus(booking, request, thief, now) if request.uses_gpus else booking
        safe_at = forecast.safe_arrival(thief, lot, (), booking)
        if PLACEMENT.is_gap(safe_at - now - run_ns):
            stays_at = forecast.arrives_at(holder, lot, (), now + stay_ns)
            if PLACEMENT.is_gap(safe_at - stays_at):
                return None
        return ShardPlacement(request.job, shard, lot, thief, now, booking)

    def _ready_after_move(
        self, lot: Lot, thief: Candidate, forecast: Forecast, stay_ns: Duration
    ) -> Instant | None:
        """Return when a thief has a shard's blobs, or None if they had better stay where they are.

        They stay if fetching them takes longer than `stay_ns`, or if more of them would have to
        come down from orbit than the shard's result does.
        """
        costs = self.transfer_costs
        node = thief.node
        now = forecast.now
        booked = forecast.bookings.get(node, ())
        if not costs.has_locality([lot]):
            return forecast.ready_at(node, lot.size_bytes, (), booked, now)
        table = costs.with_link_costs(table_of([thief._replace(room=1)]), now)
        fetches = costs.fetch_schedule(table, [lot], forecast.bookings, now)
        places = from_beacons(table._replace(fetches=fetches), 1)
        places.consider(lot)
        assert places.fetch is not None
        transfers = fetches.transfers(places.fetch, node)
        moves = (move.transfer for move in places.fetch.moves if move.rows[0])
        down_bytes = sum(each.size_bytes for each in moves if fetches.is_in_orbit(each.source))
        if not fetches.is_in_orbit(node) and down_bytes > max(lot.delivered_bytes, LIGHT_BYTES):
            return None
        ready_at = forecast.ready_at(node, places.sent_bytes(0, 0), transfers, booked, now)
        ready_at = max(ready_at, now + int(places.inputs_ns()[0]))
        return None if ready_at - forecast.arrival(forecast.me, node, now) > stay_ns else ready_at

    def on_bid(self, source: NodeId, bid: Bid, now: Instant) -> None:
        self._loads.on_bid(source, bid, now)
        self._auctioneer.on_bid(source, bid, now)

    def wake(self, now: Instant) -> None:
        self._auctioneer.wake(now)

    def take_placements(self, now: Instant) -> list[ShardPlacement]:
        """Return and clear the placement decisions whose offers are due."""
        due = []
        if self._deferred and self._review_at <= now:
            self._review_deferred(now)
        for job, heap in list(self._deferred.items()):
            while heap and heap[0][0] <= now:
                _, shard, placement = heapq.heappop(heap)
                assert placement.node is not None
                self._loads.on_ended(placement.node, (job, shard))
                due.append(placement)
            if not heap:
                del self._deferred[job]
        for auction in self._auctioneer.take_results():
            for each in self._placements(auction, now):
                if each.node is None or each.booking is None or each.booking.offer_at <= now:
                    due.append(each)
                    continue
                key = (each.job, each.shard)
                self._loads.on_sent(each.node, key, each.lot.work_ns, now, each.booking)
                if not self._deferred or self._review_at > now + DEFERRAL_REVIEW_NS:
                    self._review_at = now + DEFERRAL_REVIEW_NS
                self._deferred_at = now
                heap = self._deferred.setdefault(each.job, [])
                heapq.heappush(heap, (each.booking.offer_at, each.shard, each))
        return due

    def advance(
        self, node: NodeId, shard: tuple[JobId, int], left_bytes: int, forecast: Forecast
    ) -> Booking | None:
        """Return a shard's new booking, if its inputs end with the next `left_bytes` to its node.

        The result is None unless that is sooner than was predicted. It is also None if the shard
        needs blobs from other nodes, which a pack from this node does not bring any sooner.
        """
        bookings = self._loads.booked_on(node)
        booking = bookings.get(shard)
        if booking is None or booking.has_other_sources:
            return None
        ready_at = forecast.arrival(forecast.me, node, forecast.now, left_bytes)
        if ready_at >= booking.ready_at:
            return None
        run_ns = booking.ends_at - booking.ready_at
        ends_at = ready_at + run_ns
        lot = Lot(run_ns, output_bytes=booking.output_bytes)
        arrives_at = forecast.arrives_at(node, lot, tuple(bookings.values()), ends_at)
        booking = booking._replace(ready_at=ready_at, ends_at=ends_at, arrives_at=arrives_at)
        self._loads.rebook(node, shard, booking)
        return booking

    def advance_deferred(self, node: NodeId, saved_bytes: int, now: Instant) -> None:
        """Make as many of a node's deferred offers due as take the place of the saved bytes."""
        waiting = {each.node for heap in self._deferred.values() for _, _, each in heap}
        freed = self._freed_bytes = {
            n: size for n, size in self._freed_bytes.items() if n in waiting
        }
        freed[node] = freed.get(node, 0) + saved_bytes
        entries = (
            (job, index, entry)
            for job, heap in self._deferred.items()
            for index, entry in enumerate(heap)
        )
        for job, index, (_, shard, each) in sorted(entries, key=lambda found: found[2][:2]):
            if each.node == node and each.booking and freed[node] > 0:
                freed[node] -= each.booking.input_bytes
                self._deferred[job][index] = (now, shard, each)
        for heap in self._deferred.values():
            heapq.heapify(heap)

    def _review_deferred(self, now: Instant) -> None:
        """Make the deferred offers due whose node is in contact and has no inputs ahead of theirs.

        Their forecast has proved wrong, for example because it was made while a link was faulty.
        """
        self._review_at = now + max(DEFERRAL_REVIEW_NS, (now - self._deferred_at) // 2)
        waiting = {(job, shard) for job, heap in self._deferred.items() for _, shard, _ in heap}
        loads = self._loads

        @cache
        def is_free(node: NodeId, priority: int) -> bool:
            if not waiting.issuperset(loads.booked_on(node)) or loads.gaps.arrival(node, now):
                return False
            return all(run.ready_at <= now for run in loads.shared.runs_on(node, priority, now))

        for heap in self._deferred.values():
            for index, (_, shard, each) in enumerate(heap):
                if each.node and each.booking and is_free(each.node, each.booking.priority):
                    heap[index] = (now, shard, each)
            heapq.heapify(heap)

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
            booking = auction.bookings.get(index)
            if booking and node and auction.candidates.needs_gpus:
                booking = self._with_gpus(booking, request, node, now)
            refusal = self.rule.take_refusal(request.job, shard) if self.rule else None
            placements.append(
                ShardPlacement(request.job, shard, lot, node, begins_at, booking, refusal)
            )
        return placements

    def explain(self, job: JobId, shard: int) -> tuple[Instant, list[RankedCandidate]] | None:
        """Return the time of a shard's latest placement and the ranking of its candidates.

        Return None if the shard was never placed here or its record has been evicted.
        """
        explanation = self._explanations.get((job, shard))
        if explanation is None:
            return None
        auction, lot = explanation
        return auction.decided_at, rank_candidates(auction, lot)

    # --- run times and sizes of shards ----------------------------------------------------------

    def lots(self, request: PlacementRequest, away: Container[NodeId] = ()) -> list[Lot]:
        """Return an auction lot for each requested shard.

        All shards run the request's work, except pipeline stages, which each have their own model.

        Args:
            away: The nodes that are out of contact, so that even their small outputs matter.
        """
        spec = request.spec
        lots = []
        for shard in request.shards:
            gang = request.gangs.get(shard)
            work = request.work if gang is None else spec.work(spec.shards[shard])
            own = request.own.get(shard, USUAL)
            lot = self.lot(work, own, request.declined.get(shard, ()), gang)
            dependencies = request.dependencies.get(shard, INDEPENDENT)
            blobs = self._blobs(spec, work, own, lot.size_bytes)
            if blobs or spec.publish or dependencies is not INDEPENDENT:
                lot = self._located(lot, blobs, dependencies, away, is_published=bool(spec.publish))
            lots.append(lot)
        return lots

    def _blobs(
        self, spec: JobSpec, work: JobSpec | StageSpec, own: ShardSpec, size_bytes: int
    ) -> list[Blob]:
        """Return the blobs whose location matters, for a shard with `size_bytes` from this node."""
        costs = self.transfer_costs
        blobs = costs.platform_blobs(spec, work) if work.image or spec.environments else []
        if size_bytes > LIGHT_BYTES:
            cids = (work.model, *(file.cid for file in work.files), *_own_inputs(own))
            blobs += costs.large_blobs(cids, spec)
        if own.input and own.held_by:
            blobs.append(Blob(own.input, own.input_bytes or 0, own.held_by))
        if own.gathered:
            blobs += [Blob(cid, file.size, file.holder) for cid, file in own.gathered_inputs]
        return blobs

    def _located(
        self,
        lot: Lot,
        blobs: list[Blob],
        dependencies: Dependencies,
        away: Container[NodeId],
        *,
        is_published: bool,
    ) -> Lot:
        """Return a lot with its blobs, the outputs that it takes, and the fate of its own."""
        costs = self.transfer_costs
        for blob in dependencies.taken:
            size_bytes = costs.size_bytes([blob.cid]) or blob.size_bytes
            if size_bytes > PUSHED_BYTES_MAX or blob.origin in away:
                blobs.append(blob._replace(size_bytes=size_bytes))
        comes_down = dependencies.is_merged and not costs.router.has_lasers
        stays = not comes_down if dependencies.is_intermediate else is_published
        return replace(lot, blobs=tuple(blobs), output_stays=stays, tail_ns=dependencies.tail_ns)

    def lot(
        self,
        work: JobSpec | StageSpec,
        own: ShardSpec,
        refused: tuple[NodeId, ...] = (),
        gang: int | None = None,
    ) -> Lot:
        """Describe a shard by its run time and its sizes, as if all blobs came from this node.

        Args:
            work: The job or stage that the shard runs.
            own: The shard's own input and weight.
            refused: Nodes that must not get the shard.
            gang: The first shard of the shard's pipeline, or None if it is not in a pipeline.
        """
        shared_bytes = self.transfer_costs.size_bytes((work.model, *(f.cid for f in work.files)))
        return Lot(
            work_ns=self.expect(work, own),
            refused=refused,
            size_bytes=shared_bytes + self.transfer_costs.size_bytes(_own_inputs(own)),
            gang=gang,
            output_bytes=expected_bytes(work, own),
            shared_bytes=shared_bytes,
            overrun=self._estimates.overrun(sort_of(work)),
            held_by=own.held_by or None,
        )

    def expect(self, work: JobSpec | StageSpec, own: ShardSpec) -> Duration:
        """Return the expected run time of shard `own` of `work` on a node of speed 1."""
        return self._estimates.expect(sort_of(work), claimed_ns(work, own))

    def learn(self, spec: JobSpec, own: ShardSpec, took_ns: Duration) -> None:
        """Update the run time estimates with a finished shard's time, normalized to speed 1."""
        work = spec.work(own)
        longest_ns = round(work.limits.wall_s * SECOND)
        self._estimates.learn(sort_of(work), claimed_ns(work, own), min(took_ns, longest_ns))


def _is_wide(limits: Limits) -> bool:
    """Return whether a shard with these limits may take the place of several ordinary ones."""
    return limits.slots > 1 or limits.reservation_mb > 0


def _own_inputs(own: ShardSpec) -> tuple[Cid | None, ...]:
    """Return the inputs of a shard that originate from the job's coordinator."""
    more = () if own.gathered else own.more_inputs or ()
    return (None if own.held_by else own.input, *more)
