"""The coordinator, which drives each job that this node leads from submission to its end.

`JobCoordinator` handles a job's events, such as its submission, a report on a shard, a node failure
or a Raft commit. `dispatcher` finds nodes for waiting shards and sends the offers. The states of
a job are in `lifecycle`, and the life cycle of an individual lease is in `leases`.

State is persisted before any message that depends on it is sent. For a replicated job, results and
the end of the job take effect only once a quorum has stored them (`apply_replication`).
"""

from collections.abc import Callable, Collection, Iterable
from random import Random

from msgspec.structs import replace

from meshd.base.intake.functions import UserFunction
from meshd.core import (
    BlobFailed,
    BlobShrunk,
    BlobStored,
    Effect,
    JobSubmitted,
    Note,
    OutputsResolved,
    PayloadLost,
    ReportJob,
)
from meshd.core.storage import DAMAGED
from meshd.network.context import NodeContext
from meshd.scheduler.jobs import attempts
from meshd.scheduler.jobs.coordinator import stages
from meshd.scheduler.jobs.coordinator.backups import Backups
from meshd.scheduler.jobs.coordinator.batches import ShardBatcher
from meshd.scheduler.jobs.coordinator.child_sizes import ChildSizer
from meshd.scheduler.jobs.coordinator.deliveries import Deliveries, mark_delivered
from meshd.scheduler.jobs.coordinator.dispatcher import BATCHED, ShardDispatcher
from meshd.scheduler.jobs.coordinator.job import ActiveJob
from meshd.scheduler.jobs.coordinator.job_blobs import JobBlobs
from meshd.scheduler.jobs.coordinator.job_log import JobLog
from meshd.scheduler.jobs.coordinator.last_voters import LastVoters
from meshd.scheduler.jobs.coordinator.late_causes import LateAnalysis
from meshd.scheduler.jobs.coordinator.leases import Leases
from meshd.scheduler.jobs.coordinator.lifecycle import JobEvent, JobState
from meshd.scheduler.jobs.coordinator.node_limits import NodeLimits
from meshd.scheduler.jobs.coordinator.requests import request_for
from meshd.scheduler.jobs.coordinator.setbacks import Damage
from meshd.scheduler.jobs.coordinator.sink_failover import SinkFailover
from meshd.scheduler.jobs.coordinator.split import can_split
from meshd.scheduler.jobs.coordinator.splitter import Splitter
from meshd.scheduler.jobs.coordinator.starts import FollowerStarts
from meshd.scheduler.jobs.coordinator.store import JobStore, persist_first
from meshd.scheduler.jobs.coordinator.thieves import choose_thief
from meshd.scheduler.jobs.coordinator.verification import sample_copies
from meshd.scheduler.jobs.coordinator.waits import WaitPolicy
from meshd.scheduler.jobs.following import START_KEY
from meshd.scheduler.jobs.guardian.events import (
    BecameLeader,
    GuardiansInvited,
    IdTaken,
    LostLeadership,
    OutcomeLearnt,
    QuorumLost,
    ReplicationEvent,
    ReplicationReady,
    RowsCommitted,
)
from meshd.scheduler.jobs.guardian.replicator import QUORUM_LOST, JobReplicator
from meshd.scheduler.jobs.identity import JOB_EXISTS, WITHDRAWN, is_void, stem_of
from meshd.scheduler.jobs.lateness import JOB_LATE
from meshd.scheduler.jobs.ownership import Ownership
from meshd.scheduler.jobs.replicated_rows import (
    end_of,
    end_row,
    job_row_from,
    result_rows,
    results_of,
    shards_of,
    sinks_of,
)
from meshd.scheduler.jobs.states import JobRow, JobStatus, JobView, JobWait, Phase, job_specs
from meshd.scheduler.jobs.timing import earliest
from meshd.scheduler.placement.broker import ResourceBroker
from meshd.scheduler.placement.constraints import PlacementConstraints
from meshd.scheduler.placement.estimates import claimed_ns, sort_of
from meshd.scheduler.placement.explain import RankedCandidate, with_decline_reason
from meshd.scheduler.placement.node_loads import LoadTable
from meshd.scheduler.placement.own_rule import OwnPlacement
from meshd.scheduler.placement.transfer_cost import LIGHT_BYTES, TransferCosts
from meshd.scheduler.zones.directory import ZoneDirectory
from meshd.scheduler.zones.scout import Scout
from protocols.children import ChildReport
from protocols.delays import Overdue
from protocols.job import (
    JOB_END_CODES,
    JOB_ENDED,
    RESULTS_LOST,
    Accept,
    Bid,
    Finished,
    Leased,
    LogOutput,
    Renew,
    ResultStored,
    ResultUnavailable,
    ShardMessage,
    Yield,
)
from protocols.packet_labels import PacketLabel
from protocols.removal import Requester
from protocols.types import SECOND, Instant, JobId, NodeId
from protocols.warm import WARM_COMMAND

JOBS_MAX = 10_000
"""Maximum number of running jobs that one node coordinates at a time."""

