"""The gossip table: the newest statement per author and kind, with an index for digests.

A statement's tag is a hash of its author and kind, and its mark is a hash of its content.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable

from meshd.core.roster import EMPTY_ROSTER, Roster, StatementEntry
from protocols.gossip import Held, Listed, Span
from protocols.record import KINDS, Beacon, Presence
from protocols.sky import SkyManifest
from protocols.tag import TAG_MAX, tag_of
from protocols.types import Instant, NodeId


class StatementTable:
    """The newest known statement for each tag, layered over the preloaded roster.

    A received statement overrides the roster's entry with the same tag.

    Args:
        limited: The kinds of statement that have a hop limit. They are excluded from anti-entropy
            digests, because neighbours hold different ones.
    """

    def __init__(self, limited: tuple[type, ...] = (Beacon,)) -> None:
        self._limited = limited
        self.roster: Roster = EMPTY_ROSTER
        self._received: dict[int, StatementEntry] = {}
        self._index = TagIndex()
        self._whole: TagIndex | None = None
        """Cached index that also covers the roster, or None if the table has changed since.

        It is built on demand, for a neighbour that has a different roster.
        """
        self.earliest_expiry: Instant | None = None
        """Lower bound on the expiry times of all received statements; None if there are none."""

    def __len__(self) -> int:
        """Return the number of received statements, not counting those in the roster."""
        return len(self._received)

    @property
    def checksum(self) -> int:
        """A number that changes whenever the received statements that digests cover do."""
        return self._index.total

    def get(self, tag: int) -> StatementEntry | None:
        return self._received.get(tag) or self.roster.entries.get(tag)

    def received(self, tags: Iterable[int]) -> list[StatementEntry]:
        """Return the statements with these tags, not counting those in the roster."""
        return [self._received[tag] for tag in tags if tag in self._received]

    def features(self, node: NodeId) -> tuple[str, ...]:
        """Return the features in a node's presence, or () if its presence is unknown."""
        entry = self.get(tag_of(node, KINDS[Presence]))
        presence = entry.statement.body if entry else None
        return presence.features if isinstance(presence, Presence) else ()

    def idle_load(self, node: NodeId) -> Beacon | None:
        """Return the idle load in a node's presence, or None if it is unknown."""
        entry = self.get(tag_of(node, KINDS[Presence]))
        presence = entry.statement.body if entry else None
        return presence.idle if isinstance(presence, Presence) else None

    def sequence(self, tag: int) -> int:
        """Return the sequence number of the statement with this tag, or 0 if there is none."""
        entry = self.get(tag)
        return entry.statement.sequence if entry else 0

    def lacks(self, item: Held) -> bool:
        """Return whether an announced statement is unknown, newer than ours, or in conflict with
        it.

        A conflict is a different statement with the same sequence number.
        """
        known = self.get(item.tag)
        if known is None or known.statement.sequence < item.sequence:
            return True
        return isinstance(item, Listed) and known.rivals(item.sequence, item.mark)

    def put(self, entry: StatementEntry) -> None:
        statement = entry.statement
        self._received[entry.tag] = entry
        ends = entry.expires_at
        if self.earliest_expiry is None or ends < self.earliest_expiry:
            self.earliest_expiry = ends
        if not isinstance(statement.body, self._limited):
            self._index.put(entry.tag, entry.mark)
            self._whole = None

    def load(self, roster: Roster, me: NodeId) -> None:
        """Install a roster, and drop the received statements that it contains or supersedes.

        Statements by this node (`me`) are kept whenever their content differs from the roster's.
        """
        self.roster = roster
        for entry in list(self._received.values()):
            known = roster.entries.get(entry.tag)
            if known is None:
                continue
            newer = entry.statement.sequence > known.statement.sequence
            same = entry.statement.body == known.statement.body
            if same if entry.statement.author == me else not newer:
                self.drop(entry)
        self._whole = None

    def forget_expired(self, now: Instant) -> list[StatementEntry]:
        """Remove and return the received statements that have expired. Roster entries
        never expire.
        """
        if self.earliest_expiry is None or now < self.earliest_expiry:
            return []
        expired = [entry for entry in self._received.values() if entry.expired(now)]
        for entry in expired:
            self.drop(entry)
        ends = (entry.expires_at for entry in self._received.values())
        self.earliest_expiry = min(ends, default=None)
        return expired

    def forget_author(self, author: NodeId) -> list[StatementEntry]:
        """Remove and return all received statements by one author, but for its manifest.

        A manifest of the sky outlives its author's certificate (see `SkyManifests`).
        """
        entries = [
            entry
            for entry in self._received.values()
            if entry.statement.author == author
            and not isinstance(entry.statement.body, SkyManifest)
        ]
        for entry in entries:
            self.drop(entry)
        return entries

    def drop(self, entry: StatementEntry) -> None:
        """Remove a received statement."""
        del self._received[entry.tag]
        self._index.drop(entry.tag)
        self._whole = None

    def all(self) -> list[StatementEntry]:
        """Return all statements, including the roster's, sorted by author and kind."""
        return sorted(
            {**self.roster.entries, **self._received}.values(), key=lambda entry: entry.key
        )

    def hop_limited(self) -> list[StatementEntry]:
        """Return the statements that have a hop limit, not counting those in the roster."""
        return [e for e in self._received.values() if isinstance(e.statement.body, self._limited)]

    def index(self, *, whole: bool) -> TagIndex:
        """Return the index from which anti-entropy digests are computed.

        Args:
            whole: Cover the roster's statements as well as the received ones.
        """
        if not whole or not self.roster.entries:
            return self._index
        if self._whole is None:
            self._whole = TagIndex(
                (entry.tag, entry.mark)
                for entry in {**self.roster.entries, **self._received}.values()
                if not isinstance(entry.statement.body, self._limited)
            )
        return self._whole


class TagIndex:
    """An index from statement tags to content hashes (marks) that lists and checksums tag ranges.

    Tags are sorted lazily when a range is read, because many statements arrive between digests.
    """

    def __init__(self, marks: Iterable[tuple[int, int]] = ()) -> None:
        self._marks = dict(marks)
        self._tags: list[int] | None = None
        self.total = sum(self._marks.values())
        """The sum of all marks, which nearly every digest asks for."""

    def put(self, tag: int, mark: int) -> None:
        if tag not in self._marks:
            self._tags = None
        self.total += mark - self._marks.get(tag, 0)
        self._marks[tag] = mark

    def drop(self, tag: int) -> None:
        if tag in self._marks:
            self.total -= self._marks.pop(tag)
            self._tags = None

    def between(self, low: int, high: int) -> list[int]:
        """Return the sorted tags from `low` to `high`, inclusive."""
        if self._tags is None:
            self._tags = sorted(self._marks)
        return self._tags[bisect_left(self._tags, low) : bisect_right(self._tags, high)]

    def span(self, low: int, bits: int) -> Span:
        """Return the count and checksum of the statements whose tags share `low`'s first `bits`
        bits.

        The checksum is the sum of their content hashes modulo 2^63.
        """
        if low == bits == 0:
            return Span(0, 0, len(self._marks), self.total & TAG_MAX)
        tags = self.between(low, low | (TAG_MAX >> bits))
        return Span(low, bits, len(tags), sum(map(self._marks.__getitem__, tags)) & TAG_MAX)
