"""The worker side of jobs: accepts shards from coordinators, fetches their inputs and runs them.

`ShardRunner` answers probes and offers, starts a shard once its inputs, a slot and power are
available, and renews the lease until the result is delivered. `admission` decides which work the
node accepts, `placement.slots` decides the order in which queued shards run, and `shard_reports`
informs the coordinators. Worker processes are controlled through the effects `RunShard` and
`StopShard`. A `scheduler` argument is the node that coordinates the shard's job.
"""

from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from operator import itemgetter

from msgspec import UNSET
from msgspec.structs import replace

from meshd.base.timers import Timers
from meshd.base.waits import Pace
from meshd.core import (
    Effect,
    FlushBlobs,
    RunReleased,
    RunShard,
    ShardCheckpointed,
    ShardFinished,
    ShardLogged,
    StopShard,
)
from meshd.core.gpus import GPU_SHORTAGE
from meshd.core.shortage import SHORTAGES
from meshd.core.storage import DAMAGED, STORE_FAILED
from meshd.core.trust.trust import Trust
from meshd.network.context import NodeContext
from meshd.scheduler.jobs.holder.admission import ShardAdmission, WorkPolicy
from meshd.scheduler.jobs.holder.beside import BesideCommands, with_advice
from meshd.scheduler.jobs.holder.bidder import Bidder
from meshd.scheduler.jobs.holder.held_shard import (
    HeldShard,
    Lease,
    RunState,
    adoption_for,
    declared_size,
    excess_warning,
    expected_run_ns,
    image_refusal,
    is_piped,
    needed_gpus,
    with_own_wheels,
)
from meshd.scheduler.jobs.holder.overdue import OverdueRuns
from meshd.scheduler.jobs.holder.overload_watch import OverloadWatch
from meshd.scheduler.jobs.holder.preemption import Preemption
from meshd.scheduler.jobs.holder.recalls import Recalls
from meshd.scheduler.jobs.holder.renewals import RELEASED_TRIPS, RENEWAL_GAP_MIN_NS, Renewals
from meshd.scheduler.jobs.holder.shard_holds import ShardHolds
from meshd.scheduler.jobs.holder.shard_reports import ShardReports
from meshd.scheduler.jobs.holder.stopped_runs import StoppedRuns
from meshd.scheduler.jobs.holder.timeliness import (
    OUTAGE_RETRY_NS,
    latest_start,
    meeting_outage,
    powered_too_late,
    untimely_decline,
)
from meshd.scheduler.jobs.receipts import ReceiptSigner
from meshd.scheduler.jobs.timing import BATCH_NS, earliest
from meshd.scheduler.jobs.warm_jobs import WARM_JOB_ENDED, warm_job
from meshd.scheduler.placement.constraints import advertised_by
from meshd.scheduler.placement.gaps import Gaps
from meshd.scheduler.placement.load_beacon import BEACON_GAP_NS, BeaconPublisher
from meshd.scheduler.placement.messenger import JobMessenger
from meshd.scheduler.placement.queue_room import QUEUE_MAX
from meshd.scheduler.placement.slots import SlotSchedule, SlotTask
from meshd.scheduler.power.supply import PowerSupply
from protocols.fixed_texts import begins_tail, describe_faulty_blob
from protocols.job import (
    DISPLACED,
    GIVEN_UP,
    JOB_END_CODES,
    PREEMPTED,
    UNLESS_BEGUN,
    Accept,
    Adopt,
    CheckpointSaved,
    CheckpointStored,
    Decline,
    Finished,
    InputsReady,
    LogOutput,
    NewGuardians,
    NotLeader,
    Offer,
    Probe,
    Release,
)
from protocols.jobspec import has_grace_period
from protocols.packet_labels import PacketLabel
from protocols.record import Beacon, PowerForecast
from protocols.types import Cid, Duration, Instant, JobId, NodeId

SAVED_MAX = 2
"""Number of a running shard's checkpoints kept, so that one can be fetched as the next is saved."""


