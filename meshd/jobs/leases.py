"""Leases: which node holds each shard of a job, from the offer to the delivery of the result.

`Leases` moves shards along the legal edges of `states.MOVES`, by what holders and sinks report.
Each offer has an epoch of its own, so that a shard has one holder and what an earlier one reports
is refused. A shard that loses its holder waits; the coordinator places it again, it alone.
"""

from __future__ import annotations

from typing import assert_never

from msgspec.structs import replace

from meshd.core import Effect, PayloadLost, ReportJob
from meshd.core.revision import REVISION
from meshd.jobs import stages, verification
from meshd.jobs.checkpoints import Checkpoints
from meshd.jobs.job import ActiveJob
from meshd.jobs.lease_deadline import LEASE_NS, LeaseDeadlines, lease_length_ns
from meshd.jobs.replicated_rows import TERM_BITS
from meshd.jobs.replicator import JobReplicator
from meshd.jobs.states import Phase, ShardRow
from meshd.jobs.store import JobStore
from meshd.placement.constraints import PlacementConstraints
from meshd.placement.messenger import JobMessenger
from meshd.placement.node_loads import LoadTable
from meshd.placement.request import Lot
from meshd.routing.router import Router
from protocols.bounds import SHARDS_MAX
from protocols.features import WORKERS_2
from protocols.guard import Members
from protocols.job import (
    Accept,
    Adopt,
    CheckpointSaved,
    Decline,
    Finished,
    HolderMessage,
    InputsReady,
    Leased,
    LogOutput,
    NotLeader,
    Offer,
    Release,
    ResultReady,
    ResultStored,
    ResultUnavailable,
    ShardMessage,
)
from protocols.types import SECOND, Instant, JobId, NodeId

DELIVERY_NS = 20 * SECOND
"""How long a sink may take to answer an announcement, beyond the round trip."""

DELIVERIES_MAX = 3

FAILURES_MAX = 3
"""A shard that fails this often, on whatever nodes, fails its job."""

CLAIM_WINDOW_NS = LEASE_NS // 2
"""How long a new leader, or one that was down, waits for claims of holders; they renew more often.
"""


