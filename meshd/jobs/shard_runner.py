"""The shards that this node runs for schedulers: accepted, fetched, queued, run, and released.

`ShardRunner` answers probes and offers, starts work when its inputs, a slot and power are there,
and renews its leases until the results are delivered. `HeldShard` is one shard from its offer to
its release; `WorkPolicy` is what the node takes on at all. The order of work is that of
`placement.slots`; workers get their orders as effects (`RunShard`, `StopShard`).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from enum import StrEnum

from msgspec import UNSET
from msgspec.structs import replace

from meshd.core import (
    BlobUnwanted,
    BlobWanted,
    Effect,
    RunShard,
    ShardCheckpointed,
    ShardFinished,
    ShardLogged,
    StopShard,
)
from meshd.core.revision import REVISION
from meshd.jobs.batches import BATCH_NS
from meshd.jobs.receipts import ReceiptSigner
from meshd.placement.load_beacon import BEACON_GAP_NS, BeaconPublisher
from meshd.placement.messenger import JobMessenger
from meshd.placement.node_loads import QUEUE_MAX
from meshd.placement.slots import SlotSchedule, SlotTask
from meshd.power.solar_supply import AMPLE_POWER, UNFORESEEN_NS
from meshd.power.spacecraft import Spacecraft
from meshd.power.supply import Mains, PowerSupply
from meshd.routing.local_health import LocalHealth
from meshd.trust.trust import Trust
from protocols.bounds import SHARDS_RENEWED_MAX
from protocols.job import (
    Accept,
    Adopt,
    Bid,
    CheckpointSaved,
    Decline,
    Finished,
    Input,
    InputsReady,
    Leased,
    LogOutput,
    NotLeader,
    Offer,
    Probe,
    Release,
    Renew,
)
from protocols.jobspec import part_cids
from protocols.receipt import BATCH_SHARDS_MAX, WorkReceipt
from protocols.record import Beacon
from protocols.types import MILLISECOND, SECOND, Cid, Duration, Instant, JobId, NodeId

Lease = tuple[JobId, int, int]
"""(job, shard, epoch)."""

HELD_MAX = 4_096
"""Shards held, finished and not yet released ones included."""

FOREIGN_SHARE = 3
"""One part in so many of a node's slots is the most that one foreign operator may fill."""

FETCH_NS = 60 * SECOND

SAVED_MAX = 2
"""Checkpoints of a shard that stay here: one may be on its way while the next comes."""

RENEWALS_A_LEASE = 3
RENEWAL_GAP_MIN_NS = 500 * MILLISECOND
"""However short a lease an offer asks for."""

RELEASED_TRIPS = 4
"""Trips from the end of a shard to its release: the report, the request for its output, the output,
and the release.
"""

MEGABYTE = 1 << 20


@dataclass(frozen=True, slots=True)
class WorkPolicy:
    """What this node takes on, and from which nodes."""

    slots: int
    kinds: tuple[str, ...] = ("onnx",)
    remote: bool = True
    """Whether other nodes may send work here."""
    craft: Spacecraft | None = None
    """Its power and cooling; None: mains power."""

    @property
    def idle(self) -> Beacon:
        """The beacon of a node of this policy that holds nothing."""
        kinds = self.kinds if self.remote else ()  # other nodes need not ask
        return Beacon(self.slots, 0, 0, 0, 1.0, kinds, None if self.craft is None else AMPLE_POWER)


NO_WORK = Beacon(0, 0, 0, 0, 1.0, ())
"""Of a node that drains."""


