"""The worker side of jobs: accepts shards from coordinators, fetches their inputs and runs them.

`ShardRunner` answers probes and offers, starts a shard once its inputs, a slot and power are
available, and renews the lease until the result is delivered. `WorkPolicy` says which work the node
accepts, and `placement.slots` decides the order in which queued shards run. Worker processes are
controlled through the effects `RunShard` and `StopShard`. A `scheduler` argument is the node that
coordinates the shard's job.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from math import inf

from msgspec import UNSET
from msgspec.structs import replace

from meshd.base.waits import REAL_TIME, Pace
from meshd.core import (
    BlobUnwanted,
    Effect,
    ShardCheckpointed,
    ShardFinished,
    ShardLogged,
    StopShard,
)
from meshd.core.trust.trust import Trust
from meshd.network.blobs.server import pushed_bytes_max
from meshd.routing.local_health import LocalHealth
from meshd.routing.outages import Outages
from meshd.routing.route_rates import RouteRates
from meshd.scheduler.jobs.batches import BATCH_NS
from meshd.scheduler.jobs.held_shard import FETCH_NS as FETCH_NS
from meshd.scheduler.jobs.held_shard import HeldShard as HeldShard
from meshd.scheduler.jobs.held_shard import Lease as Lease
from meshd.scheduler.jobs.held_shard import RunState as RunState
from meshd.scheduler.jobs.held_shard import expected_run_ns as expected_run_ns
from meshd.scheduler.jobs.receipts import ReceiptSigner
from meshd.scheduler.jobs.renewals import Renewals, renewal_ns
from meshd.scheduler.placement.gaps import Gaps
from meshd.scheduler.placement.load_beacon import BEACON_GAP_NS, BeaconPublisher
from meshd.scheduler.placement.messenger import JobMessenger
from meshd.scheduler.placement.node_loads import QUEUE_MAX
from meshd.scheduler.placement.slots import SlotSchedule, SlotTask
from meshd.scheduler.power.forecast import UNFORESEEN_NS
from meshd.scheduler.power.solar_supply import AMPLE_POWER
from meshd.scheduler.power.spacecraft import Spacecraft
from meshd.scheduler.power.supply import Mains, PowerSupply
from protocols.bounds import SPEED_MIN
from protocols.job import (
    JOB_END_CODES,
    Accept,
    Adopt,
    Bid,
    CheckpointSaved,
    CheckpointStored,
    Decline,
    Finished,
    InputsReady,
    LogOutput,
    NotLeader,
    Offer,
    Probe,
    Release,
    inputs_digest,
)
from protocols.jobspec import STOP_GRACE_S, has_grace_period
from protocols.platforms import best_platform, image_for, platform_in
from protocols.receipt import BATCH_SHARDS_MAX, WorkReceipt
from protocols.record import Beacon, PowerForecast
from protocols.types import SECOND, Cid, Duration, Instant, NodeId

HELD_MAX = 4_096
"""Maximum number of shards that a node holds, including finished ones not yet released."""

FOREIGN_SHARE = 3
"""Quota for the jobs of other operators: each may use at most `slots // FOREIGN_SHARE` slots.

The quota is at least one shard. It counts all of the operator's unfinished shards on this node,
including queued ones.
"""

SAVED_MAX = 2
"""Number of a running shard's checkpoints kept, so that one can be fetched as the next is saved."""

RELEASED_TRIPS = 4
"""Number of one-way trips between the end of a shard and the arrival of its release.

They are the report, the request for the output, the output, and the release.
"""

EPOCHS_BACK_MAX = 4
"""Number of epochs before that of an offer in which a node looks for a run of the same shard."""

OUTAGE_RETRY_NS = 5 * SECOND
"""Time for which a shard that was declined for an outage stays away, as that may be cancelled."""


