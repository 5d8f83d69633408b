"""Raft consensus for the record of one job: write-once rows, and a replaceable `register`.

`RaftNode` is one member of the group. It follows Raft (Ongaro and Ousterhout 2014), but replicates
a single versioned state instead of a log. Each state is numbered (term, version) and replaces the
previous one, and a follower is sent only the rows that have changed. A state is committed once a
quorum (a majority of the members) has it on disk.

- Elections use PreVote, so a node that rejoins after a partition cannot depose a healthy leader.
- A new leader first writes a state in its own term. The rows that it inherited are committed only
  together with that state (section 5.4.2 of the paper).
- Membership changes use joint consensus (section 6). A new node is a non-voting learner until it
  has all of the job's rows and blobs.
- A gap that the contact plan predicts causes no election and no retransmission (`gap_waits`).
- A member needs no rows to vote, but it must know the newest state that it ever acknowledged.
- A node without a record neither votes nor counts until a leader has admitted it (`admission`).

The code is sans-I/O. Methods take the current time and return a `RaftOutput`, whose rows the caller
must persist before it sends the messages. `reconfiguration` decides which nodes should be members.
"""

from collections.abc import Container, Mapping

import msgspec
from msgspec.structs import replace

from meshd.scheduler.replication.admission import GuardianAdmission, is_forming
from meshd.scheduler.replication.config import RaftConfig
from meshd.scheduler.replication.gap_waits import RECHECK_NS, GapWaits
from meshd.scheduler.replication.leader import (
    LEADER_HEARTBEAT_NS,
    FollowerProgress,
    LeaderState,
    split_append,
)
from meshd.scheduler.replication.register import REGISTER_KEY, Register, is_replaceable
from meshd.scheduler.replication.state import (
    END_KEY,
    NO_STATE,
    Candidacy,
    HardState,
    PartialState,
    RaftOutput,
    StateVersion,
)
from protocols.appended import shortened
from protocols.guard import (
    TERM_MAX,
    AppendReply,
    AppendRows,
    MemberRemoved,
    RaftMessage,
    RequestVote,
    VoteReply,
)
from protocols.types import MILLISECOND, SECOND, Duration, Instant, JobId, NodeId

ELECTION_TIMEOUT_NS = 6 * SECOND
"""Time without a heartbeat, on top of the predicted delay, before a follower starts an election."""

STAGGER_NS = 700 * MILLISECOND
"""Extra election timeout for each position of a member in the sorted list of voters.

Staggered timeouts make split votes rare, as randomised timeouts do in standard Raft.
"""

LEARNER_NS = 30 * SECOND
"""Time after its election timeout at which a learner that hears from no leader deletes the job."""

HEAD_KEY = ""
"""The reserved row key under which the `HardState` is persisted alongside the job's rows."""


