"""Keeps the record of each job on several nodes, so that the job outlives the one that leads it.

Each replicated job has a Raft group of its own. `JobReplicator` runs this node's member of every
group: it finds other members for the jobs accepted here, and is one for jobs of other nodes.
`ReplicatedJob` is one of them: a `RaftNode`, and the blobs that the next leader needs.

The coordinator must know who leads and which rows count. It takes that as `ReplicationEvent`s.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass, field, replace
from typing import TypeAlias

import msgspec

import protocols
from meshd.core import (
    BlobPushed,
    BlobUnwanted,
    BlobWanted,
    Effect,
    PayloadArrived,
    PayloadOffered,
    Persist,
    ReportJob,
)
from meshd.core.refusals import refusal
from meshd.jobs.job import ActiveJob
from meshd.jobs.replicated_rows import (
    JOB_KEY,
    RecordCheck,
    job_row_from,
    job_to_rows,
    results_in,
    sinks_of,
    view_of,
)
from meshd.jobs.states import JobStatus, JobView
from meshd.placement.constraints import missing_features
from meshd.placement.messenger import PUSHED_MAX
from meshd.placement.node_loads import LoadTable
from meshd.placement.replicas import choose_replicas
from meshd.replication.leader import LEADER_HEARTBEAT_NS
from meshd.replication.raft import HEAD_KEY, RaftNode
from meshd.replication.reconfiguration import LOOK_NS, MembershipChange
from meshd.replication.state import RaftOutput, fits_messages, hard_states
from meshd.routing.router import Router
from protocols.bounds import GUARDIANS_MAX
from protocols.errors import ProtocolError
from protocols.features import features_of
from protocols.forward import PacketIds
from protocols.guard import (
    AppendReply,
    AppendRows,
    CheckpointAvailable,
    GuardMessage,
    Members,
    Term,
    Version,
)
from protocols.priority import Priority
from protocols.types import MINUTE, SECOND, Cid, Duration, Instant, JobId, NodeId

GUARD_PORT = "guard"
GUARD_ROW = "guard/"

REPLICAS = 3
"""Of a job that does not say how many, where there are so many nodes."""

REPLICATED_JOBS_MAX = 4_096
"""Ended ones included; the oldest of those are forgotten first."""

ACCEPT_NS = LOOK_NS + 2 * SECOND
"""How long a job waits for its replicas, one more search included; then it is accepted with those
there are.
"""

ALONE_NS = 10 * SECOND
"""Between two searches of a node that knows no other."""

LAPSE_NS = 2 * MINUTE
"""How long after its deadline a job without a known end is given up."""

QUORUM_LOST = "quorum-lost"
"""The code of such a job."""

MESSAGE_LIFETIME_NS = 30 * SECOND

FETCHES_MAX = 256
"""Blobs of one job that are fetched at a time; the next when all of these have come."""

FETCH_NS = 60 * SECOND
FETCH_AGAIN_NS = 5 * SECOND
"""After a blob could not be had."""


@dataclass(frozen=True, slots=True)
class ReplicationReady:
    """The job has its replicas: it may be reported as accepted."""

    job: JobId


@dataclass(frozen=True, slots=True)
class RowsCommitted:
    """These rows count from now on."""

    job: JobId
    rows: dict[str, bytes]


@dataclass(frozen=True, slots=True)
class BecameLeader:
    """This node leads the job now, which stands as these rows say."""

    job: JobId
    rows: dict[str, bytes]
    term: Term
    checkpoints: tuple[CheckpointAvailable, ...] = ()
    """Those that are here whole."""


@dataclass(frozen=True, slots=True)
class LostLeadership:
    """Another node leads the job now."""

    job: JobId


@dataclass(frozen=True, slots=True)
class QuorumLost:
    """The job's time is up, and no majority could be asked how it ended."""

    job: JobId


ReplicationEvent: TypeAlias = (
    ReplicationReady | RowsCommitted | BecameLeader | LostLeadership | QuorumLost
)


