"""Quiescence of idle Raft groups, as in CockroachDB: two nodes share one heartbeat for all of them.

A leader offers quiescence in the heartbeat of a group whose follower is up to date. The follower
stops that group's election timer, and the leader stops its heartbeats to that follower. One
`NodeHeartbeat` then stands for all such groups. Only timers are affected, so Raft stays safe.

Each side numbers its session with the other. A new number says that the old promises are void: the
leader has restarted or has lost a group, or the follower has restarted, timed out or left a group.
The other side then resumes the timers of all groups, and Raft's ordinary rules decide the rest.
"""

from collections.abc import Callable
from dataclasses import dataclass, field

from msgspec.structs import replace

from meshd.base.timers import Timers
from meshd.base.waits import Pace
from meshd.scheduler.replication.gap_waits import RECHECK_NS, GapForecast, GapWaits
from meshd.scheduler.replication.leader import (
    LEADER_HEARTBEAT_NS,
    SUSPENDED,
    next_heartbeat,
    retry_delay_ns,
)
from meshd.scheduler.replication.raft import ELECTION_TIMEOUT_NS, RaftNode
from meshd.scheduler.replication.state import END_KEY, HardState, RaftOutput, TripTime
from protocols.guard import AppendReply, AppendRows, NodeHeartbeat, Session
from protocols.types import MILLISECOND, Duration, Instant, JobId, NodeId

RESUME_SPACING_NS = 2 * MILLISECOND
"""Interval at which a leader resumes groups, so that their messages do not come in one burst."""

SILENT_AFTER = 2
"""Number of unanswered appends after which a group retransmits only if the node itself answers."""


@dataclass(slots=True)
class _LeaderSession:
    """The groups that this node leads, and whose timers for one follower are suspended."""

    number: Session
    heard_at: Instant
    follower_number: Session | None = None
    unanswered: int = 0
    offered: dict[JobId, HardState] = field(default_factory=dict)
    """The groups in which the follower may be quiescent, each with the state of the last offer."""
    quiescent: dict[JobId, RaftNode] = field(default_factory=dict)
    silent: dict[JobId, tuple[RaftNode, Instant]] = field(default_factory=dict)
    """The groups that get no answer, each with the time at which it would have retransmitted."""


@dataclass(slots=True)
class _FollowerSession:
    """The groups in which this node follows one leader without an election timer."""

    number: Session
    leader_number: Session
    silent_since: Instant
    """The time from which the election timeout counts."""
    quiescent: dict[JobId, RaftNode] = field(default_factory=dict)


