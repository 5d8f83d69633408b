"""The job subsystem's state machine, which dispatches each event and message to a component.

The components are public attributes of `Scheduler`, so that callers can query them directly.
`Scheduler.catalogue` looks up jobs, and `Scheduler.view` returns a summary of all components.
"""

from collections.abc import Callable, Mapping
from enum import StrEnum, auto
from random import Random
from typing import Any, NamedTuple, TypeAlias

from msgspec import UNSET
from msgspec.structs import replace

import protocols
from meshd.base.intake.functions import UserFunction
from meshd.core import (
    BlobDamaged,
    BlobFailed,
    BlobShrunk,
    BlobStored,
    DrainChanged,
    Draining,
    Effect,
    Event,
    GpuProbed,
    GpusClaimed,
    GpusReleased,
    JobCancelled,
    JobForgotten,
    JobRetried,
    JobSubmitted,
    JobsWanted,
    NodeForgotten,
    Note,
    OutagesChanged,
    OutputsResolved,
    OwnerKind,
    PayloadArrived,
    PayloadLost,
    PayloadOffered,
    Persist,
    ReplicaLoadChanged,
    ReportJob,
    ResidentLoadChanged,
    RosterLoaded,
    RoutesChanged,
    RowsRead,
    RunsWanted,
    ShardCheckpointed,
    ShardFinished,
    ShardLogged,
    ShardStalled,
    Started,
    StatementAccepted,
    StoreChanged,
    TailsRead,
    TimerFired,
    TrustRevoked,
    VerdictChanged,
)
from meshd.core.refusals import refusal
from meshd.core.storage import Retention
from meshd.core.trust.trust import Trust
from meshd.network.blobs.blobs import Blobs
from meshd.network.context import NodeContext
from meshd.scheduler.jobs.archive import JobArchive
from meshd.scheduler.jobs.attempts import attempt_ids, first_id
from meshd.scheduler.jobs.catalogue import JobCatalogue
from meshd.scheduler.jobs.child_host import ChildHost
from meshd.scheduler.jobs.coordinator.coordinator import JobCoordinator
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.coordinator.setbacks import Damage
from meshd.scheduler.jobs.coordinator.store import persist_first
from meshd.scheduler.jobs.guardian.replica import ReplicatedJob
from meshd.scheduler.jobs.guardian.replicator import GUARD_PORT, JobReplicator
from meshd.scheduler.jobs.holder.admission import WorkPolicy
from meshd.scheduler.jobs.holder.gpu_lender import GpuLender
from meshd.scheduler.jobs.holder.held_shard import HeldShard, Lease
from meshd.scheduler.jobs.holder.shard_runner import ShardRunner
from meshd.scheduler.jobs.holder.stealing import WorkStealing
from meshd.scheduler.jobs.holder.timeliness import NEAR_DEADLINE_NS
from meshd.scheduler.jobs.identity import (
    JOB_EXISTS,
    identity_of,
)
from meshd.scheduler.jobs.job_ids import parse_id
from meshd.scheduler.jobs.ownership import OTHER_OPERATOR, Ownership
from meshd.scheduler.jobs.receipts import ReceiptSigner
from meshd.scheduler.jobs.recovery_state import RecoveryState
from meshd.scheduler.jobs.removals import JobRemovals
from meshd.scheduler.jobs.run_queries import RunQueries
from meshd.scheduler.jobs.sink.redirected_results import RedirectedResults
from meshd.scheduler.jobs.sink.result_retention import ResultRetention
from meshd.scheduler.jobs.sink.sink import Sink
from meshd.scheduler.jobs.states import JobStatus, JobView
from meshd.scheduler.jobs.timing import earliest
from meshd.scheduler.placement.broker import ResourceBroker
from meshd.scheduler.placement.load_beacon import BEACON_GAP_MAX_NS, BEACON_GAP_NS
from meshd.scheduler.placement.messenger import JOB_PORT, JobMessenger
from meshd.scheduler.placement.node_loads import LoadTable
from meshd.scheduler.placement.sunlight import supply_of
from meshd.scheduler.power.solar_supply import CRAFT_ROW
from meshd.scheduler.zones.directory import ZoneDirectory
from protocols.certificate import CertificateRevocation, Revocations
from protocols.children import CHILD_PORT, ChildReport
from protocols.errors import ProtocolError
from protocols.job import (
    STILL_FETCHING,
    Accept,
    Adopt,
    Bid,
    CheckpointStored,
    Decline,
    Finished,
    InputsReady,
    JobMessage,
    LogOutput,
    NewGuardians,
    NotLeader,
    Offer,
    Probe,
    Release,
    Renew,
    ResultReady,
    ResultStored,
    ResultUnavailable,
    Steal,
    Yield,
)
from protocols.packet_labels import PacketLabel
from protocols.record import Beacon, Bookings, Presence
from protocols.removal import CancelRequest, JobsRemoved, RemoveJobs, Requester
from protocols.runs import AskRuns, RunsReport
from protocols.types import HOUR, Cid, Duration, Instant, JobId, NodeId