class ShardRunner:
    """Runs what it accepted, as many at once as it has slots, and publishes that in its beacon."""

    def __init__(
        self,
        me: NodeId,
        policy: WorkPolicy,
        trust: Trust,
        supply: PowerSupply | None = None,
        receipts: ReceiptSigner | None = None,
        pace: int = 1,
        health: LocalHealth | None = None,
        revision: int = REVISION,
        takes_bundles: Callable[[NodeId], bool] = lambda node: False,
    ) -> None:
        self._accepts_batches = takes_bundles
        self._unreported: list[tuple[HeldShard, WorkReceipt | None, bytes | None]] = []
        """Shards that have ended, with their small outputs: they are reported together."""
        self._report_at: Instant | None = None
        self._fetching: dict[Lease, HeldShard] = {}
        """Those held that have never had all their inputs."""
        self._me = me
        self.policy = policy
        self._trust = trust
        self.supply = supply or Mains()
        self._receipts = receipts
        self._health = health or LocalHealth()
        self._messenger = JobMessenger(me, "h", pace)
        self.held: dict[Lease, HeldShard] = {}
        self.schedule: SlotSchedule[Lease] = SlotSchedule(policy.slots, revision=revision)
        self._renew_at: Instant | None = None
        self._draining = False
        self.beacon_publisher = BeaconPublisher()
        self._idle = self._load = policy.idle
        self._load_of = (0, 1.0)
        """The last load was worked out after so many changes of the schedule, at this speed."""

    def view(self) -> tuple[tuple[Lease, HeldShard], ...]:
        return tuple((lease, self.held[lease]) for lease in sorted(self.held))

    def next_deadline(self) -> Instant | None:
        times = [shard.offer.ends_at for shard in self.held.values()]
        publish_at = self.beacon_publisher.publish_at
        look_at = self.schedule.look_at
        others = (publish_at, self._renew_at, self._report_at, look_at, self.supply.next_deadline())
        return min((*times, *(at for at in others if at is not None)), default=None)

    # --- what schedulers ask for ----------------------------------------------------------------

    def on_probe(
        self, scheduler: NodeId, probe: Probe, now: Instant, behind_ns: Duration = 0
    ) -> list[Effect]:
        """Bid when work could start, and hold a slot for it; or say why it would be declined."""
        code = self._refusal(scheduler, probe.kind)
        schedule = self.schedule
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
        lease = (offer.job, offer.shard, offer.epoch)
        accept = self._messenger.send(scheduler, Accept(*lease), now)
        known = self.held.get(lease)
        if known is not None and known.scheduler != scheduler:
            return [self._messenger.send(scheduler, Decline(*lease, "job-id-taken"), now)]
        if known is not None:
            return [accept]
        if code := self._refusal(scheduler, offer.kind):
            return [self._messenger.send(scheduler, Decline(*lease, code), now)]
        expected_ns = expected_run_ns(offer)
        begins = self.supply.earliest(expected_ns, now)
        if begins is None or now < begins > offer.ends_at - expected_ns:
            late = Decline(*lease, self.supply.shortage, begins or now + UNFORESEEN_NS)
            return [self._messenger.send(scheduler, late, now)]
        run = f"{offer.job}/{offer.shard}/{offer.epoch}"
        shard = HeldShard(scheduler, offer, run, RunState.FETCHING, (), now)
        shard.missing = tuple(dict.fromkeys(cid for cid, _ in shard.blobs))
        self.held[lease] = self._fetching[lease] = shard
        task = SlotTask(scheduler, offer.priority, expected_ns, now)
        task.begins_at = None if offer.waits_ns is None else now + offer.waits_ns
        self.schedule.add(lease, task)
        self._renew_by(now + renewal_ns(offer))
        wanted = [BlobWanted(cid, node, FETCH_NS) for cid, node in shard.blobs]
        # The scheduler may be this very node, and release a result at once: `Accept` comes last.
        return [*wanted, *(self._start(now) if not shard.missing else []), accept]

    def on_inputs(self, scheduler: NodeId, ready: InputsReady, now: Instant) -> list[Effect]:
        """A part of a pipeline can begin, or is expected to at another time."""
        lease = (ready.job, ready.shard, ready.epoch)
        shard = self.held.get(lease)
        if shard is None or shard.scheduler != scheduler or not shard.awaits_input:
            return []
        if ready.waits_ns is not None:
            self.schedule.expect(lease, now + ready.waits_ns)
            return self._start(now)
        if not ready.inputs:
            self.schedule.mark_first(lease)
        shard.add_inputs(ready.inputs)
        wanted = [BlobWanted(given.cid, given.node, FETCH_NS) for given in ready.inputs]
        return [*wanted, *self._start(now)]

    def on_release(self, scheduler: NodeId, release: Release, now: Instant) -> list[Effect]:
        lease = (release.job, release.shard, release.epoch)
        shard = self.held.get(lease)
        if shard is None or not shard.is_led_by(scheduler):
            return []
        if release.code == "unknown-job" and scheduler != shard.scheduler:
            return []  # that node keeps the job's record no more
        return [*self._drop(lease, now), *self._start(now)]

    # --- when a scheduler is lost ---------------------------------------------------------------

    def on_verdict(self, node: NodeId, verdict: str, now: Instant) -> list[Effect]:
        """A scheduler is gone, or back. Renewals go to the other nodes that keep its jobs too;
        shards that still lack files are given up, as these were to come from there.
        """
        effects: list[Effect] = []
        shards = [(lease, shard) for lease, shard in self.held.items() if shard.scheduler == node]
        for lease, shard in shards:
            shard.lost = verdict == "gone"
            if shard.lost and shard.missing and shard.offer.guardians:
                effects += self._drop(lease, now)
        return [*effects, *self._renew(now)] if shards and verdict == "gone" else effects

    def on_new_leader(
        self, source: NodeId, message: NotLeader | Adopt, now: Instant
    ) -> list[Effect]:
        """Another node leads a job now (`Adopt`), or a node that does not names those that may."""
        if isinstance(message, Adopt):
            return self._on_adopt(source, message, now)
        for shard in self.held.values():
            if shard.offer.job == message.job and shard.is_led_by(source):
                shard.offer = replace(shard.offer, guardians=message.guardians)
                shard.lost |= source == shard.scheduler
        return []

    def _on_adopt(self, leader: NodeId, adopt: Adopt, now: Instant) -> list[Effect]:
        """Another node leads the job now: the shard goes on for it, under a new epoch."""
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

    # --- what blobs and workers report ----------------------------------------------------------

    def on_blob_stored(self, cid: Cid, now: Instant) -> list[Effect]:
        for shard in self._fetching.values():
            if cid in shard.missing:
                shard.missing = tuple(other for other in shard.missing if other != cid)
                shard.byte_hops += self._receipts.take_byte_hops(cid) if self._receipts else 0
        return self._start(now)

    def on_blob_failed(self, cid: Cid, code: str, now: Instant) -> list[Effect]:
        effects: list[Effect] = []
        for lease, shard in self.held.items():
            if cid not in shard.missing:
                continue
            shard.failed += (cid,)
            if shard.state is RunState.FETCHING:
                failure = ShardFinished(shard.run, code, f"blob {cid}")
                effects += self._finish(lease, failure, now)
        return effects

    def on_finished(self, event: ShardFinished, now: Instant) -> list[Effect]:
        lease = self._running(event.run)
        if lease is None:
            return [] if event.output is None else [BlobUnwanted(event.output)]
        return [*self._finish(lease, event, now), *self._start(now)]

    def on_log(self, event: ShardLogged, now: Instant) -> list[Effect]:
        """Pass on what a shard writes while it runs."""
        lease = self._running(event.run)
        if lease is None:
            return []
        offset = None if event.stdout_offset is UNSET else event.stdout_offset
        log = LogOutput(*lease, event.text, offset)
        return [self._messenger.send(self.held[lease].scheduler, log, now)]

    def on_checkpoint(self, event: ShardCheckpointed, now: Instant) -> list[Effect]:
        """Report a checkpoint to the scheduler; the last two stay here while the shard runs."""
        lease = self._running(event.run)
        if lease is None:
            return [BlobUnwanted(event.state)]
        shard = self.held[lease]
        ran_ns = shard.offer.ran_ns + now - shard.since
        saved = (*shard.saved, CheckpointSaved(*lease, event.state, ran_ns))
        shard.saved = saved[-SAVED_MAX:]
        old = saved[:-SAVED_MAX]
        sent = self._messenger.send(shard.scheduler, saved[-1], now)
        return [*(BlobUnwanted(checkpoint.state) for checkpoint in old), sent]

    def _running(self, run: str) -> Lease | None:
        """The lease of a run that a worker reports on."""
        running = (lease for lease in self.schedule.view()[0] if self.held[lease].run == run)
        return next(running, None)

    # --- time, drains and beacons ---------------------------------------------------------------

    def wake(self, now: Instant) -> list[Effect]:
        is_due = self._report_at is not None and self._report_at <= now
        effects = self._report(now) if is_due else []
        if self._renew_at is not None and self._renew_at <= now:
            effects += self._renew(now)
        # Their jobs have ended; the release may be lost, or this node be out of reach.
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

    def drain(self, until: Instant, now: Instant) -> list[Effect]:
        """Take no more shards, and give back those that are not expected to end by an instant."""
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

    def beacon(self, now: Instant, gap_ns: Duration = BEACON_GAP_NS) -> list[Effect]:
        """Called after every event: publish the present load, if it is time."""
        return self.beacon_publisher.update(self._current_load(now), now, gap_ns)

    def _current_load(self, now: Instant) -> Beacon:
        """The wait is worked out when work comes or goes, not as time passes."""
        if self._draining:
            return NO_WORK
        speed, power = self.supply.reported(now)
        if not self.held:
            return replace(self._idle, speed=speed, power=power) if power else self._idle
        schedule = self.schedule
        if (schedule.changes, speed) != self._load_of:
            self._load_of = (schedule.changes, speed)
            schedule.speed = speed
            self._load = Beacon(
                slots=self.policy.slots,
                running=schedule.running,
                queued=schedule.waiting,
                wait_ns=schedule.free_ns(now)[0] if self.policy.slots else 0,
                speed=speed,
                kinds=self._idle.kinds,
            )
        return replace(self._load, power=power) if power else self._load

    # --- one shard ------------------------------------------------------------------------------

    def _refusal(self, scheduler: NodeId, kind: str) -> str:
        """Why this node takes no such work now; empty when it does."""
        if self._draining:
            return "draining"
        if not self.policy.remote and scheduler != self._me:
            return "remote-not-allowed"
        if kind not in self.policy.kinds:
            return "kind-not-allowed"
        if self.policy.slots == 0:
            return "no-slots"
        if distrusted := self._trust.distrust_reason(scheduler):
            return distrusted
        if self._is_share_full(scheduler):
            return "foreign-share"
        busy = self.schedule.running + self.schedule.waiting
        is_full = busy >= self.policy.slots + QUEUE_MAX or len(self.held) >= HELD_MAX
        return "queue-full" if is_full else ""

    def _is_share_full(self, scheduler: NodeId) -> bool:
        """Whether a foreign operator has as much of this node already as it may."""
        trust = self._trust
        operator = trust.operator_of(scheduler)
        if trust.policy.open or scheduler == self._me or operator == trust.operator_of(self._me):
            return False
        busy = (shard for shard in self.held.values() if shard.state is not RunState.DONE)
        theirs = sum(trust.operator_of(shard.scheduler) == operator for shard in busy)
        return theirs >= self.policy.slots // FOREIGN_SHARE

    def _start(self, now: Instant) -> list[Effect]:
        """Start what is ready while there are slots."""
        for lease, shard in list(self._fetching.items()):
            if shard.state is RunState.FETCHING and not shard.missing and not shard.awaits_input:
                del self._fetching[lease]
                shard.state = RunState.QUEUED
                self.schedule.ready(lease, now)
        effects: list[Effect] = []
        for lease in self.schedule.start(now, lambda lease: self._affords(lease, now)):
            shard = self.held[lease]
            shard.state = RunState.RUNNING
            shard.since = now
            effects.append(shard.run_order())
        return effects

    def _affords(self, lease: Lease, now: Instant) -> bool:
        """Whether there is power and cooling for it now."""
        shard = self.held[lease]
        speed = self.supply.begin(shard.run, expected_run_ns(shard.offer), now)
        shard.speed = speed or shard.speed
        return speed is not None

    def _finish(self, lease: Lease, event: ShardFinished, now: Instant) -> list[Effect]:
        """Report how a shard has ended, now or with the rest of its bundle."""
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
        )
        # The leader of such a shard can check a shared signature, and no other shard waits for it.
        is_tiny = receipt is not None and event.wall_ns < BATCH_NS // 2
        is_bundled = is_tiny and shard.offer.sink and self._accepts_batches(shard.scheduler)
        effects = [] if is_bundled else self._report(now)
        self._unreported.append((shard, receipt, event.data))
        has_room = is_bundled and len(self._unreported) < BATCH_SHARDS_MAX
        if has_room and any(job == lease[0] for job, _, _ in self.schedule.view()[1]):
            self._report_at = self._report_at or now + BATCH_NS
            return effects
        return effects + self._report(now)

    def _report(self, now: Instant) -> list[Effect]:
        """Report the shards that have ended. A small result goes to the sink ahead of that."""
        ended = self._unreported
        self._unreported = []
        self._report_at = None
        receipts = [receipt for _, receipt, _ in ended if receipt is not None]
        signed = iter(self._receipts.sign(receipts) if receipts and self._receipts else ())
        effects: list[Effect] = []
        for shard, receipt, data in ended:
            assert shard.finished is not None
            shard.finished = replace(shard.finished, receipt=receipt and next(signed))
            sent = self._messenger.send(shard.scheduler, shard.finished, now)
            output = shard.finished.output
            sink = shard.offer.sink
            if output is not None and data is not None and sink not in (None, self._me):
                effects.append(self._messenger.push(sink, output, data, now))
            effects.append(sent)
        return effects

    def _give_back(self, runs: tuple[str, ...], now: Instant) -> list[Effect]:
        """Stop what there is no power for: other nodes take it, and it has not failed."""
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
        if shard.finished is not None and shard.finished.output is not None:
            effects.append(BlobUnwanted(shard.finished.output))
        return effects

    def _renew(self, now: Instant) -> list[Effect]:
        """Renew all leases; repeat the reports of shards that should have been released."""
        self._renew_at = None
        for shard in self.held.values():
            self._renew_by(now + renewal_ns(shard.offer))
        reports = self._report(now)
        messages = renewals(self.held, now - RELEASED_TRIPS * self._health.slack_ns)
        return reports + [self._messenger.send(node, message, now) for node, message in messages]

    def _renew_by(self, at: Instant) -> None:
        self._renew_at = at if self._renew_at is None else min(self._renew_at, at)


