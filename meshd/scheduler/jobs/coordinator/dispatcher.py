"""Finds nodes for the waiting shards of a job, by auction or in batches, and offers them."""

import dataclasses
from collections.abc import Iterable
from functools import cache

from meshd.core import BlobShrunk, Effect, Note, OwnerKind
from meshd.network.blobs.server import PUSHED_MAX, pushed_bytes_max
from meshd.routing.route_rates import RouteRates
from meshd.scheduler.jobs.coordinator import offers, stages
from meshd.scheduler.jobs.coordinator.batches import ShardBatcher, is_tiny
from meshd.scheduler.jobs.coordinator.beside import offer_beside
from meshd.scheduler.jobs.coordinator.input_backlog import InputBacklog, Inputs
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.coordinator.last_voters import LastVoters
from meshd.scheduler.jobs.coordinator.lease_grants import LeaseGrants
from meshd.scheduler.jobs.coordinator.requests import request_for
from meshd.scheduler.jobs.coordinator.setbacks import Setbacks
from meshd.scheduler.jobs.coordinator.store import JobStore
from meshd.scheduler.jobs.coordinator.waits import WaitPolicy
from meshd.scheduler.jobs.job_ids import is_child
from meshd.scheduler.jobs.states import Phase
from meshd.scheduler.placement import holders
from meshd.scheduler.placement.broker import ResourceBroker, ShardPlacement
from meshd.scheduler.placement.forecast import Forecast
from meshd.scheduler.placement.request import PlacementRequest
from meshd.scheduler.placement.transfer_cost import LIGHT_BYTES
from meshd.scheduler.placement.widening import WIDE_RUN_NS
from protocols.errors import InputError
from protocols.job import Accept, Decline, Finished, ShardMessage
from protocols.jobspec import JobSpec, StageSpec
from protocols.types import SECOND, Instant, JobId, NodeId

OFFERS_MAX = 64
"""Maximum number of one job's shards that are being placed or awaiting acceptance at a time.

Thousands of simultaneous offers would keep the mesh busy for so long that they would time out and
be sent again.
"""

OFFERS_AHEAD_MAX = 512
"""Maximum number of one job's offers that wait for a contact. They do not count as outstanding."""

NEXT_OFFERS_NS = SECOND // 10
"""Maximum delay before the next round of offers for a job that has too many shards for
one round.
"""

LINK_RETRY_NS = SECOND
"""Shortest time after which a job that a busy link has turned away is placed again."""

BATCHED = "sent in a batch of tiny shards: the node was running out of work"
"""The placement explanation shown for a shard that was offered in a batch, without an auction."""


