"""A guardian's copy of one job: its Raft member, and the files and checkpoints to take it over."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from itertools import islice

from msgspec import UNSET

from meshd.cluster.cluster import TenantOf
from meshd.core import BlobPushed, BlobWanted, Effect, OwnerKind
from meshd.network.blobs.holds import Holds
from meshd.network.blobs.server import PUSHED_MAX
from meshd.routing.earliest_arrival import transmission_ns
from meshd.routing.route_rates import bottleneck_bps
from meshd.routing.router import Router
from meshd.scheduler.jobs.following import START_KEY, early_ns_in
from meshd.scheduler.jobs.guardian.events import (
    BecameLeader,
    LostLeadership,
    ReplicationEvent,
    RowsCommitted,
)
from meshd.scheduler.jobs.guardian.guardian_needs import GuardianNeeds
from meshd.scheduler.jobs.ready_rows import blobs_in_order
from meshd.scheduler.jobs.replicated_rows import JOB_KEY, job_row_from
from meshd.scheduler.jobs.shared_blobs import shared_blobs
from meshd.scheduler.jobs.timing import FETCH_NS
from meshd.scheduler.replication.copy_progress import CopyProgress
from meshd.scheduler.replication.leader import SUSPENDED
from meshd.scheduler.replication.raft import RaftNode
from meshd.scheduler.replication.reconfiguration import CATCH_UP_NS, MembershipChange
from meshd.scheduler.replication.sleep import GroupSleep
from meshd.scheduler.replication.state import END_KEY, RaftOutput
from protocols.bounds import SHARDS_MAX
from protocols.guard import (
    AppendRows,
    CheckpointAvailable,
    MemberRemoved,
    RaftMessage,
    RequestVote,
    Version,
)
from protocols.job import Traffic
from protocols.types import MINUTE, Cid, Duration, Instant, JobId, NodeId

LAPSE_NS = 2 * MINUTE
"""Time after a job's deadline at which it is abandoned if no end has been committed."""

FETCHES_MAX = 256
"""Maximum number of a job's blobs that a guardian fetches at once.

The next group is requested when all fetches of the current group have ended.
"""


def is_outcome_query(message: RaftMessage) -> bool:
    """Return whether a message only asks for the end of a job. A candidate always has a state."""
    return isinstance(message, RequestVote) and not message.held_version


def pushes_of(cids: tuple[Cid, ...], nodes: Iterable[NodeId]) -> list[Effect]:
    """Return the effects that push a job's small blobs to guardians, in batches if it has many."""
    if len(cids) > PUSHED_MAX:
        return [BlobPushed(cids[0], node, cids[1:]) for node in nodes]
    return [BlobPushed(cid, node) for node in nodes for cid in cids]