WRONG_DATE_NS = 24 * HOUR
"""Age of an offer's deadline from which a wrong clock must be the cause, and time that it gets."""

_CapacityChange: TypeAlias = (
    Draining
    | DrainChanged
    | StoreChanged
    | OutagesChanged
    | ReplicaLoadChanged
    | ResidentLoadChanged
)
"""An event that changes how much work the node can take."""


class _Side(StrEnum):
    """The parts of a scheduler that an event can change. The others are not consulted after it."""

    HOLDER = auto()
    """The parts that run shards, publish the node's load and steal work."""
    LEADER = auto()
    """The coordinator, the guardian and the sink."""
    BOTH = auto()


_SIDES: dict[type, _Side] = {
    **dict.fromkeys((Probe, Offer, InputsReady, Release, CheckpointStored), _Side.HOLDER),
    **dict.fromkeys((ShardFinished, ShardLogged, ShardCheckpointed), _Side.HOLDER),
    **dict.fromkeys((Bid, Accept, Renew, Finished, ResultReady, ResultStored), _Side.LEADER),
    PayloadArrived: _Side.LEADER,
    BlobStored: _Side.LEADER,
}
"""The side that each frequent event or job message concerns. Any other concerns both.

`PayloadArrived` stands for the ports of guardians and child jobs, and `BlobStored` for a blob that
no held shard needs.
"""


class SchedulerView(NamedTuple):
    """A read-only view of a scheduler's current work.

    The mappings are the scheduler's own and are not copied, so they change with the next event.
    """

    jobs: Mapping[JobId, ActiveJob]
    """The jobs that this node coordinates, including ended jobs."""
    replicas: Mapping[JobId, ReplicatedJob]
    held: Mapping[Lease, HeldShard]
    holds: int
    """Number of slot reservations held for coordinators that have asked this node for a bid."""
    auctions: int
    explanations: int
    """Number of past placements whose candidate rankings are kept so that they can be explained."""
    results: int
    results_awaited: int


