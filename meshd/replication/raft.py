"""Raft for the record of one job: rows that count once a majority of its members has them.

`RaftNode` is one member's copy. The rules are Raft's (Ongaro and Ousterhout 2014), applied to one
versioned state in place of a log: each state is numbered (term, version) and replaces the one
before, and a follower is sent the rows that have changed.

- A candidate asks for pre-votes first (`trial`), so that a node that was cut off deposes nobody.
- A new leader writes a state of its own term; what it found counts once that is committed (5.4.2).
- Members change by joint consensus (6). A node joins as a learner, until it has all rows and blobs.
- Timeouts include the trip that the contact plan predicts: a planned gap starts no election.

Each call takes the time and returns a `RaftOutput`: rows for the disk, then messages that may leave
once these are written. Which nodes should be members is decided in `reconfiguration`.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Mapping
from dataclasses import dataclass, field

import msgspec
from msgspec.structs import replace

from meshd.replication.leader import (
    LEADER_HEARTBEAT_NS,
    FollowerProgress,
    LeaderState,
    split_append,
)
from meshd.replication.state import END_KEY, HardState, PartialState, RaftOutput, StateVersion
from protocols.guard import (
    TERM_MAX,
    AppendReply,
    AppendRows,
    MemberRemoved,
    RaftMessage,
    RequestVote,
    VoteReply,
)
from protocols.types import MILLISECOND, MINUTE, SECOND, Duration, Instant, JobId, NodeId

ELECTION_TIMEOUT_NS = 6 * SECOND
"""How long a leader may be silent, beyond the predicted trip, before a follower stands."""

STAGGER_NS = 700 * MILLISECOND
"""Each member waits so much longer than the one ranked before it: candidates seldom collide."""

CATCH_UP_NS = MINUTE
"""How long a learner may take to get the job's blobs."""

LEARNER_NS = 30 * SECOND
"""A learner that hears nothing for so much longer than a follower would forgets the job."""

HEAD_KEY = ""
"""The key of the hard state on disk, among those of the rows."""

TripTime = Callable[[NodeId, Instant], Duration]
"""How long a message from here to a node takes that leaves then, waits for contacts included."""

RowCheck = Callable[[Mapping[str, bytes], Mapping[str, bytes]], dict[str, str]]
"""(rows held, rows to add) -> why some cannot be used, by key."""


@dataclass(slots=True)
class Candidacy:
    """An attempt to lead a term: pre-votes first (`trial`), then votes."""

    term: int
    trial: bool = True
    backers: set[NodeId] = field(default_factory=set)