class JobReplicator:
    """This node's replicas of jobs, its own and those of other nodes."""

    def __init__(self, me: NodeId, router: Router, loads: LoadTable) -> None:
        self._me = me
        self._router = router
        self._loads = loads
        self._ids = PacketIds(me, "g")
        self.replicas: dict[JobId, ReplicatedJob] = {}
        self.live: dict[JobId, ReplicatedJob] = {}
        """Those that have not ended."""
        self._alone: dict[JobId, tuple[ActiveJob, Instant]] = {}
        """Jobs for which there was no other node, and when one is looked for again."""
        self._events: list[ReplicationEvent] = []
        self._answers_until: dict[NodeId, Instant] = {}
        """Followers that have answered, and for how long they are expected to again."""

    # --- what is known --------------------------------------------------------------------------

    def take_events(self) -> list[ReplicationEvent]:
        """What has happened since the last call."""
        events = self._events
        self._events = []
        return events

    def is_replicated(self, job: JobId) -> bool:
        """Whether a majority decides what becomes of this job."""
        return job in self.replicas

    def knows_ended(self, job: JobId) -> bool:
        return job in self.replicas and self.replicas[job].raft.is_job_ended

    def is_switching_sink(self, job: ActiveJob) -> bool:
        """Whether a sink later than those the job knows is committed, or about to be."""
        replica = self.replicas.get(job.name)
        sinks = sinks_of(replica.raft.pending_rows) if replica else ()
        return any(number > len(job.row.sinks) for number in sinks)

    def members_of(self, job: JobId) -> tuple[NodeId, ...]:
        """The members of a job's group as far as this node knows: the leader first."""
        replica = self.replicas.get(job)
        if replica is None:
            return ()
        state = replica.raft.hard_state
        return tuple(sorted(state.members, key=lambda node: (node != state.voice, node)))

    def possible_leaders(self, job: JobId) -> Members:
        """Members and learners, which holders of the job's shards may turn to; () if it has ended
        or is not replicated.
        """
        replica = self.replicas.get(job)
        if replica is None or not replica.raft.rows or replica.raft.is_job_ended:
            return ()
        return (self._me, *replica.raft.others)[:GUARDIANS_MAX]

    def view(self) -> tuple[JobView, ...]:
        """Jobs whose record is here."""
        return tuple(self._view(name) for name in self.names())

    def names(self) -> list[JobId]:
        return [name for name, replica in self.replicas.items() if replica.has_job]

    def find(self, name: JobId) -> JobView | None:
        return self._view(name) if name in self.replicas and self.replicas[name].has_job else None

    def _view(self, name: JobId) -> JobView:
        replica = self.replicas[name]
        view = view_of(name, replica.raft.rows)
        if not replica.lapsed or view.row.status is not JobStatus.RUNNING:
            return view
        row = msgspec.structs.replace(view.row, status=JobStatus.UNKNOWN, code=QUORUM_LOST)
        return replace(view, row=row)

    # --- what the coordinator asks for ----------------------------------------------------------

    def replicate(
        self, job: ActiveJob, now: Instant, *, accepted: bool = False, at_once: bool = False
    ) -> list[Effect]:
        """Have other nodes keep this job too, now or once there are any: `is_replicated` tells.

        `at_once`: nodes that have just answered for another job are members from the first state.
        Others begin as learners, since two silent members would stop the job.
        """
        wanted = job.row.spec.guardians or REPLICAS
        features = features_of(job.row.spec)
        others = self._candidates(features, (), job.deadline, now)
        # An even number of members survives no more losses than one less.
        wanted = min(wanted, len(others) + 1 - len(others) % 2)
        if wanted == 1:
            if job.row.spec.guardians != 1:
                self._alone[job.name] = (job, now + ALONE_NS)
            return []
        self._alone.pop(job.name, None)
        rows = job_to_rows(job)
        effects = self._make_room()
        if not fits_messages(rows) or len(self.replicas) >= REPLICATED_JOBS_MAX:
            return effects
        replica = self._add(job.name)
        replica.membership.wanted = wanted
        replica.leads = True
        replica.reported_rows = set(rows)
        replica.features = features
        replica.accept_by = None if accepted else now + ACCEPT_NS
        first = tuple(others[: wanted - 1])
        replica.is_seeded = at_once and all(self._answers_until.get(n, 0) > now for n in first)
        output = replica.raft.bootstrap(rows, job.deadline, now, first * replica.is_seeded)
        pushed = list(dict.fromkeys(job.blobs))[:PUSHED_MAX]
        effects += [BlobPushed(cid, node) for node in replica.raft.others for cid in pushed]
        return [*effects, *self._after(job.name, replica, output, now)]

    def propose(self, job: JobId, rows: dict[str, bytes], now: Instant) -> list[Effect]:
        """Have these rows committed: `RowsCommitted` tells when they are."""
        replica = self.replicas[job]
        return self._after(job, replica, replica.raft.propose(rows, now), now)

    def replicate_checkpoint(self, checkpoint: CheckpointAvailable, now: Instant) -> list[Effect]:
        """A shard of a job led here has a new checkpoint: possible leaders fetch it too."""
        replica = self.replicas.get(checkpoint.job)
        return (
            [self._send(node, checkpoint, now) for node in replica.raft.others] if replica else []
        )

    # --- what happens ---------------------------------------------------------------------------

    def restore(self, rows: tuple[tuple[str, bytes], ...], now: Instant) -> list[Effect]:
        by_job: dict[JobId, dict[str, bytes]] = {}
        for key, value in rows:
            if key.startswith(GUARD_ROW):
                job, _, row_key = key[len(GUARD_ROW) :].partition("/")
                by_job.setdefault(JobId(job), {})[row_key] = value
        effects: list[Effect] = []
        for name, record in by_job.items():
            replica = self._add(name)
            replica.raft.restore(hard_states.decode(record.pop(HEAD_KEY)), record, now)
            replica.leads = replica.raft.is_leader
            if not replica.leads:
                self._events.append(LostLeadership(name))  # the coordinator may not know yet
            effects += self._after(name, replica, RaftOutput(), now)
        return effects

    def on_message(self, arrived: PayloadArrived, now: Instant) -> list[Effect]:
        source = arrived.source
        try:
            message = protocols.GUARD.decode(arrived.payload)
        except ProtocolError as error:
            return [refusal(source, error)]
        name = message.job
        if "/" in name:  # it would end the job's part of a key on disk
            return [refusal(source, ProtocolError("bad-message", f"{name!r} is no job id"))]
        if isinstance(message, CheckpointAvailable):
            replica = self.live.get(name)
            return replica.on_checkpoint(source, message) if replica else []
        effects: list[Effect] = []
        if is_new := name not in self.replicas:
            effects = self._make_room()
            is_full = len(self.replicas) >= REPLICATED_JOBS_MAX
            if not isinstance(message, AppendRows) or is_full:
                return effects
            self._add(name)
        replica = self.replicas[name]
        output = replica.raft.on_message(source, message, now)
        if isinstance(message, AppendReply) and source in replica.raft.others:
            self._answers_until[source] = now + LEADER_HEARTBEAT_NS
        if output.refused:
            key, why = min(output.refused.items())
            reason = f"row {key!r} of job {name} cannot be read: {why}"
            effects.append(refusal(source, ProtocolError("bad-row", reason)))
            if is_new:
                del self.replicas[name], self.live[name]
                return effects
        return [*effects, *self._after(name, replica, output, now)]

    def on_blob_stored(self, cid: Cid, now: Instant) -> list[Effect]:
        effects: list[Effect] = []
        for name, replica in list(self.live.items()):
            if cid in replica.fetching:
                del replica.fetching[cid]
                replica.kept[cid] = None
                effects += replica.fetch(self._me)
                effects += self._after(name, replica, RaftOutput(), now)
            effects += replica.on_checkpoint_stored(cid)
        return effects

    def on_blob_failed(self, cid: Cid, now: Instant) -> None:
        """Fetched again in a while, from the leader of then."""
        for replica in self.live.values():
            replica.on_checkpoint_failed(cid)
            if cid in replica.fetching:
                del replica.fetching[cid]
                replica.missing[cid] = None
                replica.fetch_at = now + FETCH_AGAIN_NS

    def wake(self, now: Instant) -> list[Effect]:
        effects: list[Effect] = []
        for name, (job, look_at) in list(self._alone.items()):
            if not job.running:
                del self._alone[name]
            elif look_at <= now:
                effects += self.replicate(job, now, accepted=True)
        for name, replica in list(self.live.items()):
            if replica.next_deadline() > now:
                continue
            if replica.fetch_at is not None and replica.fetch_at <= now:
                effects += replica.fetch(self._me)
            effects += self._after(name, replica, replica.raft.wake(now), now)
            if replica.lapses_at <= now:
                effects += self._lapse(name, replica)
        return effects

    def next_deadline(self) -> Instant | None:
        looks = (look_at for _, look_at in self._alone.values())
        deadlines = (replica.next_deadline() for replica in self.live.values())
        return min((*looks, *deadlines), default=None)

    # --- one job --------------------------------------------------------------------------------

    def _add(self, name: JobId) -> ReplicatedJob:
        replica = ReplicatedJob(RaftNode(self._me, name, self._trip_ns, RecordCheck().faults))
        self.replicas[name] = self.live[name] = replica
        return replica

    def _trip_ns(self, node: NodeId, at: Instant) -> Duration:
        """How long a message to a node takes that leaves then. Where no route is known, no plan
        explains its silence.
        """
        route = self._router.predict(self._me, node, at)
        return self._router.local_health.slack_ns + (0 if route is None else route.arrive - at)

    def _after(
        self, name: JobId, replica: ReplicatedJob, output: RaftOutput, now: Instant
    ) -> list[Effect]:
        """What follows from a call to the Raft node, and from how it stands now."""
        raft = replica.raft
        effects = self._effects(name, output, now)
        effects += replica.drop_checkpoints(results_in(output.rows))
        if raft.is_job_ended:
            effects += replica.release_blobs()
            if raft.next_deadline() is None:
                self.live.pop(name, None)
        elif raft.rows and not replica.lapsed:
            effects += replica.keep_blobs(self._me)
        elif not raft.rows:
            effects += replica.release_blobs()
        if not raft.has_blobs and replica.has_all_blobs:
            effects += self._effects(name, raft.on_blobs_ready(), now)
        if replica.leads:
            self._report_ready(name, replica, now)
        self._report_changes(name, replica)
        if replica.leads:
            effects += self._update_members(name, replica, now)
        return effects

    def _effects(self, name: JobId, output: RaftOutput, now: Instant) -> list[Effect]:
        rows: list[Effect] = [
            Persist(f"{GUARD_ROW}{name}/{key}", value) for key, value in output.rows.items()
        ]
        return rows + [self._send(node, message, now) for node, message in output.messages]

    def _send(self, node: NodeId, message: GuardMessage, now: Instant) -> Effect:
        return PayloadOffered(
            packet=self._ids.next(now),
            destination=node,
            port=GUARD_PORT,
            payload=protocols.GUARD.encode(message),
            lifetime_ns=MESSAGE_LIFETIME_NS,
            priority=Priority.CONTROL,
        )

    def _report_ready(self, name: JobId, replica: ReplicatedJob, now: Instant) -> None:
        """A job is accepted when its replicas have it, or that takes too long; and before it ends,
        however quickly that is.
        """
        if replica.accept_by is None:
            return
        raft = replica.raft
        is_complete = len(raft.hard_state.members) >= replica.membership.wanted
        is_ready = is_complete and raft.is_membership_committed
        is_ready = is_ready and (not replica.is_seeded or raft.do_all_have_blobs)
        if is_ready or raft.is_job_ended or now >= replica.accept_by:
            replica.accept_by = None
            self._events.append(ReplicationReady(name))

    def _report_changes(self, name: JobId, replica: ReplicatedJob) -> None:
        """Tell the coordinator which node leads, and what has been committed."""
        raft = replica.raft
        if replica.leads and not raft.is_leader:
            replica.leads = False
            replica.accept_by = None
            replica.reported_rows = set()
            replica.reported_version = 0
            self._events.append(LostLeadership(name))
        if not raft.has_committed_in_term or replica.reported_version == raft.hard_state.settled:
            return
        replica.reported_version = raft.hard_state.settled
        is_new_leader = not replica.reported_rows
        rows = raft.committed_rows(replica.reported_rows)
        replica.reported_rows.update(rows)
        if is_new_leader:
            replica.leads = True
            spec = job_row_from(raft.rows).spec
            replica.membership.wanted = spec.guardians or REPLICAS
            replica.features = features_of(spec)
            checkpoints = replica.take_checkpoints()
            self._events.append(BecameLeader(name, rows, raft.hard_state.term, checkpoints))
        elif rows:
            self._events.append(RowsCommitted(name, rows))

    def _update_members(self, name: JobId, replica: ReplicatedJob, now: Instant) -> list[Effect]:
        """Have as many members as the job wants, and others for those that are lost."""

        def find(taken: Collection[NodeId]) -> list[NodeId]:
            return self._candidates(replica.features, taken, replica.raft.hard_state.ends_at, now)

        before = replica.raft.others
        output = replica.membership.update(replica.raft, find, now)
        if not (output.messages or output.rows):
            return []
        pushed = replica.push_blobs(node for node in replica.raft.others if node not in before)
        return [*pushed, *self._after(name, replica, output, now)]

    def _candidates(
        self, features: frozenset[str], taken: Collection[NodeId], ends_at: Instant, now: Instant
    ) -> list[NodeId]:
        nodes = choose_replicas(self._router, self._loads, self._me, taken, ends_at, now)
        return [node for node in nodes if not missing_features(self._router, node, features)]

    def _lapse(self, name: JobId, replica: ReplicatedJob) -> list[Effect]:
        """The job's time has been up for long: nothing waits for it any more."""
        del self.live[name]
        raft = replica.raft
        effects = replica.release_blobs()
        if raft.is_job_ended:
            return effects
        if self._me not in raft.hard_state.voters:
            return [*self._forget(name), *effects]
        replica.lapsed = True
        if replica.leads:
            self._events.append(QuorumLost(name))
            return effects
        return [*effects, ReportJob(name, "unknown", code=QUORUM_LOST)]

    def _make_room(self) -> list[Effect]:
        """Where there are too many jobs, forget the oldest that has ended."""
        if len(self.replicas) < REPLICATED_JOBS_MAX:
            return []
        ended = [name for name in self.replicas if name not in self.live]
        if not ended:
            return []
        ends_at = {name: self.replicas[name].raft.hard_state.ends_at for name in ended}
        return self._forget(min(ended, key=lambda name: (ends_at[name], name)))

    def _forget(self, name: JobId) -> list[Effect]:
        raft = self.replicas.pop(name).raft
        return [Persist(f"{GUARD_ROW}{name}/{key}", None) for key in (HEAD_KEY, *raft.rows)]


