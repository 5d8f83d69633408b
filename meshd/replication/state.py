"""What a member has on disk, and what a call to `RaftNode` returns: rows first, then messages."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass, field
from typing import NamedTuple

import msgspec

from protocols.bounds import PARTS_MAX, ROW_BYTES_MAX
from protocols.guard import Members, RaftMessage, Row, Term, Version
from protocols.types import Instant, NodeId

END_KEY = "end"
"""The row that ends a job: no state follows one that has it."""

PART_BYTES = 131_072
"""Rows in one message: with the largest of them it still fits a payload."""


class StateVersion(NamedTuple):
    """The number of a state. A later term beats any version of an earlier one."""

    term: int = 0
    version: int = 0


NO_STATE = StateVersion()


class HardState(msgspec.Struct, frozen=True, array_like=True):
    """All of a state but its rows, as it is on disk, with the vote of the term."""

    term: Term = 0
    """The newest heard of. Messages of older ones are refused."""
    voice: NodeId | None = None
    """The node followed, or voted for, in that term."""
    held: StateVersion = NO_STATE
    """The state that is here."""
    settled: Version = 0
    """The newest version known to be committed."""
    members: Members = ()
    before: Members = ()
    """While members change, those of before: a majority of them is needed too."""
    ends_at: Instant = 0

    def is_majority(self, nodes: Collection[NodeId]) -> bool:
        """Whether these nodes can commit a state: most members, and most of before."""
        groups = [group for group in (self.members, self.before) if group]
        return all(2 * sum(node in nodes for node in group) > len(group) for group in groups)

    @property
    def voters(self) -> tuple[NodeId, ...]:
        return tuple(dict.fromkeys((*self.members, *self.before)))


hard_states: msgspec.msgpack.Decoder[HardState] = msgspec.msgpack.Decoder(HardState)


@dataclass(slots=True)
class RaftOutput:
    """What to persist, and what to send once that is on disk. A row of None is deleted."""

    rows: dict[str, bytes | None] = field(default_factory=dict)
    messages: list[tuple[NodeId, RaftMessage]] = field(default_factory=list)
    refused: dict[str, str] = field(default_factory=dict)
    """Why the state in a message was not stored, by the keys of its unusable rows."""

    def merge(self, other: RaftOutput) -> RaftOutput:
        return RaftOutput(self.rows | other.rows, self.messages + other.messages)


@dataclass(slots=True)
class PartialState:
    """A state of which some messages are missing."""

    identity: tuple[int, int, int] = (0, 0, 0)
    """(term, version, base)."""
    parts: dict[int, tuple[Row, ...]] = field(default_factory=dict)

    def add(
        self, identity: tuple[int, int, int], part: int, parts: int, rows: tuple[Row, ...]
    ) -> dict[str, bytes] | None:
        """All rows once every message is there. The parts of another state are dropped."""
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
    """Rows in as few messages as they need; at least one."""
    parts: list[list[Row]] = [[]]
    size = 0
    for key, value in rows.items():
        if parts[-1] and size + len(value) > PART_BYTES:
            parts.append([])
            size = 0
        parts[-1].append(Row(key, value))
        size += len(value) + len(key) + 8
    return [tuple(part) for part in parts]


def fits_messages(rows: dict[str, bytes]) -> bool:
    """Whether followers can be sent so much."""
    largest = max(map(len, rows.values()), default=0)
    return largest <= ROW_BYTES_MAX and len(pack_rows(rows)) <= PARTS_MAX // 2
