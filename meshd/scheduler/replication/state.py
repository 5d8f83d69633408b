"""The data types of Raft: a member's persistent state and the output of a `RaftNode` call.

The module also splits a large state into messages and reassembles it.
"""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

import msgspec

from protocols.appended import LastFieldOptional
from protocols.bounds import PARTS_MAX, ROW_BYTES_MAX
from protocols.guard import AppendRows, Members, RaftMessage, Row, Term, Version
from protocols.types import Duration, Instant, NodeId

END_KEY = "end"
"""Key of the row that records the end of a job. A state that contains it is the last one."""

PART_BYTES = 131_072
"""Target size of the rows in one append message.

It leaves enough headroom that the message fits in a packet even with the largest possible row.
"""

TripTime = Callable[[NodeId, Instant], Duration]
"""A function that predicts the one-way delay to a node for a message sent at a given time.

The delay leaves out any time spent waiting for a contact.
"""

RowCheck = Callable[[Mapping[str, bytes], Mapping[str, bytes]], dict[str, str]]
"""A function that validates received rows before a follower stores them.

It takes the rows already stored and the new rows, and returns the reason why each invalid row is
rejected, by key.
"""


class StateVersion(NamedTuple):
    """The (term, version) pair that identifies one state of a replicated record.

    It plays the role of a Raft log position. Pairs compare by term first, then by version.
    """

    term: int = 0
    version: int = 0


NO_STATE = StateVersion()
"""The version held by a node that has not stored any state yet."""


class HardState(LastFieldOptional, frozen=True):
    """The Raft metadata that a member persists besides the rows: term, vote and membership."""

    optional_items = 3

    term: Term = 0
    """The highest term that this node has seen. Messages from older terms are rejected."""
    voice: NodeId | None = None
    """The node that this member voted for or follows in `term` (Raft's `votedFor`), if any."""
    held: StateVersion = NO_STATE
    """The term and version of the state that this node has stored."""
    settled: Version = 0
    """The newest version known to be committed (Raft's `commitIndex`)."""
    members: Members = ()
    """The voting members of the group; during joint consensus, the new members."""
    before: Members = ()
    """The old members during joint consensus, whose majority is also required; else empty."""
    ends_at: Instant = 0
    """The deadline of the job that the group replicates."""
    absent: Members | None = None
    """The members that are not known to hold the job and its files, or None if all do."""
    dropped: StateVersion | None = None
    """The newest state that this node acknowledged and then deleted, or None if that is unknown.

    It is `NO_STATE` if the node has proved that it never acknowledged any.
    """
    is_provisional: bool | None = None
    """True if this node had no record when it stored `held`, and has not been admitted since."""

    @property
    def acknowledged(self) -> StateVersion | None:
        """The newest state that this node has ever acknowledged, or None if it cannot know.

        A node without any record cannot know, because its disk may have been wiped or restored.
        """
        if self.dropped is None:
            return self.held if self.held.version and not self.is_provisional else None
        return max(self.held, self.dropped)

    def has_base_of(self, append: AppendRows) -> bool:
        """Return whether the rows of an append turn the stored state into the append's state."""
        if not append.base or self.held == (append.base_term, append.base):
            return True
        return self.held.term == append.term and self.held.version >= append.base

    def after_storing(self, append: AppendRows, settled: Version) -> HardState:
        """Return the metadata of this follower once it has stored the state in an append."""
        version = StateVersion(append.term, append.version)
        return HardState(
            term=self.term,
            voice=self.voice,
            held=version,
            settled=settled,
            members=append.members,
            before=append.before,
            ends_at=append.ends_at,
            absent=append.absent,
            dropped=self.dropped if self.dropped and self.dropped > version else None,
            is_provisional=True if self.acknowledged is None else None,
        )

    def with_absent(self, node: NodeId, is_absent: bool) -> HardState:
        """Return this state with `node` added to the absent members, or removed from them."""
        before = self.absent or ()
        if is_absent == (node in before):
            return self
        absent = (n for n in self.members if (is_absent if n == node else n in before))
        return msgspec.structs.replace(self, absent=tuple(absent) or None)

    def is_majority(self, nodes: Collection[NodeId]) -> bool:
        """Return whether `nodes` form a quorum.

        A quorum is a majority of the members and, during joint consensus, also of the old members.
        """
        groups = [group for group in (self.members, self.before) if group]
        return all(2 * sum(node in nodes for node in group) > len(group) for group in groups)

    @property
    def voters(self) -> tuple[NodeId, ...]:
        """All nodes that have a vote: the members and, during joint consensus, the old members."""
        return tuple(dict.fromkeys((*self.members, *self.before)))


