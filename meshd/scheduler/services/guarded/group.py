"""This node's member of one service's Raft group, and the blobs that it needs to take over."""

from collections import deque
from dataclasses import dataclass, field
from functools import partial

from msgspec import UNSET, msgpack

from meshd.cluster.cluster import TenantOf
from meshd.core import BlobWanted, Effect, OwnerKind, Persist
from meshd.scheduler.jobs.timing import FETCH_NS, earliest
from meshd.scheduler.replication.copy_progress import CopyProgress
from meshd.scheduler.replication.raft import RaftNode
from meshd.scheduler.replication.reconfiguration import MembershipChange
from meshd.scheduler.replication.register import REGISTER_KEY
from meshd.scheduler.replication.sleep import GroupSleep
from meshd.scheduler.replication.state import END_KEY
from meshd.scheduler.services.guarded.outcomes import (
    WITH_ID,
    WITHOUT_ID,
    OutcomeIndex,
    RequestOutcome,
    Rows,
    digest_of,
)
from meshd.scheduler.services.guarded.record import (
    DEFINITION_KEY,
    POINTER_ROW,
    UPDATE_KEY,
    GroupPointer,
    ServiceDefinition,
    ServiceState,
    TurnResult,
    read_definition,
    read_reason,
    state_in,
)
from meshd.scheduler.services.guarded.state_rows import WriteBehind, states_in
from protocols.types import Cid, Instant, JobId, NodeId

GUARDIANS_MIN = 3
"""Number of members below which the group of a service never shrinks."""

STATES_KEPT = 4
"""Number of its latest states that a leader keeps, so that a slow follower can finish a fetch."""


