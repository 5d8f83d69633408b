"""One Raft member with a disk, and the messages that tests hand to it one at a time."""

import dataclasses
from collections.abc import Mapping
from typing import Any

from msgspec import msgpack
from msgspec.structs import replace

from meshd.base.waits import REAL_TIME
from meshd.scheduler.replication.config import RaftConfig
from meshd.scheduler.replication.gap_waits import NO_GAPS, GapWaits
from meshd.scheduler.replication.raft import HEAD_KEY, RaftNode
from meshd.scheduler.replication.register import REGISTER_KEY, is_replaceable
from meshd.scheduler.replication.state import (
    HardState,
    RaftOutput,
    RowCheck,
    StateVersion,
    hard_states,
)
from protocols.cid import cid_of
from protocols.guard import AppendReply, AppendRows, RaftMessage, RequestVote, Row, VoteReply
from protocols.types import HOUR, MINUTE, Cid, JobId, NodeId

JOB = JobId("job")
"""The id of the job that the member replicates."""

HELD = StateVersion(2, 5)
"""The state that a member has stored at the start of a test, unless the test gives another."""

ROWS = {"spec": b"job"}
"""The rows of that state."""

SEALED_KEY = f"{REGISTER_KEY}/sealed"
"""The key of a further row of the register."""


def nodes(names: str) -> tuple[NodeId, ...]:
    return tuple(map(NodeId, names))


def blob_named(text: str) -> Cid:
    return cid_of(text.encode())


def register_row(text: str, key: str = REGISTER_KEY) -> dict[str, bytes]:
    """Return a row of the register whose value has a text, and names the blob with that text."""
    return {key: msgpack.encode((blob_named(text), text))}


def blobs_in(rows: Mapping[str, bytes]) -> list[Cid]:
    return [msgpack.decode(rows[key])[0] for key in sorted(rows) if is_replaceable(key)]


def configured(**changes: Any) -> RaftConfig:
    """Return a configuration without delays, gaps or retirements, unless `changes` add them."""
    usual = RaftConfig(
        pace=REAL_TIME,
        trip_ns=lambda node, at: 0,
        gaps=NO_GAPS,
        check=lambda held, new: {},
        blobs_in=blobs_in,
        stored_blobs=(),
        incarnation=1,
        founders=dict,
        is_retiring=lambda node, now: False,
        hands_over=False,
    )
    return dataclasses.replace(usual, **changes)


def gap_waits(**predictions: Any) -> GapWaits:
    """Return the waits of a member whose forecast differs from `NO_GAPS` in some predictions."""
    return GapWaits(NO_GAPS._replace(**predictions))


class TrustingWatch:
    """A failure detector that never notices anything."""

    def can_sleep(self, node: NodeId) -> bool:
        return True

    def epochs(self, node: NodeId, now: int) -> object:
        return 1

    def route_ends_at(self, node: NodeId, now: int) -> None:
        return None


class Member:
    """The member `a`, which persists its output as `JobReplicator` does.

    By default it follows `b` in term 2, in the group of `a`, `b` and `c`, and `HELD` is committed.

    Args:
        state: The fields of its `HardState` that differ from that.
    """

    def __init__(
        self, rows: dict[str, bytes] = ROWS, check: RowCheck = lambda held, new: {}, **state: Any
    ) -> None:
        usual = HardState(2, NodeId("b"), HELD, HELD.version, nodes("abc"), ends_at=HOUR)
        self.now = 0
        self.stored_state = replace(usual, **state)
        self.stored_rows = dict(rows)
        self.blobs: set[Cid] = set()
        self._check = check
        self.restart()

    def restart(self, incarnation: int = 1) -> None:
        """Lose everything that is not on disk."""
        config = configured(check=self._check, stored_blobs=self.blobs, incarnation=incarnation)
        self.raft = RaftNode(NodeId("a"), JOB, config)
        self.raft.restore(self.stored_state, dict(sorted(self.stored_rows.items())), self.now)
        self.raft.has_blobs = bool(self.stored_rows)

    def perform(self, output: RaftOutput) -> RaftOutput:
        """Write the rows of an output to disk, and return the output."""
        for key, value in output.rows.items():
            if value is None:
                del self.stored_rows[key]
            elif key == HEAD_KEY:
                self.stored_state = hard_states.decode(value)
            else:
                self.stored_rows[key] = value
        return output

    def receive(self, source: str, message: RaftMessage) -> RaftOutput:
        return self.perform(self.raft.on_message(NodeId(source), message, self.now))

    def propose(self, rows: dict[str, bytes]) -> RaftOutput:
        return self.perform(self.raft.propose(rows, self.now))

    def change_members(self, names: str) -> RaftOutput:
        return self.perform(self.raft.change_members(nodes(names), self.now))

    def time_out(self) -> RaftOutput:
        """Advance the time to the member's next deadline, and wake it."""
        deadline = self.raft.next_deadline()
        assert deadline is not None
        self.now = max(self.now, deadline)
        return self.perform(self.raft.wake(self.now))

    def grants(self, source: str, term: int, held: tuple[int, int] = HELD) -> bool:
        """Return whether a candidate gets this member's vote, once no leader is heard any more."""
        self.now += MINUTE
        output = self.receive(source, RequestVote(JOB, term, *held, trial=False))
        return any(reply.granted for reply in sent(output, VoteReply))

    def acknowledged_by(self, names: str) -> RaftOutput:
        """Have each of these nodes acknowledge the current state, and return the last output."""
        reply = acknowledgement(self.raft.hard_state.held)
        return [self.receive(name, reply) for name in names][-1]


def leader(**state: Any) -> Member:
    """Return a member that leads term 2."""
    member = Member(voice="a", **state)
    assert member.raft.is_leader
    return member


def candidate(voters: str = "b", **state: Any) -> Member:
    """Return a member that has won the PreVote of `voters`, and asks for votes in term 3."""
    member = Member(**state)
    member.time_out()
    for voter in voters:
        member.receive(voter, vote(3, trial=True))
    assert member.raft.is_candidate and member.raft.hard_state.term == 3
    return member


def wiped() -> Member:
    """Return a member that has no record of the job."""
    return Member({}, term=0, voice=None, held=StateVersion(), settled=0, members=())


def vote(term: int, *, trial: bool = False, granted: bool = True) -> VoteReply:
    return VoteReply(JOB, term, term - trial, trial, granted)


def append(term: int, version: int, rows: dict[str, bytes] = ROWS, **fields: Any) -> AppendRows:
    """Return a full snapshot of an uncommitted state in one message, unless `fields` differ."""
    packed = tuple(Row(key, value) for key, value in rows.items())
    return replace(
        AppendRows(JOB, term, version, 0, 0, 0, 1, nodes("abc"), (), HOUR, packed), **fields
    )


def acknowledgement(held: tuple[int, int], **fields: Any) -> AppendReply:
    """Return the reply of a follower that has the job's files and the state `held`."""
    return replace(AppendReply(JOB, held[0], *held, 0, whole=True, behind=False), **fields)


def sent[Message: RaftMessage](
    output: RaftOutput, kind: type[Message], to: str | None = None
) -> list[Message]:
    """Return the messages of one kind in an output; with `to`, only those for that node."""
    return [m for node, m in output.messages if isinstance(m, kind) and to in (None, node)]


def acknowledged(output: RaftOutput) -> list[tuple[int, int]]:
    """Return the state that each `AppendReply` in an output acknowledges."""
    return [(reply.held_term, reply.held_version) for reply in sent(output, AppendReply)]
