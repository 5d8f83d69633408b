"""The granting, renewal and revocation of leases on shards.

Every offer has a new epoch that acts as a fencing token, so a shard has only one valid holder and
messages from earlier holders are rejected. A shard that loses its holder goes back to waiting, and
the coordinator places it again without disturbing the other shards.

A holder that falls silent is not told to stop its runs. If it returns with its work before the next
holder has finished, it gets the shard back under a further epoch (see `returning_holders`).
"""

import dataclasses
from collections.abc import Iterable
from itertools import batched

from msgspec.structs import replace

from meshd.core import Effect, Note, PayloadLost, ReportJob
from meshd.core.gpus import GPUS_RESERVED
from meshd.core.shortage import SHORTAGES
from meshd.network.context import NodeContext
from meshd.scheduler.jobs.coordinator import offers, returning_holders, stages
from meshd.scheduler.jobs.coordinator.checkpoints import Checkpoints
from meshd.scheduler.jobs.coordinator.claims import AbsentHolder, FormerLease
from meshd.scheduler.jobs.coordinator.held_inputs import HeldInputs
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.coordinator.lease_deadline import (
    LEASE_NS,
    LONG_SHARD_NS,
    OVERDUE_NS,
    TASK_LEASE_NS,
    LeaseDeadlines,
    lease_length_ns,
)
from meshd.scheduler.jobs.coordinator.lifecycle import JobEvent
from meshd.scheduler.jobs.coordinator.resting_leases import RestingLeases
from meshd.scheduler.jobs.coordinator.returning_holders import ReturnedRun
from meshd.scheduler.jobs.coordinator.setback_table import OUTAGE, Cause, Setback
from meshd.scheduler.jobs.coordinator.store import JobStore
from meshd.scheduler.jobs.guardian.replicator import JobReplicator
from meshd.scheduler.jobs.job_ids import is_task
from meshd.scheduler.jobs.ownership import Ownership
from meshd.scheduler.jobs.replicated_rows import TERM_BITS
from meshd.scheduler.jobs.states import Phase
from meshd.scheduler.jobs.timing import LONG_LEASE_NS, QUIET_SHARD_NS, RESTING_LEASE_NS
from meshd.scheduler.jobs.warm_jobs import end_notices
from meshd.scheduler.placement import holders
from meshd.scheduler.placement.constraints import (
    PlacementConstraints,
    advertised_by,
    regions_of,
)
from meshd.scheduler.placement.estimates import claimed_ns
from meshd.scheduler.placement.forecast import Booking
from meshd.scheduler.placement.messenger import JobMessenger
from meshd.scheduler.placement.node_loads import LoadTable
from meshd.scheduler.placement.own_rule import OwnPlacement
from meshd.scheduler.placement.request import Lot
from protocols.errors import InputError
from protocols.features import V12
from protocols.job import (
    GIVEN_UP,
    JOB_ENDED,
    UNLESS_BEGUN,
    Adopt,
    Decline,
    HolderMessage,
    InputsReady,
    Leased,
    NewGuardians,
    NotLeader,
    Offer,
    Release,
)
from protocols.jobspec import RunOptions
from protocols.packet_labels import PacketLabel
from protocols.receipt import BATCH_SHARDS_MAX
from protocols.types import Duration, Instant, JobId, NodeId

CLAIM_WINDOW_NS = LEASE_NS // 2
"""Time that a new or restarted leader waits for nodes to claim the shards they still hold.

It is longer than the interval at which holders renew their leases.
"""


RETRANSMIT_AT_OVERDUE = 2
"""The lease extension at which an unanswered offer is retransmitted, as a relay may have lost it.

A late pass explains the first extension. A node that holds the shard just accepts it again.
"""