@dataclass(slots=True)
class ReplicatedJob:
    """One job's record here, and the blobs that the job needs."""

    raft: RaftNode
    lapsed: bool = False
    """Its time has been up for long, and its end is not known."""

    leads: bool = False
    """The coordinator knows that this node leads."""
    reported_rows: set[str] = field(default_factory=set)
    """Committed rows that the coordinator knows."""
    reported_version: Version = 0
    """Up to this state."""
    accept_by: Instant | None = None
    """While the job is not accepted: how long that waits for replicas."""
    is_seeded: bool = False
    """Its first members were no learners, so they may still lack its blobs."""
    membership: MembershipChange = field(default_factory=MembershipChange)
    features: frozenset[str] = frozenset()
    """Those that new members need."""

    keeps_blobs: bool = False
    """The job's blobs are kept here, or fetched."""
    missing: dict[Cid, None] = field(default_factory=dict)
    fetching: dict[Cid, None] = field(default_factory=dict)
    kept: dict[Cid, None] = field(default_factory=dict)
    fetch_at: Instant | None = None

    checkpoints: dict[int, CheckpointAvailable] = field(default_factory=dict)
    """By shard, the newest that is here whole, for the next leader."""
    arriving: dict[int, CheckpointAvailable] = field(default_factory=dict)
    """Newer ones, on their way."""

    @property
    def has_job(self) -> bool:
        return f"{JOB_KEY}0" in self.raft.rows

    @property
    def lapses_at(self) -> Instant:
        return self.raft.hard_state.ends_at + LAPSE_NS

    def next_deadline(self) -> Instant:
        look_at = self.membership.look_at if self.leads else None
        times = (self.raft.next_deadline(), look_at, self.accept_by, self.fetch_at, self.lapses_at)
        return min(at for at in times if at is not None)

    # --- files of the job -----------------------------------------------------------------------

    @property
    def has_all_blobs(self) -> bool:
        return self.keeps_blobs and not self.fetching and not self.missing

    def keep_blobs(self, me: NodeId) -> list[Effect]:
        """Begin to keep what the job needs, unless that is done already."""
        if self.keeps_blobs or not self.has_job:
            return []
        self.keeps_blobs = True
        self.missing = dict.fromkeys(job_row_from(self.raft.rows).spec.cids)
        return self.fetch(me)

    def fetch(self, me: NodeId) -> list[Effect]:
        """Ask the leader for blobs that are not here yet."""
        self.fetch_at = None
        if self.fetching:
            return []
        source = self.raft.hard_state.voice or me
        cids = list(self.missing)[:FETCHES_MAX]
        for cid in cids:
            del self.missing[cid]
            self.fetching[cid] = None
        return [BlobWanted(cid, source, FETCH_NS) for cid in cids]

    def push_blobs(self, nodes: Iterable[NodeId]) -> list[Effect]:
        """Send small blobs ahead to nodes that are invited to keep the job."""
        cids = [*self.kept, *self.fetching, *self.missing][:PUSHED_MAX]
        return [BlobPushed(cid, node) for node in nodes for cid in cids]

    def release_blobs(self) -> list[Effect]:
        """The job needs its blobs here no more."""
        released = [BlobUnwanted(cid) for cid in (*self.kept, *self.fetching)]
        self.keeps_blobs = False
        self.kept = {}
        self.fetching = {}
        self.missing = {}
        return [*released, *self.drop_checkpoints({*self.checkpoints, *self.arriving})]

    # --- checkpoints of its shards --------------------------------------------------------------

    def on_checkpoint(self, source: NodeId, checkpoint: CheckpointAvailable) -> list[Effect]:
        """The leader has a newer checkpoint of a shard. Those saved meanwhile are passed over."""
        if checkpoint.shard in self.arriving or source != self.raft.hard_state.voice:
            return []
        self.arriving[checkpoint.shard] = checkpoint
        return [BlobWanted(checkpoint.state, source, FETCH_NS)]

    def on_checkpoint_stored(self, cid: Cid) -> list[Effect]:
        """If this blob is a checkpoint, it replaces the last one of its shard."""
        shards = [shard for shard, entry in self.arriving.items() if entry.state == cid]
        replaced = [self.checkpoints[i].state for i in shards if i in self.checkpoints]
        self.checkpoints |= {shard: self.arriving.pop(shard) for shard in shards}
        return [BlobUnwanted(state) for state in replaced]

    def on_checkpoint_failed(self, cid: Cid) -> None:
        """It could not be fetched: the next one may."""
        self.arriving = {i: entry for i, entry in self.arriving.items() if entry.state != cid}

    def take_checkpoints(self) -> tuple[CheckpointAvailable, ...]:
        """This node leads now: the coordinator keeps what is here whole."""
        checkpoints = tuple(self.checkpoints.values())
        self.checkpoints = {}
        return checkpoints

    def drop_checkpoints(self, shards: Iterable[int]) -> list[Effect]:
        """No holder will go on from the checkpoints of these shards."""
        tables = (self.checkpoints, self.arriving)
        entries = [table.pop(shard, None) for shard in shards for table in tables]
        return [BlobUnwanted(entry.state) for entry in entries if entry is not None]