@dataclass(slots=True)
class ReplicatedJob:
    """This node's replica of one job: its Raft member, and the blobs needed to take over."""

    raft: RaftNode
    sleep: GroupSleep
    holds: Holds
    local_deadline: Callable[[JobId, Instant], Instant] = lambda job, date: date
    """Returns the mission time at which a job's deadline has surely passed, given its date."""
    tenant_of: TenantOf = lambda party, *nodes: UNSET
    lapsed: bool = False
    """Whether the job was abandoned long after its deadline without a committed end."""

    leads: bool = False
    """Whether the local coordinator has been told that this node leads the job."""
    reported_rows: set[str] = field(default_factory=set)
    """The keys of the rows that the local coordinator already knows about."""
    reported_version: Version = 0
    """The newest committed version whose rows have been passed to the local coordinator."""
    accept_by: Instant | None = None
    """Time at which the job is accepted even without all guardians; None once it is accepted."""
    is_seeded: bool = False
    """Whether the first members skipped the learner stage, and so may lack the job's blobs."""
    membership: MembershipChange = field(default_factory=MembershipChange)
    full_size: int = 0
    """Number of guardians that a new job asks for. Its group may first form with fewer."""
    needs: GuardianNeeds = field(default_factory=GuardianNeeds)

    strangers: tuple[NodeId, ...] = ()
    """The latest nodes that have sent rows of a different job with the same id."""
    former_guardians: tuple[NodeId, ...] = ()
    """The members that this node knew of when it was last told to delete the job."""

    home: NodeId | None = None
    """The node at which the job was submitted, or None if that is unknown."""
    user: str | None = None
    long_id: JobId | None = None
    """The id that the user gave if the job's identity shortens it, or None."""
    predecessor: JobId | None = None
    """The identity of the job that this one follows, or None."""
    early_ns: Duration = 0
    """The `Following.early_ns` of a job that had started before it was replicated, or else 0."""

    copy_ns: Duration = 0
    """Time that this node, as the first leader, adds to a learner's time to catch up."""
    copy: CopyProgress = field(default_factory=CopyProgress)
    keeps_blobs: bool = False
    """Whether this replica has started to fetch and hold the job's blobs."""
    missing: dict[Cid, None] = field(default_factory=dict)
    fetching: dict[Cid, None] = field(default_factory=dict)
    fetch_at: Instant | None = None
    """Time at which failed blob fetches are retried, or None if no retry is scheduled."""
    fetch_retries: int = 0
    """Number of times that fetches were retried. Each retry turns to the next guardian."""
    traffic: dict[NodeId, Traffic] = field(default_factory=dict)
    """The transfers that brought the job's blobs to each guardian, as far as this node knows."""

    checkpoints: dict[int, CheckpointAvailable] = field(default_factory=dict)
    """Each shard's newest completely fetched checkpoint, kept in case this node takes over."""
    arriving: dict[int, CheckpointAvailable] = field(default_factory=dict)
    """The newer checkpoints that are still being fetched from the leader, by shard."""

    @property
    def has_job(self) -> bool:
        """Whether this replica has received the rows that define the job."""
        return f"{JOB_KEY}0" in self.raft.rows

    @property
    def shown_rows(self) -> dict[str, bytes]:
        """The rows from which users are answered. They have the job's end only once it is final."""
        rows = self.raft.rows
        if END_KEY not in rows or self.raft.is_job_ended:
            return rows
        return {key: value for key, value in rows.items() if key != END_KEY}

    @property
    def lapses_at(self) -> Instant:
        rows = self.raft.rows
        early_ns = early_ns_in(rows) if START_KEY in rows else self.early_ns
        ends_at = self.local_deadline(self.raft.job, self.raft.hard_state.ends_at - early_ns)
        return ends_at + self.raft.pace.stretch(LAPSE_NS)

    @property
    def is_waiting(self) -> bool:
        """Whether this leader has suspended its timers for all followers."""
        return all(progress.next_send_at == SUSPENDED for progress in self.raft.followers.values())

    @property
    def is_short(self) -> bool:
        """Whether the job's Raft group has fewer members than it should."""
        return len(self.raft.hard_state.members) < self.membership.wanted

    def lead_new_group(self, first_size: int, full_size: int, needs: GuardianNeeds) -> None:
        """Become the first leader of a group that forms with `first_size` members."""
        self.leads = True
        self.membership.wanted = first_size
        self.full_size = full_size
        self.needs = needs

    def aim_for_full_size(self) -> None:
        """Want all guardians, once the job is accepted with those that were available at first."""
        if self.membership.wanted < self.full_size and self.accept_by is None and not self.is_short:
            self.membership.wanted = self.full_size

    def on_message(self, source: NodeId, message: RaftMessage, now: Instant) -> RaftOutput:
        """Pass a message to the Raft member. Once the job has lapsed, it disturbs no other."""
        if self.lapsed and not self.raft.is_job_ended and is_outcome_query(message):
            return RaftOutput()  # A dismissal would delete a record that nothing can replace.
        if isinstance(message, MemberRemoved):
            self.former_guardians = self.raft.others or self.former_guardians
        output = self.sleep.on_message(source, message, now)
        if self.lapsed and self.raft.is_job_ended and isinstance(message, AppendRows):
            output.messages.clear()  # The term of a reply would depose the job's last leader.
        return output

    def take_changes(self, usual_size: int) -> list[ReplicationEvent]:
        """Return the changes of leadership and the commits that the coordinator has yet to learn.

        Args:
            usual_size: The number of guardians of a job that asks for no particular number.
        """
        raft = self.raft
        if self.leads and not raft.is_leader:
            self.leads = False
            self.accept_by = None
            self.reported_rows = set()
            self.reported_version = 0
            return [LostLeadership(raft.job)]
        if not raft.has_committed_in_term or self.reported_version == raft.hard_state.settled:
            return []
        self.reported_version = raft.hard_state.settled
        is_new_leader = not self.reported_rows
        rows = raft.committed_rows(self.reported_rows)
        self.reported_rows.update(rows)
        if not is_new_leader:
            return [RowsCommitted(raft.job, rows)] if rows else []
        self.leads = True
        row = job_row_from(raft.rows)
        self.membership.wanted = row.spec.guardians or usual_size
        self.needs = GuardianNeeds.from_row(row)
        return [BecameLeader(raft.job, rows, raft.hard_state.term, self.take_checkpoints())]

    def is_election_due(self, now: Instant) -> bool:
        due_at = None if self.raft.is_leader else self.raft.next_deadline()
        return due_at is not None and due_at <= now < self.lapses_at

    def next_deadline(self) -> Instant:
        followers = self.raft.followers.values()
        is_quiescent = not self.is_short and all(each.heard_at == SUSPENDED for each in followers)
        needs_look = self.leads and not (is_quiescent or self.raft.is_job_ended)
        look_at = self.sleep.look_at(self.membership) if needs_look else None
        times = (self.raft.next_deadline(), look_at, self.accept_by, self.fetch_at, self.lapses_at)
        return min(at for at in (*times, self.sleep.remind_at) if at is not None)

    def holders(self) -> tuple[NodeId, ...]:
        """Return the members that are known to hold the job and its files, leader first."""
        raft = self.raft
        state = raft.hard_state
        has_job = raft.has_blobs or raft.is_job_ended
        absent = {node for node in raft.absent if node != raft.me or not has_job}
        absent |= {raft.me} if state.is_provisional else set()
        holders = (node for node in state.members if node not in absent)
        return tuple(sorted(holders, key=lambda node: (node != state.voice, node)))

    @property
    def is_settled(self) -> bool:
        """Whether the membership is committed and every member holds the job, as far as known."""
        raft = self.raft
        state = raft.hard_state
        if len(self.holders()) < len(state.members):
            return False
        if raft.is_leader:
            return raft.is_membership_committed
        # A follower and its leader are a quorum of three members.
        return not state.before and (raft.is_committed or len(state.members) <= 3)

    # --- files of the job -----------------------------------------------------------------------

    @property
    def _blobs(self) -> tuple[Cid, ...]:
        return self.holds.of_kind(OwnerKind.GUARDIAN).get((self.raft.job, None), ())

    def arrived_blobs(self) -> list[Cid]:
        """Return the blobs of the job that this replica holds and no longer waits for."""
        return [cid for cid in self._blobs if cid not in self.missing and cid not in self.fetching]

    @property
    def has_all_blobs(self) -> bool:
        return self.keeps_blobs and not self.fetching and not self.missing

    def keep_blobs(self, me: NodeId) -> list[Effect]:
        """Start fetching and holding the job's blobs, unless that has already begun."""
        if self.keeps_blobs or not self.has_job:
            return []
        self.keeps_blobs = True
        row = job_row_from(self.raft.rows)
        spec = row.spec
        self.home = row.home
        self.user = row.user
        self.needs = GuardianNeeds.from_row(row)
        self.long_id = row.long_id
        if row.following and spec.outputs_of:
            self.predecessor = spec.outputs_of.job
            self.early_ns = 0 if START_KEY in self.raft.rows else row.following.early_ns or 0
        cids = blobs_in_order(spec)
        self.missing = dict.fromkeys(self.holds.absent(cids))
        self.holds.declare(OwnerKind.GUARDIAN, (self.raft.job, None), cids)
        self.holds.mark_shared(shared_blobs(spec))
        rows_ns = CATCH_UP_NS * max(0, len(spec.shards) // SHARDS_MAX - 1)
        self.membership.extra_catch_up_ns = rows_ns + self.copy_ns
        return self.fetch(me)

    def allow_for_copy(
        self, router: Router, me: NodeId, learner: NodeId, size_bytes: int, now: Instant
    ) -> None:
        """Give learners twice the time that the job's blobs need on the route to one of them.

        A learner that is replaced while it copies a blob has used the slowest link for nothing.
        """
        if size_bytes and (route := router.predict(me, learner, now)):
            self.copy_ns = 2 * transmission_ns(size_bytes, bottleneck_bps(router, route))

    def fetch(self, me: NodeId) -> list[Effect]:
        """Request the next group of missing blobs, unless fetches are in flight.

        They come from the leader or, after a failure, from each guardian in turn. If the leader is
        lost, this node may be the only one with the newest rows, and needs the blobs to be elected.
        The other guardians that are known to hold the job are named as further sources, from which
        a restarted leader also fetches what its disk has lost.
        """
        self.fetch_retries += self.fetch_at is not None
        self.fetch_at = None
        if self.fetching:
            return []
        sources = list(dict.fromkeys((self.raft.hard_state.voice or me, *self.raft.others)))
        source = sources[self.fetch_retries % len(sources)]
        holders = [node for node in self.holders() if node != me]
        if source == me and holders:  # Just after a restart, a hint would have no route.
            source = holders[0]
        cids = list(islice(self.missing, FETCHES_MAX))
        for cid in cids:
            del self.missing[cid]
            self.fetching[cid] = None
        kind = OwnerKind.ARRIVING_COPY
        self.holds.declare(kind, (self.raft.job, None), cids)
        others = tuple(node for node in holders if node != source)
        fallbacks = () if source == me else self.raft.others
        wanted = partial(BlobWanted, others=others, fallbacks=fallbacks, owner=kind)
        tenant = self.tenant_of(self.user, self.home, source, *self.raft.others)
        return [wanted(cid, source, FETCH_NS, tenant=tenant) for cid in cids]

    def push_blobs(self, nodes: Iterable[NodeId]) -> list[Effect]:
        """Push the job's small blobs to newly invited guardians, without waiting for requests."""
        return pushes_of(self._blobs, nodes)

    def release_blobs(self) -> None:
        """Release all blobs and checkpoints that this replica holds for the job."""
        self.keeps_blobs = False
        self.fetching = {}
        self.missing = {}
        self._release(None)
        self.drop_checkpoints([*self.checkpoints, *self.arriving])

    def _release(self, shard: int | None) -> None:
        """End the holds on a shard's checkpoints or, for None, on the job's files."""
        self.holds.release(OwnerKind.GUARDIAN, (self.raft.job, shard))
        self.holds.release(OwnerKind.ARRIVING_COPY, (self.raft.job, shard))

    # --- checkpoints of its shards --------------------------------------------------------------

    def on_checkpoint(self, source: NodeId, checkpoint: CheckpointAvailable) -> list[Effect]:
        """Fetch a checkpoint from the leader, unless one is already being fetched for the shard."""
        if checkpoint.shard in self.arriving or source != self.raft.hard_state.voice:
            return []
        self.arriving[checkpoint.shard] = checkpoint
        kind = OwnerKind.ARRIVING_COPY
        self.holds.declare(kind, (self.raft.job, checkpoint.shard), [checkpoint.state])
        tenant = self.tenant_of(self.user, self.home, source) if self.keeps_blobs else UNSET
        return [BlobWanted(checkpoint.state, source, FETCH_NS, owner=kind, tenant=tenant)]

    def end_checkpoint_fetch(self, shard: int, *, is_stored: bool) -> None:
        """Let an arriving checkpoint replace its shard's last one, or else abandon it."""
        checkpoint = self.arriving.pop(shard, None)
        self.holds.release(OwnerKind.ARRIVING_COPY, (self.raft.job, shard))
        if checkpoint is not None and is_stored:
            self.checkpoints[shard] = checkpoint
            self.holds.declare(OwnerKind.GUARDIAN, (self.raft.job, shard), [checkpoint.state])

    def take_checkpoints(self) -> tuple[CheckpointAvailable, ...]:
        """Give up the stored checkpoints. The coordinator must hold them within the same event."""
        checkpoints = tuple(self.checkpoints.values())
        self.checkpoints = {}
        for checkpoint in checkpoints:
            self.holds.release(OwnerKind.GUARDIAN, (self.raft.job, checkpoint.shard))
        return checkpoints

    def drop_checkpoints(self, shards: Iterable[int]) -> None:
        """Release the stored and incoming checkpoints of shards that will not be resumed."""
        for shard in shards:
            self.checkpoints.pop(shard, None)
            self.arriving.pop(shard, None)
            self._release(shard)