class RunState(StrEnum):
    FETCHING = "fetching"
    QUEUED = "queued"
    RUNNING = "running"
    DONE = "done"


@dataclass(slots=True)
class HeldShard:
    """One shard taken on, from the offer to its release."""

    scheduler: NodeId
    """The node that leads its job."""
    offer: Offer
    run: str
    """Its name for workers: the lease it began under, whichever node leads the job later."""
    state: RunState
    missing: tuple[Cid, ...]
    since: Instant
    """When it came to be in this state."""
    finished: Finished | None = None
    failed: tuple[Cid, ...] = ()
    """Blobs that could not be had: they are not kept here, so there is nothing to release."""
    byte_hops: int = 0
    """Bytes times hops that it took to bring the others here."""
    speed: float = 1.0
    """As it begins: a hot node is throttled."""
    saved: tuple[CheckpointSaved, ...] = ()
    """Its last checkpoints here, as they were reported."""
    lost: bool = False
    """Its scheduler is gone, or leads no more: renewals go to the other nodes that keep the job."""
    renewals: int = 0
    """Since it has finished."""

    @property
    def blobs(self) -> list[tuple[Cid, NodeId]]:
        """What it needs, and the node that has it: the scheduler, or the holder of an earlier
        stage.
        """
        offer = self.offer
        home = self.scheduler
        model = [(cid, home) for cid in (offer.model, offer.state) if cid is not None]
        files = [(file.cid, home) for file in offer.files]
        if offer.options is not None:
            files += [(cid, home) for cid in part_cids(offer.options.parts)]
        return [*model, *((given.cid, given.node) for given in offer.inputs), *files]

    @property
    def awaits_input(self) -> bool:
        """It is part of a pipeline, and its inputs do not exist yet."""
        return self.state is RunState.FETCHING and self.offer.waits_ns is not None

    def add_inputs(self, inputs: tuple[Input, ...]) -> None:
        self.offer = replace(self.offer, inputs=(*self.offer.inputs, *inputs), waits_ns=None)
        self.missing = tuple(dict.fromkeys((*self.missing, *(given.cid for given in inputs))))

    def is_led_by(self, node: NodeId) -> bool:
        """Whether a node leads its job, or may have come to lead it."""
        return node == self.scheduler or node in self.offer.guardians

    def transfer_to(self, leader: NodeId, adopt: Adopt) -> None:
        """The same run, for the node that leads the job now."""
        self.scheduler = leader
        self.lost = False
        self.offer = replace(self.offer, epoch=adopt.epoch, guardians=adopt.guardians)
        self.saved = tuple(replace(saved, epoch=adopt.epoch) for saved in self.saved)
        self.finished = self.finished and replace(self.finished, epoch=adopt.epoch)
        self.renewals = 0

    def repeats_report(self) -> bool:
        """Whether this renewal repeats how it ended: the 2nd, 4th, 8th... after that do."""
        self.renewals += 1
        return self.renewals > 1 and self.renewals & (self.renewals - 1) == 0

    def run_order(self) -> RunShard:
        """The order for a worker."""
        offer = self.offer
        speed = self.speed
        return RunShard(
            run=self.run,
            kind=offer.kind,
            model=offer.model,
            inputs=tuple(given.cid for given in offer.inputs),
            command=offer.command,
            wall_ns=round(offer.limits.wall_s * SECOND / speed),
            memory_bytes=offer.limits.memory_mb * MEGABYTE,
            output_bytes_max=offer.limits.output_mb * MEGABYTE,
            estimate_ns=offer.estimate_ns,
            fuel=offer.limits.fuel,
            files=tuple((file.path, file.cid) for file in offer.files),
            speed=speed,
            sketch=offer.sketch,
            checkpoint_ns=round(offer.limits.checkpoint_s * SECOND),
            state=offer.state,
            given_options=offer.options or UNSET,
        )


