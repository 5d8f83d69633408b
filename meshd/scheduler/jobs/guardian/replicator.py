"""Replication of job records with Raft, so that a job survives the loss of its coordinator.

Each replicated job has its own Raft group, whose members are called the job's guardians.
`JobReplicator` runs this node's member of every group: it recruits guardians for the jobs submitted
here, and acts as a guardian for the jobs of other nodes. A `ReplicatedJob` is one such member, and
consists of a `RaftNode` and the blobs that a new leader would need.

The coordinator learns of leadership changes and committed rows by polling for `ReplicationEvent`s.
"""

from collections.abc import Callable, Collection
from dataclasses import replace
from random import Random

import msgspec

import protocols
from meshd.base.timers import Timers
from meshd.cluster.blob_traffic import total_traffic
from meshd.cluster.conditions import Role
from meshd.cluster.tolerances import PASS_TOLERANCE_NS
from meshd.core import Effect, PayloadArrived, Persist, ReportJob
from meshd.core.refusals import refusal
from meshd.core.rows import RowKind, RowPolicy
from meshd.network.context import NodeContext
from meshd.scheduler.jobs.guardian.acceptance import Durability
from meshd.scheduler.jobs.guardian.departed import DepartedJobs
from meshd.scheduler.jobs.guardian.events import (
    GuardiansInvited,
    IdTaken,
    LostLeadership,
    OutcomeLearnt,
    QuorumLost,
    ReplicationEvent,
    ReplicationReady,
)
from meshd.scheduler.jobs.guardian.guardian_needs import GuardianNeeds, steady_guardians
from meshd.scheduler.jobs.guardian.guardian_routes import GuardianRoutes
from meshd.scheduler.jobs.guardian.idle_groups import IdleGroups
from meshd.scheduler.jobs.guardian.incarnation import GuardianMemory
from meshd.scheduler.jobs.guardian.outcome_queries import OutcomeQueries
from meshd.scheduler.jobs.guardian.replica import (
    LAPSE_NS,
    ReplicatedJob,
    is_outcome_query,
    pushes_of,
)
from meshd.scheduler.jobs.guardian.replica_table import ReplicaTable
from meshd.scheduler.jobs.replicated_rows import (
    FIRST_SINK_KEY,
    JobEnd,
    LedJob,
    RecordCheck,
    founders_of,
    founders_row,
    is_other_submission,
    job_ends,
    job_to_rows,
    results_in,
    sinks_of,
    view_of,
)
from meshd.scheduler.jobs.states import JobStatus, JobView
from meshd.scheduler.jobs.timing import earliest
from meshd.scheduler.placement.messenger import Messenger
from meshd.scheduler.placement.node_loads import LoadTable
from meshd.scheduler.placement.replicas import choose_replicas
from meshd.scheduler.replication import barriers
from meshd.scheduler.replication.config import RaftConfig
from meshd.scheduler.replication.copy_progress import FetchAdvancedAt
from meshd.scheduler.replication.leader import RETRY_NS
from meshd.scheduler.replication.raft import HEAD_KEY, RaftNode
from meshd.scheduler.replication.reconfiguration import GONE_NS, LOOK_NS
from meshd.scheduler.replication.sleep import GroupSleep
from meshd.scheduler.replication.state import END_KEY, RaftOutput, fits_messages, hard_states
from protocols.bounds import GUARDIANS_MAX, PARTS_MAX, SHARDS_MAX, SPLIT_PARTS_MAX
from protocols.errors import ProtocolError
from protocols.guard import (
    AppendReply,
    AppendRows,
    CheckpointAvailable,
    GuardMessage,
    Incarnation,
    JobExists,
    MemberRemoved,
    Members,
    NodeHeartbeat,
    NodeHeartbeatReply,
    RaftMessage,
    RequestVote,
    VoteReply,
)
from protocols.job import Traffic
from protocols.jobspec import JobSpec
from protocols.packet_labels import PacketLabel
from protocols.types import MINUTE, SECOND, Cid, Instant, JobId, NodeId

GUARD_PORT = "guard"
"""The mesh port on which the guardians of jobs exchange Raft messages."""

GUARD_ROW = RowKind("guard/", bytes, RowPolicy.REWRITTEN)
"""Replicated rows. The job id and the row's key follow the prefix."""