@dataclass(slots=True, eq=False)
class ServiceGroup:
    """All that this node knows of one service with guardians, of which it is or was one."""

    raft: RaftNode
    sleep: GroupSleep
    pointer: GroupPointer | None = None
    """The service's definition and guardians, or None until its first rows have been stored."""
    committed: TurnResult = field(default_factory=TurnResult)
    """The newest state that this node knows to be committed. Others may know a newer one."""
    membership: MembershipChange = field(default_factory=MembershipChange)
    last_leader: NodeId | None = None
    """The latest other node that has sent an append."""
    proposed_blobs: deque[Cid] = field(default_factory=lambda: deque(maxlen=STATES_KEPT))
    fetching: dict[Cid, NodeId] = field(default_factory=dict)
    """The blobs that have been requested, each with the node that was asked first."""
    copy: CopyProgress = field(default_factory=CopyProgress)
    write_behind: WriteBehind = field(default_factory=WriteBehind)
    fetch_at: Instant | None = None
    """Time before which no failed fetch is retried, or None."""
    quiet_at: Instant | None = None
    """Time from which the leader of a stopped service no longer tells silent followers, or None."""
    full_until: Instant = 0
    """Time until which this node avoids the leadership, because it had no room for a state."""
    begins_at: Instant | None = None
    """Time from which the founder takes the first turn although the group has not formed."""
    is_sought: bool = False
    """Whether a search waits for this leader to hear a quorum after its sleep."""
    reported: tuple[object, ...] = ()
    """The facts about the group as they were when its last change was reported."""
    _with_id: OutcomeIndex = field(default_factory=partial(OutcomeIndex, WITH_ID))
    _without_id: OutcomeIndex = field(default_factory=partial(OutcomeIndex, WITHOUT_ID))

    @property
    def id(self) -> JobId:
        """The service's name with a tag, which differs each time that a service is started."""
        return self.raft.job

    @property
    def definition(self) -> ServiceDefinition:
        """The newest definition that this node knows to be committed."""
        assert self.pointer is not None
        return self.pointer.definition

    @property
    def is_guardian(self) -> bool:
        """Whether this node has the service's record. If not, it knows only whom to ask."""
        return bool(self.raft.rows)

    @property
    def is_active(self) -> bool:
        """Whether this node guards the service, and does not know it to have stopped."""
        return self.is_guardian and not self.is_stopped

    @property
    def leader(self) -> NodeId | None:
        """The node that probably leads the group, or None."""
        voice = self.raft.hard_state.voice
        return voice if self.raft.is_leader or voice != self.raft.me else None

    @property
    def guardians(self) -> tuple[NodeId, ...]:
        """The last known members of the group, leader first."""
        known = self.pointer.guardians if self.pointer else ()
        nodes = (node for node in known if self.is_guardian or node != self.raft.me)
        return tuple(sorted(nodes, key=lambda node: (node != self.leader, node)))

    @property
    def is_formed(self) -> bool:
        """Whether the service has had all of its guardians, or has taken a turn without them."""
        if not self.is_guardian or self.committed.turn:
            return True
        if self.raft.is_leader and not self.raft.is_membership_committed:
            return False
        state = self.raft.hard_state
        return len(state.members) >= self.definition.guardians and not state.absent

    @property
    def is_stopped(self) -> bool:
        """Whether the service's end is known here to be committed."""
        if self.is_guardian or self.pointer is None:
            return self.raft.is_job_ended
        return self.pointer.end is not None

    @property
    def is_stopping(self) -> bool:
        """Whether the service's end has been proposed, and perhaps committed."""
        return END_KEY in self.raft.pending_rows

    @property
    def reason(self) -> str:
        """The error code with which the service was cancelled, or "" if it was not."""
        if self.raft.is_job_ended:
            return str(read_reason(self.raft.rows[END_KEY]))
        return (self.pointer.end or "") if self.pointer else ""

    @property
    def is_led_here(self) -> bool:
        """Whether this node leads the running service, and has committed a state in its term."""
        return self.raft.has_committed_in_term and not self.is_stopped

    def has_quorum(self, now: Instant) -> bool:
        """Return whether a majority answers this leader, or this follower hears a leader."""
        return self.is_guardian and self.raft.hears_leader(now)

    def next_deadline(self) -> Instant | None:
        at = self.raft.next_deadline()
        if at is not None and self.quiet_at is not None and at >= self.quiet_at:
            at = None
        look_at = self.sleep.look_at(self.membership) if self.is_led_here else None
        return earliest(at, self.fetch_at, look_at, self.write_behind.due_at, self.sleep.remind_at)

    # --- the state ------------------------------------------------------------------------------

    @property
    def newest(self) -> ServiceState:
        """The newest value of the register that is stored or proposed. It may never commit."""
        return state_in(self.raft.pending_rows.get(REGISTER_KEY))

    @property
    def is_committing(self) -> bool:
        """Whether `newest` is not known to be committed."""
        return self.raft.pending_rows.get(REGISTER_KEY) != self.raft.register.committed

    @property
    def newest_definition(self) -> ServiceDefinition:
        """The definition that belongs to `newest`."""
        if self.newest.version == self.definition.version:
            return self.definition
        rows = self.raft.pending_rows
        return read_definition(rows.get(UPDATE_KEY, rows[DEFINITION_KEY]))

    def read_rows(self) -> list[Effect]:
        """Bring `committed` and `pointer` up to date, and return the write of a changed pointer."""
        raft = self.raft
        if not raft.rows:
            return []
        known = self.newest.prior if self.is_committing else self.newest.latest
        if known.turn >= self.committed.turn:
            self.committed = known
        pointer = self.pointer
        definition = pointer.definition if pointer else read_definition(raft.rows[DEFINITION_KEY])
        version = state_in(raft.register.committed).version
        if raft.register.committed and version != definition.version:
            stored = read_definition(raft.rows.get(UPDATE_KEY, raft.rows[DEFINITION_KEY]))
            definition = stored if stored.version == version else definition
        is_current = pointer and pointer.guardians == raft.hard_state.members
        if is_current and definition is self.definition:
            return []
        return self.point_to(GroupPointer(definition, raft.hard_state.members, self.committed))

    def point_to(self, pointer: GroupPointer) -> list[Effect]:
        """Replace the pointer, and return the effect that stores it."""
        self.pointer = pointer
        self.committed = pointer.last
        return [Persist(POINTER_ROW.prefix + self.id, msgpack.encode(self.pointer))]

    # --- outcomes -------------------------------------------------------------------------------

    @property
    def ids(self) -> tuple[int, Instant | None]:
        """The number of callers' ids that are stored, and the time of the oldest if it is known."""
        newest = self.newest
        if inline := [each for each in newest.outcomes or () if each.has_id]:
            return len(inline), inline[0].at or None
        count = newest.with_id.count
        oldest_at = WITH_ID.oldest_at(self.raft.pending_rows, count)
        return count - WITH_ID.first(count), oldest_at or None

    def forgotten_turn_of(self, has_id: bool) -> int:
        """Return the turn of the newest request with or without an id that was evicted, or -1."""
        newest = self.newest
        without_id = -1 if has_id else newest.without_id.forgotten_turn
        return max(newest.forgotten_turn, newest.with_id.forgotten_turn, without_id)

    def outcome(self, request: str) -> RequestOutcome | None:
        """Return the outcome of the request with an id, if it is known here to be committed."""
        return self.outcome_in(state_in(self.raft.register.committed), request)

    def outcome_in(self, state: ServiceState, request: str) -> RequestOutcome | None:
        """Return a request's outcome as of `newest` or an earlier value, or None if it has none."""
        digest = digest_of(request)
        if state.outcomes is not None:
            return next((each for each in state.outcomes if each.id_digest == digest), None)
        raft = self.raft
        rows = raft.pending_rows
        newest = self.newest
        history = (raft.hard_state.term, raft.hard_state.held.term, raft.is_leader)
        for window, index, count, known in (
            (WITH_ID, self._with_id, newest.with_id.count, state.with_id.count),
            (WITHOUT_ID, self._without_id, newest.without_id.count, state.without_id.count),
        ):
            number = index.find(digest, rows, count, history)
            if number is not None and number < known:
                return window.read(rows, count, number)
        return None

    # --- blobs ----------------------------------------------------------------------------------

    @property
    def row_states(self) -> dict[Cid, bytes]:
        """The states that this node has in its rows, whether or not it has their blobs."""
        return states_in(self.raft.rows)

    @property
    def has_state_blob(self) -> bool:
        """Whether a turn could read the newest state here."""
        state = self.newest.blob
        return state is None or state in self.raft.register.stored_blobs

    @property
    def missing_blobs(self) -> list[Cid]:
        """The blobs that this node would have to fetch for the next turn."""
        if not self.is_active:
            return []
        state = self.newest.blob
        is_here = self.has_state_blob or state in self.row_states
        needed = (*self.newest_definition.spec.cids, None if is_here else state)
        return [cid for cid in needed if cid and cid not in self.raft.register.stored_blobs]

    @property
    def held_blobs(self) -> list[Cid]:
        """The blobs that this node keeps, fetches or writes for the service."""
        register = self.raft.register
        cids = list(register.deferred.blobs) if register.deferred else []
        if not self.is_guardian:
            return cids
        kept = self._kept_states()
        if self.is_active:
            kept += (*self.definition.spec.cids, *self.newest_definition.spec.cids)
            kept += self.proposed_blobs if self.raft.is_leader else ()
        stored = (cid for cid in kept if cid in register.stored_blobs)
        return [*cids, *self.missing_blobs, *self.write_behind.begun, *stored]

    def _kept_states(self) -> list[Cid]:
        newest = self.newest
        kept = [newest.blob, self.committed.state, *newest.answer_states()]
        if self.is_active:
            kept.append(newest.prior.state)  # A restart forgets that `newest` is committed.
        return list(filter(None, kept))

    def awaited_blobs(self, new: Rows, named: list[Cid]) -> list[Cid]:
        """Return the blobs that some new rows name, without a state that will be in a row."""
        is_snapshot = DEFINITION_KEY in new
        rows = new if is_snapshot else {**self.raft.rows, **new}
        awaited = list(named)
        if (state := state_in(new.get(REGISTER_KEY)).blob) and state in states_in(rows):
            awaited.remove(state)  # A file of the program may have the same content.
        return awaited

    def write_states(self, now: Instant) -> list[Effect]:
        """Store the states in the rows as blobs: at once to lead or stop, or else in a pause."""
        raft = self.raft
        absent = [cid for cid in self._kept_states() if cid not in raft.register.stored_blobs]
        in_rows = self.row_states if absent else {}
        states = {cid: in_rows[cid] for cid in absent if cid in in_rows}
        is_urgent = raft.is_leader or self.is_stopped
        return self.write_behind.update(states, raft.pace, now, is_urgent=is_urgent)

    def fetch(self, tenant_of: TenantOf) -> list[Effect]:
        """Request the missing blobs from the leader, with the other guardians as fallbacks."""
        raft = self.raft
        sources = [node for node in self.guardians if node != raft.me]
        is_due = sources and self.fetch_at is None
        wanted = dict.fromkeys(self.missing_blobs, sources[0]) if is_due else {}
        if deferred := raft.register.deferred:
            wanted |= dict.fromkeys(raft.register.awaited, deferred.source)
        new = [(cid, node) for cid, node in wanted.items() if self.fetching.get(cid) != node]
        self.fetching = wanted
        kind = OwnerKind.GUARDED_SERVICE
        known = self.pointer.definition if new and self.pointer else None
        tenant = tenant_of(known.user, known.origin, *wanted.values()) if known else UNSET
        request = partial(BlobWanted, fallbacks=raft.others, owner=kind, tenant=tenant)
        return [request(cid, node, FETCH_NS) for cid, node in new]