class LeaderQuiescence:
    """Sends one heartbeat to each follower in place of those of the idle groups that it is in.

    Args:
        is_eligible: Returns whether this node may quiesce groups towards another at a given time.
        on_resumed: Is called with each group whose timer runs again, and the time.
    """

    def __init__(
        self,
        trip_ns: TripTime,
        gaps: GapForecast,
        pace: Pace,
        is_eligible: Callable[[NodeId, Instant], bool],
        on_resumed: Callable[[JobId, Instant], None],
    ) -> None:
        self._trip_ns = trip_ns
        self._gaps = GapWaits(gaps)
        self._pace = pace
        self._is_eligible = is_eligible
        self._on_resumed = on_resumed
        self._sessions: dict[NodeId, _LeaderSession] = {}
        self._last_number = 0
        self.timers = Timers[NodeId]()

    def offer(self, raft: RaftNode, node: NodeId, append: AppendRows, now: Instant) -> AppendRows:
        """Return an append with an offer of quiescence, if its receiver needs nothing more."""
        if append.rows or not is_up_to_date(raft, node) or not self._is_eligible(node, now):
            return append
        session = self._session(node, now)
        session.offered[raft.job] = raft.hard_state
        return replace(append, session=session.number)

    def on_append_reply(
        self, raft: RaftNode, node: NodeId, reply: AppendReply, now: Instant
    ) -> None:
        """Suspend a group's heartbeats to a follower if its reply accepts the latest offer."""
        self.review(raft, now)
        session = self._sessions.get(node)
        if session is None or reply.session is None or raft.job not in session.offered:
            return
        self._on_heard(node, reply.session, now)
        if session.offered[raft.job] == raft.hard_state and is_up_to_date(raft, node):
            progress = raft.followers[node]
            progress.next_send_at = progress.heard_at = SUSPENDED
            self._start_heartbeats(node, session, now)
            session.quiescent[raft.job] = raft

    def _on_heard(self, node: NodeId, number: Session, now: Instant) -> None:
        """Record that a follower is alive, and resume the groups that it may have forgotten."""
        session = self._sessions[node]
        self._gaps.on_heard(node)
        session.heard_at = now
        session.unanswered = 0
        if number != session.follower_number:
            session.follower_number = number
            self._resume_quiescent(node, session, now)
        self._resume_silent(node, session, now)

    def on_heartbeat_reply(self, node: NodeId, number: Session, now: Instant) -> None:
        if node in self._sessions:
            self._on_heard(node, number, now)
            self.timers.set(node, next_heartbeat(self._pace, now))

    def review(self, raft: RaftNode, now: Instant) -> None:
        """Bring the sessions up to date after a call that may have changed a group."""
        job = raft.job
        for node, session in self._sessions.items():
            progress = raft.followers.get(node)
            if progress is None:
                session.quiescent.pop(job, None)
                session.silent.pop(job, None)
                if job in session.offered:  # The follower would wait for this leader for ever.
                    self._renew(node, session, now)
                continue
            if job in session.quiescent and session.offered[job] != raft.hard_state:
                progress.next_send_at = min(progress.next_send_at, next_heartbeat(self._pace, now))
            if progress.next_send_at != SUSPENDED:
                session.silent.pop(job, None)
                if session.quiescent.pop(job, None) and progress.heard_at == SUSPENDED:
                    progress.heard_at = self._silent_since(node, session, now)
        for node, progress in raft.followers.items():
            if progress.next_send_at == SUSPENDED or progress.is_retry_owed:
                continue
            is_silent = progress.unanswered >= SILENT_AFTER
            if is_silent and raft.gaps.excused_until(node) <= now and self._is_eligible(node, now):
                session = self._session(node, now)
                self._start_heartbeats(node, session, now)
                session.silent[job] = (raft, progress.next_send_at)
                progress.next_send_at = SUSPENDED

    def forget(self, job: JobId) -> None:
        """Drop a group that has ended or lapsed."""
        for session in self._sessions.values():
            for table in (session.offered, session.quiescent, session.silent):
                table.pop(job, None)

    def wake(self, now: Instant) -> list[tuple[NodeId, NodeHeartbeat]]:
        """Return the heartbeats that are due, and resume the groups of silent followers."""
        heartbeats = []
        for node in self.timers.pop_due(now):
            session = self._sessions[node]
            trip_ns = self._trip_ns(node, now)
            patience_ns = self._pace.stretch(ELECTION_TIMEOUT_NS) + 2 * trip_ns
            is_silent = now - self._silent_since(node, session, now) > patience_ns
            is_eligible = self._is_eligible(node, now)
            if is_silent or not is_eligible:
                self._resume_quiescent(node, session, now)
            if not is_eligible:  # After a rollback, the node would never answer this heartbeat.
                self._resume_silent(node, session, now)
            if not (session.quiescent or session.silent):
                if not session.offered:
                    del self._sessions[node]
            elif self._gaps.try_send(node, now):
                heartbeats.append((node, NodeHeartbeat(session.number)))
                session.unanswered += 1
                self.timers.set(node, now + retry_delay_ns(self._pace, trip_ns, session.unanswered))
                if self._gaps.excused_until(node) > now:  # Each group must learn of the gap.
                    self._resume_silent(node, session, now)
            else:
                self.timers.set(node, min(self._gaps.excused_until(node), now + RECHECK_NS))
        return heartbeats

    def _session(self, node: NodeId, now: Instant) -> _LeaderSession:
        if node not in self._sessions:
            self._last_number = max(self._last_number + 1, now)
            self._sessions[node] = _LeaderSession(self._last_number, now)
        return self._sessions[node]

    def _start_heartbeats(self, node: NodeId, session: _LeaderSession, now: Instant) -> None:
        if node not in self.timers:
            session.unanswered = 0
            self.timers.set(node, next_heartbeat(self._pace, now))

    def _silent_since(self, node: NodeId, session: _LeaderSession, now: Instant) -> Instant:
        return min(now, max(session.heard_at, self._gaps.excused_until(node)))

    def _renew(self, node: NodeId, session: _LeaderSession, now: Instant) -> None:
        """Withdraw all offers to a follower, by beginning a new session."""
        self._resume_quiescent(node, session, now)
        session.offered = {}
        self._last_number += 1
        session.number = self._last_number

    def _resume_quiescent(self, node: NodeId, session: _LeaderSession, now: Instant) -> None:
        silent_since = self._silent_since(node, session, now)
        for position, raft in enumerate(session.quiescent.values(), 1):
            delay_ns = position * self._pace.stretch(RESUME_SPACING_NS)
            raft.followers[node].heard_at = silent_since + delay_ns
            raft.followers[node].next_send_at = now + delay_ns
            self._on_resumed(raft.job, now)
        session.quiescent = {}

    def _resume_silent(self, node: NodeId, session: _LeaderSession, now: Instant) -> None:
        for position, (raft, retry_at) in enumerate(session.silent.values(), 1):
            at = max(retry_at, now + position * self._pace.stretch(RESUME_SPACING_NS))
            raft.followers[node].next_send_at = at
            raft.followers[node].is_retry_owed = True
            self._on_resumed(raft.job, now)
        session.silent = {}