REPLICAS = 3
"""Default number of guardians (Raft members) of a job, provided that there are enough nodes."""

REPLICATED_JOBS_MAX = 65_536
"""Maximum number of job records that a node replicates, including those of ended jobs.

At the limit, the oldest ended job is evicted first.
"""

ENDED_REPLICAS_MAX = 4_096
"""Number of records of ended jobs from which each new record evicts one of them."""

SEARCHES_MAX = 256
"""Number of jobs that may search for guardians in vain at the usual interval. More wait longer."""

ACCEPT_NS = LOOK_NS + 2 * SECOND
"""Maximum time that a new job waits for its guardians before it is reported as accepted anyway.

It is long enough for a second search for members.
"""

ALONE_NS = 10 * SECOND
"""Interval between attempts to replicate a job for which too few other nodes were available."""

ALONE_MAX_NS = 5 * MINUTE
"""Upper limit of that interval, which grows while the node has no contact at all."""

QUORUM_LOST = "quorum-lost"
"""The error code of a job that was abandoned because no quorum could commit its end."""

MESSAGE_LIFETIME_NS = 30 * SECOND
"""Time after which the mesh drops a Raft message, beyond a gap and the tolerance of its pass."""

FETCH_AGAIN_NS = 5 * SECOND
"""Delay before a guardian retries a failed fetch of one of a job's blobs."""