class RaftNode:
    """One voting member or learner of the Raft group that replicates a job's record."""

    def __init__(self, me: NodeId, job: JobId, config: RaftConfig) -> None:
        self.me = me
        self.job = job
        self.config = config
        self.pace = config.pace
        self._trip_ns = config.trip_ns
        self.hard_state = HardState()
        self.rows: dict[str, bytes] = {}
        self.register = Register(config.stored_blobs)
        self.has_blobs = False
        """Whether this node stores all of the job's files. Without them it cannot be elected."""
        self.admission = GuardianAdmission(me, config)
        self._is_stored_as_forming = False
        """Whether a restart would make this node believe that its group is still forming."""
        self.gaps = GapWaits(config.gaps)
        self._partial = PartialState()
        self.election_at: Instant = 0
        """Time at which the election timeout expires, unless the leader is heard from first."""
        self._candidacy: Candidacy | None = None
        self._newest_term = 0
        """The highest term reported in any vote reply."""
        self._leader: LeaderState | None = None
        """The leader's state, or None on a follower. Only a leader uses the fields below."""
        self._pending: dict[str, bytes] = {}
        """Proposed rows that are batched into the next state while the current one commits."""
        self._next_members: tuple[NodeId, ...] = ()
        """The requested new membership, or an empty tuple if no change is pending."""
        self._learners: tuple[NodeId, ...] = ()
        self._removed: tuple[NodeId, ...] = ()
        """Former members, which are notified of their removal once the current state commits."""

    # --- queries --------------------------------------------------------------------------------

    @property
    def is_leader(self) -> bool:
        return self._leader is not None

    @property
    def is_candidate(self) -> bool:
        return self._candidacy is not None

    @property
    def candidacy(self) -> Candidacy | None:
        """The latest round of the election in which this node is a candidate, or None."""
        return self._candidacy

    @property
    def is_committed(self) -> bool:
        """Whether this node knows that a quorum has stored the state that it holds."""
        return self.hard_state.settled == self.hard_state.held.version > 0

    @property
    def is_job_ended(self) -> bool:
        """Whether the row that ends the job is committed, which makes the record final."""
        return END_KEY in self.rows and self.is_committed

    @property
    def has_committed_in_term(self) -> bool:
        """Whether this node is the leader and has committed at least one state in its term."""
        return self._leader is not None and self.hard_state.settled >= self._leader.first

    @property
    def is_membership_committed(self) -> bool:
        """Whether this node is the leader and has committed the current membership.

        It is False during joint consensus.
        """
        formed = self._leader is not None and self.hard_state.settled >= self._leader.formed
        return formed and self.has_committed_in_term and not self.hard_state.before

    @property
    def do_all_have_blobs(self) -> bool:
        """Whether every follower has reported to this leader that it stores the job's files."""
        return all(progress.has_blobs for progress in self.followers.values())

    @property
    def absent(self) -> set[NodeId]:
        """The members that are not known to hold the job, or are known to have lost it."""
        lost = (node for node, progress in self.followers.items() if progress.admit_at)
        return {*(self.hard_state.absent or ()), *lost}

    @property
    def others(self) -> tuple[NodeId, ...]:
        """All voting members and learners except this node."""
        nodes = dict.fromkeys((*self.hard_state.voters, *self._learners))
        return tuple(node for node in nodes if node != self.me)

    @property
    def pending_rows(self) -> Mapping[str, bytes]:
        """The stored rows together with the proposed rows that wait for the next state."""
        return self.rows | self._pending if self._pending else self.rows

    def committed_rows(self, known: Container[str]) -> dict[str, bytes]:
        """Return the leader's committed write-once rows whose keys are not in `known`."""
        assert self._leader is not None
        changed = self._leader.changed
        settled = self.hard_state.settled
        fresh = (key for key in self.rows if key not in known and changed.get(key, 1) <= settled)
        return {key: self.rows[key] for key in fresh if not is_replaceable(key)}

    def caught_up_learners(self, now: Instant) -> tuple[NodeId, ...]:
        """Return the responsive learners that are admitted and have the job's rows and blobs.

        A sole member does not wait for the admission, which travels with the promotion.
        """
        if not self._learners or not any(
            progress.has_blobs for progress in self.followers.values()
        ):
            return ()  # Skip the more expensive check of which learners are responsive.
        is_alone = self.hard_state.voters == (self.me,)
        ready = (node for node in self._responsive_learners(now) if self.followers[node].has_blobs)
        return tuple(node for node in ready if is_alone or not self.followers[node].is_provisional)

    def active_learners(self, now: Instant, catch_up_ns: Duration) -> tuple[NodeId, ...]:
        """Return the responsive learners that are caught up, copying or within `catch_up_ns`."""
        return tuple(
            node
            for node in self._responsive_learners(now)
            if (self.followers[node].has_blobs or self.followers[node].is_copying)
            or now - self.followers[node].since <= self.pace.stretch(catch_up_ns)
        )

    def unresponsive(self, now: Instant, patience_ns: Duration) -> tuple[NodeId, ...]:
        """Return the followers silent for longer than `patience_ns` plus the predicted RTT."""
        silent = []
        for node, progress in self.followers.items():
            allowed_ns = self.pace.stretch(patience_ns) + progress.extra_ns
            silent_ns = now - max(progress.heard_at, self.gaps.excused_until(node))
            overdue_ns = silent_ns - allowed_ns - 2 * self._trip_ns(node, now)
            if overdue_ns > 0 and overdue_ns > self.gaps.grace_ns(node, now):
                silent.append(node)
        return tuple(silent)

    def next_deadline(self) -> Instant | None:
        """Return the time at which `wake` must next be called, or None if no timer is running."""
        if self._leader is not None:
            followers = self._followers_to_tell.values()
            return min((progress.next_send_at for progress in followers), default=None)
        if self.is_job_ended or not (self.rows or self._partial.parts):
            return None
        if self.me not in self.hard_state.voters:
            return self.election_at + self.pace.stretch(LEARNER_NS)
        return self.election_at

    # --- commands from the local node -----------------------------------------------------------

    def bootstrap(
        self,
        rows: dict[str, bytes],
        ends_at: Instant,
        now: Instant,
        others: tuple[NodeId, ...] = (),
    ) -> RaftOutput:
        """Create the Raft group of a new job, with this node as the leader of term 1.

        Args:
            rows: The initial rows of the record.
            ends_at: The job's deadline.
            others: Nodes that are voting members from the start, without being learners first.
        """
        output = RaftOutput()
        self.hard_state = HardState(
            term=1,
            voice=self.me,
            held=StateVersion(1, 0),
            members=(self.me, *others),
            ends_at=ends_at,
            absent=others or None,
        )
        self.has_blobs = True
        self._leader = LeaderState(self.pace)
        self._pending = dict(rows)
        self._advance(output, now)
        return output

    def restore(self, hard_state: HardState, rows: dict[str, bytes], now: Instant) -> None:
        """Load the persisted record after a restart.

        A node that was the leader resumes its term without an election. This is safe because it
        persisted each of its states before sending it.
        """
        self.hard_state = hard_state
        self._is_stored_as_forming = is_forming(hard_state)
        self.rows = rows
        self._note_commit(hard_state.settled)
        self.election_at = now + self.election_timeout_ns(now)
        if hard_state.voice == self.me and hard_state.held.term == hard_state.term:
            version = hard_state.held.version
            self._leader = LeaderState(self.pace, version, changed=dict.fromkeys(rows, version))
            self._leader.set_followers(self.others, now)

    def resign_after_restart(self, now: Instant) -> None:
        """Make a restored leader stand for election at once, instead of resuming its term.

        The leader of a forming group stays, because too few of its members could vote.
        """
        if self.hard_state.voice == self.me and not is_forming(self.hard_state):
            self._follow(None, self.hard_state.term, now)
            self.election_at = now

    def vouch(self, ends_at: Instant) -> None:
        """Let a member without any record vote. The caller has proved that it never had one."""
        if self.hard_state.acknowledged is None:
            state = self.hard_state
            self.hard_state = replace(state, dropped=NO_STATE, ends_at=ends_at, is_provisional=None)

    def propose(self, rows: dict[str, bytes], now: Instant) -> RaftOutput:
        """Propose rows for commitment. Only the leader may call this.

        Rows that are proposed while a state is being committed are batched into the next state.
        A key that is already stored or proposed keeps its first value, except that a row of the
        register takes the last. This node must have the blobs that the rows name.
        """
        output = RaftOutput()
        new = {key: value for key, value in rows.items() if key not in self.rows}
        replaced = {key: value for key, value in rows.items() if is_replaceable(key)}
        if self._leader and END_KEY in new.keys() - self._pending.keys() and not self.has_blobs:
            self._leader.forget_replies(now)  # They may be older than a rollback: see `_advance`.
        self._pending = new | self._pending | replaced
        self._advance(output, now)
        return output

    def set_learners(self, nodes: tuple[NodeId, ...], now: Instant) -> RaftOutput:
        """Make `nodes` the non-voting learners, and start replicating the record to them.

        Current learners that are not in `nodes` are dismissed. On a follower this does nothing.
        """
        output = RaftOutput()
        if self._leader is not None and nodes != self._learners:
            self._dismiss(output, tuple(node for node in self._learners if node not in nodes))
            self._learners = nodes
            self._leader.set_followers(self.others, now)
            self._send_due(output, now)
        return output

    def change_members(self, members: tuple[NodeId, ...], now: Instant) -> RaftOutput:
        """Start changing the voting membership to `members`, which must include this leader."""
        assert self.me in members
        output = RaftOutput()
        self._next_members = members if members != self.hard_state.members else ()
        self._advance(output, now)
        return output

    # --- messages and timers --------------------------------------------------------------------

    def on_message(self, source: NodeId, message: RaftMessage, now: Instant) -> RaftOutput:
        """Handle a Raft message from another node, and return what to persist and send."""
        output = RaftOutput()
        self.gaps.on_heard(source)
        match message:
            case AppendRows():
                self._on_append(source, message, output, now)
            case AppendReply():
                self._on_append_reply(source, message, output, now)
            case RequestVote():
                self.gaps.on_vote_request(source, message.term)
                self._on_vote_request(source, message, output, now)
            case VoteReply():
                self._on_vote(source, message, output, now)
            case MemberRemoved(term=term, version=version):
                if self._leader is None and StateVersion(term, version) >= self.hard_state.held:
                    self._candidacy = None
                    self._forget(output)
        return output

    def on_blobs_ready(self) -> RaftOutput:
        """Record that this node now stores all of the job's files, and notify the leader."""
        output = RaftOutput()
        leader = self.hard_state.voice
        if not self.has_blobs and leader is not None and leader != self.me:
            self.has_blobs = True
            self._persist(output)  # The state that the reply acknowledges may not be on disk yet.
            output.messages.append((leader, self._append_reply()))
        self.has_blobs = True
        return output

    def on_blobs_lost(self) -> None:
        """Record that this node lacks one of the job's files, and so cannot be elected."""
        self.has_blobs = False

    def wake(self, now: Instant) -> RaftOutput:
        """Handle an expired timer.

        A leader sends the appends and heartbeats that are due, a voting follower starts an
        election, and an abandoned learner deletes its copy. A gap does not restart `LEARNER_NS`.
        """
        output = RaftOutput()
        due = self.next_deadline()
        if due is None or due > now:
            return output
        if successor := self._successor(now):
            if self.config.hands_over:
                self._send_due(output, now, successor)
            self._follow(None, self.hard_state.term, now)
            self._persist(output)
        elif self._leader is not None:
            if self._is_stored_as_forming and not is_forming(self.hard_state):
                self._persist(output)
            self._send_due(output, now)
        elif (excused_until := self._leader_excused_until(now)) > now:
            self.election_at += min(excused_until, now + RECHECK_NS) - due
        elif self.me not in self.hard_state.voters:
            self._forget(output)
        else:
            self._start_election(output, now)
        return output

    def _successor(self, now: Instant) -> NodeId | None:
        """Return a voter that stays and is ready to be elected, if this leader is retiring."""
        is_retiring = self.config.is_retiring
        if self._leader is None or not is_retiring(self.me, now) or self.is_job_ended:
            return None
        current = {*self._leader.holders(self.hard_state.held)} & {*self.hard_state.members}
        ready = (n for n in current if self.followers[n].has_blobs and not is_retiring(n, now))
        return min(ready, default=None)

    # --- the leader -----------------------------------------------------------------------------

    @property
    def followers(self) -> dict[NodeId, FollowerProgress]:
        """The progress of each follower and learner. It is empty unless this node leads."""
        return self._leader.followers if self._leader else {}

    @property
    def _followers_to_tell(self) -> dict[NodeId, FollowerProgress]:
        """The followers that need appends or heartbeats: all but those that know the job's end."""
        if self._leader is None or not self.is_job_ended:
            return self.followers
        return self._leader.uninformed(self.hard_state)

    def _responsive_learners(self, now: Instant) -> list[NodeId]:
        """Return the learners that have answered the latest heartbeat in time."""
        silent = self.unresponsive(now, LEADER_HEARTBEAT_NS + SECOND) if self._learners else ()
        return [node for node in self._learners if node in self.followers and node not in silent]

    def _advance(self, output: RaftOutput, now: Instant) -> None:
        """Write the pending rows or membership change as a new state, if the last is committed.

        This loops because a group with a single member commits each state immediately.
        """
        while self._leader is not None and (self.is_committed or self.hard_state.held.version == 0):
            self._dismiss(output, self._removed)
            self._removed = ()
            state = self.hard_state
            changes = self._pending or self._next_members or state.before
            is_awaited = self.admission.needs_newer_state(self.followers, state)
            if END_KEY in self.rows or not (changes or is_awaited):
                return
            has_quorum = state.is_majority({self.me, *self._leader.holders(state.held)})
            if END_KEY in self._pending and not (self.has_blobs or has_quorum or is_awaited):
                return  # Missing files suggest a rollback, so followers may hold another end.
            self._change_members()
            rows = self._pending
            self._pending = {}
            self._write(rows, output, now)

    def _change_members(self) -> None:
        """Take the next step of joint consensus: first old and new members, then only the new.

        A group whose only member is this leader skips the joint step, because no other node could
        act on the old configuration.
        """
        assert self._leader is not None
        state = self.hard_state
        if state.before or self._next_members:
            self._leader.formed = state.held.version + 1
        if state.before:
            self._removed = tuple(node for node in state.before if node not in state.members)
            self.hard_state = replace(state, before=())
        elif self._next_members:
            self._learners = tuple(n for n in self._learners if n not in self._next_members)
            before = () if state.members == (self.me,) else state.members
            self.hard_state = replace(state, before=before, members=self._next_members)
            for node, progress in self.followers.items():
                if progress.is_provisional:
                    self.hard_state = self.hard_state.with_absent(node, True)
            self._next_members = ()

    def _write(self, rows: dict[str, bytes], output: RaftOutput, now: Instant) -> None:
        """Create the next state by adding `rows`, persist it and send it to the followers."""
        assert self._leader is not None
        version = self.hard_state.held.version + 1
        self.hard_state = replace(self.hard_state, held=StateVersion(self.hard_state.term, version))
        self.rows |= rows
        self._leader.on_written(rows, version)
        self._leader.set_followers(self.others, now)
        self._leader.send_soon(now)
        self._commit()
        output.rows |= rows
        self._persist(output)
        self._send_due(output, now)

    def _commit(self) -> bool:
        """Commit the current state if a quorum has it, and return whether this call did so."""
        assert self._leader is not None
        state = self.hard_state
        if self.is_committed or not state.is_majority({self.me, *self._leader.holders(state.held)}):
            return False
        self.hard_state = replace(state, settled=state.held.version)
        self._note_commit(state.held.version)
        return True

    def _note_commit(self, settled: int) -> None:
        """Take the stored register as committed if `settled`, a version of its term, covers it."""
        if settled >= self.hard_state.held.version:
            self.register.committed = self.rows.get(REGISTER_KEY)

    def _send_due(self, output: RaftOutput, now: Instant, successor: NodeId | None = None) -> None:
        """Send missing rows or a heartbeat to each follower that is due, or to all if resigning."""
        assert self._leader is not None
        for node, progress in self._followers_to_tell.items():
            if progress.next_send_at > now and successor is None:
                continue
            if self.gaps.try_send(node, now):
                parts = self._leader.append_messages(self.job, node, self.hard_state, self.rows)
                admits = self.admission.quote(node, progress)
                output.messages += [
                    (node, replace(part, admits=admits, successor=successor)) for part in parts
                ]
                self._leader.on_sent(node, now, self._trip_ns(node, now), len(parts))
            else:
                progress.next_send_at = min(self.gaps.excused_until(node), now + RECHECK_NS)

    def _on_append_reply(
        self, source: NodeId, reply: AppendReply, output: RaftOutput, now: Instant
    ) -> None:
        # A leader restored from an old disk image is behind its followers and must step down.
        is_outdated = (
            self._leader is not None
            and (reply.held_term, reply.held_version) > self.hard_state.held
        )
        if reply.term > self.hard_state.term or is_outdated:
            self._follow(None, reply.term, now)
            self._persist(output)
        if self._leader is None or source not in self._leader.followers:
            return
        self._leader.on_reply(source, reply, self.hard_state, now)
        followers = self._leader.followers
        self.admission.on_reply(source, followers[source], reply, self.hard_state)
        if reply.held_version and reply.applicant is None and (reply.whole or END_KEY in self.rows):
            self.hard_state = self.hard_state.with_absent(source, False)
        if self._commit():
            if END_KEY in self.rows:
                self._persist(output)
                self._leader.send_soon(now)
            self._advance(output, now)
        elif followers[source].admit_at:
            self._advance(output, now)
            if self.admission.needs_roll_call(self.followers, self.hard_state):
                self._write({}, output, now)
        elif END_KEY in self._pending:
            self._advance(output, now)
        self.hard_state = self.admission.admit(followers, self.hard_state, self.is_job_ended, now)
        self._send_due(output, now)

    def _dismiss(self, output: RaftOutput, nodes: tuple[NodeId, ...]) -> None:
        removed = MemberRemoved(self.job, *self.hard_state.held)
        output.messages += [(node, removed) for node in nodes if node not in self.hard_state.voters]

    # --- a follower -----------------------------------------------------------------------------

    def _on_append(
        self, source: NodeId, append: AppendRows, output: RaftOutput, now: Instant
    ) -> None:
        state = self.hard_state
        if append.term < state.term:  # The sender is a deposed leader.
            output.messages += self._report_end(source, append.term) or [
                (source, self._append_reply())
            ]
            return
        if append.term > state.term or state.voice != source:
            if self._leader is not None and append.term == state.term:
                return
            self._follow(source, append.term, now)
            self._persist(output)
        if not self.register.is_starved:
            self._candidacy = None
            self.election_at = now + self.election_timeout_ns(now)
        lacks_base = self._store(source, append, output)
        state = self.hard_state
        if state.is_provisional and (
            self.is_job_ended or self.admission.is_admitted_by(append, state)
        ):
            self.hard_state = replace(state, is_provisional=None)
            self._persist(output)
        if not (output.refused or self.register.is_starved):  # A silent follower gets replaced.
            output.messages.append((source, self._append_reply(lacks_base)))
        if append.successor is not None:
            self._follow(None, append.term, now)
            if append.successor == self.me:
                self.election_at = now

    def _store(self, source: NodeId, append: AppendRows, output: RaftOutput) -> bool:
        """Store the state in an append once it is complete and valid, and its blobs are here.

        Returns:
            True if the append is a delta against a version that this node lacks, so that the leader
                must send a full snapshot.
        """
        state = self.hard_state
        version = StateVersion(append.term, append.version)
        if version == state.held and append.absent != state.absent:
            self.hard_state = state = replace(state, absent=append.absent)
        if version == state.held and append.settled > state.settled:
            self.hard_state = replace(state, settled=append.settled)
            if self.is_job_ended:
                self._persist(output)
        if append.term == state.held.term:
            self._note_commit(append.settled)
        if version <= state.held or append.base > append.version:  # The latter is a probe.
            return False
        if not state.has_base_of(append):
            return True
        identity = (append.term, append.version, append.base)
        rows = self._partial.add(identity, append.part, append.parts, append.rows)
        if rows is not None:
            held = self.rows if append.base else {}
            output.refused = self.config.check(held, rows)
        if output.refused:
            return False
        if rows is None or self.register.defer(source, append, rows, self.config.blobs_in(rows)):
            ends_at = max(state.ends_at, append.ends_at)  # Wait for the rest until the deadline.
            self.hard_state = replace(self.hard_state, ends_at=ends_at)
            return False
        had_ended = self.is_job_ended  # A later leader may not know yet that the end is committed.
        if not append.base:
            output.rows |= dict.fromkeys(key for key in self.rows if key not in rows)
            self.rows = {}
        self.rows |= rows
        output.rows |= rows
        settled = append.version if had_ended and END_KEY in self.rows else append.settled
        self.hard_state = state.after_storing(append, settled)
        self._note_commit(settled)
        self._persist(output)
        return False

    def _append_reply(self, lacks_base: bool = False) -> AppendReply:
        state = self.hard_state
        applicant = self.config.incarnation if state.acknowledged is None else None
        stored = (*state.held, state.settled, self.has_blobs)
        return AppendReply(self.job, state.term, *stored, lacks_base, applicant=applicant)

    def _follow(self, leader: NodeId | None, term: int, now: Instant) -> None:
        """Become a follower in `term`. `leader` is None if the leader is not known yet."""
        self._leader = self._candidacy = None
        self.register.stop_waiting()
        self._pending = {}
        self._next_members = ()
        self._learners = ()
        self._removed = ()
        self.hard_state = replace(self.hard_state, term=term, voice=leader)
        self.election_at = now + self.election_timeout_ns(now)

    def _forget(self, output: RaftOutput) -> None:
        """Delete the job's rows, but keep what this node needs to vote.

        A learner may have been promoted by a state that never reached it, and a quorum may need it.
        """
        output.rows |= dict.fromkeys(self.rows)
        self.rows = {}
        self.has_blobs = False
        self._partial = PartialState()
        self.register = Register(self.config.stored_blobs)
        state = self.hard_state
        self.hard_state = HardState(
            term=state.term, voice=state.voice, ends_at=state.ends_at, dropped=state.acknowledged
        )
        self._persist(output)

    # --- elections ------------------------------------------------------------------------------

    def election_timeout_ns(self, now: Instant) -> Duration:
        """Return this node's election timeout, including the next heartbeat's predicted delay."""
        leader = self.hard_state.voice
        behind = len(self.hard_state.voters) if self.config.is_retiring(self.me, now) else 0
        timeout_ns = self.pace.stretch(ELECTION_TIMEOUT_NS + (self._rank() + behind) * STAGGER_NS)
        if leader is None or leader == self.me:
            return timeout_ns
        return timeout_ns + self._trip_ns(leader, now + self.pace.stretch(LEADER_HEARTBEAT_NS))

    def _leader_excused_until(self, now: Instant) -> Instant:
        """Return when the election timeout expires if it restarts after the latest gap.

        A gap that outlasts the job's deadline is no excuse, since waiting would fail the job.
        """
        leader = self.hard_state.voice
        if leader is None or leader == self.me or self.gaps.has_resigned(leader, self.hard_state):
            return 0
        gap_end = self.gaps.recent_gap_end(leader, self.pace.stretch(ELECTION_TIMEOUT_NS), now)
        if not gap_end:
            grace_end = self.gaps.grace_end(leader, now)
            return grace_end if grace_end < self.hard_state.ends_at else 0
        return gap_end + self.election_timeout_ns(now) if gap_end < self.hard_state.ends_at else 0

    def _rank(self) -> int:
        return sorted({*self.hard_state.voters, self.me}).index(self.me)

    def _start_election(self, output: RaftOutput, now: Instant) -> None:
        """Become a candidate for the next term, starting with the PreVote round."""
        self._candidacy = Candidacy(max(self.hard_state.term, self._newest_term) + 1)
        self._start_round_timer(SECOND, now)
        if self._candidacy.term > TERM_MAX:  # Only a faulty node gets this far. Let the job lapse.
            self._candidacy = None
        elif self.hard_state.is_majority({self.me}):
            self._win(self._candidacy, output, now)
        else:
            self._request_votes(self._candidacy, output, now)

    def _start_round_timer(self, margin_ns: Duration, now: Instant) -> None:
        """Give one round of an election the RTT to the farthest member, and a margin."""
        farthest_ns = max((self._trip_ns(node, now) for node in self.others), default=0)
        round_ns = 2 * min(farthest_ns, self.pace.stretch(ELECTION_TIMEOUT_NS))
        self.election_at = now + round_ns + self.pace.stretch(margin_ns + self._rank() * STAGGER_NS)

    def _request_votes(self, candidacy: Candidacy, output: RaftOutput, now: Instant) -> None:
        request = RequestVote(
            self.job, candidacy.term, *self.hard_state.held, candidacy.is_pre_vote
        )
        output.messages += [
            (node, request) for node in self.others if self.gaps.try_send(node, now)
        ]

    def _on_vote(self, source: NodeId, vote: VoteReply, output: RaftOutput, now: Instant) -> None:
        self._newest_term = max(self._newest_term, vote.newest)
        candidacy = self._candidacy
        if candidacy is None or not vote.granted:
            return
        if (vote.term, vote.trial) != (candidacy.term, candidacy.is_pre_vote):
            return
        candidacy.votes.add(source)
        if self.hard_state.is_majority({self.me, *candidacy.votes}):
            self._win(candidacy, output, now)

    def _win(self, candidacy: Candidacy, output: RaftOutput, now: Instant) -> None:
        """Act on a quorum of votes: go from the PreVote to the real vote, or become the leader.

        A node that lacks the job's blobs never gets past the PreVote. It asks anyway, because the
        replies may tell it that the job has ended.
        """
        if not self.has_blobs or self.hard_state.acknowledged != self.hard_state.held:
            return
        if candidacy.is_pre_vote:
            self._candidacy = candidacy = Candidacy(candidacy.term, is_pre_vote=False)
            self.hard_state = replace(self.hard_state, term=candidacy.term, voice=self.me)
            self._persist(output)
            if not self.hard_state.is_majority({self.me}):
                # Votes wait for disks of unknown speed, so the margin grows with each failed term.
                terms = candidacy.term - self.hard_state.held.term
                self._start_round_timer(min(terms * SECOND, ELECTION_TIMEOUT_NS), now)
                self._request_votes(candidacy, output, now)
                return
        self._candidacy = None
        held = self.hard_state.held
        self._leader = LeaderState(self.pace, held.version + 1, inherited=held)
        self.hard_state = self.hard_state.with_absent(self.me, False)
        self._write({}, output, now)
        self._advance(output, now)

    def _on_vote_request(
        self, source: NodeId, request: RequestVote, output: RaftOutput, now: Instant
    ) -> None:
        """Grant a vote or pre-vote if the candidate is up to date and there is no live leader."""
        state = self.hard_state
        term = request.term
        acknowledged = state.acknowledged
        if acknowledged is None:
            return  # This node cannot tell whether the candidate is up to date.
        if self.is_job_ended:
            output.messages += self._report_end(source, term)
            return
        is_current = StateVersion(request.held_term, request.held_version) >= acknowledged
        if source not in state.voters and self.is_committed and not is_current:
            output.messages.append((source, MemberRemoved(self.job, *state.held)))
            return
        is_repeat = not request.trial and (term, source) == (state.term, state.voice)
        # A node that got this one's vote, and asks for votes again, has not become the leader.
        has_leader = source != state.voice and self.hears_leader(now)
        granted = (term > state.term or is_repeat) and is_current and not has_leader
        if granted and not request.trial:
            self._follow(source, term, now)
            self._persist(output)
        vote = VoteReply(self.job, term, self.hard_state.term, request.trial, granted)
        output.messages.append((source, vote))
        if self._leader is not None and source in self._leader.followers:
            self._leader.followers[source].next_send_at = now  # It has missed our heartbeats.
            self._send_due(output, now)

    def hears_leader(self, now: Instant) -> bool:
        """Return whether the group has a live leader, as far as this node can tell.

        A leader considers itself live only while a quorum answers it (compare CheckQuorum).
        """
        if self._leader is not None:
            silent = self.unresponsive(now, ELECTION_TIMEOUT_NS)
            return self.hard_state.is_majority(
                {self.me, *self._leader.followers}.difference(silent)
            )
        in_time = self._candidacy is None and now < self.election_at
        return in_time and self.hard_state.voice not in (None, self.me)

    def _report_end(self, node: NodeId, term: int) -> list[tuple[NodeId, RaftMessage]]:
        """Return messages that send the job's final state to `node`; none if it has not ended.

        The state is labelled with at least the receiver's `term`, so it is not rejected as stale.
        """
        if not self.is_job_ended:
            return []
        state = self.hard_state
        version = StateVersion(max(state.term, term), state.held.version)
        parts = split_append(self.job, replace(state, held=version), self.rows)
        return [(node, part) for part in parts]

    def _persist(self, output: RaftOutput) -> None:
        self._is_stored_as_forming = is_forming(self.hard_state)
        output.rows[HEAD_KEY] = msgspec.msgpack.encode(shortened(self.hard_state))
