"""The Raft messages between a job's guardians, the nodes that replicate it (port "guard").

The guardians replicate one record, a set of rows, instead of a log. Each state of the record is
identified by (term, version). A term has one leader, and only that leader creates new versions. A
state is committed (`settled` on the wire) once a majority of the guardians have it on disk.
"""

from __future__ import annotations

from typing import Annotated, TypeAlias

import msgspec
from msgspec import Meta

from protocols.appended import LastFieldOptional
from protocols.bounds import (
    GUARDIANS_MAX,
    ROW_BYTES_MAX,
    SPLIT_PARTS_MAX,
    Cid_,
    Count,
    Job_,
    Nanoseconds,
    Node_,
    ShardIndex,
)

TERM_MAX = 1 << 20
"""Highest Raft term that a job's replication group may reach."""

Term: TypeAlias = Annotated[int, Meta(ge=0, le=TERM_MAX)]
"""A Raft term number, which increases with each election."""

Version: TypeAlias = Annotated[int, Meta(ge=0, le=1 << 40)]
"""The number of one state of a job's replicated record, comparable to a Raft log index."""

Members: TypeAlias = Annotated[tuple[Node_, ...], Meta(max_length=GUARDIANS_MAX)]
"""The node ids of a job's guardians, which are the voting members of its Raft group."""


Incarnation: TypeAlias = Nanoseconds
"""A number that a guardian changes whenever it may have lost track of what it acknowledged.

It is chosen at random when the process starts, so neither a disk nor a clock can bring it back.
"""

NOBODY = 0
"""The value of `AppendRows.admits` that is no guardian's incarnation."""

Session: TypeAlias = Nanoseconds
"""A number that a node changes whenever its promises about quiescent groups become void."""

InputsDigest: TypeAlias = Annotated[bytes, Meta(min_length=16, max_length=16)]
"""The 16-byte BLAKE2b hash of the CIDs of a run's inputs, joined in order."""


class Row(msgspec.Struct, frozen=True, array_like=True):
    """One key-value pair of a job's replicated record."""

    key: Annotated[str, Meta(max_length=32)]
    value: Annotated[bytes, Meta(max_length=ROW_BYTES_MAX)]


class AppendRows(LastFieldOptional, frozen=True, tag="guard"):
    """The leader's request that a follower store a new state (Raft's AppendEntries).

    A message that carries no rows and no new version is a heartbeat. One whose `base` exceeds its
    `version` is a probe, which only asks what the follower has stored.
    """

    optional_items = 6

    job: Job_
    term: Term
    version: Version
    base: Version
    """The version that `rows` is a delta against; 0 for a full snapshot."""
    settled: Version
    """The newest version that the leader knows to be committed (Raft's `leaderCommit`)."""
    part: Annotated[int, Meta(ge=0, lt=SPLIT_PARTS_MAX)]
    """Index of this message, from 0, among the `parts` messages that carry the state."""
    parts: Annotated[int, Meta(ge=1, le=SPLIT_PARTS_MAX)]
    members: Members
    """The voting members of the group; during joint consensus, the new members."""
    before: Members
    """The old members during joint consensus, whose majority is also required; otherwise empty."""
    ends_at: Nanoseconds
    """The job's deadline, in mission time."""
    rows: Annotated[tuple[Row, ...], Meta(max_length=16_384)]
    absent: Members | None = None
    """The members that are not known to hold the job and its files, or None if all do."""
    session: Session | None = None
    """The leader's session if it offers to let `NodeHeartbeat` stand for this group, else None."""
    admits: Incarnation | None = None
    """The incarnation of the receiver that may vote and count once it has this state, or `NOBODY`.

    It is None if the sender runs release 0.5.0 or earlier.
    """
    successor: Node_ | None = None
    """The member that is to start an election at once because the sender resigns, or None."""
    base_term: Term | None = None
    """The term of `base` if it is an earlier one (Raft's `prevLogTerm`), or else None."""
    sleep_ns: Nanoseconds | None = None
    """The time for which the leader offers to send no further heartbeat, or None."""