class Scheduler:
    """Combines a node's roles in jobs: coordinator, shard runner, sink and guardian.

    It also publishes the node's load in a beacon, if one is due.

    Args:
        blobs: The node's blobs, of which the scheduler reads sizes and damage.
        retention: The limits on the results of ended jobs.
    """

    def __init__(
        self,
        context: NodeContext,
        *,
        policy: WorkPolicy,
        trust: Trust,
        receipts: ReceiptSigner,
        rng: Random,
        blobs: Blobs,
        retention: Retention,
        recovery: RecoveryState,
        zones: ZoneDirectory | None = None,
        placement: UserFunction | None = None,
    ) -> None:
        me = self._me = context.me
        cluster = self._cluster = context.cluster
        self._receipts = receipts
        self._trust = trust
        self.ownership = Ownership(me, trust)
        self.recovery = recovery
        self._health = cluster.local_health
        self.loads = LoadTable(me, context.router, cluster, policy.kinds)
        self.gaps = self.loads.gaps
        self.holds = context.holds
        self.damage = Damage(me, blobs.repairs)
        self.replicator = JobReplicator(
            context, self.loads, self._coordinated, rng, blobs.advanced_at
        )
        self.coordinator = JobCoordinator(
            context,
            loads=self.loads,
            rng=rng,
            replicator=self.replicator,
            is_revoked=trust.is_revoked,
            damage=self.damage,
            ownership=self.ownership,
            zones=zones,
            placement=placement,
        )
        self.runner = self._new_runner(context, policy)
        self._add_records(context, blobs, retention)
        self.stealing = WorkStealing(me, self.loads, self.runner, cluster.pace, cluster.outages)
        self._add_host(zones)
        self._messenger = JobMessenger(me, PacketLabel.SCHEDULER, cluster.pace)
        self.run_queries = RunQueries(cluster, self.coordinator, self.runner, self.host)
        self._handlers = self._message_handlers()
        self._ahead_ns = 0
        """The offset of the steady clock at which the deadlines in memory were computed."""
        self._deadlines: dict[_Side, Instant | None] = {}
        """The next deadline of each side that has handled no event since it was asked."""

    def _add_records(self, context: NodeContext, blobs: Blobs, retention: Retention) -> None:
        """Create the parts that find, store and delete records, and name the sources of repairs."""
        self.catalogue = JobCatalogue(
            self._me, self.coordinator, self.replicator, self.recovery, self.ownership
        )
        hops = self._receipts.take_result_hops
        self.sink = Sink(context, hops, self._has_ended, blobs.repairs, self.ownership)
        self.archive = JobArchive(self._me, self.coordinator, self.replicator, self.sink)
        self.retention = ResultRetention(
            retention,
            self.sink,
            context.cluster.steady,
            context.pins.sizes,
            self.archive.on_results_expired,
        )
        self.redirected = RedirectedResults(context, self.catalogue.find, self.sink, self.retention)
        self.replicator.on_redirected_end = self.redirected.on_ended
        self.removals = JobRemovals(
            context, self.coordinator, self.replicator, self.sink, self.ownership, self.recovery
        )
        self._makers: dict[JobId, list[NodeId | None]] = {}
        """A cache until the next event, because a start may find all results of a job gone."""
        self.holds.sources |= {
            OwnerKind.GUARDIAN: lambda key: self.replicator.replicas[key[0]].raft.others,
            OwnerKind.JOB: self._nodes_of,
            OwnerKind.CHECKPOINT: lambda key: self._nodes_of(key[0]),
            OwnerKind.RESULT: self._maker_of,
        }
        blobs.released.listeners.append(self.broker.transfer_costs.forget_size)

    def _add_host(self, zones: ZoneDirectory | None) -> None:
        """Create the host of child jobs, or else connect the coordinator directly to the sink."""
        self.host: ChildHost | None = None
        """The part that hosts child jobs, or None outside a lattice."""
        if zones is not None:
            self.host = ChildHost(
                self._me,
                self.coordinator,
                self.sink,
                self.runner.child_refusal,
                self.ownership,
                self._cluster.pace,
            )
        self.coordinator.deliveries.local_sink = None if self.host else self._on_ready

    def _new_runner(self, context: NodeContext, policy: WorkPolicy) -> ShardRunner:
        runner = ShardRunner(
            context,
            policy=policy,
            trust=self._trust,
            supply=supply_of(policy.craft, policy.slots, context.me, context.cluster),
            receipts=self._receipts,
            gaps=self.gaps,
            forecast_end=self.loads.forecast_end,
        )
        self.gpus = GpuLender(runner, context.cluster.pace)
        runner.settle_claims = self.gpus.settle_waiting
        self.loads.measure_own = runner.bidder.condition
        if policy.announces_condition:
            runner.beacon_publisher.announce(runner.bidder.condition)
        return runner

    def _message_handlers(self) -> dict[type, Callable[[NodeId, Any, Instant], list[Effect]]]:
        """Return the handlers by message type. Any other type is a report on a shard."""
        return {
            Bid: self.coordinator.on_bid,
            Steal: self.stealing.on_steal,
            Yield: self.coordinator.on_yield,
            InputsReady: self.runner.on_inputs,
            NewGuardians: self.runner.on_new_leader,
            NotLeader: self.runner.on_new_leader,
            Adopt: self.runner.on_new_leader,
            Release: self.runner.on_release,
            CheckpointStored: self.runner.on_checkpoint_stored,
            ResultReady: self._on_ready,
            CancelRequest: self._on_cancel_request,
            RemoveJobs: self.removals.on_request,
            JobsRemoved: self.removals.on_removed,
            Renew: self.coordinator.on_renewal,
            LogOutput: self.run_queries.on_log,
            AskRuns: self.run_queries.on_question,
            RunsReport: self.run_queries.on_report,
        }

    def add_handler(
        self, kind: type, handler: Callable[[NodeId, Any, Instant], list[Effect]]
    ) -> None:
        """Pass one type of job message to a part of the node that is built on the scheduler."""
        self._handlers[kind] = handler

    # --- queries --------------------------------------------------------------------------------

    @property
    def broker(self) -> ResourceBroker:
        """The part that places shards, which also predicts run times and placements."""
        return self.coordinator.broker

    def view(self) -> SchedulerView:
        coordinator = self.coordinator
        runner = self.runner
        return SchedulerView(
            jobs=coordinator.store.jobs,
            replicas=self.replicator.replicas,
            held=runner.held,
            holds=runner.schedule.holds,
            auctions=coordinator.broker.auctions,
            explanations=coordinator.broker.explanations,
            results=len(self.sink.rows),
            results_awaited=len(self.sink.expected),
        )

    def find(self, job: JobId) -> JobView | None:
        """Return `catalogue.find(job)`. Scripts that inspect a simulated node use this name."""
        return self.catalogue.find(job)

    def identity_for(self, job: JobId, now: Instant) -> JobId:
        """Return the identity under which to submit a job whose id a user has chosen."""
        return identity_of(job, self._me, now)

    def _coordinated(self, job: JobId) -> ActiveJob | None:
        return self.coordinator.store.jobs.get(job)

    def _has_ended(self, job: JobId) -> bool | None:
        """Return whether the latest attempt at a job has ended, or None if it is unknown here."""
        row = self.catalogue.row_of(job)
        if row is not None and row.status is JobStatus.RUNNING:
            return False
        for name in reversed(list(attempt_ids((row and row.retry_of) or job))):
            if latest := self.catalogue.row_of(name):
                return latest.status is not JobStatus.RUNNING
            if name in self.archive.stubs.by_name:
                return True
            if name in self.sink.by_job:  # Only other nodes guard this attempt.
                break
        return None

    def next_deadline(self) -> Instant | None:
        known = self._deadlines
        if _Side.HOLDER not in known:
            known[_Side.HOLDER] = earliest(
                self.runner.next_deadline(),
                self.stealing.next_deadline(),
                self.gpus.next_deadline() if self.gpus.pool.faults else None,
            )
        if _Side.LEADER not in known:
            known[_Side.LEADER] = earliest(
                self.coordinator.next_deadline(),
                self.replicator.next_deadline(),
                self.loads.shared.next_deadline(),
                self.host.next_deadline() if self.host and self.host.children else None,
            )
        # These also move without an event here: when a peer returns, or the clock is stepped.
        others = [self.removals.next_deadline(), self.retention.next_deadline()]
        if self.replicator.outcomes.tries:
            others.append(self.replicator.outcomes.retries.next_deadline())
        if self.redirected.progress:
            others.append(self.redirected.rounds.next_deadline())
        return earliest(known[_Side.HOLDER], known[_Side.LEADER], *others)

    # --- events ---------------------------------------------------------------------------------

    def handle(self, event: Event, now: Instant) -> list[Effect]:
        """Process one event, and return the effects that the driver must carry out, in order."""
        if self._cluster.steady.ahead_ns != self._ahead_ns:
            self._on_clock_jump(self._cluster.steady.ahead_ns - self._ahead_ns)
        self._makers = {}
        if self.retention.has_limits:
            self.retention.before_event(now)
        match event:
            case PayloadArrived() if event.port == JOB_PORT:
                return self._on_job_payload(event, now)
            case OutputsResolved():
                effects = self.coordinator.on_outputs(event, now)
                return self._conclude(event, _Side.BOTH, effects, now)
            case RunsWanted() | TailsRead():
                return self._conclude(
                    event, _Side.HOLDER, self.run_queries.on_event(event, now), now
                )
            case JobsWanted():
                return self.archive.load(event.jobs)
            case RowsRead():
                return self.archive.on_rows(event)
            case GpuProbed() | GpusClaimed() | GpusReleased():
                return self._conclude(event, _Side.HOLDER, self.gpus.on_event(event, now), now)
            case RoutesChanged():
                return self._on_routes_changed(now)
            case BlobStored() if OwnerKind.SHARD in self.holds.owners.get(event.cid, ()):
                side = _Side.BOTH
            case _:
                side = _SIDES.get(type(event), _Side.BOTH)
        return self._conclude(event, side, self._handle(event, now), now)

    def _conclude(
        self, event: Event, side: _Side, effects: list[Effect], now: Instant
    ) -> list[Effect]:
        """Add to an event's effects what follows from the changes on the side that it concerned."""
        is_start = type(event) is Started
        if side is not _Side.HOLDER:
            self._deadlines.pop(_Side.LEADER, None)
            if changes := self.coordinator.apply_replication(now, is_start=is_start):
                # Persist a change of leadership and the new leader's actions in one commit.
                effects = persist_first([*effects, *changes])
            effects += self.loads.shared.update(now)
            if self.coordinator.store.arrivals:
                effects += self.archive.make_room()
        for index, effect in enumerate(effects):
            if type(effect) is PayloadOffered:
                effects[index] = self.gaps.outlast(effect, now)
        if type(event) is TimerFired:  # The retry queue gives these packets their lifetimes.
            effects += self.removals.wake(now)
            effects += self.replicator.outcomes.wake(now) if self.replicator.outcomes.tries else ()
            effects += self.redirected.wake(now) if self.redirected.progress else ()
        if side is _Side.LEADER:
            return effects
        self._deadlines.pop(_Side.HOLDER, None)
        if is_start:
            return effects  # No beacon yet: the node's presence comes first and reports it as idle.
        # On a sick disk, the write would hold back every report that follows it.
        row = None if self._cluster.own_disk.refusal else self.runner.supply.row(now)
        persisted = [] if row is None else [Persist(CRAFT_ROW.prefix, row)]
        return [*persisted, *effects, *self.stealing.review(now), *self._beacon(now)]

    def _on_routes_changed(self, now: Instant) -> list[Effect]:
        self._deadlines.clear()
        self.gaps.clear()
        self.runner.renewals.on_routes_changed(now)
        self._review_idle(now)
        # A new contact plan can change the sunlight on which the last power report rests.
        return self._beacon(now) if self.runner.beacon_publisher.reports_power else []

    def _review_idle(self, now: Instant) -> None:
        """Show a new verdict, presence or route to the parts that have no timer to notice it."""
        self.replicator.idle.review_sleep(now)
        self.coordinator.leases.grants.resting.review(now)

    def _on_clock_jump(self, by_ns: Duration) -> None:
        self._ahead_ns += by_ns
        self._deadlines.clear()
        self.runner.on_clock_jump(by_ns)
        for job in self.coordinator.store.jobs.values():
            job.on_clock_jump(by_ns)

    def _beacon(self, now: Instant) -> list[Effect]:
        gap_ns = self._health.scale_wait(BEACON_GAP_NS, BEACON_GAP_MAX_NS)
        return self.runner.beacon(now, gap_ns)

    def _handle(self, event: Event, now: Instant) -> list[Effect]:
        coordinator = self.coordinator
        runner = self.runner
        replicator = self.replicator
        match event:
            case (
                Draining()
                | DrainChanged()
                | StoreChanged()
                | OutagesChanged()
                | ReplicaLoadChanged()
                | ResidentLoadChanged()
            ):
                return self._on_capacity_changed(event, now)
            case StatementAccepted(body=Revocations() | CertificateRevocation()):
                return [
                    *runner.drop_revoked(self._trust.is_revoked, now),
                    *coordinator.on_revocation(now),
                ]
            case StatementAccepted() | RosterLoaded():
                return self._learn(event, now)
            case PayloadArrived():
                return self._on_payload(event, now)
            case PayloadLost():
                runner.renewals.on_packet_lost(event, now)
                return coordinator.on_packet_lost(event, now)
            case TrustRevoked(node=node) | NodeForgotten(node=node):
                self.loads.exclude(node)
                return []
            case VerdictChanged(node=node, verdict=verdict):
                self._review_idle(now)
                effects = runner.on_verdict(node, verdict, now)
                return [*effects, *coordinator.on_verdict(node, verdict, now)]
            case JobSubmitted() | JobRetried() | JobCancelled() | JobForgotten():
                return self._on_order(event, now)
            case ShardFinished() | ShardLogged() | ShardCheckpointed() | ShardStalled():
                return self._on_worker(event, now)
            case BlobStored() | BlobFailed() | BlobDamaged() | BlobShrunk():
                return self._on_blob(event, now)
            case Started(rows=rows):
                return self._restore(rows, now)
            case _:
                assert isinstance(event, TimerFired)
                effects = [*runner.wake(now), *replicator.wake(now), *coordinator.wake(now)]
                effects += self.retention.wake(now)
                effects += self.gpus.wake(now) if self.gpus.pool.faults else ()
                return [*effects, *self.host.wake(now)] if self.host else effects

    def _restore(self, rows: tuple[tuple[str, bytes], ...], now: Instant) -> list[Effect]:
        self.runner.supply.restore(dict(rows).get(CRAFT_ROW.prefix), now)
        replicated = self.replicator.restore(rows, now)
        self.sink.restore(rows)
        results = self.retention.restore(rows, now)
        self.removals.restore(rows, now)
        recent = self.archive.restore(rows)
        effects = [*results, *replicated, *self.coordinator.restore(recent, now)]
        return [*effects, *self.host.delete_restored(now)] if self.host else effects

    def _on_capacity_changed(self, event: _CapacityChange, now: Instant) -> list[Effect]:
        match event:
            case Draining(until=until):
                return self.runner.drain(until, now)
            case DrainChanged(drained=drained):
                self.runner.set_draining(drained)
                return []
            case StoreChanged():
                return self.runner.on_store_changed(now)
            case OutagesChanged():
                return self.runner.on_outages_changed(now)
            case ReplicaLoadChanged() | ResidentLoadChanged():
                return self.runner.on_replica_load(event.slots, now, type(event).__name__)

    def _on_order(
        self, event: JobSubmitted | JobRetried | JobCancelled | JobForgotten, now: Instant
    ) -> list[Effect]:
        match event:
            case JobSubmitted(job=job, given_id=given):
                if given and self.catalogue.is_taken(given):
                    return [ReportJob(job, "refused", code=JOB_EXISTS)]
                return self.coordinator.submit(event, now)
            case JobRetried(job=job) | JobCancelled(job=job) if not self.catalogue.has_say(
                self._me, job
            ):
                return []
            case JobRetried(job=job):
                view = self.catalogue.find(job)
                return [] if view is None else self._retry(view, event.lost or (), now)
            case JobCancelled(job=job, user=user):
                return self._cancel(job, None if user is UNSET else user, now)
            case JobForgotten(job=job, everywhere=True, user=user):
                by = None if user is UNSET else user
                return self.removals.remove(job, now, by, outputs=bool(event.outputs))
            case JobForgotten(job=job):
                return [*self.coordinator.forget(job), *self.sink.forget(job)]

    def _cancel(self, job: JobId, user: str | None, now: Instant) -> list[Effect]:
        """Cancel a job or, on a follower, forward the request. The requester retries if it is lost.

        All other guardians get it, because a follower may not know which of them leads.
        """
        replica = self.replicator.live.get(job)
        if replica is None or self._coordinated(job) is not None:
            by = None if user is None else Requester(self._me, user)
            return self.coordinator.cancel(job, now, by)
        self.replicator.idle.rouse(job, now)
        request = CancelRequest(job, replica.raft.hard_state.ends_at, user)
        return [self._messenger.send(node, request, now) for node in replica.raft.others]

    def _on_cancel_request(
        self, source: NodeId, request: CancelRequest, now: Instant
    ) -> list[Effect]:
        """Cancel a job that this node leads, if a guardian of its own operator asks."""
        replica = self.replicator.live.get(request.job)
        if replica is None or source not in replica.raft.others:
            return []
        is_same_job = request.ends_at == replica.raft.hard_state.ends_at
        if not (is_same_job and self.catalogue.has_say(source, request.job)):
            return []
        return self.coordinator.cancel(request.job, now, Requester(source, request.user))

    def _retry(self, view: JobView, lost: tuple[int, ...], now: Instant) -> list[Effect]:
        """Start a job's next attempt, which also makes its lost and damaged results again."""
        damaged = self.sink.damaged_shards(first_id(view)) if view.sink == self._me else []
        running = len(self.coordinator.store.running)
        effects = self.coordinator.retry(view, now, {*damaged, *lost})
        has_begun = len(self.coordinator.store.running) > running
        return [*self.sink.forget_damaged(first_id(view)), *effects] if has_begun else effects

    def _on_worker(
        self, event: ShardFinished | ShardLogged | ShardCheckpointed | ShardStalled, now: Instant
    ) -> list[Effect]:
        match event:
            case ShardFinished() if event.run in self.runner.recalls.pending:  # It frees no slot.
                return self.runner.on_finished(event, now)
            case ShardFinished():
                return [*self.runner.on_finished(event, now), *self.stealing.maybe_steal(now)]
            case ShardStalled(run=run):
                return self.runner.on_stalled(run, now)
            case ShardLogged():
                return self.runner.on_log(event, now)
            case ShardCheckpointed():
                return self.runner.on_checkpoint(event, now)

    def _on_blob(
        self, event: BlobStored | BlobFailed | BlobDamaged | BlobShrunk, now: Instant
    ) -> list[Effect]:
        match event:
            case BlobShrunk():
                return self.coordinator.on_blob_shrunk(event, now)
            case BlobStored(cid=cid):
                owners = tuple(self.holds.owners.get(cid, ()))
                is_copy = OwnerKind.ARRIVING_COPY in owners
                replicated = self.replicator.on_blob_stored(cid, now) if is_copy else []
                is_result = OwnerKind.ARRIVING_RESULT in owners
                results = self._on_result_blob(cid, now) if is_result else []
                started = self.runner.on_blob_stored(cid, now) if OwnerKind.SHARD in owners else []
                checkpoints = self.coordinator.on_blob_stored(event, now)
                if self.host:
                    self.host.on_blob_stored(cid, now)
                return [*started, *results, *replicated, *checkpoints]
            case BlobFailed(cid=cid, code=code):
                if self.host:
                    self.host.on_blob_failed(cid, code)
                failed = self.runner.on_blob_failed(cid, code, now)
                results = self.sink.on_blob_failed(cid, code, now)
                self.replicator.on_blob_failed(cid, now)
                self.coordinator.on_blob_failed(event, now)
                return [*failed, *results]
            case BlobDamaged(cid=cid):
                return self.runner.on_blob_damaged(cid, now)

    def _nodes_of(self, name: JobId) -> list[NodeId]:
        """Return the guardians of a job that this node leads, and the nodes that run its shards."""
        job = self.coordinator.store.running.get(name)
        return [*self.replicator.members_of(name), *job.holders] if job else []

    def _maker_of(self, result: tuple[JobId, int]) -> list[NodeId | None]:
        """Return the node that has made a result, if this node knows its job."""
        name, shard = result
        if name not in self._makers:
            view = self.catalogue.find(name)
            self._makers[name] = [row.holder for row in view.rows] if view else []
        return self._makers[name][shard : shard + 1]

    def _on_result_blob(self, cid: Cid, now: Instant) -> list[Effect]:
        """Store the results that a blob completes, and confirm those of this node's jobs directly.

        A result and everything that follows from it are then persisted in one commit.
        """
        delivered: list[Effect] = []
        for effect in self.sink.on_blob_stored(cid, now):
            if type(effect) is PayloadOffered and effect.destination == self._me:
                delivered += self._on_message(
                    self._me, protocols.JOB.decode(effect.payload), 0, now
                )
            else:
                delivered.append(effect)
        return delivered

    def _learn(self, event: StatementAccepted | RosterLoaded, now: Instant) -> list[Effect]:
        effects: list[Effect] = []
        clocks = self._cluster.clocks
        match event:
            case RosterLoaded(roster=roster):
                self.loads.load_roster(roster)
            case StatementAccepted(author=author, body=Beacon() as beacon, issued_at=issued_at):
                self.loads.on_beacon(author, beacon, clocks.local_time(author, issued_at))
                self.coordinator.on_load_changed(author, now)
                if author == self._me:
                    self.runner.beacon_publisher.on_own(beacon)
            case StatementAccepted(author=author, body=Bookings() as bookings):
                self.loads.shared.on_statement(author, bookings)
            case StatementAccepted(author=author, body=Presence() as presence, issued_at=issued_at):
                issued_at = clocks.local_time(author, issued_at)
                self.loads.set_idle_beacon(author, presence.idle, issued_at)
                self.runner.renewals.review_quiet(now)
                self._review_idle(now)
                is_sick = self._cluster.directory.is_sick(author)
                effects = self.runner.on_presence(author, now, is_sick=is_sick)
        self.runner.beacon_publisher.set_known(self.loads.idle_beacon(self._me))
        return effects

    # --- messages -------------------------------------------------------------------------------

    def _on_payload(self, arrived: PayloadArrived, now: Instant) -> list[Effect]:
        if arrived.port == CHILD_PORT and self.host:
            try:
                message = protocols.CHILD.decode(arrived.payload)
                if isinstance(message, ChildReport) and message.receipts:
                    self._receipts.check_child_report(message)
            except ProtocolError as error:
                return [refusal(arrived.source, error)]
            if isinstance(message, ChildReport):
                return self.coordinator.on_child_report(arrived.source, message, now)
            return self.host.on_message(arrived.source, message, now)
        return self.replicator.on_message(arrived, now) if arrived.port == GUARD_PORT else []

    def _on_job_payload(self, arrived: PayloadArrived, now: Instant) -> list[Effect]:
        source = arrived.source
        try:
            message = self._in_local_time(source, protocols.JOB.decode(arrived.payload), now)
        except ProtocolError as error:
            return [refusal(source, error)]
        if type(message) is RemoveJobs and self.archive.lacks(message.jobs):
            return self.archive.defer(arrived, message.jobs)
        effects = self._on_message(source, message, arrived.behind_ns, now)
        return self._conclude(arrived, _SIDES.get(type(message), _Side.BOTH), effects, now)

    def _on_message(
        self, source: NodeId, message: JobMessage, behind_ns: Duration, now: Instant
    ) -> list[Effect]:
        match message:
            case Finished() if code := self._receipts.refusal(source, message):
                note = Note(code, {"job": message.job, "shard": message.shard, "node": source})
                return [note, *self.coordinator.on_bad_receipt(source, message, now)]
            case Offer() if self.host and message.ends_at <= now:
                return []  # In a lattice, this node may have left the job's region by now.
            case Probe():
                return self.runner.on_probe(source, message, now, behind_ns)
            case Offer():
                is_near = message.ends_at < now + NEAR_DEADLINE_NS
                trip_ns = self.loads.trip_ns(source, now) if is_near else 0
                return self.runner.on_offer(source, message, now, trip_ns)
        handler = self._handlers.get(type(message), self.coordinator.on_message)
        return handler(source, message, now)

    def _on_ready(self, source: NodeId, ready: ResultReady, now: Instant) -> list[Effect]:
        if self.ownership.is_stranger(source, self._me):
            row = self.catalogue.row_of(parse_id(ready.job).first)
            if row is not None and not self.ownership.may_handle(source, row):
                error = ProtocolError(OTHER_OPERATOR, f"{ready.job} does not allow this operator")
                return [refusal(source, error)]
        if self._is_fetching(ready):
            pending = ResultUnavailable(ready.job, ready.shard, ready.epoch, STILL_FETCHING)
            return [self._messenger.send(source, pending, now)]
        if self.removals.is_late(ready.job, ready.home or source, now):
            return []
        return (self.host or self.sink).on_ready(source, ready, now)

    def _in_local_time(self, source: NodeId, message: JobMessage, now: Instant) -> JobMessage:
        """Translate the instant that a message names, if any, from its sender's clock."""
        clocks = self._cluster.clocks
        match message:
            case Offer() if source != self._me:
                ends_at = self._cluster.steady.surely_at(clocks.local_time(source, message.ends_at))
                if ends_at < now - WRONG_DATE_NS:
                    ends_at = now + WRONG_DATE_NS
                return message if ends_at == message.ends_at else replace(message, ends_at=ends_at)
            case Offer() if (job := self._coordinated(message.job)) is not None:
                # The clock may have jumped while this node's own offer waited for a commit.
                return replace(message, ends_at=job.deadline)
            case Decline() if clocks.ahead_ns(source):
                return replace(message, until=clocks.local_time(source, message.until))
        return message

    def _is_fetching(self, ready: ResultReady) -> bool:
        """Return whether a coordinator repeats the announcement of a result being fetched."""
        known = self.sink.expected.get((ready.job, ready.result))
        is_repeated = known and (known[1].shard, known[1].epoch) == (ready.shard, ready.epoch)
        return bool(is_repeated)