hard_states: msgspec.msgpack.Decoder[HardState] = msgspec.msgpack.Decoder(HardState)


@dataclass(slots=True)
class Candidacy:
    """One round of a Raft election, as the candidate sees it: the PreVote or the real vote."""

    term: int
    is_pre_vote: bool = True
    """Whether this is the PreVote round, in which no node changes its term or its vote."""
    votes: set[NodeId] = field(default_factory=set)
    """The other nodes that have granted their vote in this round."""


@dataclass(slots=True)
class RaftOutput:
    """The result of a `RaftNode` call: rows to persist, and messages to send once they are."""

    rows: dict[str, bytes | None] = field(default_factory=dict)
    """The rows to write to disk, by key. A value of None deletes the row."""
    messages: list[tuple[NodeId, RaftMessage]] = field(default_factory=list)
    """The (destination, message) pairs to send after `rows` are on disk."""
    refused: dict[str, str] = field(default_factory=dict)
    """The reason why each invalid row of a received state was rejected, by row key.

    If it is not empty, none of that state was stored.
    """

    def merge(self, other: RaftOutput) -> RaftOutput:
        """Return the rows and messages of this output followed by those of `other`."""
        return RaftOutput(self.rows | other.rows, self.messages + other.messages)


@dataclass(slots=True)
class PartialState:
    """A follower's reassembly buffer for a state that arrives in several messages."""

    identity: tuple[int, int, int] = (0, 0, 0)
    """The (term, version, base version) of the state that is being reassembled."""
    parts: dict[int, tuple[Row, ...]] = field(default_factory=dict)

    def add(
        self, identity: tuple[int, int, int], part: int, parts: int, rows: tuple[Row, ...]
    ) -> dict[str, bytes] | None:
        """Add one message's rows; return all rows if the state is now complete, else None.

        Buffered parts of a state with a different `identity` are discarded.

        Args:
            part: The index of this message, from 0.
            parts: The total number of messages in the state.
        """
        if identity != self.identity:
            self.identity = identity
            self.parts = {}
        self.parts[part] = rows
        if len(self.parts) < parts:
            return None
        complete = [row for number in sorted(self.parts) for row in self.parts[number]]
        self.identity = (0, 0, 0)
        self.parts = {}
        return {row.key: row.value for row in complete}


def pack_rows(rows: dict[str, bytes]) -> list[tuple[Row, ...]]:
    """Split rows into groups of about `PART_BYTES`, one for each append message.

    There is always at least one group, which is empty if there are no rows. Rows that may need
    several groups are sorted by key, because a follower can combine the parts of two transmissions,
    and a restart changes the order of the sender's rows.
    """
    if sum(map(len, rows)) + sum(map(len, rows.values())) + 8 * len(rows) <= PART_BYTES:
        return [tuple(map(Row, rows, rows.values()))]
    parts: list[list[Row]] = [[]]
    size = 0
    for key, value in sorted(rows.items()):
        if parts[-1] and size + len(value) > PART_BYTES:
            parts.append([])
            size = 0
        parts[-1].append(Row(key, value))
        size += len(value) + len(key) + 8
    return [tuple(part) for part in parts]


def fits_messages(rows: dict[str, bytes], parts_max: int = PARTS_MAX) -> bool:
    """Return whether the rows are small enough to replicate within the protocol's limits.

    They may take at most half of the `parts_max` messages that one state can be split into.
    """
    largest = max(map(len, rows.values()), default=0)
    return largest <= ROW_BYTES_MAX and len(pack_rows(rows)) <= parts_max // 2
