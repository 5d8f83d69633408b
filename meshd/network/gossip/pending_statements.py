"""Bookkeeping for gossiped statements that were rejected or cannot be trusted yet.

In a mesh that requires certificates, a statement is accepted only after its author's certificate is
known. Gossip may deliver the statement first, and then it waits here.
"""

from typing import NamedTuple

from meshd.base.lru import keep_latest
from meshd.core import Effect, Note
from meshd.core.roster import StatementEntry
from meshd.core.trust.trust import UNKNOWN
from protocols.types import MINUTE, Instant, NodeId

WAITING_MAX = 4_096
"""Maximum number of statements held while they wait for their author's certificate."""

REFUSED_MAX = 4_096
"""Maximum number of rejected statements that are remembered to avoid requesting them again."""

REFUSED_NS = 5 * MINUTE
"""Time for which a rejected statement is not requested again, however often it is announced."""


class PendingStatement(NamedTuple):
    """A statement that has not passed the trust check, with its sender and remaining hop limit."""

    via: NodeId
    entry: StatementEntry
    hops: int


class PendingStatements:
    """Statements that await their author's certificate, and a cache of recently rejected ones.

    Both are bounded and evict their oldest entry. That is safe, because anti-entropy fetches an
    evicted statement again.
    """

    def __init__(self) -> None:
        self._waiting: dict[int, PendingStatement] = {}
        self._refused: dict[int, tuple[int, Instant]] = {}

    def refuse(self, code: str, waiting: PendingStatement, now: Instant) -> list[Effect]:
        """Record a statement that failed the trust check with the error `code`.

        If its author is merely unknown so far, the statement is held silently. Otherwise it is
        remembered as rejected, and a note with the code is returned.
        """
        entry = waiting.entry
        if code == UNKNOWN:
            keep_latest(self._waiting, entry.tag, waiting, WAITING_MAX)
            return []
        self.postpone(entry, now)
        author, kind = entry.key
        return [Note(code, {"author": author, "kind": kind, "via": waiting.via})]

    def postpone(self, entry: StatementEntry, now: Instant) -> None:
        """Have a rejected statement not requested again for `REFUSED_NS`."""
        keep_latest(
            self._refused, entry.tag, (entry.statement.sequence, now + REFUSED_NS), REFUSED_MAX
        )

    def forget_refused(self) -> None:
        """Have all rejected statements requested again, because the trusted keys have changed."""
        self._refused.clear()

    def has(self, tag: int, sequence: int, now: Instant) -> bool:
        """Return whether requesting an announced statement is pointless.

        It is if that version or a newer one is already waiting here, or if exactly that version was
        recently rejected. A rejection does not cover lower sequence numbers, so that a bogus
        statement with a high number cannot hide valid ones.
        """
        waiting = self._waiting.get(tag)
        refused = self._refused.get(tag)
        if waiting is not None and sequence <= waiting.entry.statement.sequence:
            return True
        return refused is not None and sequence == refused[0] and now < refused[1]

    def of(self, author: NodeId) -> list[PendingStatement]:
        """Remove and return the statements that were waiting for this author's certificate."""
        tags = [
            tag
            for tag, pending in self._waiting.items()
            if pending.entry.statement.author == author
        ]
        return [self._waiting.pop(tag) for tag in tags]

    def __len__(self) -> int:
        return len(self._waiting) + len(self._refused)