def expected_run_ns(offer: Offer) -> Duration:
    """How long a shard will run at speed 1: by its scheduler's experience, else by its job."""
    return offer.estimate_ns if offer.expected_ns is None else offer.expected_ns


def renewal_ns(offer: Offer) -> Duration:
    return max(RENEWAL_GAP_MIN_NS, offer.lease_ns // RENEWALS_A_LEASE)


def renewals(
    held: Mapping[Lease, HeldShard], ended_by: Instant
) -> list[tuple[NodeId, Finished | Renew]]:
    """A message for each scheduler with all its leases, and the reports of shards that ended by an
    instant. Where a scheduler is lost, all nodes that may lead its jobs by now get one.
    """
    leases: dict[NodeId, list[Leased]] = {}
    messages: list[tuple[NodeId, Finished | Renew]] = []
    for lease, shard in held.items():
        others = shard.offer.guardians if shard.lost else ()
        nodes = [node for node in others if node != shard.scheduler]
        if shard.finished and shard.since <= ended_by and shard.repeats_report():
            messages.append((shard.scheduler, shard.finished))
        else:
            nodes.append(shard.scheduler)
        for node in nodes:
            leases.setdefault(node, []).append(Leased(*lease, shard.awaits_input))
    for node, leased in sorted(leases.items()):
        pieces = range(0, len(leased), SHARDS_RENEWED_MAX)
        messages += [(node, Renew(tuple(leased[at : at + SHARDS_RENEWED_MAX]))) for at in pieces]
    return messages
