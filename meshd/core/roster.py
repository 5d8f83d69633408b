"""The roster: signed statements that every node loads before launch instead of gossiping them.

Like the contact plan, a `Roster` is known in advance, identified by its digest and immutable. Nodes
store and gossip only the statements that differ from it. All nodes in a process share one instance.
"""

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
from protocols.types import Duration, Instant, NodeId

READ_MAX = 16_384
"""Size of the cache of decoded records, which helps because a process's nodes get the
same records.
"""


class StatementEntry(msgspec.Struct, frozen=True):
    """A decoded gossip statement, together with the signed record that it came from."""

    statement: Statement
    record: Record
    tag: int
    """A 63-bit hash of the author and kind, shared by all versions of the statement."""
    mark: int
    """A 63-bit hash of the statement's bytes, which distinguishes its versions."""
    hops: int = HOPS_EVERYWHERE
    """Remaining hop limit: the number of further links that the statement may be gossiped over."""
    ahead_ns: Duration = 0
    """Time by which this node's clock is known to be ahead of the author's."""

    @property
    def expires_at(self) -> Instant:
        """The time on this node's clock at which the statement's time to live runs out."""
        return self.statement.issued_at + self.statement.ttl_ns + self.ahead_ns

    @property
    def key(self) -> tuple[NodeId, str]:
        """The (author, kind) pair, for which a node stores only the newest statement."""
        return self.statement.author, kind_of(self.statement.body)

    def replaces(self, known: StatementEntry) -> bool:
        """Return whether this statement supersedes `known`, which has the same author and kind.

        The higher sequence number wins. An honest author never reuses a number, but if two
        statements share one, the later issue time and then the greater encoding wins, so that all
        nodes that receive both keep the same one.
        """
        ours = self.statement
        theirs = known.statement
        if ours.sequence != theirs.sequence or self.record == known.record:
            return ours.sequence > theirs.sequence
        return (ours.issued_at, self.record.statement) > (theirs.issued_at, known.record.statement)

    def rivals(self, sequence: int, mark: int) -> bool:
        """Return whether another statement has this one's sequence number but different content.

        Args:
            sequence: The sequence number of the other statement, of the same author and kind.
            mark: The hash of the other statement's bytes.
        """
        return self.statement.sequence == sequence and self.mark != mark

    def expired(self, now: Instant) -> bool:
        """Return whether the statement's time to live has run out at `now`."""
        return self.expires_at <= now


@dataclass(frozen=True, slots=True)
class Member:
    """A node of the mesh, with the presence statement that gives its name, site and addresses."""

    node: NodeId
    presence: Presence
    issued_at: Instant


@dataclass(frozen=True, slots=True, eq=False)
class Roster:
    """An immutable set of signed statements that all nodes know in advance and that never expire.

    There is at most one statement for each author and kind. A `Presence` gives a node's site. A
    `Beacon` forecasts the node's load, and the node sends no beacons while the forecast holds.
    """

    digest: str
    """The SHA-256 digest of the statements in hexadecimal, or "" for `EMPTY_ROSTER`."""
    entries: dict[int, StatementEntry]
    """All statements, keyed by their tag and sorted by author and kind."""
    members: dict[NodeId, Member]
    beacons: dict[NodeId, tuple[Beacon, Instant]]
    """Each node's load forecast, with the time at which it was issued."""
    cache: dict[str, Any] = field(default_factory=dict, repr=False)
    """Values derived from the roster, computed once for all nodes that share it."""

    def agrees(self, member: Member) -> bool:
        """Return whether the roster contains exactly the same presence statement for this
        member.
        """
        known = self.members.get(member.node)
        return known is not None and known.presence == member.presence

    def holds(self, author: NodeId, body: Body) -> bool:
        """Return whether the roster contains a statement by `author` with exactly this body."""
        entry = self.entries.get(tag_of(author, kind_of(body)))
        return entry is not None and entry.statement.body == body


EMPTY_ROSTER = Roster("", {}, {}, {})
"""The roster that a node uses if it has not loaded one."""


@lru_cache(16)
def members_by_tag(roster: Roster) -> dict[int, NodeId]:
    """Return a mapping from the 63-bit hash of each roster member's id to the id itself."""
    return {tag_of(node): node for node in roster.members}


def decode_entry(record: Record) -> StatementEntry:
    """Decode the statement in a signed record, without verifying the signature.

    Raises:
        ProtocolError: "bad-record" if the statement cannot be decoded.
    """
    return _read(record.statement, record.signature)


def forget_statements() -> None:
    """Empty the cache of decoded statements, which all rosters of this process share."""
    _read.cache_clear()


@lru_cache(READ_MAX)
def _read(data: bytes, signature: bytes) -> StatementEntry:
    record = Record(data, signature)
    statement = read(record)
    tag = tag_of(statement.author, kind_of(statement.body))
    return StatementEntry(statement, record, tag, mark_of(data))


def roster_of(records: Iterable[Record], verifier: Verifier) -> Roster:
    """Verify signed records and build a roster from them.

    The roster's digest covers the statements only, and does not depend on the order of the records.

    Raises:
        ProtocolError: "bad-record" or "bad-signature" if a record is invalid, or "twice-in-roster"
            if two records have the same author and kind.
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