class LeaseGrants:
    """Decides which node holds each shard, for all jobs that this node coordinates."""

    def __init__(
        self,
        context: NodeContext,
        loads: LoadTable,
        store: JobStore,
        replicator: JobReplicator,
        rule: OwnPlacement | None,
        checkpoints: Checkpoints,
        held_inputs: HeldInputs,
        ownership: Ownership,
    ) -> None:
        self._context = context
        self._ownership = ownership
        self._rule = rule
        me = self._me = context.me
        self._cluster = context.cluster
        router = context.router
        self._loads = loads
        self._store = store
        self._replicator = replicator
        self._constraints = PlacementConstraints(context.cluster)
        self._deadlines = LeaseDeadlines(me, router, context.cluster, loads)
        self.resting = RestingLeases(loads.gaps, store, self._set_timer)
        self._checkpoints = checkpoints
        self.messenger = JobMessenger(me, PacketLabel.LEASES, context.cluster.pace)
        self._held_inputs = held_inputs
        self._leaders = replicator.possible_leaders
        self._redirected: tuple[Instant, NodeId, JobId] | None = None
        """The (time, node, job) of the last `NotLeader` redirect, used to suppress duplicates."""

    # --- a new holder ---------------------------------------------------------------------------

    def grant(
        self,
        job: ActiveJob,
        shard: int,
        node: NodeId,
        now: Instant,
        lot: Lot,
        booking: Booking | None = None,
    ) -> list[Effect]:
        """Offer a waiting shard to a node under a new epoch.

        The shard goes on waiting instead if it needs a newer node than this one, or if no node
        has its published input.

        Args:
            lot: The shard's expected run time and the size of the data that it needs.
            booking: The shard's predicted times, if placement has computed them.
        """
        if not self._may_offer(job, shard, node, now):
            return []
        offer = self._lease(job, shard, node, now, lot, booking)
        haul_bytes = holders.record_offer(self._context, lot, node, now)
        return self._send_lease(job, offer, now, haul_bytes)

    def grant_batch(
        self, job: ActiveJob, shards: list[int], node: NodeId, now: Instant
    ) -> list[Effect]:
        """Offer tiny shards to a node as `grant` does, but work out their common terms once."""
        lot = Lot(job.run_ns)
        # On a thin route, each offer adds to the backlog and so lengthens the next lease.
        is_thin = self._deadlines.thin_allowance_ns(node, now) > 0
        effects: list[Effect] = []
        first = None
        for shard in shards:
            if first and not is_thin and offers.has_same_terms(job, shard, first.shard):
                offer = self._lease_like(first, job, shard, node, now)
            elif self._may_offer(job, shard, node, now):
                offer = first = self._lease(job, shard, node, now, lot)
            else:
                continue
            effects += self._send_lease(job, offer, now)
        return effects

    def grant_recall(
        self, job: ActiveJob, shard: int, node: NodeId, options: RunOptions, now: Instant
    ) -> list[Effect]:
        """Lease a shard to the node that has its earlier output, which `options` names."""
        job.watches[shard].on_offered(0, LEASE_NS, None, awaits_input=False)
        self._deadlines.on_offer(node, now)
        is_ahead = bool(self._loads.gaps.arrival(node, now))
        job.lease(shard, node, is_ahead=is_ahead, reused=True)
        self.extend(job, shard, now)
        lease_ns = self._deadlines.lease_ns(LEASE_NS) + self._deadlines.thin_allowance_ns(node, now)
        offer = offers.offer_of(job, shard, self._me, lease_ns, self._leaders(job.name), now)
        bare = replace(offer, model=None, inputs=(), files=(), command=(), state=None, passed=None)
        return self._send_lease(job, replace(bare, options=options), now)

    def _may_offer(self, job: ActiveJob, shard: int, node: NodeId, now: Instant) -> bool:
        """Return whether a node can get a shard's inputs. If not, schedule another attempt."""
        if self._held_inputs.is_lost(job, shard):
            self._held_inputs.hold_back(job, shard, now)
            return False
        return not (shard in job.claims.former and self._awaits_claim(job, shard, node, now))

    def _awaits_claim(self, job: ActiveJob, shard: int, node: NodeId, now: Instant) -> bool:
        """Give a former holder one chance to claim its run, if an offer would restart that run.

        Most offers continue it, but not those in a pipeline.
        """
        former = job.claims.former[shard].get(node)
        if former is None or not former.is_awaited or self._loads.gaps.arrival(node, now):
            return False
        if shard not in job.gangs:
            return False
        job.claims.former[shard][node] = former._replace(is_awaited=False)
        due_at = now + self._claim_window_ns(job, shard)
        job.claims.hold_back(shard, AbsentHolder(node, due_at, due_at))
        return True

    def _lease(
        self,
        job: ActiveJob,
        shard: int,
        node: NodeId,
        now: Instant,
        lot: Lot,
        booking: Booking | None = None,
    ) -> Offer:
        """Lease a shard to a node, and return the offer that the caller must send."""
        self._checkpoints.before_offer(job, shard)
        lease_ns = self._usual_lease_ns(job, shard, lot)
        awaits_input = shard in job.gangs and not stages.may_begin(job, shard)
        job.watches[shard].on_offered(lot.work_ns, lease_ns, booking, awaits_input=awaits_input)
        may_be_quiet = lease_ns == LEASE_NS and lot.work_ns >= QUIET_SHARD_NS
        if may_be_quiet and (presence_at := self._deadlines.quiet_presence(node, now)) is not None:
            job.watches[shard].make_quiet(presence_at)
        self._deadlines.on_offer(node, now)
        self._assign(job, shard, node, now, is_ahead=bool(self._loads.gaps.arrival(node, now)))
        lease_ns = self._deadlines.lease_ns(lease_ns) + self._deadlines.thin_allowance_ns(node, now)
        return self._offer(job, shard, node, lot, lease_ns, now)

    def _lease_like(
        self, first: Offer, job: ActiveJob, shard: int, node: NodeId, now: Instant
    ) -> Offer:
        """Lease a shard on the terms of the first offer of its batch, and return its own offer."""
        terms = job.watches[first.shard]
        job.watches[shard].on_offered(terms.work_ns, terms.lease_ns, None, awaits_input=False)
        self._assign(job, shard, node, now, is_ahead=first.shard in job.offered_ahead)
        return offers.offer_like(first, job, shard, self._me)

    def _assign(
        self, job: ActiveJob, shard: int, node: NodeId, now: Instant, *, is_ahead: bool
    ) -> None:
        """Start a lease on the terms in the shard's watch, and count it in the node's load."""
        watch = job.watches[shard]
        if job.claims.awaited:
            job.claims.awaited.discard(shard)
        row = job.shards[shard]
        # A checkpoint may come from a run that lacked the name of its input.
        named = True if job.row.input_names and (row.saved is None or row.named) else None
        job.lease(shard, node, is_ahead=is_ahead, resumed_ns=row.saved_ns, named=named)
        self.extend(job, shard, now)
        self._loads.on_sent(node, (job.name, shard), watch.work_ns, now, watch.booking)

    def _offer(
        self, job: ActiveJob, shard: int, node: NodeId, lot: Lot, lease_ns: Duration, now: Instant
    ) -> Offer:
        """Build the offer of a shard that has just been leased to `node`."""
        features = advertised_by(self._cluster, node)
        name = offers.published_name(job, shard)
        offer = replace(
            offers.offer_of(job, shard, self._me, lease_ns, self._leaders(job.name), now),
            expected_ns=lot.work_ns,
            user=self._ownership.local_user(job.row.user, job.row.home, job.row.owner),
            options=offers.options_of(job.row.spec, job.spec_of(shard), features, name),
            sources=holders.sources_for(self._context, lot, node, now),
            is_turn=job.name in self._store.service_turns or None,
            quiet_presence=job.watches[shard].quiet_presence,
            is_given_up=(job.is_given_up and V12 in features) or None,
        )
        if self._ends_with_stay(job):
            # The holder discards the shard before it leaves, however late the shard has started.
            site = self._cluster.directory.site(node)
            regions = regions_of(job.row.spec.placement)
            leaves_at = self._cluster.geometry.stays_until(site, regions, now, job.deadline)
            offer = replace(offer, ends_at=leaves_at)
        if holder := job.spec_of(shard).held_by:
            held = replace(offer.inputs[0], node=self._held_inputs.source(job, shard) or holder)
            offer = replace(offer, inputs=(held, *offer.inputs[1:]))
        elif job.row.following:
            offer = replace(offer, inputs=self._held_inputs.at_copies(job, shard, offer.inputs))
        if job.row.input_names:
            offer = offers.with_input_name(offer, job)
        return offers.fitted(offer)

    def adopt(
        self, job: ActiveJob, claim: HolderMessage, node: NodeId, now: Instant
    ) -> list[Effect]:
        """Let a node keep a shard whose lease has expired or is an earlier leader's."""
        shard = claim.shard
        watch = job.watches[shard]
        lease_ns = LONG_LEASE_NS if self._is_long(job, shard) else watch.lease_ns
        is_unfed = isinstance(claim, Leased) and claim.unfed
        watch.on_adopted(claim.epoch, lease_ns, awaits_input=is_unfed)
        job.claims.on_adopted(shard, claim.epoch)
        row = job.shards[shard]
        job.lease(shard, node, named=row.named if claim.epoch == row.epoch else None)
        self.extend(job, shard, now)
        epoch = job.shards[shard].epoch
        adopt = Adopt(job.name, shard, epoch, claim.epoch, self._leaders(job.name))
        return self._send_lease(job, adopt, now)

    def announce_guardians(self, job: ActiveJob, now: Instant) -> list[Effect]:
        """Tell the holders of a job's shards where to find its next leader if this one is lost."""
        leaders = self._leaders(job.name)
        if not leaders or job.split is not None:
            return []
        holders = dict.fromkeys(row.holder for _, row in job.rows_held() if row.holder)
        known = filter(self._cluster.directory.knows, holders)
        return [self.messenger.send(node, NewGuardians(job.name, leaders), now) for node in known]

    def hand_over(self, job: ActiveJob, now: Instant) -> list[Effect]:
        """Give up a job's leases, and redirect the quiet holders in time for the claim window."""
        quiet = set()
        for shard, row in job.rows_held():
            self._loads.on_ended(row.holder or self._me, (job.name, shard))
            if row.holder and job.watches[shard].is_renewed_rarely:
                quiet.add(row.holder)
        redirect = NotLeader(job.name, self._leaders(job.name))
        told = sorted(quiet) if redirect.guardians else ()
        return [self.messenger.send(node, redirect, now) for node in told]

    def backlogged(self, now: Instant) -> dict[NodeId, Instant]:
        """Return the nodes whose thin routes are full of offers, and when each has room again."""
        return self._deadlines.backlogged(now)

    def _usual_lease_ns(self, job: ActiveJob, shard: int, lot: Lot) -> Duration:
        """Return the duration of a new lease, without the allowances for slack and thin links.

        An overloaded coordinator grants the long lease, because renewals are most of its load.
        """
        if is_task(job.name):
            return TASK_LEASE_NS
        is_long = self._cluster.local_health.is_overloaded or self._is_long(job, shard)
        return LONG_LEASE_NS if is_long else lease_length_ns(lot.work_ns)

    def _is_long(self, job: ActiveJob, shard: int) -> bool:
        """Return whether a shard gets the long lease."""
        own = job.spec_of(shard)
        return claimed_ns(job.row.spec.work(own), own) >= LONG_SHARD_NS and job.split is None

    def extend(self, job: ActiveJob, shard: int, now: Instant) -> None:
        """Give a shard's holder a whole lease from now on."""
        holder = job.shards[shard].holder
        job.watches[shard].on_renewed(self._deadlines.presence_of(holder) if holder else 0, now)
        self._set_timer(job, shard, now)

    def _set_timer(self, job: ActiveJob, shard: int, now: Instant, at_most: Instant = 0) -> None:
        """Restart the expiry timer of a shard's lease, which ends no later than `at_most` if given.

        A finished shard never gets a short lease, because others may need its output. The
        shards of a child job have no timers of their own.
        """
        if job.split is not None:
            return
        row = job.shards[shard]
        assert row.holder is not None
        watch = job.watches[shard]
        lease_ns = max(LEASE_NS, watch.lease_ns) if row.phase is Phase.FINISHED else watch.lease_ns
        if watch.resting_presence is not None:
            lease_ns = self.resting.lease_ns(row.holder, watch.resting_presence)
        if watch.overdue_count and self._cluster.pace.stretch(lease_ns) < OVERDUE_NS:
            lease_ns = OVERDUE_NS
        due_at = self._deadlines.renewal_due_at(row.holder, lease_ns, now)
        if row.holder == self._me and row.phase is Phase.FINISHED:  # It renews at the next pass.
            due_at += (self._loads.gaps.arrival(job.sink, now) or now) - now
        review_at = self._deadlines.review_at(due_at, now)
        is_quiet = watch.quiet_presence is not None and row.phase is Phase.HELD
        if (
            is_quiet
            and self._cluster.directory.presence_at(row.holder) == watch.quiet_presence
            and due_at < review_at
        ):
            review_at = self._deadlines.quiet_review_at(now)
        job.timers.set(shard, min(due_at, at_most or due_at), review_at)

    def _send_lease(
        self, job: ActiveJob, lease: Offer | Adopt, now: Instant, haul_bytes: int = 0
    ) -> list[Effect]:
        """Persist a shard's new epoch, then send the offer or adoption to its holder."""
        holder = job.shards[lease.shard].holder
        assert holder is not None
        sent = self.messenger.send(holder, lease, now, haul_bytes or None)
        if backlog_ns := self._deadlines.backlog_ns(holder, now):
            sent = dataclasses.replace(sent, lifetime_ns=sent.lifetime_ns + backlog_ns)
        job.on_sent(sent.packet, lease.shard)
        event = "offered" if isinstance(lease, Offer) else "adopted"
        if lease.shard in job.offered_ahead and isinstance(lease, Offer):
            job.watches[lease.shard].on_offer_sent(lease)
        report = ReportJob(job.name, event, lease.shard, holder)
        return [self._store.keep_shard(job, lease.shard), sent, report]

    def await_claims(self, job: ActiveJob, now: Instant) -> None:
        """Delay placement after a takeover or restart, so that nodes can claim running shards."""
        job.place_by(now)
        for shard in job.waiting:
            if epoch := job.shards[shard].epoch:
                job.claims.expect(shard, epoch, now + self._claim_window_ns(job, shard))

    def _claim_window_ns(self, job: ActiveJob, shard: int) -> Duration:
        """Return a time within which any node that holds a shard renews its lease."""
        window_ns = LONG_LEASE_NS // 2 if self._is_long(job, shard) else CLAIM_WINDOW_NS
        return self._cluster.pace.stretch(window_ns)

    def review_absent(self, job: ActiveJob, now: Instant) -> None:
        """Hold back the shards whose holders from before a restart are behind a gap or a thin link.

        Each waits until its holder's claim should have arrived, and is placed again only then.
        That time is predicted again as for a lease, because a link that is down may come back.
        """
        deadlines = self._deadlines
        for shard, absent in list(job.claims.absent.items()):
            node, due_at, review_at, _ = absent
            is_slow = deadlines.thin_allowance_ns(node, now) > CLAIM_WINDOW_NS
            is_new = not due_at and (is_slow or self._loads.gaps.arrival(node, now))
            if is_new or review_at <= now < due_at:
                expected_at = deadlines.renewal_due_at(node, LEASE_NS, now)
                due_at = min(expected_at, due_at or expected_at)
                review_at = deadlines.review_at(due_at, now)
            if due_at > now and shard in job.waiting:
                job.claims.hold_back(shard, absent._replace(due_at=due_at, review_at=review_at))
            else:
                job.claims.stop_holding_back(shard)

    # --- messages from holders ------------------------------------------------------------------

    def on_declined(
        self, job: ActiveJob, node: NodeId, decline: Decline, now: Instant
    ) -> list[Effect]:
        phase = job.shards[decline.shard].phase
        if phase not in (Phase.OFFERED, Phase.HELD):
            return []
        if job.shards[decline.shard].reused:  # The node lacks the output, but may run the shard.
            return self.reclaim(job, decline.shard, decline.code, now)
        booking = job.watches[decline.shard].booking
        for cid in booking.brought if booking and phase is Phase.OFFERED else ():
            self._context.blob_holders.discard(cid, node)
        cause = Cause.RETURNED if phase is Phase.HELD else Cause.DECLINED
        until = decline.until
        if decline.code == GPUS_RESERVED:
            self._loads.on_gpus_reserved(node, now)
        if cause is Cause.RETURNED and decline.code in SHORTAGES:
            cause = Cause.SHORTAGE
            until = now
        job.set_back(decline.shard, Setback(cause, node, decline.code, until))
        return self.reclaim(job, decline.shard, decline.code, now)

    def on_accept(self, job: ActiveJob, shard: int, node: NodeId, now: Instant) -> list[Effect]:
        """Mark an offered shard as held, on an `Accept` or on a renewal that implies one."""
        if job.shards[shard].phase is not Phase.OFFERED:
            return []
        job.put(shard, job.shards[shard].to(Phase.HELD))
        self.extend(job, shard, now)
        held = ReportJob(job.name, "held", shard, node)
        return [held, *self.start_gang(job, job.gangs.get(shard, ()), now)]

    def on_renewal(
        self, job: ActiveJob, lease: Leased, now: Instant, *, rests: bool
    ) -> list[Effect]:
        """Extend a held shard's lease, and resend `InputsReady` if its holder has missed it.

        If an input has been lost since, the shard is placed again. Nothing else would make that
        input again, because the shard counts as running.
        """
        shard = lease.shard
        if job.shards[shard].phase is not Phase.HELD:
            return []
        self.extend(job, shard, now)
        if rests and job.watches[shard].lease_ns < RESTING_LEASE_NS:
            self.resting.begin(job, shard, now)
        is_lost = lease.unfed and not job.watches[shard].awaiting_input
        if is_lost and not stages.has_inputs(job, job.shard_of(shard)):
            return self.reclaim(job, shard, "moved", now)
        if is_lost and job.watches[shard].inputs != offers.digest_of_inputs(job, shard):
            job.watches[shard].on_inputs(None)  # Either message may be the one that arrives.
        return [self._feed(job, shard, now)] if is_lost and stages.may_begin(job, shard) else []

    def on_packet_lost(
        self, job: ActiveJob, shard: int, lost: PayloadLost, now: Instant
    ) -> list[Effect]:
        """Reclaim a shard whose offer was undeliverable, or retry a lost result announcement."""
        row = job.shards[shard]
        if row.phase is Phase.OFFERED and row.holder == lost.destination:
            if lost.code == "payload-too-large":
                job.fail("shard-too-large")
                return []
            if lost.code == "expired" and self.may_work_behind_gap(job, shard, now):
                self._on_unreached(job, shard, Cause.HOLDER_SILENT, lost.code, now)
                return self._give_up_on_holder(job, shard, lost.code, now)
            if lost.node != self._me:  # A local send failure says nothing about the destination.
                self._loads.suspend(lost.destination, now)
            # After a lost `Adopt`, the node claims the shard again.
            cause = Cause.HOLDER_SILENT if shard in job.claims.awaited else Cause.OFFER_LOST
            self._on_unreached(job, shard, cause, lost.code, now)
            if returning_holders.may_have_earlier_run(job, shard):
                return self._give_up_on_holder(job, shard, lost.code, now)
            return self.reclaim(job, shard, lost.code, now)
        if row.phase is Phase.FINISHED and job.sink == lost.destination:
            job.announcements.on_lost(shard)
        return []

    def refuse(
        self, job: ActiveJob | None, node: NodeId, claim: HolderMessage, code: str, now: Instant
    ) -> list[Effect]:
        """Respond to a node that reports on a lease that is not valid here.

        If the lease is from an earlier leader and the shard is still unassigned, the shard is
        adopted. So it may be if the lease has expired. If another node leads the job, the sender is
        redirected to the job's guardians with `NotLeader`. Otherwise it gets a `Release` with
        `code`, which tells it to stop.
        """
        if job is None and self._replicator.knows_ended(claim.job):
            code = JOB_ENDED
        elif job is None and (leaders := self._leaders(claim.job)):
            if self._redirected == (now, node, claim.job):
                return []  # One redirect covers all of the node's leases for this job.
            self._redirected = (now, node, claim.job)
            self._replicator.idle.rouse(claim.job, now)
            return [self.messenger.send(node, NotLeader(claim.job, leaders), now)]
        elif job is None and self._replicator.was_record_removed(claim.job):
            code = JOB_ENDED  # A holder believes "unknown-job" only from its own coordinator.
        elif job is not None and code in ("stale-epoch", "not-the-holder"):
            row = job.shards[claim.shard]
            shard = claim.shard
            if claim.epoch >> TERM_BITS > row.epoch >> TERM_BITS:
                return []  # The lease is from a later term, so this node has been deposed.
            if row.phase is Phase.OFFERED and row.holder == node and claim.epoch < row.epoch:
                return []  # The node sent this before it learned of the new epoch.
            if (answer := self._on_return(job, node, claim, now)) is not None:
                return answer
            is_orphan = row.phase is Phase.WAITING and shard in job.claims.awaited and not job.split
            if is_orphan and node not in stages.refused(job, shard):
                may_adopt = job.allows(JobEvent.LEASE_GRANTED) and self._may_hold(job, shard, node)
                return self.adopt(job, claim, node, now) if may_adopt else []
        return self.messenger.answer(node, Release(claim.job, claim.shard, claim.epoch, code), now)

    def _may_hold(self, job: ActiveJob, shard: int, node: NodeId) -> bool:
        """Return whether a node meets the permanent constraints of a shard."""
        work = job.row.spec.work(job.spec_of(shard))
        return not self._constraints.permanent_reasons(job.row.spec, (node,), work)

    def _on_return(
        self, job: ActiveJob, node: NodeId, claim: HolderMessage, now: Instant
    ) -> list[Effect] | None:
        """Answer a holder that was taken for lost, or return None if its work is of no use."""
        shard = claim.shard
        former = returning_holders.former_lease(job, node, claim)
        if former is None or not self._may_hold(job, shard, node):
            return None
        decision = returning_holders.judge(job, node, claim, former)
        if decision is ReturnedRun.USELESS:
            return None
        if decision is ReturnedRun.CONTINUED:
            return self._release_unless_begun(job, shard, node, claim.epoch, now)
        is_taken = job.shards[shard].holder is not None
        overtaken = self.reclaim(job, shard, "overtaken", now) if is_taken else []
        adopted = self.adopt(job, claim, node, now)
        job.watches[shard].on_inputs(former.inputs)
        return [*overtaken, *adopted]

    # --- a holder loses its shard ---------------------------------------------------------------

    def on_timer(self, job: ActiveJob, shard: int, now: Instant) -> list[Effect]:
        """End a lease that has expired, or review one whose expiry is still ahead."""
        watch = job.watches[shard]
        holder = job.shards[shard].holder
        assert holder is not None
        deadlines = self._deadlines
        due_at = job.timers.expires_at[shard]
        if watch.quiet_presence is not None and job.shards[shard].phase is Phase.HELD:
            until = deadlines.quiet_until(holder, watch.quiet_presence, watch.renewed_at, now)
            if until > now:
                job.timers.set(shard, max(due_at, until), deadlines.quiet_review_at(now))
                return []
        if due_at > now:
            self._set_timer(job, shard, now, at_most=due_at)
        elif deadlines.has_just_returned(holder, now) or deadlines.has_just_stalled(now):
            self._set_timer(job, shard, now)  # No renewal could be heard yet.
        elif deadlines.may_be_backlogged(watch.renewed_at, watch.lease_ns, now):
            self._set_timer(job, shard, now)
        elif deadlines.may_be_held_up(holder, watch.presence_at, watch.overdue_count, now):
            watch.on_overdue()
            self._set_timer(job, shard, now)
            is_due = watch.overdue_count == RETRANSMIT_AT_OVERDUE
            if is_due and watch.unanswered and shard in job.offered_ahead:
                return [self.messenger.send(holder, watch.unanswered, now)]
        else:
            return self.expire(job, shard, now)
        return []

    def expire(
        self, job: ActiveJob, shard: int, now: Instant, *, is_trusted: bool = True
    ) -> list[Effect]:
        """Reclaim a shard whose lease has expired, and avoid its holder until its next beacon.

        Args:
            is_trusted: Whether the holder's work may be adopted if it returns.
        """
        holder = job.shards[shard].holder
        if holder is not None:
            self._loads.suspend(holder, now)
            self._on_unreached(job, shard, Cause.HOLDER_SILENT, "lease-expired", now)
        if is_trusted and returning_holders.is_adoptable(job, shard):
            return self._give_up_on_holder(job, shard, "lease-expired", now)
        return self.reclaim(job, shard, "lease-expired", now)

    def _on_unreached(
        self, job: ActiveJob, shard: int, cause: Cause, code: str, now: Instant
    ) -> None:
        """Record a setback, and blame an outage of the holder if one came since it last renewed."""
        holder = job.shards[shard].holder
        assert holder is not None
        stops_at = self._cluster.outages.work_ends_at(holder, job.watches[shard].renewed_at or now)
        is_planned = stops_at is not None and stops_at <= now
        job.set_back(shard, Setback(cause, holder, OUTAGE if is_planned else code, now))

    def may_work_behind_gap(self, job: ActiveJob, shard: int, now: Instant) -> bool:
        """Return whether passes connect a shard's holder, and its run could be adopted alone."""
        holder = job.shards[shard].holder
        if holder is None or shard in job.gangs or not returning_holders.is_adoptable(job, shard):
            return False
        return self._deadlines.is_intermittent(holder, now)

    def _give_up_on_holder(
        self, job: ActiveJob, shard: int, code: str, now: Instant
    ) -> list[Effect]:
        """Queue a shard for placement like `reclaim`, but let its holder go on with its run."""
        row = job.shards[shard]
        holder = row.holder
        assert holder is not None
        self._loads.on_ended(holder, (job.name, shard))
        watch = job.watches[shard]
        # A holder that has missed its `Adopt` still uses the epoch of its claim.
        confirmed_epoch = watch.claimed_epoch if row.phase is Phase.OFFERED else row.epoch
        lease = FormerLease(
            confirmed_epoch or row.epoch,
            watch.inputs,
            has_result=row.phase is Phase.FINISHED,
            is_awaited=confirmed_epoch is not None,
        )
        job.claims.on_holder_silent(shard, holder, lease)
        effects = self._release_unless_begun(job, shard, holder, row.epoch, now)
        effects += self.tell_rule(job, shard, code, now)
        return [*effects, self._requeue(job, shard, code, now)]

    def _release_unless_begun(
        self, job: ActiveJob, shard: int, holder: NodeId, epoch: int, now: Instant
    ) -> list[Effect]:
        """Have a former holder drop a shard that still waits, unless it needs work for a gap."""
        if self._deadlines.is_intermittent(holder, now):
            return []
        return [self.messenger.send(holder, Release(job.name, shard, epoch, UNLESS_BEGUN), now)]

    def reclaim(self, job: ActiveJob, shard: int, code: str, now: Instant) -> list[Effect]:
        """Revoke a shard's lease for the reason `code`, and queue the shard for placement."""
        row = job.shards[shard]
        effects = self.release(job, shard, code, now)
        if row.phase is Phase.FINISHED and row.holder is not None:
            if code in stages.INPUT_ERRORS:
                self._on_unreached(job, shard, Cause.RESULT_UNUSED, code, now)
            else:
                job.set_back(shard, Setback(Cause.RESULT_UNUSED, row.holder, code, now))
        return [*effects, self._requeue(job, shard, code, now)]

    def _requeue(self, job: ActiveJob, shard: int, code: str, now: Instant) -> ReportJob:
        row = job.shards[shard]
        job.requeue(shard, is_replaced=row.phase is not Phase.OFFERED)
        if job.place_at is None:
            job.place_by(now)
        return ReportJob(job.name, "replaced", shard, row.holder, code)

    def release(self, job: ActiveJob, shard: int, code: str, now: Instant) -> list[Effect]:
        """Send a `Release` that tells a shard's holder, if any, that its lease has ended."""
        row = job.shards[shard]
        if row.holder is None or job.split is not None:  # A child job is ended as a whole.
            return []
        sent = self.messenger.send(row.holder, Release(job.name, shard, row.epoch, code), now)
        return [sent, *self._end_lease(job, shard, row.holder, code, now)]

    def _ends_with_stay(self, job: ActiveJob) -> bool:
        """Return whether a job's offers last only as long as their nodes stay in its regions."""
        return self._cluster.geometry.is_lattice and bool(regions_of(job.row.spec.placement))

    def give_up(self, job: ActiveJob, late: int, holder: NodeId, now: Instant) -> list[Effect]:
        """Have all holders serve a job last, if it would fail with row `late` and has other shards.

        The leases go on, so the job still completes if slots turn out to be free in time.
        """
        spec = job.row.spec
        if job.is_given_up or job.gangs or spec.keep_going or len(spec.shards) == 1:
            return []
        is_unfinished = job.shards[late].phase in (Phase.OFFERED, Phase.HELD)
        if not is_unfinished or len(job.copies[job.shard_of(late)]) > 1:
            return []
        if self._ends_with_stay(job):
            return []  # The holder may only be about to leave the region.
        job.give_up()
        effects: list[Effect] = [Note("job-given-up", {"job": job.name, "node": holder})]
        leases = {row.holder: (number, row.epoch) for number, row in job.rows_held()}
        for node, lease in leases.items():
            if node and V12 in advertised_by(self._cluster, node):
                effects.append(self.messenger.send(node, Release(job.name, *lease, GIVEN_UP), now))
        return effects

    def end_warm_processes(self, job: ActiveJob, now: Instant) -> list[Effect]:
        """Tell the nodes that have run batches of a job with an initializer that it has ended."""
        notices = end_notices(job.name, job.shards) if job.split is None else {}
        return [self.messenger.send(node, notice, now) for node, notice in notices.items()]

    def release_batch(self, job: ActiveJob, shards: Iterable[int], now: Instant) -> list[Effect]:
        """Release shards that are about to be marked as delivered, in few messages per holder."""
        effects: list[Effect] = []
        by_holder: dict[NodeId, list[tuple[int, int]]] = {}
        for shard in shards if job.split is None else ():
            row = job.shards[shard]
            if row.holder is not None and row.phase is not Phase.DELIVERED:
                effects += self._end_lease(job, shard, row.holder, "delivered", now)
                by_holder.setdefault(row.holder, []).append((shard, row.epoch))
        for holder, leases in by_holder.items():
            for first, *more in batched(leases, BATCH_SHARDS_MAX):
                release = Release(job.name, *first, "delivered", tuple(more) or None)
                effects.append(self.messenger.send(holder, release, now))
        return effects

    def _end_lease(
        self, job: ActiveJob, shard: int, holder: NodeId, code: str, now: Instant
    ) -> list[Effect]:
        """Record that a shard's holder is being sent a `Release`."""
        self._loads.on_ended(holder, (job.name, shard))
        job.claims.on_released(shard, holder)
        return self.tell_rule(job, shard, code, now)

    def tell_rule(
        self, job: ActiveJob, shard: int, code: str, now: Instant, run_ns: Duration = 0
    ) -> list[Effect]:
        """Report how a shard fared to a user's placement rule, and fail the job if that fails."""
        holder = job.shards[shard].holder
        if self._rule is None or holder is None:
            return []
        try:
            self._rule.on_outcome((job.name, shard), holder, code, run_ns, now)
        except InputError as error:
            job.fail(error.code)
            return [Note(error.code, {"job": job.name, "message": error.message})]
        return []

    # --- pipelines ------------------------------------------------------------------------------

    def start_gang(self, job: ActiveJob, gang: tuple[int, ...], now: Instant) -> list[Effect]:
        """Start the shards of a pipeline that are ready to run.

        The holders of later shards are notified if their expected start time has changed.
        """
        effects: list[Effect] = []
        for shard in gang:
            waits = job.shards[shard].phase is Phase.HELD and job.watches[shard].awaiting_input
            if waits and stages.may_begin(job, shard):
                if stages.crosses_ground_link(job, shard, self._cluster.directory):
                    effects += self.reclaim(job, shard, "moved", now)
                    continue
                job.watches[shard].on_fed()
                if job.spec_of(shard).takes:
                    job.watches[shard].on_inputs(offers.digest_of_inputs(job, shard))
                effects.append(self._feed(job, shard, now))
                followers = stages.expect_followers(job, shard, now)
                effects += [self._feed(job, follower, now) for follower in followers]
        return effects

    def release_gang(self, job: ActiveJob, gang: tuple[int, ...], now: Instant) -> list[Effect]:
        """Release all nodes of a pipeline that could not be fully placed, unless it has started."""
        if stages.has_gang_begun(job, gang):
            return []
        placed = [i for i in gang if job.shards[i].phase in (Phase.OFFERED, Phase.HELD)]
        return [e for i in placed for e in self.reclaim(job, i, "no-candidates", now)]

    def _feed(self, job: ActiveJob, shard: int, now: Instant) -> Effect:
        """Send `InputsReady` to a pipeline shard's holder, with its inputs or the expected wait."""
        row = job.shards[shard]
        waits = job.watches[shard].awaiting_input
        assert row.holder is not None
        if waits:
            ready = InputsReady(job.name, shard, row.epoch, (), stages.wait_ns(job, shard, now))
        else:
            inputs = offers.consumed_inputs(job, shard)
            passed = offers.passed_files(job, shard)
            ready = InputsReady(job.name, shard, row.epoch, inputs, passed=passed)
        return self.messenger.send(row.holder, ready, now)