class RaftNode:
    """One member, or learner, of the group that keeps a job's record."""

    def __init__(
        self, me: NodeId, job: JobId, trip_ns: TripTime, check: RowCheck = lambda held, new: {}
    ) -> None:
        self._check = check
        self.me = me
        self._job = job
        self._trip_ns = trip_ns
        self.hard_state = HardState()
        self.rows: dict[str, bytes] = {}
        self.has_blobs = False
        """The job's blobs are here. A node without them does not lead."""
        self._partial = PartialState()
        self._election_at: Instant = 0
        """When the silence of the leader is too long."""
        self._candidacy: Candidacy | None = None
        self._newest_term = 0
        """The newest term that any voter named."""
        self._leader: LeaderState | None = None
        """None unless this node leads. The fields below are the leader's too."""
        self._pending: dict[str, bytes] = {}
        """Rows of the next state: they gather while one is being committed."""
        self._next_members: tuple[NodeId, ...] = ()
        """Members from the next state on; empty: no change."""
        self._learners: tuple[NodeId, ...] = ()
        self._removed: tuple[NodeId, ...] = ()
        """Members no more, once the state here is committed."""

    # --- its state ------------------------------------------------------------------------------

    @property
    def is_leader(self) -> bool:
        return self._leader is not None

    @property
    def is_committed(self) -> bool:
        """A majority is known to have the state that is here."""
        return self.hard_state.settled == self.hard_state.held.version > 0

    @property
    def is_job_ended(self) -> bool:
        """The job has ended, and nothing can change that."""
        return END_KEY in self.rows and self.is_committed

    @property
    def has_committed_in_term(self) -> bool:
        """This node leads, and a majority has a state of its term, if not the newest."""
        return self._leader is not None and self.hard_state.settled >= self._leader.first

    @property
    def is_membership_committed(self) -> bool:
        """A majority of the present members has a state that names them."""
        formed = self._leader is not None and self.hard_state.settled >= self._leader.formed
        return formed and self.has_committed_in_term and not self.hard_state.before

    @property
    def do_all_have_blobs(self) -> bool:
        return all(progress.has_blobs for progress in self._followers.values())

    @property
    def others(self) -> tuple[NodeId, ...]:
        """Members and learners beside this node."""
        nodes = dict.fromkeys((*self.hard_state.voters, *self._learners))
        return tuple(node for node in nodes if node != self.me)

    @property
    def pending_rows(self) -> dict[str, bytes]:
        """The rows here, and those of the next state."""
        return self.rows | self._pending

    def committed_rows(self, known: Container[str]) -> dict[str, bytes]:
        """Rows that a majority has, without those known."""
        assert self._leader is not None
        changed = self._leader.changed
        settled = self.hard_state.settled
        fresh = (key for key in self.rows if key not in known and changed.get(key, 1) <= settled)
        return {key: self.rows[key] for key in fresh}

    def caught_up_learners(self, now: Instant) -> tuple[NodeId, ...]:
        """Learners that have all rows and blobs, and answer."""
        if not self._learners or not any(
            progress.has_blobs for progress in self._followers.values()
        ):
            return ()  # cheaper than to look which ones answer
        return tuple(
            node for node in self._responsive_learners(now) if self._followers[node].has_blobs
        )

    def active_learners(self, now: Instant) -> tuple[NodeId, ...]:
        """Learners that answer, and have caught up or still have time to."""
        return tuple(
            node
            for node in self._responsive_learners(now)
            if self._followers[node].has_blobs or now - self._followers[node].since <= CATCH_UP_NS
        )

    def unresponsive(self, now: Instant, patience_ns: Duration) -> tuple[NodeId, ...]:
        """Followers silent for longer than the plan and this patience explain."""
        return tuple(
            node
            for node, progress in self._followers.items()
            if now - progress.heard_at
            > patience_ns + progress.extra_ns + 2 * self._trip_ns(node, now)
        )

    def next_deadline(self) -> Instant | None:
        if self._leader is not None:
            if self.is_job_ended and self._leader.all_committed(self.hard_state):
                return None
            followers = self._leader.followers.values()
            return min((progress.next_send_at for progress in followers), default=None)
        if self.is_job_ended or not (self.rows or self._partial.parts):
            return None
        if self.me not in self.hard_state.voters:
            return self._election_at + LEARNER_NS
        return self._election_at

    # --- what its node asks for -----------------------------------------------------------------

    def bootstrap(
        self,
        rows: dict[str, bytes],
        ends_at: Instant,
        now: Instant,
        others: tuple[NodeId, ...] = (),
    ) -> RaftOutput:
        """Begin the record of a new job, with these other members."""
        output = RaftOutput()
        self.hard_state = HardState(
            term=1,
            voice=self.me,
            held=StateVersion(1, 0),
            members=(self.me, *others),
            ends_at=ends_at,
        )
        self.has_blobs = True
        self._leader = LeaderState()
        self._pending = dict(rows)
        self._advance(output, now)
        return output

    def restore(self, hard_state: HardState, rows: dict[str, bytes], now: Instant) -> None:
        """Take up the record from disk. A leader leads on: its states are on its disk."""
        self.hard_state = hard_state
        self.rows = rows
        self._election_at = now + self._election_timeout_ns(now)
        if hard_state.voice == self.me and hard_state.held.term == hard_state.term:
            version = hard_state.held.version
            self._leader = LeaderState(version, changed=dict.fromkeys(rows, version))
            self._leader.set_followers(self.others, now)

    def propose(self, rows: dict[str, bytes], now: Instant) -> RaftOutput:
        """Have these rows committed; those that come while a state is on its way go together.

        A row is written once: what is there, or on its way, stays.
        """
        output = RaftOutput()
        new = {key: value for key, value in rows.items() if key not in self.rows}
        self._pending = new | self._pending
        self._advance(output, now)
        return output

    def set_learners(self, nodes: tuple[NodeId, ...], now: Instant) -> RaftOutput:
        """Send these nodes all rows; learners that are not among them are dismissed."""
        output = RaftOutput()
        if self._leader is not None and nodes != self._learners:
            self._dismiss(output, tuple(node for node in self._learners if node not in nodes))
            self._learners = nodes
            self._leader.set_followers(self.others, now)
            self._send_due(output, now)
        return output

    def change_members(self, members: tuple[NodeId, ...], now: Instant) -> RaftOutput:
        """Have these keep the record from now on, this node among them."""
        assert self.me in members
        output = RaftOutput()
        self._next_members = members if members != self.hard_state.members else ()
        self._advance(output, now)
        return output

    # --- what happens ---------------------------------------------------------------------------

    def on_message(self, source: NodeId, message: RaftMessage, now: Instant) -> RaftOutput:
        output = RaftOutput()
        match message:
            case AppendRows():
                self._on_append(source, message, output, now)
            case AppendReply():
                self._on_append_reply(source, message, output, now)
            case RequestVote():
                self._on_vote_request(source, message, output, now)
            case VoteReply():
                self._on_vote(source, message, output, now)
            case MemberRemoved(term=term, version=version):
                if self._leader is None and StateVersion(term, version) >= self.hard_state.held:
                    self._candidacy = None
                    self._forget(output)
        return output

    def on_blobs_ready(self) -> RaftOutput:
        """The job's blobs are here: report that to the leader."""
        output = RaftOutput()
        leader = self.hard_state.voice
        if not self.has_blobs and leader is not None and leader != self.me:
            self.has_blobs = True
            self._persist(output)  # the state that the reply names may not be on disk yet
            output.messages.append((leader, self._append_reply()))
        self.has_blobs = True
        return output

    def wake(self, now: Instant) -> RaftOutput:
        output = RaftOutput()
        due = self.next_deadline()
        if due is None or due > now:
            return output
        if self._leader is not None:
            self._send_due(output, now)
        elif self.me not in self.hard_state.voters:
            self._forget(output)
        else:
            self._stand(output, now)
        return output

    # --- the leader -----------------------------------------------------------------------------

    @property
    def _followers(self) -> dict[NodeId, FollowerProgress]:
        return self._leader.followers if self._leader else {}

    def _responsive_learners(self, now: Instant) -> list[NodeId]:
        """Learners that have missed no heartbeat."""
        silent = self.unresponsive(now, LEADER_HEARTBEAT_NS + SECOND) if self._learners else ()
        return [node for node in self._learners if node in self._followers and node not in silent]

    def _advance(self, output: RaftOutput, now: Instant) -> None:
        """Write the next state once this one is committed; a single member commits at once."""
        while self._leader is not None and (self.is_committed or self.hard_state.held.version == 0):
            self._dismiss(output, self._removed)
            self._removed = ()
            changes = self._pending or self._next_members or self.hard_state.before
            if END_KEY in self.rows or not changes:
                return
            self._change_members()
            self._write(output, now)

    def _change_members(self) -> None:
        """One step of joint consensus: old and new members together, then the new ones alone.

        A single member needs no joint step: it will not go by the old configuration.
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
            self._next_members = ()

    def _write(self, output: RaftOutput, now: Instant) -> None:
        """A new state, with the rows that have gathered."""
        assert self._leader is not None
        rows = self._pending
        self._pending = {}
        version = self.hard_state.held.version + 1
        self.hard_state = replace(self.hard_state, held=StateVersion(self.hard_state.term, version))
        self.rows |= rows
        self._leader.changed |= dict.fromkeys(rows, version)
        self._leader.set_followers(self.others, now)
        self._leader.send_soon(now)
        self._commit()
        output.rows |= rows
        self._persist(output)
        self._send_due(output, now)

    def _commit(self) -> bool:
        """Whether the state here is committed now, and was not before."""
        assert self._leader is not None
        state = self.hard_state
        if self.is_committed or not state.is_majority({self.me, *self._leader.holders(state.held)}):
            return False
        self.hard_state = replace(state, settled=state.held.version)
        return True

    def _send_due(self, output: RaftOutput, now: Instant) -> None:
        """Send rows or heartbeats to the followers whose turn it is."""
        assert self._leader is not None
        for node, progress in self._leader.followers.items():
            if progress.next_send_at <= now:
                parts = self._leader.append_messages(self._job, node, self.hard_state, self.rows)
                output.messages += [(node, part) for part in parts]
                self._leader.on_sent(node, now, self._trip_ns(node, now), len(parts))

    def _on_append_reply(
        self, source: NodeId, reply: AppendReply, output: RaftOutput, now: Instant
    ) -> None:
        # A leader back on an old copy of its disk: followers have states that it has forgotten.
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
        if self._commit():
            if END_KEY in self.rows:
                self._persist(output)
                self._leader.send_soon(now)
            self._advance(output, now)
        self._send_due(output, now)

    def _dismiss(self, output: RaftOutput, nodes: tuple[NodeId, ...]) -> None:
        removed = MemberRemoved(self._job, *self.hard_state.held)
        output.messages += [(node, removed) for node in nodes if node not in self.hard_state.voters]

    # --- a follower -----------------------------------------------------------------------------

    def _on_append(
        self, source: NodeId, append: AppendRows, output: RaftOutput, now: Instant
    ) -> None:
        state = self.hard_state
        if append.term < state.term:  # the sender leads no more
            output.messages += self._report_end(source, append.term) or [
                (source, self._append_reply())
            ]
            return
        if append.term > state.term or state.voice != source:
            if self._leader is not None and append.term == state.term:
                return
            self._follow(source, append.term, now)
            self._persist(output)
        self._candidacy, self._election_at = None, now + self._election_timeout_ns(now)
        lacks_base = self._store(append, output)
        if not output.refused:  # the leader replaces a member that is silent
            output.messages.append((source, self._append_reply(lacks_base)))

    def _store(self, append: AppendRows, output: RaftOutput) -> bool:
        """Take over the leader's state. True when it builds on one that is not here."""
        state = self.hard_state
        version = StateVersion(append.term, append.version)
        if version == state.held and append.settled > state.settled:
            self.hard_state = replace(state, settled=append.settled)
            if self.is_job_ended:
                self._persist(output)
        if version <= state.held:
            return False
        if append.base and (state.held.term != append.term or state.held.version < append.base):
            return True
        identity = (append.term, append.version, append.base)
        rows = self._partial.add(identity, append.part, append.parts, append.rows)
        if rows is None:  # the rest is worth waiting for until the job ends
            ends_at = max(state.ends_at, append.ends_at)
            self.hard_state = replace(self.hard_state, ends_at=ends_at)
            return False
        output.refused = self._check(self.rows if append.base else {}, rows)
        if output.refused:
            return False
        if not append.base:
            output.rows |= dict.fromkeys(key for key in self.rows if key not in rows)
            self.rows = {}
        self.rows |= rows
        output.rows |= rows
        self.hard_state = HardState(
            term=state.term,
            voice=state.voice,
            held=version,
            settled=append.settled,
            members=append.members,
            before=append.before,
            ends_at=append.ends_at,
        )
        self._persist(output)
        return False

    def _append_reply(self, lacks_base: bool = False) -> AppendReply:
        state = self.hard_state
        return AppendReply(
            self._job, state.term, *state.held, state.settled, self.has_blobs, lacks_base
        )

    def _follow(self, leader: NodeId | None, term: int, now: Instant) -> None:
        """Another node leads this term, known or not."""
        self._leader = self._candidacy = None
        self._pending = {}
        self._next_members = ()
        self._learners = ()
        self._removed = ()
        self.hard_state = replace(self.hard_state, term=term, voice=leader)
        self._election_at = now + self._election_timeout_ns(now)

    def _forget(self, output: RaftOutput) -> None:
        """Delete the rows. The vote of the term stays: this node may become a member again."""
        output.rows |= dict.fromkeys(self.rows)
        self.rows = {}
        self.has_blobs = False
        self._partial = PartialState()
        state = self.hard_state
        self.hard_state = HardState(term=state.term, voice=state.voice, ends_at=state.ends_at)
        self._persist(output)

    # --- elections ------------------------------------------------------------------------------

    def _election_timeout_ns(self, now: Instant) -> Duration:
        """Until the leader's next heartbeat must have come, a wait for a contact included."""
        leader = self.hard_state.voice
        timeout_ns = ELECTION_TIMEOUT_NS + self._rank() * STAGGER_NS
        if leader is None or leader == self.me:
            return timeout_ns
        return timeout_ns + self._trip_ns(leader, now + LEADER_HEARTBEAT_NS)

    def _rank(self) -> int:
        return sorted({*self.hard_state.voters, self.me}).index(self.me)

    def _stand(self, output: RaftOutput, now: Instant) -> None:
        """Become a candidate for the next term."""
        self._candidacy = Candidacy(max(self.hard_state.term, self._newest_term) + 1)
        farthest_ns = max((self._trip_ns(node, now) for node in self.others), default=0)
        round_ns = 2 * min(farthest_ns, ELECTION_TIMEOUT_NS) + SECOND
        self._election_at = now + round_ns + self._rank() * STAGGER_NS
        if self._candidacy.term > TERM_MAX:  # only a faulty node counts so far; the job lapses
            self._candidacy = None
        elif self.hard_state.is_majority({self.me}):
            self._win(self._candidacy, output, now)
        else:
            self._request_votes(self._candidacy, output)

    def _request_votes(self, candidacy: Candidacy, output: RaftOutput) -> None:
        request = RequestVote(self._job, candidacy.term, *self.hard_state.held, candidacy.trial)
        output.messages += [(node, request) for node in self.others]

    def _on_vote(self, source: NodeId, vote: VoteReply, output: RaftOutput, now: Instant) -> None:
        self._newest_term = max(self._newest_term, vote.newest)
        candidacy = self._candidacy
        if candidacy is None or not vote.granted:
            return
        if (vote.term, vote.trial) != (candidacy.term, candidacy.trial):
            return
        candidacy.backers.add(source)
        if self.hard_state.is_majority({self.me, *candidacy.backers}):
            self._win(candidacy, output, now)

    def _win(self, candidacy: Candidacy, output: RaftOutput, now: Instant) -> None:
        """A majority has voted: from pre-votes to votes, and from those to leading.

        A node without the job's blobs goes no further than to ask: the replies may say that the
        job has ended.
        """
        if not self.has_blobs:
            return
        if candidacy.trial:
            self._candidacy = candidacy = Candidacy(candidacy.term, trial=False)
            self.hard_state = replace(self.hard_state, term=candidacy.term, voice=self.me)
            self._persist(output)
            if not self.hard_state.is_majority({self.me}):
                self._request_votes(candidacy, output)
                return
        self._candidacy, self._leader = None, LeaderState(self.hard_state.held.version + 1)
        self._write(output, now)
        self._advance(output, now)

    def _on_vote_request(
        self, source: NodeId, request: RequestVote, output: RaftOutput, now: Instant
    ) -> None:
        """Vote for a candidate that lacks nothing this node has, unless there is a leader."""
        state = self.hard_state
        term = request.term
        if state.held.version == 0:
            return  # without a state it cannot compare
        if self.is_job_ended:
            output.messages += self._report_end(source, term)
            return
        is_current = StateVersion(request.held_term, request.held_version) >= state.held
        if source not in state.voters and self.is_committed and not is_current:
            output.messages.append((source, MemberRemoved(self._job, *state.held)))
            return
        has_voted_so = not request.trial and (term, source) == (state.term, state.voice)
        granted = (term > state.term or has_voted_so) and is_current and not self._hears_leader(now)
        if granted and not request.trial:
            self._follow(source, term, now)
            self._persist(output)
        vote = VoteReply(self._job, term, self.hard_state.term, request.trial, granted)
        output.messages.append((source, vote))
        if self._leader is not None and source in self._leader.followers:
            self._leader.followers[source].next_send_at = now  # it has not heard this leader
            self._send_due(output, now)

    def _hears_leader(self, now: Instant) -> bool:
        """Whether a leader is heard; a leader itself must be heard by a majority."""
        if self._leader is not None:
            silent = self.unresponsive(now, ELECTION_TIMEOUT_NS)
            return self.hard_state.is_majority(
                {self.me, *self._leader.followers}.difference(silent)
            )
        in_time = self._candidacy is None and now < self._election_at
        return in_time and self.hard_state.voice not in (None, self.me)

    def _report_end(self, node: NodeId, term: int) -> list[tuple[NodeId, RaftMessage]]:
        """If the job has ended, its last state for a node that asks in whatever term."""
        if not self.is_job_ended:
            return []
        state = self.hard_state
        version = StateVersion(max(state.term, term), state.held.version)
        parts = split_append(self._job, replace(state, held=version), self.rows)
        return [(node, part) for part in parts]

    def _persist(self, output: RaftOutput) -> None:
        output.rows[HEAD_KEY] = msgspec.msgpack.encode(self.hard_state)