class ShardRunner:
    """Accepts, queues and runs shards within the node's slots, and publishes the node's load.

    Args:
        forecast_end: Returns how far ahead this node may forecast its power.
    """

    settle_claims: Callable[[Instant], list[Effect]]
    """Gives free GPUs to the claims that wait for them. The node's `GpuLender` does that."""

    def __init__(
        self,
        context: NodeContext,
        *,
        policy: WorkPolicy,
        trust: Trust,
        supply: PowerSupply,
        receipts: ReceiptSigner,
        gaps: Gaps,
        forecast_end: Callable[[Instant], Instant],
    ) -> None:
        me = self._me = context.me
        pace = context.cluster.pace
        self._forecast_end = forecast_end
        self._features = partial(advertised_by, context.cluster, me)
        self._cluster = context.cluster
        self.holds = context.holds
        self._blobs = ShardHolds(self.holds, receipts, context.pins)
        self.policy = policy
        self.supply = supply
        self._receipts = receipts
        self._health = context.cluster.local_health
        self._messenger = JobMessenger(me, PacketLabel.SHARD_RUNNER, pace)
        self.handed_back: deque[Lease] = deque(maxlen=QUEUE_MAX)
        """The latest leases that were returned, perhaps within the event that accepted them."""
        self.held: dict[Lease, HeldShard] = {}
        self.schedule = SlotSchedule[Lease](
            policy.slots, policy.speed, policy.memory_mb, policy.gpus
        )
        self._gpus = self.schedule.gpus
        self._disk = context.cluster.own_disk
        self.admission = ShardAdmission(me, policy, trust, self.held, self.schedule, self._disk)
        self._window = self.admission.window
        self.recalls = Recalls(self.admission, self.held)
        self.beside = BesideCommands(context, policy, trust, self.held)
        self._runs: dict[str, HeldShard] = {}
        """The running shards, by the ids under which workers know them."""
        self.stopped = StoppedRuns()
        self._slotless_loads: dict[str, float] = {}
        self._job_deadlines: Timers[Lease] = Timers()
        self._gaps = gaps
        self._sick_leaders: set[NodeId] = set()
        self.renewals = Renewals(me, context.cluster.directory, gaps, context.cluster.pace)
        self._preemption = Preemption(self.held, self.schedule, self.supply, self.renewals, pace)
        self._overdue = OverdueRuns(self.held, self._messenger, self.renewals, pace)
        self._overload = OverloadWatch(self.held, self.schedule, self._messenger, gaps, context)
        self._reports = ShardReports(context, self._messenger, self.renewals, receipts)
        self._start_idle(pace)

    def _start_idle(self, pace: Pace) -> None:
        """Set up the node's bids and beacons."""
        self.beacon_publisher = BeaconPublisher()
        self.bidder = Bidder(
            self._me,
            self.policy,
            schedule=self.schedule,
            supply=self.supply,
            admission=self.admission,
            outages=self._cluster.outages,
            pace=pace,
            preemptible=self._preemption.losses,
            lowest_preemptible=self._preemption.lowest_priority,
        )

    def view(self) -> tuple[tuple[Lease, HeldShard], ...]:
        return tuple((lease, self.held[lease]) for lease in sorted(self.held))

    def next_deadline(self) -> Instant | None:
        return earliest(
            self._job_deadlines.next_deadline(),
            self._overdue.next_deadline(),
            self.beacon_publisher.publish_at,
            self.renewals.due_at,
            self._reports.due_at,
            self._reports.accept_at,
            self.schedule.look_at,
            self.beside.review_at,
            self._window.review_at,
            self.supply.next_deadline(),
        )

    def policy_refusal(self, scheduler: NodeId, kind: str) -> str:
        """Return the code with which this node declines such work whatever its load, or ""."""
        return self.admission.policy_refusal(scheduler, kind)

    def child_refusal(self, parent: NodeId) -> str:
        """Return the code with which this node declines to host a child job, or "" if it may."""
        return self.admission.child_refusal(parent)

    def foreign_quota(self, scheduler: NodeId) -> int | None:
        """Return the number of slots that a node's operator may use, or None if it has no limit."""
        return self.admission.foreign_quota(scheduler)

    # --- messages from coordinators -------------------------------------------------------------

    def on_probe(
        self, scheduler: NodeId, probe: Probe, now: Instant, behind_ns: Duration = 0
    ) -> list[Effect]:
        """Answer a probe with a bid, as `Bidder.bid` describes."""
        bid = self.bidder.bid(scheduler, probe, now, behind_ns)
        return [self._messenger.send(scheduler, bid, now)]

    def on_offer(
        self, scheduler: NodeId, offer: Offer, now: Instant, trip_ns: Duration = 0
    ) -> list[Effect]:
        """Accept an offered shard and fetch its blobs, or decline it with a code.

        This is idempotent: a repeated offer is accepted again, but the shard runs only once. A full
        node hands back a queued shard if the offer outranks it.

        Args:
            trip_ns: The one-way delay to the coordinator.
        """
        lease = (offer.job, offer.shard, offer.epoch)
        if (known := self.held.get(lease)) is not None:
            is_same = known.scheduler == scheduler
            answer = Accept(*lease) if is_same else Decline(*lease, "job-id-taken")
            return [self._messenger.send(scheduler, answer, now)]
        if offer.options and offer.options.beside:
            return self._on_beside(scheduler, offer, now)
        if offer.options and offer.options.recall:
            return self._on_recall(scheduler, offer, now)
        if adoption := adoption_for(self.held, scheduler, offer):
            return self._on_adopt(scheduler, adoption, now)
        expected_ns = expected_run_ns(offer)
        declared = declared_size(offer)
        size = self.schedule.occupied_by(declared)
        task = SlotTask(scheduler, offer.priority, expected_ns, now, size=size, user=offer.user)
        task.is_turn = bool(offer.is_turn)
        if offer.options or offer.limits.gpus or offer.limits.gpu_memory_mb:
            self.admission.ask_for_gpus(scheduler, task, *needed_gpus(offer, self._features))
        refusal, displaced = self.admission.decide(scheduler, offer.kind, declared, task)
        if code := refusal or image_refusal(offer, self._features):
            return [self._messenger.send(scheduler, Decline(*lease, code), now)]
        run_ns = self.policy.run_ns(expected_ns)
        outage = self._cluster.outages.obstacle(self._me, now, run_ns)
        if decline := untimely_decline(offer, run_ns, task.gpu_share, self.supply, outage, now):
            return [self._messenger.send(scheduler, decline, now)]
        task.job = offer.job
        task.is_part = offer.shard > 0
        task.starts_by = latest_start(offer, run_ns, trip_ns)
        is_in_batch = expected_ns <= BATCH_NS and self._has_queued(offer.job)
        shard = self._hold(scheduler, with_own_wheels(offer, self._features), task, now)
        effects: list[Effect] = [*self._blobs.add(shard, self._cluster, is_in_batch=is_in_batch)]
        if displaced is not None:
            effects += self._hand_back(displaced, DISPLACED, now)
        if displaced is not None or not shard.missing:
            effects += self._start(now)
        # Send `Accept` last: the coordinator may be this node, and may release a result at once.
        if is_in_batch and offer.sink and offer.waits_ns is None:
            return effects + (self._reports.accept_later(shard, now) if lease in self.held else [])
        return [*effects, self._messenger.send(scheduler, Accept(*lease), now)]

    def _on_recall(self, scheduler: NodeId, offer: Offer, now: Instant) -> list[Effect]:
        """Ask the blob store for an earlier output. The report or a renewal stands for `Accept`."""
        if code := self.recalls.refusal(scheduler, offer):
            decline = Decline(offer.job, offer.shard, offer.epoch, code)
            return [self._messenger.send(scheduler, decline, now)]
        return [self.recalls.begin(self._hold(scheduler, offer, None, now))]

    def _on_beside(self, origin: NodeId, offer: Offer, now: Instant) -> list[Effect]:
        """Accept a command beside a resident program, which starts once its files are here."""
        if adoption := self.beside.adoption_for(origin, offer):
            return self._on_adopt(origin, adoption, now)
        if refusal := self.beside.refusal(origin, offer, now):
            return [self._messenger.send(origin, refusal, now)]
        shard = self._hold(origin, offer, None, now)
        effects = [*self._blobs.add(shard, self._cluster, is_in_batch=False), *self._start(now)]
        return [*effects, self._messenger.send(origin, Accept(*shard.lease), now)]

    def _has_queued(self, job: JobId) -> bool:
        """Return whether a shard of this job waits here for its inputs or for a slot."""
        return job in map(itemgetter(0), self.schedule.view()[1])

    def _hold(
        self, scheduler: NodeId, offer: Offer, task: SlotTask | None, now: Instant
    ) -> HeldShard:
        """Record an accepted shard, and queue its task if it has one."""
        run = f"{offer.job}/{offer.shard}/{offer.epoch}"
        shard = HeldShard(scheduler, offer, run, RunState.FETCHING, (), now)
        if offer.state is not None:
            shard.secured_ns = offer.ran_ns
        self.held[shard.lease] = shard
        if task is not None:
            shard.run_ns = self.policy.run_ns(task.work_ns)
            task.begins_at = None if offer.waits_ns is None else now + offer.waits_ns
            self.schedule.add(shard.lease, task)
            if task.loan:
                task.loan.is_implied = not offer.limits.gpu_demand.gpus
                shard.loan = task.loan
                shard.gpu_share = task.gpu_share
        self._job_deadlines.set(shard.lease, offer.ends_at)
        self.renewals.on_held(shard, now)
        return shard

    def on_inputs(self, scheduler: NodeId, ready: InputsReady, now: Instant) -> list[Effect]:
        """Give a waiting pipeline shard its inputs, or update the time when they are expected."""
        lease = (ready.job, ready.shard, ready.epoch)
        shard = self.held.get(lease)
        if shard is None or shard.scheduler != scheduler or not shard.awaits_input:
            return []
        if ready.waits_ns is not None:
            self.schedule.expect(lease, now + ready.waits_ns)
            return self._start(now)
        if not ready.inputs:
            self.schedule.mark_first(lease)
        wanted = shard.requests(shard.add_inputs(ready), self._cluster)
        self._blobs.update(shard)
        return [*wanted, *self._start(now)]

    def on_checkpoint_stored(
        self, scheduler: NodeId, stored: CheckpointStored, now: Instant
    ) -> list[Effect]:
        """Note that the coordinator has a shard's checkpoint, so that it may be preempted."""
        shard = self.held.get((stored.job, stored.shard, stored.epoch))
        if shard is None or shard.scheduler != scheduler:
            return []
        if shard.secured_ns is None:  # The beacon now invites work that would preempt the shard.
            self.bidder.invalidate_load()
        shard.secured_ns = max(stored.ran_ns, shard.secured_ns or 0)
        return self._start(now) if self.schedule.waiting else []

    def on_release(self, scheduler: NodeId, release: Release, now: Instant) -> list[Effect]:
        """Stop and discard the shards whose leases have ended, and start queued work instead.

        If the whole job has ended, its other shards go too. They would otherwise start in the freed
        slot, one after another, until their own releases arrive.
        """
        if release.code == WARM_JOB_ENDED:
            return [StopShard(warm_job(release.job, scheduler))]
        if release.code == GIVEN_UP:
            self._overload.give_up(scheduler, release.job)
            return self._start(now)
        held = len(self.held)
        effects: list[Effect] = []
        for shard, epoch in ((release.shard, release.epoch), *(release.more or ())):
            effects += self._release(scheduler, (release.job, shard, epoch), release.code, now)
        return effects + self._start(now) if len(self.held) < held else []

    def _release(self, scheduler: NodeId, lease: Lease, code: str, now: Instant) -> list[Effect]:
        shard = self.held.get(lease)
        if shard is None or not shard.is_led_by(scheduler):
            return []
        if code == "unknown-job" and scheduler != shard.scheduler:
            return []  # That node is no longer a guardian of the job.
        if code == UNLESS_BEGUN and shard.has_progress:
            return []
        ended = [lease]
        if code in JOB_END_CODES:
            ended += [
                other
                for other, each in self.held.items()
                if other != lease and other[0] == lease[0] and each.is_led_by(scheduler)
            ]
        return [effect for each in ended for effect in self._drop(each, now)]

    # --- coordinator failover -------------------------------------------------------------------

    def on_verdict(self, node: NodeId, verdict: str, now: Instant) -> list[Effect]:
        """React to the failure detector's new verdict on a node that coordinates shards held here.

        While that node is "gone", renewals are also sent to the job's other guardians. A shard that
        still lacks files goes on fetching them, because the guardians have them too.
        """
        self.renewals.review_quiet(now)
        shards = [shard for shard in self.held.values() if shard.scheduler == node]
        for shard in shards:
            shard.lost = verdict == "gone"
        return self._renew(now) if shards and verdict == "gone" else []

    def on_presence(self, node: NodeId, now: Instant, *, is_sick: bool) -> list[Effect]:
        """Renew leases with all guardians while their leader is sick, since they replace it."""
        if not is_sick and node not in self._sick_leaders:
            return []
        shards = [s for s in self.held.values() if s.scheduler == node and s.offer.guardians]
        self._sick_leaders.discard(node)
        for shard in shards:
            shard.lost = is_sick
        if not (is_sick and shards):
            return []
        self._sick_leaders.add(node)
        return self._renew(now)

    def drop_revoked(self, is_revoked: Callable[[NodeId], bool], now: Instant) -> list[Effect]:
        """Stop and discard the shards whose coordinator's certificate has been revoked."""
        leases = [lease for lease, shard in self.held.items() if is_revoked(shard.scheduler)]
        effects = [effect for lease in leases for effect in self._drop(lease, now)]
        return [*effects, *self._start(now)] if leases else []

    def on_new_leader(
        self, source: NodeId, message: NotLeader | NewGuardians | Adopt, now: Instant
    ) -> list[Effect]:
        """Handle a new leader's `Adopt`, or a message that lists the possible leaders."""
        if isinstance(message, Adopt):
            return self._on_adopt(source, message, now)
        for shard in self.held.values():
            if shard.offer.job == message.job and shard.is_led_by(source):
                shard.offer = replace(shard.offer, guardians=message.guardians)
                if isinstance(message, NotLeader) and source == shard.scheduler and not shard.lost:
                    shard.lost = True
                    self.renewals.due_by(now + RENEWAL_GAP_MIN_NS)  # The claim window is running.
        return []

    def _on_adopt(self, leader: NodeId, adopt: Adopt, now: Instant) -> list[Effect]:
        """Transfer a held shard to the job's new leader under a new epoch, without a restart."""
        before = (adopt.job, adopt.shard, adopt.held)
        lease = (adopt.job, adopt.shard, adopt.epoch)
        shard = self.held.get(before)
        if shard is None or not shard.is_led_by(leader) or adopt.epoch <= adopt.held:
            return [self._messenger.send(leader, Decline(*lease, "not-held"), now)]
        if shard.is_recall:  # The leader would take it for a run.
            declined = self._messenger.send(leader, Decline(*lease, "not-held"), now)
            return [*self._drop(before, now), declined]
        reports = self._reports.flush(now)
        self.renewals.end_quiet(shard, now)
        del self.held[before]
        self.held[lease] = shard
        self.schedule.rename(before, lease, leader)
        shard.transfer_to(leader, adopt)
        self._blobs.rename(before, shard)
        self._cancel_timers(before)
        self._job_deadlines.set(lease, shard.offer.ends_at)
        if shard.state is RunState.RUNNING:
            self._watch_run(shard, now)
        if shard.finished is not None:
            shard.finished = self._receipts.renewed(shard.finished)
        reports += self._reports.flush_log(shard, now)
        messages = [Accept(*lease), *shard.saved[-1:], shard.finished]
        return reports + [self._messenger.send(leader, m, now) for m in messages if m is not None]

    # --- events from the blob store and workers -------------------------------------------------

    def on_blob_stored(self, cid: Cid, now: Instant) -> list[Effect]:
        self._blobs.on_stored(cid)
        return self._start(now)

    def on_blob_failed(self, cid: Cid, code: str, now: Instant) -> list[Effect]:
        """Fail every shard that is still waiting for a blob that could not be fetched.

        A shard whose coordinator has only missed its passes fetches the blob again instead. One
        that has lost its leader is dropped, so that no leader adopts it and counts a failure.
        """
        effects: list[Effect] = []
        for shard in self._blobs.awaiting(cid):
            is_cut_off = shard.lost and code == "fetch-timeout"
            if is_cut_off and self._gaps.is_intermittent(shard.scheduler, now):
                effects += shard.requests((b for b in shard.blobs if b[0] == cid), self._cluster)
            elif is_cut_off or (shard.lost and shard.offer.guardians):
                effects += self._drop(shard.lease, now)
            elif shard.state is RunState.FETCHING:
                effects += self._finish(
                    shard, ShardFinished(shard.run, code, describe_faulty_blob(cid)), now
                )
        return effects

    def on_blob_damaged(self, cid: Cid, now: Instant) -> list[Effect]:
        """Report the shards that wait to run on a damaged blob, or whose output it is.

        Their coordinators place them again. A running shard reports the damage itself, if it has
        not read the blob yet.
        """
        effects: list[Effect] = []
        for shard in list(self.held.values()):
            made = shard.finished
            if made is not None and cid in (made.output, *(made.out_files or ())):
                message = describe_faulty_blob(cid)
                lost = Finished(*shard.lease, DAMAGED, message, None, 0, 0, blob=cid)
                effects += [
                    *self._reports.flush(now),
                    self._messenger.send(shard.scheduler, lost, now),
                ]
            elif shard.state in (RunState.FETCHING, RunState.QUEUED) and shard.has(cid):
                effects += self._finish(
                    shard, ShardFinished(shard.run, DAMAGED, describe_faulty_blob(cid)), now
                )
        return effects

    def on_finished(self, event: ShardFinished, now: Instant) -> list[Effect]:
        """Report a run that a worker has ended, and start queued work in the freed slot."""
        shard = self._runs.get(event.run)
        if event.run in self.recalls.pending:
            shard = self.recalls.end(event.run)
            if shard is not None and event.code != "ok":
                return self._hand_back(shard.lease, event.code, now)
        if shard is None:
            effects: list[Effect] = [] if event.to_publish is UNSET else [RunReleased(event.run)]
            if event.run in self.schedule.stopping:
                self.schedule.mark_stopped(event.run)
                effects += self._start(now)
            return effects
        if event.code in SHORTAGES and not shard.is_beside:
            return self._on_shortage(shard, event.code, now)
        reports = self._finish(shard, event, now)
        if self._window.code and not (shard.is_beside or shard.is_recall):
            self._window.on_run_ended(now)
            reports += self._on_window_changed()
        shard.publishes = event.to_publish is not UNSET
        self._blobs.update(shard)
        # If this node coordinates the job, a report may stop the next run, so that starts first.
        return [*self._start(now), *reports]

    def _on_shortage(self, shard: HeldShard, code: str, now: Instant) -> list[Effect]:
        """Hand back a run that does not count, and the queue for which the node has no room now."""
        del self._runs[shard.run]
        shard.state = RunState.QUEUED
        self.supply.end(shard.run, now)
        self.schedule.end(shard.lease)
        if code == GPU_SHORTAGE:  # Other work is as safe as before.
            return [*self._start(now), *self._hand_back(shard.lease, code, now)]
        running, waiting = self.schedule.view()
        self._window.on_shortage(code, len(running), now)
        excess = list(waiting)[self._window.size :]
        leases = (*excess, shard.lease)
        returned = [effect for lease in leases for effect in self._hand_back(lease, code, now)]
        return [*self._start(now), *self._on_window_changed(), *returned]

    def _on_window_changed(self) -> list[Effect]:
        self.bidder.invalidate_load()
        return [self._window.problems()]

    def on_log(self, event: ShardLogged, now: Instant) -> list[Effect]:
        """Forward a running shard's log output to its coordinator, or keep a stopped one's."""
        shard = self._runs.get(event.run)
        if shard is None:
            self.stopped.log(event.run, event.text, is_stdout=event.stdout_offset is not UNSET)
            return []
        shard.has_logged = True
        offset = None if event.stdout_offset is UNSET else event.stdout_offset
        log = LogOutput(*shard.lease, event.text, offset, begins_tail(event.text) or None)
        return self._reports.progress(shard, log, now)

    def on_checkpoint(self, event: ShardCheckpointed, now: Instant) -> list[Effect]:
        """Report a new checkpoint to the coordinator, and keep only the shard's latest two."""
        shard = self._runs.get(event.run)
        if shard is None:
            return []
        inputs = shard.inputs_digest if shard.offer.inputs else None
        latest = CheckpointSaved(*shard.lease, event.state, shard.ran_ns(now), inputs, True)
        shard.saved = (*shard.saved, latest)[-SAVED_MAX:]
        self._blobs.update(shard)
        return self._reports.progress(shard, latest, now)

    # --- time, drains and beacons ---------------------------------------------------------------

    def wake(self, now: Instant) -> list[Effect]:
        """Handle due timers: batched reports, renewals, job deadlines, power and reserved slots."""
        effects = self._reports.wake(now)
        if self.renewals.due_at is not None and self.renewals.due_at <= now:
            effects += self._renew(now)
        # Drop shards past their job's deadline: the release may be lost or unable to reach us.
        ended = self._job_deadlines.pop_due(now)
        for lease in ended:
            effects += self._drop(lease, now)
        effects += self._overdue.wake(now)
        for end in self.beside.take_disowned(now):
            effects += [StopShard(end.run), *self._finish(self._runs[end.run], end, now)]
        power_at = self.supply.next_deadline()
        look_at = self.schedule.look_at
        is_power_due = power_at is not None and power_at <= now
        if is_power_due:
            for run in self.supply.over_budget(now):
                effects += self._hand_back(self._runs[run].lease, self.supply.shortage, now)
        is_slot_free = look_at is not None and look_at <= now
        if self._window.wake(now, is_idle=not self.schedule.running):
            effects += self._on_window_changed()
            is_slot_free = True
        return effects + (self._start(now) if ended or is_power_due or is_slot_free else [])

    def on_clock_jump(self, by_ns: Duration) -> None:
        """Move the deadlines and the starts of the held shards, since no time has passed."""
        self.schedule.move_deadlines(by_ns)
        for lease, shard in self.held.items():
            shard.since += by_ns
            shard.offer = replace(shard.offer, ends_at=shard.offer.ends_at + by_ns)
            self._job_deadlines.set(lease, shard.offer.ends_at)

    def set_draining(self, draining: bool) -> None:
        """Stop or resume accepting shards, without affecting those that the node holds."""
        self.admission.is_draining = draining

    def drain(self, until: Instant, now: Instant) -> list[Effect]:
        """Stop accepting shards, and hand back those that are not expected to finish by `until`."""
        self.admission.is_draining = True
        effects: list[Effect] = []
        for lease, shard in list(self.held.items()):
            ends_at = shard.since + shard.run_ns
            ends_in_time = shard.state is RunState.RUNNING and ends_at <= until
            if shard.state is not RunState.DONE and not (ends_in_time or shard.is_beside):
                decline = Decline(*lease, "draining")
                effects.append(self._messenger.send(shard.scheduler, decline, now))
                effects += self._drop(lease, now)
        return effects

    def on_store_changed(self, now: Instant) -> list[Effect]:
        """Hand back the shards that have not begun if the disk is sick. Running ones go on."""
        refusal = self._disk.refusal
        waiting = (RunState.FETCHING, RunState.QUEUED) if refusal else ()
        leases = [lease for lease, shard in self.held.items() if shard.state in waiting]
        return [effect for lease in leases for effect in self._hand_back(lease, refusal, now)]

    def is_running(self, run: str) -> bool:
        """Return whether a worker has a run, and this node still wants its result."""
        return run in self._runs

    def on_stalled(self, run: str, now: Instant) -> list[Effect]:
        """Hand back a running shard that can go no further, because it waits for a hanging disk."""
        shard = self._runs.get(run)
        return [] if shard is None else self._hand_back(shard.lease, STORE_FAILED, now)

    def _make_way(self, now: Instant) -> list[Effect]:
        """Hand back the shards that cannot finish before this node's next planned outage."""
        shards = [self.held[lease] for tasks in self.schedule.view() for lease in tasks]
        late = meeting_outage(shards, self._cluster.outages, self._me, now)
        return [e for at in late for e in self._hand_back(at, "outage", now, now + OUTAGE_RETRY_NS)]

    def on_outages_changed(self, now: Instant) -> list[Effect]:
        """Hand back the shards that an outage would interrupt, and start others in their slots."""
        return self._start(now) if self._cluster.outages.may_stop(self._me) else []

    def hand_back_stranded(self, now: Instant) -> list[Effect]:
        """Hand back the shards that run on a sick GPU, and those that can no longer get GPUs."""
        stranded = self.schedule.stranded()
        return [effect for lease, code in stranded for effect in self._hand_back(lease, code, now)]

    def on_replica_load(self, slots: float, now: Instant, source: str = "") -> list[Effect]:
        """Count model replicas or resident programs in the load and power. They block no slot."""
        self._slotless_loads[source] = slots
        slots = sum(self._slotless_loads.values())
        self.supply.set_replica_load(min(slots, self.policy.slots), now, self._gpus.claimed_share)
        self.bidder.set_replica_load(slots, now)
        return self._start(now)

    def beacon(self, now: Instant, gap_ns: Duration = BEACON_GAP_NS) -> list[Effect]:
        """Publish the node's current load if a beacon is due. Call this after every change."""
        if self.held and self.beacon_publisher.is_rate_limited(now, gap_ns):
            self.bidder.refresh(now)
            return []
        load = self.bidder.current_load(now)
        is_idle = load.power is not None and not (load.running or load.queued or load.wait_ns)
        predict = self._predict if is_idle else None
        return self.beacon_publisher.update(load, now, gap_ns, predict)

    def _predict(self, now: Instant) -> PowerForecast | None:
        """Return the forecast that may stand for this idle node's next beacons, or None."""
        return self.bidder.forecast(now, self._forecast_end(now))

    def current_load(self, now: Instant) -> Beacon:
        """Return the load that the node would publish now."""
        return self.bidder.current_load(now)

    # --- starting and preempting shards ---------------------------------------------------------

    def _start(self, now: Instant) -> list[Effect]:
        """Queue the shards whose inputs have arrived, and start all that have room and power."""
        effects = self.settle_claims(now) if self._gpus.claims else []
        for lease in self._blobs.take_ready():
            if self.held[lease].is_beside:
                effects += self._run_beside(self.held[lease], now)
            else:
                self.schedule.ready(lease, now)
        effects += self._make_way(now) if self._cluster.outages.may_stop(self._me) else []
        unpowered: list[Lease] = []
        for lease in self.schedule.start(now, lambda lease: self._affords(lease, now, unpowered)):
            effects += self._run(self.held[lease], now)
        returned = (unpowered and self._give_back_late(unpowered, now)) or self._preempt(now)
        return effects + ([*returned, *self._start(now)] if returned else self._overload.check(now))

    def queued_behind(self, run: str) -> Iterator[RunShard]:
        """Yield the shards of a run's job that wait only for a slot. This changes nothing."""
        job = self._runs[run].offer.job if run in self._runs else None
        for shard in self.held.values():
            if shard.state is RunState.QUEUED and shard.offer.job == job and not shard.loan:
                yield shard.run_order()

    def _run(self, shard: HeldShard, now: Instant) -> list[Effect]:
        """Hand a shard that has got its slots to a worker, with a warning if it is too large."""
        shard.state = RunState.RUNNING
        shard.since = now
        self._runs[shard.run] = shard
        self._watch_run(shard, now)
        if not self.policy.is_exceeded_by(declared_size(shard.offer)):
            return [shard.run_order()]
        warning = self._reports.progress(shard, excess_warning(shard, self.policy.memory_mb), now)
        return [shard.run_order(), *warning]

    def _run_beside(self, shard: HeldShard, now: Instant) -> list[Effect]:
        order = self.beside.begin(shard, now)
        if isinstance(order, ShardFinished):
            return self._finish(shard, order, now)
        shard.state = RunState.RUNNING
        shard.since = now
        self._runs[shard.run] = shard
        return [order]

    def _give_back_late(self, leases: list[Lease], now: Instant) -> list[Effect]:
        """Decline the queued shards for which earlier runs have left no power in time."""
        effects: list[Effect] = []
        for lease, begins in powered_too_late(map(self.held.__getitem__, leases), self.supply, now):
            effects += self._hand_back(lease, self.supply.shortage, now, begins)
        return effects

    def _affords(self, lease: Lease, now: Instant, unpowered: list[Lease]) -> bool:
        """Reserve power and cooling for a shard that is to start now, or add it to `unpowered`."""
        shard = self.held[lease]
        if shard.run in self._runs or shard.run in self.schedule.stopping:
            return False  # Workers could not tell the two runs apart.
        if self._window.code and len(self.schedule.view()[0]) >= self._window.size:
            return False
        slots = shard.offer.limits.slots
        speed = self.supply.begin(shard.run, shard.run_ns, now, slots, shard.gpu_share)
        shard.speed = speed or shard.speed
        if speed is None:
            unpowered.append(lease)
        return speed is not None

    def _preempt(self, now: Instant) -> list[Effect]:
        """Hand back the running shards whose room ready shards of a higher priority need."""
        victims = self._preemption.victims(now)
        return [effect for lease in victims for effect in self._hand_back(lease, PREEMPTED, now)]

    def _watch_run(self, shard: HeldShard, now: Instant) -> None:
        """Have a run reported when it is overdue, if its coordinator can use such a report."""
        if not (is_piped(shard.offer) or shard.access):
            slots = self.policy.slots
            speed = shard.speed * slots / (slots + self.bidder.replica_slots)
            self._overdue.watch(shard, round(shard.run_ns / speed), now)

    # --- the end of a shard ---------------------------------------------------------------------

    def _finish(self, shard: HeldShard, event: ShardFinished, now: Instant) -> list[Effect]:
        """Record the end of a shard, and report it now or later with the rest of its batch."""
        if shard.is_beside:
            event = with_advice(shard, event)
        if shard.state is RunState.RUNNING:
            del self._runs[shard.run]
        shard.state = RunState.DONE
        shard.since = now
        self.schedule.end(shard.lease)
        self._overdue.cancel(shard.lease)
        self.renewals.end_quiet(shard, now)
        usage = self.supply.end(shard.run, now)
        has_more = self._has_queued(shard.offer.job) or shard.offer.job in self.recalls.counts
        return self._reports.finish(shard, event, usage, now, has_more=has_more)

    def _hand_back(self, lease: Lease, code: str, now: Instant, until: Instant = 0) -> list[Effect]:
        """Stop and discard a shard, and decline it so that its coordinator counts no failure."""
        decline = Decline(*lease, code, until)
        self.handed_back.append(lease)
        scheduler = self.held[lease].scheduler
        return [*self._drop(lease, now), self._messenger.send(scheduler, decline, now)]

    def _cancel_timers(self, lease: Lease) -> None:
        self._job_deadlines.set(lease, None)
        self._overdue.cancel(lease)

    def _drop(self, lease: Lease, now: Instant) -> list[Effect]:
        shard = self.held.pop(lease)
        self._blobs.remove(lease)
        self._reports.discard(shard)
        self._cancel_timers(lease)
        is_running = shard.state is RunState.RUNNING
        has_slot = is_running and not shard.is_beside
        if has_slot and (shard.loan or has_grace_period(shard.offer.kind, shard.offer.options)):
            self.schedule.stop(lease, shard.run, now)
        else:
            self.schedule.end(lease)
        effects: list[Effect] = [RunReleased(shard.run)] if shard.publishes else []
        is_reusable = shard.offer.sink is None or (
            shard.offer.is_turn and shard.scheduler != self._me
        )
        if is_reusable and shard.finished and shard.finished.output:
            effects.append(FlushBlobs())  # A later job, or the next turn, may take the output.
        if is_running:
            self.stopped.add(shard, now)
            del self._runs[shard.run]
            self.supply.end(shard.run, now)
            effects.append(StopShard(shard.run))
        return effects

    def _renew(self, now: Instant) -> list[Effect]:
        """Renew all leases, and retransmit the reports of shards whose release is overdue."""
        reports = self._reports.flush(now)
        messages = self.renewals.take(self.held, now - RELEASED_TRIPS * self._health.slack_ns, now)
        return reports + [self._messenger.send(node, message, now) for node, message in messages]
