"""The Raft messages between a job's guardians, the nodes that replicate it (port "guard").

The guardians replicate one record, a set of rows, instead of a log. Each state of the record is
identified by (term, version). A term has one leader, and only that leader creates new versions. A
state is committed (`settled` on the wire) once a majority of the guardians have it on disk.

The record of a job has these write-once rows:

- `job/0`, `job/1` and so on: The job as submitted, split into pieces of 65,536 bytes.
- `start`, `start/0` and so on: The start of a job with `outputs_of`: the nanoseconds by which it
  must end before `ends_at`, and in pieces its shards, their inputs' names and its copies. They
  replace those of `job/0`.
- `founders`: A map from each of the first followers to the `incarnation` that it had reported
  before the job existed, if any.
- `unpassed`: The UTF-8 text of the warning that a shard has run without the files of earlier
  stages, if one has.
- `shard/N`: The accepted result of shard N.
- `failed/N`: The last failure of shard N, which a job with `keep_going` has given up.
- `sink/N`: The Nth replacement for a lost sink, counted from 1. Results delivered to it have the
  keys `N/shard/M`.
- `end`: The job's final status, the `Requester` if a user has cancelled it, and any warnings from
  its run.

The guardians of a service send the same messages on the port "service.guard", with `ends_at` 0 and
the rows `service`, `register`, `register/...` and `end`.

Elections and membership changes follow Raft:

- A follower starts an election, beginning with a PreVote round, when the leader has been silent for
  `ELECTION_TIMEOUT_NS` plus the delay that the contact plan predicts for the leader's next message.
  That delay includes any wait for a contact. The PreVote and the vote each have their own timeout,
  which allows for the round trip to the farthest member.
- A node votes for at most one candidate in each term, and persists its vote before it replies. It
  never votes for a candidate whose state is older than its own, nor while it hears from a leader.
  It does vote for a candidate that it did not know as a guardian, if that candidate's state is not
  older.
- A node that deletes its copy of a job keeps the number of the newest state that it acknowledged,
  and votes by that. A node without any record votes only if `incarnation` is its own, and it has
  not evicted the job during that incarnation.
- A node without any record stores states provisionally: it does not vote, and its replies have
  `applicant` and count in no quorum. It is admitted once it holds the state of an append whose
  `admits` equals its `applicant`, or a committed end.
- A leader quotes an incarnation in `admits` if it is in the row `founders`, if the leader is the
  only voter, or once a state that it wrote after hearing that incarnation is committed. While the
  members outside `absent` are no majority, it is enough that every voter has stored that state.
- If `admits` is omitted, a member without any record stores no state while `absent` omits it. The
  leader adds it to `absent` once a state that was written after its reply is committed, or the job
  has ended.
- A service's leader may replace the row `register`, an array that begins with a CID or None, and
  the rows `register/...`. A follower must have that blob, and the files of a running service's
  `register/definition`, before it stores the state. The rows `register/state/0` to
  `register/state/9` hold states of up to 16 KiB, and a follower that finds the CID among their
  hashes does not wait for the blob. After a failed fetch, it neither replies nor restarts its
  election timer until it has a blob or another leader.
- A candidate that wins a majority rewrites its state in its own term, and acts as coordinator once
  that state is committed.
- Membership changes use joint consensus: the state that changes the members needs a majority of
  both the old and the new members. A node becomes a member only if it has all rows and blobs and
  has replied recently.
- The leases of a new leader have epochs above (term - 1) x 2^20, so they supersede all leases of
  earlier terms.
- A guardian that knows that the job has ended answers `RequestVote` by sending the final state. If
  no end is known `LAPSE_NS` after the job's deadline, the job's status becomes `unknown`.
- A guardian with that status, or an origin that was dismissed, asks for the end with a PreVote
  request whose `held_term` and `held_version` are 0, and repeats it with backoff. A guardian whose
  own status is `unknown` ignores such a request.

An idle group can sleep. Its leader offers `sleep_ns` in a heartbeat to a follower that is up to
date. The follower accepts by adding that time to its election timeout and echoing it, and refuses
more than 300 s. The leader's next heartbeat is due that long after the offer.

Any further append, reply or vote request ends the sleep. A member must also wake if it suspects the
other end or has no route to it, or if either has a new presence. A follower that wakes repeats its
last reply with a `sleep_ns` of 0, and a sleeping leader answers with a heartbeat. That message may
be older than an election, so the leader must not take it as proof that it still leads.
"""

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
    """The row's key."""
    value: Annotated[bytes, Meta(max_length=ROW_BYTES_MAX)]
    """The row's content."""