class ShardDispatcher:
    """Asks the broker for nodes for waiting shards, and offers each shard to the chosen node."""

    def __init__(
        self,
        store: JobStore,
        grants: LeaseGrants,
        setbacks: Setbacks,
        broker: ResourceBroker,
        voters: LastVoters,
        batcher: ShardBatcher | None,
        waits: WaitPolicy,
    ) -> None:
        self._waits = waits
        self._batcher = batcher
        self._voters = voters
        self._store = store
        self._grants = grants
        self._setbacks = setbacks
        self._broker = broker
        self._context = context = broker.transfer_costs.context
        self._rates = RouteRates(context.me, context.router)
        self._backlog = InputBacklog()
        context.router.link_load.on_sent = self._backlog.on_sent

    def place(self, job: ActiveJob, now: Instant) -> list[Effect]:
        """Start placing the job's shards that are ready to run, by auction or in batches."""
        job.on_attempt()
        if job.row.spec.beside:
            return offer_beside(job, self._grants, self._broker, now)
        backlogged = self._grants.backlogged(now)
        if times := [(at, node) for node, at in backlogged.items() if job.unfinished[node]]:
            self._waits.queue.remove(job, now)
            job.on_backlog(*min(times))
            return []
        if self._batcher and is_tiny(job) and any(job.unfinished[n] for n in job.batch_sizes):
            self._waits.queue.remove(job, now)
            if job.waiting:
                job.place_by(now + NEXT_OFFERS_NS)
            is_light = self._broker.lot(job.row.spec, job.spec_of(0)).size_bytes <= LIGHT_BYTES
            if not is_light:
                return []
            batches = self._batcher.recruit(job, self._broker.transfer_costs, now)
            return self._offer_batches(job, batches, now)
        groups = stages.by_work(job, self._due(job, now))
        groups, effects = self._waits.admit(job, groups, now)
        for work, shards in groups:
            job.on_requested(shards)
            try:
                effects += self._broker.request(self._request(job, work, shards), now)
            except InputError as error:  # Only a user's placement rule raises this.
                job.fail(error.code)
                effects.append(Note(error.code, {"job": job.name, "message": error.message}))
        return [*effects, *self.offer_placed(now)]

    def worth_copying(
        self, job: ActiveJob, holder: NodeId, shards: list[int], now: Instant
    ) -> list[int]:
        """Return those shards of a suspect behind a gap that another node would deliver sooner."""
        if job.row.spec.beside:
            return []
        rows = [shard for shard in shards if self._grants.may_work_behind_gap(job, shard, now)]
        chosen: list[int] = []
        for work, group in stages.by_work(job, rows):
            bookings = {shard: job.watches[shard].booking for shard in group}
            ends_at = {
                shard: booking.ends_at if booking else now for shard, booking in bookings.items()
            }
            chosen += self._broker.sooner_elsewhere(
                self._request(job, work, group), holder, ends_at, now
            )
        return chosen

    def _request(
        self, job: ActiveJob, work: JobSpec | StageSpec, shards: list[int]
    ) -> PlacementRequest:
        return request_for(
            job,
            work,
            shards,
            is_in_contact=self._ahead(job) >= OFFERS_AHEAD_MAX,
            is_turn=job.name in self._store.service_turns,
            is_owed=self._waits.queue.shares.is_owed(job.user),
            behind=self._waits.shards_beside(job, shards),
        )

    def on_report(
        self, job: ActiveJob, node: NodeId, report: ShardMessage, now: Instant
    ) -> list[Effect]:
        """Speed up further offers once all pending offers are accepted or a batch is finished."""
        match report:
            case Decline():
                self._waits.charge(job, report.shard, node, now, is_refund=True)
            case Accept():
                self.on_accepted(job, now)
            case Finished(code="ok") if self._batcher and job.waiting and job.running:
                if is_tiny(job) and now >= job.claims.until:
                    job.on_placeable()
                    job.place_by(now + NEXT_OFFERS_NS)
                    return self._offer_batches(job, self._batcher.refill(job, node, now), now)
        return []

    def on_accepted(self, job: ActiveJob, now: Instant) -> None:
        """Bring a job's next round of auctions forward if all of its offers have been accepted."""
        if job.count[Phase.OFFERED] or not (self._batcher and job.waiting and job.place_at):
            return
        # Do not shorten the first delay: the shards may turn out to be tiny enough to batch.
        is_long = now > job.row.submitted_at + NEXT_OFFERS_NS and not is_tiny(job)
        if is_long and job.running and not job.unplaceable_count:
            job.place_by(now)

    def _offer_batches(
        self, job: ActiveJob, batches: Iterable[tuple[NodeId, list[int]]], now: Instant
    ) -> list[Effect]:
        effects: list[Effect] = []
        for node, shards in batches:
            effects += [push for i in shards for push in offers.pushed(job, i, node)]
            effects += self._grants.grant_batch(job, shards, node, now)
            for shard in shards:
                job.watches[shard].on_batched(now)
                self._waits.charge(job, shard, node, now)
        return offers.with_batched_pushes(effects) if effects else []

    def _ahead(self, job: ActiveJob) -> int:
        """Return the number of a job's offers that wait for a pass, in custody or unsent."""
        return len(job.offered_ahead) + len(self._broker.deferred(job.name))

    def _due(self, job: ActiveJob, now: Instant) -> list[int]:
        """Return the rows to place now, limited to `OFFERS_MAX` in flight for a large job."""
        if job.being_placed and self._awaits_auction(job):
            job.place_by(now + NEXT_OFFERS_NS)
            return []
        if len(job.waiting) <= OFFERS_MAX or job.gangs:
            return stages.rows_to_place(job)
        outstanding = job.count[Phase.OFFERED] - self._ahead(job)
        room = max(0, OFFERS_MAX - len(job.being_placed) - outstanding)
        rows = stages.rows_to_place(job, room + 1) if room else []
        if not room or len(rows) > room:
            job.place_by(now + NEXT_OFFERS_NS)
        return rows[:room]

    def _awaits_auction(self, job: ActiveJob) -> bool:
        """Return whether a job that places long shards in rounds has an auction open.

        A second auction would not see what the first assigns, and would choose the same nodes.
        """
        has_rounds = len(job.shards) > OFFERS_MAX or is_child(job.name)
        if not has_rounds or job.staged or len(job.waiting) <= len(job.being_placed):
            return False
        is_open = len(job.being_placed) > len(self._broker.deferred(job.name))
        return is_open and (job.run_ns or job.next_run_ns) >= WIDE_RUN_NS

    def offer_placed(self, now: Instant) -> list[Effect]:
        """Send offers for the shards that the broker has placed, and schedule retries for
        the rest.
        """
        effects: list[Effect] = []
        by_job: dict[JobId, list[ShardPlacement]] = {}
        for placement in self._broker.take_placements(now):
            by_job.setdefault(placement.job, []).append(placement)
        for name, decided in by_job.items():
            job = self._store.running.get(name)
            if job is None:
                continue
            placements = decided
            if self._broker.rule is not None:
                effects += self._fail_refused(job, decided, now)
                placements = [each for each in decided if each.refusal is None]
                if job.failure_code:
                    continue
            offered: list[Effect] = []
            for index, placement in enumerate(placements):
                if placement.node is None:
                    voter = self._voters.choose(job, placement.shard, now)
                    placements[index] = dataclasses.replace(placement, node=voter)
                offered += self._offer(job, placements[index], now)
            is_wide = len(job.shards) > PUSHED_MAX
            effects += offers.with_batched_pushes(offered) if is_wide else offered
            if job.is_verified:
                job.place_by(now)  # Place the verification copies next, on different nodes.
            unplaced = [placement.shard for placement in placements if placement.node is None]
            for gang in dict.fromkeys(job.gangs[i] for i in unplaced if i in job.gangs):
                effects += self._grants.release_gang(job, gang, now)
            if unplaced:
                effects += self._waits.on_unplaced(job, unplaced, now)
            else:
                self._waits.on_placed(job, [placement.shard for placement in placements], now)
        return effects

    def _fail_refused(
        self, job: ActiveJob, placements: list[ShardPlacement], now: Instant
    ) -> list[Effect]:
        """Fail the shards that the user's placement rule has refused for good."""
        effects: list[Effect] = []
        for placement in placements:
            if placement.refusal is None:
                continue
            number = placement.shard
            job.on_decided(number)
            if not job.failure_code and job.shard_of(number) not in job.abandoned:
                code, message = placement.refusal
                effects += self._setbacks.fail_waiting(job, number, code, message, now)
        return effects

    def _offer(self, job: ActiveJob, placement: ShardPlacement, now: Instant) -> list[Effect]:
        shard = placement.shard
        node = placement.node
        job.on_decided(shard)
        if node is None or not stages.may_start(job, shard):
            return []
        if shard not in job.gangs and (room_at := self._grants.backlogged(now).get(node)):
            job.on_backlog(room_at, node)
            return []
        if shard not in job.gangs and (retry_at := self._book_link(job, placement, node, now)):
            job.on_backlog(retry_at, node)
            return []
        job.watches[shard].on_auctioned(placement.begins_at)
        pushed = offers.pushed(job, shard, node)
        granted = self._grants.grant(job, shard, node, now, placement.lot, placement.booking)
        self._waits.charge(job, shard, node, now)
        return [*pushed, *granted]

    def on_shrunk(self, shrunk: BlobShrunk, now: Instant) -> list[Effect]:
        """Give the link time that the pack of a job's file has saved to the inputs behind it."""
        jobs = self._context.holds.owners.get(shrunk.cid, {}).get(OwnerKind.JOB)
        if not jobs:
            return []
        router = self._context.router
        if neighbour := router.first_hop_to(shrunk.node, now):
            router.link_load.withdraw(neighbour, shrunk.saved_bytes, now)
        self._backlog.on_shrunk(shrunk.node, jobs, shrunk.saved_bytes)
        self._advance_bookings(shrunk.node, now)
        self._broker.advance_deferred(shrunk.node, shrunk.saved_bytes, now)
        return self.offer_placed(now)

    def _advance_bookings(self, node: NodeId, now: Instant) -> None:
        """Predict anew when a node's shards start, from the bytes that have yet to be sent."""
        context = self._context

        @cache
        def forecast_for(sink: NodeId, priority: int) -> Forecast:
            return Forecast(context.me, sink, context.router, now, priority)

        left_bytes = 0
        for inputs in self._backlog.bound_for(node):
            left_bytes += inputs.size_bytes
            if job := self._store.running.get(inputs.job):
                shard = job.name, inputs.shard
                forecast = forecast_for(job.sink, inputs.priority)
                if booking := self._broker.advance(node, shard, left_bytes, forecast):
                    job.watches[inputs.shard].on_rebooked(booking)

    def _book_link(
        self, job: ActiveJob, placement: ShardPlacement, node: NodeId, now: Instant
    ) -> Instant | None:
        """Add a shard's inputs to their link's backlog, or return the time to retry a full link.

        A job that has begun is never turned away. No job gives way to a lower priority, or to a
        user who has had more than twice as much.
        """
        lot = placement.lot
        size_bytes = holders.sent_bytes(self._context, lot, node, now) if lot.size_bytes else 0
        if not size_bytes or size_bytes <= pushed_bytes_max(self._rates.to_bps(node, now)):
            return None
        neighbour = self._context.router.first_hop_to(node, now)
        if neighbour is None:
            return None
        shard = placement.shard
        wait = job.watches[shard].wait_for_link(now)
        spec = job.row.spec
        own = Inputs(size_bytes, spec.priority, job.user, wait, job.name, shard, spec.name)
        piece_ns = self._rates.blocking_ns(node, now)
        used_ns = self._waits.queue.shares.used_ns

        def goes_first(other: Inputs) -> bool:
            return (other.priority, 2 * used_ns(own.user)) >= (own.priority, used_ns(other.user))

        if len(job.waiting) == len(job.shards):
            delay_ns = self._backlog.delay_ns(neighbour, own, goes_first, now)
            # On a thin route, the offer and the request for the output each wait behind a piece.
            slack_ns = job.deadline - now - lot.work_ns - lot.tail_ns - 2 * piece_ns
            if delay_ns is not None and delay_ns > slack_ns:
                # The measured rate may be far too low, so the pause at most doubles the job's age.
                pause_ns = min(delay_ns - slack_ns, now - job.row.submitted_at)
                wait.until = now + max(LINK_RETRY_NS, pause_ns)
                return wait.until
        self._backlog.add(neighbour, node, own, piece_ns, now)
        return None