class AppendReply(LastFieldOptional, frozen=True, tag="guarded"):
    """A follower's reply to `AppendRows`, which reports the state that it has on disk."""

    optional_items = 6

    job: Job_
    term: Term
    """The highest term that the follower has seen. A leader of an older term must step down."""
    held_term: Term
    """The term of the state that the follower has stored."""
    held_version: Version
    """The version of the state that the follower has stored."""
    settled: Version
    """The newest version that the follower knows to be committed."""
    whole: bool
    """Whether the follower also stores all of the job's blobs, which it needs to become leader."""
    behind: bool
    """Whether the follower lacks the delta's base version, so that it needs a full snapshot."""
    incarnation: Incarnation | None = None
    """The follower's incarnation, or None if it has little room for further jobs.

    It is also None if either node runs release 0.3.0 or earlier.
    """
    session: Session | None = None
    """The follower's session if it has stopped the group's election timer, else None."""
    traffic: tuple[Count, Count, Count] | None = None
    """The `Traffic` that brought the job's blobs to the follower, or None if it is unmeasured."""
    applicant: Incarnation | None = None
    """The incarnation that the leader must admit before this follower counts, or None."""
    copying: bool | None = None
    """True if the follower is a learner whose copy of the blobs is making progress, else None."""
    sleep_ns: Nanoseconds | None = None
    """The offered time that the follower has added to its election timeout, or 0 if it woke."""


class NodeHeartbeat(msgspec.Struct, frozen=True, array_like=True, tag="leading"):
    """A leader's heartbeat for all groups in which it has offered quiescence to the receiver."""

    session: Session
    """The leader's session. A new one withdraws the offers that were made in the previous one."""


class NodeHeartbeatReply(msgspec.Struct, frozen=True, array_like=True, tag="following"):
    """A follower's reply to `NodeHeartbeat`."""

    session: Session
    """The follower's session. A new one says that its groups need their own heartbeats again."""
    incarnation: Incarnation | None
    """The follower's incarnation, or None if it has little room for further jobs."""


class RequestVote(LastFieldOptional, frozen=True, tag="seek"):
    """A candidate's request for a vote in `term`, sent after its election timeout has expired."""

    optional_items = 2

    job: Job_
    term: Term
    held_term: Term
    """The term of the state that the candidate has stored (Raft's `lastLogTerm`)."""
    held_version: Version
    """The version of the state that the candidate has stored (Raft's `lastLogIndex`)."""
    trial: bool
    """Whether this is a PreVote request, which changes no voter's term or vote."""
    ends_at: Nanoseconds | None = None
    """The job's deadline, which tells it from another job with the same id, or None if unknown."""
    incarnation: Incarnation | None = None
    """The incarnation that the receiver had before the job existed, or None if it is unknown."""


class VoteReply(msgspec.Struct, frozen=True, array_like=True, tag="backed"):
    """The reply to `RequestVote`. A node grants its vote to at most one candidate in each term."""

    job: Job_
    term: Term
    """The term in which the candidate asked for the vote, copied from the request."""
    newest: Term
    """The highest term that the voter has seen."""
    trial: bool
    """Whether this answers a PreVote request."""
    granted: bool


class MemberRemoved(LastFieldOptional, frozen=True, tag="dismissed"):
    """A notice that the receiver is not in a job's Raft group as of state (term, version).

    The receiver deletes its copy of the job's record.
    """

    job: Job_
    term: Term
    version: Version
    ends_at: Nanoseconds | None = None
    """The job's deadline, which tells it from another job with the same id, or None if unknown."""


class JobExists(msgspec.Struct, frozen=True, array_like=True, tag="taken"):
    """The reply to an `AppendRows` from a node that holds a different job with the same id."""

    job: Job_
    ends_at: Nanoseconds
    """The deadline of the job that is refused, copied from the request."""


class CheckpointAvailable(LastFieldOptional, frozen=True, tag="ahead"):
    """The leader's notice to the other guardians that it has a new checkpoint of a shard.

    Each guardian fetches the checkpoint, so that the shard can resume from it after a failover.
    """

    job: Job_
    shard: ShardIndex
    state: Cid_
    """The CID of the checkpoint, which can be fetched from the leader."""
    ran_ns: Nanoseconds
    """Total time for which the shard had run when it saved the checkpoint."""
    inputs: InputsDigest | None = None
    """The inputs from which the checkpoint was made, or None if the shard takes no outputs."""


RaftMessage: TypeAlias = AppendRows | AppendReply | RequestVote | VoteReply | MemberRemoved
"""Any message of the Raft protocol proper, which excludes notices and refusals."""

GuardMessage: TypeAlias = (
    RaftMessage | CheckpointAvailable | JobExists | NodeHeartbeat | NodeHeartbeatReply
)
"""Any message on packet port "guard"."""