class Leases:
    """The leases of all jobs led here. A job that cannot be completed gets a `failure_code`."""

    def __init__(
        self,
        me: NodeId,
        router: Router,
        loads: LoadTable,
        store: JobStore,
        replicator: JobReplicator | None,
        revision: int = REVISION,
    ) -> None:
        self._revision = revision
        self._me = me
        self._router = router
        self._loads = loads
        self._store = store
        self._replicator = replicator
        self._constraints = PlacementConstraints(router)
        self._deadlines = LeaseDeadlines(me, router, loads)
        self.checkpoints = Checkpoints(me, store, replicator)
        self._messenger = JobMessenger(me, "j", router.pace)
        self._redirected: tuple[Instant, NodeId, JobId] | None = None
        """The node that was referred to another leader last, and of which job."""

    # --- a new holder ---------------------------------------------------------------------------

    def grant(
        self, job: ActiveJob, shard: int, node: NodeId, now: Instant, lot: Lot
    ) -> list[Effect]:
        """Offer a waiting shard to a node, under a new epoch."""
        watch = job.watches[shard]
        watch.awaits_claim = False
        watch.awaiting_input = shard in job.gangs and not stages.may_begin(job, shard)
        watch.work_ns, watch.lease_ns = lot.work_ns, lease_length_ns(lot.work_ns)
        self._assign(job, shard, node, now, resumed_ns=job.shards[shard].saved_ns)
        self._loads.on_sent(node, (job.name, shard), lot.work_ns, now)
        lease_ns = self._deadlines.lease_ns(watch.lease_ns)
        leaders = self._leaders(job.name)
        offer = stages.offer_of(job, shard, self._me, lease_ns, leaders, now)
        offer = replace(offer, expected_ns=lot.work_ns)
        return self._send_lease(job, offer, now, lot.size_bytes)

    def adopt(
        self, job: ActiveJob, claim: HolderMessage, node: NodeId, now: Instant
    ) -> list[Effect]:
        """A node holds a waiting shard from an earlier leader: it goes on, under a new epoch."""
        shard = claim.shard
        job.watches[shard].awaiting_input = isinstance(claim, Leased) and claim.unfed
        self._assign(job, shard, node, now)
        epoch = job.shards[shard].epoch
        adopt = Adopt(job.name, shard, epoch, claim.epoch, self._leaders(job.name))
        return self._send_lease(job, adopt, now)

    def _assign(
        self, job: ActiveJob, shard: int, node: NodeId, now: Instant, **changes: object
    ) -> None:
        row = job.shards[shard]
        job.put(shard, row.to(Phase.OFFERED, epoch=row.epoch + 1, holder=node, **changes))
        self._extend(job, shard, now)

    def _extend(self, job: ActiveJob, shard: int, now: Instant) -> None:
        """The holder was heard, or is about to be. A finished one keeps what others may need."""
        row = job.shards[shard]
        assert row.holder is not None
        lease_ns = LEASE_NS if row.phase is Phase.FINISHED else job.watches[shard].lease_ns
        job.expect(shard, self._deadlines.renewal_due_at(row.holder, lease_ns, now))

    def _send_lease(
        self, job: ActiveJob, lease: Offer | Adopt, now: Instant, haul_bytes: int = 0
    ) -> list[Effect]:
        """The epoch is on disk before its holder hears of it."""
        holder = job.shards[lease.shard].holder
        assert holder is not None
        sent = self._messenger.send(holder, lease, now, haul_bytes or None)
        job.on_sent(sent.packet, lease.shard)
        event = "offered" if isinstance(lease, Offer) else "adopted"
        report = ReportJob(job.name, event, lease.shard, holder)
        return [self._store.keep_shard(job, lease.shard), sent, report]

    def await_claims(self, job: ActiveJob, now: Instant) -> None:
        """Another node led the job, or this one before a restart: holders may claim its shards
        before these are placed anew.
        """
        job.place_at = now
        for shard in job.waiting:
            if job.shards[shard].epoch:
                job.watches[shard].awaits_claim = True
                job.claims_until = now + CLAIM_WINDOW_NS * self._router.pace

    # --- what holders and sinks report ----------------------------------------------------------

    def on_message(
        self, job: ActiveJob, source: NodeId, message: ShardMessage, now: Instant
    ) -> list[Effect]:
        """A message of the present epoch, from the node that may send it."""
        shard = message.shard
        phase = job.shards[message.shard].phase
        job.watches[shard].awaits_claim &= not isinstance(message, Accept | Finished)
        match message:
            case Accept():
                return self.on_accept(job, shard, source, now)
            case Decline(code=code, until=until):
                if phase not in (Phase.OFFERED, Phase.HELD):
                    return []
                outcome = "took it, and gave it back" if phase is Phase.HELD else "declined"
                job.watches[shard].exclude(source, until, outcome, code)
                return self.reclaim(job, shard, code, now)
            case LogOutput(text=text):
                job.log.add(now, shard, source, text, message.stdout_offset)
                return [ReportJob(job.name, "said", shard, source)]
            case CheckpointSaved():
                return self.checkpoints.on_saved(job, source, message)
            case Finished():
                return self._on_finished(job, message, now)
            case ResultStored():
                if phase is not Phase.FINISHED:
                    return []
                result = job.shards[shard].delivered(message)
                return self.deliver(job, job.shard_of(shard), result, now)
            case ResultUnavailable(code=code):
                return self.reclaim(job, shard, code, now) if phase is Phase.FINISHED else []
            case _:
                assert_never(message)

    def on_accept(self, job: ActiveJob, shard: int, node: NodeId, now: Instant) -> list[Effect]:
        """The holder has accepted the offer, or renews it because that message was lost."""
        if job.shards[shard].phase is not Phase.OFFERED:
            return []
        job.put(shard, job.shards[shard].to(Phase.HELD))
        self._extend(job, shard, now)
        held = ReportJob(job.name, "held", shard, node)
        return [held, *self.start_gang(job, job.gangs.get(shard, ()), now)]

    def on_renewal(self, job: ActiveJob, lease: Leased, now: Instant) -> list[Effect]:
        """The holder still has the shard. If it missed that its inputs exist, tell it again."""
        shard = lease.shard
        if job.shards[shard].phase is not Phase.HELD:
            return []
        self._extend(job, shard, now)
        is_lost = lease.unfed and not job.watches[shard].awaiting_input
        return [self._feed(job, shard, now)] if is_lost and stages.may_begin(job, shard) else []

    def on_packet_lost(
        self, job: ActiveJob, shard: int, lost: PayloadLost, now: Instant
    ) -> list[Effect]:
        """An offer that cannot arrive goes to another node; an announcement is repeated soon."""
        row = job.shards[shard]
        watch = job.watches[shard]
        if row.phase is Phase.OFFERED and row.holder == lost.destination:
            if lost.code == "payload-too-large":
                job.failure_code = "shard-too-large"
                return []
            if lost.node != self._me:  # a refusal of this very node says nothing of the candidate
                self._loads.suspend(lost.destination, now)
            if not watch.awaits_claim:  # a node that was to be adopted will claim the shard again
                watch.declined[lost.destination] = now
            return self.reclaim(job, shard, lost.code, now)
        if row.phase is Phase.FINISHED and job.sink == lost.destination:
            # The result is safe with its holder, and announced again with its next renewal.
            watch.announced_at = 0
            watch.deliveries = max(0, watch.deliveries - 1)
        return []

    def refuse(
        self, job: ActiveJob | None, node: NodeId, claim: HolderMessage, code: str, now: Instant
    ) -> list[Effect]:
        """A node holds a lease that does not count here.

        If it is of an earlier leader, and the shard still waits, the node goes on with it. If
        another node leads the job, it gets the names of those that may. Else it may stop.
        """
        if job is None and self._replicator and self._replicator.knows_ended(claim.job):
            code = "job-ended"
        elif job is None and (leaders := self._leaders(claim.job)):
            if self._redirected == (now, node, claim.job):
                return []  # one message for all leases of a job
            self._redirected = (now, node, claim.job)
            return [self._messenger.send(node, NotLeader(claim.job, leaders), now)]
        elif job is not None and code in ("stale-epoch", "not-the-holder"):
            row = job.shards[claim.shard]
            shard = claim.shard
            if claim.epoch >> TERM_BITS > row.epoch >> TERM_BITS:
                return []  # of a later leader: this node leads no more, and does not know it yet
            if row.phase is Phase.OFFERED and row.holder == node and claim.epoch < row.epoch:
                return []  # sent before the node heard of the next epoch
            is_orphan = row.phase is Phase.WAITING and job.watches[shard].awaits_claim
            if is_orphan and node not in stages.refused(job, shard):
                is_barred = self._constraints.permanent_reasons(job.row.spec, (node,))
                return [] if is_barred else self.adopt(job, claim, node, now)
        return self._messenger.answer(node, Release(claim.job, claim.shard, claim.epoch, code), now)

    def _leaders(self, job: JobId) -> Members:
        return self._replicator.possible_leaders(job) if self._replicator else ()

    # --- a holder loses its shard ---------------------------------------------------------------

    def expire(self, job: ActiveJob, shard: int, now: Instant) -> list[Effect]:
        """The holder was silent for longer than its lease lasts."""
        holder = job.shards[shard].holder
        if holder is not None:
            self._loads.suspend(holder, now)
        return self.reclaim(job, shard, "lease-expired", now)

    def reclaim(self, job: ActiveJob, shard: int, code: str, now: Instant) -> list[Effect]:
        """The shard waits for another node."""
        row = job.shards[shard]
        watch = job.watches[shard]
        effects = self.release(job, shard, code, now)
        replaced = row.replaced + (row.phase is not Phase.OFFERED)
        job.put(shard, row.unassigned(replaced))
        job.settle_output(job.shard_of(shard))
        watch.deliveries = 0
        watch.announced_at = 0
        watch.awaiting_input = False
        if row.phase is Phase.FINISHED and row.holder is not None:
            watch.declined[row.holder] = now  # its result was of no use: another is tried first
        if job.place_at is None:
            job.place_at = now
        return [*effects, ReportJob(job.name, "replaced", shard, row.holder, code)]

    def release(self, job: ActiveJob, shard: int, code: str, now: Instant) -> list[Effect]:
        """Tell the holder that its lease has ended."""
        row = job.shards[shard]
        if row.holder is None:
            return []
        self._loads.on_ended(row.holder, (job.name, shard))
        return [self._messenger.send(row.holder, Release(job.name, shard, row.epoch, code), now)]

    # --- pipelines ------------------------------------------------------------------------------

    def start_gang(self, job: ActiveJob, gang: tuple[int, ...], now: Instant) -> list[Effect]:
        """Start the parts of a pipeline that can begin, and tell the others if that is early or
        late.
        """
        effects: list[Effect] = []
        for shard in gang:
            waits = job.shards[shard].phase is Phase.HELD and job.watches[shard].awaiting_input
            if waits and stages.may_begin(job, shard):
                job.watches[shard].awaiting_input = False
                effects.append(self._feed(job, shard, now))
                expect = stages.expect_followers if self._revision >= 2 else stages.shift_followers
                followers = expect(job, shard, now)
                effects += [self._feed(job, follower, now) for follower in followers]
        return effects

    def release_gang(self, job: ActiveJob, gang: tuple[int, ...], now: Instant) -> list[Effect]:
        """There is no node for one part of a pipeline: unless it has begun, all are released."""
        if stages.has_gang_begun(job, gang):
            return []
        placed = [i for i in gang if job.shards[i].phase in (Phase.OFFERED, Phase.HELD)]
        return [e for i in placed for e in self.reclaim(job, i, "no-candidates", now)]

    def _feed(self, job: ActiveJob, shard: int, now: Instant) -> Effect:
        """Tell the holder of a part of a pipeline its inputs, or when these are expected."""
        row = job.shards[shard]
        waits = job.watches[shard].awaiting_input
        assert row.holder is not None
        inputs = () if waits else stages.consumed_inputs(job, shard)
        waits_ns = stages.wait_ns(job, shard, now) if waits else None
        ready = InputsReady(job.name, shard, row.epoch, inputs, waits_ns)
        return self._messenger.send(row.holder, ready, now)

    # --- results --------------------------------------------------------------------------------

    def _on_finished(self, job: ActiveJob, finished: Finished, now: Instant) -> list[Effect]:
        number = finished.shard
        row = job.shards[finished.shard]
        if row.phase is Phase.FINISHED:  # repeated: it renews the lease
            return self.announce_result(job, number, now)
        if row.phase not in (Phase.OFFERED, Phase.HELD):
            return []
        if finished.code != "ok" or finished.output is None:
            return self._on_failed(job, finished, now)
        row = row.to(
            Phase.FINISHED,
            code="",
            message="",
            output=finished.output,
            wall_ns=finished.wall_ns,
            receipt=finished.receipt,
            sketch=finished.sketch,
        )
        job.put(number, row)
        job.watches[number].awaiting_input = False
        report = ReportJob(job.name, "finished", number, row.holder)
        return [report, *self._compare(job, number, now)]

    def _compare(self, job: ActiveJob, number: int, now: Instant) -> list[Effect]:
        """Compare the outputs of a shard's copies: one counts, or one more copy runs.

        A node with another output was hit by radiation, or lies, and is trusted less.
        """
        shard = job.shard_of(number)
        job.settle_output(shard)
        effects = self.announce_result(job, number, now)
        producer = job.producer_of(shard)
        if producer is None:
            return [*effects, *self._add_copy(job, shard, now)]
        if producer != number:
            effects += self._announce(job, producer, now)
        result = job.shards[producer]
        tolerance = job.row.spec.tolerance
        runs = [job.shards[other] for other in job.copies[shard]]
        judged = verification.voices_for(result, runs, tolerance)
        for other in job.copies[shard]:
            row = job.shards[other]
            if row.phase is not Phase.FINISHED:
                continue
            if not verification.outputs_match(row, result, tolerance):
                assert row.holder is not None
                if row.holder not in judged:
                    judged.add(row.holder)
                    self._loads.penalize(row.holder, now)
                effects += self.reclaim(job, other, "outvoted", now)
        if job.consumers[shard]:
            job.place_at = now  # shards that take the output may start
            rows = [i for i in job.copies[shard] if job.shards[i].phase is Phase.FINISHED]
            started = self.start_gang(job, job.gangs.get(shard, ()), now)
            return [*(self._store.keep_shard(job, i) for i in rows), *effects, *started]
        return effects

    def _add_copy(self, job: ActiveJob, shard: int, now: Instant) -> list[Effect]:
        """When all copies have ended and do not agree, another may settle it."""
        copies = job.copies[shard]
        if any(job.shards[number].phase is not Phase.FINISHED for number in copies):
            return []
        rule = job.voting_rule(shard)
        most = rule.most if self._revision >= 2 else rule.most_before_revision_2
        if len(copies) >= most or len(job.shards) >= SHARDS_MAX:
            job.failure_code = "no-agreement"
            return []
        job.add_copy(shard)
        job.place_at = now
        return [self._store.keep_job(job)]

    def _on_failed(self, job: ActiveJob, finished: Finished, now: Instant) -> list[Effect]:
        shard = finished.shard
        code = finished.code
        row = job.shards[finished.shard]
        if row.holder is not None:  # it may be the machine: another is tried first
            job.watches[shard].exclude(row.holder, now, "failed it", code)
            job.watches[shard].declined |= dict.fromkeys(self._as_old_as(row.holder), now)
        # A run that came no further than its checkpoint may have failed by that very state.
        is_stuck = row.saved_ns == row.resumed_ns
        dropped = self.checkpoints.drop(job, shard) if is_stuck else []
        if code in stages.INPUT_ERRORS and job.spec_of(shard).takes:
            return [*dropped, *self._on_missing_input(job, shard, code, now)]
        row = job.shards[shard]
        row = replace(row, failures=row.failures + 1, code=code, message=finished.message)
        job.put(shard, row)
        if row.failures < FAILURES_MAX:
            return [*dropped, *self.reclaim(job, shard, code, now)]
        job.failure_code = code
        return [self._store.keep_shard(job, shard), *dropped]

    def _as_old_as(self, holder: NodeId) -> list[NodeId]:
        """A shard that fails under release 0.1.0 may need more: later nodes are asked first."""
        members = self._router.members
        if holder not in members or WORKERS_2 in members[holder].presence.features:
            return []
        old = [
            node for node, member in members.items() if WORKERS_2 not in member.presence.features
        ]
        return old if self._revision >= 2 and len(old) < len(members) else []

    def _on_missing_input(
        self, job: ActiveJob, number: int, code: str, now: Instant
    ) -> list[Effect]:
        """A holder could not fetch its inputs. Another tries; after three they are made again."""
        effects: list[Effect] = []
        watch = job.watches[number]
        watch.input_failures += 1
        if watch.input_failures >= FAILURES_MAX:
            watch.input_failures = 0
            for shard in job.spec_of(number).takes:
                producer = job.producer_of(shard)
                if producer is not None:
                    effects += self.reclaim(job, producer, code, now)
        return [*effects, *self.reclaim(job, number, code, now)]

    def announce_result(self, job: ActiveJob, number: int, now: Instant) -> list[Effect]:
        """The holder still has an output."""
        self._extend(job, number, now)
        return self._announce(job, number, now)

    def _announce(self, job: ActiveJob, number: int, now: Instant) -> list[Effect]:
        """If this is the row whose output counts, tell the sink, again if that was long ago."""
        row = job.shards[number]
        watch = job.watches[number]
        shard = job.shard_of(number)
        assert row.output is not None and row.holder is not None
        trip_ns = self._loads.trip_ns(job.sink, now)
        is_announced = watch.is_announced(trip_ns, DELIVERY_NS, now)
        if job.consumers[shard] or job.producer_of(shard) != number or is_announced:
            return []
        if watch.deliveries >= DELIVERIES_MAX:
            return self.reclaim(job, number, "undelivered", now)
        watch.on_announced(trip_ns, now)
        ready = ResultReady(
            job=job.name,
            shard=number,
            epoch=row.epoch,
            result=shard,
            name=job.row.spec.name,
            shards=job.results,
            output=row.output,
            holder=row.holder,
            home=None if job.row.home == self._me else job.row.home,
            kind=job.row.spec.work(job.spec_of(number)).kind if self._revision >= 2 else None,
        )
        sent = self._messenger.send(job.sink, ready, now)
        job.on_sent(sent.packet, number)
        return [sent]

    def deliver(self, job: ActiveJob, shard: int, result: ShardRow, now: Instant) -> list[Effect]:
        """The result of a shard is at its sink: holders of the shard are released."""
        if job.shards[shard].phase is Phase.DELIVERED:
            return []
        rows = stages.releasable_rows(job, shard)
        maker = job.result_of(shard) or job.shards[shard]
        effects: list[Effect] = []
        for number in rows:
            effects += self.release(job, number, "delivered", now)
            effects += self.checkpoints.drop(job, number)
            job.put(number, job.shards[number].to(Phase.DELIVERED))
        # The sink may hold the result of an earlier epoch: the first that arrived is the result.
        own = job.shards[shard]
        job.put(shard, replace(own, output=result.output, byte_hops=result.byte_hops))
        persisted = [self._store.keep_shard(job, number) for number in rows]
        return [*persisted, ReportJob(job.name, "delivered", shard, maker.holder), *effects]
