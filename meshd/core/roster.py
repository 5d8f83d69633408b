"""Signed statements loaded before launch, and shared by all nodes of a process.

A `Roster` is to gossip what the contact plan is to links: known beforehand, named by its digest,
never changed. Nodes keep and spread only the statements that differ from it.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any

import msgspec

from protocols.bounds import HOPS_EVERYWHERE
from protocols.errors import ProtocolError
from protocols.record import (
    Beacon,
    Body,
    Presence,
    Record,
    Statement,
    Verifier,
    kind_of,
    read,
    verify,
)
from protocols.tag import mark_of, tag_of
from protocols.types import Instant, NodeId

READ_MAX = 16_384
"""Decoded records that are cached: the nodes of a process receive the same ones."""


class StatementEntry(msgspec.Struct, frozen=True):
    """A statement, its tag and mark, and the signed record that it was read from."""

    statement: Statement
    record: Record
    tag: int
    mark: int
    hops: int = HOPS_EVERYWHERE
    """How many more links it is sent over from here."""

    @property
    def key(self) -> tuple[NodeId, str]:
        """(author, kind)."""
        return self.statement.author, kind_of(self.statement.body)

    def replaces(self, known: StatementEntry) -> bool:
        """Whether this statement supersedes another of the same author and kind.

        The higher sequence number does. Of one number, which no honest author uses twice, the later
        issue, so that all nodes that receive both keep the same.
        """
        ours = self.statement
        theirs = known.statement
        if ours.sequence != theirs.sequence or self.record == known.record:
            return ours.sequence > theirs.sequence
        return (ours.issued_at, self.record.statement) > (theirs.issued_at, known.record.statement)

    def rivals(self, sequence: int, mark: int) -> bool:
        """Whether another statement of the same tag has the same sequence number."""
        return self.statement.sequence == sequence and self.mark != mark

    def expired(self, now: Instant) -> bool:
        return self.statement.issued_at + self.statement.ttl_ns <= now


@dataclass(frozen=True, slots=True)
class Member:
    """A node with the name, site and addresses that it has signed."""

    node: NodeId
    presence: Presence
    issued_at: Instant


@dataclass(frozen=True, slots=True, eq=False)
class Roster:
    """Signed statements, at most one of an author and kind; they do not expire.

    A `Presence` names a node's site. A `Beacon` forecasts its load: as long as the forecast holds,
    the node sends none.
    """

    digest: str
    entries: dict[int, StatementEntry]
    """By tag, in order of author and kind."""
    members: dict[NodeId, Member]
    beacons: dict[NodeId, tuple[Beacon, Instant]]
    """With the instant of issue."""
    cache: dict[str, Any] = field(default_factory=dict, repr=False)
    """What follows from the roster, computed once for all nodes that share it."""

    def agrees(self, member: Member) -> bool:
        """Whether the roster has the same name, site and addresses for a node."""
        known = self.members.get(member.node)
        return known is not None and known.presence == member.presence

    def holds(self, author: NodeId, body: Body) -> bool:
        """Whether the roster has this very statement of an author."""
        entry = self.entries.get(tag_of(author, kind_of(body)))
        return entry is not None and entry.statement.body == body


EMPTY_ROSTER = Roster("", {}, {}, {})
"""The roster of a node that loads none."""


@lru_cache(16)
def members_by_tag(roster: Roster) -> dict[int, NodeId]:
    """The members of a roster by their tags."""
    return {tag_of(node): node for node in roster.members}


def decode_entry(record: Record) -> StatementEntry:
    """The statement of a record, not yet verified. Raises ProtocolError "bad-record"."""
    return _read(record.statement, record.signature)


@lru_cache(READ_MAX)
def _read(data: bytes, signature: bytes) -> StatementEntry:
    record = Record(data, signature)
    statement = read(record)
    tag = tag_of(statement.author, kind_of(statement.body))
    return StatementEntry(statement, record, tag, mark_of(data))


def roster_of(records: Iterable[Record], verifier: Verifier) -> Roster:
    """The roster of these records, whose order does not matter; its digest is of the statements.

    Raises ProtocolError "bad-record", "bad-signature", or "twice-in-roster".
    """
    by_tag: dict[int, StatementEntry] = {}
    for record in records:
        entry = decode_entry(record)
        verify(record, entry.statement, verifier)
        if entry.tag in by_tag:
            author, kind = entry.key
            raise ProtocolError("twice-in-roster", f"two records are the {kind} of {author}")
        by_tag[entry.tag] = entry
    entries = {entry.tag: entry for entry in sorted(by_tag.values(), key=lambda e: e.key)}
    digest = hashlib.sha256()
    for entry in entries.values():
        digest.update(hashlib.sha256(entry.record.statement).digest())
    members: dict[NodeId, Member] = {}
    beacons: dict[NodeId, tuple[Beacon, Instant]] = {}
    for entry in entries.values():
        author = entry.statement.author
        issued_at = entry.statement.issued_at
        match entry.statement.body:
            case Presence() as presence:
                members[author] = Member(author, presence, issued_at)
            case Beacon() as beacon:
                beacons[author] = (beacon, issued_at)
    return Roster(digest.hexdigest(), entries, members, beacons)