class FollowerQuiescence:
    """Runs one election timer for each leader in place of those of its quiescent groups.

    Args:
        on_resumed: Is called with each group whose election timer runs again, and the time.
    """

    def __init__(
        self,
        trip_ns: TripTime,
        gaps: GapForecast,
        pace: Pace,
        on_resumed: Callable[[JobId, Instant], None],
    ) -> None:
        self._trip_ns = trip_ns
        self._gaps = GapWaits(gaps)
        self._pace = pace
        self._on_resumed = on_resumed
        self._sessions: dict[NodeId, _FollowerSession] = {}
        self._last_number = 0
        self.timers = Timers[NodeId]()

    def on_append(
        self, raft: RaftNode, leader: NodeId, append: AppendRows, output: RaftOutput, now: Instant
    ) -> None:
        """Accept the offer in an append that `raft` has handled, by marking its reply."""
        is_current = raft.hard_state.held == (append.term, append.version)
        if append.session is None or not is_current or not can_wait_for(raft, leader):
            return
        number = self.on_heartbeat(leader, append.session, now)
        self._sessions[leader].quiescent[raft.job] = raft
        raft.election_at = SUSPENDED
        output.messages = [
            (node, replace(sent, session=number) if isinstance(sent, AppendReply) else sent)
            for node, sent in output.messages
        ]

    def on_heartbeat(self, leader: NodeId, leader_number: Session, now: Instant) -> Session:
        """Restart the election timer for a leader, and return the number of this node's session."""
        session = self._sessions.get(leader)
        if session is not None and session.leader_number != leader_number:
            # The leader is alive, and resumes its groups one after the other.
            session.silent_since += len(session.quiescent) * self._pace.stretch(RESUME_SPACING_NS)
            self._resume(self._sessions.pop(leader), list(session.quiescent), now)
        if leader not in self._sessions:
            self._sessions[leader] = _FollowerSession(self._new_number(now), leader_number, now)
        session = self._sessions[leader]
        session.silent_since = now
        self.timers.set(leader, now + self._timeout_ns(leader, now))
        return session.number

    def review(self, raft: RaftNode, now: Instant) -> None:
        """Bring the sessions up to date after a call that may have changed a group."""
        for leader, session in self._sessions.items():
            if raft.job not in session.quiescent:
                continue
            if raft.hard_state.voice != leader:  # The deposed leader may hear of it from no other.
                del session.quiescent[raft.job]
                session.number = self._new_number(now)
            elif raft.election_at != SUSPENDED:
                del session.quiescent[raft.job]
            elif not can_wait_for(raft, leader):
                self._resume(session, [raft.job], now)
                session.number = self._new_number(now)

    def forget(self, job: JobId) -> None:
        """Drop a group that has ended or lapsed."""
        for session in self._sessions.values():
            session.quiescent.pop(job, None)

    def wake(self, now: Instant) -> None:
        """Resume the election timers of the groups whose leader is silent without a planned gap."""
        for leader in self.timers.pop_due(now):
            session = self._sessions[leader]
            groups = session.quiescent
            window_ns = self._pace.stretch(ELECTION_TIMEOUT_NS)
            gap_end = self._gaps.recent_gap_end(leader, window_ns, now) if groups else 0
            timeout_ns = self._timeout_ns(leader, now)
            if not gap_end or gap_end + timeout_ns <= now:
                self._resume(self._sessions.pop(leader), list(groups), now)
                continue
            urgent = [job for job, raft in groups.items() if raft.hard_state.ends_at <= gap_end]
            if urgent:
                self._resume(session, urgent, now)
                session.number = self._new_number(now)
            look_at = min(gap_end + timeout_ns, now + RECHECK_NS)
            session.silent_since = look_at - timeout_ns
            self.timers.set(leader, look_at)

    def _new_number(self, now: Instant) -> Session:
        self._last_number = max(self._last_number + 1, now)
        return self._last_number

    def _timeout_ns(self, leader: NodeId, now: Instant) -> Duration:
        trip_ns = self._trip_ns(leader, now + self._pace.stretch(LEADER_HEARTBEAT_NS))
        return self._pace.stretch(ELECTION_TIMEOUT_NS) + trip_ns

    def _resume(self, session: _FollowerSession, jobs: list[JobId], now: Instant) -> None:
        for job in jobs:
            raft = session.quiescent.pop(job)
            if raft.election_at == SUSPENDED:
                raft.election_at = max(now, session.silent_since + raft.election_timeout_ns(now))
            self._on_resumed(job, now)


def is_up_to_date(raft: RaftNode, node: NodeId) -> bool:
    """Return whether a leader has nothing left to tell a voting follower of a running job."""
    progress = raft.followers.get(node)
    state = raft.hard_state
    if progress is None or END_KEY in raft.rows or node not in state.members or state.before:
        return False
    return raft.is_committed and progress.holds(state.held) and progress.has_blobs


def can_wait_for(raft: RaftNode, leader: NodeId) -> bool:
    """Return whether a member follows `leader`, and needs its timer only to replace that node."""
    state = raft.hard_state
    is_follower = state.voice == leader and state.term == state.held.term and not raft.is_leader
    return is_follower and raft.me in state.members and raft.is_committed