@dataclass(frozen=True, slots=True)
class WorkPolicy:
    """The configuration of how much and which work a node accepts, and from whom."""

    slots: int
    """Number of shards that the node runs at the same time; 0 if it runs none."""
    kinds: tuple[str, ...] = ("onnx",)
    remote: bool = True
    """Whether the node accepts shards of jobs that other nodes coordinate."""
    craft: Spacecraft | None = None
    """The model of the spacecraft's power and cooling, or None for a node on mains power."""
    memory_mb: int = 0
    """The memory that running shards may reserve in all, in mebibytes, or 0 if it is unknown."""
    is_memory_configured: bool = False
    """Whether the owner has set `memory_mb`. If not, a shard that exceeds it runs alone."""

    @property
    def idle(self) -> Beacon:
        """The load beacon that a node with this policy publishes while it holds no shards."""
        kinds = self.kinds if self.remote else ()  # Advertise no kinds, so no work is offered.
        return Beacon(self.slots, 0, 0, 0, 1.0, kinds, None if self.craft is None else AMPLE_POWER)


NO_WORK = Beacon(0, 0, 0, 0, 1.0, ())
"""The load beacon of a draining node. It advertises no slots, so that no work is offered."""


class ShardRunner:
    """Accepts, queues and runs shards within the node's slots, and publishes the node's load."""

    def __init__(
        self,
        me: NodeId,
        policy: WorkPolicy,
        trust: Trust,
        supply: PowerSupply | None = None,
        receipts: ReceiptSigner | None = None,
        pace: Pace = REAL_TIME,
        health: LocalHealth | None = None,
        accepts_batches: Callable[[NodeId], bool] = lambda node: False,
        features: Callable[[], Sequence[str]] = tuple,
        outages: Outages | None = None,
        gaps: Gaps | None = None,
        rates: RouteRates | None = None,
        forecast_end: Callable[[Instant], Instant | None] = lambda now: None,
        is_v5: Callable[[NodeId], bool] = lambda node: False,
    ) -> None:
        self._is_v5 = is_v5
        self._forecast_end = forecast_end
        """Returns how far ahead this node may forecast its power, or None if it may not."""
        self._features = features
        """Returns the features that this node advertises, which name its platforms."""
        self._outages = outages or Outages(me)
        self._foreign_quota = max(policy.slots // FOREIGN_SHARE, 1)
        self._accepts_batches = accepts_batches
        self._unreported: list[tuple[HeldShard, WorkReceipt | None, bytes | None]] = []
        """Ended shards waiting to be reported together, each with its receipt and small output."""
        self._report_at: Instant | None = None
        self._fetching: dict[Lease, HeldShard] = {}
        """The held shards that have not yet received all of their inputs."""
        self._me = me
        self.policy = policy
        self._trust = trust
        self.supply = supply or Mains()
        self._receipts = receipts
        self._health = health or LocalHealth()
        self._messenger = JobMessenger(me, "h", pace)
        self.held: dict[Lease, HeldShard] = {}
        self.schedule: SlotSchedule[Lease] = SlotSchedule(policy.slots)
        self._gaps = gaps
        self._rates = rates
        self.renewals = Renewals(me, gaps)
        self._draining = False
        self._replica_slots = 0.0
        """Number of slots' worth of computing that model replicas do, rounded to a tenth."""
        self.beacon_publisher = BeaconPublisher()
        self._idle = self._load = policy.idle
        self._load_of = (0, 1.0)
        """The (schedule change count, speed) for which the cached `_load` was computed."""

    def view(self) -> tuple[tuple[Lease, HeldShard], ...]:
        return tuple((lease, self.held[lease]) for lease in sorted(self.held))

    def next_deadline(self) -> Instant | None:
        times = [shard.offer.ends_at for shard in self.held.values()]
        publish_at = self.beacon_publisher.publish_at
        look_at = self.schedule.look_at
        renew_at = self.renewals.due_at
        others = (publish_at, renew_at, self._report_at, look_at, self.supply.next_deadline())
        return min((*times, *(at for at in others if at is not None)), default=None)

    # --- messages from coordinators -------------------------------------------------------------

    def on_probe(
        self, scheduler: NodeId, probe: Probe, now: Instant, behind_ns: Duration = 0
    ) -> list[Effect]:
        """Answer a probe with a bid that says when work could start here, and reserve a slot.

        If the node would decline the work, the bid carries the reason as its code instead.

        Args:
            behind_ns: How long the links on the probe's path are busy with other transfers.
        """
        code = self._refusal(scheduler, probe.kind)
        schedule = self.schedule
        if not code and self._outages.obstacle(self._me, now, probe.work_ns):
            code = "outage"
        begins = None if code else self.supply.earliest(probe.work_ns, now)
        if begins is None:
            begins = now
            code = code or self.supply.shortage
        times = () if code else schedule.free_ns(now, probe.priority)
        free_ns = tuple(max(at, begins - now) for at in times)
        until = now + probe.hold_ns
        if not code and not schedule.hold(
            scheduler, probe.ask, probe.priority, probe.work_ns, until
        ):
            code = "holds-full"
        bid = Bid(probe.ask, code or "ok", free_ns, schedule.speed, behind_ns)
        return [self._messenger.send(scheduler, bid, now)]

    def on_offer(self, scheduler: NodeId, offer: Offer, now: Instant) -> list[Effect]:
        """Accept an offered shard and fetch its blobs, or decline it with a code.

        This is idempotent: a repeated offer is accepted again, but the shard runs only once.
        """
        lease = (offer.job, offer.shard, offer.epoch)
        accept = self._messenger.send(scheduler, Accept(*lease), now)
        known = self.held.get(lease)
        if known is not None and known.scheduler != scheduler:
            return [self._messenger.send(scheduler, Decline(*lease, "job-id-taken"), now)]
        if known is not None:
            return [accept]
        if adoption := self._adoption_for(scheduler, offer, now):
            return self._on_adopt(scheduler, adoption, now)
        if code := self._refusal(scheduler, offer.kind) or self._image_refusal(offer):
            return [self._messenger.send(scheduler, Decline(*lease, code), now)]
        expected_ns = expected_run_ns(offer)
        if self._outages.obstacle(self._me, now, expected_ns):
            decline = Decline(*lease, "outage", now + OUTAGE_RETRY_NS)
            return [self._messenger.send(scheduler, decline, now)]
        begins = self.supply.earliest(expected_ns, now)
        if begins is None or now < begins > offer.ends_at - expected_ns:
            late = Decline(*lease, self.supply.shortage, begins or now + UNFORESEEN_NS)
            return [self._messenger.send(scheduler, late, now)]
        run = f"{offer.job}/{offer.shard}/{offer.epoch}"
        offer = _with_own_wheels(offer, self._features)
        shard = HeldShard(scheduler, offer, run, RunState.FETCHING, (), now)
        shard.missing = tuple(dict.fromkeys(cid for cid, _ in shard.blobs))
        self.held[lease] = self._fetching[lease] = shard
        task = SlotTask(scheduler, offer.priority, expected_ns, now)
        task.begins_at = None if offer.waits_ns is None else now + offer.waits_ns
        self.schedule.add(lease, task)
        self.renewals.due_by(now + renewal_ns(offer))
        wanted = shard.requests(shard.blobs, self._me)
        # Send `Accept` last: the coordinator may be this node, and may release a result at once.
        return [*wanted, *(self._start(now) if not shard.missing else []), accept]

    def _adoption_for(self, scheduler: NodeId, offer: Offer, now: Instant) -> Adopt | None:
        """Return the adoption that an offer amounts to if the same run is here already, or None.

        A coordinator behind a gap repeats an offer under a new epoch if it has heard no answer.
        """
        for epoch in range(max(0, offer.epoch - EPOCHS_BACK_MAX), offer.epoch):
            shard = self.held.get((offer.job, offer.shard, epoch))
            if shard is None or shard.scheduler != scheduler or offer.waits_ns is not None:
                continue
            is_sound = shard.finished is None or shard.finished.code == "ok"
            is_same = shard.inputs_digest == inputs_digest(offer.inputs, offer.passed)
            if is_sound and is_same and self._gaps and self._gaps.is_intermittent(scheduler, now):
                return Adopt(offer.job, offer.shard, offer.epoch, epoch, offer.guardians)
        return None

    def _image_refusal(self, offer: Offer) -> str:
        """Return the code with which to decline an image that this node cannot run, or ""."""
        image = offer.options and offer.options.image
        return "kind-not-allowed" if image and not image_for(image, self._features()) else ""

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
        wanted = shard.requests(shard.add_inputs(ready), self._me)
        return [*wanted, *self._start(now)]

    def on_checkpoint_stored(
        self, scheduler: NodeId, stored: CheckpointStored, now: Instant
    ) -> list[Effect]:
        """Note that the coordinator has a shard's checkpoint, so that it may be preempted."""
        return []

    def on_release(self, scheduler: NodeId, release: Release, now: Instant) -> list[Effect]:
        """Stop and discard a shard whose lease has ended, and start queued work in its place.

        If the whole job has ended, its other shards go too. They would otherwise start in the freed
        slot, one after another, until their own releases arrive.
        """
        lease = (release.job, release.shard, release.epoch)
        shard = self.held.get(lease)
        if shard is None or not shard.is_led_by(scheduler):
            return []
        if release.code == "unknown-job" and scheduler != shard.scheduler:
            return []  # That node is no longer a guardian of the job.
        ended = [lease]
        if release.code in JOB_END_CODES:
            ended += [
                other
                for other, each in self.held.items()
                if other != lease and other[0] == release.job and each.is_led_by(scheduler)
            ]
        return [*(effect for each in ended for effect in self._drop(each, now)), *self._start(now)]

    # --- coordinator failover -------------------------------------------------------------------

    def on_verdict(self, node: NodeId, verdict: str, now: Instant) -> list[Effect]:
        """React to the failure detector's new verdict on a node that coordinates shards held here.

        While that node is "gone", renewals are also sent to the job's other guardians. Shards of
        replicated jobs that still lack files are dropped, because the files were to come from it.
        """
        effects: list[Effect] = []
        shards = [(lease, shard) for lease, shard in self.held.items() if shard.scheduler == node]
        for lease, shard in shards:
            shard.lost = verdict == "gone"
            if shard.lost and shard.missing and shard.offer.guardians:
                effects += self._drop(lease, now)
        return [*effects, *self._renew(now)] if shards and verdict == "gone" else effects

    def drop_revoked(self, is_revoked: Callable[[NodeId], bool], now: Instant) -> list[Effect]:
        """Stop and discard the shards whose coordinator's certificate has been revoked."""
        leases = [lease for lease, shard in self.held.items() if is_revoked(shard.scheduler)]
        effects = [effect for lease in leases for effect in self._drop(lease, now)]
        return [*effects, *self._start(now)] if leases else []

    def on_new_leader(
        self, source: NodeId, message: NotLeader | Adopt, now: Instant
    ) -> list[Effect]:
        """Handle a new leader's `Adopt`, or a `NotLeader` redirect that lists possible leaders."""
        if isinstance(message, Adopt):
            return self._on_adopt(source, message, now)
        for shard in self.held.values():
            if shard.offer.job == message.job and shard.is_led_by(source):
                shard.offer = replace(shard.offer, guardians=message.guardians)
                shard.lost |= source == shard.scheduler
        return []

    def _on_adopt(self, leader: NodeId, adopt: Adopt, now: Instant) -> list[Effect]:
        """Transfer a held shard to the job's new leader under a new epoch, without
        restarting it.
        """
        before = (adopt.job, adopt.shard, adopt.held)
        lease = (adopt.job, adopt.shard, adopt.epoch)
        shard = self.held.get(before)
        if shard is None or not shard.is_led_by(leader) or adopt.epoch <= adopt.held:
            return [self._messenger.send(leader, Decline(*lease, "not-held"), now)]
        reports = self._report(now)
        if self._fetching.pop(before, None):
            self._fetching[lease] = shard
        del self.held[before]
        self.held[lease] = shard
        self.schedule.rename(before, lease, leader)
        shard.transfer_to(leader, adopt)
        if shard.finished is not None and self._receipts is not None:
            shard.finished = self._receipts.renewed(shard.finished)
        messages = [Accept(*lease), *shard.saved[-1:], shard.finished]
        return reports + [self._messenger.send(leader, m, now) for m in messages if m is not None]

    # --- events from the blob store and workers -------------------------------------------------

    def on_blob_stored(self, cid: Cid, now: Instant) -> list[Effect]:
        for shard in self._fetching.values():
            if cid in shard.missing:
                shard.missing = tuple(other for other in shard.missing if other != cid)
                shard.byte_hops += self._receipts.take_byte_hops(cid) if self._receipts else 0
        return self._start(now)

    def on_blob_failed(self, cid: Cid, code: str, now: Instant) -> list[Effect]:
        """Fail every shard that is still waiting for a blob that could not be fetched.

        A shard whose coordinator has only missed its passes fetches the blob again instead.
        """
        effects: list[Effect] = []
        for lease, shard in self.held.items():
            if cid not in shard.missing:
                continue
            is_cut_off = shard.lost and code == "fetch-timeout"
            if is_cut_off and self._gaps and self._gaps.is_intermittent(shard.scheduler, now):
                effects += shard.requests((b for b in shard.blobs if b[0] == cid), self._me)
                continue
            shard.failed += (cid,)
            if shard.state is RunState.FETCHING:
                failure = ShardFinished(shard.run, code, f"blob {cid}")
                effects += self._finish(lease, failure, now)
        return effects

    def on_finished(self, event: ShardFinished, now: Instant) -> list[Effect]:
        """Report a run that a worker has ended, and start queued work in the freed slot."""
        lease = self._running(event.run)
        if lease is None:
            made = (event.output, *(event.out_files or ()))
            effects: list[Effect] = [BlobUnwanted(cid) for cid in made if cid]
            if event.run in self.schedule.stopping:
                self.schedule.mark_stopped(event.run)
                effects += self._start(now)
            return effects
        reports = self._finish(lease, event, now)
        # If this node coordinates the job, a report may stop the next run, so that starts first.
        return [*self._start(now), *reports]

    def on_log(self, event: ShardLogged, now: Instant) -> list[Effect]:
        """Forward a running shard's log output to its coordinator."""
        lease = self._running(event.run)
        if lease is None:
            return []
        offset = None if event.stdout_offset is UNSET else event.stdout_offset
        return self._report_progress(self.held[lease], LogOutput(*lease, event.text, offset), now)

    def on_checkpoint(self, event: ShardCheckpointed, now: Instant) -> list[Effect]:
        """Report a new checkpoint to the coordinator, and keep only the shard's latest two."""
        lease = self._running(event.run)
        if lease is None:
            return [BlobUnwanted(event.state)]
        shard = self.held[lease]
        ran_ns = shard.offer.ran_ns + now - shard.since
        inputs = shard.inputs_digest if shard.offer.inputs else None
        saved = (*shard.saved, CheckpointSaved(*lease, event.state, ran_ns, inputs))
        shard.saved = saved[-SAVED_MAX:]
        old = saved[:-SAVED_MAX]
        sent = self._report_progress(shard, saved[-1], now)
        return [*(BlobUnwanted(checkpoint.state) for checkpoint in old), *sent]

    def _report_progress(
        self, shard: HeldShard, report: LogOutput | CheckpointSaved, now: Instant
    ) -> list[Effect]:
        """Send a report to the coordinator, or keep it here while that is out of contact."""
        if self.renewals.gap_ends_at(shard.scheduler, now):
            shard.withhold(report)
            return []
        reports = (*shard.take_withheld(), report)
        return [self._messenger.send(shard.scheduler, each, now) for each in reports]

    def _running(self, run: str) -> Lease | None:
        """Return the lease of the running shard that workers know as `run`, or None."""
        running = (lease for lease in self.schedule.view()[0] if self.held[lease].run == run)
        return next(running, None)

    # --- time, drains and beacons ---------------------------------------------------------------

    def wake(self, now: Instant) -> list[Effect]:
        """Handle due timers: batched reports, renewals, job deadlines, power and reserved slots."""
        is_due = self._report_at is not None and self._report_at <= now
        effects = self._report(now) if is_due else []
        if self.renewals.due_at is not None and self.renewals.due_at <= now:
            effects += self._renew(now)
        # Drop shards past their job's deadline: the release may be lost or unable to reach us.
        ended = [lease for lease, shard in self.held.items() if shard.offer.ends_at <= now]
        for lease in ended:
            effects += self._drop(lease, now)
        power_at = self.supply.next_deadline()
        look_at = self.schedule.look_at
        is_power_due = power_at is not None and power_at <= now
        if is_power_due:
            effects += self._give_back(self.supply.over_budget(now), now)
        is_slot_free = look_at is not None and look_at <= now
        return effects + (self._start(now) if ended or is_power_due or is_slot_free else [])

    def set_draining(self, draining: bool) -> None:
        """Stop or resume accepting shards, without affecting those that the node holds."""
        self._draining = draining

    def drain(self, until: Instant, now: Instant) -> list[Effect]:
        """Stop accepting shards, and hand back those that are not expected to finish by `until`."""
        self._draining = True
        effects: list[Effect] = []
        for lease, shard in list(self.held.items()):
            ends_at = shard.since + expected_run_ns(shard.offer)
            ends_in_time = shard.state is RunState.RUNNING and ends_at <= until
            if shard.state is not RunState.DONE and not ends_in_time:
                decline = Decline(*lease, "draining")
                effects.append(self._messenger.send(shard.scheduler, decline, now))
                effects += self._drop(lease, now)
        return effects

    def _make_way(self, now: Instant) -> list[Effect]:
        """Hand back the shards that cannot finish before this node's next planned outage.

        A running shard that saves checkpoints stays until the last moment, because its progress is
        not lost. Any other leaves as soon as it is known to be too long.
        """
        stops_at = self._outages.work_ends_at(self._me, now)
        if stops_at is None:
            return []
        effects: list[Effect] = []
        for lease, shard in list(self.held.items()):
            run_ns = round(expected_run_ns(shard.offer) / shard.speed)
            if shard.state is RunState.RUNNING:
                ends_at = now if shard.offer.limits.checkpoint_s else shard.since + run_ns
                must_go = max(now, ends_at) >= stops_at
            else:
                is_late = self._outages.obstacle(self._me, now, run_ns) is not None
                must_go = is_late and shard.state is not RunState.DONE
            if must_go:
                decline = Decline(*lease, "outage", now + OUTAGE_RETRY_NS)
                effects += self._drop(lease, now)
                effects.append(self._messenger.send(shard.scheduler, decline, now))
        return effects

    def on_outages_changed(self, now: Instant) -> list[Effect]:
        """Hand back the shards that an outage would interrupt, and start others in their slots."""
        return self._start(now) if self._outages.may_stop(self._me) else []

    def on_replica_load(self, slots: float, now: Instant) -> list[Effect]:
        """Count the computing of model replicas in the node's load and power. It blocks no slot."""
        self.supply.set_replica_load(min(slots, self.policy.slots), now)
        self._replica_slots = round(slots, 1)
        self._load_of = (-1, 0.0)
        self.schedule.speed = self.supply.reported(now)[0]
        return self._start(now)

    def beacon(self, now: Instant, gap_ns: Duration = BEACON_GAP_NS) -> list[Effect]:
        """Publish the node's current load if a beacon is due. Call this after every event."""
        load = self.current_load(now)
        is_idle = load.power is not None and not (load.running or load.queued or load.wait_ns)
        return self.beacon_publisher.update(load, now, gap_ns, self._predict if is_idle else None)

    def _predict(self, now: Instant) -> PowerForecast | None:
        """Return the forecast that may stand for this idle node's next beacons, or None."""
        end = self._forecast_end(now)
        return None if end is None else self.supply.forecast(now, end)

    def child_refusal(self, parent: NodeId) -> str:
        """Return the code with which this node declines to host a child job, or "" if it may.

        The shards of a child count as its host's, so another operator's would evade its quota.
        """
        if parent == self._me:
            return ""
        if self._draining or not self.policy.remote:
            return "draining" if self._draining else "remote-not-allowed"
        is_foreign = self._trust.operator_of(parent) != self._trust.operator_of(self._me)
        return self._trust.distrust_reason(parent) or ("foreign-share" if is_foreign else "")

    def current_load(self, now: Instant) -> Beacon:
        """Return the node's load. The queue wait is recomputed only if the queue or speed
        changed.
        """
        if self._draining:
            return NO_WORK
        speed, power = self.supply.reported(now)
        slots = self.policy.slots
        if self._replica_slots:  # Shards share the processors with the replicas.
            speed = max(SPEED_MIN, round(speed * slots / (slots + self._replica_slots), 2))
        elif not (self.held or self.schedule.stopping):
            return replace(self._idle, speed=speed, power=power) if power else self._idle
        schedule = self.schedule
        if (schedule.changes, speed) != self._load_of:
            self._load_of = (schedule.changes, speed)
            schedule.speed = speed
            self._load = Beacon(
                slots=slots,
                running=min(slots, schedule.running + round(self._replica_slots)),
                queued=schedule.waiting,
                wait_ns=schedule.free_ns(now)[0] if self.policy.slots else 0,
                speed=speed,
                kinds=self._idle.kinds,
            )
        return replace(self._load, power=power) if power else self._load

    # --- one shard ------------------------------------------------------------------------------

    def policy_refusal(self, scheduler: NodeId, kind: str) -> str:
        """Return the code with which this node declines such work whatever its load, or ""."""
        if self._draining:
            return "draining"
        if not self.policy.remote and scheduler != self._me:
            return "remote-not-allowed"
        if kind not in self.policy.kinds:
            return "kind-not-allowed"
        if self.policy.slots == 0:
            return "no-slots"
        return self._trust.distrust_reason(scheduler)

    def foreign_quota(self, scheduler: NodeId) -> int | None:
        """Return the number of slots that a node's operator may use, or None if it has no limit."""
        trust = self._trust
        if trust.policy.open or trust.operator_of(scheduler) == trust.operator_of(self._me):
            return None
        return self._foreign_quota

    def _refusal(self, scheduler: NodeId, kind: str) -> str:
        """Return the code with which this node now declines such work, or "" if it accepts it."""
        if code := self.policy_refusal(scheduler, kind):
            return code
        if self._is_share_full(scheduler):
            return "foreign-share"
        busy = self.schedule.running + self.schedule.waiting
        is_full = busy >= self.policy.slots + QUEUE_MAX or len(self.held) >= HELD_MAX
        return "queue-full" if is_full else ""

    def _is_share_full(self, scheduler: NodeId) -> bool:
        """Return whether the coordinator belongs to a foreign operator that has used up
        its quota.
        """
        if (quota := self.foreign_quota(scheduler)) is None:
            return False
        trust = self._trust
        operator = trust.operator_of(scheduler)
        busy = (shard for shard in self.held.values() if shard.state is not RunState.DONE)
        theirs = sum(trust.operator_of(shard.scheduler) == operator for shard in busy)
        return theirs >= quota

    def _start(self, now: Instant) -> list[Effect]:
        """Queue the shards whose inputs have arrived, and start as many as slots and
        power allow.
        """
        for lease, shard in list(self._fetching.items()):
            if shard.state is RunState.FETCHING and not shard.missing and not shard.awaits_input:
                del self._fetching[lease]
                shard.state = RunState.QUEUED
                self.schedule.ready(lease, now)
        effects = self._make_way(now)
        unpowered: list[Lease] = []
        for lease in self.schedule.start(now, lambda lease: self._affords(lease, now, unpowered)):
            shard = self.held[lease]
            shard.state = RunState.RUNNING
            shard.since = now
            effects.append(shard.run_order())
        late = self._give_back_late(unpowered, now) if unpowered else []
        return [*effects, *late, *self._start(now)] if late else effects

    def _give_back_late(self, leases: list[Lease], now: Instant) -> list[Effect]:
        """Decline the queued shards for which earlier runs have left no power in time."""
        times_ns = {lease: expected_run_ns(self.held[lease].offer) for lease in leases}
        starts = {ns: self.supply.earliest(ns, now) for ns in dict.fromkeys(times_ns.values())}
        effects: list[Effect] = []
        for lease, expected_ns in times_ns.items():
            shard = self.held[lease]
            begins = starts[expected_ns]
            if begins is not None and now < begins > shard.offer.ends_at - expected_ns:
                decline = Decline(*lease, self.supply.shortage, begins)
                effects += self._drop(lease, now)
                effects.append(self._messenger.send(shard.scheduler, decline, now))
        return effects

    def _affords(self, lease: Lease, now: Instant, unpowered: list[Lease]) -> bool:
        """Reserve power and cooling for a shard that is to start now, or add it to `unpowered`."""
        shard = self.held[lease]
        if shard.run in self.schedule.stopping:  # Workers could not tell the two runs apart.
            return False
        speed = self.supply.begin(shard.run, expected_run_ns(shard.offer), now)
        shard.speed = speed or shard.speed
        if speed is None:
            unpowered.append(lease)
        return speed is not None

    def _finish(self, lease: Lease, event: ShardFinished, now: Instant) -> list[Effect]:
        """Record the end of a shard, and report it now or later with the rest of its batch."""
        shard = self.held[lease]
        shard.state = RunState.DONE
        shard.since = now
        self.schedule.end(lease)
        usage = self.supply.end(shard.run, now)
        receipt = None
        if self._receipts is not None:
            receipt = self._receipts.receipt(lease, event, usage, shard.byte_hops, now)
        shard.finished = Finished(
            *lease,
            code=event.code,
            message=event.message[:1024],
            output=event.output,
            output_bytes=event.output_bytes,
            wall_ns=event.wall_ns,
            sketch=event.sketch,
            out_files=None if event.out_files is UNSET else event.out_files,
            urgent=event.urgent or None,
        )
        # Delay the report only if no shard needs this output and the leader supports batches.
        is_tiny = receipt is not None and event.wall_ns < BATCH_NS // 2
        is_batched = is_tiny and shard.offer.sink and self._accepts_batches(shard.scheduler)
        effects = [] if is_batched else self._report(now)
        self._unreported.append((shard, receipt, event.data))
        has_room = is_batched and len(self._unreported) < BATCH_SHARDS_MAX
        if has_room and any(job == lease[0] for job, _, _ in self.schedule.view()[1]):
            self._report_at = self._report_at or now + BATCH_NS
            return effects
        return effects + self._report(now)

    def _report(self, now: Instant) -> list[Effect]:
        """Sign and send all pending reports, first pushing each small output to its sink."""
        ended = self._unreported
        self._unreported = []
        self._report_at = None
        receipts = [receipt for _, receipt, _ in ended if receipt is not None]
        signed = iter(self._receipts.sign(receipts) if receipts and self._receipts else ())
        effects: list[Effect] = []
        for shard, receipt, data in ended:
            assert shard.finished is not None
            shard.finished = replace(shard.finished, receipt=receipt and next(signed))
            logs = (each for each in shard.take_withheld() if isinstance(each, LogOutput))
            effects += [self._messenger.send(shard.scheduler, log, now) for log in logs]
            sent = self._messenger.send(shard.scheduler, shard.finished, now)
            output = shard.finished.output
            sink = shard.offer.sink
            if output is not None and data is not None and sink not in (None, self._me):
                rate_bps = self._rates.to_bps(sink, now) if self._rates else inf
                if len(data) <= pushed_bytes_max(rate_bps):
                    effects.append(self._messenger.push(sink, output, data, now))
            effects.append(sent)
        return effects

    def _give_back(self, runs: tuple[str, ...], now: Instant) -> list[Effect]:
        """Stop the runs that exceed the power budget, and decline them so they are not failures."""
        effects: list[Effect] = []
        for lease, shard in [entry for entry in self.held.items() if entry[1].run in runs]:
            decline = Decline(*lease, self.supply.shortage)
            effects += self._drop(lease, now)
            effects.append(self._messenger.send(shard.scheduler, decline, now))
        return effects

    def _drop(self, lease: Lease, now: Instant) -> list[Effect]:
        shard = self.held.pop(lease)
        self._fetching.pop(lease, None)
        self._unreported = [entry for entry in self._unreported if entry[0] is not shard]
        self.schedule.end(lease)
        cids = [cid for cid, _ in shard.blobs if cid not in shard.failed]
        cids += [checkpoint.state for checkpoint in shard.saved]
        effects: list[Effect] = [BlobUnwanted(cid) for cid in cids]
        if shard.state is RunState.RUNNING:
            self.supply.end(shard.run, now)
            effects.append(StopShard(shard.run))
            if has_grace_period(shard.offer.kind, shard.offer.options):
                self.schedule.stopping[shard.run] = now + STOP_GRACE_S * SECOND
        if shard.finished is not None:
            made = (shard.finished.output, *(shard.finished.out_files or ()))
            effects += [BlobUnwanted(cid) for cid in made if cid]
        return effects

    def _renew(self, now: Instant) -> list[Effect]:
        """Renew all leases, and retransmit the reports of shards whose release is overdue."""
        reports = self._report(now)
        messages = self.renewals.take(self.held, now - RELEASED_TRIPS * self._health.slack_ns, now)
        return reports + [self._messenger.send(node, message, now) for node, message in messages]


def _with_own_wheels(offer: Offer, features: Callable[[], Sequence[str]]) -> Offer:
    """Return an offer without the wheels for other platforms, so that they are not fetched."""
    options = offer.options
    if options is None or len(options.environments) < 2:
        return offer
    best = best_platform(options.environments, platform_in(features()))
    if best is None:
        return offer
    return replace(offer, options=replace(options, environments={best: options.environments[best]}))