class AppendRows(LastFieldOptional, frozen=True, tag="guard"):
    """The leader's request that a follower store a new state (Raft's AppendEntries).

    A message that carries no rows and no new version is a heartbeat. One whose `base` exceeds its
    `version` is a probe, which only asks what the follower has stored.
    """

    optional_items = 6

    job: Job_
    term: Term
    """The leader's term."""
    version: Version
    """The version of the state."""
    base: Version
    """The version that `rows` is a delta against; 0 for a full snapshot."""
    settled: Version
    """The newest version that the leader knows to be committed (Raft's `leaderCommit`)."""
    part: Annotated[int, Meta(ge=0, lt=SPLIT_PARTS_MAX)]
    """Index of this message among `parts`, from 0.

    A state is stored only when all parts have arrived.
    """
    parts: Annotated[int, Meta(ge=1, le=SPLIT_PARTS_MAX)]
    """Number of messages into which the state is split."""
    members: Members
    """The voting members of the group; during joint consensus, the new members."""
    before: Members
    """The old members during joint consensus, whose majority is also required; otherwise empty."""
    ends_at: Nanoseconds
    """The job's deadline, in mission time."""
    rows: Annotated[tuple[Row, ...], Meta(max_length=16_384)]
    """This part's share of the rows that changed since `base`."""
    absent: Members | None = None
    """The members that are not known to hold the job and its files, or None if all do."""
    session: Session | None = None
    """The leader's session if it offers to let `NodeHeartbeat` stand for this group, else None."""
    admits: Incarnation | None = None
    """The incarnation of the receiver that may vote and count once it has this state, or `NOBODY`.

    None admits nobody either.
    """
    successor: Node_ | None = None
    """The member that is to start an election at once, because the leader of a service resigns
    (Raft's TimeoutNow). The others may then vote.
    """
    base_term: Term | None = None
    """The term of `base`, if a new leader of a service sends a delta against the state that it
    inherited (Raft's `prevLogTerm`). A follower without a state of the new term needs exactly that
    state.
    """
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
    """A number that changes whenever the follower may have lost track of what it acknowledged.

    It is chosen at random when the process starts. It is None if the follower has little room for
    further jobs.
    """
    session: Session | None = None
    """The follower's session if it has stopped the group's election timer, else None."""
    traffic: tuple[Count, Count, Count] | None = None
    """The `Traffic` that brought the job's blobs to the follower, or None if it is unmeasured."""
    applicant: Incarnation | None = None
    """The incarnation that the leader must admit before this follower counts, or None."""
    copying: bool | None = None
    """True if the follower is a learner whose copy of the blobs has advanced in the last 30 s.

    The leader does not replace such a learner. Omitted otherwise.
    """
    sleep_ns: Nanoseconds | None = None
    """The offered time that the follower has added to its election timeout, or 0 if it woke."""


class NodeHeartbeat(msgspec.Struct, frozen=True, array_like=True, tag="leading"):
    """A leader's heartbeat for all groups in which it has offered quiescence to the receiver.

    The idle groups of a leader and a follower may share one heartbeat. The leader offers this with
    a `session` in a group's heartbeat, and the follower accepts with a `session` in its reply. Both
    then stop that group's timers until its next write. The leader sends `NodeHeartbeat` every
    `LEADER_HEARTBEAT_NS`, and the follower restarts the election timers of all these groups if that
    stops.

    A node must change its session when it restarts, and a leader also when it stops leading one of
    the groups. A new session resumes the heartbeats and timers of all groups between the two nodes.
    """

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
    """The term that the candidate wants to lead."""
    held_term: Term
    """The term of the state that the candidate has stored (Raft's `lastLogTerm`)."""
    held_version: Version
    """The version of the state that the candidate has stored (Raft's `lastLogIndex`)."""
    trial: bool
    """Whether this is a PreVote request, which changes no voter's term or vote."""
    ends_at: Nanoseconds | None = None
    """The job's deadline, which tells it from another job with the same id, or None if unknown."""
    incarnation: Incarnation | None = None
    """The receiver's entry in the row `founders`. Omitted if it has none."""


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
    """Whether the vote is granted."""


class MemberRemoved(LastFieldOptional, frozen=True, tag="dismissed"):
    """A notice that the receiver is not in a job's Raft group as of state (term, version).

    The receiver deletes its copy of the job's record.

    A guardian that has removed the job answers a request for its vote with this message too, unless
    either node is the job's home.
    """

    job: Job_
    term: Term
    """The term of a state in which the receiver is not a member."""
    version: Version
    """The version of the state in which the receiver is not a member."""
    ends_at: Nanoseconds | None = None
    """The job's deadline, which tells it from another job with the same id, or None if unknown."""


class JobExists(msgspec.Struct, frozen=True, array_like=True, tag="taken"):
    """The reply to an `AppendRows` from a node that holds a different job with the same id.

    Jobs differ if their deadlines or their origins do. A leader that has not yet reported the job
    as accepted refuses it with `job-exists`, and any other leader invites another node.
    """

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