class JobReplicator:
    """Runs this node's Raft member for every job that it replicates, as leader or follower.

    Args:
        coordinated: Returns the job with a given id that this node coordinates, or None.
        rng: The source of this node's incarnation. Its seed must differ at each start.
    """

    def __init__(
        self,
        context: NodeContext,
        loads: LoadTable,
        coordinated: Callable[[JobId], LedJob | None],
        rng: Random,
        fetch_advanced_at: FetchAdvancedAt,
    ) -> None:
        self.fetch_advanced_at = fetch_advanced_at
        self._blob_traffic = context.blob_traffic
        self._holds = context.holds
        self._coordinated = coordinated
        me = self._me = context.me
        self._cluster = context.cluster
        router = self._router = context.router
        self.routes = routes = GuardianRoutes(me, router, context.cluster, loads.gaps)
        self._loads = loads
        self._pace = context.cluster.pace
        lifetime_ns = self._pace.stretch(MESSAGE_LIFETIME_NS)
        self._messenger = Messenger(
            me, PacketLabel.REPLICATION, GUARD_PORT, protocols.GUARD, lifetime_ns
        )
        self._table = ReplicaTable(me, context.holds)
        self.replicas = self._table.replicas
        self.live = self._table.live
        self.identities = self._table.identities
        self.idle = IdleGroups(me, context.cluster, routes, self._table, self._pace)
        self._alone: dict[JobId, LedJob] = {}
        """The jobs that had too few candidate guardians, or found no room."""
        self._attempts = Timers[JobId]()
        """The time of the next attempt to replicate each of those jobs."""
        self._events: list[ReplicationEvent] = []
        self.memory = GuardianMemory.from_random(rng)
        self.departed = DepartedJobs()
        self.outcomes = OutcomeQueries(context, GUARD_PORT, self.replicas)
        self.on_redirected_end: Callable[[JobId, Instant], None] = lambda job, now: None
        """Is called, perhaps repeatedly, for an ended job whose sink was replaced."""
        self.answer_if_removed: Callable[[NodeId, RaftMessage, Instant], list[Effect] | None]
        self.answer_if_removed = lambda source, message, now: None
        self.was_record_removed: Callable[[JobId], bool] = lambda job: False
        self.on_evicting: Callable[[JobId], list[Effect]] = lambda job: []

    # --- queries --------------------------------------------------------------------------------

    def take_events(self) -> list[ReplicationEvent]:
        """Return and clear the replication events that occurred since the last call."""
        events = self._events
        self._events = []
        return events

    def is_replicated(self, job: JobId) -> bool:
        """Return whether this job has a Raft group here, so that its changes need a quorum."""
        return job in self.replicas

    def knows_ended(self, job: JobId) -> bool:
        """Return whether this node's replica shows that the end of the job is committed."""
        return job in self.replicas and self.replicas[job].raft.is_job_ended

    def is_switching_sink(self, job: LedJob) -> bool:
        """Return whether a change of sink is proposed or committed, but not yet applied
        to `job`.
        """
        replica = self.replicas.get(job.name)
        sinks = sinks_of(replica.raft.pending_rows) if replica else ()
        return any(number > len(job.row.sinks) for number in sinks)

    def proposed_end(self, job: JobId) -> JobEnd | None:
        """Return the end of a job that has been proposed and may still be committed, or None."""
        replica = self.live.get(job)
        if replica is None or replica.raft.is_job_ended:
            return None
        end = replica.raft.pending_rows.get(END_KEY)
        return None if end is None else job_ends.decode(end)

    def members_of(self, job: JobId) -> tuple[NodeId, ...]:
        """Return the guardians that hold a job as far as this node knows, leader first."""
        return self.replicas[job].holders() if job in self.replicas else ()

    def durability(self, job: JobId, spec: JobSpec) -> Durability:
        """Return how well a job that this node coordinates or replicates is protected."""
        usual = min(REPLICAS, len({self._me, *self._cluster.directory.members}))
        wanted = spec.guardians or usual
        replica = self.replicas.get(job)
        if replica is None:
            return Durability(1, wanted)
        return Durability(len(replica.holders()), wanted, replica.is_settled)

    def possible_leaders(self, job: JobId) -> Members:
        """Return the members and learners that a shard's holder may contact to find the leader.

        The result is empty if the job has ended or is not replicated here.
        """
        replica = self.replicas.get(job)
        if replica is None or not replica.raft.rows or replica.raft.is_job_ended:
            return ()
        return (self._me, *replica.raft.others)[:GUARDIANS_MAX]

    def view(self) -> tuple[JobView, ...]:
        """Return a snapshot of every job of which this node has a replica."""
        return tuple(self._view(name) for name in self.names())

    def names(self) -> list[JobId]:
        return [name for name, replica in self.replicas.items() if replica.has_job]

    def find(self, name: JobId) -> JobView | None:
        return self._view(name) if name in self.replicas and self.replicas[name].has_job else None

    def _view(self, name: JobId) -> JobView:
        replica = self.replicas[name]
        view = view_of(name, replica.shown_rows)
        if not replica.lapsed or view.row.status is not JobStatus.RUNNING:
            return view
        row = msgspec.structs.replace(view.row, status=JobStatus.UNKNOWN, code=QUORUM_LOST)
        return replace(view, row=row)

    # --- commands from the coordinator ----------------------------------------------------------

    def replicate(
        self, job: LedJob, now: Instant, *, accepted: bool = False, at_once: bool = False
    ) -> list[Effect]:
        """Create a Raft group for a job, or schedule a retry if there are too few nodes.

        Call `is_replicated` afterwards to find out whether a group was created.

        Args:
            accepted: The job has already been reported as accepted, so no `ReplicationReady` event
                is needed.
            at_once: Make the chosen nodes voting members from the start, if they all replied
                recently for another job. Otherwise they begin as learners, because two unresponsive
                members would block the job.
        """
        full_size = job.row.spec.guardians or REPLICAS
        needs = GuardianNeeds.from_row(job.row)
        # Guardians know only the date of the deadline, which a jump of the clock may have passed.
        is_wanted = full_size > 1 and self._cluster.steady.earliest(now) < job.row.deadline
        others = self._candidates(needs, (), job.deadline, now) if is_wanted else []
        # Use an odd size: a group of 2n members tolerates no more failures than one of 2n - 1.
        wanted = min(full_size, len(others) + 1 - len(others) % 2)
        if wanted == 1 or len(self.live) >= REPLICATED_JOBS_MAX:
            if job.row.spec.guardians != 1:
                self._alone[job.name] = job
                self._attempts.set(job.name, self._next_attempt(job, now))
            return []
        rows = job_to_rows(job)
        effects = self._make_room()
        parts_max = SPLIT_PARTS_MAX if len(job.row.spec.shards) > SHARDS_MAX else PARTS_MAX
        if not fits_messages(rows, parts_max):
            return effects
        replica = self._add(job.name)
        replica.lead_new_group(wanted, full_size, needs)
        replica.accept_by = None if accepted else now + self._pace.stretch(ACCEPT_NS)
        first = tuple(others[: wanted - 1])
        replica.allow_for_copy(self._router, self._me, first[0], job.copied_bytes, now)
        replica.is_seeded = at_once and self.idle.have_answered(first, now)
        founders = first if replica.is_seeded else ()
        rows |= founders_row(self.idle.incarnations_of(first))
        replica.reported_rows = set(rows)
        output = replica.raft.bootstrap(rows, job.row.deadline, now, founders)
        effects += pushes_of(tuple(dict.fromkeys(job.blobs)), replica.raft.others)
        return [*effects, *self._after(job.name, replica, output, now)]

    def end_search(self, job: JobId) -> None:
        """Stop looking for the first guardians of a job, which would keep all of it in memory."""
        if self._alone.pop(job, None) is not None:
            self._attempts.set(job, None)

    def propose(self, job: JobId, rows: dict[str, bytes], now: Instant) -> list[Effect]:
        """Propose rows to a job's Raft group. A `RowsCommitted` event follows once they commit."""
        replica = self.replicas[job]
        output = replica.raft.propose(rows, now)
        is_queued = not (output.rows or output.messages)  # The rows go with the next state.
        return [] if is_queued else self._after(job, replica, output, now)

    def discard(self, job: JobId) -> list[Effect]:
        """Delete the record of a job that its user has removed, even if it seems to be running."""
        if job not in self.replicas:
            return []
        self._events.append(LostLeadership(job))
        return self._forget(job)

    def dismiss(self, node: NodeId, request: RequestVote, now: Instant) -> Effect:
        """Tell a candidate to delete its copy of a job that was discarded here."""
        held = (request.held_term, request.held_version)
        return self._send(node, MemberRemoved(request.job, *held, request.ends_at), now)

    def replicate_checkpoint(self, checkpoint: CheckpointAvailable, now: Instant) -> list[Effect]:
        """Tell a job's other guardians to fetch a shard's new checkpoint from this leader."""
        replica = self.replicas.get(checkpoint.job)
        nodes = replica.raft.others if replica else ()
        return [self._send(node, checkpoint, now) for node in nodes]

    # --- events and timers ----------------------------------------------------------------------

    def restore(self, rows: tuple[tuple[str, bytes], ...], now: Instant) -> list[Effect]:
        """Rebuild the Raft members of all replicated jobs from the stored rows after a restart."""
        self.departed.restore(rows)
        by_job: dict[JobId, dict[str, bytes]] = {}
        for key, value in rows:
            if key.startswith(GUARD_ROW.prefix):
                job, _, row_key = key[len(GUARD_ROW.prefix) :].partition("/")
                by_job.setdefault(JobId(job), {})[row_key] = value
        effects: list[Effect] = []
        for name, record in by_job.items():
            replica = self._add(name)
            replica.raft.restore(hard_states.decode(record.pop(HEAD_KEY)), record, now)
            replica.leads = replica.raft.is_leader
            if not replica.leads:
                self._events.append(LostLeadership(name))  # The coordinator may not know yet.
            effects += self._after(name, replica, RaftOutput(), now)
        return effects

    def on_message(self, arrived: PayloadArrived, now: Instant) -> list[Effect]:
        """Handle a message on the guardian port."""
        source = arrived.source
        try:
            message = protocols.GUARD.decode(arrived.payload)
        except ProtocolError as error:
            return [refusal(source, error)]
        if isinstance(message, NodeHeartbeat):
            session = self.idle.following.on_heartbeat(source, message.session, now)
            return [self._send(source, NodeHeartbeatReply(session, self._incarnation), now)]
        if isinstance(message, NodeHeartbeatReply):
            self.idle.on_heartbeat_reply(source, message, now)
            return []
        name = message.job
        if "/" in name:  # A slash separates the job id from the row key in storage keys.
            bad_id = ProtocolError("bad-message", f"{name!r} is not a valid job id")
            return [refusal(source, bad_id)]
        if isinstance(message, CheckpointAvailable):
            return self._on_checkpoint(source, message)
        if isinstance(message, JobExists):
            return self._on_job_exists(source, message, now)
        if self._is_about_other_job(source, message):
            return self._turn_away(source, message, now)
        return self._on_raft_message(source, message, now)

    def _on_raft_message(self, source: NodeId, message: RaftMessage, now: Instant) -> list[Effect]:
        """Pass a message to a job's Raft member, which an append or a vote request may create."""
        name = message.job
        is_vouched = isinstance(message, RequestVote) and self.memory.proves_absence(message)
        effects: list[Effect] = []
        if is_new := name not in self.replicas:
            if (answer := self.answer_if_removed(source, message, now)) is not None:
                return answer
            effects = [] if is_outcome_query(message) else self._make_room()
            is_full = len(self.replicas) >= REPLICATED_JOBS_MAX
            if not (self._is_invitation(message, now) or is_vouched) or is_full:
                return effects
            self._add(name)
        replica = self.replicas[name]
        if is_vouched and isinstance(message, RequestVote):
            replica.raft.vouch(message.ends_at or now)
        output = replica.on_message(source, message, now)
        if isinstance(message, AppendReply) and source in replica.raft.others:
            self.idle.on_answer(source, message.incarnation, now)
            if message.traffic is not None:
                replica.traffic[source] = Traffic(*message.traffic)
        if isinstance(message, AppendReply) and name in self.live:
            self.idle.leading.on_append_reply(replica.raft, source, message, now)
        elif isinstance(message, AppendRows) and name in self.live:
            self.idle.following.on_append(replica.raft, source, message, output, now)
        if output.refused:
            key, why = min(output.refused.items())
            reason = f"row {key!r} of job {name} cannot be read: {why}"
            effects.append(refusal(source, ProtocolError("bad-row", reason)))
            if is_new:
                self._table.remove(name)
                return effects
        if is_new and name in self._alone:
            # This node was restored from a backup that is older than the job's group.
            self.end_search(name)
            self._events.append(LostLeadership(name))
        output = barriers.with_reply_barrier(replica.raft, message, output)
        return [*effects, *self._after(name, replica, output, now)]

    def _is_invitation(self, message: RaftMessage, now: Instant) -> bool:
        """Return whether a message brings a job that would not be dropped at once as lapsed."""
        if not isinstance(message, AppendRows):
            return False
        return now - self._pace.stretch(LAPSE_NS) < self._cluster.steady.surely_at(message.ends_at)

    def _is_about_other_job(self, source: NodeId, message: RaftMessage) -> bool:
        """Return whether a message is from the Raft group of a different job with the same id.

        Ids can collide where they are not identities, as among the jobs that early releases have
        stored. The deadline, in nanoseconds, tells such jobs apart.
        """
        replica = self.replicas.get(message.job)
        ends_at = None if isinstance(message, AppendReply | VoteReply) else message.ends_at
        if replica is None:
            job = self._coordinated(message.job)
            return job is not None and ends_at not in (None, job.row.deadline)
        if ends_at is None:
            return source in replica.strangers
        if replica.raft.hard_state.ends_at not in (0, ends_at):
            return True
        rows = message.rows if isinstance(message, AppendRows) and not message.base else ()
        return is_other_submission(replica.raft.rows, rows)

    def _turn_away(self, source: NodeId, message: RaftMessage, now: Instant) -> list[Effect]:
        """Refuse to guard a job whose id is taken here. Its leader then invites another node."""
        if not isinstance(message, AppendRows):
            return []
        replica = self.replicas.get(message.job)
        if replica is not None and source not in replica.strangers:
            replica.strangers = (*replica.strangers, source)[-GUARDIANS_MAX:]
        return [self._send(source, JobExists(message.job, message.ends_at), now)]

    def _on_job_exists(self, source: NodeId, reply: JobExists, now: Instant) -> list[Effect]:
        """Dissolve the Raft group of a job whose id is taken, unless the job has been accepted."""
        replica = self.live.get(reply.job)
        if replica is None or replica.accept_by is None or source not in replica.raft.others:
            return []
        state = replica.raft.hard_state
        if reply.ends_at != state.ends_at:
            return []
        removed = MemberRemoved(reply.job, *state.held, state.ends_at)
        others = (node for node in replica.raft.others if node != source)
        sent = [self._send(node, removed, now) for node in others]
        self._events.append(IdTaken(reply.job))
        return [*self._forget(reply.job), *sent]

    def _on_checkpoint(self, source: NodeId, checkpoint: CheckpointAvailable) -> list[Effect]:
        """Fetch a checkpoint, unless this node has been removed from the job's group meanwhile."""
        replica = self.live.get(checkpoint.job)
        if replica is None or not replica.raft.rows:
            return []
        return replica.on_checkpoint(source, checkpoint)

    def on_blob_stored(self, cid: Cid, now: Instant) -> list[Effect]:
        effects: list[Effect] = []
        for name, replica in self._table.end_fetch(cid, is_stored=True):
            replica.copy.advanced_at = now
            self._count_traffic(replica, [cid])
            if not replica.fetching or replica.fetch_at is not None:
                effects += replica.fetch(self._me)
                effects += self._after(name, replica, RaftOutput(), now)
        return effects

    def _count_traffic(self, replica: ReplicatedJob, cids: list[Cid]) -> None:
        if cids and not replica.raft.is_leader and self._cluster.geometry.names:
            traffic = (replica.traffic.get(self._me), self._blob_traffic.take(cids))
            replica.traffic[self._me] = total_traffic(traffic)

    def on_blob_failed(self, cid: Cid, now: Instant) -> None:
        """Schedule a retry of a failed blob fetch, from whichever node is the leader by then."""
        for name, replica in self._table.end_fetch(cid, is_stored=False):
            replica.missing[cid] = None
            gaps = (self.routes.gap_ns(node, now) for node in replica.raft.others)
            replica.fetch_at = now + self._pace.stretch(FETCH_AGAIN_NS) + min(gaps, default=0)
            self._table.refresh(name, now)

    def wake(self, now: Instant) -> list[Effect]:
        effects = [self._send(node, beat, now) for node, beat in self.idle.leading.wake(now)]
        self.idle.following.wake(now)
        for name in self._attempts.pop_due(now):
            job = self._alone.pop(name)
            if job.running:
                effects += self.replicate(job, now, accepted=True)
        for name in self._table.due(now):
            replica = self.live[name]
            if replica.fetch_at is not None and replica.fetch_at <= now:
                effects += replica.fetch(self._me)
            effects += self._after(name, replica, replica.raft.wake(now), now)
            if replica.lapses_at <= now and name in self.live:
                effects += self._lapse(name, replica, now)
        return effects

    def next_deadline(self) -> Instant | None:
        idle = self.idle
        idle_at = (idle.leading.timers.next_deadline(), idle.following.timers.next_deadline())
        return earliest(self._table.next_deadline(), self._attempts.next_deadline(), *idle_at)

    @property
    def _incarnation(self) -> Incarnation | None:
        """The incarnation for replies, or None if this node may soon have to ignore a new job."""
        is_nearly_full = len(self.live) >= REPLICATED_JOBS_MAX * 7 // 8
        return None if is_nearly_full else self.memory.incarnation

    # --- one job --------------------------------------------------------------------------------

    def _add(self, name: JobId) -> ReplicatedJob:
        config = RaftConfig(
            pace=self._pace,
            trip_ns=self.routes.trip_ns,
            gaps=self.routes.forecast,
            check=RecordCheck().faults,
            blobs_in=lambda rows: (),  # A job's guardian fetches its blobs after it has the rows.
            stored_blobs=(),
            incarnation=self.memory.incarnation_for(name),
            founders=lambda: founders_of(raft.rows),
            is_retiring=self._cluster.outages.is_retiring,
            hands_over=False,
        )
        raft: RaftNode = RaftNode(self._me, name, config)
        sleep = GroupSleep(raft, self.routes, self.idle.may_quiesce)
        replica = ReplicatedJob(
            raft, sleep, self._holds, self._local_deadline, self._cluster.tenant_of
        )
        self._table.add(name, replica)
        return replica

    def _local_deadline(self, name: JobId, date: Instant) -> Instant:
        job = self._coordinated(name)
        return job.deadline if job else self._cluster.steady.surely_at(date)

    def _after(
        self, name: JobId, replica: ReplicatedJob, output: RaftOutput, now: Instant
    ) -> list[Effect]:
        """Turn a Raft call's output into effects, then update blobs, events and membership."""
        raft = replica.raft
        sent = replica.sleep.on_output(barriers.with_append_barrier(raft, output), now)
        effects = self._effects(name, sent, now)
        if replica.checkpoints or replica.arriving:
            replica.drop_checkpoints(results_in(output.rows))
        if raft.is_job_ended:
            replica.release_blobs()
            if raft.next_deadline() is None and name in self.live:
                self._retire(name)
            if FIRST_SINK_KEY in raft.rows:
                self.on_redirected_end(name, now)
        elif raft.rows and not replica.lapsed and not replica.keeps_blobs:
            effects += replica.keep_blobs(self._me)
            self._count_traffic(replica, replica.arrived_blobs())
        elif not raft.rows:
            replica.release_blobs()
            effects += self._on_dismissed(name, replica, now)
        if not raft.has_blobs and replica.has_all_blobs:
            effects += self._effects(name, raft.on_blobs_ready(), now)
        if replica.leads:
            effects += self._report_ready(name, replica, now)
        self._events += replica.take_changes(REPLICAS)
        if name in self.outcomes.tries and raft.is_job_ended:
            self.outcomes.remove(name)
            effects += self.departed.discard(name)
            self._events += [OutcomeLearnt(name)] if replica.lapsed else []
        if name in self.live:
            self.idle.leading.review(raft, now)
            self.idle.following.review(raft, now)
        if replica.leads:
            effects += self._update_members(name, replica, now)
        self._table.refresh(name, now)
        return effects

    def _on_dismissed(self, name: JobId, replica: ReplicatedJob, now: Instant) -> list[Effect]:
        """Remember a job without rows and ask for its end, but only if it was submitted here."""
        is_new = replica.home == self._me and name not in self.departed.jobs
        effects = self.departed.add(name, now) if is_new else []
        if name not in self.departed.jobs:
            self.outcomes.remove(name)
        elif name not in self.outcomes.tries:
            self.outcomes.add(name, now)
        return effects

    def _effects(self, name: JobId, output: RaftOutput, now: Instant) -> list[Effect]:
        rows: list[Effect] = [
            Persist(f"{GUARD_ROW.prefix}{name}/{key}", value) for key, value in output.rows.items()
        ]
        messages = (
            (node, self._identified(node, message, now)) for node, message in output.messages
        )
        return rows + [self._send(node, message, now) for node, message in messages]

    def _identified(self, node: NodeId, message: RaftMessage, now: Instant) -> RaftMessage:
        """Add the deadline, incarnations, sessions and progress to a Raft message."""
        replica = self.replicas[message.job]
        raft = replica.raft
        ends_at = raft.hard_state.ends_at
        match message:
            case AppendRows() if message.job in self.live:
                return self.idle.leading.offer(raft, node, message, now)
            case AppendReply():
                advances = map(self.fetch_advanced_at, replica.fetching)
                message = replica.copy.report(raft, message, advances, now)
                own = replica.traffic.get(self._me)
                sizes = own and (own.up_bytes, own.down_bytes, own.laser_bytes)
                incarnation = self._incarnation
                return msgspec.structs.replace(message, incarnation=incarnation, traffic=sizes)
            case RequestVote():
                incarnation = founders_of(raft.rows).get(node)
                return msgspec.structs.replace(message, ends_at=ends_at, incarnation=incarnation)
            case MemberRemoved():
                return msgspec.structs.replace(message, ends_at=ends_at)
            case _:
                return message

    def _send(self, node: NodeId, message: GuardMessage, now: Instant) -> Effect:
        offer = self._messenger.send(node, message, now)
        gap_ns = self.routes.gap_ns(node, now)
        lifetime_ns = gap_ns + PASS_TOLERANCE_NS + offer.lifetime_ns
        return replace(offer, lifetime_ns=lifetime_ns) if gap_ns else offer

    def _report_ready(self, name: JobId, replica: ReplicatedJob, now: Instant) -> list[Effect]:
        """Emit `ReplicationReady` once the guardians have the job, or the wait has timed out.

        A job that ends before that is also reported, so that it is always accepted before it ends.

        A prompt reply proves that the job is on this node's disk, since the first append follows
        that commit. A timer can overtake it if the disk stalls or the clock jumps, so a late report
        waits for a write barrier.
        """
        if replica.accept_by is None:
            return []
        raft = replica.raft
        is_complete = len(raft.hard_state.members) >= replica.membership.wanted
        is_ready = is_complete and raft.is_membership_committed and not raft.hard_state.absent
        is_ready = is_ready and (not replica.is_seeded or raft.do_all_have_blobs)
        if not (is_ready or raft.is_job_ended or now >= replica.accept_by):
            return []
        is_late = now >= replica.accept_by - self._pace.stretch(ACCEPT_NS - RETRY_NS)
        replica.accept_by = None
        self._events.append(ReplicationReady(name))
        return self._effects(name, barriers.write_barrier(raft), now) if is_late else []

    def _update_members(self, name: JobId, replica: ReplicatedJob, now: Instant) -> list[Effect]:
        """Grow a job's Raft group to the wanted size, and replace members that are lost."""

        def find(taken: Collection[NodeId]) -> list[NodeId]:
            return self._candidates(replica.needs, taken, replica.raft.hard_state.ends_at, now)

        replica.aim_for_full_size()
        before = replica.raft.others
        is_due = now >= replica.membership.look_at
        output = replica.membership.update(replica.raft, find, now)
        if not (output.messages or output.rows):
            rounds = len(self.live) // SEARCHES_MAX if is_due and replica.is_waiting else 0
            if rounds and (replica.is_short or replica.raft.unresponsive(now, GONE_NS)):
                replica.membership.look_at += rounds * self._pace.stretch(LOOK_NS)
            return []
        if invited := [node for node in replica.raft.others if node not in before]:
            self._events.append(GuardiansInvited(name))
        return [*replica.push_blobs(invited), *self._after(name, replica, output, now)]

    def _candidates(
        self, needs: GuardianNeeds, taken: Collection[NodeId], ends_at: Instant, now: Instant
    ) -> list[NodeId]:
        """Return the best nodes that could become guardians, as many as a job can need."""
        router = self._router
        ranked = choose_replicas(router, self._cluster, self._loads, self._me, taken, ends_at, now)
        able = (node for node in ranked if needs.admits(self._cluster, node))
        able = (node for node in able if not self._cluster.obstacle(node, Role.GUARDIAN, now))
        able = (node for node in able if self.idle.has_room(node))
        return steady_guardians(router, self._cluster, self._me, able, ends_at, now)

    def _next_attempt(self, job: LedJob, now: Instant) -> Instant:
        """Return when to look again for the guardians of a job that has none."""
        age_ns = now - job.row.submitted_at
        until = self._loads.gaps.isolated_until(now) or now
        interval_ns = ALONE_NS * (1 + len(self._alone) // SEARCHES_MAX)
        return max(now + interval_ns, min(until, now + min(age_ns, ALONE_MAX_NS)))

    def _lapse(self, name: JobId, replica: ReplicatedJob, now: Instant) -> list[Effect]:
        """Stop replicating a job that is `LAPSE_NS` past its deadline, and release its blobs.

        A voting member that knows of no committed end reports the job's status as unknown. It then
        asks the others for the end, and so does the job's origin.
        """
        self._retire(name)
        raft = replica.raft
        replica.release_blobs()
        if raft.is_job_ended:
            return []
        is_voter = self._me in raft.hard_state.voters
        if not is_voter and name not in self.departed.jobs:
            return self._forget(name)
        replica.lapsed = True
        self.outcomes.add(name, now)
        if replica.leads:
            self._events.append(QuorumLost(name))
            return []
        return [ReportJob(name, "unknown", code=QUORUM_LOST)] if is_voter else []

    def _retire(self, name: JobId) -> None:
        self._table.retire(name)
        self.idle.forget(name)

    def _make_room(self) -> list[Effect]:
        """Evict the ended job with the earliest deadline if a limit on replicas is reached."""
        ended = len(self.replicas) - len(self.live)
        if len(self.replicas) < REPLICATED_JOBS_MAX and ended < ENDED_REPLICAS_MAX:
            return []
        name = self._table.pop_oldest_ended()
        return [] if name is None else [*self.on_evicting(name), *self._forget(name)]

    def _forget(self, name: JobId) -> list[Effect]:
        if name in self.live:
            self._retire(name)
        self.replicas[name].release_blobs()
        raft = self._table.remove(name).raft
        self.memory.on_evicted(name)
        self.outcomes.remove(name)
        return [Persist(f"{GUARD_ROW.prefix}{name}/{key}", None) for key in (HEAD_KEY, *raft.rows)]