REVOKED = "revoked"
"""The code of a job that was cancelled because the certificate of its origin was revoked."""

RESTORED_NS = 30 * SECOND
"""Time after a coordinator restart in which holders of intermediate outputs must renew leases."""


class JobCoordinator:
    """Accepts jobs, leases their shards to nodes, and decides when each job has ended.

    A shard that fails or loses its node is retried on its own, without affecting the others. A job
    ends when its last result is delivered, when it fails or is cancelled, or at its deadline.

    Args:
        is_revoked: Returns whether a node's certificate has been revoked, which cancels its jobs.
    """

    def __init__(
        self,
        context: NodeContext,
        *,
        loads: LoadTable,
        rng: Random,
        replicator: JobReplicator,
        is_revoked: Callable[[NodeId], bool],
        damage: Damage,
        ownership: Ownership,
        zones: ZoneDirectory | None = None,
        placement: UserFunction | None = None,
    ) -> None:
        router = context.router
        cluster = context.cluster
        me = self._me = context.me
        self._is_revoked = is_revoked
        self._ownership = ownership
        self._rng = rng
        self._loads = loads
        self._limits = NodeLimits(loads)
        self._replicator = replicator
        self.store = JobStore(me, cluster.steady)
        rule = OwnPlacement(placement, rng, cluster.directory.name_of) if placement else None
        self.holds = context.holds
        self._damage = damage
        self.scout = scout = Scout(me, PacketLabel.JOB_SCOUT, router, cluster, zones, rng)
        self.leases = Leases(context, loads, self.store, replicator, rule, damage, scout, ownership)
        self._grants = self.leases.grants
        self._sink_failover = SinkFailover(context, self.store, self.deliveries, replicator)
        constraints = PlacementConstraints(cluster)
        costs = TransferCosts(context)
        self.broker = ResourceBroker(me, loads, constraints, costs, rng, cluster.pace, rule)
        voters = LastVoters(loads, constraints)
        batcher = None if rule else ShardBatcher(router, cluster, loads, constraints)
        self._waits = waits = WaitPolicy(loads, self.broker, constraints, rng)
        self.queue = waits.queue
        self._dispatcher = ShardDispatcher(
            self.store, self._grants, self.leases.setbacks, self.broker, voters, batcher, waits
        )
        self._backups = Backups(self.store, self._grants, loads, self.broker, constraints)
        self._starts = FollowerStarts(self.store, replicator, rng)
        self._accepting: dict[JobId, ActiveJob] = {}
        """The strict submissions that are not durable yet."""
        self._blobs = JobBlobs(context, replicator, self.leases.checkpoints)
        self.sizer = None if zones is None else ChildSizer(me, loads, self.broker, zones)
        self._splitter = self.sizer and Splitter(
            me, cluster, self.store, self.leases, replicator, self.sizer, scout, rng
        )
        """The part that runs jobs in child jobs, or None outside a lattice."""

    @property
    def deliveries(self) -> Deliveries:
        return self.leases.deliveries

    def view(self) -> tuple[JobView, ...]:
        """Return a snapshot of every job that this node coordinates, including ended jobs."""
        return tuple(job.view() for job in self.store.jobs.values())

    def names(self) -> Collection[JobId]:
        return self.store.jobs.keys()

    def find(self, name: JobId) -> JobView | None:
        job = self.store.jobs.get(name)
        return job.view() if job else None

    def wait_of(self, name: JobId, now: Instant) -> JobWait | None:
        """Return a job's place in this node's queue, or None if none of its shards waits there."""
        job = self.store.running.get(name)
        return self.queue.wait_of(job, now) if job else None

    def log(self, name: JobId) -> JobLog:
        """Return a job's buffered log output, which is empty if the job is unknown."""
        job = self.store.jobs.get(name)
        return job.log if job else JobLog()

    def placement_of(self, name: JobId, shard: int) -> tuple[Instant, list[RankedCandidate]] | None:
        """Return when a shard was last placed and how the candidates ranked; None if unknown."""
        explanation = self.broker.explain(name, shard)
        job = self.store.jobs.get(name)
        if job and self._splitter and (hosted := self._splitter.explain(job, shard)):
            return hosted
        if job and shard < len(job.watches) and (at := job.watches[shard].batched_at):
            holder = job.shards[shard].holder
            return at, [RankedCandidate(holder, None, False, True, BATCHED)] if holder else []
        if explanation is None:
            return None
        placed_at, candidates = explanation
        reasons = job.watches[shard].setbacks.reasons if job and shard < len(job.watches) else {}
        return placed_at, [with_decline_reason(reasons, candidate) for candidate in candidates]

    def next_deadline(self) -> Instant | None:
        return earliest(self.store.next_deadline(), self.broker.next_deadline())

    # --- commands from the local node -----------------------------------------------------------

    def restore(self, rows: tuple[tuple[str, bytes], ...], now: Instant) -> list[Effect]:
        """Resume the running jobs found in the stored rows after a restart."""
        effects: list[Effect] = []
        for job in self.store.restore(rows):
            if job.running:
                self._grants.await_claims(job, now)
                for shard, _ in job.rows_held():
                    job.timers.set(shard, now + RESTORED_NS, job.deadline)
                effects += [*self._blobs.hold(job), *self.leases.checkpoints.restore(job)]
                effects.append(ReportJob(job.name, "restored"))
                if not self._replicator.is_replicated(job.name):
                    effects += self._replicator.replicate(job, now, accepted=True)
                if self._replicator.is_switching_sink(job):
                    job.apply(JobEvent.SINK_PROPOSED)
                if self._replicator.proposed_end(job.name):
                    self.store.begin_ending(job, JobEvent.STOPPED)
                effects += self._settle(job, now)
        return effects

    def submit(
        self, event: JobSubmitted, now: Instant, withheld: Iterable[int] = ()
    ) -> list[Effect]:
        """Persist a new job, start replicating it and begin to place its shards.

        The job is reported as "accepted" immediately, or once its guardians have it if it is
        replicated. It is "refused" with "job-exists" if the id is in use, with "book-full" if
        `JOBS_MAX` jobs are running, or with "withdrawn" if a strict submission has timed out.
        """
        if code := self._submit_refusal(event.job):
            return [ReportJob(event.job, "refused", code=code)]
        spec = job_specs.decode(event.spec)
        copies = sample_copies(spec.verify, len(spec.shards), self._rng)
        row = JobRow(spec, now, copies=copies, home=self._me, input_names=event.input_names or None)
        row = replace(row, user=event.user or None, ahead_ns=self.store.steady.ahead_ns or None)
        row = replace(row, owner=self._ownership.owner(self._me), warnings=event.warnings or None)
        if event.given_id and stem_of(event.given_id) != event.given_id:
            row = replace(row, long_id=event.given_id)
        if (bound := self._starts.bind(event.job, row, now)) is None:
            return [ReportJob(event.job, "refused", code="unknown-job")]
        job = self.store.add(event.job, bound, strict_ns=event.strict_ns or 0)
        job.withhold(withheld)
        return self._start(job, now)

    def retry(self, view: JobView, now: Instant, damaged: Collection[int] = ()) -> list[Effect]:
        """Start the next attempt at a failed or cancelled job, which keeps the delivered results.

        The attempt is reported under its own id, as in `submit`. Other jobs are left alone, except
        a completed job with `damaged` results, whose shards run again.
        """
        name = attempts.next_attempt_id(view)
        is_spoilt = bool(damaged) and view.row.status is JobStatus.COMPLETED
        if (
            name is None
            or not (view.row.status in attempts.RETRYABLE or view.row.is_restored or is_spoilt)
            or is_void(view)
        ):
            return []
        if code := self._submit_refusal(name):
            return [ReportJob(name, "refused", code=code)]
        row, shards = attempts.next_attempt(view, self._me, now, damaged)
        if (bound := self._starts.bind(name, row, now)) is None:
            return [ReportJob(name, "refused", code="unknown-job")]
        job = self.store.add(
            name, replace(bound, ahead_ns=self.store.steady.ahead_ns or None), shards
        )
        mark_delivered(job, [i for i in view.result_shards if i not in job.waiting])
        delivered = (i for i in range(len(job.shards)) if i not in job.waiting)
        effects = [self.store.keep_shard(job, number) for number in delivered]
        return [*effects, *self._start(job, now)]

    def _submit_refusal(self, name: JobId) -> str:
        """Return the code with which a new job of this id is refused, or "" if it may start."""
        is_stored = name in self.store.jobs or name in self.store.stubs.by_name
        if is_stored or self._replicator.is_replicated(name):
            return JOB_EXISTS
        return "book-full" if len(self.store.running) >= JOBS_MAX else ""

    def _start(self, job: ActiveJob, now: Instant) -> list[Effect]:
        """Persist a job that has just been added, replicate it and place its waiting shards.

        A strict submission is neither accepted nor placed until it is durable.
        """
        spec = job.row.spec
        is_strict = job.state is JobState.ACCEPTING
        if is_strict:
            self._accepting[job.name] = job
        job.place_by(now)
        costs = self.broker.transfer_costs
        for manifest, parts in (spec.parts or {}).items():
            costs.set_size(manifest, costs.size_bytes(parts))
        self._sink_failover.review(job, now)
        effects: list[Effect] = [self.store.keep_job(job)]
        at_once = costs.size_bytes(spec.cids) <= LIGHT_BYTES
        job.on_sized(0 if at_once else costs.size_bytes(set(spec.cids)))
        replicated = self._replicator.replicate(job, now, accepted=is_strict, at_once=at_once)
        if not self._replicator.is_replicated(job.name) and not is_strict:
            effects.append(ReportJob(job.name, "accepted"))
        # Send the offers first, because running the shards takes longer than replicating the job.
        return [*effects, *self._blobs.hold(job), *self._advance(job, now), *replicated]

    def on_outputs(self, event: OutputsResolved, now: Instant) -> list[Effect]:
        """Start a job with the outputs of its predecessor, or fail it."""
        job = self._starts.undecided(event.job)
        if job is None:
            return []
        outcome = event.code or self._starts.decide(job, event.outputs, now)
        if isinstance(outcome, str):
            return self._end(job, JobStatus.FAILED, outcome, now)
        if self._replicator.is_replicated(job.name):
            return self._replicator.propose(job.name, outcome, now)
        return persist_first(self._on_committed(job, outcome, now))

    def cancel(self, name: JobId, now: Instant, by: Requester | None = None) -> list[Effect]:
        """End a running job as cancelled. Do nothing if the job is unknown or has ended."""
        job = self.store.running.get(name)
        return [] if job is None else self._end(job, JobStatus.CANCELLED, "cancelled", now, by=by)

    def mark_turn(self, name: JobId) -> None:
        """Treat a job as the turn of a service, which fails instead of moving to another node."""
        self.store.service_turns.add(name)

    def release_turn(self, name: JobId) -> None:
        self.store.service_turns.discard(name)

    def forget(self, name: JobId) -> list[Effect]:
        """Delete an ended job and its stored rows. A running job is left alone."""
        job = self.store.jobs.get(name)
        if job is None or not job.has_ended:
            return []
        self.broker.forget(name, len(job.shards))
        return self.store.drop(job)

    # --- messages from holders and sinks --------------------------------------------------------

    def on_message(self, source: NodeId, message: ShardMessage, now: Instant) -> list[Effect]:
        """Handle a message about one shard from the node that holds it or from the job's sink.

        A message with a stale epoch, or from the wrong node, is rejected with an error code.
        """
        job = self.store.jobs.get(message.job)
        if isinstance(message, Finished):
            if job is not None and job.staged:
                self._loads.on_output_made(source, (message.job, message.shard), now)
            self._loads.on_ended(source, (message.job, message.shard))
            self.on_load_changed(source, now)
        if job is not None and source == job.sink:
            self._sink_failover.on_heard(job, now)
        refusal = lease_refusal(job, source, message)
        if job is None or refusal:
            note = Note(refusal, {"job": message.job, "shard": message.shard, "node": source})
            if isinstance(message, Accept | Finished):
                return [note, *self._grants.refuse(job, source, message, refusal, now)]
            return [note]
        if isinstance(message, ResultUnavailable) and message.code == RESULTS_LOST:
            return persist_first(self._sink_failover.on_results_lost(job, now))
        if self._splitter and job.split and not isinstance(message, ResultUnavailable):
            if isinstance(message, ResultStored):
                self._splitter.on_stored(job, message, now)
            return []
        if isinstance(message, ResultStored) and self._replicator.is_replicated(job.name):
            return self._propose_result(job, message, now)
        if isinstance(message, Finished) and message.code == "ok":
            self._learn(job, source, message, now)
        effects = self.leases.on_message(job, source, message, now)
        effects += self._dispatcher.on_report(job, source, message, now)
        if job.overdue and isinstance(message, Overdue | Finished):
            effects += self._backups.review(job, now)
        return persist_first([*effects, *self._advance(job, now)])

    def _learn(self, job: ActiveJob, node: NodeId, finished: Finished, now: Instant) -> None:
        """Learn from a successful run how long such work takes, and how fast its node is."""
        row = job.shards[finished.shard]
        shard = job.spec_of(finished.shard)
        if finished.output is not None and job.consumers[job.shard_of(finished.shard)]:
            self.broker.transfer_costs.set_size(finished.output, finished.output_bytes)
            for archive in finished.out_files or ():
                self.broker.transfer_costs.set_size(archive, finished.out_files_bytes or 0)
        if row.phase is not Phase.FINISHED and not row.resumed_ns and not row.reused:
            work = job.row.spec.work(shard)
            self._backups.on_finished(job, node, finished, now)
            claim_ns = claimed_ns(work, shard)
            group = job.name if len(job.row.spec.shards) > 1 else None
            self._loads.on_ran(node, sort_of(work), claim_ns, finished.wall_ns, now, group)
            took_ns = self._loads.unslowed_ns(node, finished.wall_ns, now)
            self.broker.learn(job.row.spec, shard, took_ns)
            job.on_measured(finished.shard, took_ns, now)

    def on_child_report(self, source: NodeId, report: ChildReport, now: Instant) -> list[Effect]:
        """Take the outcomes that the host of a child job reports, unless the child was given up."""
        if not self._splitter:
            return []
        job, effects = self._splitter.on_report(source, report, now)
        return persist_first([*effects, *self._advance(job, now)]) if job else []

    def on_renewal(self, source: NodeId, renew: Renew, now: Instant) -> list[Effect]:
        """Extend the leases that a node has renewed, and reject or adopt any that are not
        current.
        """
        effects: list[Effect] = []
        for lease in renew.leases:
            job = self.store.jobs.get(lease.job)
            refusal = lease_refusal(job, source, lease)
            if job is None or refusal:
                effects += self._grants.refuse(job, source, lease, refusal, now)
            elif job.shards[lease.shard].phase is Phase.FINISHED:
                self._sink_failover.on_result_waiting(job, now)
                effects += self.deliveries.announce_result(job, lease.shard, now)
            elif job.shards[lease.shard].phase is Phase.OFFERED:  # It stands for `Accept`.
                effects += self._grants.on_accept(job, lease.shard, source, now)
                self._dispatcher.on_accepted(job, now)
            else:
                effects += self._grants.on_renewal(job, lease, now, rests=bool(renew.is_resting))
        return persist_first(effects)

    def on_bad_receipt(self, source: NodeId, finished: Finished, now: Instant) -> list[Effect]:
        """Discard a result that lacks a valid receipt, and reassign its shard to another node."""
        job = self.store.jobs.get(finished.job)
        if job is None or lease_refusal(job, source, finished):
            return []
        if job.shards[finished.shard].phase not in (Phase.OFFERED, Phase.HELD):
            return []
        expired = self._grants.expire(job, finished.shard, now, is_trusted=False)
        return persist_first([*expired, *self._advance(job, now)])

    def on_bid(self, source: NodeId, bid: Bid, now: Instant) -> list[Effect]:
        """Pass a probed node's bid to the broker, and offer any shards that are now placed."""
        if bid.code == "queue-full":
            self._waits.on_full(source, now)
        self.broker.on_bid(source, self._loads.corrected(source, bid, now), now)
        return persist_first(self._dispatcher.offer_placed(now))

    def on_yield(self, source: NodeId, proposal: Yield, now: Instant) -> list[Effect]:
        """Move a queued shard to the idle node that its holder proposes (work stealing).

        The proposal is ignored if the shard must stay where it is, a user's rule placed it, the
        node is not eligible, or a gap in contact would delay the result from there.
        """
        job = self.store.jobs.get(proposal.job)
        number = proposal.shard
        if (
            job is None
            or lease_refusal(job, source, proposal)
            or not job.allows(JobEvent.LEASE_GRANTED)
        ):
            return []
        self._loads.on_work_requested(proposal.node, now)
        if (
            job.shards[number].phase is not Phase.HELD
            or self.broker.rule is not None
            or not stages.may_begin(job, number)  # Its inputs may have been lost meanwhile.
        ):
            return []
        node = choose_thief(
            job, number, proposal.node, self.broker.transfer_costs.cluster, self._loads, now
        )
        if node is None:
            return []
        work = job.row.spec.work(job.spec_of(number))
        move = self.broker.move(request_for(job, work, [number]), source, node, now)
        if move is None:
            return []
        effects = self._grants.reclaim(job, number, "moved", now)
        effects += self._grants.grant(job, number, node, now, move.lot, move.booking)
        return persist_first(effects)

    # --- other events and timers ----------------------------------------------------------------

    def on_load_changed(self, node: NodeId, now: Instant) -> None:
        """Record what limits a node, and call the jobs that wait for it if it has room again."""
        if self.store.running:
            self._limits.observe(node, now)
        if self.queue and self._loads.has_room(node, now):
            self.queue.on_room(node, now)

    def on_packet_lost(self, lost: PayloadLost, now: Instant) -> list[Effect]:
        """Handle the loss of an offer or a result announcement.

        A shard whose offer was lost is placed again by the next call to `wake`.
        """
        for job in self.store.begun().values():
            shard = job.take_sent(lost.packet)
            if shard is not None:
                effects = self._grants.on_packet_lost(job, shard, lost, now)
                return [*effects, *(self._settle(job, now) if job.failure_code else [])]
        return []

    def on_verdict(self, node: NodeId, verdict: str, now: Instant) -> list[Effect]:
        """React to the failure detector's new verdict on a node.

        If the node is "gone", its shards are reassigned without waiting for their leases to expire.
        If it has missed a pass, so are those that another node would deliver before it could. If it
        is a job's sink, the wait for it begins or ends.
        """
        effects: list[Effect] = []
        is_gone = verdict == "gone"
        begun = self.store.begun()
        for job in [j for j in self.store.running.values() if j.sink == node or j.name in begun]:
            if node == job.sink:
                self._sink_failover.review(job, now)
            if verdict == "alive" or job.name not in begun:
                continue
            shards = [number for number, row in job.rows_held() if row.holder == node]
            if not is_gone:
                shards = self._dispatcher.worth_copying(job, node, shards, now)
            for shard in shards:
                effects += self._grants.expire(job, shard, now)
            effects += self._advance(job, now) if shards else []
        return persist_first(effects)

    def on_revocation(self, now: Instant) -> list[Effect]:
        """Cancel the jobs that were submitted at nodes whose certificates have been revoked."""
        jobs = [job for job in self.store.running.values() if self._has_revoked_origin(job)]
        return persist_first([effect for job in jobs for effect in self._settle(job, now)])

    def on_blob_shrunk(self, shrunk: BlobShrunk, now: Instant) -> list[Effect]:
        return persist_first(self._dispatcher.on_shrunk(shrunk, now))

    def on_blob_stored(self, stored: BlobStored, now: Instant) -> list[Effect]:
        """Record a new blob's size for placement estimates, and keep it if it is a checkpoint."""
        self.broker.transfer_costs.set_size(stored.cid, stored.size)
        self._blobs.on_fetch_ended(stored.cid)
        return self.leases.checkpoints.on_blob_stored(stored.cid, now)

    def on_blob_failed(self, failed: BlobFailed, now: Instant) -> None:
        """Handle a failed fetch, and fail any job whose own files are missing from this node.

        The job ends at the next timer, once all of its requests for blobs have been made.
        """
        self.leases.checkpoints.on_blob_failed(failed.cid)
        for name in self._blobs.on_fetch_ended(failed.cid):
            job = self.store.jobs.get(name)
            if job and job.running and failed.code == "blob-missing":
                job.fail(DAMAGED if self._damage.was_damaged(failed.cid) else failed.code)
                job.place_by(now)

    def wake(self, now: Instant) -> list[Effect]:
        """Handle due timers: lease expiries, job deadlines, sink failover and placement retries."""
        self.broker.wake(now)
        effects: list[Effect] = []
        due = self.store.take_due(now)
        # Expire leases first, so that no new offer refers to an output that has been lost.
        for job in due:
            for shard in job.timers.pop_due(now) if now < job.deadline else ():
                effects += self._grants.on_timer(job, shard, now)
        effects += self._dispatcher.offer_placed(now)
        woken: set[JobId] = set()
        # A job that finds room calls the next in the queue, which is then due as well.
        while due := [job for job in (*due, *self.store.take_due(now)) if job.name not in woken]:
            for job in sorted(due, key=self.queue.rank):
                if job.running and job.name not in woken:
                    effects += self._wake(job, now)
                woken.add(job.name)
        return persist_first(effects)

    def _wake(self, job: ActiveJob, now: Instant) -> list[Effect]:
        if job.awaits_acceptance and job.has_timed_out(now):
            return self._end(job, JobStatus.CANCELLED, WITHDRAWN, now)
        if job.deadline <= now:
            cause = LateAnalysis(job, self.broker, self._loads, self._limits, now).cause().value
            note = Note(JOB_LATE, {"job": job.name, "cause": cause})
            return [note, *self._end(job, JobStatus.FAILED, "deadline", now, late_cause=cause)]
        effects = self._sink_failover.on_timeout(job, now) if job.has_timed_out(now) else []
        if job.unplaceable_count and job.place_at is not None and job.place_at <= now:
            self._sink_failover.review(job, now)
            job.readmit(now)  # Nodes that were full may have capacity by now.
        if job.backups_at is not None and job.backups_at <= now:
            effects += self._backups.review(job, now)
        return [*effects, *self._advance(job, now)]

    # --- replicated jobs ------------------------------------------------------------------------

    def apply_replication(self, now: Instant, *, is_start: bool = False) -> list[Effect]:
        """Apply the Raft commits and leadership changes that occurred since the last call."""
        effects: list[Effect] = []
        for job in self._newly_durable() if self._accepting else ():
            job.on_accepted()
            self._sink_failover.review(job, now)
            effects += [ReportJob(job.name, "accepted"), *self._advance(job, now)]
        while events := self._replicator.take_events():
            for event in events:
                # A restored node keeps ended jobs that it does not lead (see `recovery`).
                known = self.store.jobs.get(event.job) if is_start else None
                if known and known.has_ended and isinstance(event, LostLeadership):
                    continue
                effects += self._on_replication(event, now)
        return effects and persist_first(effects)

    def _on_replication(self, event: ReplicationEvent, now: Instant) -> list[Effect]:
        if isinstance(event, BecameLeader):
            return self._take_over(event, now)
        if isinstance(event, OutcomeLearnt):
            return self._drop_unknown(event.job)
        job = self.store.jobs.get(event.job)
        if job is None:
            return []
        match event:
            case ReplicationReady():
                return [ReportJob(job.name, "accepted")]
            case RowsCommitted(rows=rows):
                return self._on_committed(job, rows, now)
            case GuardiansInvited():
                return self._grants.announce_guardians(job, now)
            case IdTaken():
                row = replace(job.row, status=JobStatus.FAILED, code=JOB_EXISTS, ended_at=now)
                return [
                    *self._close(job, row, now),
                    ReportJob(job.name, "refused", code=JOB_EXISTS),
                ]
            case LostLeadership():
                self.broker.cancel(job.name)
                self.queue.remove(job, now)
                redirects = self._grants.hand_over(job, now)
                self._blobs.release(job)
                dropped = [*self.store.drop(job), ReportJob(job.name, "handed-over")]
                return [*dropped, *redirects, *self._end_children(job, now)]
            case QuorumLost():
                row = replace(job.row, status=JobStatus.UNKNOWN, code=QUORUM_LOST, ended_at=now)
                return self._close(job, row, now)

    def _drop_unknown(self, name: JobId) -> list[Effect]:
        """Delete the record of a job that was given up, which would hide its replica's true end."""
        if name in self.store.stubs.by_name:
            return self.store.drop_archived(name)
        job = self.store.jobs.get(name)
        return self.forget(name) if job and job.row.code == QUORUM_LOST else []

    def _newly_durable(self) -> list[ActiveJob]:
        """Return the strict submissions that may now be accepted."""
        waiting = self._accepting.items()
        self._accepting = {name: job for name, job in waiting if job.state is JobState.ACCEPTING}
        return [job for job in self._accepting.values() if self._is_durable(job)]

    def _is_durable(self, job: ActiveJob) -> bool:
        return self._replicator.durability(job.name, job.row.spec).is_safe

    def _propose_result(self, job: ActiveJob, stored: ResultStored, now: Instant) -> list[Effect]:
        """Propose a result that the sink has stored to the job's Raft group.

        If it is the last result, the end of the job is proposed in the same commit, unless the
        job has published outputs to confirm.
        """
        row = job.shards[stored.shard]
        if row.phase is not Phase.FINISHED:
            return []
        job.announcements.on_answered(stored.shard, is_stored=True)  # The commit may have to wait.
        shard = job.shard_of(stored.shard)
        rows = result_rows(job, {shard: row.delivered(stored)})
        if (
            stages.is_last(job, shard)
            and job.allows(JobEvent.FINISHED)
            and not job.row.spec.publish
        ):
            self.store.begin_ending(job, JobEvent.FINISHED)
            self.queue.remove(job, now)
            rows |= end_row(replace(job.row, status=JobStatus.COMPLETED, ended_at=now))
        return self._replicator.propose(job.name, rows, now)

    def _on_committed(self, job: ActiveJob, rows: dict[str, bytes], now: Instant) -> list[Effect]:
        """Apply newly committed rows: changes of sink, delivered results and the job's end."""
        effects: list[Effect] = []
        if START_KEY in rows and job.name in self.store.followers:
            effects = self._starts.apply(job, rows, now)
            waiting, job = job, self.store.jobs[job.name]
            self._sink_failover.on_started(waiting, job, now)
        for number, sink in sinks_of(rows).items():
            if number > len(job.row.sinks):
                effects += self._sink_failover.switch_sink(job, sink, now)
        effects += self.deliveries.deliver_all(job, results_of(rows, job.row), now)
        ended = end_of(job.row, rows)
        if ended.status is not JobStatus.RUNNING:
            return [*effects, *self._close(job, ended, now)]
        return [*effects, *self._advance(job, now)]

    def _take_over(self, event: BecameLeader, now: Instant) -> list[Effect]:
        """Start coordinating a job after this node has become the leader of its Raft group.

        Shards that no node claims within the claim window are placed again.
        """
        known = self.store.jobs.get(event.job)
        if known is not None:  # This node led the job before a restart and is resuming it.
            return [*self._keep_checkpoints(event), *self._on_committed(known, event.rows, now)]
        if event.job in self.store.stubs.by_name:  # It has ended long ago.
            return []
        row = job_row_from(event.rows)
        row = replace(row, owner=self._ownership.owner(row.home, row.owner))
        if row.home != self._me:  # The deadline is a date, which a doubtful jump must not reach.
            steady = self.store.steady
            row = replace(row, ahead_ns=steady.ahead_ns - (now - steady.earliest(now)) or None)
        job = self.store.add(event.job, row, shards_of(event.rows, row, event.term))
        job.log.lost_in = "takeover"
        self._grants.await_claims(job, now)
        effects: list[Effect] = [self.store.keep_job(job)]
        self._sink_failover.review(job, now)
        mark_delivered(job, results_of(event.rows, row))
        effects += [self.store.keep_shard(job, index) for index in range(len(job.shards))]
        effects += [*self._keep_checkpoints(event), ReportJob(job.name, "taken-over")]
        return (
            [*effects, *self._blobs.hold(job), *self._advance(job, now)] if job.running else effects
        )

    def _keep_checkpoints(self, event: BecameLeader) -> list[Effect]:
        """Record the checkpoints fetched as a follower, so that shards can resume from them."""
        keep = self.leases.checkpoints.keep
        return [effect for checkpoint in event.checkpoints for effect in keep(checkpoint)]

    # --- one job --------------------------------------------------------------------------------

    def _advance(self, job: ActiveJob, now: Instant) -> list[Effect]:
        """End the job if it has completed or failed; otherwise place its waiting shards if due."""
        effects = self.leases.reuse.review(job, job.reuse, now) if job.reuse else []
        effects += self._settle(job, now)
        if (search_at := job.search_at) is None or search_at > now:
            return effects
        self._grants.review_absent(job, now)
        effects += self.leases.setbacks.review_inputs(job, now)
        if job.failure_code or job.is_exhausted:
            return persist_first([*effects, *self._settle(job, now)])
        has_reused = bool(job.reuse and job.reuse.expected)
        if self._splitter and not has_reused and self._splitter.takes(job, now):
            self.queue.remove(job, now)
            self._sink_failover.on_result_waiting(job, now)
            effects += self._splitter.advance(job, now)
            return persist_first([*effects, *self._settle(job, now)])
        effects += self._dispatcher.place(job, now)
        if job.unplaceable_count and job.waiting and (has_reused or not can_split(job.row.spec)):
            effects += self.scout.search(job.row.spec.placement, now, now, now + job.next_run_ns)
        has_failed = self.broker.rule is not None and (job.failure_code or job.is_exhausted)
        return persist_first([*effects, *(self._settle(job, now) if has_failed else [])])

    def _end_children(self, job: ActiveJob, now: Instant) -> list[Effect]:
        return self._splitter.end(job, now) if self._splitter else []

    def _settle(self, job: ActiveJob, now: Instant) -> list[Effect]:
        """End a running job if it has failed, its origin is revoked or all results are there."""
        if not job.running:
            return []
        if self._has_revoked_origin(job):
            return self._end(job, JobStatus.CANCELLED, REVOKED, now)
        if job.failure_code:
            return self._end(job, JobStatus.FAILED, job.failure_code, now)
        if not job.allows(JobEvent.FINISHED):
            return []
        if job.count[Phase.DELIVERED] == len(job.shards):
            is_whole, effects = (
                self.deliveries.confirm_outputs(job, now) if job.row.spec.publish else (True, [])
            )
            if is_whole:
                return [*self._end(job, JobStatus.COMPLETED, "", now, JobEvent.FINISHED), *effects]
            return self._settle(job, now) if job.failure_code else effects
        if job.is_exhausted:
            code = job.shards[min(job.failed)].code
            return self._end(job, JobStatus.FAILED, code, now, JobEvent.FINISHED)
        return []

    def _has_revoked_origin(self, job: ActiveJob) -> bool:
        return self._is_revoked(job.row.home or self._me)

    def _end(
        self,
        job: ActiveJob,
        status: JobStatus,
        code: str,
        now: Instant,
        cause: JobEvent = JobEvent.STOPPED,
        by: Requester | None = None,
        late_cause: str | None = None,
    ) -> list[Effect]:
        """End a job immediately or, if it is replicated, propose the end to its Raft group."""
        row = replace(job.row, status=status, code=code, ended_at=now, cancelled_by=by)
        row = replace(row, late_cause=late_cause)
        self.store.begin_ending(job, cause)
        self.queue.remove(job, now)
        if self._replicator.is_replicated(job.name):
            return self._replicator.propose(job.name, end_row(row), now)
        return self._close(job, row, now)

    def _close(self, job: ActiveJob, row: JobRow, now: Instant) -> list[Effect]:
        """Make the end of a job final: persist and report it, and release its leases and blobs."""
        if not job.allows(JobEvent.CLOSED):  # After a restart, Raft reports an earlier end again.
            return []
        reports = [ReportJob(job.name, row.status.value, code=row.code)]
        if job.awaits_acceptance:
            reports.append(ReportJob(job.name, "refused", code=row.code))
        effects: list[Effect] = [self.store.end(job, row), *reports]
        if row.cancelled_by is not None:
            effects.append(Note("job-cancelled", {"job": job.name, **row.cancelled_by.log_fields}))
        code = row.code if row.code in JOB_END_CODES else JOB_ENDED
        for shard, _ in job.rows_held():
            effects += self._grants.release(job, shard, code, now)
        if row.spec.shards[0].command == WARM_COMMAND:
            effects += self._grants.end_warm_processes(job, now)
        self.broker.cancel(job.name)
        self.queue.remove(job, now)
        self._blobs.release(job)
        self._replicator.end_search(job.name)
        if not self.store.running:
            self._limits.clear()
        return [*effects, *self._end_children(job, now)]


def lease_refusal(
    job: ActiveJob | None, source: NodeId, message: ShardMessage | Leased | Yield
) -> str:
    """Return the code with which a message about a shard is rejected, or "" if it is valid.

    This is the fencing check: the message must carry the row's current epoch and come from the node
    entitled to send it, which is the lease holder or the sink. A former holder whose run goes on
    may still send its log.
    """
    if job is None:
        return "unknown-job"
    if job.has_ended:
        return JOB_ENDED
    if message.shard >= len(job.shards):
        return "unknown-shard"
    row = job.shards[message.shard]
    if message.epoch != row.epoch:
        is_former = source in job.claims.former.get(message.shard, ())
        return "" if is_former and isinstance(message, LogOutput) else "stale-epoch"
    is_of_sink = isinstance(message, ResultStored | ResultUnavailable)
    if is_of_sink and job.consumers[job.shard_of(message.shard)]:
        return "unknown-shard"  # An intermediate output goes to other shards, never to the sink.
    return "" if source == (job.sink if is_of_sink else row.holder) else "not-the-holder"
